package throttle

import (
	"sync"
	"sync/atomic"
	"time"
)

// A RequestKind groups client requests whose latencies are comparable.
type RequestKind int

// The kinds of requests. Bulk requests access many keys.
const (
	Read RequestKind = iota
	Write
	Bulk
	numKinds
)

// MaxLevel is the congestion level that corresponds to [PressureThreshold].
const MaxLevel = 16

const (
	// window is the interval at which the level is adjusted.
	window = 250 * time.Millisecond
	// A window is congested if the delay above the baseline keeps more than maxQueuedPerCore
	// requests waiting on each core, or exceeds maxMeanDelay for the average request. The first
	// limit protects the throughput of a busy node, and the second protects the latency of a quiet
	// one.
	maxQueuedPerCore = 0.5
	maxMeanDelay     = 20 * time.Millisecond
	// A congested window raises the level by minStep times the factor by which it exceeds the
	// limit, but by at most maxStep. Any other window lowers the level by one.
	minStep, maxStep = 3, MaxLevel / 2
	// A baseline follows a lower latency within about baselineFall windows, and a higher latency
	// within about baselineRise windows.
	baselineFall, baselineRise = 4, 64
	// peerTTL is how long the level of a peer remains in effect.
	peerTTL = 2 * window
)

// Congestion estimates from the latency of client requests whether background work must slow down.
//
// The method follows TCP Vegas (Brakmo and Peterson, IEEE JSAC 1995, section 3.2). Latency above a
// baseline is attributed to queueing, and that delay times the request rate is the number of queued
// requests. The level, from 0 to [MaxLevel], rises quickly while too many are queued and falls
// slowly otherwise. The baseline rises only at MaxLevel, when background work has already yielded.
// A slow disk or network therefore becomes part of the baseline, but the delay that background work
// causes does not.
//
// A replica may have no clients of its own, so nodes also attach their level to the requests that
// they send to each other.
//
// A Congestion is safe for concurrent use. A nil *Congestion records nothing and is never
// congested.
type Congestion struct {
	maxQueued float64
	level     atomic.Int32 // modified only while mu is held

	mu        sync.Mutex
	began     time.Time // start of the current window
	kinds     [numKinds]latency
	peerLevel int // highest level that a peer has reported recently
	peerAt    time.Time
}

// latency holds the statistics of one kind of request. count and sum cover the current window.
type latency struct {
	count         int
	sum, baseline time.Duration
}

// NewCongestion returns the estimator for a node with the given number of CPU cores.
func NewCongestion(cores int) *Congestion {
	return &Congestion{maxQueued: maxQueuedPerCore * float64(cores), began: time.Now()}
}

// Observe records the latency of a client request that has just ended.
func (c *Congestion) Observe(kind RequestKind, elapsed time.Duration) {
	if c == nil {
		return
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	c.advance()
	c.kinds[kind].count++
	c.kinds[kind].sum += elapsed
}

// ObserveOverload records that the node has rejected a request for lack of resources, and raises
// the level to [MaxLevel]. Latency does not reveal such an overload, because rejections are fast.
func (c *Congestion) ObserveOverload() {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.advance()
	c.level.Store(MaxLevel)
}

// ObservePeer records the [Congestion.Level] of a peer that has sent a request.
func (c *Congestion) ObservePeer(level int) {
	if c == nil || level <= 0 {
		return
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	if level >= c.peerLevel || time.Since(c.peerAt) >= peerTTL {
		c.peerLevel = min(level, MaxLevel)
		c.peerAt = time.Now()
	}
}

// Level returns the congestion level of this node's own clients. It excludes the levels of peers,
// because nodes that echoed each other's levels would stay congested forever.
func (c *Congestion) Level() int {
	if c == nil || c.level.Load() == 0 {
		return 0
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.advance()
}

// Pressure returns the pressure, from 0 to 1, for the highest level of this node and its peers.
// slotsUsed is the fraction of the node's request slots that are occupied. If it exceeds
// [PressureThreshold], the node is close to rejecting requests, and slotsUsed is the result.
func (c *Congestion) Pressure(slotsUsed float64) float64 {
	if slotsUsed > PressureThreshold {
		return slotsUsed
	}
	if c == nil {
		return 0
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	level := c.advance()
	if time.Since(c.peerAt) < peerTTL {
		level = max(level, c.peerLevel)
	}
	return PressureThreshold * float64(level) / MaxLevel
}

// advance evaluates the windows that have ended, and returns the level. c.mu must be held.
func (c *Congestion) advance() int {
	level := int(c.level.Load())
	ended := time.Since(c.began) / window
	if ended <= 0 {
		return level
	}

	c.began = c.began.Add(ended * window)
	var delay time.Duration
	requests := 0
	for i := range c.kinds {
		requests += c.kinds[i].count
		delay += c.kinds[i].endWindow(level == MaxLevel)
	}

	limit := min(c.maxQueued*window.Seconds(), float64(requests)*maxMeanDelay.Seconds())
	if delay.Seconds() > limit {
		level = min(level+int(min(minStep*delay.Seconds()/limit, maxStep)), MaxLevel)
		ended-- // The remaining windows had no requests.
	}

	level = max(level-int(min(ended, MaxLevel)), 0)
	c.level.Store(int32(level))
	return level
}

// endWindow returns the total delay of the window's requests above the baseline, updates the
// baseline and starts a new window.
func (l *latency) endWindow(mayRaiseBaseline bool) (delay time.Duration) {
	if l.count == 0 {
		return 0
	}

	excess := l.sum/time.Duration(l.count) - l.baseline
	delay = max(excess, 0) * time.Duration(l.count)
	if excess < 0 {
		l.baseline += excess / baselineFall
	} else if mayRaiseBaseline {
		l.baseline += excess / baselineRise
	}

	l.count, l.sum = 0, 0
	return delay
}
