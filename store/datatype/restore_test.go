package datatype

import (
	"fmt"
	"math"
	"testing"

	"starling/store/object"
	"starling/store/version"
)

// written returns o after an actor has superseded it, at time n, with a value derived from n.
func written(t *testing.T, m Mode, o object.Object, actor version.Actor, n int64) object.Object {
	t.Helper()
	s := object.Sibling{
		Dot:        version.Dot{Actor: actor, Seq: o.Vector.Max(actor) + version.SeqStep},
		ModifiedMS: n,
		Value:      fmt.Appendf(nil, "%d", n),
	}

	if m == Redis {
		s.ContentType = "application/vnd.starling.hash+json"
		s.Value = fmt.Appendf(nil, `{"%d":"x"}`, n)
	}

	s.ExpiresMS, s.Meta = 1000, []object.Field{{Name: "by", Value: actor.String()}}
	seen, stored, err := applyPut(m, o, o.Vector, s, n)
	if m == Counter {
		seen, stored, err = applyAdd(o, s.Dot, object.OpID{}, Add{Delta: n}, 1)
	}
	if err == nil {
		o, err = o.Update(seen, stored, object.Limits{})
	}
	if err != nil {
		t.Fatal(err)
	}

	return o
}

func restored(t *testing.T, salt byte, m Mode, o, saved object.Object) object.Object {
	t.Helper()
	next, err := Restorer{
		Origin:     NewOrigin("b", "b", "id", 50),
		Salt:       [16]byte{salt},
		NowMS:      100,
		EarliestMS: 100,
	}.Restore(m, o, saved)
	if err == nil {
		next, err = object.Decode(next.Append(nil))
	}
	if err != nil {
		t.Fatal(err)
	}

	return next
}

func TestRestore(t *testing.T) {
	var none object.Object
	for _, m := range []Mode{Siblings, LWW, Counter, Redis} {
		saved := object.Merge(written(t, m, none, 1, 10), written(t, m, none, 2, 20))
		later := written(t, m, saved, 1, 30)
		deleted, _ := later.Update(later.Vector,
			object.Sibling{Dot: version.Dot{Actor: 3, Seq: 1}, Tombstone: true, ModifiedMS: 40}, object.Limits{})

		want := Read(m, saved, 100)
		if want.SameContent(Read(m, later, 100)) || want.SameContent(View{}) || (View{}).SameContent(want) {
			t.Errorf("%v: different views are the same", m)
		}

		for name, o := range map[string]object.Object{"nothing": none, "a later value": later, "a tombstone": deleted} {
			next := restored(t, 1, m, o, saved)
			for with, other := range map[string]object.Object{
				"what it replaced":        o,
				"a tombstone from before": deleted,
				"its twin":                restored(t, 2, m, o, saved),
			} {
				if got := Read(m, object.Merge(next, other), 100); !got.SameContent(want) {
					t.Errorf("%v, over %s, merged with %s: got %v, want %v", m, name, with, got, want)
				}
			}

			if !next.Equal(restored(t, 1, m, o, saved)) {
				t.Errorf("%v, over %s: a repeated restore has different dots", m, name)
			}
		}

		if got := Read(m, object.Merge(later, restored(t, 1, m, later, none)), 100); len(got.Live) > 0 {
			t.Errorf("%v: restoring nothing leaves %v", m, got)
		}
	}
}

func TestRestoreCounter(t *testing.T) {
	const m = Counter
	saved := written(t, m, object.Object{}, 1, 10)
	now := written(t, m, saved, 1, 500)
	if n, _ := readCount(object.Merge(restored(t, 1, m, now, saved), written(t, m, now, 1, 3)), 100); n != 13 {
		t.Errorf("10 restored beside an increment by 3: got %d", n)
	}
	if n, _ := readCount(restored(t, 1, m, written(t, m, object.Object{}, 2, math.MinInt64+1), saved), 100); n != 10 {
		t.Errorf("10 restored over a count far below: got %d", n)
	}
}

