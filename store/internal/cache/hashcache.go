package cache

import (
	"math/bits"
	"slices"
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

// Tag identifies one version of one key. It is the object's hash combined with a seeded hash of the
// key, so that clients cannot force collisions between keys. The zero tag means none.
type Tag uint64

// hashCache holds the tags of hash-cacheable objects in one stripe. At eight bytes per key, it
// covers about a hundred times as many keys as a row cache of the same size. When the coordinator
// has the same object, the tag is enough for a replica to serve a read or to replace the object.
//
// The cache is set-associative. Adding to a full set evicts one of its tags.
type hashCache struct {
	sets    [][tagsPerSet]Tag
	tags    int
	maxSets int
	// reserve takes memory from Pebble's block cache. release returns the memory that is reserved
	// for sets.
	reserve func(bytes int) (release func())
	release func()
}

// find searches for the tag t in one set, which the tag owner selects. It returns the matching
// slot, or nil. If t is 0, it returns a free slot.
func (c *hashCache) find(t, owner Tag) *Tag {
	if len(c.sets) == 0 {
		return nil
	}

	set := c.setOf(owner)
	if i := slices.Index(set[:], t); i >= 0 {
		return &set[i]
	}
	return nil
}

func (c *hashCache) setOf(t Tag) *[tagsPerSet]Tag {
	i, _ := bits.Mul64(uint64(t), uint64(len(c.sets)))
	return &c.sets[i]
}

func (c *hashCache) has(t Tag) bool { return t != 0 && c.find(t, t) != nil }

func (c *hashCache) add(t Tag) {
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
	c.sets = make([][tagsPerSet]Tag, min(max(1, 2*len(old)), c.maxSets))
	c.release = c.reserve(len(c.sets) * setBytes)

	for i := range old {
		for _, t := range old[i] {
			c.add(t)
		}
	}
}

func (c *hashCache) remove(t Tag) {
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
