package datatype

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"

	"starling/store/object"
	"starling/store/version"
)

// records stands for the idempotency records at a majority of a key's owners.
type records map[Tag]Record

// settle runs a ballot without competitors for the given tags, and returns the folded object.
func (r records) settle(o object.Object, dot version.Dot, tags []Tag) object.Object {
	found := map[Tag]Record{}
	for _, tag := range tags {
		var err error
		found[tag], err = DecodeRecord(r[tag].Append(nil))
		must(err)
	}

	decided := Propose(o, found, Ballot{Round: 1})
	maps.Copy(r, decided)

	u, ok := Fold(o, decided, dot)
	if !ok {
		return o
	}

	o, err := o.Update(u.Supersedes, u.Sibling, object.Limits{})
	must(err)
	return o
}

func stateOf(o object.Object) *storedMap {
	s, _ := readAnyState(o)
	return &s
}

// call applies writes that are separated by "|". Equal texts have the same ID, and so are runs of
// the same operation.
func (r *mapReplica) call(texts string) *mapReplica {
	r.t.Helper()
	for text := range strings.SplitSeq(texts, "|") {
		r.apply(keyed(int(actorOf([]byte(text))>>33), text))
	}
	return r
}

// Some calls are repeated on the other side of a partition. The result must be exact at once if
// they are still noted, and after one more ballot if the first side has forgotten them.
func TestCallsRepeatedOnTheOtherSide(t *testing.T) {
	for _, tc := range []struct{ first, second, want string }{
		{`increment /n 1`, `increment /n 1|increment /n 2`, `{"n":13,"x":0}`},
		{`increment /n 1|remove /n`, `increment /n 1`, `{"x":0}`},
		{`increment /n 1|remove /n`, `increment /n 1|remove /n`, `{"x":0}`},
		{`increment /n 1|remove /n`, `increment /n 2|increment /n 1`, `{"n":2,"x":0}`},
		{`set /n 5|increment /n 1`, `set /n 5|increment /n 1`, `{"n":6,"x":0}`},
		{`set /n 5|set /n 7`, `set /n 5`, `{"n":7,"x":0}`},
		{`set /x 1|set /x 2`, `set /x 1`, `{"n":10,"x":2}`},
		{`set /x 1|set /x 2|set /x 3`, `set /x 1|set /x 2`, `{"n":10,"x":3}`},
		{`set /x 1|set /x 2|set /x 3|remove /x`, `set /x 1|set /x 2`, `{"n":10}`},
		{`set /x {"a":1}|set /x {"b":1}`, `set /x {"a":1}`, `{"n":10,"x":{"b":1}}`},
		{`add-to-set /s 1|remove-from-set /s 1`, `add-to-set /s 1`, `{"n":10,"s":[],"x":0}`},
		{`set /s [1,2]|remove-from-set /s 1`, `set /s [1,2]`, `{"n":10,"s":[2],"x":0}`},
		{`set /s [1]|set /s [2]|add-to-set /s 3`, `set /s [1]`, `{"n":10,"s":[2,3],"x":0}`},
		{`increment /o/a 1|set /o/b 1|DELETE`, `increment /o/a 1|set /o/b 1`, ``},
		{`PUT {"a":1}|DELETE`, `PUT {"a":1}`, ``},
		{`PUT {"n":10,"x":1}|DELETE`, `PUT {"n":10,"x":1}`, ``},
		{`set /s [1,2]|add-to-set /s 3|DELETE`, `set /s [1,2]`, ``},
		{`set /s [1]|remove-from-set /s 1|remove /s`, `set /s [1]`, `{"n":10,"x":0}`},
		{`add-to-set /s 1|set /s 0|set /s [2]|add-to-set /s 3`, `add-to-set /s 1`, `{"n":10,"s":[2,3],"x":0}`},
		{`add-to-set /s 1|set /s [1,2]|remove-from-set /s 1`, `add-to-set /s 1`, `{"n":10,"s":[2],"x":0}`},
		{`add-to-set /s 1|remove /s|set /s [3,2,2]`, `add-to-set /s 1`, `{"n":10,"s":[3,2,2],"x":0}`},

		// The first run writes nothing, so the second run has the only value.
		{`PUT {"n":10,"x":0}`, `set /x 1|PUT {"n":10,"x":0}`, `{"n":10,"x":0}`},
	} {
		for _, isForgotten := range []bool{false, true} {
			t.Run(fmt.Sprint(tc.first, " and ", tc.second, " ", isForgotten), func(t *testing.T) {
				base := newMapReplica(t).do(`increment /n 10; set /x 0`)
				first := base.fork(1).call(tc.first)
				second := base.fork(2).call(tc.second)

				if isForgotten {
					first.settle().merge(second)
				} else {
					first.merge(second).want(tc.want)
				}

				first.settle().want(tc.want).merge(second.do(`[]`)).want(tc.want)
				if tags := NotedTags(first.object); len(tags) > 0 {
					t.Errorf("the map still notes %x", tags)
				}
			})
		}
	}
}