// Two linked sites each restore their own backup of a counter, after different numbers of
// increments.
func TestConcurrentRestoresOfACounterCountOnce(t *testing.T) {
	restoreAt := func(site string, nowMS int64, o, saved object.Object) object.Object {
		next, err := Restorer{Origin: NewOrigin(site, site, "id", 50), Salt: [16]byte{site[0]}, NowMS: nowMS}.Restore(
			Counter, o, saved,
		)
		if err != nil {
			t.Fatal(err)
		}
		return next
	}

	saved := written(t, Counter, object.Object{}, 1, 10)
	later := written(t, Counter, saved, 1, 500)
	for _, tc := range []struct {
		name     string
		atA, atB object.Object
		want     int64
	}{
		{"purged", object.Object{}, object.Object{}, 10},
		{"incremented", later, later, 10},
		{"the later restore has seen more", later, written(t, Counter, later, 2, 3), 10},
		{"the earlier restore has seen more", written(t, Counter, later, 2, 3), later, 10},
	} {
		merged := object.Merge(restoreAt("a", 100, tc.atA, saved), restoreAt("b", 101, tc.atB, saved))
		if n, _ := readCount(merged, 200); n != tc.want {
			t.Errorf("%s: got %d, want %d", tc.name, n, tc.want)
		}
		// A further restore wins even if its clock is behind.
		again := object.Merge(restoreAt("a", 99, merged, later), written(t, Counter, merged, 3, 1))
		if n, _ := readCount(again, 200); n != 511 {
			t.Errorf("%s: got %d after another restore, want 511", tc.name, n)
		}
	}
}

func TestRestoredMapCounterCountsOnlyConcurrentIncrements(t *testing.T) {
	for _, destination := range []string{"source", "other"} {
		r := newMapReplica(t).do(`increment /o/n 100`)
		saved := r.object
		concurrent := r.do(`increment /o/n 400`).fork(1).do(`increment /o/n 1`)
		var err error
		restorer := Restorer{Origin: NewOrigin("source", destination, "id", *r.nowMS), NowMS: *r.nowMS}
		if r.object, err = restorer.Restore(Map, r.object, saved); err != nil {
			t.Fatal(err)
		}
		r.want(`{"o":{"n":100}}`).do(`increment /o/n 2`).merge(concurrent).want(`{"o":{"n":103}}`)
	}
}

func TestRestoredMapCounterSurvivesAConcurrentFirstIncrement(t *testing.T) {
	for _, destination := range []string{"source", "other"} {
		for _, damage := range []string{`DELETE`, `remove /o`, `set /o/n 500`, `remove /o/n; set /o/n 500`} {
			t.Run(destination+"/"+damage, func(t *testing.T) {
				r := newMapReplica(t).do(`increment /o/n 100`)
				saved := r.object
				concurrent := r.do(damage).fork(1).do(`increment /o/n 1`)
				var err error
				restorer := Restorer{Origin: NewOrigin("source", destination, "id", *r.nowMS), NowMS: *r.nowMS}
				if r.object, err = restorer.Restore(Map, r.object, saved); err != nil {
					t.Fatal(err)
				}
				r.want(`{"o":{"n":100}}`).merge(concurrent).want(`{"o":{"n":101}}`)
			})
		}
	}
}

