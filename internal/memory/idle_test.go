package memory

import (
	"runtime"
	"runtime/debug"
	"testing"
	"time"
)

func TestIdleCollectorCollectsOnlyWhenTheRuntimeDoesNot(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	var c IdleCollector
	c.CollectAfter(time.Hour)

	want := func(collections uint64, after time.Duration) {
		t.Helper()
		before := countCollections()
		c.CollectAfter(after)
		if countCollections()-before != collections {
			t.Fatalf("%d collections, want %d", countCollections()-before, collections)
		}
	}
	want(0, time.Hour)
	want(1, 0)

	runtime.GC()
	want(0, 0)
	want(1, 0)
}
