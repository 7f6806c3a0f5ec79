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
// twice that. A saturated node never has a light load, so it lowers the limit for one round
// from time to time to measure the baselines again, like ProbeRTT in BBR (Cardwell et al., ACM
// Queue 2016).
//
// If a flood enters through several nodes, each would take the queues of the others for its own
// baseline, and the targets would keep rising. A busy CPU shows that the latency is due to
// queueing, so the baselines then fall instead.

const (
	// minLoad is the lowest limit. A load below it is light.
	minLoad = 32
	// restingLoad is the limit while it is not reached, and so bounds the start of a flood.
	restingLoad = 256
	// The target latency is at least minTarget, plus targetPerUnit for each of the first
	// maxTargetUnits units of cost.
	minTarget      = 15 * time.Millisecond
	targetPerUnit  = 200 * time.Microsecond
	maxTargetUnits = 512
	// A deeper queue lets replicas batch more writes. A tenant that has been alone for aloneAfter
	// delays only itself, so the lowest target of its writes is longer by aloneSlack.
	aloneAfter, aloneSlack = time.Second, 30 * time.Millisecond
	// A request that has run for leaseTargets times its target is probably waiting for a frozen
	// node or a slow client. It then no longer counts as load.
	leaseTargets = 8
	// A round lasts at least minRound. Unless requests wait, it lasts at most maxRound.
	minRound, maxRound = 25 * time.Millisecond, time.Second
	// A probe divides the limit by probeDivisor. It follows probeInterval limited rounds whose
	// targets came from baselines.
	probeDivisor, probeInterval = 4, 8
	// costClasses is the number of classes of each kind. Each covers a power of two.
	costClasses = 12
)

// A limiter adapts the limit on the load. It is not safe for concurrent use.
type limiter struct {
	limit   int64
	classes [numKinds][costClasses]class
	round   round
	// lastHeavy is the last time when the load rose although it was not light.
	lastHeavy time.Time
	// unprobed counts the rounds towards probeInterval.
	unprobed int
	// isCPUBusy is the result of checkCPU, which may be nil, at the end of the last round.
	checkCPU  func() bool
	isCPUBusy bool
	// tenant has sent all requests since tenantSince.
	tenant      Tenant
	tenantSince time.Time
}

// A class holds moving averages of the latency of comparable requests.
type class struct {
	baseline, recent time.Duration
	// calm is the baseline from the last time when no request had to wait. A busy CPU lowers the
	// baseline no further, because another process may be the cause.
	calm time.Duration
}

// A round collects the requests that were admitted under the current limit.
type round struct {
	began time.Time
	peak  int64 // the highest load
	// isLimited is true if a request has waited for the limit, and followsLimited if one has in the
	// previous round.
	isLimited, followsLimited bool
	// usesBaseline is true if a baseline has raised the target of a request.
	usesBaseline bool
	// savedLimit is the limit to restore if the round is a probe, and 0 otherwise.
	savedLimit int64
	// cost is the total cost of the finished requests. In delay, each cost is multiplied by the
	// ratio of the request's latency to its target.
	cost  int64
	delay float64
}

// A lease is the period during which an admitted request counts as load.
type lease struct {
	began   time.Time
	target  time.Duration
	class   *class
	cost    int64
	isWrite bool
	index   int // in Controller.leased, or -1 once the lease has ended
	expires time.Time
}

func (ls lease) hasExpired(now time.Time) bool { return now.After(ls.expires) }

func lowestTarget(cost int64) time.Duration {
	return minTarget + time.Duration(min(cost, maxTargetUnits))*targetPerUnit
}

// slack returns the time that is added to the lowest target of writes.
func (l *limiter) slack(now time.Time) time.Duration {
	if now.Sub(l.tenantSince) < aloneAfter {
		return 0
	}
	return aloneSlack
}

