package wire

import (
	"sync/atomic"
	"time"
)

// maxDrift is the largest difference between the rates of two monotonic clocks that a caller allows
// for: one part in 1,000. NTP slews a clock by at most half of that.
const maxDrift = 1000

// A clock is the time base of one connection. It lets the server tell how long a request was in
// transit, without relying on the wall clock of either node.
//
// The clock is the server's monotonic time since it sent its preface, and every frame of the server
// carries a reading. The caller advances the best reading that it has received by its own monotonic
// time. That gives a lower bound of the server's clock, which the caller sends with each request.
// The server therefore never underestimates the age of a request. It overestimates the age by
// about the shortest delay from the server to the caller, which the response would also need.
type clock struct {
	origin   time.Time
	isCaller bool
	// offset is what a caller adds to its own slowed time, in nanoseconds. Only the connection's
	// reader writes it.
	offset atomic.Int64
}

func (c *clock) elapsed(now time.Time) time.Duration {
	d := now.Sub(c.origin)
	if c.isCaller {
		d -= d / maxDrift
	}
	return d
}

// read returns the value for the header of a frame that is sent now, in microseconds.
func (c *clock) read(now time.Time) uint64 {
	return uint64((c.elapsed(now) + time.Duration(c.offset.Load())).Microseconds())
}

// observe improves a caller's lower bound with a reading that it has just received.
func (c *clock) observe(micros uint64, now time.Time) {
	if offset := int64(time.Duration(micros)*time.Microsecond - c.elapsed(now)); offset > c.offset.Load() {
		c.offset.Store(offset)
	}
}

// sentAt returns the earliest time at which a request that a server has just received can have been sent.
func (c *clock) sentAt(micros uint64, now time.Time) time.Time {
	if micros >= c.read(now) {
		return now
	}
	return c.origin.Add(time.Duration(micros) * time.Microsecond)
}
