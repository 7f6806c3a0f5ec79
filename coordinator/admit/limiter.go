package admit

import (
	"math/bits"
	"time"
)

// Beyond the load that saturates a cluster, more load only adds latency, which every tenant then
// suffers. The limiter keeps the load near that point, as TCP Vegas does with its window (Brakmo
// and Peterson, IEEE JSAC 1995, section 3.2).
//
// Slow disks and long links also add latency, but a lower load does not remove it. Each class of
// requests therefore has a baseline, its latency under a light load, and the target is at least
// twice that. If the limiter mistakes a slow disk for saturation, it lowers the limit until the
// load is light, learns the new baseline, and raises the limit again.

const (
	// minLoad is the lowest limit. A load below it is light.
	minLoad = 64
	// restingLoad is the limit while it is not reached, and so bounds the start of a flood.
	restingLoad = 256
	// The target latency is at least minTarget, plus targetPerUnit for each unit of cost.
	minTarget     = 15 * time.Millisecond
	targetPerUnit = 100 * time.Microsecond
	// A request that has run for leaseTargets times its target is probably waiting for a frozen
	// node or a slow client. It then no longer counts as load.
	leaseTargets = 6
	// A round lasts at least minRound. Unless requests wait, it lasts at most maxRound.
	minRound, maxRound = 25 * time.Millisecond, time.Second
	// costClasses is the number of classes of each kind. Each covers a power of two.
	costClasses = 12
)

// A limiter adapts the limit on the load. It is not safe for concurrent use.
type limiter struct {
	limit   int64
	classes [numKinds][costClasses]class
	round   round
}

// A class holds moving averages of the latency of comparable requests.
type class struct{ baseline, recent time.Duration }

// A round collects the requests that were admitted under the current limit.
type round struct {
	began time.Time
	peak  int64 // the highest load
	// isLimited is true if a request has waited for the limit.
	isLimited bool
	// cost is the total cost of the finished requests. In delay, each cost is multiplied by the
	// ratio of the request's latency to its target.
	cost  int64
	delay float64
}

// A lease is the period during which an admitted request counts as load.
type lease struct {
	began, ends time.Time
	class       *class
	cost        int64
	isLight     bool // the load was light when the request was admitted
	index       int  // in Controller.leased, or -1 once the lease has ended
}

func (ls lease) target() time.Duration {
	return max(minTarget+time.Duration(ls.cost)*targetPerUnit, 2*ls.class.baseline)
}

// grant returns the lease for a request that is admitted in addition to the given load.
func (l *limiter) grant(kind Kind, cost, load int64, now time.Time) lease {
	l.round.peak = max(l.round.peak, load+cost)

	ls := lease{began: now, cost: cost, isLight: load < minLoad}
	ls.class = &l.classes[kind][min(bits.Len64(uint64(cost)), costClasses)-1]
	ls.ends = now.Add(leaseTargets * ls.target())
	return ls
}

// observe records the latency of a finished request, and adjusts the limit at the end of a round.
func (l *limiter) observe(ls lease, latency time.Duration, now time.Time) {
	// The cap keeps a few stalled requests from outweighing all others.
	c, target := ls.class, ls.target()
	latency = min(latency, 2*target)

	c.recent += (latency - c.recent) / 16
	if ls.isLight {
		c.baseline += (latency - c.baseline) / 8
	} else {
		c.baseline = min(c.baseline, 2*c.recent)
	}

	r := &l.round
	if ls.began.Before(r.began) {
		return
	}

	r.cost += ls.cost
	r.delay += float64(ls.cost) * float64(latency) / float64(target)

	age := now.Sub(r.began)
	if age >= minRound && r.cost >= min(r.peak, l.limit) || age >= maxRound && !r.isLimited {
		l.adjust()
		l.round = round{began: now}
	}
}

// adjust sets the limit at which a saturated cluster would meet the targets.
func (l *limiter) adjust() {
	r := &l.round
	ratio := max(r.delay/float64(r.cost), 0.5)

	switch {
	case ratio > 1 && r.peak >= minLoad:
		l.limit = max(minLoad, int64(float64(l.limit)/ratio))
		l.lowerBaselines()
	case r.isLimited:
		l.limit = max(minLoad, int64(float64(min(l.limit, max(r.peak, minLoad)))/ratio))
	default:
		l.limit = min(2*l.limit, max(restingLoad, 2*r.peak))
	}
}

// lowerBaselines corrects baselines that were learned during a slow period. Under saturation the
// load is never light, so they would otherwise last as long as the flood.
func (l *limiter) lowerBaselines() {
	for kind := range l.classes {
		for i := range l.classes[kind] {
			c := &l.classes[kind][i]
			c.baseline -= c.baseline / 32
		}
	}
}
