package gc

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"golang.org/x/sync/errgroup"

	"starling/antientropy"
	"starling/antientropy/purge"
	"starling/internal/rpc"
	"starling/ring"
	"starling/store/object"
)

// MemberList provides the members of the cluster map.
type MemberList interface {
	// Members returns all members that have not been removed. The result is at least as recent as
	// the local replica's ring view. bumper is the member responsible for incrementing the epoch:
	// the active member with the lowest ID, or zero if no member is active.
	Members() (all []ring.NodeID, bumper ring.NodeID)
	// Alive reports whether the failure detector considers a member to be up.
	Alive(id ring.NodeID) bool
}

// DefaultCollectInterval is the default of CollectorOptions.Interval.
const DefaultCollectInterval = 10 * time.Second

const (
	// DefaultCollectKeys is the default of CollectorOptions.Keys.
	DefaultCollectKeys = 1 << 16
	// roundBytes limits the memory that a round uses for keys and their version vectors.
	roundBytes = 16 << 20
	// probeKeys is the number of keys in a round that follows a failed round. It is small because
	// the member that caused the failure may still be unavailable.
	probeKeys = 64
)

// CollectorOptions configures a [Collector]. Zero values select the defaults.
type CollectorOptions struct {
	MemberList MemberList
	// Local handles the requests addressed to this node. Peers sends those addressed to other
	// members.
	Local *PurgeServer
	Peers rpc.Caller
	// Sites contacts the other sites of linked buckets. If it is nil, those buckets are never
	// purged.
	Sites Sites
	// Interval is the delay between rounds when there is nothing to purge or the purge is blocked.
	Interval time.Duration
	// SweepPause is the minimum delay after a complete scan of this node's partitions in which no
	// node blocked the purge.
	SweepPause time.Duration
	// FlushInterval returns the delay between scans that keeps the members' flushes cheap, or 0 if
	// a member needs disk space; see [store.Store.FlushInterval]. It must not block. The default
	// returns 0.
	FlushInterval func() time.Duration
	// Keys is the maximum number of keys in a round. A round increments the epoch only once,
	// regardless of its size.
	Keys int
	// CallTimeout is the timeout of one request to a member.
	CallTimeout time.Duration
	// PeerName returns a member's name for logs. The default returns its ID.
	PeerName func(ring.NodeID) string
	// Logger may be nil, which disables logging.
	Logger *slog.Logger
	// Metrics may be nil.
	Metrics prometheus.Registerer
}

func (o CollectorOptions) withDefaults() (CollectorOptions, error) {
	switch {
	case o.MemberList == nil || o.Local == nil || o.Peers == nil:
		return o, errors.New("gc: MemberList, Local and Peers must be set")
	case o.Interval < 0 || o.SweepPause < 0 || o.Keys < 0 || o.CallTimeout < 0:
		return o, errors.New("gc: collector options must not be negative")
	}

	o.Interval = cmp.Or(o.Interval, DefaultCollectInterval)
	o.Keys = cmp.Or(o.Keys, DefaultCollectKeys)
	o.CallTimeout = cmp.Or(o.CallTimeout, antientropy.DefaultCallTimeout)
	if o.FlushInterval == nil {
		o.FlushInterval = func() time.Duration { return 0 }
	}
	if o.PeerName == nil {
		o.PeerName = ring.NodeID.String
	}
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))

	return o, nil
}

// A Collector purges tombstones. Every node runs one, and leads the purge of the partitions for
// which it is the first live owner. Leadership is not exclusive: each round performs its own safety
// checks, so two nodes may purge the same partition, and a paused leader may resume.
type Collector struct {
	opts    CollectorOptions
	metrics *collectorMetrics

	// after is the key after which the next round starts, and limit is that round's maximum number
	// of keys.
	after object.Ref
	limit int
	// sweep holds the nodes that have blocked the purge during the current scan of the keys, with
	// the reason for each. last holds the same information for the previous scan.
	sweep, last map[ring.NodeID]string
	// hasFinishedScan is true if the last round has completed a scan.
	hasFinishedScan bool
	// retryPause is the delay after the previous scan if that scan was blocked, and otherwise 0.
	retryPause time.Duration

	mu       sync.Mutex
	blockers []purge.Blocker
	// sites holds the other sites that have blocked keys in the current scan, and lastSites those
	// of the previous scan.
	sites, lastSites []string
}

// NewCollector validates the options, registers the metrics and returns a Collector.
func NewCollector(o CollectorOptions) (*Collector, error) {
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}

	r := &Collector{opts: o, limit: o.Keys, sweep: map[ring.NodeID]string{}}
	r.metrics = newCollectorMetrics(r)
	return r, nil
}

