package client

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// This file decides when an attempt is slow, and for how long a slow endpoint is avoided.

const (
	initialHedgeDelay = 100 * time.Millisecond
	minHedgeDelay     = 50 * time.Millisecond
	latencySamples    = 128
	// samplesPerUpdate is how often the hedge delay is computed while no attempt exceeds it.
	samplesPerUpdate = 16

	// Until there is a sample, a call is hedged only after firstHedgeDelay if its endpoint has
	// responded within recentResponse.
	firstHedgeDelay = time.Second
	recentResponse  = time.Second

	// A slow endpoint is probed after minProbeDelay. The delay doubles, up to maxProbeDelay, after
	// each failed probe, and if the endpoint is slow again within relapsePeriod of its recovery.
	minProbeDelay = 100 * time.Millisecond
	maxProbeDelay = 3200 * time.Millisecond
	relapsePeriod = 5 * time.Second
	// quorumProbeDelay is the time between the probes of a node that has no write quorum.
	quorumProbeDelay = 250 * time.Millisecond

	// A timer that is more than maxTimerLag late shows that this process was paused. A node then
	// has up to pauseGrace to respond before its attempt times out.
	maxTimerLag = 25 * time.Millisecond
	pauseGrace  = 250 * time.Millisecond
)

type latencySample struct {
	endpoint *endpoint
	latency  time.Duration
}

// latencyHistory derives a hedge delay from recent attempts. It is safe for concurrent use.
type latencyHistory struct {
	delay atomic.Int64 // It is 0 until there is a sample.

	mu      sync.Mutex
	count   uint64
	samples [latencySamples]latencySample
}

func (h *latencyHistory) record(e *endpoint, latency time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()

	h.samples[h.count%latencySamples] = latencySample{e, latency}
	h.count++
	if h.count < samplesPerUpdate || h.count%samplesPerUpdate == 0 || int64(latency) > h.delay.Load() {
		h.delay.Store(int64(max(3*usualLatency(h.samples[:min(h.count, latencySamples)]), minHedgeDelay)))
	}
}

// usualLatency returns the 90th percentile of samples. It leaves out the slowest endpoint unless
// few samples would remain, so that a node that stutters does not delay the hedges against itself.
func usualLatency(samples []latencySample) time.Duration {
	slowest := slices.MaxFunc(samples, func(a, b latencySample) int { return cmp.Compare(a.latency, b.latency) })
	all := make([]time.Duration, 0, latencySamples)
	others := make([]time.Duration, 0, latencySamples)
	for _, s := range samples {
		all = append(all, s.latency)
		if s.endpoint != slowest.endpoint {
			others = append(others, s.latency)
		}
	}

	if len(others) > len(all)/4 {
		all = others
	}
	slices.Sort(all)
	return all[(len(all)-1)*9/10]
}

func (c *Client) latenciesOf(k *call) *latencyHistory {
	if k.write {
		return &c.writeLatencies
	}
	return &c.readLatencies
}

func (c *Client) hasLatencyOf(k *call) bool { return c.latenciesOf(k).delay.Load() != 0 }

// hedgedBytes returns the size of a body that the network can send well within the hedge delay.
func (c *Client) hedgedBytes() int { return max(int(c.fastUploadBytes.Load()), minHedgedBytes) }

// recordUpload adapts [Client.hedgedBytes]. Buffers hide the progress of an upload, so only a
// response reveals its speed.
func (c *Client) recordUpload(k *call, latency time.Duration) {
	size, delay := len(k.body), cmp.Or(time.Duration(c.latenciesOf(k).delay.Load()), firstHedgeDelay)
	switch {
	case k.operations == 0, k.isQuery:
	case latency <= delay/2 && 2*size > c.hedgedBytes():
		c.fastUploadBytes.Store(int64(min(2*size, maxHedgedBytes)))
	case latency > delay && size > minHedgedBytes && size/2 < c.hedgedBytes():
		c.fastUploadBytes.Store(int64(size / 2))
	}
}

