package backup

import (
	"fmt"
	"slices"
	"testing"

	"starling/ring"
	"starling/store/bucket"
)

func TestSharesAreSortedByPartition(t *testing.T) {
	dest := &destination{Record: bucket.Record{Name: "b", Incarnation: 1}}
	var keys []savedKey
	for i := range 25 {
		keys = append(keys, savedKey{dest: dest, key: fmt.Sprintf("%02d", i)})
	}

	var sizes, partitions []int
	for _, share := range splitByPosition(keys, 10*objectWeight(keys[0].key, keys[0].object)) {
		sizes = append(sizes, len(share))
		for _, k := range share {
			partitions = append(partitions, ring.Partition(dest.StoredName(), k.key, 1024))
		}
	}

	if !slices.Equal(sizes, []int{10, 10, 5}) || !slices.IsSorted(partitions) {
		t.Errorf("got shares of %v keys, with the partitions %v", sizes, partitions)
	}
}
