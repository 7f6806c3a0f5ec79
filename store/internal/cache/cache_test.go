package cache

import (
	"math/rand/v2"
	"testing"
)

// The test tries every order of a reader's get (g) and fill (f) and a writer's begin (b) and end
// (e).
func TestRowCacheRejectsFillDuringWrite(t *testing.T) {
	k := []byte("k")
	for steps, cached := range map[string]bool{
		"gf": true, "begf": true, "gfb": false, "gfbe": false, "gbfe": false,
		"gbef": false, "bgf": false, "bgfe": false, "bgef": false,
	} {
		c := Stripe{limit: 1 << 10, hashes: hashCache{maxSets: 1, reserve: func(int) func() { return func() {} }}}
		var gen Generation
		for _, step := range steps {
			switch step {
			case 'g':
				_, gen = c.Get(1, k)
			case 'f':
				c.Fill(1, c.CopyOf(k, []byte("v")), 7, gen)
			case 'b':
				c.Begin()
			case 'e':
				c.End(1, Row{}, 7, 0)
			}
		}

		if v, _ := c.Get(1, k); (v != nil) != cached {
			t.Errorf("after %s the cache has %q", steps, v)
		}
		if c.Has(7) != cached {
			t.Errorf("after %s the cache has the tag: %v", steps, c.Has(7))
		}
		if v, _ := c.Get(1, []byte("other")); v != nil {
			t.Errorf("after %s another key with the same hash has %q", steps, v)
		}
	}
}

func TestRowCacheIsBounded(t *testing.T) {
	c := Stripe{limit: 4 << 10}
	for i := range 2000 {
		c.Fill(uint64(i%50), c.CopyOf([]byte("k"), make([]byte, i*37%5000)), 0, 0)
		held := 0
		for _, r := range c.rows {
			held += r.cost()
		}
		if held != c.bytes || held > c.limit {
			t.Fatalf("the cache holds %d bytes and counts %d; the limit is %d", held, c.bytes, c.limit)
		}
	}
}

func TestHashCacheIsBoundedWithoutFalsePositives(t *testing.T) {
	const maxSets = 100
	reserved := 0
	c := hashCache{
		maxSets: maxSets,
		reserve: func(bytes int) func() {
			reserved += bytes
			return func() { reserved -= bytes }
		},
	}

	r := rand.New(rand.NewPCG(1, 2))
	var present, removed []Tag
	held := func(tags []Tag) (n int) {
		for _, t := range tags {
			if c.has(t) {
				n++
			}
		}
		return n
	}

	for i := range 3 * maxSets * tagsPerSet {
		present = append(present, Tag(r.Uint64()))
		c.add(present[len(present)-1])
		c.add(present[r.IntN(len(present))]) // a duplicate
		if i%3 == 0 {
			c.remove(present[0])
			present, removed = present[1:], append(removed, present[0])
		}
		if n := len(present); n == maxSets*growAtLoad && held(present) < n*9/10 {
			t.Errorf("the cache holds %d of %d tags", held(present), n)
		}
	}

	if held(removed) > 0 || c.has(0) || held(present) != c.tags {
		t.Errorf("the cache holds %d tags, counts %d, and has %d that were removed",
			held(present), c.tags, held(removed))
	}
	if len(c.sets) != maxSets || reserved != maxSets*setBytes {
		t.Errorf("the cache has %d sets and has reserved %d bytes", len(c.sets), reserved)
	}

	c.clear()
	if held(present) > 0 || reserved != 0 {
		t.Errorf("the cleared cache holds %d tags and %d bytes", held(present), reserved)
	}
}