// A replica that has missed a delete brings the deleted increments back with its next increment.
// Those that the backup holds must not be added to the restored count.
func TestUndeletedCounterCountsRevivedIncrementsOnce(t *testing.T) {
	add := func(o object.Object, actor version.Actor, n int64) object.Object {
		return written(t, Counter, o, actor, n)
	}

	remove := func(o object.Object) object.Object { return restored(t, 9, Counter, o, object.Object{}) }
	early := add(add(object.Object{}, 1, 1000), 2, 200)
	saved := add(early, 1, 4000)
	undeleted := restored(t, 1, Counter, remove(saved), saved)

	for _, tc := range []struct {
		name string
		a, b object.Object
		want int64
	}{
		{"by an actor in the backup", undeleted, add(saved, 2, 1), 5201},
		{"by a new actor", undeleted, add(saved, 3, 1), 5201},
		{"at a replica that is older than the backup", undeleted, add(early, 2, 1), 5201},
		{"at a replica that has the delete", undeleted, add(remove(saved), 1, 1), 5201},
		{"on both sides", add(undeleted, 1, 30), add(saved, 2, 1), 5231},
		{"after a second restore", restored(t, 2, Counter, undeleted, saved), add(saved, 2, 1), 5201},
		{
			"after restoring a backup of the restored counter",
			restored(t, 2, Counter, remove(undeleted), undeleted),
			add(saved, 2, 1),
			5201,
		},
		{
			"with a concurrent restore that has missed the delete",
			undeleted,
			add(restored(t, 2, Counter, saved, saved), 2, 1),
			5201,
		},
	} {
		merged := object.Merge(tc.a, tc.b)
		want := tc.want
		for actor := range version.Actor(4) {
			if n, _ := readCount(merged, 200); n != want {
				t.Errorf("increment %s, followed by %d more: got %d, want %d", tc.name, actor, n, want)
			}
			merged = add(merged, actor+1, 1)
			want = want + 1
		}

		if n, _ := readCount(restored(t, 3, Counter, merged, early), 200); n != 1200 {
			t.Errorf("increment %s, followed by a restore: got %d, want 1200", tc.name, n)
		}
	}
}

func TestUndeletedMapCounterCountsRevivedIncrementsOnce(t *testing.T) {
	for _, damage := range []string{`DELETE`, `remove /o`, `set /o/n 500`, `remove /o/n; increment /o/n 500`} {
		t.Run(damage, func(t *testing.T) {
			r := newMapReplica(t).do(`set /o/n 1000`).do(`increment /o/n 100`)
			other := r.fork(1).do(`increment /o/n 20`)
			saved := r.merge(other).do(`increment /o/n 300`).object
			var err error
			r.do(damage)
			restorer := Restorer{Origin: NewOrigin("b", "b", "id", *r.nowMS), NowMS: *r.nowMS}
			if r.object, err = restorer.Restore(Map, r.object, saved); err != nil {
				t.Fatal(err)
			}
			r.want(`{"o":{"n":1420}}`).merge(other.do(`increment /o/n 1`)).want(`{"o":{"n":1421}}`)
			r.do(`increment /o/n 1`).merge(other.merge(r).do(`increment /o/n 1`)).want(`{"o":{"n":1423}}`)
		})
	}
}

// A merge must take the base and the correction from the same restore, even if both began in one
// millisecond.
func TestConcurrentRestoresOfAMapCounterAreNotMixed(t *testing.T) {
	for n := range int64(16) {
		a := newMapReplica(t).do(`increment /n 1`)
		early := a.object
		late := a.do(`increment /n 20`).object
		b := a.fork(1).do(`DELETE`)
		restorer := Restorer{Origin: NewOrigin("b", "b", "id", *a.nowMS), NowMS: *a.nowMS + n - 8}
		a.do(fmt.Sprint(`increment /n `, 300+n))

		var errA, errB error
		a.object, errA = restorer.Restore(Map, a.object, late)
		b.object, errB = restorer.Restore(Map, b.object, early)
		if errA != nil || errB != nil {
			t.Fatal(errA, errB)
		}

		// The restore at b does not cancel out the later increments, because b had deleted or
		// missed them.
		got := string(Read(Map, a.merge(b).object, *a.nowMS).Live[0].Value)
		if got != `{"n":21}` && got != fmt.Sprintf(`{"n":%d}`, 321+n) {
			t.Errorf("got %s, want a count of 21 or %d", got, 321+n)
		}
	}
}