// Run runs purge rounds, one at a time, until ctx is done.
func (c *Collector) Run(ctx context.Context) error {
	for pause, longPause := c.opts.Interval, time.Duration(0); c.awaitRound(ctx, pause, longPause); {
		pause, longPause = c.round(ctx), 0
		if c.hasFinishedScan {
			longPause = c.pauseForFlushes()
		}
	}
	return nil
}

// pauseForFlushes returns the delay after a complete scan that keeps the members' flushes cheap.
// Most blockers are writes that raced with the round, so a blocked scan is at first repeated
// soon. The delay doubles while the scans stay blocked.
func (c *Collector) pauseForFlushes() time.Duration {
	if len(c.last) == 0 {
		c.retryPause = 0
		return c.opts.FlushInterval()
	}

	c.retryPause = min(max(2*c.retryPause, c.opts.Interval), c.opts.FlushInterval())
	return c.retryPause
}

// Blockers returns the nodes that blocked the latest purge attempts in the partitions that this
// node leads, sorted by node ID.
func (c *Collector) Blockers() []purge.Blocker {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.blockers)
}

// BlockingSites returns the sorted names of the other sites for which the latest purge attempts
// have waited.
func (c *Collector) BlockingSites() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return sortedSet(c.sites, c.lastSites)
}

// recordSites records the sites that have blocked keys in a round.
func (c *Collector) recordSites(names []string, hasFinishedScan bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.sites = sortedSet(c.sites, names)
	if hasFinishedScan {
		c.sites, c.lastSites = nil, c.sites
	}
}

func sortedSet(a, b []string) []string {
	all := slices.Concat(a, b)
	slices.Sort(all)
	return slices.Compact(all)
}

// round runs one purge round and returns the delay before the next.
func (c *Collector) round(ctx context.Context) (pause time.Duration) {
	c.hasFinishedScan = false
	if _, ok := c.view(); !ok {
		return c.opts.Interval
	}

	linked := &linkedRound{r: c, buckets: c.opts.Local.opts.Replica.Buckets()}
	keys, next, err := c.opts.Local.candidates(ctx, c.ledPartitions(), c.after, c.limit, roundBytes, linked.weight)
	if ctx.Err() != nil {
		return c.opts.Interval
	}

	if err != nil {
		c.recordStopped([]purge.Blocker{{
			Node:   c.opts.Local.opts.Replica.Self(),
			Reason: "failed to read purge candidates: " + err.Error(),
		}})
		return c.opts.Interval
	}

	if blockers := c.transferBlockers(); len(keys) > 0 && len(blockers) > 0 {
		c.metrics.blocked.Inc()
		c.recordStopped(append(blockers, c.downBlockers()...))
		return c.opts.Interval
	}

	// The round must begin after the other sites have responded, so that its epoch is new to them
	// too.
	numCandidates := len(keys)
	linked.proposeAll(keys)
	keys, keep := linked.check(ctx, keys)
	v, _ := c.view()
	v.Links = linked.buckets.LinkDigest()
	v.Keep = keep
	core := purge.New(v, keys)
	c.runUntil(ctx, core, purge.Clearing)
	linked.finish(ctx, core)
	c.runUntil(ctx, core, purge.Done)
	if ctx.Err() != nil {
		// The round was cancelled, so its failures are not the fault of other nodes.
		return c.opts.Interval
	}

	res := core.Result()
	res.Blockers = linked.addBlockers(res.Blockers)
	c.recordSites(linked.blockingSites(), !res.Stopped && next == object.Ref{})
	c.metrics.count(numCandidates, res)
	if res.Purged+res.Pruned > 0 {
		c.opts.Logger.Debug("purged keys", "deleted", res.Purged, "pruned", res.Pruned)
	}
	if res.Stopped {
		c.recordStopped(res.Blockers)
		return c.opts.Interval
	}

	c.limit = c.opts.Keys
	return c.recordResult(res, next)
}

// transferBlockers returns the nodes whose transfers prevent a new epoch. No round should begin
// while there are any. It could not finish, and its first steps would make every member flush its
// memtables, whose compactions compete with the transfers.
func (c *Collector) transferBlockers() []purge.Blocker {
	return transferBlockers(c.opts.Local.opts.Replica.View())
}

// downBlockers returns the members that the failure detector considers to be down. They would block
// a round too, and a transfer may be waiting for them.
func (c *Collector) downBlockers() (blockers []purge.Blocker) {
	members, _ := c.opts.MemberList.Members()
	for _, id := range members {
		if !c.opts.MemberList.Alive(id) {
			blockers = append(blockers, purge.Blocker{Node: id, Reason: "is down"})
		}
	}
	return blockers
}

