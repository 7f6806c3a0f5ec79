package antientropy

import (
	"sync/atomic"
	"testing"

	"starling/ring"
	"starling/store"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/storetest"
	"starling/store/version"
)

// member is one node of a world.
type member struct {
	*storetest.Store
	id   ring.NodeID
	view *view
}

// apply merges an object like a replica write.
func (r *member) apply(ref object.Ref, stamp uint64, o object.Object) (object.WriteResult, error) {
	return r.view.Merge(ref, stamp, o)
}

// refuse makes the next n merges into a partition fail as if its placement had changed.
func (r *member) refuse(partition, n int) {
	var refused atomic.Int64
	r.Before(store.CallWrite, func(ref object.Ref) error {
		if int(ref.Partition) == partition && refused.Add(1) <= int64(n) {
			return replica.ErrStaleRing
		}
		return nil
	})
}

// beforeDrop sets a function that runs before each drop, under the gate, and may refuse it.
func (r *member) beforeDrop(hook func(partition uint32) error) {
	r.Before(store.CallDrop, func(ref object.Ref) error { return hook(ref.Partition) })
}

// RecordComparison and Admits implement ComparisonTracker.
func (r *member) RecordComparison(ring.NodeID, uint32, bool) {}
func (r *member) Admits(ring.NodeID, uint32, bool) bool      { return true }

// written returns an object with one value.
func written(t *testing.T, value int, d version.Dot) object.Object {
	t.Helper()
	return storetest.Written(t, object.Sibling{Dot: d, Value: make([]byte, value)})
}

func (r *member) add(t *testing.T, key string, bytes int, d version.Dot) object.Ref {
	t.Helper()
	ref := object.Ref{Partition: uint32(ring.Partition("b", key, partitions)), Bucket: "b", Key: key}
	if _, err := r.Merge(ref, written(t, bytes, d)); err != nil {
		t.Fatal(err)
	}
	return ref
}
