package breaker

import "time"

const (
	// MinDistance is the round trip below which a peer has the distance 0. Shorter times depend
	// more on scheduling and disks than on the network, and [LongSilence] has room for them.
	MinDistance = 10 * time.Millisecond
	// maxDistance limits the time that a very slow peer can add to the waits of other nodes.
	maxDistance = 300 * time.Millisecond
)

// distance estimates the shortest time in which a peer currently responds. Unlike a moving average,
// it ignores queueing and does not decay while the peer is idle.
type distance struct {
	estimate time.Duration
	// slowerSince is the time of the first response that exceeded the estimate, unless a faster one
	// has followed. fastest is the shortest latency since then.
	slowerSince time.Time
	fastest     time.Duration
}

// sample records a response. A fast response lowers the estimate at once. Raising it takes two slow
// calls that do not overlap, because a single pause delays all calls in flight.
func (d *distance) sample(now time.Time, elapsed time.Duration) {
	switch {
	case elapsed <= d.estimate:
		*d = distance{estimate: elapsed}
	case d.slowerSince.IsZero():
		d.slowerSince, d.fastest = now, elapsed
	case now.Add(-elapsed).Before(d.slowerSince):
		d.fastest = min(d.fastest, elapsed)
	default:
		*d = distance{estimate: min(d.fastest, elapsed), slowerSince: now, fastest: elapsed}
	}
}

// AssumeDistant gives the peer the greatest distance, which its next response corrects.
func (p *Peer) AssumeDistant() { p.distance = distance{estimate: maxDistance} }

// RecordRoundTrip records the latency of a short call that has just succeeded, and for which the
// peer has called no other node. It affects only [Peer.Distance].
func (p *Peer) RecordRoundTrip(now time.Time, elapsed time.Duration) { p.distance.sample(now, elapsed) }

// Distance returns the usual time of a round trip to the peer, up to 300 ms. It returns 0 if that
// time is unknown or below 10 ms.
func (p *Peer) Distance() time.Duration {
	if p.distance.estimate < MinDistance {
		return 0
	}
	return min(p.distance.estimate, maxDistance)
}
