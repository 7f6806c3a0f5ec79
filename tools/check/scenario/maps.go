package scenario

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"starling/tools/check/oracle"
)

// mapWorkloads lists the workloads that the bucket [Maps] supports.
var mapWorkloads = []Workload{Edit, Trim, Careful, Session, Sweep, Audit}

// shortestMapKey is the minimum time for which clients use one map, so that they edit it
// concurrently and remove each other's elements.
const shortestMapKey = time.Second

// HasMaps reports whether any client uses the bucket [Maps].
func (s Scenario) HasMaps() bool {
	return slices.ContainsFunc(s.Clients, func(c Client) bool { return c.Bucket == Maps })
}

// generateMapClients adds clients of the bucket [Maps] to half of the scenarios.
func (s *Scenario) generateMapClients(rng *rand.Rand) {
	if rng.IntN(2) == 0 {
		return
	}

	// Only a write at level one can succeed on both sides of a partition, which creates siblings.
	levels := []oracle.Level{oracle.Strict}
	if slices.Contains(s.levels(), oracle.One) && rng.IntN(3) > 0 {
		levels = append(levels, oracle.One)
	}

	for _, h := range []Workload{Edit, pick(rng, Edit, Session), pick(rng, Trim, Careful), Sweep} {
		s.Clients = append(s.Clients, Client{h, pick(rng, levels...), Maps, pick(rng, 120*ms, 250*ms)})
	}
}

// nextMapCall returns the user's next call to the bucket [Maps]. A patch that removes nothing is an
// edit, whose contents depend on its ID. A put writes back the document that its context came with.
// If the put removes something from that document, it also adds a field.
func (u *User) nextMapCall(now time.Duration) oracle.Call {
	key := int(now / max(u.keys, shortestMapKey))
	switch {
	case u.Workload == Sweep || u.Workload == Audit:
		key = max(0, key-1-int(u.Rand.ExpFloat64()))
	case u.Rand.IntN(16) == 0: // Return to a key that may have been deleted and purged.
		key = u.Rand.IntN(key + 1)
	}

	c := oracle.Call{
		Client: u.name,
		Kind:   oracle.Get,
		Level:  u.Level,
		Bucket: Maps,
		Key:    fmt.Sprint("k", key),
		Map:    &oracle.MapCall{},
	}

	var read []oracle.Element
	if u.seen == u.last && u.last.Kind == oracle.Get {
		read = u.last.Map.Elements
	}

	switch {
	case u.Workload == Edit || u.Workload == Session:
		c.Kind = oracle.Patch
		if c.Key == u.seen.Key && (u.Workload == Session || u.Rand.IntN(3) == 0) {
			c.Context = u.seen.ID
		}
		if u.Workload == Session && u.Rand.IntN(2) == 0 {
			c.Kind, c.Level = oracle.Get, oracle.One
		}
	case u.Workload == Audit || len(read) == 0:
	case u.Workload == Sweep && u.Rand.IntN(3) > 0: // Deleting every map would mask lost edits.
	default:
		c.Key, c.Context = u.last.Key, u.last.ID
		switch n := u.Rand.IntN(8); {
		case u.Workload == Sweep || n == 0:
			c.Kind = oracle.Delete
			c.Map.Removes = []string{""}
		case n == 1:
			c.Kind = oracle.Put
		case n <= 3:
			c.Kind, c.Map.Removes = oracle.Put, u.pickPaths(read)
		default:
			c.Kind, c.Map.Removes = oracle.Patch, u.pickPaths(read)
		}

		if u.Workload != Careful && c.Kind != oracle.Put && u.Rand.IntN(3) == 0 {
			c.Context = 0
		}
	}

	c.Blind = c.Kind != oracle.Get && c.Context == 0
	if isOdd := c.Key[len(c.Key)-1]%2 == 1; isOdd && (c.Kind == oracle.Put || c.Kind == oracle.Patch) {
		c.TTL = u.mapTTL
	}
	return c
}

// pickPaths returns the paths of some elements of a document, and sometimes of their parents. It
// favors the paths that many edits write, because their removals race with those edits.
func (u *User) pickPaths(document []oracle.Element) (paths []string) {
	for _, e := range document {
		if e.Write == 0 && u.Rand.IntN(2) == 0 {
			paths = append(paths, e.Path)
		}
	}

	for range 3 {
		path := pick(u.Rand, document...).Path
		if parent := strings.LastIndexByte(path, '/'); parent > 0 && u.Rand.IntN(16) == 0 {
			path = path[:parent]
		}
		paths = append(paths, path)
	}

	slices.Sort(paths)
	return slices.Compact(paths)
}
