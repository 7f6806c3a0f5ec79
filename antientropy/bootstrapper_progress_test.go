package antientropy

import (
	"slices"
	"testing"
	"time"
)

// Only a recent empty snapshot exempts a partition from the limit on handovers.
func TestOldSnapshotDoesNotCountAsEmpty(t *testing.T) {
	var tracker bootstrapTracker
	tracker.setPending([]int{0, 1})

	for partition, age := range []time.Duration{0, time.Hour} {
		tracker.get(uint32(partition)).startedAt = time.Now().Add(-age)
		tracker.recordCopied(uint32(partition))
	}

	if got := tracker.emptyPartitions(); !slices.Equal(got, []int{0}) {
		t.Errorf("the empty partitions are %v, want only partition 0", got)
	}
}