// Two sides apply two overwrites in opposite orders, so that each surviving run is a duplicate of
// a run that the other side has overwritten.
func TestOppositeOverwritesLeaveAValue(t *testing.T) {
	base := newMapReplica(t)
	a, b := base.fork(1).call(`set /x 1`), base.fork(2).call(`set /x 2`)
	winners := a.fork(3).merge(b).settle()
	a.call(`set /x 2`)
	b.call(`set /x 1`)

	winners.merge(a).merge(b).settle().want(`{"x":1}`)
	a.merge(b).want(`{"x":2}`).settle().want(`{"x":2}`)
}

// A node that has the folded state but not the record applies a write again, and overwrites the
// winner's own value.
func TestLateRunThatOverwroteTheWinnerStays(t *testing.T) {
	newMapReplica(t).call(`set /x 1`).settle().call(`set /x 1`).settle().want(`{"x":1}`)
}

// The same node is cut off, and a client removes the winner's value in the meantime.
func TestLateRunDoesNotUndoTheRemovalOfItsWinner(t *testing.T) {
	for removal, want := range map[string]string{`remove /x`: `{}`, `DELETE`: ``, `set /y 1`: `{"x":1,"y":1}`} {
		majority := newMapReplica(t).call(`set /x 1`).settle()
		isolated := majority.fork(1)
		isolated.target.Reach = ReachedMinority

		majority.call(removal).merge(isolated.call(`set /x 1`)).settle().want(want)
	}
}

// "Overwrites leave a value" (docs/design/maps.md). The last run overwrites two concurrent losers,
// of which one has overwritten the latest winner.
func TestLateRunThatOverwroteTwoLosersStays(t *testing.T) {
	r := newMapReplica(t)
	other := r.fork(1)
	r.call(`set /x 0|set /x 1|set /x 2`).settle()

	other.call(`set /x 2`)
	r.call(`set /x 0`).merge(other).call(`set /x 1`)
	r.settle().want(`{"x":1}`)
}

// Each side removes another counter of one patch, so no single run was removed from both.
func TestRemovalsOfDifferentRunsBothLast(t *testing.T) {
	const patch = `increment /milk 1; increment /tea 1`
	base := newMapReplica(t)
	a := base.fork(1).call(patch).do(`remove /milk`)
	b := base.fork(2).call(patch).do(`remove /tea`)

	a.merge(b).want(`{}`).settle().want(`{}`)
}

func TestReusedIdempotencyKey(t *testing.T) {
	one, other := keyed(1, `increment /n 1`), keyed(1, `increment /n 10`)
	base := newMapReplica(t)
	a, b := base.fork(1).apply(one), base.fork(2).apply(other)
	wantErr(t, a.try(other), ErrKeyReused)

	// Both sides have acknowledged their requests, so both must count.
	a.merge(b).want(`{"n":11}`).settle()
	a.target.Record = a.records[TagOf(one.ID)]
	a.apply(one).apply(other).want(`{"n":11}`)
	wantErr(t, a.try(keyed(1, `increment /n 100`)), ErrKeyReused)
}

