package admit

import (
	"container/list"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// Requests and rows of up to smallBytes bypass admission control.
	smallBytes = 4 << 10
	// riseShift and fallShift set how quickly the moving average of the row size rises and falls.
	// It rises faster, because an underestimate admits requests that later fail, whereas an
	// overestimate only reduces concurrency briefly.
	riseShift, fallShift = 3, 5
)

// Options configures a [Controller]. All fields must be positive.
type Options struct {
	// Bytes is the hard limit on the total memory tracked by [Hold] values. The admission window is
	// at most half of it, which leaves room for requests that grow after they are admitted.
	Bytes int64
	// MinWindowBytes is the minimum size of the admission window, which limits the total bytes of
	// admitted requests.
	MinWindowBytes int64
	// MaxWaiters is the maximum number of queued requests, and MaxWait is the maximum time that a
	// request may be queued. MaxWait is the same for all protocols, because otherwise only the
	// requests with the longest timeouts would reach the front of a full queue.
	MaxWaiters int
	MaxWait    time.Duration
	// TargetLatency is the latency target for admitted requests. The admission window shrinks when
	// a request takes longer.
	TargetLatency time.Duration
}

// A Controller decides when requests are admitted. It is safe for concurrent use.
type Controller struct {
	opts                 Options
	minWindow, maxWindow int64
	meanRow              atomic.Int64 // bytes

	mu         sync.Mutex
	window     int64
	used       int64     // bytes reserved by tickets and holds
	held       int64     // bytes reserved by holds only
	waiters    list.List // of *waiter
	shrunkAt   time.Time
	admittedAt time.Time // when a request was last admitted
	queuedAt   time.Time // when a request last had to wait
}

type waiter struct {
	bytes    int64
	admitted chan struct{} // closed under Controller.mu
}

// New returns a Controller whose admission window starts at its maximum size.
func New(o Options) *Controller {
	return &Controller{
		opts:       o,
		minWindow:  min(o.MinWindowBytes, o.Bytes/2),
		maxWindow:  o.Bytes / 2,
		window:     o.Bytes / 2,
		admittedAt: time.Now(),
	}
}

// RowBytes estimates the size of n stored rows.
func (c *Controller) RowBytes(n int) int64 {
	if c == nil {
		return 0
	}
	return int64(n) * c.meanRow.Load()
}

// Parallelism returns the number of rows that one request should process concurrently, between 1
// and limit.
func (c *Controller) Parallelism(limit int) int {
	row := c.RowBytes(1)
	if row <= smallBytes {
		return limit
	}
	return int(min(max(c.Stats().WindowBytes/(2*row), 1), int64(limit)))
}

// observe updates the mean row size. Concurrent updates may be lost, which is acceptable for an
// estimate.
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

// admitWaiters admits queued requests in order until the window is full. The last request may
// exceed the window, because otherwise small requests could starve large ones. c.mu must be held.
func (c *Controller) admitWaiters() {
	for c.used < c.window && c.waiters.Len() > 0 {
		w := c.waiters.Remove(c.waiters.Front()).(*waiter)
		c.take(w.bytes)
		close(w.admitted)
	}
}

// take admits a request of n bytes. c.mu must be held.
func (c *Controller) take(n int64) { c.used, c.admittedAt = c.used+n, time.Now() }

// isStalled reports whether admission has stopped making progress even though memory is available.
// This happens during a write stall in the store. c.mu must be held.
func (c *Controller) isStalled() bool {
	return c.used < c.opts.Bytes && time.Since(c.admittedAt) >= c.opts.MaxWait/2
}

// adjustWindow grows or shrinks the admission window based on the latency of a finished request.
// c.mu must be held.
func (c *Controller) adjustWindow(bytes int64, admittedAt time.Time, elapsed time.Duration) {
	switch {
	case elapsed <= c.opts.TargetLatency:
		// Completing a full window of fast requests grows the window by a quarter of minWindow.
		share := min(float64(bytes)/float64(c.window), 1)
		c.window = min(c.window+1+int64(share*float64(c.minWindow)/4), c.maxWindow)
	// Requests admitted before the last shrink do not reflect the current window.
	case admittedAt.After(c.shrunkAt):
		c.window = max(c.window*2/3, c.minWindow)
		c.shrunkAt = time.Now()
	}
}

// isContended reports whether any request is queued or was queued recently.
func (c *Controller) isContended() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.waiters.Len() > 0 || time.Since(c.queuedAt) < c.opts.MaxWait
}

// A Hold tracks the memory used by the rows of one coordinator operation. It is safe for concurrent
// use, and must not be copied after first use.
type Hold struct {
	c     *Controller
	bytes atomic.Int64
}

// Hold returns an empty hold. The caller must release it.
func (c *Controller) Hold() Hold { return Hold{c: c} }

// TryAdd reserves size bytes for a row. It returns false if the memory limit has been reached, in
// which case the caller must discard the row.
func (h *Hold) TryAdd(size int) bool { return h.TryAddExcluding(size, 0) }

// TryAddExcluding is like TryAdd, but does not count ownBytes, which the same operation has already
// reserved, against the limit. An operation whose own rows reach the limit would otherwise fail on
// every retry.
func (h *Hold) TryAddExcluding(size int, ownBytes int64) bool {
	return h.add(int64(size), ownBytes, false)
}

// Bytes returns the number of bytes that h has reserved.
func (h *Hold) Bytes() int64 { return h.bytes.Load() }

// Add reserves size bytes even if that exceeds the memory limit. It is used for rows that cannot be
// discarded, such as those already written.
func (h *Hold) Add(size int) { h.add(int64(size), 0, true) }

func (h *Hold) add(size, ownBytes int64, force bool) bool {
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

	if c.held-ownBytes >= c.opts.Bytes && !force {
		return false
	}

	c.held += size
	c.used += size
	h.bytes.Add(size)
	return true
}

// Release releases all memory reserved by h. The Hold may be reused.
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
