package antientropy

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"starling/antientropy/purge"
	"starling/internal/rpc"
	"starling/ring"
	"starling/store/object"
)

// Roster knows the members of the cluster map.
type Roster interface {
	// Members lists all that are not removed, and who bumps the epoch for them:
	// the active one with the lowest ID; zero if there is none. The list is that of
	// a map at least as new as the one that the replica goes by.
	Members() (all []ring.NodeID, bumper ring.NodeID)
	// Alive is the failure detector's opinion of a member.
	Alive(id ring.NodeID) bool
}

// DefaultCollectInterval is the default of CollectorOptions.Interval.
const DefaultCollectInterval = 10 * time.Second

const (
	// DefaultCollectKeys is the default of CollectorOptions.Keys.
	DefaultCollectKeys = 1 << 16
	// roundBytes bounds the names and vectors of a round's keys, which are all in
	// memory.
	roundBytes = 16 << 20
	// probeKeys is enough to find out whether a member is back that held all up.
	probeKeys = 64
)

// CollectorOptions configures a [Collector]. Zero values are the defaults.
type CollectorOptions struct {
	Roster Roster
	// Local does this node's own part, Peers asks the others.
	Local *PurgeServer
	Peers rpc.Caller
	// Interval is the pause between two rounds when there is nothing to do, or
	// something has to wait.
	Interval time.Duration
	// Rest is the least pause after all partitions that this node leads were gone
	// through, and nothing had to wait.
	Rest time.Duration
	// Keys bounds those of a round. One bump of the epoch is for all of them.
	Keys int
	// CallTimeout bounds one request to a member.
	CallTimeout time.Duration
	// PeerName labels a member in logs; default its ID.
	PeerName func(ring.NodeID) string
	// Logger may be nil: nothing is logged.
	Logger *slog.Logger
	// Metrics may be nil.
	Metrics prometheus.Registerer
}

func (o CollectorOptions) complete() (CollectorOptions, error) {
	switch {
	case o.Roster == nil || o.Local == nil || o.Peers == nil:
		return o, errors.New("antientropy: Roster, Local and Peers must be set")
	case o.Interval < 0 || o.Rest < 0 || o.Keys < 0 || o.CallTimeout < 0:
		return o, errors.New("antientropy: an option is below zero")
	}
	setDefault(&o.Interval, DefaultCollectInterval)
	setDefault(&o.Keys, DefaultCollectKeys)
	setDefault(&o.CallTimeout, DefaultCallTimeout)
	if o.PeerName == nil {
		o.PeerName = ring.NodeID.String
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	return o, nil
}

// Collector leads the purge of the partitions of which its node is the first owner
// that is alive. Every node runs one. Should two lead the purge of a partition, or
// one that has stopped wake up again, each proof stands by itself.
type Collector struct {
	opts    CollectorOptions
	metrics *collectorMetrics

	// after is where the next round begins, most how many keys it is about.
	after object.Ref
	most  int
	// sweep has the blockers of the rounds since the last one that began at the
	// first key, last those of the sweep before.
	sweep, last map[ring.NodeID]string

	mu       sync.Mutex
	blockers []purge.Blocker
}

// NewCollector checks the options and registers the metrics.
func NewCollector(o CollectorOptions) (*Collector, error) {
	o, err := o.complete()
	if err != nil {
		return nil, err
	}
	r := &Collector{opts: o, most: o.Keys, sweep: map[ring.NodeID]string{}}
	r.metrics, err = newCollectorMetrics(r)
	return r, err
}

// Run purges until ctx ends. There is one round at a time.
func (r *Collector) Run(ctx context.Context) error {
	pause := time.NewTimer(until(r.opts.Interval))
	defer pause.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-pause.C:
		}
		pause.Reset(until(r.round(ctx)))
	}
}

// until is the time to the next multiple of a pause by the wall clock. So the
// rounds of all members begin at about the same time, and share an epoch.
func until(pause time.Duration) time.Duration {
	if pause == 0 {
		return 0
	}
	now := time.Now()
	return now.Truncate(pause).Add(pause).Sub(now)
}

// Blockers says what kept keys from being purged when they were last looked at,
// sorted by node: those of the partitions that this node leads.
func (r *Collector) Blockers() []purge.Blocker {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.blockers)
}

// round is one round. It returns the pause until the next.
func (r *Collector) round(ctx context.Context) (pause time.Duration) {
	v, ok := r.view()
	if !ok {
		return r.opts.Interval
	}
	keys, next, err := r.opts.Local.candidates(ctx, r.led(), r.after, r.most, roundBytes)
	if ctx.Err() != nil {
		return r.opts.Interval
	}
	if err != nil {
		r.stopped([]purge.Blocker{{Node: r.opts.Local.opts.Replica.Self(), Reason: "could not read what is to be purged: " + err.Error()}})
		return r.opts.Interval
	}
	core := purge.New(v, keys)
	for core.Step() != purge.Done {
		r.carryOut(ctx, core)
	}
	if ctx.Err() != nil {
		return r.opts.Interval // what was given up here says nothing of others
	}
	res := core.Result()
	r.metrics.count(len(keys), res)
	if res.Purged+res.Pruned > 0 {
		r.opts.Logger.Debug("antientropy: purged", "deleted", res.Purged, "pruned", res.Pruned)
	}
	if res.Stopped {
		r.stopped(res.Blockers)
		return r.opts.Interval
	}
	r.most = r.opts.Keys
	return r.learn(res, next)
}

