// Package waittest lets a test wait for a condition that depends on another goroutine or process.
// It polls using package time, so it waits in virtual time inside a synctest bubble.
package waittest

import (
	"errors"
	"fmt"
	"testing"
	"time"
)

// An Option changes how [Eventually] and [NoError] wait.
type Option func(*options)

type options struct {
	timeout  time.Duration
	interval time.Duration
	reason   func() string
}

// Within sets the timeout. The default is one minute.
func Within(timeout time.Duration) Option { return func(o *options) { o.timeout = timeout } }

// Every sets a fixed interval between checks. By default the interval grows with the time waited,
// so that a short wait ends promptly and a long wait takes little CPU time from the code under
// test.
func Every(interval time.Duration) Option { return func(o *options) { o.interval = interval } }

// Reason adds the result of describe to the failure message. It is called once, after the last
// check.
func Reason(describe func() string) Option { return func(o *options) { o.reason = describe } }

// Eventually polls condition until it returns true, and calls t.Fatal if the timeout expires first.
// description describes the condition in the failure message. condition runs on the caller's
// goroutine.
func Eventually(t testing.TB, description string, condition func() bool, opts ...Option) {
	t.Helper()
	NoError(t, description, func() error {
		if !condition() {
			return errFalse
		}
		return nil
	}, opts...)
}

var errFalse = errors.New("the condition is false")

// NoError is like [Eventually], but polls check until it returns nil. The failure message includes
// the last error.
func NoError(t testing.TB, description string, check func() error, opts ...Option) {
	t.Helper()
	o := options{timeout: time.Minute}
	for _, set := range opts {
		set(&o)
	}

	start := time.Now()
	for err := check(); err != nil; err = check() {
		waited := time.Since(start)
		if waited >= o.timeout {
			if o.reason != nil {
				err = fmt.Errorf("%w\n%s", err, o.reason())
			}
			t.Fatalf("timed out after %v waiting for %q: %v", o.timeout, description, err)
		}
		time.Sleep(min(o.pause(waited), o.timeout-waited))
	}
}

// pause returns the time until the next check.
func (o options) pause(waited time.Duration) time.Duration {
	if o.interval > 0 {
		return o.interval
	}
	return max(min(waited/8, o.timeout/120), 2*time.Millisecond)
}
