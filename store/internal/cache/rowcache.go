// Package cache lets a store avoid reads from Pebble. A [Stripe] holds rows and the hashes of
// objects, and a [Filter] recognizes absent keys. Both are bounded, and safe for concurrent use.
//
// A lookup either agrees with Pebble or misses (invariants 14 and 15 of package store). This
// requires that every commit lies between [Stripe.Begin] and [Stripe.End] or
// [Stripe.EndBulkChange], and that a new key is passed to [Filter.Add] in between.
package cache

import (
	"bytes"
	"sync"
)

const (
	// rowCacheShare limits the total size of the row caches to CacheBytes/rowCacheShare.
	rowCacheShare = 8
	// cachedRowOverhead is the approximate memory overhead of a cached row, in bytes.
	cachedRowOverhead = 96
	// minCachedRows limits the size of a cached row: at least this many must fit in a stripe's
	// cache.
	minCachedRows = 4
)

// BlockCacheBytes returns the part of all cache memory that is left for Pebble's block cache.
func BlockCacheBytes(total int64) int64 { return total - total/rowCacheShare - total/filterShare }

// Stripe caches some data rows of one stripe, and the tags of many more. A hit costs one map
// lookup, whereas Pebble searches every memtable and level even if they are all in memory.
//
// The cache is always consistent with Pebble. A writer holds the stripe lock, and
// calls Begin before its commit and End after it. In between, all lookups miss. Readers do not take
// the stripe lock, because a writer can hold it for as long as the disk is full.
type Stripe struct {
	limit int // bytes

	mu     sync.Mutex
	rows   map[uint64]Row // keyed by keys.NameHash
	bytes  int
	hashes hashCache
	gen    Generation
}

// Init sizes an empty cache for a stripe whose share of all cache memory is the given number of
// bytes. The cache calls reserve to take the memory for its tags from Pebble's block cache.
func (s *Stripe) Init(bytes int64, reserve func(bytes int) (release func())) {
	s.limit = int(bytes / rowCacheShare)
	s.hashes = hashCache{maxSets: int(bytes / hashCacheShare / setBytes), reserve: reserve}
}

// Generation is incremented at the start and at the end of each change to a stripe, so it is odd
// during a change.
type Generation uint64

// IsChanging reports whether a change is in progress.
func (g Generation) IsChanging() bool { return g%2 == 1 }

// Row holds a row's key followed by its value. The bytes are immutable, so objects may alias
// them. The zero value means no row.
type Row struct {
	data     []byte
	keyBytes int
}

// IsZero reports whether r holds no row.
func (r Row) IsZero() bool { return r.data == nil }

func (r Row) value() []byte { return r.data[r.keyBytes:] }
func (r Row) cost() int     { return cap(r.data) + cachedRowOverhead }

// CopyOf copies a row, unless it is too large for the cache.
func (s *Stripe) CopyOf(key, value []byte) Row {
	if len(key)+len(value)+cachedRowOverhead > s.limit/minCachedRows {
		return Row{}
	}
	return Row{bytes.Join([][]byte{key, value}, nil), len(key)}
}

// Get returns the value of a row, or nil, and the generation to pass to Fill.
func (s *Stripe) Get(hash uint64, key []byte) ([]byte, Generation) {
	s.mu.Lock()
	r, gen := s.rows[hash], s.gen
	s.mu.Unlock()
	if gen.IsChanging() || !bytes.Equal(r.data[:r.keyBytes], key) {
		return nil, gen
	}
	return r.value(), gen
}

// Has reports whether the cache contains the tag t. It returns false during a change.
func (s *Stripe) Has(t Tag) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !s.gen.IsChanging() && s.hashes.has(t)
}

// Fill caches a row that was read from Pebble, and its tag. gen is the generation that Get returned
// before the read. If the stripe may have changed since then, Fill does nothing.
func (s *Stripe) Fill(hash uint64, r Row, t Tag, gen Generation) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if gen == s.gen && !gen.IsChanging() {
		s.set(hash, r)
		s.hashes.add(t)
	}
}

// Begin marks the start of a change. Lookups miss until End or EndBulkChange is called.
func (s *Stripe) Begin() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.gen++
}

// End completes a change to one row. It caches r, and replaces the row's old tag (from) with its
// new tag (to). If r is zero, the row is evicted.
func (s *Stripe) End(hash uint64, r Row, from, to Tag) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.gen++
	s.set(hash, r)
	s.hashes.remove(from)
	s.hashes.add(to)
}

// EndBulkChange completes a change to any number of rows. The caller must have evicted all of them
// since calling Begin.
func (s *Stripe) EndBulkChange() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.gen++
}

// Evict evicts a row and its tag.
func (s *Stripe) Evict(hash uint64, t Tag) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.remove(hash)
	s.hashes.remove(t)
}

// EvictRows evicts all rows, but keeps the tags.
func (s *Stripe) EvictRows() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.rows, s.bytes = nil, 0
}

// EvictAll empties the cache.
func (s *Stripe) EvictAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.rows, s.bytes = nil, 0
	s.hashes.clear()
}

func (s *Stripe) set(hash uint64, r Row) {
	s.remove(hash)
	if r.data == nil {
		return
	}

	s.bytes += r.cost()
	if s.bytes > s.limit {
		// Evict random rows. This needs no bookkeeping on a cache hit, and an evicted hot row costs
		// only one miss.
		for victim := range s.rows {
			s.remove(victim)
			if s.bytes <= s.limit {
				break
			}
		}
	}

	if s.rows == nil {
		s.rows = make(map[uint64]Row)
	}
	s.rows[hash] = r
}

func (s *Stripe) remove(hash uint64) {
	if r, ok := s.rows[hash]; ok {
		s.bytes -= r.cost()
		delete(s.rows, hash)
	}
}

// DataBytes returns the size of the cached keys and values.
func (s *Stripe) DataBytes() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return int64(s.bytes - len(s.rows)*cachedRowOverhead)
}