// ledPartitions returns the partitions whose purge this node leads, in ascending order.
func (c *Collector) ledPartitions() (partitions []uint32) {
	v := c.opts.Local.opts.Replica.View()
	for p := range v.Ring().Config().Partitions {
		if isLeader(v.Placement(p), c.opts.Local.opts.Replica.Self(), c.opts.MemberList.Alive) {
			partitions = append(partitions, uint32(p))
		}
	}

	return partitions
}

// isLeader reports whether self is the first live owner of a partition.
func isLeader(pl ring.Placement, self ring.NodeID, isAlive func(ring.NodeID) bool) bool {
	i := slices.Index(pl.Owners, self)
	return i >= 0 && !slices.ContainsFunc(pl.Owners[:i], isAlive)
}

// view returns this node's current view of the cluster. It reads the ring before the member list,
// so that the member list is at least as recent as the ring.
func (c *Collector) view() (purge.View, bool) {
	v := c.opts.Local.opts.Replica.View()
	if v == nil {
		return purge.View{}, false
	}

	members, _ := c.opts.MemberList.Members()
	return purge.View{
		Epoch:   v.Epoch(),
		Members: members,
		Place: func(p uint32) (ring.Placement, bool) {
			return v.LookupPlacement(p)
		},
	}, true
}

// recordStopped records the nodes that caused a round to abort. The next round retries from the
// same position with only a few keys.
func (c *Collector) recordStopped(blockers []purge.Blocker) {
	c.limit = min(probeKeys, c.opts.Keys)
	c.publish(c.last, c.sweep, reasons(blockers))
}

// recordResult records the result of a round that ran to completion, and returns the delay before
// the next round.
func (c *Collector) recordResult(res purge.Result, next object.Ref) time.Duration {
	for _, b := range res.Blockers {
		c.sweep[b.Node] = b.Reason
	}

	c.after = next
	if next != (object.Ref{}) {
		// The scan is not finished. Keep reporting the blockers of the previous scan, which may
		// apply to the remaining keys.
		c.publish(c.last, c.sweep)
		if res.Purged+res.Pruned > 0 {
			return 0
		}
		return c.opts.Interval
	}

	c.publish(c.sweep)
	c.hasFinishedScan = true
	c.last = c.sweep
	c.sweep = map[ring.NodeID]string{}
	if len(c.last) > 0 {
		return c.opts.Interval
	}
	return max(c.opts.Interval, c.opts.SweepPause)
}

func reasons(blockers []purge.Blocker) map[ring.NodeID]string {
	of := map[ring.NodeID]string{}
	for _, b := range blockers {
		of[b.Node] = b.Reason
	}
	return of
}

// publish sets the reported blockers to the union of the maps. If a node occurs in several maps,
// the last reason wins.
func (c *Collector) publish(maps ...map[ring.NodeID]string) {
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
	c.mu.Lock()
	before := c.blockers
	c.blockers = list
	c.mu.Unlock()

	if sameNodes(before, list) {
		return
	}

	for _, b := range list {
		c.opts.Logger.Debug("purge is blocked", "peer", c.opts.PeerName(b.Node), "reason", b.Reason)
	}
}

func sameNodes(a, b []purge.Blocker) bool {
	return slices.EqualFunc(a, b, func(a, b purge.Blocker) bool { return a.Node == b.Node })
}

// purgeCalls is the maximum number of concurrent requests to members.
const purgeCalls = 16

// purgeBytes limits the total size of the keys and version vectors in one message. A message may
// exceed it by one key.
const purgeBytes = 256 << 10

// runUntil runs the steps of a round that precede the given step.
func (c *Collector) runUntil(ctx context.Context, core *purge.Round, step purge.Step) {
	for core.Step() < step {
		c.runStep(ctx, core)
	}
}

// runStep sends the requests of the current step concurrently, and reports the replies to core.
func (c *Collector) runStep(ctx context.Context, core *purge.Round) {
	requests := core.Calls()
	if requests[0].Step == purge.Bumping {
		c.bump(ctx, core, requests[0].Epoch)
		return
	}

	reports := make([]func(), len(requests))
	var calls errgroup.Group
	calls.SetLimit(purgeCalls)

	for i, a := range requests {
		calls.Go(func() error {
			reports[i] = c.send(ctx, core, a)
			return nil
		})
	}

	_ = calls.Wait() // The goroutines never return an error.
	for _, report := range reports {
		report()
	}
}

