package auth

import (
	"hash/maphash"
	"net/netip"
	"sync"
	"time"
)

// limiter is a per-key rate limiter that allows an initial burst and then one event per interval.
// It implements the generic cell rate algorithm (ITU-T I.371, annex A).
//
// Keys are hashed into a fixed number of slots, so a flood of distinct keys can neither grow the
// limiter nor evict another key's state. Keys that hash to the same slot share a limit.
type limiter struct {
	interval, tolerance time.Duration
	seed                maphash.Seed
	start               time.Time

	mu sync.Mutex
	// For each slot, when its allowance is fully replenished, measured from start.
	replenishedAt [1 << 14]time.Duration
}

func newLimiter(burst int, interval time.Duration) *limiter {
	return &limiter{
		interval:  interval,
		tolerance: time.Duration(burst-1) * interval,
		seed:      maphash.MakeSeed(),
		start:     time.Now(),
	}
}

func (l *limiter) slot(key string) *time.Duration {
	return &l.replenishedAt[maphash.String(l.seed, key)%uint64(len(l.replenishedAt))]
}

// take records an event for key if the limit allows it, and reports whether it did.
func (l *limiter) take(key string) bool {
	replenishedAt := l.slot(key)
	now := time.Since(l.start)

	l.mu.Lock()
	defer l.mu.Unlock()

	if *replenishedAt-now > l.tolerance {
		return false
	}

	*replenishedAt = max(*replenishedAt, now) + l.interval
	return true
}

// refund removes one event that take recorded for key.
func (l *limiter) refund(key string) {
	replenishedAt := l.slot(key)
	l.mu.Lock()
	defer l.mu.Unlock()
	*replenishedAt -= l.interval
}

// exhausted reports whether key has reached its limit. It does not record an event.
func (l *limiter) exhausted(key string) bool {
	replenishedAt := l.slot(key)
	now := time.Since(l.start)
	l.mu.Lock()
	defer l.mu.Unlock()
	return *replenishedAt-now > l.tolerance
}

// sourceKey returns the rate limiting key for a remote host:port. It is the IPv4 address or the
// IPv6 /64 network, because a single machine can use any number of addresses in its /64.
func sourceKey(from string) string {
	addr, err := netip.ParseAddrPort(from)
	switch ip := addr.Addr().Unmap(); {
	case err != nil:
		return from
	case ip.Is6():
		return netip.PrefixFrom(ip, 64).Masked().String()
	default:
		return ip.String()
	}
}
