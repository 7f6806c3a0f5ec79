// Package traffic counts client requests in a compact form that nodes can exchange every few
// seconds and sum across the cluster. It does no I/O.
package traffic

import (
	"math"
	"time"
)

// Counts holds request counts, indexed by the constants below and by [Bucket].
type Counts [firstBucket + buckets]uint64

// Indexes into [Counts]. Their order is part of the wire format.
const (
	Reads            = iota // gets, heads and listings; a batch counts as its operations
	Writes                  // puts, deletes, increments and patches
	Failed                  // reads and writes that returned a 5xx status
	Rejected                // requests and connections rejected by a limit
	ManySiblingReads        // reads that returned more than ManySiblings siblings
	Panics                  // handlers that panicked
	firstBucket
)

const (
	// ManySiblings is how many siblings a read may find before it counts as [ManySiblingReads].
	ManySiblings = 20
	// SlowAfter is how long a request may take before it counts as slow.
	SlowAfter = 500 * time.Millisecond

	// Latency buckets grow by √2, from 61 µs to 45 s. Bucket lastFastBucket ends at SlowAfter.
	buckets        = 40
	lastFastBucket = 26
)

// Bucket returns the index of the latency bucket for a request that took the given time.
func Bucket(elapsed time.Duration) int {
	b := lastFastBucket + int(math.Ceil(2*math.Log2(float64(max(elapsed, 1))/float64(SlowAfter))))
	return firstBucket + min(max(b, 0), buckets-1)
}

// Add adds o to c.
func (c *Counts) Add(o *Counts) {
	for i := range c {
		c[i] += o[i]
	}
}

// Since returns the difference between c and an earlier snapshot.
func (c *Counts) Since(earlier *Counts) (d Counts) {
	for i := range c {
		d[i] = c[i] - min(c[i], earlier[i])
	}
	return d
}

// Requests returns the total number of reads and writes.
func (c *Counts) Requests() uint64 { return c[Reads] + c[Writes] }

// Slow counts the requests that took longer than [SlowAfter], apart from bulk requests.
func (c *Counts) Slow() uint64 { return sum(c[firstBucket+lastFastBucket+1:]) }

// Quantile estimates the q-quantile of the latency of requests that are not bulk requests, for
// 0 < q <= 1. The error is less than a factor of √2. It returns 0 if there were no requests.
func (c *Counts) Quantile(q float64) time.Duration {
	rank := q * float64(sum(c[firstBucket:]))
	for b, n := range c[firstBucket:] {
		if n > 0 && rank <= float64(n) {
			position := float64(b-1-lastFastBucket) + rank/float64(n)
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

// Request describes one request for counting.
type Request struct {
	Write bool
	// Bulk is true if the latency depends mostly on the number of keys, and so is not recorded.
	Bulk bool
	// Failed is true if the request failed with a server error.
	Failed   bool
	Duration time.Duration
}
