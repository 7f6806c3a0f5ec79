package datatype

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"starling/internal/skiptest"
	"starling/store/datatype/jsontree"
	"starling/store/object"
	"starling/store/version"
)

// mapReplica is one replica of a map. Its clock advances by one millisecond with each write.
type mapReplica struct {
	t       testing.TB
	object  object.Object
	actor   version.Actor
	seq     uint64
	nowMS   *int64        // shared by all forks
	records records       // shared by all forks
	target  Target        // the inputs that a coordinator would add
	result  func() Result // of the last write
}

func newMapReplica(t testing.TB) *mapReplica {
	return &mapReplica{t: t, actor: 50, nowMS: new(int64(1000)), records: records{}}
}

// fork returns a replica with the same data and another actor.
func (r *mapReplica) fork(actor version.Actor) *mapReplica {
	return &mapReplica{t: r.t, object: r.object, actor: actor, nowMS: r.nowMS, records: r.records}
}

// mutationOf parses "DELETE", "PUT json", "TYPED json", a merge patch, or operations of the form
// "op path operand" that are separated by semicolons.
func mutationOf(text string) Mutation {
	m := Mutation{Scope: SupersedeRead}
	switch verb, rest, _ := strings.Cut(text, " "); {
	case verb == "DELETE":
		m.Op = &Delete{}
	case verb == "PUT":
		m.Op = &Put{Value: []byte(rest)}
	case verb == "TYPED":
		m.Op = &Put{Value: []byte(rest), ContentType: TypedMapType}
	case text[0] == '{' || text[0] == '[':
		m.Op = &Patch{Body: []byte(text)}
	default:
		var ops []string
		for op := range strings.SplitSeq(text, "; ") {
			words := strings.SplitN(op, " ", 3)
			operand := ""
			if len(words) == 3 {
				operand = fmt.Sprintf(",%q:%s", operands[words[0]], words[2])
			}
			ops = append(ops, fmt.Sprintf(`{"op":%q,"path":%q%s}`, words[0], words[1], operand))
		}
		m.Op = &Patch{Body: []byte("[" + strings.Join(ops, ",") + "]")}
	}

	return m
}

// keyed returns a mutation that may be retried, with the n-th operation ID.
func keyed(n int, text string) Mutation {
	m := mutationOf(text)
	m.ID = KeyedID(fmt.Sprint(n), object.OpID(digest([]byte(text))))
	m.Kind = object.AttemptFirst
	return m
}

func withContext(context version.Vector, text string) Mutation {
	m := mutationOf(text)
	m.Scope, m.Context = SupersedeSeen, context
	return m
}

func (r *mapReplica) mint() version.Dot {
	r.seq += version.SeqStep
	return version.Dot{Actor: r.actor, Seq: r.seq}
}

func (r *mapReplica) try(m Mutation) error {
	*r.nowMS++
	at := r.target
	at.Object, at.Dot, at.NowMS = r.object, r.mint(), *r.nowMS

	u, err := Map.Type().Apply(m, at)
	r.result = u.Result
	if errors.Is(err, ErrUnchanged) {
		return nil
	}

	if err == nil {
		r.object, err = r.object.Update(u.Supersedes, u.Sibling, object.Limits{})
	}
	return err
}

// settle settles all operations that the replica notes.
func (r *mapReplica) settle() *mapReplica {
	r.object = r.records.settle(r.object, r.mint(), NotedTags(r.object))
	return r
}

func (r *mapReplica) apply(m Mutation) *mapReplica {
	r.t.Helper()
	if err := r.try(m); err != nil {
		r.t.Fatal(err)
	}
	return r
}

func (r *mapReplica) do(texts ...string) *mapReplica {
	r.t.Helper()
	for _, text := range texts {
		r.apply(mutationOf(text))
	}
	return r
}

func (r *mapReplica) merge(other *mapReplica) *mapReplica {
	r.object = object.Merge(r.object, other.object)
	return r
}

func (r *mapReplica) read() View { return Read(Map, r.object, *r.nowMS) }

// want checks the document, or that there is none if doc is empty.
func (r *mapReplica) want(doc string) *mapReplica {
	r.t.Helper()
	if got := strings.Join(shown(r.read()), " and "); got != doc {
		r.t.Errorf("the map is %.300s, want %s", got, doc)
	}
	return r
}

func (r *mapReplica) typed() string { return string(ReadTypedMap(r.object, *r.nowMS).Live[0].Value) }

