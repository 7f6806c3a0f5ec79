package throttle

import (
	"sync"
	"time"
)

// peakTTL is how long a reported pressure remains in effect.
const peakTTL = 2 * time.Second

// A Peak holds the highest pressure that other nodes have reported in the last two seconds, so that
// work can yield to their clients too. The zero value is ready to use, and it is safe for
// concurrent use.
type Peak struct {
	mu       sync.Mutex
	pressure float64
	at       time.Time
}

// Observe records a pressure that another node has reported.
func (p *Peak) Observe(pressure float64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pressure >= p.pressure || time.Since(p.at) > peakTTL {
		p.pressure = pressure
		p.at = time.Now()
	}
}

// Value returns the highest recent pressure, or 0 if there has been no recent report.
func (p *Peak) Value() float64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Since(p.at) > peakTTL {
		return 0
	}
	return p.pressure
}
