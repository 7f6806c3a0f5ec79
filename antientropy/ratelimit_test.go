package antientropy

import (
	"testing"

	"starling/internal/throttle"
)

// A page holds one second of data at the current rate, within fixed bounds.
func TestPagesShrinkWithTheRate(t *testing.T) {
	for _, c := range []struct {
		limit    int64
		pressure float64
		want     int
	}{{64 << 20, 0, 1 << 20}, {64 << 20, 1, throttle.MinBytesPerSecond}, {10, 0, MinPageBytes}} {
		l := throttle.NewLimiter(throttle.Repair, throttle.Fixed(c.limit), func() float64 { return c.pressure })
		if got := pageBytes(l, 1<<20); got != c.want {
			t.Errorf("%+v: a page has %d bytes", c, got)
		}
	}
}
