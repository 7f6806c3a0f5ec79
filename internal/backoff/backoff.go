// Package backoff computes the delays between retries. It does not read the clock or sleep, so
// deterministic state machines can use it. Callers wait with package sleep, and add jitter if many
// of them may retry at once.
package backoff

import "time"

// Exponential is a delay that starts at First, and doubles with every failure up to Max.
type Exponential struct{ First, Max time.Duration }

// Delay returns the time to wait after a number of consecutive failures. It is First for one
// failure or fewer, and never exceeds Max.
func (e Exponential) Delay(failures int) time.Duration {
	delay := e.First
	for ; failures > 1 && 0 < delay && delay < e.Max; failures-- {
		delay *= 2
	}
	return min(delay, e.Max)
}
