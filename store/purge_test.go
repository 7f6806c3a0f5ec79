package store

import (
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/internal/keys"
	"starling/store/object"
	"starling/store/version"
)

// TestPurgeLeavesNoTrace purges one of two keys, after calls that must do
// nothing.
func TestPurgeLeavesNoTrace(t *testing.T) {
	fs := vfs.NewCrashableMem()
	s := openFor(t, small(fs))
	ref, other := testRef(1, "k"), testRef(1, "other")
	mustPut(t, s, other, nil, "v")
	before := mustRoot(t, s, 1)
	mustPut(t, s, ref, nil, "v")

	stale := mustGet(t, s, ref)
	o := mustDelete(t, s, ref, 1).Object
	nothing := func(ref object.Ref, hash uint64) {
		t.Helper()
		was := mustGet(t, s, ref)
		gone, wait, err := s.Purge(ref, hash)
		if err == nil {
			err = wait()
		}
		if gone != was.Absent() || err != nil || !mustGet(t, s, ref).Equal(was) {
			t.Errorf("gone %v, %v", gone, err)
		}
	}

	nothing(ref, 0)
	nothing(ref, stale.Hash("b", "k"))
	nothing(testRef(1, "never heard of"), 0)
	nothing(testRef(2, "k"), o.Hash("b", "k"))
	mustPurge(t, s, ref, o)
	nothing(ref, o.Hash("b", "k"))
	nothing(ref, 0)

	for _, s := range []*Store{s, openFor(t, small(crash(fs, 0, 1)))} {
		if !mustGet(t, s, ref).Absent() || mustRoot(t, s, 1) != before {
			t.Error("the key is still there")
		}

		for _, kind := range []byte{keys.KindData, keys.KindIndex, keys.KindCandidate} {
			want := map[byte]int{keys.KindData: 1, keys.KindIndex: 1}[kind]
			if n := rowCount(t, s, kind, 1); n != want {
				t.Errorf("%d rows of kind %c, want %d", n, kind, want)
			}
		}
		wantTombstones(t, s, 0)
		checkPartition(t, s, 1)
	}
}

// Power is lost after a purge, under each durability setting. A purge that was not awaited is
// atomic. A purge is durable once the caller has awaited either it or a later purge that found
// nothing.
func TestPurgeAndCrash(t *testing.T) {
	for d := range None + 1 {
		for _, waits := range []string{"none", "own", "later"} {
			for seed := range uint64(2) {
				fs := vfs.NewCrashableMem()
				o := small(fs)
				o.Durability, o.SyncEvery = d, time.Hour
				s := openFor(t, o)
				ref := testRef(1, "k")
				hash := mustDelete(t, s, ref, 1).Object.Hash("b", "k")
				s.engine.syncLog()

				purged, wait, err := s.Purge(ref, hash)
				if waits == "later" {
					_, wait, err = s.Purge(ref, hash)
				}
				if waits != "none" {
					err = errors.Join(err, wait())
				}
				if !purged || err != nil {
					t.Fatal(purged, err)
				}

				crashed := openFor(t, small(crash(fs, 50*int(seed%2), seed)))
				n := len(checkPartition(t, crashed, 1))
				wantTombstones(t, crashed, int64(n))
				if n > 0 && waits != "none" {
					t.Errorf("%v: a purge was lost, wait %s", d, waits)
				}
			}
		}
	}
}

// A key is purged during a put. The value survives, and the purge reports what it found.
func TestPurgeRacesPut(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	purges := 0
	for i := range 300 {
		ref := testRef(1, key(i%3))
		dead := mustDelete(t, s, ref, 1).Object
		var c version.Vector
		if i%2 == 0 {
			c = dead.Vector
		}

		var purged bool
		var err error
		var w object.WriteResult
		var both sync.WaitGroup
		both.Go(func() { purged, _, err = s.Purge(ref, dead.Hash(ref.Bucket, ref.Key)) })
		both.Go(func() { w = mustPut(t, s, ref, c, "v") })
		both.Wait()
		if err != nil {
			t.Fatal(err)
		}

		o := mustGet(t, s, ref)
		if !hasDot(o, w.Dot) {
			t.Fatalf("the value is lost; purged %v", purged)
		}
		if purged {
			purges++
		}

		// If the put has no context, the tombstone remains unless it was purged.
		if kept := hasDot(o, dead.Siblings[0].Dot); i%2 == 1 && kept == purged {
			t.Fatalf("purged %v, and the tombstone is there %v", purged, kept)
		}
	}

	t.Logf("%d purges came first", purges)
	checkPartition(t, s, 1)
}