// A record whose run is on no reachable replica must neither suppress a retry nor beat it.
func TestRecordWithoutItsRunIsIgnored(t *testing.T) {
	write := keyed(1, `increment /n 1`)
	r := newMapReplica(t)
	r.fork(1).apply(write).settle()

	r.target.Record = r.records[TagOf(write.ID)]
	r.apply(write).want(`{"n":1}`).settle().want(`{"n":1}`)
}

func TestRemovalAfterAFold(t *testing.T) {
	r := newMapReplica(t).call(`increment /n 10; increment /quiet 1`)
	read, context := r.object, r.read().Context
	r.call(`increment /n 1; increment /new 1`).settle()

	for _, write := range []string{`DELETE`, `remove /n`, `set /n 0`, `PUT {"n":3,"quiet":1}`} {
		wantErr(t, r.try(withContext(context, write)), ErrFolded)
	}

	// The context covers all or none of the folded increments of the other counters.
	r.apply(withContext(context, `PUT {"n":10}`)).want(`{"n":11,"new":1}`)

	// A write without a context has the state that its coordinator read.
	r.target.Read = &read
	r.call(`DELETE`).want(`{"n":1,"new":1}`).settle().want(`{"n":1,"new":1}`)
}

func TestRemovalNeedsACopy(t *testing.T) {
	owner := newMapReplica(t)
	fallback := owner.fork(1)
	fallback.target.Reach = ReachedNoOwner
	owner.do(`increment /milk 1; add-to-set /s 1`)

	wantErr(t, fallback.try(mutationOf(`[]`)), ErrNoCopy) // It may be meant as a renewal.

	removals := []string{`remove /milk`, `{"milk":null}`, `remove-from-set /s 1`, `PUT {}`, `DELETE`}
	for range 2 { // The second pass has a hint, but only with the fallback's own edits.
		for _, write := range removals {
			wantErr(t, fallback.try(mutationOf(write)), ErrNoCopy)
		}
		fallback.do(`increment /tea 1; set /a 1`, `remove /tea`).want(`{"a":1}`)
	}

	fallback.apply(withContext(fallback.read().Context, `DELETE`)).want(``)
	fallback.merge(owner).want(`{"milk":1,"s":[1]}`).do(removals...).want(``)
}

func TestEachSiteSettlesItsOwnOperations(t *testing.T) {
	here := newMapReplica(t)
	there := here.fork(1)
	there.target.Site = 7
	here.call(`increment /n 1`).merge(there.call(`increment /n 2|increment /n 3`))

	for site, want := range map[Site]int{0: 1, 7: 2} {
		if log := ReadLog(here.object, site); log.Backlog != want || len(log.Oldest(0, 9)) != want {
			t.Errorf("site %d has the log %+v, want %d runs", site, log, want)
		}
	}

	// A removal here refers to the operations, so the other site settles them once more.
	there.settle().merge(here.do(`remove /n`))
	if tags := ReadLog(there.object, 7).TagsSince(nil); len(tags) != 2 {
		t.Errorf("the other site notes %x, want its two operations", tags)
	}
}

func testRecord(round uint64, request uint64) Record {
	ballot := Ballot{Round: round, Nonce: round << 60}
	return Record{
		ChangedMS: int64(round),
		Ballot:    ballot,
		verdicts: []verdict{{
			request:    request,
			ballot:     ballot,
			winner:     version.Dot{Actor: 1, Seq: round},
			time:       5,
			skips:      skips{any: true, written: []uint64{9}},
			exceptions: []exception{{6, version.Dot{Actor: 7, Seq: 8}}},
		}},
	}
}

func TestMergeRecords(t *testing.T) {
	low, high, other := testRecord(1, 1), testRecord(3, 1), testRecord(2, 2)
	want := high
	want.verdicts = []verdict{high.verdicts[0], other.verdicts[0]}

	for _, merged := range []Record{low.Merge(high).Merge(other), other.Merge(high).Merge(low)} {
		if got, err := DecodeRecord(merged.Append(nil)); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v, %v, want %+v", got, err, want)
		}
	}
}