// led are the partitions whose purge this node leads, in order.
func (r *Collector) led() (partitions []uint32) {
	v := r.opts.Local.opts.Replica.View()
	for p := range v.Ring().Config().Partitions {
		for _, id := range v.Placement(p).Owners {
			if id == r.opts.Local.opts.Replica.Self() {
				partitions = append(partitions, uint32(p))
			}
			if id == r.opts.Local.opts.Replica.Self() || r.opts.Roster.Alive(id) {
				break
			}
		}
	}
	return partitions
}

// view is what this node goes by now. The members are read after the placement.
func (r *Collector) view() (purge.View, bool) {
	v := r.opts.Local.opts.Replica.View()
	if v == nil {
		return purge.View{}, false
	}
	members, _ := r.opts.Roster.Members()
	return purge.View{Epoch: v.Epoch(), Members: members, Place: func(p uint32) (ring.Placement, bool) {
		return v.LookupPlacement(p)
	}}, true
}

// stopped takes in who holds everything up. It is tried again with a few keys,
// from the same place.
func (r *Collector) stopped(blockers []purge.Blocker) {
	r.most = min(probeKeys, r.opts.Keys)
	r.publish(r.last, r.sweep, reasons(blockers))
}

// learn takes in how a round went that nobody stopped, and returns the pause until
// the next.
func (r *Collector) learn(res purge.Result, next object.Ref) time.Duration {
	for _, b := range res.Blockers {
		r.sweep[b.Node] = b.Reason
	}
	r.after = next
	if next != (object.Ref{}) {
		// What the last sweep found may come yet in this one.
		r.publish(r.last, r.sweep)
		if res.Purged+res.Pruned > 0 {
			return 0
		}
		return r.opts.Interval
	}
	r.publish(r.sweep)
	r.last, r.sweep = r.sweep, map[ring.NodeID]string{}
	if len(r.last) > 0 {
		return r.opts.Interval
	}
	return max(r.opts.Interval, r.opts.Rest)
}

func reasons(blockers []purge.Blocker) map[ring.NodeID]string {
	of := map[ring.NodeID]string{}
	for _, b := range blockers {
		of[b.Node] = b.Reason
	}
	return of
}

// publish names who is in any of the maps; the last reason counts.
func (r *Collector) publish(maps ...map[ring.NodeID]string) {
	all := map[ring.NodeID]string{}
	for _, m := range maps {
		for id, reason := range m {
			all[id] = reason
		}
	}
	var list []purge.Blocker
	for id, reason := range all {
		list = append(list, purge.Blocker{Node: id, Reason: reason})
	}
	slices.SortFunc(list, func(a, b purge.Blocker) int { return a.Node.Compare(b.Node) })
	r.mu.Lock()
	before := r.blockers
	r.blockers = list
	r.mu.Unlock()
	if sameNodes(before, list) {
		return
	}
	for _, b := range list {
		r.opts.Logger.Debug("antientropy: a purge has to wait", "peer", r.opts.PeerName(b.Node), "reason", b.Reason)
	}
}

func sameNodes(a, b []purge.Blocker) bool {
	return slices.EqualFunc(a, b, func(a, b purge.Blocker) bool { return a.Node == b.Node })
}

// purgeCalls is how many members are asked at a time.
const purgeCalls = 16

// purgeBytes bounds the names and vectors of a message, by one key at most.
const purgeBytes = 256 << 10

// carryOut does all that a step asks for and reports it to the core. Members
// are asked at the same time, some at a time.
func (r *Collector) carryOut(ctx context.Context, core *purge.Round) {
	asks := core.Asks()
	if asks[0].Step == purge.Bumping {
		r.bump(ctx, core, asks[0].Epoch)
		return
	}
	reports := make([]func(), len(asks))
	var calls errgroup.Group
	calls.SetLimit(purgeCalls)
	for i, a := range asks {
		calls.Go(func() error {
			reports[i] = r.ask(ctx, core, a)
			return nil
		})
	}
	_ = calls.Wait() // no call fails
	for _, report := range reports {
		report()
	}
}

// ask asks one member, in as many messages as it takes, and gives back how to
// report its answer.
func (r *Collector) ask(ctx context.Context, core *purge.Round, a purge.Ask) (report func()) {
	failed := func(reason string) func() {
		return func() { core.Failed(a.Step, a.To, reason) }
	}
	parts := a.Split(MaxPurgeKeys, purgeBytes)
	if a.Step == purge.Clearing || a.Step == purge.Purging {
		done := 0
		for _, req := range parts {
			n, err := r.purge(ctx, a.To, req)
			if err != nil {
				return failed("could not be asked: " + err.Error())
			}
			done += int(n)
		}
		return func() { core.Purged(a.Step, a.To, done) }
	}
	answers := make([]purge.Verification, len(parts))
	for i, req := range parts {
		var err error
		if answers[i], err = r.verify(ctx, a.To, req); err != nil {
			return failed("could not be asked: " + err.Error())
		}
	}
	all, ok := purge.Join(parts, answers)
	if !ok {
		return failed("was restarted during the round")
	}
	return func() { core.Verified(a.Step, a.To, all) }
}

