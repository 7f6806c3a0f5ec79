package antientropy

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"starling/antientropy/purge"
	"starling/internal/rpc"
	"starling/internal/throttle"
	"starling/ring"
	"starling/store/replica"
)

// Exchanger compares this node's partitions with their other owners, repairs
// what differs, and knows when each pair was last proven equal. Make it with
// [NewExchanger] and keep [Exchanger.Run] running. Its methods are safe for
// concurrent use.
type Exchanger struct {
	opts    ExchangerOptions
	metrics *exchangeMetrics
	pace    *throttle.Limiter
	kick    chan struct{}
	start   time.Time

	mu      sync.Mutex
	running bool
	ledger  ledger
}

var _ Meter = (*Exchanger)(nil)

// NewExchanger checks the options and registers the metrics.
func NewExchanger(o ExchangerOptions) (*Exchanger, error) {
	o, err := o.complete()
	if err != nil {
		return nil, err
	}
	x := &Exchanger{opts: o, pace: throttle.NewLimiter(throttle.Repair, throttle.Fixed(o.BytesPerSecond), o.Pressure), kick: make(chan struct{}, 1), start: time.Now()}
	x.ledger = ledger{self: o.Replica.Self(), interval: o.Interval, always: o.Enabled}
	if x.metrics, err = newExchangeMetrics(x); err != nil {
		return nil, fmt.Errorf("antientropy: metrics: %w", err)
	}
	return x, nil
}

// now is the time since the start, by a clock that nobody sets.
func (x *Exchanger) now() time.Duration { return time.Since(x.start) }

// The bounds of the time between two looks at what is due: a fraction of the
// interval, so that comparisons are spread over it and still share messages.
const (
	looksPerInterval = 10
	minTick          = 10 * time.Millisecond
	maxTick          = time.Second
)

// Run begins exchanges until ctx ends, waits for those under way, and returns
// nil. Only one Run may be running.
func (x *Exchanger) Run(ctx context.Context) error {
	if !x.setRunning(true) {
		return errors.New("antientropy: already running")
	}
	defer x.setRunning(false)
	var passes sync.WaitGroup
	defer passes.Wait()
	ticker := time.NewTicker(min(max(x.opts.Interval/looksPerInterval, minTick), maxTick))
	defer ticker.Stop()
	for ctx.Err() == nil {
		x.look()
		for _, peer := range x.begin() {
			passes.Go(func() { x.pass(ctx, peer) })
		}
		select {
		case <-ctx.Done():
		case <-ticker.C:
		case <-x.kick:
		}
	}
	return nil
}

// setRunning reports whether that was a change.
func (x *Exchanger) setRunning(to bool) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	changed := x.running != to
	x.running = to
	return changed
}

// look takes in the view, and how the peers are.
func (x *Exchanger) look() {
	view := x.opts.Replica.View()
	x.mu.Lock()
	x.ledger.update(view, x.now())
	// A list, once made, is not changed: it may be walked without the lock.
	peers := x.ledger.peers
	x.mu.Unlock()
	for _, p := range peers {
		x.see(p.id)
	}
}

// see takes in how a peer is. It is asked without the lock: it has its own.
func (x *Exchanger) see(id ring.NodeID) {
	alive, boot := x.opts.Liveness.Alive(id), x.opts.Liveness.Boot(id)
	x.mu.Lock()
	defer x.mu.Unlock()
	x.ledger.see(x.now(), id, alive, boot)
}

func (x *Exchanger) begin() []ring.NodeID {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.ledger.begin(x.now())
}

// Kick has the view and the peers looked at now rather than at the next tick:
// call it when one of them changed. It never blocks.
func (x *Exchanger) Kick() {
	select {
	case x.kick <- struct{}{}:
	default: // a look is due already, and it will see what this one would
	}
}

// Hold leaves partitions alone for a while: this node begins no exchange of
// them, breaks off those under way before their next step, and refuses to
// compare them. A purge deletes at one owner after the other, and what it has
// deleted at one is not to be brought back by another. That would do no harm,
// but the purge would have to begin again.
func (x *Exchanger) Hold(partitions []uint32, d time.Duration) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.ledger.hold(partitions, x.now()+d)
}

// reservation is how long a partition stays reserved for a peer that began to
// exchange it: several times a turn, after which it would begin again.
const reservation = 30 * time.Second

// Admits implements [Meter].
func (x *Exchanger) Admits(peer ring.NodeID, partition uint32, begins bool) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	now := x.now()
	if begins {
		return x.ledger.reserve(now, partition, peer, now+reservation)
	}
	return !x.ledger.isHeld(now, partition)
}

// reserve is Admits for an exchange that this node begins. The reservation
// lasts until it is released.
func (x *Exchanger) reserve(peer ring.NodeID, partition uint32) (release func(), ok bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	ok = x.ledger.reserve(x.now(), partition, peer, math.MaxInt64)
	return func() {
		x.mu.Lock()
		defer x.mu.Unlock()
		x.ledger.release(x.now(), partition, peer)
	}, ok
}

