package throttle

import (
	"context"
	"errors"
	"time"
)

const (
	// Burst is the maximum idle time for which a [Limiter] accumulates tokens.
	Burst = 100 * time.Millisecond
	// RecheckInterval is the interval at which a waiting caller rereads the limit and the pressure.
	RecheckInterval = 250 * time.Millisecond
)

// ErrPaused is returned while the limit is zero.
var ErrPaused = errors.New("paused by an administrator")

// A Limiter limits the bytes per second of one job. It is safe for concurrent use.
type Limiter struct {
	class    Class
	limit    func() int64
	pressure func() float64

	lock   chan struct{} // a FIFO mutex that protects bucket
	bucket bucket
}

// NewLimiter returns a limiter for work of the given class. limit returns the rate without pressure
// in bytes per second, or 0 to pause the work. limit and pressure are called on every use.
func NewLimiter(class Class, limit func() int64, pressure func() float64) *Limiter {
	return &Limiter{class: class, limit: limit, pressure: pressure, lock: make(chan struct{}, 1)}
}

// Fixed returns a limit for [NewLimiter] that never changes.
func Fixed(bytesPerSecond int64) func() int64 { return func() int64 { return bytesPerSecond } }

// Rate returns the current rate in bytes per second.
func (l *Limiter) Rate() float64 { return l.class.Rate(l.pressure(), l.limit()) }

// Paused reports whether the limit is zero.
func (l *Limiter) Paused() bool { return l.limit() <= 0 }

// Wait blocks until the rate allows one more message, and then charges its size in bytes. A message
// of any size is admitted. Wait returns the error of ctx, or [ErrPaused] if the limit is or becomes
// zero.
func (l *Limiter) Wait(ctx context.Context, bytes int) error {
	return WaitWithEvents[struct{}](ctx, l, bytes, nil, nil)
}

// WaitWithEvents is like [Limiter.Wait] for a caller that must keep handling events. It passes each
// event to handle, and returns handle's error if there is one.
func WaitWithEvents[E any](ctx context.Context, l *Limiter, bytes int, events <-chan E, handle func(E) error) error {
	lock := l.lock
	due := (<-chan time.Time)(nil)
	defer func() {
		if lock == nil {
			<-l.lock
		}
	}()

	for {
		select {
		case lock <- struct{}{}:
			lock = nil
		case <-due:
		case e := <-events:
			if err := handle(e); err != nil {
				return err
			}
			continue
		case <-ctx.Done():
			return ctx.Err()
		}

		rate := l.Rate()
		if rate <= 0 {
			return ErrPaused
		}

		wait := l.bucket.take(time.Now(), int64(bytes), rate)
		if wait == 0 {
			return ctx.Err()
		}
		due = time.After(min(wait, RecheckInterval))
	}
}

// bucket is a token bucket whose balance may go negative, so that it can admit a message of any
// size.
type bucket struct {
	bytes float64
	at    time.Time
}

// take deducts bytes from the bucket and returns 0. If the balance is negative, it deducts nothing
// and returns the time until the balance reaches zero.
func (b *bucket) take(now time.Time, bytes int64, rate float64) time.Duration {
	if elapsed := now.Sub(b.at); elapsed > 0 {
		b.bytes = min(b.bytes+elapsed.Seconds()*rate, Burst.Seconds()*rate)
		b.at = now
	}
	if b.bytes < 0 {
		return time.Duration(-b.bytes/rate*float64(time.Second)) + time.Nanosecond
	}

	b.bytes -= float64(bytes)
	return 0
}
