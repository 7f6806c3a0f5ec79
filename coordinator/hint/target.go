package hint

import (
	"sync"
	"sync/atomic"
	"time"

	"starling/internal/backoff"
	"starling/ring"
	"starling/store/object"
)

// The pause after a failure: it doubles from the first to the last.
const (
	firstPause = 250 * time.Millisecond
	lastPause  = 5 * time.Second
)

// maxDamaged bounds how many places with damaged hints are remembered for a
// target, so that each is counted and logged once.
const maxDamaged = 256

// target is what is known of one node that has hints here.
type target struct {
	results [numResults]atomic.Uint64 // of deliveries

	id ring.NodeID

	// window and damaged belong to the pass, of which there is one at a time.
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

// rested says whether a pass may begin: none is running and no pause.
func (t *target) rested(now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return !t.draining && !now.Before(t.notBefore)
}

func (t *target) start() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.draining = true
}

// finish ends a pass. err is why it did not get to its end, or got nothing
// done; nil otherwise.
func (t *target) finish(now time.Time, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.draining = false
	if err != nil {
		t.lastError = err.Error()
		t.failures++
		t.notBefore = now.Add(backoff.Exponential{First: firstPause, Max: lastPause}.Delay(t.failures))
	}
}

// succeeded counts a delivery; dropped tells whether its hint is gone.
func (t *target) succeeded(dropped bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if dropped {
		t.delivered++
	}
	t.lastError, t.failures, t.notBefore = "", 0, time.Time{}
}

// forgive forgets the pause.
func (t *target) forgive() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.failures, t.notBefore = 0, time.Time{}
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
		Node: t.id, Hints: total.Hints, Bytes: total.Bytes,
		State: state, Delivered: t.delivered, LastError: t.lastError,
	}
}

// Thresholds of the window.
const (
	// firstWindow is the number of deliveries that a target starts with.
	firstWindow = 2
	// slowFactor times the lowest latency is slow, if it is above that by
	// slowMargin too: below that, the disk's jitter is larger than the signal.
	slowFactor = 2
	slowMargin = 5 * time.Millisecond
	// lowestFor is how long at least the lowest latency is remembered.
	lowestFor = 30 * time.Second
)

// window decides how many deliveries to one target may be under way. It is
// pure: latencies and times go in. A round is as many answers as the window
// is wide; rounds, not answers, are judged, for any one answer may be slow.
type window struct {
	size, max int
	// shrunk is when the window was last halved. Answers to what was sent
	// before speak of the old width and are not counted.
	shrunk time.Time
	// answers of the round, and the sum of their latencies.
	answers int
	sum     time.Duration
	// filled: in this round, deliveries had to wait for the window.
	filled bool
	// lowest are the lowest means of a round, of this period and of the one
	// before; 0 for none.
	lowest      [2]time.Duration
	periodBegan time.Time
}

func newWindow(most int) window { return window{size: min(firstWindow, most), max: most} }

// answered learns how long a delivery took that succeeded.
func (w *window) answered(now time.Time, took time.Duration) {
	if now.Add(-took).Before(w.shrunk) {
		return
	}
	w.answers++
	w.sum += took
	if w.answers < w.size {
		return
	}
	mean, filled := w.sum/time.Duration(w.answers), w.filled
	w.newRound()
	switch lowest := w.lowestOf(now, mean); {
	case mean > max(slowFactor*lowest, lowest+slowMargin):
		w.halve(now)
	case filled && w.size < w.max:
		w.size++
	}
}

// refused learns of a refusal for overload, after that time. It reports whether
// the window gave way; if it cannot, the target is to be left alone for a while.
func (w *window) refused(now time.Time, took time.Duration) bool {
	if now.Add(-took).Before(w.shrunk) {
		return true
	}
	if w.size == 1 {
		return false
	}
	w.halve(now)
	return true
}

func (w *window) halve(now time.Time) {
	w.size, w.shrunk = max(w.size/2, 1), now
	w.newRound()
}

func (w *window) newRound() { w.answers, w.sum, w.filled = 0, 0, false }

// lowestOf takes a mean in, and is the lowest of late.
func (w *window) lowestOf(now time.Time, mean time.Duration) time.Duration {
	if now.Sub(w.periodBegan) > lowestFor {
		w.lowest = [2]time.Duration{mean, w.lowest[0]}
		w.periodBegan = now
	}
	w.lowest[0] = min(w.lowest[0], mean)
	if w.lowest[1] == 0 {
		return w.lowest[0]
	}
	return min(w.lowest[0], w.lowest[1])
}
