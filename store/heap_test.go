package store

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	"starling/internal/waittest"
)

// measureLiveHeap returns the size of the heap in bytes once it has stopped shrinking. The garbage
// of earlier tests can survive several collections, because of pools and of the finalizers that
// Pebble's assertions add.
func measureLiveHeap() int64 {
	const stableCollections = 8

	var m runtime.MemStats
	for stable := 0; stable < stableCollections; stable++ {
		previous := m.HeapAlloc

		runtime.GC()
		runtime.Gosched() // Let the finalizers run.
		runtime.ReadMemStats(&m)

		if m.HeapAlloc+256<<10 < previous {
			stable = 0
		}
	}

	return int64(m.HeapAlloc)
}

// Pebble's memory is on the heap only without cgo, so the runtime's measurement is the reference.
func TestHeapCacheBytesMatchesTheHeap(t *testing.T) {
	// The files must be on disk, because an in-memory file system would add to the heap.
	s := openFor(t, Options{Dir: t.TempDir(), Durability: None, MemtableBytes: 8 << 20})
	heapBefore := measureLiveHeap()
	cachedBefore := s.HeapCacheBytes()

	const keys = 6000
	value := strings.Repeat("v", 7000)
	for i := range keys {
		mustPut(t, s, testRef(0, key(i)), nil, value)

		// If several memtables wait for a flush, Pebble keeps references to them after it has
		// freed them, and its metrics omit them.
		waittest.Eventually(t, "the flush ends", func() bool { return s.engine.db.Metrics().Flush.NumInProgress == 0 })
	}

	// Fill the block cache.
	it, err := s.engine.db.NewIter(nil)
	if err != nil {
		t.Fatal(err)
	}
	for it.First(); it.Valid(); {
		it.Next()
	}
	if err := it.Close(); err != nil {
		t.Fatal(err)
	}

	waittest.NoError(t, "the caches explain the growth of the heap", func() error {
		heap := measureLiveHeap() - heapBefore
		cached := s.HeapCacheBytes() - cachedBefore
		if max(heap-cached, cached-heap) > heap/5+1<<20 {
			return fmt.Errorf("the heap grew by %d KiB, and the caches by %d KiB", heap>>10, cached>>10)
		}
		return nil
	}, waittest.Within(5*time.Second)) // Later, the idle store would shrink its memtables.

	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if got := s.HeapCacheBytes(); got != 0 {
		t.Errorf("a closed store reports %d bytes, want 0", got)
	}
}
