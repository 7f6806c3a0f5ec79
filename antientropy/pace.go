package antientropy

import (
	"context"
	"math"
	"runtime"
	"sync"
	"time"

	"starling/internal/sleep"
	"starling/internal/throttle"
)

// Limit is a rate in bytes per second that may be changed for a while: it is
// the one that was set at the start again when the while is over, and in the
// next run. Make it with [NewLimit]; it may be used by many goroutines.
type Limit struct {
	setting int64

	mu    sync.Mutex // guards what follows
	rate  int64
	until time.Time // zero: the setting is in force
}

// NewLimit makes a limit of so many bytes per second, above 0.
func NewLimit(setting int64) *Limit { return &Limit{setting: setting} }

// Setting is the rate of the start.
func (l *Limit) Setting() int64 { return l.setting }

// Change has the limit be another rate until a time; 0 lets nothing through.
func (l *Limit) Change(bytesPerSecond int64, until time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.rate, l.until = max(bytesPerSecond, 0), until
}

// Reset goes back to the setting.
func (l *Limit) Reset() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.rate, l.until = 0, time.Time{}
}

// Now is the rate in force, and until when it was changed; the zero time is
// that of the setting.
func (l *Limit) Now() (bytesPerSecond int64, until time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.until.IsZero() || !time.Now().Before(l.until) {
		return l.setting, time.Time{}
	}
	return l.rate, l.until
}

// Rate is the rate in force, bytes per second; 0 lets nothing through.
func (l *Limit) Rate() int64 {
	rate, _ := l.Now()
	return rate
}

// exchangeClass is the share of the time that an exchange may work.
var exchangeClass = throttle.Class{Busy: 0.125, Floor: 0.01}

// pageBytes returns the size of a page, up to limit. A page is no larger than l allows in one
// second, so that a round does not overrun its time.
func pageBytes(l *throttle.Limiter, limit int) int {
	return max(min(limit, int(l.Rate())), MinPageBytes)
}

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
	return throttle.Class{Busy: streamShare(transferShare, streams), Floor: streamShare(leastTransferShare, streams)}.Rest(worked, pressure)
}

// reclaimRest is the same for one of so many old copies that are compared at once.
func reclaimRest(worked time.Duration, pressure float64, streams int) time.Duration {
	return throttle.Class{Busy: streamShare(reclaimShare, streams), Floor: streamShare(leastReclaimShare, streams)}.Rest(worked, pressure)
}

// sendClass is the share of its rate at which an owner sends pages. It limits bytes and objects
// rather than the owner's own work, because the receiver does several times that work, and may
// share a machine or disks with the owner.
var sendClass = throttle.Class{Busy: sendShare, Floor: leastSendShare}

// pageCost returns the bytes that a page is charged against an owner's rate limit.
func pageCost(bytes, objects int) int { return bytes + objects*objectCost/runtime.GOMAXPROCS(0) }

// maxPageCost returns the largest pageCost of the next page. An idle owner has no limit. While
// transfers are paused, a page holds one object.
func (s *Server) maxPageCost() int {
	if !s.limiter.Paused() && s.pressure() <= 0 {
		return math.MaxInt
	}
	return int(s.limiter.Rate() / pagesPerSecond)
}

// delayPage waits until the rate allows a page, but at most maxSendWait. An idle owner does not wait.
// It returns the error of ctx.
func (s *Server) delayPage(ctx context.Context, cost int) error {
	if s.limiter.Paused() {
		return sleep.For(ctx, maxSendWait)
	}
	if s.pressure() > 0 {
		bounded, cancel := context.WithTimeout(ctx, maxSendWait)
		defer cancel()
		_ = s.limiter.Wait(bounded, cost) // After maxSendWait the page is sent anyway.
	}
	return ctx.Err()
}
