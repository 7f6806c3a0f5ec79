package store

import (
	"encoding/binary"
	"maps"
	"slices"
	"testing"

	"starling/store/internal/keys"
	"starling/store/merkle"
	"starling/store/object"
	"starling/store/version"
)

// mustDelete supersedes all siblings with a tombstone that has the given time.
func mustDelete(t testing.TB, s *Store, ref object.Ref, modifiedMS int64) object.WriteResult {
	t.Helper()
	w, err := s.Put(ref, mustGet(t, s, ref).Vector, object.Sibling{Tombstone: true, ModifiedMS: modifiedMS})
	if err == nil {
		err = w.Wait()
	}
	if err != nil {
		t.Fatal(err)
	}

	return w
}

// mustPurge durably purges a key, which must hold the given object.
func mustPurge(t testing.TB, s *Store, ref object.Ref, o object.Object) {
	t.Helper()
	purged, wait, err := s.Purge(ref, o.Hash(ref.Bucket, ref.Key))
	if err == nil {
		err = wait()
	}
	if err != nil || !purged {
		t.Fatalf("purged %v: %v", purged, err)
	}
}

// wide returns an object with the given number of vector entries. The last entry belongs to its
// only sibling.
func wide(entries int, sib object.Sibling) object.Object {
	o := object.Object{}
	for a := range entries {
		o.Vector = o.Vector.With(version.Dot{Actor: version.Actor(1000 + a), Seq: 5})
	}
	sib.Dot = o.Vector[entries-1]
	o.Siblings = []object.Sibling{sib}
	return o
}

// modelDueTimes is a naive reference implementation of purgeStatusOf. It returns when an object is
// due for deletion and for pruning, omitting whichever never happens.
func modelDueTimes(o object.Object) (dueMS []int64) {
	var ends []int64
	for _, sib := range o.Siblings {
		if sib.ExpiresMS > 0 {
			ends = append(ends, sib.ExpiresMS)
		} else if sib.Tombstone {
			ends = append(ends, sib.ModifiedMS)
		}
	}

	if len(ends) == len(o.Siblings) {
		dueMS = append(dueMS, slices.Max(append(ends, 0)))
	}

	actors := map[version.Actor]bool{}
	for _, d := range o.Vector {
		actors[d.Actor] = true
	}

	if len(actors) > 8 {
		dueMS = append(dueMS, 0)
	}
	return dueMS
}

func onlyTombstones(o object.Object) bool {
	return !slices.ContainsFunc(o.Siblings, func(s object.Sibling) bool { return !s.Tombstone })
}

// checkPurge checks that a partition's candidate rows and counts match its objects, and that
// Candidates matches the rows.
func checkPurge(t testing.TB, s *Store, partition uint32, objects map[object.Ref]object.Object) {
	t.Helper()
	rows, due := map[object.Ref]int64{}, map[object.Ref]int64{}
	var want purgeCounts
	for ref, o := range objects {
		if times := modelDueTimes(o); len(times) > 0 {
			due[ref] = slices.Min(times)
			want.candidates++
		}
		if onlyTombstones(o) {
			want.tombstones++
		}
	}

	start, end := keys.PartitionRange(keys.KindCandidate, partition)
	s.engine.scan(partition, start, end, func(key, value []byte) error {
		ref, err := keys.ParseName(key, keys.PartitionBytes)
		rows[ref] = int64(binary.BigEndian.Uint64(value))
		return err
	}, func(err error) { t.Fatal(err) })

	if !maps.Equal(rows, due) {
		t.Errorf("partition %d: the candidate rows are %v, want %v", partition, rows, due)
	}
	if got, err := s.countsOf(partition); err != nil || got != want {
		t.Errorf("partition %d: the counts are %+v, %v, want %+v", partition, got, err, want)
	}

	for _, c := range candidates(t, s, partition, maxTimeMS) {
		o := objects[c.Ref]
		if _, ok := due[c.Ref]; !ok || c.Hash != o.Hash(c.Ref.Bucket, c.Ref.Key) || !c.Vector.Equal(o.Vector) {
			t.Errorf("partition %d: candidate %+v of %+v", partition, c, o)
		}
		delete(due, c.Ref)
	}

	if len(due) > 0 {
		t.Errorf("partition %d: the range lacks the candidates %v", partition, due)
	}
}

func candidates(t testing.TB, s *Store, partition uint32, dueBeforeMS int64) (list []Candidate) {
	t.Helper()
	for c, err := range s.Candidates(partition, object.Ref{}, dueBeforeMS) {
		if err != nil {
			t.Fatal(err)
		}
		list = append(list, c)
	}
	return list
}

// mustRoot returns a partition's Merkle root, and checks that it is the sum of the leaves. The
// partition must have no concurrent writes.
func mustRoot(t testing.TB, s *Store, partition uint32) merkle.Node {
	t.Helper()
	root, err := s.Root(partition)
	if err != nil {
		t.Fatal(err)
	}

	leaves, err := s.Leaves(partition)
	if err != nil {
		t.Fatal(err)
	}

	var sum merkle.Node
	for _, l := range leaves {
		sum = sum.Plus(l)
	}

	if root != sum {
		t.Errorf("partition %d: the root is %+v, the leaves add up to %+v", partition, root, sum)
	}
	return root
}
