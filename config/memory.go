package config

import (
	"fmt"
	"math"
	"strings"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

const (
	// plannedPercent is the percentage of the memory limit that the budget allocates. The
	// allocations are upper bounds that are rarely all reached at once, and the node sheds requests
	// if they are. Run "make check NAME=memory" to test the numbers in this file against real
	// limits.
	plannedPercent = 90
	// baseBytes is the memory that a node needs regardless of its settings: the runtime, the
	// cluster map, metrics, and the pages of objects used by anti-entropy, transfers and backups.
	// It includes 4 MiB for the scripts of Redis clients.
	baseBytes = 28 * mib
	// backgroundObjects is the number of maximum-size objects that background work can hold in
	// memory at once.
	backgroundObjects = 4
	// defaultPeerBytes limits the total size of in-flight requests from other nodes when there is
	// no memory limit.
	defaultPeerBytes = 256 * mib
)

// A consumer is a component of the memory budget whose size is limited by a Config field.
type consumer struct {
	// setting is the name of the setting, or empty if the limit is always derived.
	setting string
	// value is the configured or default value. A derived value never exceeds the default, because
	// the memory limit may come from a control group that is shared with other processes.
	value int64
	// A derived value is at least floor, and is rounded down to a multiple of step.
	floor, step int64
	// cost is the number of bytes of memory used per unit of value.
	cost int64
	// percent is the consumer's share of the memory that remains after every consumer has received
	// its floor.
	percent int64
	store   func(int64)
}

func (c *Config) consumers() []consumer {
	object := int64(c.MaxObjectBytes())
	return []consumer{
		// The caches are on the Go heap, where they take a fifth more than their size. Garbage
		// collection becomes expensive once they fill more than half of the limit.
		{"cache_bytes", c.CacheBytes, 8 * mib, mib, 2, 40, func(n int64) { c.CacheBytes = n }},
		// A value is held three times: in the request body, in a storage batch, and in the messages
		// to the replicas. The floor is large enough for a batch request that contains the largest
		// object in base64.
		{"max_inflight_bytes", c.MaxInflightBytes, 3 * object, mib, 3, 15, func(n int64) { c.MaxInflightBytes = n }},
		// Requests from other nodes carry writes that their coordinators have already admitted.
		// Rejecting such a write only makes it come back as a hint, so this share is large enough
		// for the in-flight writes of several nodes.
		{"", defaultPeerBytes, object, mib, 2, 24, func(n int64) { c.PeerBytes = n }},
		// A connection has buffers and a goroutine stack.
		{"max_connections", int64(c.MaxConnections), 64, 1, 48 * kib, 15, func(n int64) { c.MaxConnections = int(n) }},
		// A request may hold a small value that max_inflight_bytes does not count.
		{"max_inflight", int64(c.MaxInflight), 32, 1, 64 * kib, 8, func(n int64) { c.MaxInflight = int(n) }},
	}
}

// deriveMemory determines the memory limit and lowers the settings that were left at their defaults
// to fit it. It returns a problem if the explicitly specified settings do not fit.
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
	var explicit []string
	var percents int64

	for _, u := range c.consumers() {
		if c.IsSet(u.setting) {
			needed += u.value * u.cost
			explicit = append(explicit, u.setting)
			continue
		}
		needed += u.floor * u.cost
		derived = append(derived, u)
		percents += u.percent
	}

	smallest := (needed*100/plannedPercent + mib - 1) / mib * mib
	if c.MemoryLimit < smallest {
		return Problems{c.lowMemoryProblem(smallest, explicit)}
	}

	surplus := max(0, c.MemoryLimit/100*plannedPercent-needed)
	for _, u := range derived {
		n := u.floor + surplus/percents*u.percent/u.cost
		u.store(min(u.value, n-n%u.step))
	}

	return nil
}

func (c *Config) lowMemoryProblem(smallest int64, explicit []string) Problem {
	p := c.problem("memory_limit", fmt.Sprintf("at least %s, the minimum for these settings", formatSize(smallest)))
	if !c.IsSet("memory_limit") {
		p.Source = "the control group's limit"
	}
	if c.MaxValueBytes > mib {
		explicit = append(explicit, "max_value_bytes")
	}

	if len(explicit) > 0 {
		p.Want += ". Raise the limit, or lower or unset " + strings.Join(explicit, ", ")
	} else {
		p.Want += ". Raise the limit: cache_bytes and the request limits are already at their minimum"
	}
	return p
}

// cgroupMemoryLimit returns the lowest memory limit of this process's control group and its
// ancestors, in bytes. It returns 0 if no group has a limit or the limits cannot be read.
func cgroupMemoryLimit() int64 {
	limit, err := memlimit.FromCgroup()
	if err != nil || limit > math.MaxInt64 {
		return 0
	}
	return min(int64(limit), maxMemoryLimit)
}
