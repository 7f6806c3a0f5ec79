package memory

import (
	"runtime"
	"runtime/metrics"
	"sync"
	"time"
)

// IdleCollector forces garbage collections in a process that holds a lot of memory but allocates
// slowly. Without it, the runtime would let the garbage grow to the size of the live heap and
// stacks. The zero value is ready to use, and it is safe for concurrent use.
type IdleCollector struct {
	mu      sync.Mutex
	checked time.Time
	cycles  uint64 // the number of collections that had finished at the time checked
}

// CollectAfter runs a garbage collection if there has been none for d. It does nothing in a busy
// process, which collects more often by itself. It is cheap, and is meant to be called frequently.
func (c *IdleCollector) CollectAfter(d time.Duration) {
	if !c.mu.TryLock() { // Only one caller waits for a collection.
		return
	}
	defer c.mu.Unlock()

	if time.Since(c.checked) < d {
		return
	}
	if !c.checked.IsZero() && countCollections() == c.cycles {
		runtime.GC()
	}
	c.checked = time.Now()
	c.cycles = countCollections()
}

func countCollections() uint64 {
	sample := []metrics.Sample{{Name: "/gc/cycles/total:gc-cycles"}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}