func TestMapSequentialWrites(t *testing.T) {
	for _, tc := range []struct{ writes, want string }{
		{`PUT {}`, `{}`},
		{
			`PUT {"z":null, "e":{"f":{}}, "l":[2,1,1], "n":1.50e400, "s":"\u00e9\n\u0001"}`,
			`{"e":{"f":{}},"l":[2,1,1],"n":1.50e400,"s":"é\n\u0001","z":null}`,
		},
		{`PUT {"a":1,"o":{"x":1}}|PUT {"o":{"y":2}}`, `{"o":{"y":2}}`},
		{`PUT {"a":1,"o":{"x":1}}|{"a":{"b":1,"c":null},"o":{"x":null}}`, `{"a":{"b":1},"o":{}}`},
		{`PUT {"a":1}|{"a":null}`, `{}`},
		{`add-to-set /s 1|remove-from-set /s 1`, `{"s":[]}`},
		{`add-to-set /s {"b":1,"a":2}; add-to-set /s {"a":2,"b":1}`, `{"s":[{"a":2,"b":1}]}`},
		{`add-to-set /s 1|set /s [3,2,2]`, `{"s":[2,3]}`},
		{`add-to-set /s 1|remove /s; set /s [3,2,2]`, `{"s":[3,2,2]}`},
		{`increment /n 2; increment /n 3|{"n":7}|increment /n 1`, `{"n":8}`},
		{`increment /n 2; remove /n; increment /n 3`, `{"n":3}`},
		{`increment /n 2; set /n 2; increment /n 1`, `{"n":3}`},
		{`increment /n 2; set /n 0`, `{"n":0}`},
		{`increment /n 2; set /n {}`, `{"n":{}}`},
		{`increment /o/n 2; set /o 1`, `{"o":1}`},
		{`set /n 4; increment /n 1|increment /n 1|set /n "x"`, `{"n":"x"}`},
		{`set /a~1b/~0 1|remove /a~1b/~0/x`, `{"a/b":{"~":1}}`},
		{`remove /a`, ``},
		{`PUT {"a":1}|DELETE`, ``},
	} {
		t.Run(tc.writes, func(t *testing.T) { newMapReplica(t).do(strings.Split(tc.writes, "|")...).want(tc.want) })
	}
}

func TestMapRejectsInvalidWrites(t *testing.T) {
	const doc = `{"f":1.5,"n":9223372036854775807,"o":{"s":"x"}}`
	for _, tc := range []struct {
		write, mentions string
		want            error
	}{
		{`remove /f; increment /o/s 1`, "/o/s", ErrModeMismatch},
		{`set /list [1]; remove /list/0`, "/list", ErrModeMismatch},
		{`add-to-set /tags 1; remove /tags/0`, "/tags", ErrModeMismatch},
		{`increment /f 1`, "/f", ErrModeMismatch},
		{`increment /x 1.5`, "/x", ErrModeMismatch},
		{`add-to-set /o 1`, "/o", ErrModeMismatch},
		{`set /o/s/t 1`, "/o/s", ErrModeMismatch},
		{`set /x`, "/x", ErrModeMismatch},
		{`set x 1`, "JSON Pointer", ErrModeMismatch},
		{`move /x`, "add-to-set", ErrModeMismatch},
		{`set ` + strings.Repeat("/a", MaxMapDepth) + ` {}`, "levels", ErrModeMismatch},
		{`PUT {"a":1,"a":2}`, `more than once at "/a"`, ErrModeMismatch},
		{`PUT {"a":"\ud800"}`, "surrogate", ErrModeMismatch},
		{"PUT {\"a\":[\"\xff\"]}", `at "/a/0"`, ErrModeMismatch},
		{`TYPED {"value":{"a":1},"sets":["/a"]}`, "/a", ErrModeMismatch},
		{`PUT {"o":{"` + strings.Repeat("x", MaxPathBytes-2) + `":1}}`, "/o/xxx", ErrModeMismatch},
		{`increment /` + strings.Repeat("x", MaxPathBytes) + ` 1`, "/xxx", ErrModeMismatch},
		{`increment /n 1`, "/n", ErrRange},
		{`set /x [` + strings.Repeat("0,", jsontree.MaxValues-7) + `0]`, "JSON values", ErrMapFull},
		{`set /x "` + strings.Repeat("x", MaxMapBytes) + `"`, "bytes", ErrMapFull},
	} {
		r := newMapReplica(t).do("PUT " + doc)
		err := r.try(mutationOf(tc.write))
		if !errors.Is(err, tc.want) || !strings.Contains(err.Error(), tc.mentions) {
			t.Errorf("%.50s: got %v, want %v about %s", tc.write, err, tc.want, tc.mentions)
		}
		r.want(doc)
	}

	newMapReplica(t).do(`set ` + strings.Repeat("/a", MaxMapDepth) + ` 1`).
		want(strings.Repeat(`{"a":`, MaxMapDepth) + "1" + strings.Repeat("}", MaxMapDepth))
}

