package admit

import (
	"fmt"
	"runtime"
	"slices"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"
)

func TestCPUMonitor(t *testing.T) {
	for name, tt := range map[string]struct {
		machine string
		own     int // ticks for each CPU
		want    bool
	}{
		"busy machine":         {"cpu  60 0 30 10 0 0 0 0 0 0\ncpu0 0", 10, true},
		"waiting for the disk": {"cpu  20 0 10 0 70 0 0 0 0 0", 10, false},
		"low-priority work":    {"cpu  20 70 10 0 0 0 0 0 0 0", 10, false},
		"exhausted quota":      {"cpu  10 0 0 90 0 0 0 0 0 0", 90, true},
		"unknown":              {"", 0, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			proc := fstest.MapFS{}
			isBusy := NewCPUMonitor(proc)

			process := fmt.Appendf(nil, "7 (a) b) S 1 7 7 0 -1 0 0 0 0 0 %d 0 0 0", tt.own*runtime.GOMAXPROCS(0))
			proc["stat"], proc["self/stat"] = &fstest.MapFile{Data: []byte(tt.machine)}, &fstest.MapFile{Data: process}
			time.Sleep(time.Second)

			if got := isBusy(); got != tt.want {
				t.Errorf("%s: the monitor returned %v", name, got)
			}
		})
	}
}

func TestFloodThroughSeveralNodesDoesNotRaiseTheTargets(t *testing.T) {
	inModel(t, func(t *testing.T, m *model) {
		var heavy outcome
		for range 5 {
			node := New(Options{IsCPUBusy: func() bool { return true }})
			m.c = node

			for range 100 {
				m.clients.Go(func() {
					for time.Now().Before(m.until) {
						m.serve(new(node.Ticket(noisy)), Work{Kind: Write, Keys: 4}, &heavy)
					}
				})
			}
			time.Sleep(37 * time.Millisecond)
		}

		worst := slices.Max(m.trickle(quiet, 20*time.Millisecond).latencies)
		if worst > 100*time.Millisecond || heavy.share < 0.9 {
			t.Errorf("the slowest quiet request took %v, and the flood got %.2f of the capacity", worst, heavy.share)
		}
	})
}
