package memory

import (
	"context"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestGCPercentFor(t *testing.T) {
	for _, c := range []struct {
		name               string
		liveMiB, cachedMiB int64
		want               int
	}{
		{"empty heap", 0, 0, 100},
		{"small heap", 20, 16, 100},
		{"no caches", 500, 0, 100},
		{"half is cached", 400, 200, 50},
		{"small fluctuation", 400, 205, 50},
		{"minimum headroom", 80, 70, 40},
		{"very large cache", 64 << 10, 63 << 10, 20},
		{"caches have grown since the collection", 64, 96, 50},
	} {
		if got := gcPercentFor(c.liveMiB<<20, c.cachedMiB<<20); got != c.want {
			t.Errorf("%s: GOGC is %d, want %d", c.name, got, c.want)
		}
	}
}

// checkGCPercent checks GOGC after a collection and the adjustment that follows it. It must be
// called in virtual time.
func checkGCPercent(t *testing.T, want uint64) {
	t.Helper()
	runtime.GC()
	time.Sleep(headroomInterval)
	synctest.Wait()

	sample := []metrics.Sample{{Name: "/gc/gogc:percent"}}
	metrics.Read(sample)
	if got := sample[0].Value.Uint64(); got != want {
		t.Errorf("GOGC is %d, want %d", got, want)
	}
}

func TestHeadroomFollowsTheCaches(t *testing.T) {
	t.Setenv("GOGC", "")
	t.Setenv("GOMEMLIMIT", "")
	defer debug.SetGCPercent(debug.SetGCPercent(77))

	synctest.Test(t, func(t *testing.T) {
		held := make([]byte, 128<<20)
		defer runtime.KeepAlive(held)

		var cached atomic.Int64
		ctx, stop := context.WithCancel(t.Context())
		go SizeHeadroom(ctx, cached.Load)

		cached.Store(64 << 20)
		checkGCPercent(t, 50)

		cached.Store(0)
		checkGCPercent(t, 100)

		stop()
		checkGCPercent(t, 77)
	})
}

func TestEnvironmentOverridesHeadroom(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(77))

	for name, value := range map[string]string{"GOGC": "100", "GOMEMLIMIT": "1GiB"} {
		t.Run(name, func(t *testing.T) {
			t.Setenv("GOGC", "")
			t.Setenv("GOMEMLIMIT", "")
			t.Setenv(name, value)

			synctest.Test(t, func(t *testing.T) {
				go SizeHeadroom(t.Context(), func() int64 { return 0 })
				checkGCPercent(t, 77)
			})
		})
	}
}
