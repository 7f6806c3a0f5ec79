package memory

import (
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// runtimePercent is the percentage of the memory limit that the Go runtime may use. The rest is
	// reserved for the executable, socket buffers and dirty pages, which also count towards a
	// control group's limit.
	runtimePercent = 80
	// lowPercent is the percentage of the runtime's limit that live objects and stacks may use
	// before memory is considered low. Above it, the garbage collector would run almost
	// continuously.
	lowPercent = 75
	// sampleInterval is how long a sample of the heap is reused.
	sampleInterval = time.Millisecond
	// collectInterval is the interval between forced garbage collections while memory is low. A
	// node that rejects all requests allocates too little to trigger a collection, so it would
	// otherwise never detect that memory has been freed.
	collectInterval = 50 * time.Millisecond
)

// A Guard reports whether the process is short of memory. It is safe for concurrent use.
type Guard struct {
	// RuntimeLimit is the soft limit of the Go runtime, in bytes.
	RuntimeLimit int64

	threshold uint64 // bytes in use above which memory is low
	started   time.Time
	sampledAt atomic.Int64 // as a time.Duration since started
	low       atomic.Bool

	mu          sync.Mutex
	samples     []metrics.Sample
	collectedAt time.Time
	collecting  atomic.Bool
}

// Limit configures the process for a hard memory limit of the given number of bytes, which must be
// positive. It sets the soft limit of the Go runtime, unless GOMEMLIMIT is lower, and disables huge
// pages.
func Limit(bytes int64) *Guard {
	soft := min(bytes/100*runtimePercent, debug.SetMemoryLimit(-1))
	debug.SetMemoryLimit(soft)
	disableHugePages()
	return newGuard(bytes/100*runtimePercent, soft)
}

func newGuard(budget, soft int64) *Guard {
	return &Guard{
		RuntimeLimit: soft,
		threshold:    uint64(budget / 100 * lowPercent),
		started:      time.Now(),
		samples:      []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/scan/stack:bytes"}},
	}
}

// Low reports whether the node should stop taking on work that needs memory. It does not block, and
// is cheap enough to call for every request.
func (g *Guard) Low() bool {
	now := time.Since(g.started)
	if now-time.Duration(g.sampledAt.Load()) >= sampleInterval && g.mu.TryLock() {
		defer g.mu.Unlock()
		g.sampledAt.Store(int64(now))
		g.sample()
	}
	return g.low.Load()
}

func (g *Guard) sample() {
	metrics.Read(g.samples)
	low := g.samples[0].Value.Uint64()+g.samples[1].Value.Uint64() > g.threshold
	g.low.Store(low)

	if low && time.Since(g.collectedAt) >= collectInterval && g.collecting.CompareAndSwap(false, true) {
		g.collectedAt = time.Now()
		// Nothing waits for this goroutine, because it holds no resources and exits after the
		// collection.
		go func() {
			defer g.collecting.Store(false)
			runtime.GC()
		}()
	}
}