func FuzzRecord(f *testing.F) {
	f.Add(testRecord(1, 1).Merge(testRecord(2, 2)).Append(nil))

	f.Fuzz(func(t *testing.T, b []byte) {
		r, err := DecodeRecord(b)
		if err != nil {
			return
		}

		if again, err := DecodeRecord(r.Append(nil)); err != nil || !bytes.Equal(again.Append(nil), r.Append(nil)) {
			t.Errorf("%+v changed when it was encoded and decoded: %v", r, err)
		}
	})
}

func TestSettlingKeepsAnUnseenEmptyObject(t *testing.T) {
	base := newMapReplica(t)
	a, b := base.fork(1).call(`set /o {}`), base.fork(2).call(`set /o/x 1`)
	a.merge(b).settle().merge(b.call(`remove /o`)).want(`{"o":{}}`)
}

func TestContextOfAPutStaysSmallOnABusyKey(t *testing.T) {
	r := newMapReplica(t).do(`set /a 1`)
	context := r.read().Context
	for i := range 100 {
		r.apply(keyed(i, `increment /n 1`))
	}

	if n := len(r.apply(withContext(context, `PUT {"a":2}`)).result().Context); n > 8 {
		t.Errorf("the context has %d entries", n)
	}
	r.apply(withContext(r.result().Context, `DELETE`)).want(`{"n":100}`)
}

func TestRetractionsDoNotGrowWithFieldsTimesPuts(t *testing.T) {
	var fields strings.Builder
	for i := range 3000 {
		fmt.Fprintf(&fields, `"f%d":1,`, i)
	}

	r := newMapReplica(t)
	for i := range SettleAt - 2 {
		r.apply(keyed(i, fmt.Sprintf(`PUT {%s"n":%d}`, &fields, i)))
	}

	if before, after := r.object.Size(), r.call(`PUT {}`).object.Size(); after > before {
		t.Errorf("emptying the map has grown it from %d to %d bytes", before, after)
	}
}

// Settling merges one actor's additions of a member. A removal that has seen only duplicates of the
// later additions must not remove the first addition with them.
func TestRetractionKeepsSettledAdditions(t *testing.T) {
	const add = `add-to-set /s 1`

	for duplicates := 1; duplicates <= 3; duplicates++ {
		base := newMapReplica(t)
		a, b := base.fork(1).apply(keyed(0, add)), base.fork(2)
		for i := 1; i <= duplicates; i++ {
			a.apply(keyed(i, add))
			b.apply(keyed(i, add))
		}

		a.settle().fork(3).merge(b).apply(withContext(b.read().Context, `remove-from-set /s 1`)).want(`{"s":[1]}`)
		a.merge(b.do(`remove-from-set /s 1`)).settle().want(`{"s":[1]}`)
	}
}

// One node removes the duplicated additions of a member, while another node settles them and drops
// the entry of the first addition.
func TestRetractionDuringSettlingKeepsAnUnseenAddition(t *testing.T) {
	const add, remove = `add-to-set /s 1`, `remove-from-set /s 1`

	for name, removeAt := range map[string]func(r, other *mapReplica){
		"context":    func(r, other *mapReplica) { r.merge(other).apply(withContext(other.read().Context, remove)) },
		"retraction": func(r, other *mapReplica) { r.merge(other.do(remove)).do(`[]`) },
		"whole set":  func(r, other *mapReplica) { r.merge(other.do(`remove /s`)).settle() },
		"late runs":  func(r, other *mapReplica) { r.merge(other.settle().do(remove)).settle() },
	} {
		for duplicates := 1; duplicates <= 4; duplicates++ {
			t.Run(fmt.Sprint(name, " ", duplicates), func(t *testing.T) {
				base := newMapReplica(t)
				a, b := base.fork(1).apply(keyed(0, add)), base.fork(2)
				for i := 1; i <= duplicates; i++ {
					b.apply(keyed(i, add))
					a.apply(keyed(i, add))
				}

				settled := a.fork(3).merge(b).settle()
				removeAt(a, b)
				a.merge(settled).want(`{"s":[1]}`).settle().want(`{"s":[1]}`)
				a.do(remove).merge(settled.do(`[]`)).want(`{"s":[]}`)
			})
		}
	}
}

