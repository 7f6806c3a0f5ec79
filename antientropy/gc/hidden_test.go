package gc

import (
	"errors"
	"testing"

	"starling/ring"
	"starling/store"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/object"
	"starling/store/storetest"
)

func TestHiddenScanContinuesAfterABucketFails(t *testing.T) {
	w := newPurgeWorld(t, 1)
	node := w.nodes[w.IDs[0]]
	tombstone := storetest.Tombstone(2, 1)
	tombstone.ModifiedMS = 10
	hidden := object.Merge(storetest.Written(t, storetest.Value(1, 1)), storetest.Written(t, tombstone))
	healthy := purgeRef(0)

	failing := object.Ref{Partition: healthy.Partition, Bucket: "a", Key: "k"}
	for ring.Partition(failing.Bucket, failing.Key, partitions) != int(failing.Partition) {
		failing.Key += "k"
	}

	var buckets bucket.Registry
	for _, ref := range []object.Ref{failing, healthy} {
		buckets = append(buckets, buckets.Declare(ref.Bucket, bucket.Properties{Mode: datatype.LWW}, [16]byte{1}))
		node.MustMerge(ref, hidden)
	}

	node.replica.SetBuckets(buckets)
	node.Before(store.CallWrite, func(ref object.Ref) error {
		if ref == failing {
			return store.ErrCorrupt
		}
		return nil
	})

	err := w.collector(w.IDs[0], nil).scanForHidden(t.Context(), healthy.Partition, func() float64 { return 0 })
	if !errors.Is(err, store.ErrCorrupt) {
		t.Errorf("the scan returned %v, want the error of the first bucket", err)
	}
	if node.MustGet(healthy).Equal(hidden) {
		t.Error("the second bucket still has its hidden value")
	}
}
