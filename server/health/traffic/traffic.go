// Package traffic counts client requests in a form that is small enough to send between
// nodes every few seconds, and that adds up across nodes. It is pure.
package traffic

import (
	"math"
	"time"
)

// Counts are numbers of requests, indexed by the constants below and by [Bucket].
type Counts [firstBucket + buckets]uint64

// Indexes of [Counts]. Nodes exchange them in this order.
const (
	Reads   = iota // gets, heads and listings
	Writes         // puts, deletes, increments and batches
	Failed         // reads and writes that were answered with a status of 500 or more
	Refused        // requests and connections beyond a limit
	Crowded        // reads that found more than ManySiblings
	Panics         // handlers that panicked
	firstBucket
)

const (
	// ManySiblings is how many siblings a read may find before it counts as [Crowded].
	ManySiblings = 20
	// SlowAfter is how long a request may take before it counts as slow.
	SlowAfter = 500 * time.Millisecond

	// Latency buckets grow by √2, from 61 µs to 45 s. Bucket lastQuick ends at SlowAfter.
	buckets   = 40
	lastQuick = 26
)

// Bucket is the index that counts single-key requests of this duration.
func Bucket(took time.Duration) int {
	b := lastQuick + int(math.Ceil(2*math.Log2(float64(max(took, 1))/float64(SlowAfter))))
	return firstBucket + min(max(b, 0), buckets-1)
}

// Add adds o to c.
func (c *Counts) Add(o *Counts) {
	for i := range c {
		c[i] += o[i]
	}
}

// Since returns what c has counted since an earlier reading.
func (c *Counts) Since(earlier *Counts) (d Counts) {
	for i := range c {
		d[i] = c[i] - min(c[i], earlier[i])
	}
	return d
}

// Requests counts the reads and writes.
func (c *Counts) Requests() uint64 { return c[Reads] + c[Writes] }

// Slow counts the single-key requests that took longer than [SlowAfter].
func (c *Counts) Slow() uint64 { return sum(c[firstBucket+lastQuick+1:]) }

// Quantile estimates the latency that a share q (above 0, up to 1) of the single-key requests
// stayed within. It is off by less than a factor of √2, and 0 if there were none.
func (c *Counts) Quantile(q float64) time.Duration {
	rank := q * float64(sum(c[firstBucket:]))
	for b, n := range c[firstBucket:] {
		if n > 0 && rank <= float64(n) {
			position := float64(b-1-lastQuick) + rank/float64(n)
			return time.Duration(float64(SlowAfter) * math.Exp2(position/2))
		}
		rank -= float64(n)
	}
	return 0
}

func sum(counts []uint64) (total uint64) {
	for _, n := range counts {
		total += n
	}
	return total
}

// Request is what is counted of one request.
type Request struct {
	Write bool
	// Bulk: it is about many keys, so its latency is not counted.
	Bulk bool
	// Failed: through no fault of the client's.
	Failed bool
	Took   time.Duration
}
