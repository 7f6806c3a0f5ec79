package breaker

import (
	"time"

	"starling/internal/backoff"
)

// Reads that begin within burstTime can share their system calls if they go to one peer, so up to
// maxBurst calls of that time do not make it look busier to a read. That is fewer than a
// coordinator can hedge at once, should the peer hang.
const (
	burstTime = time.Millisecond
	maxBurst  = 12
)

// Peer is the model of one peer. Make it with [New]. It is not safe for
// concurrent use.
type Peer struct {
	cfg      Config
	breaker  breaker
	inFlight int
	// burst counts the calls under way that began within burstTime from burstAt.
	burst   int
	burstAt time.Time
	latency [numClasses]latency
	// busy is the penalty for Busy answers at the time of the last one.
	busy   float64
	busyAt time.Time
}

// New is a peer of which nothing is known: its breaker is closed, its cost 0.
func New(cfg Config) *Peer {
	p := &Peer{cfg: cfg.withDefaults()}
	p.breaker.cfg = &p.cfg
	for c := range p.latency {
		p.latency[c].cfg = &p.cfg
	}
	return p
}

// Begin says that a call is being sent. In a half-open breaker it is the trial.
func (p *Peer) Begin(now time.Time) {
	if now.Sub(p.burstAt) >= burstTime {
		p.burst, p.burstAt = 0, now
	}
	p.burst++
	p.inFlight++
	p.breaker.begin()
}

// End says how a call ended that began the time took ago.
func (p *Peer) End(now time.Time, c Class, took time.Duration, o Outcome) {
	took = max(took, 0)
	p.inFlight = max(p.inFlight-1, 0)
	if !now.Add(-took).Before(p.burstAt) {
		p.burst = max(p.burst-1, 0)
	}
	p.breaker.end(now, now.Add(-took), o, p.inFlight)
	switch o {
	case OK:
		p.latency[c].sample(now, took)
	case Busy:
		p.latency[c].refused(now, took)
		p.busy = min(p.penalty(now)+p.cfg.BusyPenalty, p.cfg.MaxBusy)
		p.busyAt = now
	case Expired:
		p.latency[c].atLeast(now, took)
	}
}

// Breaker is the state of the peer's breaker.
func (p *Peer) Breaker() State { return p.breaker.state }

// Usable says whether to send the peer a call now. alive is the failure
// detector's opinion. A closed breaker lets calls through if the detector or
// an answer within [Config.Fresh] vouches for the peer; a half-open one, one
// at a time; an open one none.
func (p *Peer) Usable(now time.Time, alive bool) bool { return p.breaker.usable(now, alive) }

// ProbeDue says whether to ping the peer now: if its breaker is open and the
// pause over, or the failure detector has just seen it come back, or closed with nobody to vouch for the peer. The ping counts as
// sent, and no other is due before [Peer.Probed].
func (p *Peer) ProbeDue(now time.Time, alive bool) bool { return p.breaker.probeDue(now, alive) }

// Probed says how a ping ended that was sent the time took ago; ok is that it
// was answered.
func (p *Peer) Probed(now time.Time, took time.Duration, ok bool) {
	p.breaker.probed(now, now.Add(-max(took, 0)), ok)
}

// Cost is for ordering peers, the cheapest first: the estimate of the class's
// latency times one more than the calls under way, Busy answers counting as
// some calls more; for a read, those that have just begun do not count. It is 0 for a peer
// that no call of the class is known of, and falls towards 0 while there is no news.
func (p *Peer) Cost(now time.Time, c Class) time.Duration {
	calls := p.inFlight
	if c == Read && now.Sub(p.burstAt) < burstTime {
		calls -= min(p.burst, maxBurst, calls)
	}
	load := 1 + float64(calls) + p.penalty(now)
	return time.Duration(p.latency[c].estimate(now) * load * float64(time.Second))
}

func (p *Peer) penalty(now time.Time) float64 {
	return p.busy * halved(now.Sub(p.busyAt), p.cfg.BusyHalving)
}

// P95 is the time within which 95 of 100 recent calls of the class were
// answered, less than 10 % off. It is 0 while too few are known.
func (p *Peer) P95(now time.Time, c Class) time.Duration {
	h := &p.latency[c].hist
	if h.total(now, p.cfg.SampleHalving) < p.cfg.MinSamples {
		return 0
	}
	return h.quantile(0.95)
}

