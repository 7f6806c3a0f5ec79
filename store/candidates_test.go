package store

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/internal/keys"
	"starling/store/object"
	"starling/store/version"
)

func tombstone(modifiedMS int64) object.Sibling {
	return object.Sibling{Tombstone: true, ModifiedMS: modifiedMS}
}

func expiring(modifiedMS, expiresMS int64) object.Sibling {
	return object.Sibling{ModifiedMS: modifiedMS, ExpiresMS: expiresMS}
}

func living(modifiedMS int64) object.Sibling { return object.Sibling{ModifiedMS: modifiedMS} }

// siblings returns an object with the given siblings, each from a different actor.
func siblings(list ...object.Sibling) object.Object {
	o := object.Object{}
	for i, sib := range list {
		sib.Dot = version.Dot{Actor: version.Actor(i + 1), Seq: 1}
		o.Vector = o.Vector.With(sib.Dot)
		o.Siblings = append(o.Siblings, sib)
	}
	return o
}

// excepting returns an object whose vector has one actor with many exceptions.
func excepting(modifiedMS int64) object.Object {
	o := siblings(living(modifiedMS))
	o.Vector = version.Vector{{Actor: 1, Seq: 40}}
	for seq := uint64(2); seq < 30; seq++ {
		o.Vector = o.Vector.Without(version.Dot{Actor: 1, Seq: seq})
	}
	return o
}

// TestCandidates checks when various objects become due for purging or pruning.
func TestCandidates(t *testing.T) {
	for name, tt := range map[string]struct {
		o          object.Object
		deletedMS  int64 // when it becomes due, or 0 for never
		pruned     bool  // regardless of the time
		tombstones int64
	}{
		"value":     {o: siblings(living(50))},
		"tombstone": {o: siblings(tombstone(50)), deletedMS: 50, tombstones: 1},
		"tombstones": {
			o:          siblings(tombstone(50), tombstone(70), tombstone(60)),
			deletedMS:  70,
			tombstones: 1,
		},
		"tombstone and value": {o: siblings(tombstone(50), living(40))},
		"expiring":            {o: siblings(expiring(50, 90)), deletedMS: 90},
		"expiring twice":      {o: siblings(expiring(50, 90), expiring(51, 80)), deletedMS: 90},
		"dropped":             {o: siblings(expiring(50, 90)).DropExpired(91), deletedMS: 90, tombstones: 1},
		"dropped and value": {
			o: siblings(siblings(expiring(50, 90)).DropExpired(91).Siblings[0], living(40)),
		},
		"expiring and value":             {o: siblings(living(40), expiring(50, 90))},
		"expiring and earlier tombstone": {o: siblings(tombstone(60), expiring(50, 90)), deletedMS: 90},
		"expiring and later tombstone":   {o: siblings(tombstone(95), expiring(50, 90)), deletedMS: 95},
		"nothing": {
			o:          object.Object{Vector: version.Vector{{Actor: 1, Seq: 1}}},
			deletedMS:  1,
			tombstones: 1,
		},
		"many entries":            {o: wide(9, living(50)), pruned: true},
		"many exceptions":         {o: excepting(50)},
		"not too many entries":    {o: wide(8, living(50))},
		"many entries, tombstone": {o: wide(9, tombstone(50)), deletedMS: 50, pruned: true, tombstones: 1},
		"many entries, expiring":  {o: wide(9, expiring(50, 90)), deletedMS: 90, pruned: true},
	} {
		t.Run(name, func(t *testing.T) {
			s := openFor(t, small(vfs.NewMem()))
			ref := testRef(1, "k")
			mustPut(t, s, testRef(1, "j"), nil, "v")
			mustPut(t, s, testRef(1, "l"), nil, "v")
			mustMerge(t, s, ref, tt.o)

			for nowMS := range int64(100) {
				got := candidates(t, s, 1, nowMS)
				deletes := tt.deletedMS > 0 && nowMS > tt.deletedMS || tt.o.Siblings == nil && nowMS > 0
				if due := deletes || tt.pruned && nowMS > 0; !due {
					if len(got) > 0 {
						t.Errorf("at %d: %+v", nowMS, got)
					}
					continue
				}
				if len(got) != 1 || got[0].Ref != ref || got[0].Hash != tt.o.Hash("b", "k") ||
					!got[0].Vector.Equal(tt.o.Vector) {
					t.Fatalf("at %d: %+v", nowMS, got)
				}
				if got[0].Delete != deletes {
					t.Errorf("at %d: due for deletion is %v, want %v", nowMS, got[0].Delete, deletes)
				}
			}

			wantTombstones(t, s, tt.tombstones)
			checkPartition(t, s, 1)

			// Overwrite the object with a live value, and then remove it.
			mustPut(t, s, ref, tt.o.Vector, "v")
			wantTombstones(t, s, 0)
			checkPartition(t, s, 1)

			mustPurge(t, s, ref, mustGet(t, s, ref))
			checkPartition(t, s, 1)
		})
	}
}

