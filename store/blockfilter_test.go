package store

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/internal/keys"
)

func TestScanSkipsTheBlocksOfOtherPartitions(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	noise := make([]byte, 20<<10)
	_, _ = newRand(1).Read(noise) // it never fails

	for _, partition := range []uint32{1, 3} {
		mustPut(t, s, testRef(partition, "large"), nil, string(noise))
	}

	if err := s.engine.db.Flush(); err != nil {
		t.Fatal(err)
	}

	for partition, want := range map[uint32]bool{1: true, 2: false, 3: true} {
		it, err := s.engine.db.NewIter(keys.RangeOptions(keys.PartitionRange(keys.KindData, partition)))
		if err != nil {
			t.Fatal(err)
		}
		found := it.First()
		read := it.Stats().InternalStats.BlockBytes
		if err := it.Close(); err != nil || found != want || !want && read > 10<<10 {
			t.Errorf("partition %d: found %v in %d bytes of blocks, error %v", partition, found, read, err)
		}
	}
}