func TestRetractedAdditionDoesNotKeepItsMember(t *testing.T) {
	const add, remove = `add-to-set /s 1`, `remove-from-set /s 1`
	base := newMapReplica(t)
	a := base.fork(1).do(add)
	early := a.fork(2).do(remove)

	a.call(add).merge(base.fork(3).call(add).do(remove)).settle().want(`{"s":[1]}`)
	a.merge(early).want(`{"s":[]}`).do(`DELETE`).want(``)
}

// The context of a put covers the put's own addition, but not an earlier, concurrent addition.
func TestContextOfAPutSparesSettledAdditions(t *testing.T) {
	r := newMapReplica(t).do(`add-to-set /s 0`)
	read := r.read().Context
	r.call(`add-to-set /s 1`)
	first := r.apply(withContext(read, `PUT {"s":[0,1]}`)).result().Context
	second := r.apply(withContext(read, `PUT {"s":[0,1]}`)).result().Context

	settled := r.fork(1).settle()
	for _, r := range []*mapReplica{r, settled.fork(2)} {
		r.apply(withContext(first, `PUT {"s":[0]}`)).apply(withContext(second, `PUT {"s":[0]}`))
		r.merge(settled).want(`{"s":[0,1]}`)
		r.apply(withContext(r.read().Context, `PUT {"s":[0]}`)).want(`{"s":[0]}`)
	}
}

func TestSettlingKeepsAnExpiredAddition(t *testing.T) {
	const add = `add-to-set /s 1`
	r := newMapReplica(t).until(2000, add)
	renewed := r.fork(1).until(9000, `[]`)

	r.at(3000).apply(keyed(1, add)).apply(keyed(2, add)).settle()
	r.apply(withContext(r.read().Context, `remove-from-set /s 1`)).want(`{"s":[]}`)
	r.merge(renewed).want(`{"s":[1]}`)
}

func TestRetractedAdditionsStayBounded(t *testing.T) {
	const add = `add-to-set /s 1`
	base := newMapReplica(t)
	a, b := base.fork(1).do(add), base.fork(2)

	for i := range 20 {
		b.apply(keyed(i, add)).do(`remove /s`)
		a.apply(keyed(i, add)).merge(b).settle().want(`{"s":[1]}`)
	}

	if entries := stateOf(a.object).root.child("s").entries; len(entries) > 4 {
		t.Errorf("the set has the entries %+v, want at most two markers and two additions", entries)
	}
}

// The removal has seen a duplicate of the later edit, but not the assignment.
func TestUnseenEmptyValueSurvivesARemoval(t *testing.T) {
	for _, tc := range []struct{ before, assign, edit, want string }{
		{`set /o/a 1`, `set /o {}`, `set /o/b 1`, `{"o":{}}`},
		{`add-to-set /o 1`, `set /o []`, `add-to-set /o 2`, `{"o":[]}`},
	} {
		a := newMapReplica(t).do(tc.before)
		b := a.fork(1)

		a.call(tc.assign).call(tc.edit).settle()
		a.merge(b.call(tc.edit).do(`remove /o`)).want(tc.want).settle().want(tc.want)
		a.do(`remove /o`).want(`{}`)
	}
}

// setOps returns a patch that applies verb to the members of /s from 0 up to n.
func setOps(verb string, n int) string {
	ops := make([]string, n)
	for i := range ops {
		ops[i] = fmt.Sprintf(`%s /s "user-%06d"`, verb, i)
	}
	return strings.Join(ops, "; ")
}

