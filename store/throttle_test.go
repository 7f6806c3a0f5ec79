package store

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestLoadsWaitWhileMemoryIsLow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var low atomic.Bool
		o := small(vfs.NewMem())
		o.LowMemory, o.MaxConcurrentLoads = low.Load, 1
		s := openFor(t, o)
		ref := testRef(0, "large")
		mustPut(t, s, ref, nil, string(make([]byte, 256<<10))) // too large for the row cache
		timeGet := func() time.Duration {
			began := time.Now()
			mustGet(t, s, ref)
			return time.Since(began)
		}
		if took := timeGet(); took != 0 {
			t.Errorf("a get waited %v with enough memory", took)
		}
		low.Store(true)
		if took := timeGet(); took != maxMemoryWait {
			t.Errorf("a get waited %v while memory stayed low, want %v", took, maxMemoryWait)
		}
		time.AfterFunc(maxMemoryWait/4-time.Millisecond, func() { low.Store(false) })
		if took := timeGet(); took != maxMemoryWait/4 {
			t.Errorf("a get waited %v, want it to continue when memory is free again", took)
		}
	})
}