// TestPrune removes vector entries from an object that may have changed since the entries were
// chosen.
func TestPrune(t *testing.T) {
	full := wide(12, living(1)) // The last actor wrote the sibling.
	full.Replaced = []object.Replaced{{Op: object.OpID{1}, ModifiedMS: 1, Retried: true}}
	rest := func(v ...version.Dot) version.Vector { return v }
	for name, tt := range map[string]struct {
		dead version.Vector
		want version.Vector // nil if unchanged
		kept bool           // Some of the entries remain.
	}{
		"all entries except the sibling's": {dead: full.Vector[:11], want: full.Vector[11:]},
		"one":                              {dead: full.Vector[:1], want: full.Vector[1:]},
		"an entry in the middle": {
			dead: full.Vector[10:11],
			want: slices.Concat(full.Vector[:10], full.Vector[11:]),
		},
		"none":                          {},
		"a missing entry":               {dead: rest(version.Dot{Actor: 5000, Seq: 1})},
		"including the sibling's entry": {dead: full.Vector, kept: true},
		"only the sibling's entry":      {dead: full.Vector[11:], kept: true},
		"a lower sequence number":       {dead: rest(version.Dot{Actor: 1000, Seq: 4}), kept: true},
		"a higher sequence number":      {dead: rest(version.Dot{Actor: 1000, Seq: 6}), kept: true},
		"an entry with an exception": {
			dead: slices.Concat(rest(version.Dot{Actor: 1000, Seq: 4}), full.Vector[:1]),
			kept: true,
		},
		"one exact entry and one lower entry": {
			dead: rest(version.Dot{Actor: 1000, Seq: 4}, full.Vector[1]),
			want: slices.Concat(full.Vector[:1], full.Vector[2:]),
			kept: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			fs := vfs.NewCrashableMem()
			s := openFor(t, small(fs))
			ref := testRef(1, "k")
			mustMerge(t, s, ref, full)

			pruned, wait, err := s.Prune(ref, tt.dead)
			if err == nil {
				err = wait()
			}
			if err != nil || pruned == tt.kept {
				t.Errorf("pruned %v, %v", pruned, err)
			}

			want := full
			if tt.want != nil {
				want.Vector = tt.want
			}

			for _, s := range []*Store{s, openFor(t, small(crash(fs, 0, 1)))} {
				if o := mustGet(t, s, ref); !o.Equal(want) {
					t.Errorf("it is %+v, want %+v", o, want)
				}
				checkPartition(t, s, 1)
			}

			// Merging another owner's unpruned object restores the entries and changes nothing
			// else.
			if o := mustMerge(t, s, ref, full).Object; !o.Equal(full) {
				t.Errorf("with the object as it was: %+v", o)
			}
			checkPartition(t, s, 1)
		})
	}

	s := openFor(t, small(vfs.NewMem()))
	if pruned, _, err := s.Prune(testRef(1, "absent"), full.Vector); !pruned || err != nil {
		t.Errorf("an absent key has entries: %v, %v", pruned, err)
	}
}

func TestHasHintsIn(t *testing.T) {
	s := openFor(t, hinting(vfs.NewMem()))
	check := func(what string, want ...uint32) {
		t.Helper()
		for p := range uint32(5) {
			if has, err := s.hints.HasPartition(p); err != nil || has != slices.Contains(want, p) {
				t.Errorf("%s: partition %d has hints %v, %v", what, p, has, err)
			}
		}
		if got, err := s.Current().HintPartitions(); err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: the hinted partitions are %v, %v", what, got, err)
		}
	}

	mustPut(t, s, testRef(2, "k"), nil, "v")
	check("only data")
	first := hintName{testTarget(1), testRef(1, "k")}
	second := hintName{testTarget(2), testRef(3, "k")}
	mustMergeHint(t, s, first, foreign(9, 1, "v"))
	mustMergeHint(t, s, second, foreign(9, 1, "v"))
	check("two targets", 1, 3)

	mustDropHint(t, s, first, hintOf(t, s, first))
	check("one delivered", 3)
	if _, err := s.hints.HasPartition(MaxPartitions); !errors.Is(err, ErrInvalid) {
		t.Errorf("a nonexistent partition: %v", err)
	}
}

func TestHintedPartitionsLoadsEachBlockOnce(t *testing.T) {
	s := openFor(t, hinting(vfs.NewMem()))
	want := []uint32{0, 1, 500, 1023}
	for _, p := range want {
		mustMergeHint(t, s, hintName{testTarget(1), testRef(p, "k")}, foreign(9, 1, string(make([]byte, 64<<10))))
	}

	if err := s.engine.db.Flush(); err != nil {
		t.Fatal(err)
	}

	loads := func() int64 { c := s.engine.db.Metrics().BlockCache; return c.Hits + c.Misses }
	before := loads()
	if got, err := s.Current().HintPartitions(); err != nil || !slices.Equal(got, want) || loads()-before > 50 {
		t.Errorf("got %v, %v after loading %d blocks", got, err, loads()-before)
	}
}