// A repeated addition takes two bytes until it is settled ("Limits" in docs/design/maps.md).
func TestCopiesOfMembersStaySmall(t *testing.T) {
	const members = 500
	r := newMapReplica(t).apply(keyed(0, setOps(opAddToSet, members)))
	once := r.object.Size()

	for run := 1; run < SettleAt; run++ {
		r.apply(keyed(run, setOps(opAddToSet, members)))
	}
	if n, limit := r.object.Size(), once+SettleAt*(2*members+64); n > limit {
		t.Errorf("with its copies, the set has %d bytes, want at most %d", n, limit)
	}

	if n := r.do(setOps(opRemoveFromSet, members)).want(`{"s":[]}`).object.Size(); n > once+2048 {
		t.Errorf("with its retractions, the empty set has %d bytes, but the full set had %d", n, once)
	}
}

// Only the site of an operation settles the references to it ("Links" in docs/design/maps.md).
func TestReferencesFromAnotherSiteStayFew(t *testing.T) {
	east := newMapReplica(t).call(`PUT {"s":[]}|PUT {"s":["a"]}`)
	west := east.fork(1)
	west.target.Site = 7

	for i := range 10 * SettleAt {
		west.do(fmt.Sprintf(`add-to-set /s %d; remove-from-set /s %d`, i+1, i))
	}
	if n := west.object.Size(); n > 2048 {
		t.Errorf("while the link is down, a set of two members grows to %d bytes", n)
	}

	log := ReadLog(east.merge(west).object, east.target.Site)
	if log.Backlog < SettleAt {
		t.Fatalf("the first site has a backlog of %d, and so would not settle the key", log.Backlog)
	}

	settled := east.records.settle(east.object, east.mint(), log.Oldest(SettleAt/2, MaxNotes))
	if n := len(stateOf(settled).log); n > SettleAt/2 {
		t.Errorf("the settled key has %d notes", n)
	}
}

// The other site assigns a set again and again. Its notes must stay few, and a duplicate of the
// first site's addition must still not bring a removed member back.
func TestAssignmentsAtAnotherSiteRetractADuplicate(t *testing.T) {
	east := newMapReplica(t)
	duplicate := east.fork(1).call(`add-to-set /s "a"`)
	west := east.call(`add-to-set /s "a"`).fork(2)
	west.target.Site = 7

	for i := range 5 * SettleAt {
		west.call(fmt.Sprintf(`set /s ["a",%d]`, i))
		west.object = west.records.settle(west.object, west.mint(), ReadLog(west.object, 7).Oldest(2, MaxNotes))
	}
	if n := len(stateOf(west.object).log); n > 2*SettleAt {
		t.Errorf("the key has %d notes", n)
	}

	west.call(`set /s [0]`).merge(duplicate).want(`{"s":[0]}`).settle().want(`{"s":[0]}`)
}

// "Overwrites leave a value" (docs/design/maps.md), however often they are repeated and settled.
func TestRepeatedOverwritesLeaveAValue(t *testing.T) {
	// The seeds are fixed, because seed 30 is one of the few that need [replacement.by].
	for seed := range *runsFlag * 5 {
		if err := overwriteAtRandom(t, seed); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
	}
}

func overwriteAtRandom(t *testing.T, seed uint64) error {
	random, base := rand.New(rand.NewPCG(seed, 0)), newMapReplica(t)
	m := settleModel{
		replicas: []*mapReplica{base.fork(1), base.fork(2), base.fork(3)},
		copies:   make([]mapCopy, 3),
	}

	for step := range 40 {
		i, other := random.IntN(3), random.IntN(3)
		switch n := random.IntN(10); {
		case n < 5:
			call := random.IntN(4)
			m.apply(i, keyed(call, fmt.Sprint("set /x ", call)))
		case n < 7:
			m.settle(i, random.IntN(3))
		default:
			m.copies[i] = m.copies[i].merge(m.copies[other])
		}

		if o := m.copies[i].object; !o.Absent() && stateOf(o).root.child("x").kind() == entryNone {
			return fmt.Errorf("after step %d, replica %d has no value", step, i)
		}
	}

	return nil
}