// Each case has one result, whether or not either side continues as the actor of the base, and
// whichever actor sorts first.
func TestMapConcurrentWrites(t *testing.T) {
	for _, tc := range []struct{ base, left, right, want string }{
		{`increment /n 10`, `remove /n`, `increment /n 1`, `{"n":1}`},
		{`increment /n 10`, `remove /n|increment /n 1`, `increment /n 1`, `{"n":2}`},
		{`increment /n 10`, `increment /n 1`, `{"n":5}`, `{"n":6}`},
		{`increment /n 10`, `remove /n`, `remove /n|increment /n 1`, `{"n":1}`},
		{`increment /o/n 10`, `DELETE`, `increment /o/n 1`, `{"o":{"n":1}}`},
		{`PUT {"n":10}`, `remove /n`, `increment /n 1`, `{"n":1}`},
		{`PUT {"n":10}`, `increment /n 1`, `set /n 5`, `{"n":6}`},
		{`PUT {}`, `set /s [1,2]`, `add-to-set /s 3`, `{"s":[1,2,3]}`},
		{`increment /n 10`, `PUT {"n":5}`, `PUT {"n":5}`, `{"n":5}`},
		{`PUT {}`, `increment /n 3`, `increment /n 4`, `{"n":7}`},
		{`PUT {"n":10}`, `increment /n 1`, `increment /n 1`, `{"n":12}`},
		{`PUT {"s":[1,2]}`, `remove-from-set /s 1`, `add-to-set /s 3`, `{"s":[2,3]}`},
		{`PUT {"s":[1,2]}`, `remove-from-set /s 1`, `remove-from-set /s 2`, `{"s":[]}`},
		{`PUT {"s":[1,2]}`, `add-to-set /s 3`, `set /a 1`, `{"a":1,"s":[1,2,3]}`},
		{`PUT {"s":[1,2]}`, `add-to-set /s 3`, `remove /s`, `{"s":[3]}`},
		{`add-to-set /s 1`, `add-to-set /s 1`, `remove-from-set /s 1`, `{"s":[1]}`},
		{`PUT {"o":{"a":1,"b":2}}`, `set /o/c 3`, `remove /o`, `{"o":{"c":3}}`},
		{`PUT {}`, `set /o {"a":1}`, `set /o {"b":2}`, `{"o":{"a":1,"b":2}}`},
		{`PUT {}`, `set /a 1`, `set /a 2|remove /a`, `{"a":1}`},
		{`PUT {}`, `set /a 2`, `set /a 1`, `{"a":1}`},
		{`PUT {}`, `add-to-set /a 2`, `add-to-set /a 1`, `{"a":[1,2]}`},
		{`PUT {}`, `set /b 2`, `set /a 1`, `{"a":1,"b":2}`},
		{`PUT {}`, `increment /a 2`, `add-to-set /a 1`, `{"a":[1]}`},
		{`PUT {"a":1,"b":2}`, `set /a 3`, `DELETE`, `{"a":3}`},
		{`PUT {"a":1,"b":2}`, `remove /a`, `DELETE`, ``},
		{`set /a 1; add-to-set /s 1; increment /n 1`, `DELETE`, `PUT {"a":1,"s":[1],"n":1}`, ``},
	} {
		t.Run(tc.base+", then "+tc.left+" and "+tc.right, func(t *testing.T) {
			for _, actors := range [][2]version.Actor{{1, 99}, {99, 1}, {50, 1}, {50, 99}, {1, 50}, {99, 50}} {
				base := newMapReplica(t).do(tc.base)
				left, right := base.fork(actors[0]), base.fork(actors[1])
				left.seq, right.seq = base.seq, base.seq
				left.do(strings.Split(tc.left, "|")...)
				right.do(strings.Split(tc.right, "|")...)
				// The next write stores the join, which must read the same after it is decoded.
				left.merge(right).want(tc.want).do(`[]`).want(tc.want)
			}
		})
	}
}

func TestMapContexts(t *testing.T) {
	r := newMapReplica(t).do(`set /a 1; add-to-set /s 1; increment /n 1`)
	old := r.read()
	r = r.fork(7).do(`add-to-set /s 2; remove /a; increment /n 1`)
	r.apply(withContext(old.Context, "PUT "+shown(old)[0])).want(`{"n":2,"s":[1,2]}`)

	// The writer's new context does not cover the member that it has not seen.
	put := withContext(old.Context, `PUT {"n":1,"s":[1,3]}`)
	r.apply(put).want(`{"n":2,"s":[1,2,3]}`)
	next := r.result().Context
	r.fork(8).apply(withContext(next, "DELETE")).want(`{"n":1,"s":[2]}`)

	// A context covers the entries of an actor that was pruned from the object's vector.
	r.object = r.object.PruneVector(r.object.Vector.ForActor(50))
	context := r.read().Context
	if unseen := (mapType{}).Unseen(r.object, context); r.object.Vector.Max(50) != 0 || len(unseen) > 0 {
		t.Errorf("the object with vector %v has not seen %v of its own context", r.object.Vector, unseen)
	}
	r.apply(withContext(context, "DELETE")).want(``)
}

