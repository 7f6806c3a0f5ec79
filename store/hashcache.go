package store

import (
	"hash/maphash"
	"math/bits"
	"slices"

	"starling/store/object"
)

const (
	// hashCacheShare limits the total size of the hash caches to CacheBytes/hashCacheShare.
	hashCacheShare = 5
	// tagsPerSet is chosen so that a set fills one CPU cache line.
	tagsPerSet = 8
	setBytes   = 8 * tagsPerSet
	// growAtLoad is the average number of tags per set at which a hash cache grows.
	growAtLoad = 5
)

// tag identifies one version of one key. It is the object's hash combined with a seeded hash of the
// key, so that clients cannot force collisions between keys. The zero tag means none.
type tag uint64

// tagOf returns the tag for the object with the given hash in the data row key. Dropping a
// partition changes all its tags. The old tags cannot be identified, so they stay in the cache
// until they are evicted.
func (s *Store) tagOf(key []byte, hash uint64) tag {
	drops := s.states.get(partitionOf(key)).drops.Load()
	return tag(maphash.Bytes(s.salt, key) ^ maphash.Comparable(s.salt, drops) ^ hash)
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

// hashCache holds the tags of hash-cacheable objects in one stripe. At eight bytes per key, it
// covers about a hundred times as many keys as a row cache of the same size. When the coordinator
// has the same object, the tag is enough for a replica to serve a read or to replace the object.
//
// The cache is set-associative. Adding to a full set evicts one of its tags.
type hashCache struct {
	sets    [][tagsPerSet]tag
	tags    int
	maxSets int
	// reserve takes memory from Pebble's block cache. release returns the memory that is reserved
	// for sets.
	reserve func(bytes int) (release func())
	release func()
}

// find searches for the tag t in one set, which the tag owner selects. It returns the matching
// slot, or nil. If t is 0, it returns a free slot.
func (c *hashCache) find(t, owner tag) *tag {
	if len(c.sets) == 0 {
		return nil
	}

	set := c.setOf(owner)
	if i := slices.Index(set[:], t); i >= 0 {
		return &set[i]
	}
	return nil
}

func (c *hashCache) setOf(t tag) *[tagsPerSet]tag {
	i, _ := bits.Mul64(uint64(t), uint64(len(c.sets)))
	return &c.sets[i]
}

func (c *hashCache) has(t tag) bool { return t != 0 && c.find(t, t) != nil }

func (c *hashCache) add(t tag) {
	if t == 0 || c.maxSets == 0 || c.has(t) {
		return
	}
	if c.tags >= growAtLoad*len(c.sets) && len(c.sets) < c.maxSets {
		c.grow()
	}

	if free := c.find(0, t); free != nil {
		*free = t
		c.tags++
	} else {
		c.setOf(t)[t%tagsPerSet] = t
	}
}

func (c *hashCache) grow() {
	old := c.sets
	c.clear()
	c.sets = make([][tagsPerSet]tag, min(max(1, 2*len(old)), c.maxSets))
	c.release = c.reserve(len(c.sets) * setBytes)

	for i := range old {
		for _, t := range old[i] {
			c.add(t)
		}
	}
}

func (c *hashCache) remove(t tag) {
	if slot := c.find(t, t); t != 0 && slot != nil {
		*slot = 0
		c.tags--
	}
}

func (c *hashCache) clear() {
	if c.sets != nil {
		c.release()
		c.sets, c.tags = nil, 0
	}
}

// HasCachedHash reports whether the hash cache shows that the key's object has the given
// [object.Object.Hash]. A false result is inconclusive. It never reads from disk.
func (s *Store) HasCachedHash(ref object.Ref, hash uint64) bool {
	if ref.Partition >= MaxPartitions || !s.engine.gate.enter() {
		return false
	}
	defer s.engine.gate.leave()

	s.engine.pacer.markUsed()
	r := rowPool.Get().(*row)
	defer rowPool.Put(r)

	r.key = appendDataKey(r.key[:0], ref)
	return s.hasCachedHash(r.key, nameHash(r.key), hash)
}

// hasCachedHash implements HasCachedHash for a data key, where name is the key's nameHash. It
// returns false while the store has known or suspected damage, because a repair may be about to
// drop the row.
func (s *Store) hasCachedHash(key []byte, name, hash uint64) bool {
	known := !s.losses.any.Load() && s.stripes[name%stripeCount].cache.has(s.tagOf(key, hash))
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
