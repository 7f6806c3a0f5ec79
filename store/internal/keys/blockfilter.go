package keys

import (
	"bytes"
	"encoding/binary"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
)

// prefixProperty names a block property that records the range of row kinds and partitions in each
// block, so that scans can skip irrelevant blocks.
//
// An sstable's index records where each block ends, but not where it begins. Without the property,
// an iterator reads one block from every level and sublevel, even if the block is entirely outside
// the iterator's bounds. A block is at least as large as its largest value, so with 1 MiB values
// and 30 sublevels, a scan of an empty partition would read and hold 30 MiB.
const prefixProperty = "starling.prefix"

// prefixNumber returns the first PartitionBytes of a key, padded with zeros, as a number. For a
// hint it leaves out the target. It preserves the order of keys, except between hints for
// different targets.
func prefixNumber(key []byte) uint64 {
	var b [8]byte
	prefix := b[len(b)-PartitionBytes:]
	copy(prefix, key)
	if prefix[0] == KindHint {
		clear(prefix[1:])
		copy(prefix[1:], key[min(len(key), 1+TargetBytes):])
	}
	return binary.BigEndian.Uint64(b[:])
}

type prefixMapper struct{}

// MapPointKey implements [sstable.IntervalMapper].
func (prefixMapper) MapPointKey(key sstable.InternalKey, _ []byte) (sstable.BlockInterval, error) {
	n := prefixNumber(key.UserKey)
	return sstable.BlockInterval{Lower: n, Upper: n + 1}, nil
}

// MapRangeKeys implements [sstable.IntervalMapper]. The store writes no range keys.
func (prefixMapper) MapRangeKeys(sstable.Span) (sstable.BlockInterval, error) {
	return sstable.BlockInterval{}, nil
}

// NewPrefixCollector returns a collector of the block property that [RangeOptions] filters by.
func NewPrefixCollector() pebble.BlockPropertyCollector {
	return sstable.NewBlockIntervalCollector(prefixProperty, prefixMapper{}, nil)
}

// RangeOptions returns the options of an iterator over the keys from start up to, but not
// including, end. The iterator's bounds must not be widened afterwards.
func RangeOptions(start, end []byte) *pebble.IterOptions {
	wanted := prefixInterval(start, end)
	filters := make([]pebble.BlockPropertyFilter, 1, 2) // Pebble appends a filter of its own
	filters[0] = sstable.NewBlockIntervalFilter(prefixProperty, wanted.Lower, wanted.Upper, nil)
	return &pebble.IterOptions{LowerBound: start, UpperBound: end, PointKeyFilters: filters}
}

// prefixInterval returns an interval that contains the prefixNumber of every key in [start, end).
func prefixInterval(start, end []byte) sstable.BlockInterval {
	const target = 1 + TargetBytes
	i := sstable.BlockInterval{Lower: prefixNumber(start), Upper: prefixNumber(end)}
	oneTarget := len(start) >= target && bytes.HasPrefix(end, start[:target])
	if !oneTarget && bytes.HasPrefix(start, []byte{KindHint}) {
		i.Lower = prefixNumber([]byte{KindHint})
	}

	endPrefix := PartitionBytes
	if bytes.HasPrefix(end, []byte{KindHint}) {
		endPrefix += TargetBytes
		if !oneTarget {
			i.Upper = prefixNumber([]byte{KindHint + 1})
		}
	}

	// A key that sorts before end can still have the same prefixNumber. That happens if end is
	// longer than the prefix, or if the key is shorter and is padded with zeros.
	if len(end) != endPrefix || end[len(end)-1] == 0 {
		i.Upper++
	}
	return i
}
