package store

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

// rowCache caches some data rows of one stripe, and the tags of many more. A hit costs one map
// lookup, whereas Pebble searches every memtable and level even if they are all in memory.
//
// The cache is always consistent with Pebble (invariant 14). A writer holds the stripe lock, and
// calls begin before its commit and end after it. In between, all lookups miss. Readers do not take
// the stripe lock, because a writer can hold it for as long as the disk is full.
type rowCache struct {
	limit int // bytes

	mu     sync.Mutex
	rows   map[uint64]cachedRow // keyed by nameHash
	bytes  int
	hashes hashCache
	gen    generation
}

// init sizes an empty cache for a stripe whose share of all cache memory is the given number of
// bytes. The cache calls reserve to take the memory for its tags from Pebble's block cache.
func (c *rowCache) init(bytes int64, reserve func(bytes int) (release func())) {
	c.limit = int(bytes / rowCacheShare)
	c.hashes = hashCache{maxSets: int(bytes / hashCacheShare / setBytes), reserve: reserve}
}

// generation is incremented at the start and at the end of each change to a stripe, so it is odd
// during a change.
type generation uint64

func (g generation) isChanging() bool { return g%2 == 1 }

// cachedRow holds a row's key followed by its value. The bytes are immutable, so objects may alias
// them. The zero value means no row.
type cachedRow struct {
	data     []byte
	keyBytes int
}

func (r cachedRow) value() []byte { return r.data[r.keyBytes:] }
func (r cachedRow) cost() int     { return cap(r.data) + cachedRowOverhead }

// copyOf copies a row, unless it is too large for the cache.
func (c *rowCache) copyOf(key, value []byte) cachedRow {
	if len(key)+len(value)+cachedRowOverhead > c.limit/minCachedRows {
		return cachedRow{}
	}
	return cachedRow{bytes.Join([][]byte{key, value}, nil), len(key)}
}

// get returns the value of a row, or nil, and the generation to pass to fill.
func (c *rowCache) get(hash uint64, key []byte) ([]byte, generation) {
	c.mu.Lock()
	r, gen := c.rows[hash], c.gen
	c.mu.Unlock()
	if gen.isChanging() || !bytes.Equal(r.data[:r.keyBytes], key) {
		return nil, gen
	}
	return r.value(), gen
}

// has reports whether the cache contains the tag t. It returns false during a change.
func (c *rowCache) has(t tag) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.gen.isChanging() && c.hashes.has(t)
}

// fill caches a row that was read from Pebble, and its tag. gen is the generation that get returned
// before the read. If the stripe may have changed since then, fill does nothing.
func (c *rowCache) fill(hash uint64, r cachedRow, t tag, gen generation) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if gen == c.gen && !gen.isChanging() {
		c.set(hash, r)
		c.hashes.add(t)
	}
}

// begin marks the start of a change. Lookups miss until end or endBulkChange is called.
func (c *rowCache) begin() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.gen++
}

// end completes a change to one row. It caches r, and replaces the row's old tag (from) with its
// new tag (to). If r is zero, the row is evicted.
func (c *rowCache) end(hash uint64, r cachedRow, from, to tag) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.gen++
	c.set(hash, r)
	c.hashes.remove(from)
	c.hashes.add(to)
}

// endBulkChange completes a change to any number of rows. The caller must have evicted all of them
// since calling begin.
func (c *rowCache) endBulkChange() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.gen++
}

// evict evicts a row and its tag.
func (c *rowCache) evict(hash uint64, t tag) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.remove(hash)
	c.hashes.remove(t)
}

// evictRows evicts all rows, but keeps the tags.
func (c *rowCache) evictRows() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.rows, c.bytes = nil, 0
}

// evictAll empties the cache.
func (c *rowCache) evictAll() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.rows, c.bytes = nil, 0
	c.hashes.clear()
}

func (c *rowCache) set(hash uint64, r cachedRow) {
	c.remove(hash)
	if r.data == nil {
		return
	}

	c.bytes += r.cost()
	if c.bytes > c.limit {
		// Evict random rows. This needs no bookkeeping on a cache hit, and an evicted hot row costs
		// only one miss.
		for victim := range c.rows {
			c.remove(victim)
			if c.bytes <= c.limit {
				break
			}
		}
	}

	if c.rows == nil {
		c.rows = make(map[uint64]cachedRow)
	}
	c.rows[hash] = r
}

func (c *rowCache) remove(hash uint64) {
	if r, ok := c.rows[hash]; ok {
		c.bytes -= r.cost()
		delete(c.rows, hash)
	}
}