// A concurrent write of another type hides an object, and a later edit reveals the object again.
// A removal in between must take effect whether or not its owner has received the hiding write.
func TestMapRemovalReachesIntoAHiddenObject(t *testing.T) {
	for _, tc := range []struct{ base, removal, want string }{
		{`increment /o/tea 2`, `remove /o/tea`, `{"o":{"milk":1}}`},
		{`set /o/p {"a":1,"b":2}`, `remove /o/p/a`, `{"o":{"milk":1,"p":{"b":2}}}`},
		{`add-to-set /o/s 1; add-to-set /o/s 2`, `remove-from-set /o/s 1`, `{"o":{"milk":1,"s":[2]}}`},
		{`set /o/s [1,2]`, `remove-from-set /o/s 1`, `{"o":{"milk":1,"s":[2]}}`},
	} {
		for _, isHidden := range []bool{false, true} {
			t.Run(fmt.Sprint(tc.base, ", then ", tc.removal, " ", isHidden), func(t *testing.T) {
				r := newMapReplica(t)
				hiding, revealing := r.fork(1), r.fork(2)
				removal := withContext(r.do(tc.base).read().Context, tc.removal)

				hiding.do(`set /o null`)
				if isHidden {
					r.merge(hiding).apply(removal).want(`{"o":null}`)
				} else {
					r.apply(removal).merge(hiding)
				}

				r.merge(revealing.do(`increment /o/milk 1`)).want(tc.want)
			})
		}
	}
}

// The member 2 comes from a plain array that a concurrent write has turned into a set.
func TestMapPutRemovesAMemberOfAHiddenSet(t *testing.T) {
	r := newMapReplica(t)
	adding, hiding, revealing := r.fork(1), r.fork(2), r.fork(3)
	r.do(`set /s [2]`).merge(adding.do(`add-to-set /s 1`)).want(`{"s":[1,2]}`)
	removal := withContext(r.read().Context, `PUT {"s":[1]}`)

	r.merge(hiding.do(`set /s null`)).apply(removal)
	r.merge(revealing.do(`add-to-set /s 3`)).want(`{"s":[1,3]}`)
}

// A put with a context applies only what its client changed. The result is the same whether or not
// the put's owner already has the other client's write.
func TestMapPutMergesWithChangesSinceTheRead(t *testing.T) {
	const base = `set /name "Ada"; set /o {"a":1}; set /list [1,2]; add-to-set /s 1; add-to-set /s 2; increment /n 5`
	const read = `{"list":[1,2],"n":5,"name":"Ada","o":{"a":1},"s":[1,2]}`
	edit := func(replacements string) string {
		return strings.NewReplacer(strings.Fields(replacements)...).Replace(read)
	}

	for _, tc := range []struct{ other, change, want string }{
		{`remove-from-set /s 1`, `"s":[1,2] "s":[1]`, edit(`"s":[1,2] "s":[]`)},
		{`remove-from-set /s 1`, `"s":[1,2] "s":[1,2,3]`, edit(`"s":[1,2] "s":[2,3]`)},
		{`remove /s`, `"s":[1,2] "s":[3,2,1]`, edit(`"s":[1,2] "s":[3]`)},
		{`remove /s; remove /o; remove /n`, `Ada Eve`, `{"list":[1,2],"name":"Eve"}`},
		{`set /name "Eve"; increment /n 1`, `"a":1 "a":2`, edit(`Ada Eve 5 6 "a":1 "a":2`)},
		{`set /name "Eve"`, `Ada Bob`, edit(`Ada Bob`)},
		{`remove /o`, `"a":1 "a":1,"b":2`, edit(`"a":1 "b":2`)},
		{`remove-from-set /list 1`, `Ada Eve`, edit(`Ada Eve "list":[1,2] "list":[2]`)},
	} {
		for _, ownerHasOther := range []bool{false, true} {
			t.Run(fmt.Sprint(tc.other, " and ", tc.change, " ", ownerHasOther), func(t *testing.T) {
				r := newMapReplica(t).do(base).want(read)
				put := withContext(r.read().Context, "PUT "+edit(tc.change))
				other := r.fork(1).do(tc.other)
				owner := r.fork(2)
				if ownerHasOther {
					owner.merge(other)
				}

				owner.apply(put)
				next := owner.result().Context
				owner.merge(other).want(tc.want)

				// The client has still not seen the other write when it puts its document again.
				owner.apply(withContext(next, "PUT "+edit(tc.change))).want(tc.want)
			})
		}
	}

	r := newMapReplica(t).do(`set /list [1,2]`)
	context := r.read().Context
	r.do(`remove-from-set /list 1`).apply(withContext(context, `PUT {"list":[1,2,3]}`)).
		want(`{"list":[2,3]}`)

	const retyped = `{"value":{"l":[1],"n":1,"s":[1]},"sets":["/l"],"counters":["/n"]}`
	r = newMapReplica(t).do(`set /l [1]; set /n 1; add-to-set /s 1`)
	if got := r.apply(withContext(r.read().Context, "TYPED "+retyped)).typed(); got != retyped {
		t.Errorf("a put that changes only types left %s, want %s", got, retyped)
	}
}