func (r *Collector) verify(ctx context.Context, to ring.NodeID, req purge.Request) (purge.Verification, error) {
	ctx, cancel := context.WithTimeout(ctx, r.opts.CallTimeout)
	defer cancel()
	if to == r.opts.Local.opts.Replica.Self() {
		return r.opts.Local.HandleVerify(ctx, req)
	}
	return verifyMethod.Call(ctx, r.opts.Peers, to, req)
}

func (r *Collector) purge(ctx context.Context, to ring.NodeID, req purge.Request) (done uint32, err error) {
	ctx, cancel := context.WithTimeout(ctx, r.opts.CallTimeout)
	defer cancel()
	if to == r.opts.Local.opts.Replica.Self() {
		return r.opts.Local.HandlePurge(ctx, req)
	}
	return purgeMethod.Call(ctx, r.opts.Peers, to, req)
}

// bump has the epoch bumped above that one by the member that does so for all.
func (r *Collector) bump(ctx context.Context, core *purge.Round, above uint64) {
	_, bumper := r.opts.Roster.Members()
	if bumper.IsZero() {
		core.NotBumped([]purge.Blocker{{Node: r.opts.Local.opts.Replica.Self(), Reason: "knows no active member that could bump the epoch"}})
		return
	}
	// It may have to wait for the time of the next one, and is busy for as long as
	// a call may take.
	ctx, cancel := context.WithTimeout(ctx, r.opts.CallTimeout+r.opts.Interval)
	defer cancel()
	var bumped Bumped
	var err error
	if bumper == r.opts.Local.opts.Replica.Self() {
		bumped, err = r.opts.Local.HandleBump(ctx, above)
	} else {
		bumped, err = bumpMethod.Call(ctx, r.opts.Peers, bumper, above)
	}
	v, ok := r.view()
	switch {
	case err != nil:
		core.NotBumped([]purge.Blocker{{Node: bumper, Reason: "could not bump the epoch: " + err.Error()}})
	case len(bumped.Blockers) > 0:
		core.NotBumped(bumped.Blockers)
	case !ok || v.Epoch < bumped.Epoch:
		core.NotBumped([]purge.Blocker{{Node: r.opts.Local.opts.Replica.Self(), Reason: "does not go by the epoch that was bumped"}})
	default:
		core.Bumped(v)
	}
}

// collectorMetrics are handles, so that nothing is looked up per round.
type collectorMetrics struct {
	idle, purged, blocked, waiting prometheus.Counter
	deletedKeys, prunedKeys        prometheus.Counter
	epochs                         prometheus.Counter
}

func newCollectorMetrics(r *Collector) (*collectorMetrics, error) {
	rounds := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "starling_purge_rounds_total",
		Help: "Purge rounds led by this node, by result: idle, purged (something), blocked (by a node), waiting (for owners to agree, or for actors to retire)."},
		[]string{"result"})
	keys := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "starling_purge_keys_total",
		Help: "Keys that all owners purged, or whose vectors they pruned, in rounds led by this node."}, []string{"done"})
	m := &collectorMetrics{
		idle: rounds.WithLabelValues("idle"), purged: rounds.WithLabelValues("purged"),
		blocked: rounds.WithLabelValues("blocked"), waiting: rounds.WithLabelValues("waiting"),
		deletedKeys: keys.WithLabelValues("deleted"), prunedKeys: keys.WithLabelValues("pruned"),
		epochs: prometheus.NewCounter(prometheus.CounterOpts{Name: "starling_purge_epochs_total",
			Help: "Purge rounds led by this node that bumped the epoch. Rounds of several nodes share one epoch."}),
	}
	if r.opts.Metrics == nil {
		return m, nil
	}
	blockers := prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "starling_purge_blockers",
		Help: "Nodes that block a purge, in the partitions whose purge this node leads."},
		func() float64 { return float64(len(r.Blockers())) })
	for _, c := range []prometheus.Collector{rounds, keys, m.epochs, blockers} {
		if err := r.opts.Metrics.Register(c); err != nil {
			return nil, err
		}
	}
	return m, nil
}

func (m *collectorMetrics) count(keys int, res purge.Result) {
	switch {
	case res.Purged+res.Pruned > 0:
		m.purged.Inc()
	case len(res.Blockers) > 0:
		m.blocked.Inc()
	case keys > 0:
		m.waiting.Inc()
	default:
		m.idle.Inc()
	}
	m.deletedKeys.Add(float64(res.Purged))
	m.prunedKeys.Add(float64(res.Pruned))
	if res.Bumped {
		m.epochs.Inc()
	}
}
