package backup

import (
	"cmp"
	"context"
	"sync"
	"time"

	"starling/internal/throttle"
)

// make bench NAME=backup shows what these leave to clients.
const (
	// While there are requests of clients a job keeps sharePerCore of its rate for each core of its
	// node, but at most busyShare: it competes for CPU time first. It never keeps less than leastShare.
	sharePerCore, busyShare, leastShare = 0.03, 0.2, 0.05
	// keyCost is what a key counts for besides its bytes.
	keyCost = 256
	// indexCost is what a byte of leaves and index counts for: their rows are small.
	indexCost = 4
	// The bytes of an object beyond bulkFrom take far less CPU time than those of small objects, so
	// only one in bulkDivisor counts while the job yields to clients. Even then the job stays
	// below its full rate, because busyShare*bulkDivisor is below 1.
	bulkFrom, bulkDivisor = 64 << 10, 4
)

// pacer limits the bytes per second of all jobs of a node. It yields to the clients of every member
// that the jobs read from.
type pacer struct {
	limiter     *throttle.Limiter
	ownPressure func() float64

	mu     sync.Mutex // guards what follows
	peak   float64    // the highest pressure that a member has reported lately
	peakAt time.Time
}

func newPacer(bytesPerSecond int64, cores int, pressure func() float64) *pacer {
	p := &pacer{ownPressure: pressure}
	class := throttle.Class{Busy: min(sharePerCore*float64(cores), busyShare), Floor: leastShare}
	p.limiter = throttle.NewLimiter(class, throttle.Fixed(bytesPerSecond), p.pressure)
	return p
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

// payBulk is like [pacer.pay]. bulk is the part of bytes that lies after the first bulkFrom bytes of
// each object. It is charged at a discount while clients are active.
func (p *pacer) payBulk(ctx context.Context, bytes, bulk int) error {
	if p.pressure() > 0 {
		bytes -= bulk - bulk/bulkDivisor
	}
	err := p.limiter.Wait(ctx, bytes)
	return cmp.Or(context.Cause(ctx), err)
}

// pressure returns the highest pressure of this node and the members.
func (p *pacer) pressure() float64 {
	own := p.ownPressure()
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Since(p.peakAt) > peakFor {
		return own
	}
	return max(own, p.peak)
}
