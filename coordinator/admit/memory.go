package admit

import (
	"strings"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"
)

const (
	// Requests and rows of up to smallBytes do not count against the window.
	smallBytes = 4 << 10
	// riseShift and fallShift set how quickly the moving average of the row size rises and falls.
	// It rises faster, because an underestimate admits requests that later fail, whereas an
	// overestimate only reduces concurrency briefly.
	riseShift, fallShift = 3, 5
)

// meanSize is a moving average of bytes or rows. Concurrent updates may be lost, which is
// acceptable for an estimate.
type meanSize struct{ atomic.Int64 }

func (m *meanSize) observe(size int64) {
	switch mean := m.Load(); {
	case size > mean:
		m.Store(mean + (size-mean)>>riseShift)
	case size < mean:
		m.Store(mean - (mean-size)>>fallShift)
	}
}

// LimitsMemory reports whether large requests wait for the window, and holds are limited.
func (c *Controller) LimitsMemory() bool { return c != nil && c.opts.MinWindowBytes > 0 }

// RowBytes estimates the size of n stored rows of any bucket. It returns 0 without a memory limit.
func (c *Controller) RowBytes(n int) int64 {
	if c == nil {
		return 0
	}
	return int64(n) * c.meanRow.Load()
}

// BucketRowBytes estimates the size of n rows of a bucket, given its name or its stored name.
func (c *Controller) BucketRowBytes(bucket string, n int) int64 {
	if mean := c.meanRowOf(bucket).Load(); mean > 0 {
		return int64(n) * mean
	}
	return c.RowBytes(n)
}

// ObserveRow records that an operation has read or written a row of size bytes in a bucket.
func (c *Controller) ObserveRow(bucket string, size int) {
	if c != nil {
		c.meanRowOf(bucket).observe(int64(size))
	}
}

