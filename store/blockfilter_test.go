package store

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// A filter that excluded a key within its bounds would hide that row from scans.
func TestPrefixIntervalContainsEveryKeyInItsRange(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	randomKey := func() []byte {
		key := make([]byte, 1+targetBytes+partitionBytes+1)
		key[0] = kindHint - 1 + byte(rng.IntN(3))
		for _, i := range []int{1, 4, 5, targetBytes, targetBytes + 1, targetBytes + 4, targetBytes + 5} {
			key[i] = byte(rng.IntN(5) / 3)
		}

		lengths := []int{
			1, 3, partitionBytes, partitionBytes + 1, 1 + targetBytes,
			3 + targetBytes, targetBytes + partitionBytes, len(key),
		}
		return key[:lengths[rng.IntN(len(lengths))]]
	}

	for range 500_000 {
		start, key, end := randomKey(), randomKey(), randomKey()
		if bytes.Compare(start, key) > 0 || bytes.Compare(key, end) >= 0 {
			continue
		}
		if i, n := prefixInterval(start, end), prefixNumber(key); n < i.Lower || n >= i.Upper {
			t.Fatalf("key %x of [%x, %x) has the number %x, outside %x", key, start, end, n, i)
		}
	}
}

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
		it, err := s.engine.db.NewIter(rangeOptions(partitionRange(kindData, partition)))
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
