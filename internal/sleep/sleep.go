// Package sleep provides sleeps that can be interrupted by a context or by another goroutine.
package sleep

import (
	"context"
	"time"
)

// For sleeps for d or until ctx is done. It returns ctx.Err().
func For(ctx context.Context, d time.Duration) error { return OrWake(ctx, d, nil) }

// OrWake is like [For], but also returns when it can receive from wake, which may be nil.
func OrWake(ctx context.Context, d time.Duration, wake <-chan struct{}) error {
	if d <= 0 {
		return ctx.Err()
	}

	timer := time.NewTimer(d)
	defer timer.Stop()

	select {
	case <-timer.C:
	case <-wake:
	case <-ctx.Done():
	}
	return ctx.Err()
}

// Ticks yields once in every period until ctx is done. Like a [time.Ticker], it first waits for one
// period, and drops ticks while the loop's body is slow.
func Ticks(ctx context.Context, period time.Duration) func(yield func() bool) {
	return func(yield func() bool) {
		ticker := time.NewTicker(period)
		defer ticker.Stop()

		for {
			select {
			case <-ctx.Done():
				return
			case <-ticker.C:
			}
			if !yield() {
				return
			}
		}
	}
}

// Wake signals the goroutine that receives from c, and never blocks. c must have a buffer of size
// 1, so that a signal is kept while the receiver is busy. Further signals are merged with that
// signal.
func Wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
