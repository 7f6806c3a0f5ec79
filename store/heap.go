package store

// HeapCacheBytes returns the approximate size of the memtables and cached data on the Go heap. It
// counts only memory without pointers, which the garbage collector does not scan. It returns 0 if
// the store is closed, and can block while the disk hangs.
func (s *Store) HeapCacheBytes() int64 {
	if !s.engine.gate.enter() {
		return 0
	}
	defer s.engine.gate.leave()

	total := s.counts.hashCacheBytes.Load() + s.filter.sizeBytes() + s.recent.sizeBytes()
	for i := range s.stripes {
		total += s.stripes[i].cache.dataBytes()
	}

	if isEngineOnHeap {
		// The zombies include the flushed memtable that Pebble keeps for reuse.
		m := s.engine.db.Metrics()
		total += int64(m.MemTable.Size+m.MemTable.ZombieSize) + m.BlockCache.Size
	}
	return total
}

// dataBytes returns the size of the cached keys and values.
func (c *rowCache) dataBytes() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return int64(c.bytes - len(c.rows)*cachedRowOverhead)
}

func (f *keyFilter) sizeBytes() int64 {
	if k := f.current.Load(); k != nil {
		return 8 * int64(len(k.words))
	}
	return 0
}

// recentPutBytes is the approximate size of an entry of a recentPutTable.
const recentPutBytes = 128

func (r *recentPutTable) sizeBytes() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return recentPutBytes * int64(len(r.ring))
}
