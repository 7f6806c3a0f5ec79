package store

import (
	"hash/maphash"
	"slices"

	"starling/store/internal/cache"
	"starling/store/internal/keys"
	"starling/store/object"
)

// tagOf returns the tag for the object with the given hash in the data row key. Dropping a
// partition changes all its tags. The old tags cannot be identified, so they stay in the cache
// until they are evicted.
func (s *Store) tagOf(key []byte, hash uint64) cache.Tag {
	drops := s.states.get(keys.PartitionOf(key)).drops.Load()
	return cache.Tag(maphash.Bytes(s.salt, key) ^ maphash.Comparable(s.salt, drops) ^ hash)
}

// isHashCacheable reports whether o may be added to the hash cache, which lets a commit replace o
// without reading it. The commit then has only the [object.Object.WithoutValues] form of an object
// with the same hash.
//
// An object is not cacheable if it can change without a change of hash, as when an expired value
// becomes a tombstone or a replaced put is marked as retried. It is also not cacheable if the
// existence of its expiry row depends on the size of its values, or if it has garbage, because its
// candidate row then depends on its values.
func isHashCacheable(o object.Object) bool {
	if len(o.Siblings) == 0 || o.IsRegister() || o.DropAtMS() != o.DeadAtMS() {
		return false
	}

	needsRead := func(s object.Sibling) bool { return s.Tombstone || s.HasGarbage() }
	isRetried := func(r object.Replaced) bool { return r.Retried }
	return !slices.ContainsFunc(o.Siblings, needsRead) && !slices.ContainsFunc(o.Replaced, isRetried)
}

// HasCachedHash reports whether the hash cache shows that the key's object has the given
// [object.Object.Hash]. A false result is inconclusive. It never reads from disk.
func (s *Store) HasCachedHash(ref object.Ref, hash uint64) bool {
	if ref.Partition >= MaxPartitions || !s.engine.gate.enter() {
		return false
	}
	defer s.engine.gate.leave()

	s.engine.pacer.MarkUsed()
	r := rowPool.Get().(*row)
	defer rowPool.Put(r)

	r.key = keys.AppendData(r.key[:0], ref)
	return s.hasCachedHash(r.key, keys.NameHash(r.key), hash)
}

// hasCachedHash implements HasCachedHash for a data key, where name is the key's keys.NameHash. It
// returns false while the store has known or suspected damage, because a repair may be about to
// drop the row.
func (s *Store) hasCachedHash(key []byte, name, hash uint64) bool {
	known := !s.losses.any.Load() && s.stripes[name%stripeCount].cache.Has(s.tagOf(key, hash))
	if known {
		s.counts.hashCacheHits.Add(1)
	}
	return known
}

// canReplaceUnread reports whether o can be merged into base without reading base's values or their
// sizes. This is the case if o supersedes all of them and is not a delete.
func canReplaceUnread(base, o object.Object) bool {
	return len(base.Siblings) > 0 && !purgeStatusOf(o).tombstones && o.Supersedes(base)
}

// HeapCacheBytes returns the approximate size of the memtables and cached data on the Go heap. It
// counts only memory without pointers, which the garbage collector does not scan. It returns 0 if
// the store is closed, and can block while the disk hangs.
func (s *Store) HeapCacheBytes() int64 {
	if !s.engine.gate.enter() {
		return 0
	}
	defer s.engine.gate.leave()

	total := s.counts.hashCacheBytes.Load() + s.filter.SizeBytes() + s.recent.sizeBytes()
	for i := range s.stripes {
		total += s.stripes[i].cache.DataBytes()
	}

	if isEngineOnHeap {
		// The zombies include the flushed memtable that Pebble keeps for reuse.
		m := s.engine.db.Metrics()
		total += int64(m.MemTable.Size+m.MemTable.ZombieSize) + m.BlockCache.Size
	}
	return total
}

// recentPutBytes is the approximate size of an entry of a recentPutTable.
const recentPutBytes = 128

func (r *recentPutTable) sizeBytes() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return recentPutBytes * int64(len(r.ring))
}
