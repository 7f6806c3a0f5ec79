package store

import (
	"bytes"
	"sync"
)

const (
	// rowCacheShare: the row caches together take one part in so many of CacheBytes.
	rowCacheShare = 8
	// cachedRowOverhead is roughly what a cached row costs beyond its bytes.
	cachedRowOverhead = 96
	// minCachedRows bounds the size of a cached row: so many must fit into a stripe.
	minCachedRows = 4
)

// rowCache holds copies of some data rows of one stripe, and the tags of many more. A lookup in the
// engine searches every memtable and level even if all of them are in memory; this is one in a map.
//
// It never disagrees with the engine (invariant 14). Whoever changes a data row calls begin
// before the commit and end after it, with the stripe locked. In between the
// cache answers nothing. Readers do not take the stripe's lock, because a writer holds that
// for as long as the disk is full.
type rowCache struct {
	limit int // bytes

	mu     sync.Mutex
	rows   map[uint64]cachedRow // by the hash of the name
	bytes  int
	hashes hashCache
	gen    generation
}

// generation counts the beginnings and ends of changes to a stripe.
type generation uint64

func (g generation) changing() bool { return g%2 == 1 }

// cachedRow is a row's key followed by its value. The bytes never change, so objects may
// share them. The zero cachedRow is no row.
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
	if gen.changing() || !bytes.Equal(r.data[:r.keyBytes], key) {
		return nil, gen
	}
	return r.value(), gen
}

// has reports whether a row is known to have the object with that tag.
func (c *rowCache) has(t tag) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.gen.changing() && c.hashes.has(t)
}

// fill keeps a row that was read from the engine after get returned gen, and its tag,
// unless it may have changed since.
func (c *rowCache) fill(hash uint64, r cachedRow, t tag, gen generation) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if gen == c.gen && !gen.changing() {
		c.set(hash, r)
		c.hashes.add(t)
	}
}

// begin announces a change.
func (c *rowCache) begin() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.gen++
}

// end follows a change to one row, from the object with one tag to that with another. If r is
// zero the row is forgotten.
func (c *rowCache) end(hash uint64, r cachedRow, from, to tag) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.gen++
	c.set(hash, r)
	c.hashes.remove(from)
	c.hashes.add(to)
}

// endForgotten follows a change to any number of rows, all of which were forgotten since begin.
func (c *rowCache) endForgotten() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.gen++
}

// forget takes a row and its tag out.
func (c *rowCache) forget(hash uint64, t tag) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.remove(hash)
	c.hashes.remove(t)
}

// forgetRows takes all rows out, and leaves the tags.
func (c *rowCache) forgetRows() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.rows, c.bytes = nil, 0
}

// forgetAll empties the cache.
func (c *rowCache) forgetAll() {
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
	if c.bytes += r.cost(); c.bytes > c.limit {
		// Random eviction needs no bookkeeping on a hit, and a hot row is back after one miss.
		for victim := range c.rows {
			if c.remove(victim); c.bytes <= c.limit {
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
