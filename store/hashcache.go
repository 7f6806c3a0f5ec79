package store

import (
	"hash/maphash"
	"math/bits"
	"slices"

	"starling/store/object"
)

const (
	// hashCacheShare: the hash caches together grow to one part in so many of CacheBytes.
	hashCacheShare = 5
	// tagsPerSet tags fill a line of the processor's cache.
	tagsPerSet = 8
	setBytes   = 8 * tagsPerSet
	// growAtLoad is the mean number of tags in a set from which a hash cache grows.
	growAtLoad = 5
)

// tag names one version of one key: the hash of the object, salted with the key so that no
// client can make those of two keys equal. 0 is no tag.
type tag uint64

// tagOf is the tag of the object with that hash in a data row. A drop of the partition changes all
// its tags: the old ones cannot be told from the others, and take up room until they are displaced.
func (s *Store) tagOf(key []byte, hash uint64) tag {
	drops := s.states.of(partitionOf(key)).drops.Load()
	return tag(maphash.Bytes(s.salt, key) ^ maphash.Comparable(s.salt, drops) ^ hash)
}

// recallable reports whether the hash of o, with [object.Object.Bare] of any object that has the
// same, tells all that a commit must know of what it replaces. An expired value turns into a
// tombstone without a change of the hash, and so does a replaced put into a repeated one; and
// whether one that expires has an expiry row depends on its size.
func recallable(o object.Object) bool {
	return len(o.Siblings) > 0 && !o.IsRegister() && o.DropAtMS() == o.DeadAtMS() &&
		!slices.ContainsFunc(o.Siblings, func(s object.Sibling) bool { return s.Tombstone }) &&
		!slices.ContainsFunc(o.Replaced, func(r object.Replaced) bool { return r.Retried })
}

// hashCache holds the tags of some recallable objects of one stripe. At eight bytes a key it
// reaches a hundred times as far as a cache of rows, and it is all that a replica needs when
// the coordinator has the same object: to answer a read, or to replace that object.
//
// It is set-associative, and a full set forgets one of its tags.
type hashCache struct {
	sets    [][tagsPerSet]tag
	tags    int
	maxSets int
	// reserve takes memory from the engine's cache, and release gives back that of sets.
	reserve func(bytes int) (release func())
	release func()
}

// find gives the slot with t, which may be 0, in the set of another tag, or nil.
func (c *hashCache) find(t, of tag) *tag {
	if len(c.sets) == 0 {
		return nil
	}
	set := c.setOf(of)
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

// reserveForHashes is the reserve of the store's hash caches.
func (s *Store) reserveForHashes(bytes int) (release func()) {
	giveBack := s.blocks.Reserve(bytes)
	s.counts.hashCacheBytes.Add(int64(bytes))
	return func() {
		giveBack()
		s.counts.hashCacheBytes.Add(-int64(bytes))
	}
}

// Recalls reports whether the store knows, without a read, that the object of a key has this
// [object.Object.Hash]. False says nothing. It never waits for the disk.
func (s *Store) Recalls(ref object.Ref, hash uint64) bool {
	if ref.Partition >= MaxPartitions || !s.gate.enter() {
		return false
	}
	defer s.gate.leave()
	s.pacer.use()
	r := rows.Get().(*row)
	defer rows.Put(r)
	r.key = appendDataKey(r.key[:0], ref)
	return s.recalls(r.key, nameHash(r.key), hash)
}

// recalls is Recalls for a data row, and the hash of its name. A store that knows of damage
// vouches for no row unread: it may be about to drop it.
func (s *Store) recalls(key []byte, name, hash uint64) bool {
	known := !s.losses.any.Load() && s.stripes[name%stripeCount].cache.has(s.tagOf(key, hash))
	if known {
		s.counts.recalled.Add(1)
	}
	return known
}

// replaceable reports whether o can be merged into base without a look at the values of base,
// or at their size: none of them is left, and nothing is deleted.
func replaceable(base, o object.Object) bool {
	return len(base.Siblings) > 0 && !standingOf(o).tombstones && o.Supersedes(base)
}