// hedgeDelay returns the time after which an attempt of k counts as slow.
func (c *Client) hedgeDelay(k *call) time.Duration {
	delay := time.Duration(c.latenciesOf(k).delay.Load())
	return min(cmp.Or(delay, initialHedgeDelay), c.opts.AttemptTimeout, maxWindow)
}

// wasPaused reports whether a timer that was due at the given time is so late that this process
// must have been paused, for example by the CPU limit of its container.
func (c *Client) wasPaused(due time.Duration) bool { return c.now()-due > maxTimerLag }

// slowness records whether an endpoint is avoided until a probe succeeds. It is safe for concurrent
// use.
type slowness struct {
	isSlow atomic.Bool

	mu         sync.Mutex
	isProbing  bool
	probeDelay time.Duration
	changedAt  time.Duration // When the endpoint became slow, or its last probe ended.
}

func (s *slowness) markSlow(now time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.isSlow.Swap(true) {
		return
	}
	if now-s.changedAt > relapsePeriod {
		s.probeDelay = 0
	}
	s.probeDelay = min(max(2*s.probeDelay, minProbeDelay), maxProbeDelay)
	s.changedAt = now
}

// beginProbe reports whether a probe is due. If so, the caller must call endProbe.
func (s *slowness) beginProbe(now time.Duration, ignoreDelay bool) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	delay := s.probeDelay
	if !s.isSlow.Load() {
		delay, ignoreDelay = quorumProbeDelay, false
	}
	if s.isProbing || !ignoreDelay && now < s.changedAt+delay {
		return false
	}
	s.isProbing = true
	return true
}

// beginUrgentProbe is like beginProbe, but a probe is due whenever none is running.
func (s *slowness) beginUrgentProbe() bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	wasProbing := s.isProbing
	s.isProbing = true
	return !wasProbing
}

func (s *slowness) endProbe(now time.Duration, succeeded bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.isProbing = false
	s.changedAt = now
	s.isSlow.Store(!succeeded)
	if !succeeded {
		s.probeDelay = min(max(2*s.probeDelay, minProbeDelay), maxProbeDelay)
	}
}

// maybeProbe starts the probes that are due, and gives each the time limit. It does not block. Only
// calls trigger probes, so an idle client sends nothing.
func (c *Client) maybeProbe(now, limit time.Duration) {
	next := c.nextProbes.Load()
	if int64(now) < next || !c.nextProbes.CompareAndSwap(next, int64(now+minProbeDelay)) {
		return
	}

	r := c.routes.Load()
	usable := r.countUsable()
	if usable < 2 {
		return // The only endpoint is used even if it is slow.
	}

	var avoided []*endpoint
	slow := 0
	for _, e := range r.all {
		if e.isSlow.Load() {
			slow++
		}
		if e.isSlow.Load() || e.lacksQuorum.Load() {
			avoided = append(avoided, e)
		}
	}

	// If most endpoints seem slow, the cause is probably an overload or a pause of this process.
	// Avoiding them for long would overload the others.
	areMostSlow := 2*slow > usable
	for _, e := range avoided {
		if e.beginProbe(now, areMostSlow) && c.beginTask() {
			go c.probe(e, limit)
		}
	}
}

func (c *Client) probe(e *endpoint, limit time.Duration) {
	defer c.tasks.Done()

	t := c.newAttempt(c.ctx, e, limit)
	defer t.finish()

	// A proxy may reject this path. Its endpoint would then be avoided forever if a probe required
	// status 200.
	a, err := c.send(&call{method: http.MethodGet, path: "/readyz", pinned: e}, t)
	if err != nil && context.Cause(t.ctx) == context.DeadlineExceeded {
		t.closeSilentConnection()
	}

	// Callers with short deadlines end their attempts before these count as failures.
	if now := c.now(); err == nil {
		e.recordResponse()
	} else if c.ctx.Err() == nil && !e.hasRespondedSince(now-recentResponse) {
		e.recordFailure(now)
	}
	e.endProbe(c.now(), err == nil && a.status < http.StatusInternalServerError)
}