func (c *Controller) meanRowOf(bucket string) *meanSize {
	if end := strings.IndexAny(bucket, "~!"); end >= 0 { // the suffixes of a stored name
		bucket = bucket[:end]
	}
	return &c.bucketRows[xxhash.Sum64String(bucket)%uint64(len(c.bucketRows))]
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

// windowUsed returns the bytes of all tickets and holds. c.mu must be held.
func (c *Controller) windowUsed() int64 { return c.requests.root.used[windowBytes] + c.held }

// hasMemoryFor reports whether the window admits t. The last request may exceed the window, because
// otherwise small requests could starve large ones. c.mu must be held.
func (c *Controller) hasMemoryFor(t *Ticket) bool {
	n, used := t.need[windowBytes], c.windowUsed()
	if n == 0 || used < c.window {
		return true
	}

	// Holds belong to no tenant, so a lane that is alone could otherwise ignore them.
	isAlone := t.lane.used[entries] == c.requests.root.used[entries]
	isLight := !isAlone && t.lane.isWithinShare(windowBytes, n, c.window/reserveDivisor)
	return used < c.opts.Bytes && (isLight || t.isOnTrial || c.passesStall(t))
}

// passesStall reports whether t is a new read that may bypass the window, because stalled writes
// have filled it. Such reads pass one at a time. c.mu must be held.
func (c *Controller) passesStall(t *Ticket) bool {
	isNewRead := t.work.Kind == Read && t.work.Keys <= 1 && t.elem == nil
	return isNewRead && t.Bytes() > 0 && time.Since(c.windowTakenAt) >= c.opts.MaxWait/2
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
	if !c.LimitsMemory() {
		return true
	}

	c.meanRow.observe(size)
	if size <= smallBytes {
		return true
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	if c.held-ownBytes >= c.opts.Bytes && !force {
		return false
	}

	c.held += size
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
	c.admitQueued()
}

// Buffers accounts for the values that a front end holds for a request or a connection, against
// [Options.Bytes]. Its methods never wait. It is safe for concurrent use, and must not be copied
// after first use.
type Buffers struct {
	c *Controller
	// The remaining fields are guarded by c.mu. account is nil while bytes is 0.
	tenant  Tenant
	account *account
	bytes   int64
	// forfeited is the number of bytes that an eviction has freed before their Release.
	forfeited int64
}

// Buffers returns empty buffers. The caller must release all bytes that it reserves.
func (c *Controller) Buffers(t Tenant) Buffers { return Buffers{c: c, tenant: t} }

// SetTenant changes the tenant, with effect from the next time that b is empty.
func (b *Buffers) SetTenant(t Tenant) {
	b.c.mu.Lock()
	defer b.c.mu.Unlock()
	b.tenant = t
}

// Reserve reserves n bytes, and reports whether that many were available to the tenant.
func (b *Buffers) Reserve(n int64) bool { return b.reserve(n, b.c.opts.Bytes-n+1, true) }

// Overdraw is like Reserve, but succeeds as long as the limit has not been reached. A single
// response may be larger than the limit, and must still be served.
func (b *Buffers) Overdraw(n int64) bool { return b.reserve(n, b.c.opts.Bytes, true) }

// ReserveSpare is like Reserve for memory that a request can do without, such as the buffers of a
// Redis pipeline. It succeeds only while less than a quarter of the limit is in use, apart from
// backlogs.
func (b *Buffers) ReserveSpare(n int64) bool {
	return b.reserve(n, b.c.opts.Bytes/4, false)
}

// reserve reserves n bytes if fewer than threshold are in use, or if the tenant gets the reserve.
// If it may use the reserve, it may also evict slow clients.
func (b *Buffers) reserve(n, threshold int64, mayUseReserve bool) bool {
	c := b.c
	c.mu.Lock()
	defer c.mu.Unlock()

	if b.account == nil {
		b.account = c.buffers.open(b.tenant.User, b.tenant.Bucket)
	}

	// An overdraft can exhaust the reserve, but must not block the small values of other tenants.
	a, limit := b.account, c.opts.Bytes
	isSmall := b.bytes+n <= smallBytes && a.isWithinShare(bufferBytes, n, limit/reserveDivisor)
	fits := func() bool {
		used := c.buffers.root.used
		if !mayUseReserve {
			return used[bufferBytes]-used[backlogBytes] < threshold && used[bufferBytes]+n <= limit
		}
		return used[bufferBytes] < threshold || isSmall || c.buffers.fitsReserve(a, bufferBytes, n, limit)
	}

	ok := fits()
	if !ok && mayUseReserve && threshold > 0 {
		// Another goroutine may be waiting for the client of b, which must not be evicted here.
		b.account = nil
		ok = c.reclaim(claim{a, bufferBytes, n, limit}, fits)
		b.account = a
	}
	if !ok {
		n = 0
	}

	b.add(n)
	return ok
}

// Release releases n reserved bytes.
func (b *Buffers) Release(n int64) {
	if n == 0 {
		return
	}

	b.c.mu.Lock()
	defer b.c.mu.Unlock()

	forfeited := min(n, b.forfeited)
	b.forfeited -= forfeited
	if n > forfeited {
		b.add(forfeited - n)
	}
}

func (b *Buffers) add(n int64) {
	b.bytes += n
	b.account.add(bufferBytes, n)
	if b.bytes == 0 {
		b.c.buffers.close(b.account)
		b.account = nil
	}
}

// A Backlog accounts for input that a connection has received long before it can process it. Its
// bytes count against [Options.Bytes], but are never evicted. The backlogs of one user are
// therefore limited to half of that user's share, and leave a quarter of the limit to requests. A
// Backlog is not safe for concurrent use.
type Backlog struct {
	c       *Controller
	account *account // nil while bytes is 0
	bytes   int64
}

// Backlog returns an empty backlog. The caller must release all bytes that it reserves.
func (c *Controller) Backlog() Backlog { return Backlog{c: c} }

// Reserve reserves n bytes, and reports whether they were available. The user of the first
// reservation is charged until b is empty again.
func (b *Backlog) Reserve(user string, n int64) bool {
	c := b.c
	c.mu.Lock()
	defer c.mu.Unlock()

	if b.account == nil {
		b.account = c.buffers.open(user, "")
	}

	limit := c.opts.Bytes
	ok := b.account.parent.isWithinShare(backlogBytes, n, limit/2) &&
		c.buffers.root.used[bufferBytes]+n <= limit-limit/4
	if !ok {
		n = 0
	}

	b.add(n)
	return ok
}

// Release releases n reserved bytes.
func (b *Backlog) Release(n int64) {
	if n > 0 {
		b.c.mu.Lock()
		defer b.c.mu.Unlock()
		b.add(-n)
	}
}

func (b *Backlog) add(n int64) {
	b.bytes += n
	b.account.add(bufferBytes, n)
	b.account.add(backlogBytes, n)
	if b.bytes == 0 {
		b.c.buffers.close(b.account)
		b.account = nil
	}
}