// The context of a large map has only a summary of the document, so some puts cannot be merged.
func TestLargeMapRejectsAPutThatCannotBeMerged(t *testing.T) {
	fields := make([]string, MaxFingerprint)
	for i := range fields {
		fields[i] = fmt.Sprintf(`"f%03d":0`, i)
	}

	doc := func(prefix string) string { return "{" + prefix + strings.Join(fields, ",") + "}" }
	r := newMapReplica(t).do("PUT "+doc(""), `add-to-set /a 1; increment /b 1`)
	context := r.read().Context
	if n := len(readingOf(context).base); n != 1 {
		t.Fatalf("the context has %d digests", n)
	}

	r.do(`add-to-set /a 3`) // Additions by others are always merged.
	for _, write := range []string{`"a":[2,1],"b":1,`, `"a":[2,1],"b":1,"c":[2,1],`} {
		put := withContext(context, "PUT "+doc(write))
		context = r.apply(put).result().Context
	}

	want := doc(`"a":[1,2,3],"b":1,`)
	r.do(`remove /c`).apply(withContext(context, "PUT "+doc(`"a":[2,1],"b":1,"c":[2,1],`))).want(want)
	err := r.try(withContext(context, "PUT "+doc(`"a":[2],"b":1,"c":[2,1],`)))
	if !errors.Is(err, ErrMapChanged) {
		t.Errorf("got %v, want %v", err, ErrMapChanged)
	}
	r.want(want)
}

// A removal that has not seen a put must not remove it, even if it has seen an equal value.
func TestMapPutSurvivesTheRemovalOfAnEqualConcurrentValue(t *testing.T) {
	for _, tc := range []struct{ other, doc string }{
		{`set /x 1`, `{}`},
		{`set /o/x 1`, `{"o":{}}`},
		{`add-to-set /s 1`, `{"s":[]}`},
		{`TYPED {"value":{"n":7},"counters":["/n"]}`, `{"n":7}`},
	} {
		r := newMapReplica(t)
		absent := r.read().Context
		seen := r.do(tc.other).read().Context
		r.apply(withContext(absent, "PUT "+tc.doc)).apply(withContext(seen, "DELETE")).
			want(tc.doc)
	}
}

func TestContextOfARetriedMapPutCoversItsWholeDocument(t *testing.T) {
	r := newMapReplica(t).do(`set /a 1; set /o {}; add-to-set /s 1; increment /n 1`)
	put := keyed(1, `PUT {"a":1,"b":2,"n":1,"o":{},"s":[1]}`)
	r.apply(put).do(`set /other 1`).apply(put)
	context := r.result().Context
	r.apply(withContext(context, `PUT {"b":2}`)).want(`{"b":2,"other":1}`)
}

// Admission control charges a read by the stored size, so a read must not need much more memory.
func TestMapReadDoesNotParsePlainArrays(t *testing.T) {
	r := newMapReplica(t).do(`PUT {"a":[` + strings.Repeat(`{"b":[0]},`, 1000) + `0]}`)
	if n := testing.AllocsPerRun(1, func() { r.read() }); n > 100 {
		t.Errorf("a read made %v allocations", n)
	}
}

// The first attempt at a put writes a field. The second finds that the field already has the value.
func TestMapPutAppliedAtTwoOwners(t *testing.T) {
	base := newMapReplica(t).do(`PUT {}`)
	first := base.fork(1).apply(keyed(1, `PUT {"a":1}`))
	second := base.fork(2).do(`set /a 1`).apply(keyed(1, `PUT {"a":1}`))
	second.do(`remove /a`).merge(first).want(`{}`)
}

func TestExpiredMapRemembersRemovalsAndRequests(t *testing.T) {
	r := newMapReplica(t)
	r.apply(
		Mutation{Op: &Put{Value: []byte(`{"a":1,"b":"` + strings.Repeat("x", 200) + `"}`), ExpiresMS: 2000}},
	)

	late := r.fork(1).apply(Mutation{Op: &Patch{Body: []byte(`{"b":2}`), ExpiresMS: 9000}})
	r.apply(keyed(1, `remove /a`))
	*r.nowMS = 5000
	r.object = r.object.DropExpired(*r.nowMS)
	if len(NotedTags(r.object)) != 1 {
		t.Error("the expired map has forgotten its last request")
	}
	r.merge(late).want(`{"b":2}`)
}

