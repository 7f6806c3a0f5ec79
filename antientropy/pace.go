package antientropy

import (
	"context"
	"errors"
	"math"
	"runtime"
	"sync"
	"time"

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

const (
	// maxWait is how long bytes are waited for before the pressure is looked
	// at again.
	maxWait = 250 * time.Millisecond
	// busyShare is the share of the time that an exchange may be at work while
	// there are requests of clients, and leastShare that at the highest pressure.
	busyShare, leastShare = 0.125, 0.01
)

// restAfter is how long an exchange pauses after work that took so long, so that
// the work keeps to its share of the time.
func restAfter(worked time.Duration, pressure float64) time.Duration {
	return throttle.Rest(worked, pressure, busyShare, leastShare)
}

// errPaceZero: an administrator lets nothing through for now.
var errPaceZero = errors.New("antientropy: transfers are held")

// limiter limits the bytes per second of one kind of background work. Callers are served
// in the order in which they arrive.
type limiter struct {
	most     func() int64 // bytes per second; 0: held
	pressure func() float64
	// under is how the rate falls under pressure.
	under func(pressure float64, most int64) float64

	turn   chan struct{} // held by the caller that is served next; guards bucket
	bucket throttle.Bucket
}

func newLimiter(most func() int64, pressure func() float64) *limiter {
	return &limiter{most: most, pressure: pressure, under: throttle.RateUnder, turn: make(chan struct{}, 1)}
}

func (l *limiter) rate() float64 { return l.under(l.pressure(), l.most()) }

// held reports whether nothing is to be shipped for now.
func (l *limiter) held() bool { return l.most() <= 0 }

// pageBytes is the size of a page, up to most: what may be shipped in a second, so that
// turns end in time.
func (l *limiter) pageBytes(most int) int {
	return max(min(most, int(l.rate())), MinPageBytes)
}

// pay waits until the rate allows that many more bytes. It fails with the error of ctx,
// or with errPaceZero if the rate is or becomes 0.
func (l *limiter) pay(ctx context.Context, bytes int) error {
	select {
	case l.turn <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	defer func() { <-l.turn }()
	for {
		r := l.rate()
		if r <= 0 {
			return errPaceZero
		}
		wait := l.bucket.Take(time.Now(), int64(bytes), r)
		if wait == 0 {
			return ctx.Err()
		}
		if err := sleep(ctx, min(wait, maxWait)); err != nil {
			return err
		}
	}
}

// sleep waits, at most until ctx ends; then it returns the error of ctx.
func sleep(ctx context.Context, d time.Duration) error {
	if d <= 0 {
		return ctx.Err()
	}
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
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
	return throttle.Rest(worked, pressure, streamShare(transferShare, streams), streamShare(leastTransferShare, streams))
}

// reclaimRest is the same for one of so many old copies that are compared at once.
func reclaimRest(worked time.Duration, pressure float64, streams int) time.Duration {
	return throttle.Rest(worked, pressure, streamShare(reclaimShare, streams), streamShare(leastReclaimShare, streams))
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
	f := throttle.Yielding(pressure)
	return float64(most) * max(sendShare*f*f, leastSendShare)
}