// Snapshot is what a status page shows of a peer.
type Snapshot struct {
	Breaker State
	// InFlight counts the calls under way.
	InFlight int
	// ReadP95 and WriteP95 are those of [Peer.P95].
	ReadP95, WriteP95 time.Duration
}

// Snapshot is the peer at this time.
func (p *Peer) Snapshot(now time.Time) Snapshot {
	return Snapshot{
		Breaker: p.breaker.state, InFlight: p.inFlight,
		ReadP95: p.P95(now, Read), WriteP95: p.P95(now, Write),
	}
}

// State is the state of a peer's breaker.
type State uint8

// The states. Closed lets requests through, HalfOpen one at a time, Open none.
const (
	Closed State = iota
	HalfOpen
	Open
)

// String is the state's name in answers and metrics.
func (s State) String() string { return [...]string{"closed", "half_open", "open"}[s] }

// Class is the kind of a call. Latencies are kept apart by it, because a
// write waits for a disk where a read does not, and a listing goes through many
// keys.
type Class uint8

// The classes.
const (
	Read Class = iota
	Write
	List
	numClasses
)

// Outcome is how a call ended.
type Outcome uint8

// The outcomes.
const (
	// OK: the peer answered, be it with a refusal such as a stale ring.
	OK Outcome = iota
	// Busy: the peer answered that it is overloaded.
	Busy
	// Unreachable: there was no connection and nothing was sent.
	Unreachable
	// Lost: the connection ended with the call under way.
	Lost
	// Expired: the caller's own deadline or cancellation ended the wait. The
	// answer would have taken at least that long.
	Expired
)

// Config holds the thresholds of a [Peer]. A field that is not positive has
// its default.
type Config struct {
	// Fresh is how long an answer outweighs the failure detector; default 2 s.
	Fresh time.Duration
	// FirstProbe is the pause between the opening of a breaker and its first
	// probe, default 50 ms; it doubles to at most MaxBackoff, default 1 s.
	FirstProbe, MaxBackoff time.Duration
	// Steady is how long a breaker must have been closed for its next opening
	// to start with FirstProbe again; default 5 s.
	Steady time.Duration
	// ExpiredTrials is how many trials of a half-open breaker that expire one
	// after the other open it; default 3. A trial that was given up before it
	// had Patience, default 100 ms, says nothing and is not counted: the quorum
	// may just have been complete without it.
	ExpiredTrials int
	Patience      time.Duration
	// Weight is the share of a new sample in the estimate of latency, over 0
	// and at most 1; default 0.2.
	Weight float64
	// Stale is the silence after which an estimate starts to fall, halving
	// every Halving; defaults 2 s and 1 s.
	Stale, Halving time.Duration
	// BusyPenalty is what one Busy answer adds to the cost, counted in calls
	// under way; default 4. The sum is at most MaxBusy, default 64, and halves
	// every BusyHalving, default 1 s.
	BusyPenalty, MaxBusy float64
	BusyHalving          time.Duration
	// SampleHalving is the age at which a sample of the percentiles counts
	// half; default 10 s. With fewer than MinSamples, default 5, so counted,
	// there is no percentile.
	SampleHalving time.Duration
	MinSamples    float64
}

func (c Config) withDefaults() Config {
	setDefault(&c.Fresh, 2*time.Second)
	setDefault(&c.FirstProbe, 50*time.Millisecond)
	setDefault(&c.MaxBackoff, time.Second)
	setDefault(&c.Steady, 5*time.Second)
	setDefault(&c.ExpiredTrials, 3)
	setDefault(&c.Patience, 100*time.Millisecond)
	setDefault(&c.Weight, 0.2)
	setDefault(&c.Stale, 2*time.Second)
	setDefault(&c.Halving, time.Second)
	setDefault(&c.BusyPenalty, 4)
	setDefault(&c.MaxBusy, 64)
	setDefault(&c.BusyHalving, time.Second)
	setDefault(&c.SampleHalving, 10*time.Second)
	setDefault(&c.MinSamples, 5)
	c.Weight = min(c.Weight, 1)
	c.MaxBackoff = max(c.MaxBackoff, c.FirstProbe)
	return c
}

func setDefault[T int | float64 | time.Duration](v *T, d T) {
	if *v <= 0 {
		*v = d
	}
}