// TestHintWrites checks the count of hint writes for a partition.
func TestHintWrites(t *testing.T) {
	o := hinting(vfs.NewMem())
	o.HintsMaxTargetBytes = 1000
	s := openFor(t, o)
	name := hintName{testTarget(1), testRef(1, "k")}

	want := uint64(0)
	check := func(what string, more uint64) {
		t.Helper()
		want += more
		if one, other := s.hints.Writes(1), s.hints.Writes(2); one != want || other != 0 {
			t.Errorf("%s: %d and %d, want %d and 0", what, one, other, want)
		}
	}
	check("nothing", 0)

	mustPut(t, s, name.ref, nil, "v")
	check("data", 0)
	w := mustPutHint(t, s, name, nil, object.Sibling{Op: op(1)})
	check("a put", 1)

	mustPutHint(t, s, name, nil, object.Sibling{Op: op(1)})
	check("the put again", 0)
	mustMergeHint(t, s, name, w.Object)
	check("a merge that changes nothing", 0)

	mustMergeHint(t, s, name, foreign(9, 1, "v"))
	check("a merge", 1)
	_, err := s.hints.Merge(name.target, testRef(1, "large"), foreign(9, 1, string(make([]byte, 1000))))
	wantError(t, err, ErrHintsFull)
	check("a hint without room", 0)

	mustDropHint(t, s, name, hintOf(t, s, name))
	check("a drop", 0)
	mustMergeHint(t, s, name, foreign(9, 1, "v"))
	check("the hint again", 1)
	if err := s.DropPartition(1); err != nil {
		t.Fatal(err)
	}
	check("a drop of the partition", 0)
}

// The test lists a partition's actors across restarts.
func TestActorsListsActiveActors(t *testing.T) {
	fs := vfs.NewMem()
	o := hinting(fs)
	s := mustOpen(t, o)
	check := func(what string, want ...version.Actor) {
		t.Helper()
		list := s.Actors(1)
		got := map[version.Actor]bool{}
		for _, a := range list {
			got[a] = true
		}

		for _, a := range want {
			if !got[a] {
				t.Errorf("%s: %v is not in %v", what, a, list)
			}
		}

		if len(list) != len(want) {
			t.Errorf("%s: %v, want %v", what, list, want)
		}
	}

	check("a new store")
	a := mustPut(t, s, testRef(1, "k"), nil, "v").Dot.Actor
	mustPut(t, s, testRef(2, "k"), nil, "v")
	check("a put", a)

	name := hintName{testTarget(1), testRef(1, "k")}
	hint := mustPutHint(t, s, name, nil, object.Sibling{})
	elsewhere := mustPutHint(t, s, hintName{testTarget(1), testRef(2, "k")}, nil, object.Sibling{})
	check("hints", a, hint.Dot.Actor, elsewhere.Dot.Actor)

	mustDropHint(t, s, name, hint.Object)
	check("one hint gone", a, elsewhere.Dot.Actor)
	mustClose(t, s)
	s = mustOpen(t, o)
	check("a clean restart", a)

	b := mustPut(t, s, testRef(1, "k"), nil, "v").Dot.Actor // The identity is unconfirmed.
	check("before the identity is confirmed", b)
	mustClose(t, s)
	s = openFor(t, o)
	check("another restart", b)
	if err := s.DropPartition(1); err != nil {
		t.Fatal(err)
	}
	check("a drop")
}

// Every method that purging uses is called on a closed store.
func TestPurgingAClosedStore(t *testing.T) {
	s := mustOpen(t, small(vfs.NewMem()))
	ref := testRef(1, "k")
	o := mustDelete(t, s, ref, 1).Object
	mustRoot(t, s, 1)
	mustClose(t, s)

	hash := o.Hash("b", "k")
	for name, call := range map[string]func() error{
		"Root":       func() error { _, err := s.Root(1); return err },
		"LeafOf":     func() error { _, _, err := s.LeafOf(ref); return err },
		"Tombstones": func() error { _, err := s.Tombstones(); return err },
		"Purge":      func() error { _, _, err := s.Purge(ref, hash); return err },
		"Prune":      func() error { _, _, err := s.Prune(ref, o.Vector); return err },
		"hints":      func() error { _, err := s.hints.HasPartition(1); return err },
		"Sync":       s.Sync,
		"Candidates": func() (err error) {
			for _, err = range s.Candidates(1, object.Ref{}, maxTimeMS) {
			}
			return err
		},
		"KeyDigests": func() (err error) {
			for _, err = range s.KeyDigests(1, 1, object.Ref{}) {
			}
			return err
		},
	} {
		if err := call(); !errors.Is(err, ErrClosed) {
			t.Errorf("%s on a closed store returned %v, want ErrClosed", name, err)
		}
	}
}