// A stale replica has brought back an old version of a deleted share. The share's actor extends
// that version while a backup with a later version is being restored.
func TestCounterRestoredOverARevivedShareKeepsItsCount(t *testing.T) {
	early := written(t, Counter, object.Object{}, 1, 100)
	saved := written(t, Counter, early, 1, 500)
	revived := object.Merge(restored(t, 9, Counter, saved, object.Object{}), written(t, Counter, early, 2, 20))
	merged := object.Merge(restored(t, 1, Counter, revived, saved), written(t, Counter, revived, 1, 1))
	if n, _ := readCount(merged, 200); n != 601 {
		t.Errorf("got %d, want 601", n)
	}
}

// Bucket b receives a count from bucket a. That share is deleted, restored and revived.
// A backup of b must still add the right count to bucket c.
func TestRevivedShareCountsOnceInAnotherBucket(t *testing.T) {
	for m, add := range map[Mode]func(o object.Object, n int64) object.Object{
		Counter: func(o object.Object, n int64) object.Object { return written(t, Counter, o, 1, n) },
		Map: func(o object.Object, n int64) object.Object {
			r := newMapReplica(t)
			r.object = o
			return r.do(fmt.Sprint("increment /n ", n)).object
		},
	} {
		var none object.Object
		inB, _ := Restorer{Origin: NewOrigin("a", "b", "id", 40), NowMS: 45}.Merge(m, none, add(none, 100))
		inB = object.Merge(restored(t, 1, m, restored(t, 9, m, inB, none), inB), add(inB, 1))
		inC, _ := Restorer{Origin: NewOrigin("b", "c", "id", 150), NowMS: 200}.Merge(m, add(none, 20), inB)
		if got, want := Read(m, inC, 200), Read(m, add(none, 121), 200); !got.SameContent(want) {
			t.Errorf("%v: got %q, want %q", m, shown(got), shown(want))
		}
	}
}

func TestRestoredCounterSurvivesAConcurrentDelete(t *testing.T) {
	add := func(o object.Object, actor version.Actor, n int64) object.Object {
		return written(t, Counter, o, actor, n)
	}

	early := add(object.Object{}, 1, 100)
	late := add(early, 1, 500)
	deleted := restored(t, 9, Counter, late, object.Object{})
	revived := object.Merge(deleted, add(early, 2, 1))

	for _, tc := range []struct {
		name                 string
		restored, concurrent object.Object
		want                 int64
	}{
		{"the actor starts a new share", restored(t, 1, Counter, late, early), add(deleted, 1, 1), 101},
		{"the actor has a stale version of its share", restored(t, 1, Counter, deleted, late), add(revived, 1, 1), 602},
	} {
		if n, _ := readCount(object.Merge(tc.restored, tc.concurrent), 200); n != tc.want {
			t.Errorf("%s: got %d, want %d", tc.name, n, tc.want)
		}
	}
}

// After a purge, a delete with an old context makes an old version of a share look like its actor's
// latest write.
func TestBackedUpShareIsNotExtendedAfterAPurge(t *testing.T) {
	a := &replica{actor: 1}
	addAndCompact(a, 1, 100)
	early := a.object

	for op := range 5 {
		addAndCompact(a, 2+op, 100)
	}

	late := a.object
	second := version.Dot{Actor: a.actor, Seq: 2 * version.SeqStep}
	withGap := early.Vector.With(second).Without(second) // This context ends at an odd sequence number.
	for _, context := range []version.Vector{early.Vector, withGap} {
		b := &replica{actor: 2}
		deleteCounter(b, context)
		a.object = restored(t, 1, Counter, b.object, early)
		restoredAgain := restored(t, 2, Counter, a.object, late)
		addAndCompact(a, 10, 1)
		wantCount(t, object.Merge(restoredAgain, a.object), 601)
	}
}

