package breaker

import (
	"time"

	"starling/internal/backoff"
)

// Reads to one peer that start within burstTime can share system calls, so up to maxBurst such
// calls do not raise the peer's cost for reads. maxBurst is below the number of reads that a
// coordinator can hedge at once, in case the peer hangs.
const (
	burstTime = time.Millisecond
	maxBurst  = 12
)

// Peer tracks the health of one peer. Create one with [New]. It is not safe for concurrent use.
type Peer struct {
	breaker  breaker
	inFlight int
	// burst counts the calls in flight that started within burstTime of burstAt.
	burst    int
	burstAt  time.Time
	latency  [numClasses]latency
	distance distance
	// dueAt is when the next response is due, or zero if no call awaits one. longestTravel is the
	// longest travel time of a call since the peer last had none in flight.
	dueAt         time.Time
	longestTravel time.Duration
	// busy is the accumulated penalty for Busy responses as of busyAt, the time of the last one.
	busy   float64
	busyAt time.Time
}

// New returns a Peer with a closed breaker and a cost of 0.
func New() *Peer { return &Peer{} }

// Begin records the start of a call. If the breaker is half open, the call is its trial. onward is
// the usual time for which the peer must wait for other nodes before it can respond.
func (p *Peer) Begin(now time.Time, onward time.Duration) {
	if now.Sub(p.burstAt) >= burstTime {
		p.burst, p.burstAt = 0, now
	}

	travel := p.Distance() + onward
	if due := now.Add(travel); p.dueAt.IsZero() || due.Before(p.dueAt) {
		p.dueAt = due
	}
	if p.inFlight == 0 || travel > p.longestTravel {
		p.longestTravel = travel
	}

	p.burst++
	p.inFlight++
	p.breaker.begin()
}

// End records the outcome of a call that ran for elapsed and ended now.
func (p *Peer) End(now time.Time, c Class, elapsed time.Duration, o Outcome) {
	elapsed = max(elapsed, 0)
	p.inFlight = max(p.inFlight-1, 0)
	if !now.Add(-elapsed).Before(p.burstAt) {
		p.burst = max(p.burst-1, 0)
	}

	// An abandoned call leaves a long silence in place, until a probe or another call ends it.
	if o != Expired || p.inFlight == 0 && p.Silence(now) < LongSilence {
		p.endSilence(now)
	}

	p.breaker.end(now, now.Add(-elapsed), o, p.inFlight)
	switch o {
	case OK:
		p.latency[c].sample(now, elapsed)
	case Busy:
		p.latency[c].sampleRejection(now, elapsed)
		p.busy = min(p.penalty(now)+busyPenalty, maxBusy)
		p.busyAt = now
	case Expired:
		p.latency[c].sampleLowerBound(now, elapsed)
	}
}

// LongSilence is the [Peer.Silence] from which a peer may be frozen.
const LongSilence = 50 * time.Millisecond

// Silence returns how long the peer has responded to nothing although a response was due. A
// response is due once the call has had time to travel; see [Peer.Begin] and [Peer.Distance].
func (p *Peer) Silence(now time.Time) time.Duration {
	if p.dueAt.IsZero() {
		return 0
	}
	return max(0, now.Sub(p.dueAt))
}

func (p *Peer) endSilence(now time.Time) {
	p.dueAt = time.Time{}
	if p.inFlight > 0 {
		p.dueAt = now.Add(p.longestTravel)
	}
}

// Latency returns the moving average of the latency of class c. It decays towards [Peer.Distance]
// while no new samples arrive.
func (p *Peer) Latency(now time.Time, c Class) time.Duration {
	return max(p.Distance(), time.Duration(p.latency[c].estimate(now)*float64(time.Second)))
}

// RespondedAt returns the time of the peer's last response, or the zero time.
func (p *Peer) RespondedAt() time.Time { return p.breaker.respondedAt }

// Breaker returns the state of the peer's circuit breaker.
func (p *Peer) Breaker() State { return p.breaker.state }

// Usable reports whether to send the peer a call now. alive is the failure detector's result.
//
// A closed breaker allows calls if alive is true or the peer has responded within
// responseTrustPeriod. A half-open breaker allows one call at a time, and an open breaker
// allows none.
func (p *Peer) Usable(now time.Time, alive bool) bool { return p.breaker.usable(now, alive) }

// ProbeDue reports whether to ping the peer now. With an open breaker, a ping is due when the
// backoff has passed or the failure detector has just seen the peer return. With a closed breaker,
// it is due if the peer is not usable, or if its last calls were abandoned after a [LongSilence].
// After returning true, ProbeDue returns false until [Peer.RecordProbe] is called.
func (p *Peer) ProbeDue(now time.Time, alive bool) bool {
	return p.breaker.probeDue(now, alive, p.inFlight == 0 && p.Silence(now) >= LongSilence)
}