func (x *Exchanger) held(partition uint32) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.ledger.isHeld(x.now(), partition)
}

// Verified reports whether this node's copy of a partition has been found equal to that of each
// other owner since the node started. If so, it lacks nothing that they had before that start.
func (x *Exchanger) Verified(partition uint32) bool {
	pl, err := x.opts.Replica.Placement(partition)
	x.mu.Lock()
	defer x.mu.Unlock()
	return err == nil && x.ledger.verified(pl)
}

// HintDropped records that a peer has missed a write to a partition, and that no
// node keeps a hint for it. That peer is then served before the
// others. It does nothing unless this node and the peer both own the partition.
func (x *Exchanger) HintDropped(peer ring.NodeID, partition uint32) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.ledger.hintDropped(peer, partition)
}

// DroppedHints counts the calls of [Exchanger.HintDropped] for partitions that
// have not been repaired since.
func (x *Exchanger) DroppedHints() int64 {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.ledger.droppedHints()
}

// Compared implements [Meter].
func (x *Exchanger) Compared(peer ring.NodeID, partition uint32, equal bool) {
	// A peer that came back may ask before the next look: what its return
	// makes void is what was proven before.
	x.see(peer)
	x.mu.Lock()
	defer x.mu.Unlock()
	x.ledger.compared(x.now(), peer, partition, equal)
}

// Repair makes pairs due now that this node begins exchanges of. There is one
// repair at a time: it fails with [ErrRepairRunning] while another runs. Other
// errors are [ErrNoPartition] and [ErrNotRunning]. The status is the last
// repair's in any case.
func (x *Exchanger) Repair(req RepairRequest) (RepairStatus, error) {
	x.look()
	x.mu.Lock()
	defer x.mu.Unlock()
	err := ErrNotRunning
	if x.running {
		err = x.ledger.startRepair(x.now(), time.Now(), req)
	}
	if err == nil {
		x.Kick()
	}
	return x.ledger.repair.status(), err
}

// RepairStatus is how far the last repair is.
func (x *Exchanger) RepairStatus() RepairStatus {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.ledger.repair.status()
}

// HandleReport says how far this node's copies have converged with those of others.
func (x *Exchanger) HandleReport(context.Context) (Report, error) {
	x.look()
	r := Report{Pairs: x.pairs()}
	if v := x.opts.Replica.View(); v != nil {
		r.Filling = len(v.PendingFor(x.opts.Replica.Self()))
	}
	for _, t := range x.opts.Replica.HintTotals() {
		r.Hints += t.Hints
	}
	if x.opts.Blockers != nil {
		r.Blockers = x.opts.Blockers()
	}
	if x.opts.ScrubAge != nil {
		r.ScrubAge = x.opts.ScrubAge()
	}
	var err error
	if r.Tombstones, err = x.opts.Replica.Tombstones(); err != nil {
		return Report{}, fmt.Errorf("antientropy: counting tombstones: %w", err)
	}
	return r, nil
}

func (x *Exchanger) pairs() []Pair {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.ledger.report(x.now())
}

// Oldest returns the longest time since a pair was proven equal, and counts the pairs that
// are not known to be equal now.
func (x *Exchanger) Oldest() (age time.Duration, open int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.ledger.oldest(x.now())
}

// compared counts the pairs that this node compares.
func (x *Exchanger) compared() (n int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, peer := range x.ledger.peers {
		n += len(peer.pairs)
	}
	return n
}

// Defaults of ExchangerOptions.
const (
	DefaultInterval       = 10 * time.Second
	DefaultBytesPerSecond = 64 << 20
	DefaultPageBytes      = 1 << 20
	DefaultCallTimeout    = 10 * time.Second
)

// MaxPeers is how many peers a node exchanges with at once, as the one that
// begins.
const MaxPeers = 2

// turnTime is how long a pass with one peer goes on while there is work: then
// the peers that wait come first.
const turnTime = time.Second

// Liveness is what the exchanger needs of the cluster map.
type Liveness interface {
	// Alive is the failure detector's opinion of a member.
	Alive(id ring.NodeID) bool
	// Boot numbers the start of a member's store, as known here; it only ever
	// rises. 0: not known.
	Boot(id ring.NodeID) uint64
	// Refresh exchanges cluster maps with a member.
	Refresh(ctx context.Context, id ring.NodeID) error
}

