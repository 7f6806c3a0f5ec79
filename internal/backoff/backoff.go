// Package backoff computes the delays between retries. It is pure, so that state machines can use
// it. Callers add jitter where many of them may retry at once, and wait with package sleep.
package backoff

import "time"

// Exponential is a delay that starts at First, and doubles with every failure up to Max.
type Exponential struct{ First, Max time.Duration }

// Delay returns the time to wait after a number of consecutive failures. It is First for one failure
// or fewer, and never exceeds Max.
func (e Exponential) Delay(failures int) time.Duration {
	delay := e.First
	for ; failures > 1 && 0 < delay && delay < e.Max; failures-- {
		delay *= 2
	}
	return min(delay, e.Max)
}
