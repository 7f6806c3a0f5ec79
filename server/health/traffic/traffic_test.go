package traffic

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// The reference implementation keeps every duration and sorts them.
func TestQuantileMatchesSortedSamples(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for range 100 {
		var c Counts
		all := make([]time.Duration, 1+rng.IntN(300))
		for i := range all {
			all[i] = time.Duration(1e5 * math.Exp(12*rng.Float64()))
			c[Bucket(all[i])]++
		}

		slices.Sort(all)
		for _, q := range []float64{0.5, 0.99, 1} {
			got := c.Quantile(q)
			want := all[int(math.Ceil(q*float64(len(all))))-1]
			if off := math.Abs(math.Log2(float64(got) / float64(want))); off > 0.5 {
				t.Fatalf("quantile %v of %d is %v, want about %v", q, len(all), got, want)
			}
		}
	}
}

func TestSlow(t *testing.T) {
	for took, want := range map[time.Duration]uint64{
		-1:                           0,
		0:                            0,
		SlowAfter:                    0,
		SlowAfter + time.Microsecond: 1,
		math.MaxInt64:                1,
	} {
		var c Counts
		c[Bucket(took)]++
		if c.Slow() != want || c.Quantile(1) == 0 {
			t.Errorf("%v: %d slow, quantile %v", took, c.Slow(), c.Quantile(1))
		}
	}
}
