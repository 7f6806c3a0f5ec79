package hint

import (
	"sync"
	"sync/atomic"
	"time"

	"starling/internal/backoff"
	"starling/ring"
	"starling/store/object"
)

// The backoff after a failed pass doubles from minBackoff up to maxBackoff.
const (
	minBackoff = 250 * time.Millisecond
	maxBackoff = 5 * time.Second
)

// maxDamaged limits the locations of unreadable hints that are tracked per target. They are tracked
// so that each is counted and logged only once.
const maxDamaged = 256

// target holds the delivery state for one node.
type target struct {
	results [numResults]atomic.Uint64 // number of deliveries, by result

	id ring.NodeID

	// window and damaged need no lock, because only the single running pass uses them.
	window  window
	damaged map[object.Ref]struct{}

	mu        sync.Mutex
	draining  bool
	delivered int64
	lastError string
	failures  int
	notBefore time.Time
}

func newTarget(id ring.NodeID, maxWindow int) *target {
	return &target{id: id, window: newWindow(maxWindow), damaged: make(map[object.Ref]struct{})}
}

// canStartPass reports whether no pass is running and any backoff has ended.
func (t *target) canStartPass(now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return !t.draining && !now.Before(t.notBefore)
}

func (t *target) start() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.draining = true
}

// finish ends a pass. A non-nil err means that the pass ended early or skipped all hints, and
// starts a backoff.
func (t *target) finish(now time.Time, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.draining = false
	if err != nil {
		t.lastError = err.Error()
		t.failures++
		t.notBefore = now.Add(backoff.Exponential{First: minBackoff, Max: maxBackoff}.Delay(t.failures))
	}
}

// recordSuccess records a successful delivery and resets the backoff. dropped is true if the hint
// was deleted.
func (t *target) recordSuccess(dropped bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if dropped {
		t.delivered++
	}

	t.lastError = ""
	t.failures = 0
	t.notBefore = time.Time{}
}

// resetBackoff allows the next pass to start immediately.
func (t *target) resetBackoff() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.failures = 0
	t.notBefore = time.Time{}
}

func (t *target) report(total object.HintTotals) Target {
	t.mu.Lock()
	defer t.mu.Unlock()

	state := Idle
	switch {
	case t.draining:
		state = Draining
	case total.Hints > 0:
		state = Waiting
	}

	return Target{
		Node:      t.id,
		Hints:     total.Hints,
		Bytes:     total.Bytes,
		State:     state,
		Delivered: t.delivered,
		LastError: t.lastError,
	}
}

// Thresholds of the window.
const (
	// firstWindow is the initial number of concurrent deliveries to a target.
	firstWindow = 2
	// A round of deliveries counts as slow if its mean latency exceeds both slowFactor times the
	// baseline and the baseline plus slowMargin. Smaller increases are normal disk jitter.
	slowFactor = 2
	slowMargin = 5 * time.Millisecond
	// baselinePeriod is the minimum time for which the lowest latency is kept as the baseline.
	baselinePeriod = 30 * time.Second
)

// window is the congestion window that limits concurrent deliveries to one target. Its size is
// adjusted once per round rather than after each response, because a single slow response does not
// indicate congestion. A round ends when the number of responses reaches the window size. The
// caller supplies the current time.
type window struct {
	size, max int
	// shrunkAt is when the window was last halved. Responses to earlier deliveries reflect the old
	// size and are ignored.
	shrunkAt time.Time
	// responses counts the responses in this round, and sum is their total latency.
	responses int
	sum       time.Duration
	// filled is true if a delivery had to wait for the window in this round.
	filled bool
	// lowest holds two latencies, one for the current baselinePeriod and one for the previous
	// period. Each is the lowest mean latency of any round in that period, or 0 if no round has
	// finished.
	lowest      [2]time.Duration
	periodBegan time.Time
}

func newWindow(limit int) window { return window{size: min(firstWindow, limit), max: limit} }

// onSuccess records the latency of a successful delivery.
func (w *window) onSuccess(now time.Time, elapsed time.Duration) {
	if now.Add(-elapsed).Before(w.shrunkAt) {
		return
	}

	w.responses++
	w.sum += elapsed
	if w.responses < w.size {
		return
	}

	mean, filled := w.sum/time.Duration(w.responses), w.filled
	w.newRound()
	switch lowest := w.updateBaseline(now, mean); {
	case mean > max(slowFactor*lowest, lowest+slowMargin):
		w.halve(now)
	case filled && w.size < w.max:
		w.size++
	}
}

// onOverload halves the window after the target rejected a delivery as overloaded. It returns false
// if the window is already at its minimum, in which case the caller must back off.
func (w *window) onOverload(now time.Time, elapsed time.Duration) bool {
	// A delivery that began before the last halving belongs to the larger window. If all deliveries
	// of that window are rejected, the window must still be halved only once.
	if now.Add(-elapsed).Before(w.shrunkAt) {
		return true
	}
	if w.size == 1 {
		return false
	}

	w.halve(now)
	return true
}

func (w *window) halve(now time.Time) {
	w.size = max(w.size/2, 1)
	w.shrunkAt = now
	w.newRound()
}

func (w *window) newRound() { w.responses, w.sum, w.filled = 0, 0, false }

// updateBaseline records the mean latency of a round, and returns the lowest recent mean.
func (w *window) updateBaseline(now time.Time, mean time.Duration) time.Duration {
	if now.Sub(w.periodBegan) > baselinePeriod {
		w.lowest = [2]time.Duration{mean, w.lowest[0]}
		w.periodBegan = now
	}

	w.lowest[0] = min(w.lowest[0], mean)
	if w.lowest[1] == 0 {
		return w.lowest[0]
	}
	return min(w.lowest[0], w.lowest[1])
}
