package wire

import (
	"sync/atomic"
	"time"
)

// A caller assumes that the rates of two monotonic clocks differ by at most 1/maxDrift. NTP slews a
// clock by at most half of that.
const maxDrift = 1000

// A clock is the time base of one connection. It lets the server determine how long a request was
// in transit without relying on the wall clock of either node.
//
// The clock is the server's monotonic time since it sent its preface, and every frame from the
// server carries a reading. The caller advances the best reading that it has received by its own
// monotonic time. This gives a lower bound on the server's clock, which the caller sends with each
// request. The server therefore never underestimates the age of a request. It overestimates the age
// by about the shortest delay from the server to the caller, which the response would also incur.
type clock struct {
	origin   time.Time
	isCaller bool
	// offset is the number of nanoseconds that a caller adds to its drift-adjusted elapsed time. It
	// is written only by the connection's reader goroutine.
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

// observe updates the caller's lower bound with a reading just received from the server.
func (c *clock) observe(micros uint64, now time.Time) {
	if offset := int64(time.Duration(micros)*time.Microsecond - c.elapsed(now)); offset > c.offset.Load() {
		c.offset.Store(offset)
	}
}

// sentAt returns the earliest time at which a request with the given clock reading could have been
// sent. The server calls it when it receives the request.
func (c *clock) sentAt(micros uint64, now time.Time) time.Time {
	if micros >= c.read(now) {
		return now
	}
	return c.origin.Add(time.Duration(micros) * time.Microsecond)
}
