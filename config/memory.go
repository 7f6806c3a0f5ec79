package config

import (
	"fmt"
	"math"
	"strings"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

const (
	// plannedPercent is the part of the memory limit that the budget hands out. The parts of the
	// budget are upper bounds that are rarely all reached at once, and the node sheds requests
	// if they are. make bench NAME=memory tests the figures in this file against real limits.
	plannedPercent = 90
	// baseBytes is what a node needs whatever its settings: the runtime, the cluster map, metrics,
	// and the pages of anti-entropy, transfers and backups.
	baseBytes = 24 * mib
	// backgroundObjects is how many objects of the largest size such pages can hold at once.
	backgroundObjects = 4
	// defaultPeerBytes bounds the requests of other nodes when there is no memory limit.
	defaultPeerBytes = 256 * mib
)

// A consumer is a use of memory whose size a setting bounds.
type consumer struct {
	// setting is empty if the bound can only be derived.
	setting string
	// value is the setting, or its default. A derived value is never larger than the default,
	// because the limit may be that of a control group which other processes share.
	value int64
	// floor is the smallest value that is derived, and step the multiple it is rounded down to.
	floor, step int64
	// cost is the memory that one unit takes, in bytes.
	cost int64
	// percent is the consumer's share of the memory that is left after all floors.
	percent int64
	store   func(int64)
}

func (c *Config) consumers() []consumer {
	object := int64(c.MaxObjectBytes())
	return []consumer{
		// The caches are on the Go heap, where they take a fifth more than their size. Garbage
		// collection becomes expensive once they fill more than half of the limit.
		{"cache_bytes", c.CacheBytes, 8 * mib, mib, 2, 40, func(n int64) { c.CacheBytes = n }},
		// A value exists as the request's body, in a storage batch, and in messages to the replicas.
		// The floor admits a batch request that carries the largest object in base64.
		{"max_inflight_bytes", c.MaxInflightBytes, 3 * object, mib, 3, 15, func(n int64) { c.MaxInflightBytes = n }},
		// Other nodes send the writes that they have admitted. Rejecting one costs more than it saves,
		// because it comes back as a hint, so there is room for the windows of several nodes.
		{"", defaultPeerBytes, object, mib, 2, 24, func(n int64) { c.PeerBytes = n }},
		// A connection has buffers and a goroutine stack.
		{"max_connections", int64(c.MaxConnections), 64, 1, 48 * kib, 15, func(n int64) { c.MaxConnections = int(n) }},
		// A request may hold a small value that max_inflight_bytes does not count.
		{"max_inflight", int64(c.MaxInflight), 32, 1, 64 * kib, 8, func(n int64) { c.MaxInflight = int(n) }},
	}
}

// deriveMemory finds the memory limit, and lowers the settings that were left at their defaults
// until they fit into it. It returns a problem if the settings that were given cannot fit.
func (c *Config) deriveMemory(m machine) Problems {
	c.PeerBytes = defaultPeerBytes
	if !c.IsSet("memory_limit") && m.memoryLimit != nil {
		c.MemoryLimit = m.memoryLimit()
	}
	if c.MemoryLimit == 0 {
		return nil
	}
	needed := baseBytes + backgroundObjects*int64(c.MaxObjectBytes())
	var derived []consumer
	var given []string
	var percents int64
	for _, u := range c.consumers() {
		if c.IsSet(u.setting) {
			needed += u.value * u.cost
			given = append(given, u.setting)
			continue
		}
		needed += u.floor * u.cost
		derived = append(derived, u)
		percents += u.percent
	}
	smallest := (needed*100/plannedPercent + mib - 1) / mib * mib
	if c.MemoryLimit < smallest {
		return Problems{c.tooLittleMemory(smallest, given)}
	}
	surplus := max(0, c.MemoryLimit/100*plannedPercent-needed)
	for _, u := range derived {
		n := u.floor + surplus/percents*u.percent/u.cost
		u.store(min(u.value, n-n%u.step))
	}
	return nil
}

func (c *Config) tooLittleMemory(smallest int64, given []string) Problem {
	p := c.problem("memory_limit", fmt.Sprintf("at least %s, the smallest limit that these settings fit into", formatSize(smallest)))
	if !c.IsSet("memory_limit") {
		p.Source = "the limit of the control group"
	}
	if c.MaxValueBytes > mib {
		given = append(given, "max_value_bytes")
	}
	if len(given) > 0 {
		p.Want += ". Raise the limit, or lower or unset " + strings.Join(given, ", ")
	} else {
		p.Want += ". Raise the limit: cache_bytes and the limits on requests are already at their minimum"
	}
	return p
}

// cgroupMemoryLimit returns the lowest memory limit of this process's control group and its
// ancestors, in bytes, or 0 if there is none or it cannot be read.
func cgroupMemoryLimit() int64 {
	limit, err := memlimit.FromCgroup()
	if err != nil || limit > math.MaxInt64 {
		return 0
	}
	return min(int64(limit), maxMemoryLimit)
}
