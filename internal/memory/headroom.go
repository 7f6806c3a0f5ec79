package memory

import (
	"context"
	"os"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"starling/internal/sleep"
)

const (
	// defaultGCPercent is the runtime's default, which lets the heap grow to twice its live size.
	defaultGCPercent = 100
	// minGCPercent bounds the cost of collecting a heap that consists almost entirely of caches,
	// because the collector must still mark each cached block and row.
	minGCPercent = 20
	// gcPercentStep is the granularity of the percentage. Each change stops the world, so the
	// percentage should not follow every fluctuation of the heap.
	gcPercentStep = 5
	// headroomInterval is the interval between adjustments of the headroom.
	headroomInterval = time.Second
	// minHeadroom bounds the frequency of collections, each of which has a fixed cost.
	minHeadroom = 32 << 20
)

// SizeHeadroom adjusts the garbage collector's headroom until ctx is done. The headroom is the
// amount by which the heap may grow between collections. By default it equals the live heap, on the
// assumption that a larger heap takes longer to mark. Memtables and cached data contain no pointers
// and cost little to mark, so SizeHeadroom excludes them. cacheBytes returns their size on the
// heap.
//
// The setting applies to the whole process, so only one call may run at a time. If the operator has
// set GOGC or GOMEMLIMIT, SizeHeadroom returns immediately.
func SizeHeadroom(ctx context.Context, cacheBytes func() int64) {
	if os.Getenv("GOGC") != "" || os.Getenv("GOMEMLIMIT") != "" {
		return
	}

	percent := defaultGCPercent
	defer debug.SetGCPercent(debug.SetGCPercent(percent))

	var adjustedAfter uint64 // the number of collections at the last adjustment
	for range sleep.Ticks(ctx, headroomInterval) {
		// Only a collection measures the live heap.
		collections := countCollections()
		if collections == adjustedAfter {
			continue
		}
		adjustedAfter = collections

		cached := cacheBytes()
		if next := gcPercentFor(readLiveBytes(), cached); next != percent {
			percent = next
			debug.SetGCPercent(percent)
		}
	}
}

// gcPercentFor returns the GOGC value at which the headroom equals the live bytes that are not
// cached. cached can exceed live if the caches have grown since the last collection.
func gcPercentFor(live, cached int64) int {
	headroom := max(live-cached, minHeadroom)
	if headroom >= live {
		return defaultGCPercent
	}

	percent := int(100 * headroom / live)
	rounded := (percent + gcPercentStep/2) / gcPercentStep * gcPercentStep
	return max(rounded, minGCPercent)
}

// readLiveBytes returns the size to which the runtime applies GOGC: the live heap, the stacks and
// the global variables.
func readLiveBytes() (total int64) {
	samples := []metrics.Sample{
		{Name: "/gc/heap/live:bytes"},
		{Name: "/gc/scan/stack:bytes"},
		{Name: "/gc/scan/globals:bytes"},
	}
	metrics.Read(samples)

	for _, s := range samples {
		total += int64(s.Value.Uint64())
	}
	return total
}