// RecordProbe records the result of a ping whose round trip took elapsed. ok is true if the peer
// responded.
func (p *Peer) RecordProbe(now time.Time, elapsed time.Duration, ok bool) {
	if ok {
		p.RecordRoundTrip(now, elapsed)
		p.endSilence(now)
	}
	p.breaker.recordProbe(now, now.Add(-max(elapsed, 0)), ok)
}

// Cost returns a value for ranking peers, where lower is better. It is the [Peer.Latency] of
// class c times one plus the number of calls in flight. Recent Busy responses count as additional
// calls. For reads, calls that have only just started are not counted. The peer's distance counts
// only once, because calls travel concurrently.
func (p *Peer) Cost(now time.Time, c Class) time.Duration {
	calls := p.inFlight
	if c == Read && now.Sub(p.burstAt) < burstTime {
		calls -= min(p.burst, maxBurst, calls)
	}
	load := 1 + float64(calls) + p.penalty(now)
	return p.Distance() + time.Duration(float64(p.Latency(now, c)-p.Distance())*load)
}

func (p *Peer) penalty(now time.Time) float64 {
	return p.busy * decayFactor(now.Sub(p.busyAt), busyHalfLife)
}

// P95 returns the 95th percentile latency of recent calls of class c, accurate to within 10%. It
// returns 0 if there are too few samples.
func (p *Peer) P95(now time.Time, c Class) time.Duration {
	h := &p.latency[c].hist
	if h.total(now) < minSamples {
		return 0
	}
	return h.quantile(0.95)
}

// Snapshot is the state of a peer for status reports.
type Snapshot struct {
	Breaker State
	// InFlight is the number of outstanding calls.
	InFlight int
	// ReadP95 and WriteP95 are the results of [Peer.P95] for reads and writes.
	ReadP95, WriteP95 time.Duration
}

// Snapshot returns the peer's current state.
func (p *Peer) Snapshot(now time.Time) Snapshot {
	return Snapshot{
		Breaker:  p.breaker.state,
		InFlight: p.inFlight,
		ReadP95:  p.P95(now, Read),
		WriteP95: p.P95(now, Write),
	}
}

// State is the state of a peer's breaker.
type State uint8

// The circuit breaker states. Closed allows all requests, HalfOpen allows one at a time, and Open
// allows none.
const (
	Closed State = iota
	HalfOpen
	Open
)

// String returns the state's name in API responses and metrics.
func (s State) String() string { return [...]string{"closed", "half_open", "open"}[s] }

// Class is the kind of a call. Latency is tracked per class, because a write waits for a sync, a
// read does not, and a listing scans many keys.
type Class uint8

// The latency classes.
const (
	Read Class = iota
	Write
	List
	numClasses
)

// Outcome is how a call ended.
type Outcome uint8

// The possible outcomes of a call.
const (
	// OK means that the peer responded, even if with a rejection such as a stale ring.
	OK Outcome = iota
	// Busy means that the peer reported being overloaded.
	Busy
	// Unreachable means that there was no connection, and nothing was sent.
	Unreachable
	// Lost means that the connection closed while the call was in flight.
	Lost
	// Expired means that the caller timed out or canceled the call. The elapsed time is a lower
	// bound on the latency.
	Expired
)

// The thresholds of a breaker.
const (
	// responseTrustPeriod is how long a response from the peer overrides the failure detector.
	responseTrustPeriod = 2 * time.Second

	// firstProbe is the delay from the opening of a breaker to its first probe. The delay doubles
	// up to maxBackoff, and is reset once the breaker has stayed closed for backoffResetAfter.
	firstProbe        = 50 * time.Millisecond
	maxBackoff        = time.Second
	backoffResetAfter = 5 * time.Second

	// expiredTrials is the number of consecutive expired trial calls that reopen a half-open
	// breaker. A trial abandoned in less than minTrialTime does not count, because the quorum may
	// simply have been reached without it.
	expiredTrials = 3
	minTrialTime  = 100 * time.Millisecond
)

// The parameters of the estimates of latency and load.
const (
	// sampleWeight is the weight of a new sample in the moving average of latency.
	sampleWeight = 0.2

	// After decayAfter without a sample, a latency estimate starts to decay with decayHalfLife.
	decayAfter    = 2 * time.Second
	decayHalfLife = time.Second

	// busyPenalty is the load that one Busy response adds, in units of calls in flight. The total
	// penalty is capped at maxBusy, and decays with busyHalfLife.
	busyPenalty  = 4
	maxBusy      = 64
	busyHalfLife = time.Second

	// sampleHalfLife is the age at which a sample has half its weight in the percentiles. No
	// percentile is reported while the total weight is below minSamples.
	sampleHalfLife = 10 * time.Second
	minSamples     = 5
)

