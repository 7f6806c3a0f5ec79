package antientropy

import (
	"context"
	"errors"
	"time"

	"starling/coordinator/pace"
)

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
	return pace.Rest(worked, pressure, busyShare, leastShare)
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
	bucket pace.Bucket
}

func newLimiter(most func() int64, pressure func() float64) *limiter {
	return &limiter{most: most, pressure: pressure, under: pace.RateUnder, turn: make(chan struct{}, 1)}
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
