package admit

import (
	"container/list"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// smallBytes is the size up to which requests and rows are not counted.
	smallBytes = 4 << 10
	// The mean row size rises within a few rows and falls more slowly, because an estimate that is
	// too low wastes work, while one that is too high only shortens the window for a moment.
	riseShift, fallShift = 3, 5
)

// Options configures a [Controller]. All fields must be positive.
type Options struct {
	// Bytes is the hard limit of all holds together. The window is at most half of it, which leaves
	// room for requests that grow after they were admitted.
	Bytes int64
	// MinWindowBytes is the size below which the window does not shrink.
	MinWindowBytes int64
	// MaxWaiters bounds the queue, and MaxWait the time that a request spends in it. MaxWait is the
	// same for all protocols: otherwise only the requests with the longest timeouts would reach the
	// front of a full queue.
	MaxWaiters int
	MaxWait    time.Duration
	// TargetLatency is the service time above which a request shrinks the window.
	TargetLatency time.Duration
}

// A Controller decides when requests are admitted. It is safe for concurrent use.
type Controller struct {
	opts                 Options
	minWindow, maxWindow int64
	meanRow              atomic.Int64 // bytes

	mu         sync.Mutex
	window     int64
	used       int64     // by tickets and holds
	held       int64     // by holds only
	waiters    list.List // of *waiter
	shrunkAt   time.Time
	admittedAt time.Time // when a request was last admitted
	queuedAt   time.Time // when a request last had to wait
}

type waiter struct {
	bytes    int64
	admitted chan struct{} // closed under Controller.mu
}

// New returns a controller whose window is fully open.
func New(o Options) *Controller {
	return &Controller{opts: o, minWindow: min(o.MinWindowBytes, o.Bytes/2), maxWindow: o.Bytes / 2, window: o.Bytes / 2, admittedAt: time.Now()}
}

// RowBytes estimates the size of n stored rows.
func (c *Controller) RowBytes(n int) int64 {
	if c == nil {
		return 0
	}
	return int64(n) * c.meanRow.Load()
}

// Parallelism returns how many rows one request should work on at once, from 1 to limit.
func (c *Controller) Parallelism(limit int) int {
	row := c.RowBytes(1)
	if row <= smallBytes {
		return limit
	}
	return int(min(max(c.Stats().WindowBytes/(2*row), 1), int64(limit)))
}

// observe updates the mean row size. A concurrent update may be lost, which an estimate can afford.
func (c *Controller) observe(size int64) {
	mean := c.meanRow.Load()
	switch {
	case size > mean:
		c.meanRow.Store(mean + (size-mean)>>riseShift)
	case size < mean:
		c.meanRow.Store(mean - (mean-size)>>fallShift)
	}
}

// Stats is a snapshot of a [Controller].
type Stats struct {
	WindowBytes, UsedBytes int64
	Waiters                int
}

// Stats returns the current state, which is zero for a nil controller.
func (c *Controller) Stats() Stats {
	if c == nil {
		return Stats{}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return Stats{WindowBytes: c.window, UsedBytes: c.used, Waiters: c.waiters.Len()}
}

// admitWaiters admits requests from the front of the queue. The last one may overdraw the window,
// or large requests would starve behind small ones. c.mu must be held.
func (c *Controller) admitWaiters() {
	for c.used < c.window && c.waiters.Len() > 0 {
		w := c.waiters.Remove(c.waiters.Front()).(*waiter)
		c.take(w.bytes)
		close(w.admitted)
	}
}

// take admits a request of n bytes. c.mu must be held.
func (c *Controller) take(n int64) { c.used, c.admittedAt = c.used+n, time.Now() }

// isStalled reports whether no request has been admitted for a while although there is memory for
// more, as happens while the store delays writes. c.mu must be held.
func (c *Controller) isStalled() bool {
	return c.used < c.opts.Bytes && time.Since(c.admittedAt) >= c.opts.MaxWait/2
}

// adjustWindow accounts for a finished request. c.mu must be held.
func (c *Controller) adjustWindow(bytes int64, admittedAt time.Time, took time.Duration) {
	switch {
	case took <= c.opts.TargetLatency:
		// Completing a full window of fast requests grows the window by a quarter of minWindow.
		share := min(float64(bytes)/float64(c.window), 1)
		c.window = min(c.window+1+int64(share*float64(c.minWindow)/4), c.maxWindow)
	// Requests admitted before the last shrink do not reflect the current window.
	case admittedAt.After(c.shrunkAt):
		c.window, c.shrunkAt = max(c.window*2/3, c.minWindow), time.Now()
	}
}

// isContended reports whether requests are waiting, or did so a moment ago.
func (c *Controller) isContended() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.waiters.Len() > 0 || time.Since(c.queuedAt) < c.opts.MaxWait
}

// A Hold counts the rows that one operation of the coordinator has in memory. It is safe for
// concurrent use, and must not be copied after its first use.
type Hold struct {
	c     *Controller
	bytes atomic.Int64
}

// Hold returns an empty hold. The caller must release it.
func (c *Controller) Hold() Hold { return Hold{c: c} }

// TryAdd counts a row, unless the holds have reached their limit. The caller must then drop the row.
func (h *Hold) TryAdd(size int) bool { return h.add(int64(size), false) }

// Add counts a row that cannot be dropped, for example because it has been written.
func (h *Hold) Add(size int) { h.add(int64(size), true) }

func (h *Hold) add(size int64, force bool) bool {
	c := h.c
	if c == nil {
		return true
	}
	c.observe(size)
	if size <= smallBytes {
		return true
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.held >= c.opts.Bytes && !force {
		return false
	}
	c.held += size
	c.used += size
	h.bytes.Add(size)
	return true
}

// Release stops counting all rows of the hold. The hold may be used again.
func (h *Hold) Release() {
	if h.bytes.Load() == 0 {
		return
	}
	c := h.c
	c.mu.Lock()
	defer c.mu.Unlock()
	n := h.bytes.Swap(0)
	c.held -= n
	c.used -= n
	c.admitWaiters()
}