func wantTombstones(t testing.TB, s *Store, want int64) {
	t.Helper()
	if got, err := s.Tombstones(); err != nil || got != want {
		t.Errorf("%d tombstones, %v, want %d", got, err, want)
	}
}

// Writes to keys that are not purge candidates create no candidate rows.
func TestOrdinaryKeysHaveNoExtraRows(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	for i := range 30 {
		mustPut(t, s, testRef(1, key(i%10)), mustGet(t, s, testRef(1, key(i%10))).Vector, "v")
		mustMerge(t, s, testRef(1, key(i%10)), foreign(9, uint64(i+1), "m"))
	}

	for _, kind := range []byte{keys.KindCandidate, keys.KindCounts} {
		if n := rowCount(t, s, kind, 1); n != 0 {
			t.Errorf("%d rows of kind %c", n, kind)
		}
	}
}

// The iteration starts from every position and spans several partitions.
func TestCandidatesArePaginated(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	partitions := []uint32{0, 1, 2, MaxPartitions - 1}
	var want []object.Ref
	for _, p := range partitions {
		for i := range 9 {
			ref := object.Ref{Partition: p, Bucket: []string{"a", "ab", "b"}[i/3], Key: key(i % 3)}
			if i%2 == 0 {
				mustDelete(t, s, ref, int64(i))
			} else {
				mustPut(t, s, ref, nil, "v")
			}
			if p == 1 && i%2 == 0 {
				want = append(want, ref)
			}
		}
	}

	for i := range len(want) + 1 {
		after := object.Ref{}
		if i > 0 {
			after = want[i-1]
		}

		var got []object.Ref
		for c, err := range s.Candidates(1, after, maxTimeMS) {
			if err != nil {
				t.Fatal(err)
			}
			got = append(got, c.Ref)
		}

		if !slices.Equal(got, want[i:]) {
			t.Errorf("after %v: got %v, want %v", after, got, want[i:])
		}
	}

	wantTombstones(t, s, int64(len(partitions)*len(want)))
	if err := s.DropPartition(1); err != nil {
		t.Fatal(err)
	}
	wantTombstones(t, s, int64((len(partitions)-1)*len(want)))
	if got := candidates(t, s, 1, maxTimeMS); len(got) > 0 {
		t.Errorf("a dropped partition has the candidates %v", got)
	}

	// A candidate that changes during the iteration is returned in its current state.
	n := 0
	for c, err := range s.Candidates(2, object.Ref{}, maxTimeMS) {
		if err != nil || c.Ref.Key == key(1) {
			t.Errorf("Candidates yielded %+v, %v, want no error and the changed key to be skipped", c, err)
		}
		n++
		if n == 1 {
			mustPut(t, s, object.Ref{Partition: 2, Bucket: "ab", Key: key(1)}, nil, "v")
			ref := object.Ref{Partition: 2, Bucket: "a", Key: key(2)}
			mustPurge(t, s, ref, mustGet(t, s, ref))
		}
	}

	if n != len(want)-2 {
		t.Errorf("%d candidates, want %d", n, len(want)-2)
	}
	checkPartition(t, s, 2)
}

// TestPurgeStatusMatchesReference compares purgeStatusOf with the reference implementation on
// random objects.
func TestPurgeStatusMatchesReference(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	for range 5000 {
		o := wide(1+rng.IntN(12), object.Sibling{})
		o.Siblings = nil
		for _, d := range o.Vector {
			if rng.IntN(3) > 0 {
				continue
			}
			sib := object.Sibling{Dot: d, Tombstone: rng.IntN(3) > 0, ModifiedMS: 1 + rng.Int64N(9)}
			if rng.IntN(2) == 0 {
				sib.ExpiresMS = 1 + rng.Int64N(9)
			}
			o.Siblings = append(o.Siblings, sib)
		}

		want := int64(maxTimeMS)
		if times := modelDueTimes(o); len(times) > 0 {
			want = slices.Min(times)
		}

		st := purgeStatusOf(o)
		if st.dueMS() != want || st.isCandidate() != (want != maxTimeMS) || st.tombstones != onlyTombstones(o) {
			t.Fatalf("%+v is %+v, want due %d", o, st, want)
		}
	}
}

