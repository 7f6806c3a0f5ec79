package auth

import (
	"hash/maphash"
	"net/netip"
	"sync"
	"time"
)

// limiter allows each key a burst of events, and then one in every interval (the generic cell
// rate algorithm, ITU-T I.371, annex A). Keys share a fixed number of slots, so a flood of
// them can neither grow it nor make it forget one; two keys in one slot share a limit.
type limiter struct {
	interval, tolerance time.Duration
	seed                maphash.Seed
	start               time.Time

	mu     sync.Mutex
	paidAt [1 << 14]time.Duration // since start: when the slot's events so far are paid off
}

func newLimiter(burst int, interval time.Duration) *limiter {
	return &limiter{interval: interval, tolerance: time.Duration(burst-1) * interval, seed: maphash.MakeSeed(), start: time.Now()}
}

func (l *limiter) slot(key string) *time.Duration {
	return &l.paidAt[maphash.String(l.seed, key)%uint64(len(l.paidAt))]
}

// take counts an event, if the limit allows it.
func (l *limiter) take(key string) bool {
	paidAt, now := l.slot(key), time.Since(l.start)
	l.mu.Lock()
	defer l.mu.Unlock()
	if *paidAt-now > l.tolerance {
		return false
	}
	*paidAt = max(*paidAt, now) + l.interval
	return true
}

// refund undoes a take.
func (l *limiter) refund(key string) {
	paidAt := l.slot(key)
	l.mu.Lock()
	defer l.mu.Unlock()
	*paidAt -= l.interval
}

// exhausted reports whether a take would fail.
func (l *limiter) exhausted(key string) bool {
	paidAt, now := l.slot(key), time.Since(l.start)
	l.mu.Lock()
	defer l.mu.Unlock()
	return *paidAt-now > l.tolerance
}

// source is what limits go by of a host:port: the IPv4 address, or the IPv6 network, in which
// one machine has as many addresses as it likes.
func source(from string) string {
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
