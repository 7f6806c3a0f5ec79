package backup

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestLargeValuesAreDiscountedOnlyUnderPressure(t *testing.T) {
	for pressure, want := range map[float64]time.Duration{
		0:   10 * time.Second,
		0.1: 10 * time.Second,
		1:   25 * time.Second,
	} {
		synctest.Test(t, func(t *testing.T) {
			p := newRateLimiter(1<<20, 64, func() float64 { return pressure })
			began := time.Now()
			for range 11 {
				if err := p.waitBulk(t.Context(), 1<<20, 1<<20); err != nil {
					t.Fatal(err)
				}
			}

			if took := time.Since(began); took > want+time.Millisecond || took < want*9/10 {
				t.Errorf("at a pressure of %v, 10 MiB took %v, want %v", pressure, took, want)
			}
		})
	}
}
