package antientropy

import (
	"context"
	"math"
	"runtime"
	"time"

	"starling/coordinator/pace"
)

const (
	// fullPressure is the highest pressure that transfers know: there the rate is
	// a tenth of what was set. A cluster may be grown because it is busy, and has
	// to get there.
	fullPressure = 0.8418
	// transferShare is the part of all processors that the streams together may
	// work while there are requests of clients, and leastTransferShare that at the
	// highest pressure.
	transferShare, leastTransferShare = 0.12, 0.024
	// reclaimShare and leastReclaimShare are the same for comparing old copies.
	reclaimShare, leastReclaimShare = 0.03, 0.006
	// sendShare is the part of its rate at which an owner sends while it has
	// requests of clients, and leastSendShare that at the highest pressure.
	sendShare, leastSendShare = 0.125, 0.1
	// objectCost is what an object counts for besides its bytes, on one processor:
	// to merge a small one is work for indexes and logs, not for the network.
	objectCost = 24 << 10
	// pagesPerSecond is how many pages an owner sends in a second, while it has
	// requests, at least: they become as small as that asks for.
	pagesPerSecond = 16
	// maxSendWait bounds the wait for one page, far below the time of a call.
	maxSendWait = 2 * time.Second
)

// BusyRate estimates how many bytes an owner that has clients sends in a second at
// a pace, where an object has so many bytes on average; see [ServerOptions]. One
// that is filled while it has clients takes about as much.
func BusyRate(bytesPerSecond int64, objectBytes float64) int64 {
	counts := objectBytes + float64(objectCost)/float64(runtime.GOMAXPROCS(0))
	return int64(float64(bytesPerSecond) * sendShare * objectBytes / counts)
}

// transferPressure is the pressure as transfers see it; nil is always idle.
func transferPressure(pressure func() float64) func() float64 {
	if pressure == nil {
		return func() float64 { return 0 }
	}
	return func() float64 { return min(pressure(), fullPressure) }
}

// streamShare is the part of the time that one of so many streams may be at
// work, where all of them have a part of the processors.
func streamShare(part float64, streams int) float64 {
	return min(part*float64(runtime.GOMAXPROCS(0))/float64(streams), 1)
}

// transferRest is how long one of so many streams pauses after work that took so
// long. A node without requests does not pause.
func transferRest(worked time.Duration, pressure float64, streams int) time.Duration {
	return pace.Rest(worked, pressure, streamShare(transferShare, streams), streamShare(leastTransferShare, streams))
}

// reclaimRest is the same for one of so many old copies that are compared at once.
func reclaimRest(worked time.Duration, pressure float64, streams int) time.Duration {
	return pace.Rest(worked, pressure, streamShare(reclaimShare, streams), streamShare(leastReclaimShare, streams))
}

// sendLimiter is the pace of an owner that sends. What it takes to read a page is the
// least of it: whoever gets the page does several times that work, and may
// share a machine, or the disks, with the owner. So it is bytes and objects that are
// counted, not the owner's own work.
type sendLimiter struct{ *limiter }

func newSendLimiter(most func() int64, pressure func() float64) *sendLimiter {
	l := newLimiter(most, pressure)
	l.under = sendRate
	return &sendLimiter{l}
}

// of is what a page of some objects counts for.
func (t *sendLimiter) of(bytes, objects int) int {
	return bytes + objects*objectCost/runtime.GOMAXPROCS(0)
}

// limit is what a page may count for. An owner without requests has no limit;
// one that is held gives an object at a time.
func (t *sendLimiter) limit() int {
	if t.most() > 0 && t.pressure() <= 0 {
		return math.MaxInt
	}
	return int(t.rate() / pagesPerSecond)
}

// pay waits until the rate allows what a page counts for, at most [maxSendWait].
// An owner without requests does not wait, one that is held waits as long as
// it may. Its error is that of ctx.
func (t *sendLimiter) pay(ctx context.Context, amount int) error {
	if t.held() {
		return sleep(ctx, maxSendWait)
	}
	if t.pressure() <= 0 {
		return ctx.Err()
	}
	bounded, cancel := context.WithTimeout(ctx, maxSendWait)
	defer cancel()
	_ = t.limiter.pay(bounded, amount) // after maxSendWait the page is sent anyway
	return ctx.Err()
}

// sendRate is the rate of an owner that has requests, in bytes per second.
func sendRate(pressure float64, most int64) float64 {
	f := pace.Yielding(pressure)
	return float64(most) * max(sendShare*f*f, leastSendShare)
}
