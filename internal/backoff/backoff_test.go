package backoff

import (
	"math"
	"testing"
	"time"
)

func TestDelayDoublesUpToTheMaximum(t *testing.T) {
	e := Exponential{First: time.Second, Max: 5 * time.Second}
	for failures, want := range map[int]time.Duration{0: 1, 1: 1, 2: 2, 3: 4, 4: 5, math.MaxInt: 5} {
		if got := e.Delay(failures); got != want*time.Second {
			t.Errorf("Delay(%d) = %v, want %v", failures, got, want*time.Second)
		}
	}
}