// breaker is the state machine described in the package documentation.
type breaker struct {
	state State
	// since is when the current state was entered, and halfOpened is when the breaker last became
	// half open. Both are zero if it has never opened. Only calls started after halfOpened can open
	// it.
	since, halfOpened time.Time
	// openings counts the openings and failed probes since the backoff was last reset. probeAt is
	// when the resulting backoff ends.
	openings int
	probeAt  time.Time
	probing  bool
	// wasDown is true if the failure detector reported the peer as down in the last call to
	// probeDue.
	wasDown bool
	// trials counts the calls in flight that started while the breaker was half open. expired
	// counts the trials that have expired in this state.
	trials, expired int
	// respondedAt is the time of the peer's last response to a call or probe.
	respondedAt time.Time
}

func (b *breaker) usable(now time.Time, alive bool) bool {
	switch b.state {
	case Closed:
		return alive || b.respondedRecently(now)
	case HalfOpen:
		return b.trials == 0
	default:
		return false
	}
}

func (b *breaker) respondedRecently(now time.Time) bool {
	return !b.respondedAt.IsZero() && now.Sub(b.respondedAt) <= responseTrustPeriod
}

func (b *breaker) begin() {
	if b.state == HalfOpen {
		b.trials++
	}
}

// end records the outcome of a call that started at began. inFlight is the number of calls still in
// flight.
func (b *breaker) end(now, began time.Time, o Outcome, inFlight int) {
	isCurrent := !began.Before(b.halfOpened)
	if b.state == HalfOpen && isCurrent && b.trials > 0 {
		b.trials--
	}

	// If a caller reports a wrong duration, the trial still ends with the last call in flight. A
	// half-open peer must never stay unusable forever.
	b.trials = min(b.trials, inFlight)

	switch o {
	case OK, Busy:
		b.respondedAt = now
		if b.state == HalfOpen {
			b.enter(now, Closed)
		}
	case Unreachable, Lost:
		if b.state != Open && isCurrent {
			b.open(now)
		}
	case Expired:
		if b.state == HalfOpen && isCurrent && now.Sub(began) >= minTrialTime {
			b.trialExpired(now)
		}
	}
}

func (b *breaker) trialExpired(now time.Time) {
	b.expired++
	if b.expired >= expiredTrials {
		b.open(now)
	}
}

// probeDue reports whether to send a probe, and if so records it as in flight. The backoff ends
// early when the failure detector sees the peer return.
func (b *breaker) probeDue(now time.Time, alive, isSilent bool) bool {
	recovered := alive && b.wasDown
	b.wasDown = !alive
	due := b.state == Open && (recovered || !now.Before(b.probeAt)) ||
		b.state == Closed && (isSilent || !b.usable(now, alive))
	if b.probing || !due {
		return false
	}

	b.probing = true
	return true
}

// recordProbe records the result of a probe that was sent at the given time.
func (b *breaker) recordProbe(now, sent time.Time, ok bool) {
	b.probing = false
	if ok {
		b.respondedAt = now
	}

	switch {
	case b.state == Open && sent.Before(b.since):
		// Ignore the probe: it was sent before the failure that opened the breaker.
	case b.state == Open && ok:
		b.enter(now, HalfOpen)
	case b.state == Open:
		b.postpone(now)
	case b.state == Closed && !ok:
		b.open(now)
	}
}

func (b *breaker) open(now time.Time) {
	if b.state == Closed && now.Sub(b.since) >= backoffResetAfter {
		b.openings = 0
	}
	b.enter(now, Open)
	b.postpone(now)
}

func (b *breaker) postpone(now time.Time) {
	b.openings++
	b.probeAt = now.Add(backoff.Exponential{First: firstProbe, Max: maxBackoff}.Delay(b.openings))
}

func (b *breaker) enter(now time.Time, s State) {
	b.state, b.since = s, now
	b.trials, b.expired = 0, 0
	if s == HalfOpen {
		b.halfOpened = now
	}
}

// Budget limits hedged requests to a fraction of all reads, so that hedging does not double the
// load on a cluster in which every node is slow. It is not safe for concurrent use.
type Budget struct {
	perMille, tokens, limit int // tokens are thousandths of a hedge
}

const tokensPerHedge = 1000

// NewBudget returns a budget that allows perMille hedges (0 to 1000) per 1000 reads. It starts with
// burst hedges available. Unused hedges accumulate up to burst, or up to 1 if burst is 0.
func NewBudget(perMille, burst int) *Budget {
	perMille = min(max(perMille, 0), tokensPerHedge)
	burst = max(burst, 0)
	return &Budget{perMille: perMille, tokens: burst * tokensPerHedge, limit: max(burst, 1) * tokensPerHedge}
}

// Earn credits the budget for one read.
func (b *Budget) Earn() { b.tokens = min(b.tokens+b.perMille, b.limit) }

// Spend deducts one hedge from the budget, or returns false if none is available.
func (b *Budget) Spend() bool {
	if b.tokens < tokensPerHedge {
		return false
	}
	b.tokens -= tokensPerHedge
	return true
}