// breaker is the state machine of the package comment.
type breaker struct {
	cfg   *Config
	state State
	// since is when the state was entered, halfOpened when the breaker last
	// became half open; both zero for one that has never opened. Only calls
	// begun after halfOpened can open it.
	since, halfOpened time.Time
	// openings counts the openings and failed probes since the peer was last steady. probeAt is the
	// end of the pause that they call for.
	openings int
	probeAt  time.Time
	probing  bool
	// gone: the failure detector did not see the peer when probeDue was asked
	// last.
	gone bool
	// trials counts the calls under way that were begun while half open,
	// expired those that expired since.
	trials, expired int
	// answered is when the peer last answered anything.
	answered time.Time
}

func (b *breaker) usable(now time.Time, alive bool) bool {
	switch b.state {
	case Closed:
		return alive || b.fresh(now)
	case HalfOpen:
		return b.trials == 0
	default:
		return false
	}
}

func (b *breaker) fresh(now time.Time) bool {
	return !b.answered.IsZero() && now.Sub(b.answered) <= b.cfg.Fresh
}

func (b *breaker) begin() {
	if b.state == HalfOpen {
		b.trials++
	}
}

// end learns how a call begun at the given time ended, and how many others
// are still under way.
func (b *breaker) end(now, began time.Time, o Outcome, others int) {
	news := !began.Before(b.halfOpened)
	if b.state == HalfOpen && news && b.trials > 0 {
		b.trials--
	}
	// Should a caller have measured badly, the trial ends at the latest with
	// the last call: nothing may keep a half-open peer unusable for ever.
	b.trials = min(b.trials, others)
	switch o {
	case OK, Busy:
		b.answered = now
		if b.state == HalfOpen {
			b.enter(now, Closed)
		}
	case Unreachable, Lost:
		if b.state != Open && news {
			b.open(now)
		}
	case Expired:
		if b.state == HalfOpen && news && now.Sub(began) >= b.cfg.Patience {
			b.trialExpired(now)
		}
	}
}

func (b *breaker) trialExpired(now time.Time) {
	if b.expired++; b.expired >= b.cfg.ExpiredTrials {
		b.open(now)
	}
}

// probeDue says whether to send a probe, and takes it as sent. News that the
// peer is back ends the pause.
func (b *breaker) probeDue(now time.Time, alive bool) bool {
	back := alive && b.gone
	b.gone = !alive
	due := b.state == Open && (back || !now.Before(b.probeAt)) || b.state == Closed && !b.usable(now, alive)
	if b.probing || !due {
		return false
	}
	b.probing = true
	return true
}

// probed learns how a probe sent at the given time ended.
func (b *breaker) probed(now, sent time.Time, ok bool) {
	b.probing = false
	if ok {
		b.answered = now
	}
	switch {
	case b.state == Open && sent.Before(b.since):
		// It was on its way when the peer failed: the failure is the newer news.
	case b.state == Open && ok:
		b.enter(now, HalfOpen)
	case b.state == Open:
		b.postpone(now)
	case b.state == Closed && !ok:
		b.open(now)
	}
}

func (b *breaker) open(now time.Time) {
	if b.state == Closed && now.Sub(b.since) >= b.cfg.Steady {
		b.openings = 0
	}
	b.enter(now, Open)
	b.postpone(now)
}

func (b *breaker) postpone(now time.Time) {
	b.openings++
	b.probeAt = now.Add(backoff.Exponential{First: b.cfg.FirstProbe, Max: b.cfg.MaxBackoff}.Delay(b.openings))
}

func (b *breaker) enter(now time.Time, s State) {
	b.state, b.since = s, now
	b.trials, b.expired = 0, 0
	if s == HalfOpen {
		b.halfOpened = now
	}
}

// Budget bounds hedges to a share of the reads, so that a cluster where all
// are slow is not asked twice for everything. It is not safe for concurrent
// use.
type Budget struct {
	perMille, tokens, limit int // tokens are thousandths of a hedge
}

const hedge = 1000

// NewBudget allows perMille (0 to 1000) hedges for 1000 reads, and burst of
// them before any read. What is not spent is saved up to burst, at least 1.
func NewBudget(perMille, burst int) *Budget {
	perMille, burst = min(max(perMille, 0), hedge), max(burst, 0)
	return &Budget{perMille: perMille, tokens: burst * hedge, limit: max(burst, 1) * hedge}
}

// Earn counts a read.
func (b *Budget) Earn() { b.tokens = min(b.tokens+b.perMille, b.limit) }

// Spend says whether there may be a hedge now, and counts it.
func (b *Budget) Spend() bool {
	if b.tokens < hedge {
		return false
	}
	b.tokens -= hedge
	return true
}
