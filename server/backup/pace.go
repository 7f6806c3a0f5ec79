package backup

import (
	"context"
	"sync"
	"time"

	"starling/internal/throttle"
)

// make bench-backup shows what these leave to clients.
const (
	// While there are requests of clients a job keeps sharePerCore of its rate for each core of its
	// node, but at most busyShare: it competes for CPU time first. It never keeps less than leastShare.
	sharePerCore, busyShare, leastShare = 0.03, 0.2, 0.05
	// keyCost is what a key counts for besides its bytes.
	keyCost = 256
	// indexCost is what a byte of leaves and index counts for: their rows are small.
	indexCost = 4
	// The bytes of an object beyond bulkFrom take far less CPU time than those of small objects, so
	// only one in bulkDivisor counts while the job gives way to clients. Even then the job stays
	// below its full rate, because busyShare*bulkDivisor is below 1.
	bulkFrom, bulkDivisor = 64 << 10, 4
)

// pacer limits the bytes per second of all jobs of a node.
type pacer struct {
	most     int64
	cores    int
	pressure func() float64 // this node's

	mu     sync.Mutex // guards what follows
	bucket throttle.Bucket
	peak   float64 // the highest pressure that a member has reported lately
	peakAt time.Time
}

// peakFor is how long a member's pressure counts.
const peakFor = 2 * time.Second

// heard takes note of a member's pressure.
func (p *pacer) heard(pressure float64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pressure >= p.peak || time.Since(p.peakAt) > peakFor {
		p.peak, p.peakAt = pressure, time.Now()
	}
}

// pay waits until the rate allows so many more bytes.
func (p *pacer) pay(ctx context.Context, bytes int) error { return p.payBulk(ctx, bytes, 0) }

// payBulk is pay for bytes of which bulk lie beyond bulkFrom in their objects.
func (p *pacer) payBulk(ctx context.Context, bytes, bulk int) error {
	for wait := p.take(bytes, bulk); wait > 0; wait = p.take(bytes, bulk) {
		if err := sleep(ctx, min(wait, throttle.MaxRest)); err != nil {
			return err
		}
	}
	return context.Cause(ctx)
}

func (p *pacer) take(bytes, bulk int) time.Duration {
	pressure, rate := p.pressure(), float64(p.most)
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Since(p.peakAt) <= peakFor {
		pressure = max(pressure, p.peak)
	}
	if f := throttle.Yielding(pressure); pressure > 0 {
		share := min(sharePerCore*float64(p.cores), busyShare)
		rate *= max(share*f*f, leastShare)
		bytes -= bulk - bulk/bulkDivisor
	}
	return p.bucket.Take(time.Now(), int64(bytes), rate)
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
