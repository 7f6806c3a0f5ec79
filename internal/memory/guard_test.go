package memory

import (
	"fmt"
	"math"
	"runtime"
	"runtime/debug"
	"testing"

	"starling/internal/waittest"
)

func TestLimitSetsTheRuntimeLimit(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(math.MaxInt64))
	if g := Limit(1000 << 20); g.RuntimeLimit != 800<<20 || debug.SetMemoryLimit(-1) != 800<<20 {
		t.Errorf("the soft limit is %d, want 80%% of the hard limit", g.RuntimeLimit)
	}
	if g := Limit(2000 << 20); g.RuntimeLimit != 800<<20 {
		t.Errorf("the soft limit is %d, want the lower limit that was already set", g.RuntimeLimit)
	}
}

// Memory stops being low although nothing allocates, and so nothing else starts a collection.
func TestLowEndsWhenMemoryIsReleased(t *testing.T) {
	g := newGuard(64<<20, 64<<20)
	awaitLow := func(want bool) {
		t.Helper()
		waittest.Eventually(t, fmt.Sprint("Low is ", want), func() bool { return g.Low() == want })
	}

	awaitLow(false)
	held := make([]byte, 60<<20)
	runtime.GC()
	awaitLow(true)
	runtime.KeepAlive(held)
	awaitLow(false)
}
