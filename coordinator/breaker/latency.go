package breaker

import (
	"math"
	"time"
)

// latency holds the latency statistics for one class of calls.
type latency struct {
	// mean is the moving average in seconds, as of updatedAt.
	mean      float64
	updatedAt time.Time
	hist      histogram
}

// estimate returns the moving average in seconds. It decays once there has been no sample for
// decayAfter.
func (l *latency) estimate(now time.Time) float64 {
	return l.mean * decayFactor(now.Sub(l.updatedAt)-decayAfter, decayHalfLife)
}

// sample records the latency of a successful call.
func (l *latency) sample(now time.Time, elapsed time.Duration) {
	l.average(now, elapsed)
	l.hist.add(now, elapsed)
}

// average adds a sample to the moving average.
func (l *latency) average(now time.Time, elapsed time.Duration) {
	old := l.estimate(now)
	// Increase the weight of the sample by the amount that the old estimate has decayed, so that a
	// single response restores the estimate for a peer that has been idle.
	weight := sampleWeight
	if l.mean > 0 {
		weight = max(weight, 1-old/l.mean)
	} else {
		weight = 1
	}

	l.mean = old + weight*(elapsed.Seconds()-old)
	l.updatedAt = now
}

// sampleLowerBound records a call that the caller abandoned after elapsed. The real latency is at
// least that long.
func (l *latency) sampleLowerBound(now time.Time, elapsed time.Duration) {
	if elapsed.Seconds() <= l.estimate(now) {
		return
	}

	l.average(now, elapsed)
	// A hedged read is abandoned shortly after the 95th percentile. Omitting such reads would cut
	// the tail off the histogram, so each hedge would make the next one fire sooner. Recording them
	// in their own bucket would let the percentile fall by chance but never rise, so they go in the
	// next bucket up.
	l.hist.add(now, time.Duration(min(float64(elapsed)*growth, float64(math.MaxInt64/2))))
}

// sampleRejection records an overload rejection. A fast rejection does not indicate a fast peer, so
// it does not lower the estimate.
func (l *latency) sampleRejection(now time.Time, elapsed time.Duration) {
	if l.mean == 0 {
		// With an estimate of zero, the overloaded peer would remain the cheapest.
		l.mean = elapsed.Seconds()
	}
	l.updatedAt = now
}

// decayFactor returns the fraction that remains after elapsed of a quantity with the given
// half-life.
func decayFactor(elapsed, halfLife time.Duration) float64 {
	if elapsed <= 0 {
		return 1
	}
	return math.Exp2(-elapsed.Seconds() / halfLife.Seconds())
}

// Histogram bucket i holds latencies above minLatency × growth^(i-1) and up to minLatency ×
// growth^i. Its midpoint is within 10% of every value in it. The last bucket starts at 80 s.
const (
	minLatency = 10 * time.Microsecond
	growth     = 1.2
	numBuckets = 89
)

var logGrowth = math.Log(growth)

// histogram is a latency histogram whose samples decay exponentially with age. Instead of scaling
// old samples down, it gives new samples ever larger weights.
type histogram struct {
	counts [numBuckets]float64
	sum    float64
	// zero is the time at which a sample has weight 1. It is the zero time until the first sample.
	zero time.Time
}

// maxRise limits the weight of a new sample to 2^maxRise. Much larger weights would lose old
// samples to rounding, and eventually overflow.
const maxRise = 30

func (h *histogram) add(now time.Time, elapsed time.Duration) {
	if now.Sub(h.zero) > maxRise*sampleHalfLife {
		h.rebase(now)
	}
	w := 1 / decayFactor(now.Sub(h.zero), sampleHalfLife)
	h.counts[bucketOf(elapsed)] += w
	h.sum += w
}

// rebase rescales the counts so that a sample taken now has weight 1.
func (h *histogram) rebase(now time.Time) {
	f := decayFactor(now.Sub(h.zero), sampleHalfLife)
	h.zero, h.sum = now, 0
	for i := range h.counts {
		h.counts[i] *= f
		h.sum += h.counts[i]
	}
}

// total returns the number of samples, weighted by age.
func (h *histogram) total(now time.Time) float64 {
	return h.sum * decayFactor(now.Sub(h.zero), sampleHalfLife)
}

// quantile returns the midpoint of the bucket that contains the q-quantile, or 0 if there are no
// samples.
func (h *histogram) quantile(q float64) time.Duration {
	rank := q * h.sum
	for i, c := range h.counts {
		rank -= c
		if c > 0 && rank <= 0 {
			return bucketMidpoint(i)
		}
	}
	return 0
}

func bucketOf(elapsed time.Duration) int {
	if elapsed <= minLatency {
		return 0
	}
	i := int(math.Ceil(math.Log(float64(elapsed)/float64(minLatency)) / logGrowth))
	return min(i, numBuckets-1)
}

func bucketMidpoint(bucket int) time.Duration {
	return time.Duration(float64(minLatency) * math.Pow(growth, float64(bucket)-0.5))
}
