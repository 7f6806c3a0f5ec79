package memory

import (
	"math"
	"runtime/debug"
	"testing"
)

// A cache that is larger than the machine must not keep a node from starting.
func TestUseHugePagesRejectsOversizedRequest(t *testing.T) {
	if UseHugePages(math.MaxInt/4) == nil && math.MaxInt > math.MaxInt32 {
		t.Error("exabytes were mapped")
	}
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(1 << 40))
	if UseHugePages(4<<20) == nil {
		t.Error("huge pages were asked for under a memory limit")
	}
}