// One version of a map expires during a partition, and the other is written both before and after
// that time.
func TestRenewedMapKeepsTheFieldsOfAnExpiredVersion(t *testing.T) {
	patch := func(r *mapReplica, text string, expiresMS int64) *mapReplica {
		m := mutationOf(text)
		m.Op.(*Patch).ExpiresMS = expiresMS
		return r.apply(m)
	}

	base := patch(newMapReplica(t), `set /kept 1; set /removed 1; increment /n 10`, 2000)
	expired := patch(base.fork(1), `remove /removed; increment /n 1`, 3000)
	renewed := patch(base.fork(2), `set /early 1`, 6000)
	*base.nowMS = 5000
	patch(base.fork(3), `set /new 1`, 9000).merge(expired).want(`{"new":1}`)
	patch(renewed, `set /late 1`, 9000).merge(expired).want(`{"early":1,"kept":1,"late":1,"n":11}`)
	*base.nowMS = 9000
	renewed.want(``)
}

// The first owner applies a write and fails, and a second owner applies the retry.
func TestMapWriteAppliedAtTwoOwners(t *testing.T) {
	const write = `add-to-set /s 1; increment /n 1; set /a 1`
	for _, tc := range []struct{ between, want string }{
		{`[]`, `{"a":1,"n":11,"s":[1]}`},
		{`increment /n 1`, `{"a":1,"n":12,"s":[1]}`},
		{`remove-from-set /s 1; remove /a; remove /n`, `{"s":[]}`},
		{`increment /n 1|remove /n`, `{"a":1,"s":[1]}`},
		{`DELETE`, ``},
	} {
		for _, removerHasFirst := range []bool{false, true} {
			base := newMapReplica(t).do(`increment /n 10`)
			late := base.fork(1).apply(keyed(1, write))
			remover := base.fork(2).apply(keyed(1, write))
			if removerHasFirst {
				remover, late = late, remover
			}
			remover.do(strings.Split(tc.between, "|")...).merge(late).want(tc.want)
			remover.apply(keyed(1, write)).want(tc.want)

			// Settling forgets the operation without any other effect.
			if ops := NotedTags(remover.settle().merge(late).want(tc.want).object); len(ops) > 0 {
				t.Errorf("after %s, the map still remembers %v", tc.between, ops)
			}
		}
	}
}

// The other attempt may arrive between a client's read and its removal.
func TestRetractionRemovesAnAttemptThatHasAlreadyArrived(t *testing.T) {
	write := keyed(1, `add-to-set /s 1; increment /n 1; set /a 1`)
	base := newMapReplica(t).do(`increment /n 10`)
	first := base.fork(1).apply(write)
	second := base.fork(2).apply(write)
	context := second.read().Context
	second.merge(first).apply(withContext(context, `DELETE`)).want(``)
}

// A removal that has seen the second run of an increment also removes the first run, but not the
// increments that only the first run's owner has.
func TestRetractionKeepsUnseenIncrements(t *testing.T) {
	retried := keyed(1, `increment /n 1`)
	other := keyed(2, `increment /n 100`)
	for name, tc := range map[string]struct {
		// before prepares the first owner, and the second owner up to its removal.
		before func(first, second *mapReplica)
		want   string
	}{
		"unseen":             {func(first, _ *mapReplica) { first.do(`increment /n 100`) }, `{"n":100}`},
		"unseen, with a key": {func(first, _ *mapReplica) { first.apply(other) }, `{"n":100}`},
		"unseen, elsewhere": {
			func(first, _ *mapReplica) { first.merge(first.fork(3).do(`increment /n 100`)) }, `{"n":100}`,
		},
		"seen":            {func(first, second *mapReplica) { second.merge(first.do(`increment /n 100`)) }, `{}`},
		"removed earlier": {func(_, second *mapReplica) { second.do(`remove /n`) }, `{}`},
		"seen as a retry": {func(first, second *mapReplica) {
			first.apply(other)
			second.apply(other).do(`increment /n 0`)
		}, `{}`},
	} {
		t.Run(name, func(t *testing.T) {
			base := newMapReplica(t).do(`increment /n 10`)
			first, second := base.fork(1), base.fork(2)
			tc.before(first, second)
			first.apply(retried)
			second.apply(retried).do(`remove /n`)
			second.merge(first).want(tc.want).do(`[]`).want(tc.want)
			second.merge(first.do(`[]`)).want(tc.want)
		})
	}
}

