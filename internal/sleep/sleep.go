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

// Wake signals the goroutine that receives from c, and never blocks. c must have a buffer of size
// 1, so that a signal is kept while the receiver is busy. Further signals are merged with that
// signal.
func Wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