// noteTenant records that a request has arrived. If it ends the time in which another tenant
// saturated the node alone, the limit loses the part that was due to the slack.
func (l *limiter) noteTenant(t Tenant, isSaturated bool) {
	if t == l.tenant {
		return
	}

	now := time.Now()
	if slack := l.slack(now); slack > 0 && isSaturated {
		l.limit = max(minLoad, l.limit*int64(minTarget)/int64(minTarget+slack))
		l.round = round{began: now}
	}
	l.tenant, l.tenantSince = t, now
}

// grant returns the lease for a request that is admitted in addition to the given load.
func (l *limiter) grant(kind Kind, cost, load int64, now time.Time) lease {
	l.round.peak = max(l.round.peak, load+cost)
	if load >= minLoad && l.limit > minLoad && l.round.savedLimit == 0 {
		l.lastHeavy = now
	}

	c := &l.classes[kind][min(bits.Len64(uint64(cost)), costClasses)-1]
	target := max(lowestTarget(cost), 2*c.baseline)
	return lease{
		began:   now,
		expires: now.Add(leaseTargets * target),
		target:  target,
		class:   c,
		cost:    cost,
		isWrite: kind == Write,
	}
}

// observe records the latency of a finished request, and adjusts the limit at the end of a round.
func (l *limiter) observe(ls lease, latency time.Duration, now time.Time) {
	target := ls.target
	if ls.isWrite {
		target = max(target, lowestTarget(ls.cost)+l.slack(now))
	}

	// The cap keeps a few stalled requests, or one pause of the process, from outweighing the rest.
	c, r := ls.class, &l.round
	latency = min(latency, 2*target)

	c.recent += (latency - c.recent) / 16
	if ls.began.After(l.lastHeavy) && (!l.isCPUBusy || latency < c.baseline) {
		c.baseline += (min(latency, ls.target) - c.baseline) / 4
		if !r.isLimited && !r.followsLimited {
			c.calm = c.baseline
		}
	} else {
		c.baseline = min(c.baseline, 2*c.recent)
	}

	if ls.began.Before(r.began) {
		return
	}

	r.cost += ls.cost
	r.delay += float64(ls.cost) * float64(latency) / float64(target)
	r.usesBaseline = r.usesBaseline || ls.target > lowestTarget(ls.cost)

	age := now.Sub(r.began)
	if age >= minRound && r.cost >= min(r.peak, l.limit) || age >= maxRound && !r.isLimited {
		l.endRound(now)
	}
}

// relax restores the resting limit if a whole round has measured no request. Only the requests of
// busy keys are running then, and they could never raise a limit that an earlier flood has lowered.
func (l *limiter) relax(now time.Time) {
	if l.round.cost == 0 && now.Sub(l.round.began) >= maxRound {
		l.limit = max(l.limit, restingLoad)
		l.round = round{began: now}
	}
}

// endRound sets the limit at which a saturated cluster would meet the targets.
func (l *limiter) endRound(now time.Time) {
	r := l.round
	l.round = round{began: now, followsLimited: r.isLimited}
	ratio := max(r.delay/float64(r.cost), 0.5)

	switch {
	case r.savedLimit > 0:
		l.limit = r.savedLimit
	case ratio > 1 && r.peak >= 2*minLoad || r.isLimited:
		l.limit = max(minLoad, int64(float64(l.limit)/ratio))
	default:
		l.limit = min(2*l.limit, max(restingLoad, 2*r.peak))
	}

	l.isCPUBusy = r.peak >= minLoad && l.checkCPU != nil && l.checkCPU()
	if l.isCPUBusy {
		l.lowerBaselines()
	}

	if !r.isLimited {
		l.unprobed = 0
	} else if r.usesBaseline {
		l.unprobed++
	}
	if l.unprobed >= probeInterval {
		l.round.savedLimit, l.unprobed = l.limit, 0
		l.limit = max(minLoad, l.limit/probeDivisor)
	}
}

// lowerBaselines moves each baseline an eighth of the way towards its value without queueing.
func (l *limiter) lowerBaselines() {
	for kind := range l.classes {
		for i := range l.classes[kind] {
			c := &l.classes[kind][i]
			c.baseline -= max(c.baseline-c.calm, 0) / 8
		}
	}
}