// Two owners apply one addition of a member. Only one of them has another client's addition, which
// must win over a removal at the other.
func TestRetractionKeepsUnseenAdditions(t *testing.T) {
	const add = `add-to-set /s 1`
	other := keyed(2, add)
	for _, addUnseen := range []func(*mapReplica) *mapReplica{
		func(r *mapReplica) *mapReplica { return r.do(add) },
		func(r *mapReplica) *mapReplica { return r.apply(other) },
		func(r *mapReplica) *mapReplica { return r.apply(other).settle() },
	} {
		base := newMapReplica(t)
		late := addUnseen(base.fork(1)).apply(keyed(1, add))
		remover := base.fork(2).apply(keyed(1, add))
		remover.do(`remove-from-set /s 1`).merge(late).want(`{"s":[1]}`).do(`remove-from-set /s 1`).want(`{"s":[]}`)
	}
}

func TestMapDoesNotGrowWithRepeatedKeyedWrites(t *testing.T) {
	const write = `increment /n 1; add-to-set /s 1`
	r := newMapReplica(t)
	var sizes []int
	for i := 1; i <= 100; i++ {
		r.settle().apply(keyed(i, write))
		sizes = append(sizes, r.object.Size())
	}

	if grown := sizes[99] - sizes[9]; grown > 16 { // The numbers take more bytes as they grow.
		t.Errorf("90 writes added %d bytes", grown)
	}
}

func TestMapDeleteSurvivesTheSweepOfExpiredValues(t *testing.T) {
	r := newMapReplica(t)
	r.apply(Mutation{Op: &Put{Value: []byte(`{"a":1,"b":2}`), ExpiresMS: 2000}})
	editor := r.fork(1).apply(Mutation{Op: &Patch{Body: []byte(`{"c":3}`), ExpiresMS: 9000}})
	r.do("DELETE")
	*r.nowMS = 5000
	r.object = r.object.DropExpired(*r.nowMS)
	r.merge(editor).want(`{"c":3}`)
	*r.nowMS = 9000
	r.want(``).do(`set /d 4`).want(`{"d":4}`)
}

func TestMapIncludesValuesThatPredateTheMode(t *testing.T) {
	r := newMapReplica(t)
	store := func(value string) {
		r.seq += version.SeqStep
		r.object, _ = r.object.Update(
			nil,
			object.Sibling{
				Dot:        version.Dot{Actor: r.actor, Seq: r.seq},
				ModifiedMS: int64(r.seq),
				Value:      []byte(value),
			},
			object.Limits{},
		)
	}

	store(`one`)
	store(`two`)
	if err := r.want(`two`).try(mutationOf(`set /a 1`)); !errors.Is(err, ErrModeMismatch) {
		t.Errorf("a patch of a value that is not a map returned %v", err)
	}

	store(`{"a":1,"b":1}`)
	store(`{"b":2}`)
	r.want(`{"a":1,"b":2}`).do(`remove /b`).want(`{"a":1}`)
}

func TestMapTypedFormRoundTrip(t *testing.T) {
	const typed = `{"value":{"e":[],"l":[2,1],"n":3,"o":{"a/b":[1,2]},"p":4},"sets":["/e","/o/a~1b"],"counters":["/n"]}`
	r := newMapReplica(t).do(`increment /p 4; set /n 3`, "TYPED "+typed)
	before := stateOf(r.object).root
	r.do("TYPED "+typed, "PUT "+shown(r.read())[0])
	if got := r.typed(); got != typed || !reflect.DeepEqual(before, stateOf(r.object).root) {
		t.Errorf("writing %s again changed the entries; the map is %s", typed, got)
	}
}

func TestMapSizeDoesNotDependOnTheNumberOfEdits(t *testing.T) {
	skiptest.Slow(t)

	const edits, restarts, bytesPerRestart = 20_000, 100, 32
	r := newMapReplica(t).do(`add-to-set /s "kept"`)
	var first int

	for i := range edits {
		if i%(edits/restarts) == 2 {
			r = r.fork(actorOf(fmt.Append(nil, i)))
			r.seq = 1 << 30
		}

		m := keyed(i, fmt.Sprintf("%s /s %d", [...]string{opAddToSet, opRemoveFromSet}[i%2], i/2))
		if r.apply(m); i%2 == 1 {
			r.settle()
		}
		if i == 1 {
			first = r.object.Size()
		}
		if i%(edits/restarts) == 3 { // A purge prunes the retired actors.
			r.object.Vector = r.object.Vector.ForActor(r.actor)
		}
	}

	grown := r.want(`{"s":["kept"]}`).object.Size() - first
	t.Logf("the object grew by %d bytes", grown)
	if grown > restarts*bytesPerRestart {
		t.Errorf("want at most %d", restarts*bytesPerRestart)
	}
}