// send sends a request to one member, split into as many messages as needed. It returns a function
// that reports the outcome to core.
func (c *Collector) send(ctx context.Context, core *purge.Round, a purge.Call) (report func()) {
	failed := func(reason string) func() {
		return func() { core.Failed(a.Step, a.To, reason) }
	}

	parts := a.Split(MaxPurgeKeys, purgeBytes)
	if a.Step == purge.Clearing || a.Step == purge.Purging {
		done := 0
		for _, req := range parts {
			n, err := c.purge(ctx, a.To, req)
			if err != nil {
				return failed("request failed: " + err.Error())
			}
			done += int(n)
		}
		return func() { core.Purged(a.Step, a.To, done) }
	}

	replies := make([]purge.Verification, len(parts))
	for i, req := range parts {
		var err error
		if replies[i], err = c.verify(ctx, a.To, req); err != nil {
			return failed("request failed: " + err.Error())
		}
	}

	all, ok := purge.Join(parts, replies)
	if !ok {
		return failed("restarted during the round")
	}
	return func() { core.Verified(a.Step, a.To, all) }
}

func (c *Collector) verify(ctx context.Context, to ring.NodeID, req purge.Request) (purge.Verification, error) {
	ctx, cancel := context.WithTimeout(ctx, c.opts.CallTimeout)
	defer cancel()
	if to == c.opts.Local.opts.Replica.Self() {
		return c.opts.Local.HandleVerify(ctx, req)
	}
	return verifyMethod.Call(ctx, c.opts.Peers, to, req)
}

func (c *Collector) purge(ctx context.Context, to ring.NodeID, req purge.Request) (done uint32, err error) {
	ctx, cancel := context.WithTimeout(ctx, c.opts.CallTimeout)
	defer cancel()
	if to == c.opts.Local.opts.Replica.Self() {
		return c.opts.Local.HandlePurge(ctx, req)
	}
	return purgeMethod.Call(ctx, c.opts.Peers, to, req)
}

// bump requests a new epoch from the member that is responsible for incrementing it, and reports
// the result to core. The new epoch must exceed the argument above.
func (c *Collector) bump(ctx context.Context, core *purge.Round, above uint64) {
	_, bumper := c.opts.MemberList.Members()
	if bumper.IsZero() {
		core.BumpFailed([]purge.Blocker{{
			Node:   c.opts.Local.opts.Replica.Self(),
			Reason: "found no active member that can raise the epoch",
		}})
		return
	}

	// Extend the timeout, because the member rate-limits epoch increments and may wait up to
	// Interval before it starts.
	ctx, cancel := context.WithTimeout(ctx, c.opts.CallTimeout+c.opts.Interval)
	defer cancel()

	var bumped BumpReply
	var err error
	if bumper == c.opts.Local.opts.Replica.Self() {
		bumped, err = c.opts.Local.HandleBump(ctx, above)
	} else {
		bumped, err = bumpMethod.Call(ctx, c.opts.Peers, bumper, above)
	}

	v, ok := c.view()
	switch {
	case err != nil:
		core.BumpFailed([]purge.Blocker{{Node: bumper, Reason: "failed to raise the epoch: " + err.Error()}})
	case len(bumped.Blockers) > 0:
		core.BumpFailed(bumped.Blockers)
	case !ok || v.Epoch < bumped.Epoch:
		core.BumpFailed([]purge.Blocker{{
			Node:   c.opts.Local.opts.Replica.Self(),
			Reason: "has not installed the new epoch",
		}})
	default:
		core.Bumped(v)
	}
}

// collectorMetrics caches metric handles to avoid a label lookup for each round.
type collectorMetrics struct {
	idle, purged, blocked, waiting prometheus.Counter
	deletedKeys, prunedKeys        prometheus.Counter
	epochs                         prometheus.Counter
}

func newCollectorMetrics(r *Collector) *collectorMetrics {
	factory := promauto.With(r.opts.Metrics)
	rounds := factory.NewCounterVec(prometheus.CounterOpts{
		Name: "starling_purge_rounds_total",
		Help: "Purge rounds led by this node, by result: idle, purged (at least one key), blocked (by a node), " +
			"waiting (for owners to agree, or for actors to retire).",
	},
		[]string{"result"})

	keys := factory.NewCounterVec(prometheus.CounterOpts{
		Name: "starling_purge_keys_total",
		Help: "Keys that all owners purged, or whose vectors they pruned, in rounds led by this node.",
	}, []string{"done"})

	m := &collectorMetrics{
		idle:        rounds.WithLabelValues("idle"),
		purged:      rounds.WithLabelValues("purged"),
		blocked:     rounds.WithLabelValues("blocked"),
		waiting:     rounds.WithLabelValues("waiting"),
		deletedKeys: keys.WithLabelValues("deleted"),
		prunedKeys:  keys.WithLabelValues("pruned"),
		epochs: factory.NewCounter(prometheus.CounterOpts{
			Name: "starling_purge_epochs_total",
			Help: "Purge rounds led by this node that bumped the epoch. Rounds of several nodes share one epoch.",
		}),
	}

	factory.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "starling_purge_blockers",
		Help: "Nodes that block a purge, in the partitions whose purge this node leads.",
	},
		func() float64 { return float64(len(r.Blockers())) })

	return m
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
