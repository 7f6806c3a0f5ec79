package store

import (
	"bytes"
	"cmp"
	"context"

	"github.com/cespare/xxhash/v2"

	"starling/store/datatype"
	"starling/store/index"
	"starling/store/object"
)

// CountedKeys is the result of [Indexes.Count].
type CountedKeys struct {
	// Counts holds the number of matching keys for each of [EntryScan.Partitions], and Hashes holds
	// the sum of their hashes.
	Counts []uint64
	Hashes []uint32
	// IsEstimated is true if Counts was extrapolated, or comes from the legacy layout.
	IsEstimated bool
	// Read is the number of entries that the count has passed, including deleted ones. RowsRead is
	// the number of data rows that it has read.
	Read, RowsRead int
}

// Count checks after every countSampleRows entries whether it may stop. It needs a sample of
// countSampleBytes on disk, because Pebble measures ranges in whole blocks.
const (
	countSampleRows  = 100_000
	countSampleBytes = 256 << 10
)

// Count counts the keys of this store that q selects, in a bucket of the given mode. scan must be
// the scan of q. If q is nil, Count counts the entries instead.
//
// If there are more than 100,000 wanted entries, Count may read only the first, and extrapolate
// from their share of the disk space. It returns the same errors as [Indexes.Scan].
func (x *Indexes) Count(
	ctx context.Context, scan EntryScan, q *index.Query, mode datatype.Mode,
) (CountedKeys, error) {
	n := len(scan.Partitions)
	c := &keyCount{store: x.store, scan: &scan, query: q, mode: mode, seen: map[string]bool{}}
	c.Counts, c.Hashes = make([]uint64, n), make([]uint32, n)

	oversized, deleted, err := x.visitEntries(ctx, scan, c.visit)
	for _, e := range oversized {
		c.add(&e, string(e.position), true)
	}

	c.Read += deleted
	c.IsEstimated = c.IsEstimated || scan.Index.IsLegacy
	return c.CountedKeys, cmp.Or(err, c.err)
}

// A keyCount is a count in progress.
type keyCount struct {
	CountedKeys
	store *Store
	scan  *EntryScan
	query *index.Query
	mode  datatype.Mode

	// seen holds the keys that may have another entry.
	seen map[string]bool
	// wanted is the number of wanted entries, and halfway is Counts in the middle of the last
	// sample.
	wanted  int
	halfway []uint64
	err     error
}

func (c *keyCount) visit(e *foundEntry) bool {
	if c.Read++; e.part < 0 {
		return true
	}

	switch c.wanted % countSampleRows {
	case countSampleRows / 2:
		c.halfway = append(c.halfway[:0], c.Counts...)
	case 0:
		if c.wanted > 0 && c.extrapolate(string(e.position)) {
			return false
		}
	}

	if c.wanted++; c.query == nil {
		c.Counts[e.part]++
	} else {
		c.add(e, c.query.KeyOf(string(e.position)), bytes.HasPrefix(e.links, []byte(index.Inexact)))
	}
	return c.err == nil
}

// add counts the key of e, unless it has been seen or does not match.
func (c *keyCount) add(e *foundEntry, key string, isInexact bool) {
	if c.query == nil || c.seen[key] {
		return
	}
	if len(e.links) > 0 {
		c.seen[key] = true
	}

	if isInexact || len(c.query.Filter) > 0 {
		c.RowsRead++
		o, err := c.store.Get(object.Ref{Partition: e.partition, Bucket: c.scan.Index.Bucket, Key: key})
		c.err = cmp.Or(c.err, err)
		if _, matches := c.query.FirstPosition(key, datatype.Read(c.mode, o, c.scan.NowMS).Live); !matches {
			return
		}
	}

	c.Counts[e.part]++
	c.Hashes[e.part] += uint32(xxhash.Sum64String(key))
}

// extrapolate estimates the keys from position on, unless the sample is too small. It uses the
// second half of the sample, because a key with many entries counts only at its first.
func (c *keyCount) extrapolate(position string) bool {
	rest := c.spanBytes(c.scan.Span.Past(position))
	sample := c.spanBytes(c.scan.Span) - rest
	if c.IsEstimated = sample >= countSampleBytes; !c.IsEstimated {
		return false
	}

	halves := float64(rest) / float64(sample) * float64(c.wanted) / (countSampleRows / 2)
	for i, n := range c.Counts {
		c.Counts[i] += uint64(float64(n-c.halfway[i])*halves + 0.5)
	}
	return true
}

// spanBytes estimates the space in sstables of the entries that the scan would select with span.
func (c *keyCount) spanBytes(span object.Span) (size int64) {
	x := c.store.indexes
	if ix := x.find(c.scan.Index); ix != nil {
		for _, h := range headsOf(ix, *c.scan, span) {
			size += x.diskBytes(h.start, h.end)
		}
	}
	return size
}