func TestMergeOfTwoFullMapsCanBeReduced(t *testing.T) {
	fill := func(r *mapReplica, prefix string) *mapReplica {
		fields := make([]string, MaxMapElements)
		for i := range fields {
			fields[i] = fmt.Sprintf(`"%s%d":0`, prefix, i)
		}
		return r.do("{" + strings.Join(fields, ",") + "}")
	}

	empty := newMapReplica(t)
	r := fill(empty.fork(1), "a").merge(fill(empty.fork(2), "b"))
	if err := r.try(mutationOf(`set /c 1`)); !errors.Is(err, ErrMapFull) {
		t.Errorf("adding a field returned %v", err)
	}
	if n := strings.Count(shown(r.do(`remove /a0; set /b0 1`).read())[0], ":"); n != 2*MaxMapElements-1 {
		t.Errorf("the map has %d fields", n)
	}
}

func TestMapRestore(t *testing.T) {
	source := newMapReplica(t).do(`PUT {"city":"Zurich","list":[1],"plain":10}`, `add-to-set /s 1; increment /n 100`)
	restorer := func(destination string) Restorer {
		return Restorer{Origin: NewOrigin("source", destination, "id", *source.nowMS), NowMS: *source.nowMS}
	}

	first := restorer("other")
	saved := source.object
	r := source.fork(1)
	r.object = object.Object{}
	r.do(`set /city "Berlin"; add-to-set /s 2; add-to-set /list 2; increment /n 1; increment /plain 1`)

	for range 2 {
		r.object, _ = first.Merge(Map, r.object, saved)
		r.want(`{"city":"Berlin","list":[1,2],"n":101,"plain":11,"s":[1,2]}`)
	}

	r.do(`remove-from-set /s 1; increment /n 1`)
	r.object, _ = first.Merge(Map, r.object, saved)
	r.want(`{"city":"Berlin","list":[1,2],"n":102,"plain":11,"s":[2]}`)

	// A later backup replaces the earlier one.
	source.do(`increment /n 20; remove /s; remove /list`)
	r.object, _ = restorer("other").Merge(Map, r.object, source.object)
	r.want(`{"city":"Berlin","list":[2],"n":122,"plain":11,"s":[2]}`)

	// Two concurrent overwrites have the effect of one, and keep the types.
	for _, destination := range []string{"source", "other"} {
		one, other := restorer(destination), restorer(destination)
		other.Salt[0] = 1
		a, errA := one.Restore(Map, r.object, source.object)
		b, errB := other.Restore(Map, r.object, source.object)
		restored := r.fork(2)
		restored.object = object.Merge(a, b)
		if err := errors.Join(errA, errB); err != nil || restored.typed() != source.typed() {
			t.Errorf("restored %s into %s, want %s: %v", restored.typed(), destination, source.typed(), err)
		}
	}
}

// mergeMapBackup applies writes to an empty bucket, and then merges a backup from another bucket
// into it.
func mergeMapBackup(t *testing.T, saved string, writes ...string) (*mapReplica, MergeResult) {
	source := newMapReplica(t)
	r := source.fork(1).do(writes...)
	source.do(saved)
	restorer := Restorer{Origin: NewOrigin("source", "other", "id", *source.nowMS), NowMS: *source.nowMS}
	var result MergeResult
	r.object, result = restorer.Merge(Map, r.object, source.object)
	return r, result
}

func TestMapRestoreReportsOverflow(t *testing.T) {
	for _, saved := range []string{`increment /o/n 9223372036854775807`, `set /o/n 9223372036854775807`} {
		r, result := mergeMapBackup(t, saved, `increment /o/n 1`)
		r.want(`{"o":{"n":1}}`)
		if result != Overflows {
			t.Errorf("%s: the result is %d, want Overflows", saved, result)
		}
	}
}

// A client removes an item from its cart before the restore has reached the cart.
func TestMapRestoreAfterAPatchThatFoundNothingToRemove(t *testing.T) {
	const saved = `{"milk":1,"tea":2}`
	for _, tc := range []struct{ writes, want string }{
		{`remove /milk`, saved},
		{`{"milk":null}|remove-from-set /s 1`, saved},
		{`remove /milk|DELETE`, ``},
		{`PUT {}|DELETE|remove /milk`, ``},
	} {
		t.Run(tc.writes, func(t *testing.T) {
			r, _ := mergeMapBackup(t, saved, strings.Split(tc.writes, "|")...)
			r.want(tc.want)
		})
	}
}

func FuzzDecodeMap(f *testing.F) {
	f.Add(
		newMapReplica(f).apply(
			keyed(1, `add-to-set /o/s 1; increment /n 1; set /a [1]`),
		).object.Siblings[0].Value,
	)
	f.Add(newLargeMap(f).object.Siblings[0].Value)

	f.Fuzz(func(t *testing.T, b []byte) {
		s, err := decodeMap(b)
		if err != nil {
			return
		}
		if again, err := decodeMap(s.encode()); err != nil || !reflect.DeepEqual(s.encode(), again.encode()) {
			t.Errorf("the state changed when it was encoded and decoded: %v", err)
		}
	})
}