// ExchangerOptions configures an [Exchanger]. Zero values are the defaults.
type ExchangerOptions struct {
	// Replica is this node's copies.
	Replica  *replica.Replica
	Peers    rpc.Caller
	Liveness Liveness
	// Enabled: partitions are compared by themselves. Else only a repair that
	// is asked for begins exchanges here; those of other owners are answered,
	// and their proofs noted, all the same.
	Enabled bool
	// Interval is the time in which this node begins an exchange of each of
	// its pairs once, if the peer is there.
	Interval time.Duration
	// BytesPerSecond is the most that all exchanges together fetch and push,
	// in encoded objects with their names.
	BytesPerSecond int64
	// Pressure says how busy this node is with requests of clients: 0 idle, 1
	// as busy as it may be. May be nil: always idle.
	Pressure func() float64
	// PageBytes ends the page of a fetch and of a push
	// ([MinPageBytes]..[MaxPageBytes]).
	PageBytes int
	// CallTimeout bounds one request to a peer.
	CallTimeout time.Duration
	// Blockers are those of the [Report]; may be nil.
	Blockers func() []purge.Blocker
	// ScrubAge supplies that field of the [Report]. It may be nil.
	ScrubAge func() time.Duration
	// PeerName labels a peer in logs; default its ID.
	PeerName func(ring.NodeID) string
	// Logger may be nil: nothing is logged.
	Logger *slog.Logger
	// Metrics may be nil.
	Metrics prometheus.Registerer
}

// complete checks the options and fills in the defaults.
func (o ExchangerOptions) complete() (ExchangerOptions, error) {
	switch {
	case o.Replica == nil || o.Peers == nil || o.Liveness == nil:
		return o, errors.New("antientropy: Replica, Peers and Liveness must be set")
	case o.Interval < 0 || o.BytesPerSecond < 0 || o.PageBytes < 0 || o.CallTimeout < 0:
		return o, errors.New("antientropy: an option is below zero")
	}
	setDefault(&o.Interval, DefaultInterval)
	setDefault(&o.BytesPerSecond, DefaultBytesPerSecond)
	setDefault(&o.PageBytes, DefaultPageBytes)
	o.PageBytes = min(max(o.PageBytes, MinPageBytes), MaxPageBytes)
	setDefault(&o.CallTimeout, DefaultCallTimeout)
	if o.Pressure == nil {
		o.Pressure = func() float64 { return 0 }
	}
	if o.PeerName == nil {
		o.PeerName = ring.NodeID.String
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	return o, nil
}

func setDefault[T int | int64 | time.Duration](v *T, d T) {
	if *v == 0 {
		*v = d
	}
}

// exchangeMetrics are handles, so that nothing is looked up per exchange.
type exchangeMetrics struct {
	exchanges     [numOutcomes]prometheus.Counter
	fetched       shippedMetrics
	pushed        shippedMetrics
	redundantPush prometheus.Counter
}

type shippedMetrics struct{ keys, bytes prometheus.Counter }

func newExchangeMetrics(x *Exchanger) (*exchangeMetrics, error) {
	exchanges := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "starling_antientropy_exchanges_total",
		Help: "Comparisons of a partition with another owner that this node started, by result."}, []string{"result"})
	keys := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "starling_antientropy_shipped_keys_total",
		Help: "Objects that this node fetched from other owners and pushed to them because replicas differed."}, []string{"direction"})
	bytes := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "starling_antientropy_shipped_bytes_total",
		Help: "Bytes of the objects that were fetched and pushed."}, []string{"direction"})
	m := &exchangeMetrics{
		fetched: shippedMetrics{keys.WithLabelValues("fetched"), bytes.WithLabelValues("fetched")},
		pushed:  shippedMetrics{keys.WithLabelValues("pushed"), bytes.WithLabelValues("pushed")},
		redundantPush: prometheus.NewCounter(prometheus.CounterOpts{Name: "starling_antientropy_redundant_pushes_total",
			Help: "Objects pushed to owners that already had them by then."}),
	}
	for o := range m.exchanges {
		m.exchanges[o] = exchanges.WithLabelValues(outcomeNames[o])
	}
	if x.opts.Metrics == nil {
		return m, nil
	}
	oldest := prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "starling_antientropy_oldest_proof_seconds",
		Help: "Longest time, over all pairs of owners, since the two were last proven equal."}, func() float64 {
		age, _ := x.Oldest()
		return age.Seconds()
	})
	open := prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "starling_antientropy_open_pairs",
		Help: "Pairs of this node and another owner of a partition that are not known to be equal."}, func() float64 {
		_, n := x.Oldest()
		return float64(n)
	})
	pairs := prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "starling_antientropy_pairs",
		Help: "Pairs of this node and another owner of a partition that anti-entropy compares."}, func() float64 {
		return float64(x.compared())
	})
	for _, c := range []prometheus.Collector{exchanges, keys, bytes, m.redundantPush, oldest, open, pairs} {
		if err := x.opts.Metrics.Register(c); err != nil {
			return nil, err
		}
	}
	return m, nil
}

func (m *shippedMetrics) add(keys, bytes int) {
	m.keys.Add(float64(keys))
	m.bytes.Add(float64(bytes))
}