func TestDamagedPurgeRows(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	mustDelete(t, s, testRef(1, "k"), 1)
	set := func(key []byte) {
		t.Helper()
		if err := s.engine.db.Set(key, []byte("short"), nil); err != nil {
			t.Fatal(err)
		}
	}

	key := keys.AppendData(nil, testRef(1, "k"))
	key[0] = keys.KindCandidate
	set(key)

	for c, err := range s.Candidates(1, object.Ref{}, maxTimeMS) {
		wantError(t, err, ErrCorrupt)
		if err == nil {
			t.Errorf("a damaged row gives %+v", c)
		}
	}

	set(keys.AppendPrefix(nil, keys.KindCounts, 2))
	wantTombstones(t, s, 1) // Partition 2 holds no keys, so its counts are not read.
	set(keys.AppendPrefix(nil, keys.KindCounts, 1))
	_, err := s.Tombstones()
	wantError(t, err, ErrCorrupt)
}

// TestLostCandidates corrupts the candidate rows or the counts of the only partition that has
// candidates. Other partitions lose nothing, although their scans touch the damaged block.
func TestLostCandidates(t *testing.T) {
	const dueMS = 0x1e3779b97f4a7c15 // incompressible
	options := func(fs vfs.FS) Options {
		o := small(fs)
		o.Now = func() time.Time { return time.UnixMilli(dueMS) }
		return o
	}

	for name, rows := range map[string][]byte{
		"candidates": binary.BigEndian.AppendUint64(nil, dueMS),
		"counts":     keys.AppendPrefix(nil, keys.KindCounts, 3),
	} {
		t.Run(name, func(t *testing.T) {
			fs := vfs.NewCrashableMem()
			s := mustOpen(t, options(fs))
			for p := range uint32(lossPartitions) {
				mustPut(t, s, testRef(p, "k"), nil, "v")
			}

			mustDelete(t, s, testRef(3, "k"), dueMS)
			b := s.engine.db.NewBatch()
			for _, k := range []string{"d", "f", "gz"} { // each ends a block
				_ = b.Set([]byte(k), make([]byte, 30_000), nil)
			}

			s.engine.saveRows(b)
			mustClose(t, s)
			fs = copyFS(fs)
			hit := false
			for _, table := range filesWith(t, fs, ".sst") {
				if at := bytes.Index(content(t, fs, table), rows); at >= 0 {
					damage(t, fs, table, int64(at))
					hit = true
				}
			}

			s = openFor(t, options(fs))
			for p := range uint32(lossPartitions) {
				var want, got error
				if p == 3 {
					want = ErrCorrupt
				}
				for _, got = range s.Candidates(p, object.Ref{}, maxTimeMS) {
				}
				wantError(t, got, want)
			}

			if _, err := s.Tombstones(); (err != nil) != (name == "counts") {
				t.Errorf("tombstones are counted with the error %v", err)
			}
			if !hit {
				t.Fatal("nothing is damaged")
			}

			// Counts and candidates are rebuilt without another replica.
			const left = 1
			if name == "counts" {
				healAll(t, s, nil, noCopy)
			} else {
				healAll(t, s, []uint32{3}, noCopy)
			}

			if got := candidates(t, s, 3, maxTimeMS); len(got) != left {
				t.Errorf("afterwards there are %v", got)
			}
			wantTombstones(t, s, left)

			for p := range uint32(lossPartitions) {
				checkPartition(t, s, p)
			}
		})
	}
}

// A key with garbage is listed until a write replaces that sibling, even if the writer offers a
// base without values.
func TestGarbageCandidates(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	ref := testRef(1, "k")
	o := siblings(object.Sibling{ContentType: object.MapStateType, Value: []byte{object.GarbageFlag}})
	mustMerge(t, s, ref, o)

	var listed []object.Ref
	for c, err := range s.GarbageCandidates(1, object.Ref{}) {
		if err != nil {
			t.Fatal(err)
		}
		listed = append(listed, c.Ref)
	}
	if purgeable := candidates(t, s, 1, maxTimeMS); len(listed) != 1 || len(purgeable) > 0 {
		t.Errorf("%v have garbage and %v can be purged, want only one key with garbage", listed, purgeable)
	}

	next := foreign(1, 2, "next")
	if _, err := s.MergeOver(ref, next, o.WithoutValues()); err != nil {
		t.Fatal(err)
	}
	checkPurge(t, s, 1, map[object.Ref]object.Object{ref: next})
}