func TestMapCounterDoesNotGrowWithRestores(t *testing.T) {
	o := newMapReplica(t).do(`increment /n 100`).object
	for salt := range byte(5) {
		o = restored(t, salt, Map, o, o)
	}

	s := stateOf(o)
	if n := s.root.child("n"); len(n.shares) != 1 || len(n.entries) != 1 {
		t.Errorf("got %d shares and %d entries, want one of each", len(n.shares), len(n.entries))
	}
}

func TestMapCounterDoesNotGrowWithMergedBackups(t *testing.T) {
	source := newMapReplica(t)
	r := source.fork(1)
	for ms := range int64(5) {
		r.object, _ = Restorer{Origin: NewOrigin("a", "b", "id", ms), NowMS: 100}.Merge(Map,
			r.object, source.do(`increment /n 1`).object)
		r.do(`increment /n 100`)
	}

	s := stateOf(r.want(`{"n":505}`).object)
	if n := s.root.child("n"); len(n.shares) != 1 || len(n.entries) != 1 {
		t.Errorf("got %d shares and %d entries, want one of each", len(n.shares), len(n.entries))
	}
}

// The removal of a field leaves a live sibling beside the tombstone of a concurrent delete. The map
// is deleted all the same, so only a restore with --undelete may write it.
func TestMergedBackupSkipsADeletedMapWithALiveSibling(t *testing.T) {
	saved := newMapReplica(t).do(`{"jam":1}`)
	r := newMapReplica(t).do(`{"milk":1,"tea":1}`)
	other := r.fork(1).do(`remove /tea`)
	r.do("DELETE").merge(other).want(``)

	restorer := Restorer{Origin: NewOrigin("a", "b", "id", *r.nowMS), NowMS: *r.nowMS}
	r.object, _ = restorer.Merge(Map, r.object, saved.object)
	r.want(``)
}

// A share whose increments add up to 0 must stay in a restored counter, because it overrides its
// older versions.
func TestRestoredMapCounterKeepsAShareOfZero(t *testing.T) {
	a := newMapReplica(t).do(`increment /n 100`)
	stale := a.fork(1).do(`increment /n 1`)
	a.do(`increment /n -100`)
	a.object = restored(t, 1, Map, a.object, a.object)
	a.merge(stale).want(`{"n":1}`)
}

// An increment is applied at two nodes, and a client deletes the first attempt. The second
// attempt's node has a restored count that the delete has not seen.
func TestRestoredMapCounterSurvivesARetractedIncrement(t *testing.T) {
	saved := newMapReplica(t).fork(7).do(`increment /n 100`).object
	merged, _ := Restorer{Origin: NewOrigin("a", "b", "id", 40), NowMS: 45}.Merge(Map, object.Object{}, saved)
	for _, o := range []object.Object{restored(t, 1, Map, object.Object{}, saved), merged} {
		a := newMapReplica(t)
		b := a.fork(1)
		b.object = o
		a.apply(keyed(1, `increment /n 1`)).do(`DELETE`)
		b.apply(keyed(1, `increment /n 1`)).merge(a).want(`{"n":100}`)
	}
}

// Two nodes apply an increment of 100, and the backup holds only the run that later loses.
func TestRestoredCounterKeepsACompactedDuplicate(t *testing.T) {
	a, b := &replica{actor: 1}, &replica{actor: 2}
	mustAdd(t, a, opOf(1), 100, 1)
	mustAdd(t, b, opOf(1), 100, 1)
	saved := b.object
	b.object = records{}.settle(object.Merge(a.object, b.object), b.mint(), NotedTags(b.object))
	a.object = b.object
	deleteCounter(a, b.object.Vector)

	undeleted := restored(t, 1, Counter, a.object, saved)

	mustAdd(t, a, object.OpID{}, 1, 1)
	mustAdd(t, b, object.OpID{}, 1, 1)
	b.object = object.Merge(a.object, b.object)
	mustAdd(t, b, object.OpID{}, 1, 1)
	wantCount(t, object.Merge(undeleted, b.object), 103)
}
