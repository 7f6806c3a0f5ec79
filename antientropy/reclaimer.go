package antientropy

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/internal/throttle"
	"starling/ring"
	"starling/store/merkle"
	"starling/store/object"
	"starling/store/replica"
)

// Reclaimer makes old copies go: those of partitions that this node kept once and
// is not to keep any more. Make it with [NewReclaimer] and keep [Reclaimer.Run]
// running.
type Reclaimer struct {
	opts    ReclaimerOptions
	metrics *reclaimMetrics
	pace    *throttle.Limiter
	// clear is the view under which there was nothing left to do.
	clear *ring.View
	given given
}

// NewReclaimer checks the options and registers the metrics.
func NewReclaimer(o ReclaimerOptions) (*Reclaimer, error) {
	o, err := o.complete()
	if err != nil {
		return nil, err
	}
	p := &Reclaimer{opts: o, pace: throttle.NewLimiter(throttle.Repair, o.Pace.Rate, o.Pressure)}
	if p.metrics, err = newReclaimMetrics(o.Metrics); err != nil {
		return nil, fmt.Errorf("antientropy: metrics: %w", err)
	}
	return p, nil
}

// Run looks for old copies until ctx ends.
func (p *Reclaimer) Run(ctx context.Context) error {
	for sleep.For(ctx, p.interval()) == nil {
		p.look(ctx)
	}
	return nil
}

// Remaining counts the partitions that have rows here and that this node
// neither owns nor is to own, without those that it handed over to leave. One
// that cannot be read counts. Without a view nothing is known, and it is 0.
func (p *Reclaimer) Remaining() int {
	v := p.opts.Replica.View()
	if v == nil {
		return 0
	}
	n := 0
	for part := range v.Ring().Config().Partitions {
		pl := v.Placement(part)
		if contains(pl.Owners, p.opts.Replica.Self()) || contains(pl.Pending, p.opts.Replica.Self()) || p.given.has(uint32(part)) {
			continue
		}
		if held, err := p.opts.Replica.Holds(uint32(part)); held || err != nil {
			n++
		}
	}
	return n
}

// look tries once to drop every old copy, or to hand it over where this node
// leaves.
func (p *Reclaimer) look(ctx context.Context) {
	v := p.opts.Replica.View()
	if v == nil || v == p.clear {
		return // under one view no copy comes to be that is not to be kept
	}
	l := newReclaimRound(p)
	for n := range v.Ring().Config().Partitions {
		if old, err := p.old(n); err != nil || old {
			l.left = append(l.left, uint32(n))
		}
	}
	if p.metrics.due.Set(float64(len(l.left))); len(l.left) == 0 {
		p.clear = v
	}
	var workers sync.WaitGroup
	for range min(p.opts.Streams, len(l.left)) {
		workers.Go(func() { l.work(ctx) })
	}
	for _, n := range l.left {
		l.partitions <- n
	}
	close(l.partitions)
	if workers.Wait(); ctx.Err() != nil {
		return // what was given up here says nothing of the copies
	}
	for w, n := range l.kept {
		p.metrics.kept[w].Set(float64(n))
	}
	if l.gone > 0 {
		what := "antientropy: dropped copies of partitions that other nodes keep now"
		if leaving(v, p.opts.Replica.Self()) {
			what = "antientropy: handed over copies of partitions to leave"
		}
		p.opts.Logger.Info(what, "partitions", l.gone)
	}
}

// reclaimRound is one look at all old copies.
type reclaimRound struct {
	p          *Reclaimer
	left       []uint32
	partitions chan uint32
	// dropping is held by the one that drops, and during the pause after it.
	dropping chan struct{}

	mu   sync.Mutex // guards what follows
	lost map[ring.NodeID]bool
	kept [numWaiting]int
	gone int // dropped, or handed over to leave
}

func newReclaimRound(p *Reclaimer) *reclaimRound {
	return &reclaimRound{p: p, lost: map[ring.NodeID]bool{}, partitions: make(chan uint32), dropping: make(chan struct{}, 1)}
}

// work takes partitions until there are none. After the end of ctx it does
// nothing about them.
func (l *reclaimRound) work(ctx context.Context) {
	for n := range l.partitions {
		if ctx.Err() != nil {
			continue
		}
		l.took(n, l.p.reclaim(ctx, n, l))
	}
}

// took notes how it went with a partition.
func (l *reclaimRound) took(partition uint32, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err == nil {
		l.gone++
		l.p.metrics.due.Dec()
		return
	}
	l.kept[reasonFor(err)]++
	l.p.opts.Logger.Debug("antientropy: an old copy is kept", "partition", partition, "err", err)
}

// lose notes an owner that does not answer.
func (l *reclaimRound) lose(id ring.NodeID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lost[id] = true
}

func (l *reclaimRound) isLost(id ring.NodeID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.lost[id]
}

// errMoving: a partition has not come to rest.
var errMoving = errors.New("antientropy: the partition still moves")

// reasonFor is what an old copy that could not be dropped waits for.
func reasonFor(err error) waiting {
	switch {
	case errors.Is(err, errMoving):
		return waitMoving
	case errors.Is(err, replica.ErrStaleRing):
		return waitPlacement
	case errors.Is(err, errPeer):
		return waitUnreachable
	case errors.Is(err, throttle.ErrPaused):
		return waitHeld
	}
	return waitFailed
}

// old says whether there is a copy here that is not to be kept and was not
// handed over, as far as this node knows.
func (p *Reclaimer) old(partition int) (bool, error) {
	v := p.opts.Replica.View()
	if v == nil || partition >= v.Ring().Config().Partitions || v.Placement(partition).IsWriter(p.opts.Replica.Self()) || p.given.has(uint32(partition)) {
		return false, nil
	}
	return p.opts.Replica.Holds(uint32(partition))
}

// reclaim gives every owner what it lacks and drops the copy, or says why not. The
// placement is the same from before the first key is compared until the copy is
// gone. A node that leaves drops nothing. An owner that does not answer is lost,
// and those who are, are not asked.
func (p *Reclaimer) reclaim(ctx context.Context, partition uint32, l *reclaimRound) error {
	v := p.opts.Replica.View()
	pl, ok := v.LookupPlacement(partition)
	switch {
	case !ok || pl.IsWriter(p.opts.Replica.Self()):
		return replica.ErrStaleRing
	case pl.ExtraAcks() > 0 || len(pl.Owners) == 0:
		return errMoving
	case p.pace.Paused():
		return throttle.ErrPaused
	}
	if slices.ContainsFunc(pl.Owners, l.isLost) {
		return errPeer
	}
	claim := ring.PartitionVersion{Partition: partition, PlacementHash: pl.Hash}
	if owner, err := p.handOver(ctx, claim, pl.Owners); err != nil {
		if errors.Is(err, errPeer) {
			l.lose(owner)
		}
		return err
	}
	if leaving(v, p.opts.Replica.Self()) {
		p.given.add(partition)
		return nil
	}
	return p.drop(ctx, v, claim, l)
}

// drop drops a copy that was handed over under a view.
func (p *Reclaimer) drop(ctx context.Context, v *ring.View, claim ring.PartitionVersion, l *reclaimRound) error {
	l.dropping <- struct{}{}
	defer func() { <-l.dropping }()
	// The stamp stands for the placement and not for the time: if it was another
	// one in between, writes may have come that were not compared.
	if p.opts.Replica.View() != v {
		return replica.ErrStaleRing
	}
	if err := p.opts.Replica.DropPartition(claim.Partition, claim.PlacementHash); err != nil {
		return err
	}
	p.metrics.dropped.Inc()
	p.pause(ctx)
	return nil
}

// HandOver gives each of the owners of a partition what it lacks of this node's
// copy, durably and under the stamp of the claim, until it was found to lack
// nothing. What comes into the copy meanwhile may be left out.
func (p *Reclaimer) HandOver(ctx context.Context, claim ring.PartitionVersion, owners []ring.NodeID) error {
	if held, err := p.opts.Replica.Holds(claim.Partition); err != nil || !held {
		return err // nobody lacks what is not here either
	}
	if p.pace.Paused() {
		return throttle.ErrPaused
	}
	_, err := p.handOver(ctx, claim, owners)
	return err
}

// handOver names the owner with which it failed.
func (p *Reclaimer) handOver(ctx context.Context, claim ring.PartitionVersion, owners []ring.NodeID) (ring.NodeID, error) {
	index := newRemembered(p.opts.Replica)
	for _, owner := range owners {
		s := &session{
			replica: p.opts.Replica, index: index,
			peers: p.opts.Peers, peer: owner, timeout: p.opts.CallTimeout,
			yield: p.rest,
		}
		if err := p.give(ctx, s, claim); err != nil {
			return owner, fmt.Errorf("%s: %w", p.opts.PeerName(owner), err)
		}
	}
	return ring.NodeID{}, nil
}

// maxPasses is how often the keys of an owner are gone through in one look. A
// copy that nobody writes to has told all that it knows in the first.
const maxPasses = 6

// errLacks: an owner goes on to lack what it was given.
var errLacks = errors.New("antientropy: an owner does not keep what it is given")

// give goes through the keys of an owner, until it was found under several salts
// that it lacks nothing that is here.
func (p *Reclaimer) give(ctx context.Context, s *session, claim ring.PartitionVersion) error {
	clean := 0
	for range maxPasses {
		news := 0
		err := s.walkAll(ctx, claim, func(ctx context.Context, plan *keyPlan) error {
			n, err := p.push(ctx, s, claim, append(plan.push, plan.both...))
			news += n
			return err
		})
		if err != nil {
			return err
		}
		if news > 0 {
			clean = 0
			continue
		}
		if clean++; clean == salts {
			return nil
		}
	}
	return errLacks
}

// push reads objects and gives them to an owner, page by page. It counts those
// that were news there.
func (p *Reclaimer) push(ctx context.Context, s *session, claim ring.PartitionVersion, refs []object.Ref) (news int, err error) {
	for len(refs) > 0 {
		page, bytes, err := s.readPage(refs, pageBytes(p.pace, p.opts.PageBytes))
		if err != nil {
			return news, err
		}
		if refs = refs[page.Done:]; len(page.Entries) == 0 {
			continue
		}
		if err := p.pace.Wait(ctx, bytes); err != nil {
			return news, err
		}
		n, err := s.send(ctx, claim, page.Entries)
		if err != nil {
			return news, err
		}
		news += n
		p.metrics.pushed.add(len(page.Entries), bytes)
	}
	return news, nil
}

// rest pauses after the work of comparing a page of keys.
func (p *Reclaimer) rest(ctx context.Context, worked time.Duration) error {
	return sleep.For(ctx, reclaimRest(worked, p.opts.Pressure(), p.opts.Streams))
}

// pause is between two drops. It ends with ctx.
func (p *Reclaimer) pause(ctx context.Context) {
	f := throttle.Yielding(p.opts.Pressure())
	_ = sleep.For(ctx, time.Duration(float64(p.opts.DropPause)/(f*f)))
}

// Defaults of ReclaimerOptions.
const (
	DefaultPartInterval = 2 * time.Second
	DefaultDropPause    = 20 * time.Millisecond
	DefaultPartStreams  = 3
)

// ReclaimerOptions configures a [Reclaimer]. Zero values are the defaults.
type ReclaimerOptions struct {
	// Replica is this node's copies.
	Replica *replica.Replica
	// Peers are the owners, to be compared with and given what they lack.
	Peers rpc.Caller
	// Interval is the pause between two looks for old copies.
	Interval time.Duration
	// Streams is how many copies are compared at once (1..[MaxStreams]): most of
	// the time is spent waiting for owners.
	Streams int
	// DropPause is the least time between two drops at an idle node; at a busy
	// one it grows, up to ten times as long.
	DropPause time.Duration
	// Pace is the most that is pushed to owners, in encoded objects with their
	// names. A busy node pushes less, but never less than a tenth of it. At 0
	// no copy is compared or dropped. Default [DefaultTransferBytesPerSecond].
	Pace *Limit
	// Pressure says how busy this node is with requests of clients: 0 idle, 1
	// as busy as it may be. May be nil: always idle.
	Pressure func() float64
	// PageBytes ends the page of a push ([MinPageBytes]..[MaxPageBytes]).
	PageBytes int
	// CallTimeout bounds one request to a peer.
	CallTimeout time.Duration
	// PeerName labels a peer in logs; default its ID.
	PeerName func(ring.NodeID) string
	// Logger may be nil: nothing is logged.
	Logger *slog.Logger
	// Metrics may be nil.
	Metrics prometheus.Registerer
}

// complete checks the options and fills in the defaults.
func (o ReclaimerOptions) complete() (ReclaimerOptions, error) {
	switch {
	case o.Replica == nil || o.Peers == nil:
		return o, errors.New("antientropy: Replica and Peers must be set")
	case o.Streams < 0 || o.Streams > MaxStreams:
		return o, errors.New("antientropy: Streams is out of bounds")
	case o.Interval < 0 || o.DropPause < 0 || o.PageBytes < 0 || o.CallTimeout < 0:
		return o, errors.New("antientropy: an option is below zero")
	}
	setDefault(&o.Interval, DefaultPartInterval)
	setDefault(&o.Streams, DefaultPartStreams)
	setDefault(&o.DropPause, DefaultDropPause)
	setDefaultPace(&o.Pace)
	setDefault(&o.PageBytes, DefaultPageBytes)
	o.PageBytes = min(max(o.PageBytes, MinPageBytes), MaxPageBytes)
	setDefault(&o.CallTimeout, DefaultCallTimeout)
	o.Pressure = transferPressure(o.Pressure)
	if o.PeerName == nil {
		o.PeerName = ring.NodeID.String
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	return o, nil
}

// leaveInterval is the pause between two looks at a node that leaves: it waits
// for nothing else.
const leaveInterval = 250 * time.Millisecond

// leaving says whether a node leaves. Once it does, it does in every later
// view: it is a target of nothing any more, so it never becomes pending, and a
// vote that it has given up it never has again.
func leaving(v *ring.View, id ring.NodeID) bool { return v.IsDraining(id) }

// interval is the pause before the next look.
func (p *Reclaimer) interval() time.Duration {
	if v := p.opts.Replica.View(); v != nil && leaving(v, p.opts.Replica.Self()) {
		return min(p.opts.Interval, leaveInterval)
	}
	return p.opts.Interval
}

// given is the set of the partitions that this node, which leaves, has handed
// over: it stands for good, see the package comment, but not over a restart.
// It holds as many as there are partitions, at most.
type given struct {
	mu         sync.Mutex
	partitions map[uint32]bool
}

func (g *given) add(partition uint32) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.partitions == nil {
		g.partitions = map[uint32]bool{}
	}
	g.partitions[partition] = true
}

func (g *given) has(partition uint32) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.partitions[partition]
}

// maxRemembered is how many keys of a copy are remembered.
const maxRemembered = 1 << 16

// remembered is the store as it was when a copy was read first: each owner is
// compared with the same leaves and keys, under every salt, and they are read
// once. A copy that is given up gets no writes, and what a purge takes out of
// it meanwhile is seen when the object itself is read. It is for one goroutine,
// and one partition.
type remembered struct {
	copyReader
	leaves []merkle.Node
	keys   map[uint16][]object.Digest // of a whole leaf
	room   int
}

func newRemembered(s copyReader) *remembered {
	return &remembered{copyReader: s, keys: map[uint16][]object.Digest{}, room: maxRemembered}
}

func (r *remembered) Leaves(partition uint32) ([]merkle.Node, error) {
	if r.leaves == nil {
		leaves, err := r.copyReader.Leaves(partition)
		if err != nil {
			return nil, err
		}
		r.leaves = leaves
	}
	return slices.Clone(r.leaves), nil
}

func (r *remembered) KeyDigests(partition uint32, leaf uint16, after object.Ref) iter.Seq2[object.Digest, error] {
	keys, known := r.keys[leaf]
	switch {
	case known:
		return behind(keys, KeyPosition{leaf, after})
	case after != object.Ref{} || r.room == 0:
		return r.copyReader.KeyDigests(partition, leaf, after)
	}
	return func(yield func(object.Digest, error) bool) {
		var keys []object.Digest
		for k, err := range r.copyReader.KeyDigests(partition, leaf, after) {
			if err == nil && len(keys) < r.room {
				keys = append(keys, k)
			} else {
				r.room = 0 // an error, or too many
			}
			if !yield(k, err) {
				return
			}
		}
		if r.room > 0 {
			r.keys[leaf] = keys
			r.room -= len(keys)
		}
	}
}

// behind ranges over the keys of a leaf that come after a position in it.
func behind(keys []object.Digest, after KeyPosition) iter.Seq2[object.Digest, error] {
	return func(yield func(object.Digest, error) bool) {
		for _, k := range keys {
			if after.Compare(KeyPosition{after.Leaf, k.Ref}) < 0 && !yield(k, nil) {
				return
			}
		}
	}
}

// waiting is why an old copy is still here.
type waiting uint8

// The reasons.
const (
	waitMoving      waiting = iota // the partition has pending or outgoing nodes
	waitPlacement                  // an owner goes by another placement, or this node by a new one
	waitUnreachable                // an owner does not answer
	waitHeld                       // transfers are held
	waitFailed                     // it cannot be read or dropped, or an owner does not keep what it is given
	numWaiting
)

var waitingNames = [numWaiting]string{"moving", "placement", "unreachable", "held", "failed"}

// reclaimMetrics are handles, so that nothing is looked up per copy.
type reclaimMetrics struct {
	kept    [numWaiting]prometheus.Gauge
	due     prometheus.Gauge
	dropped prometheus.Counter
	pushed  shippedMetrics
}

func newReclaimMetrics(reg prometheus.Registerer) (*reclaimMetrics, error) {
	kept := prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: "starling_old_copies_waiting",
		Help: "Old copies that could not be dropped at the last try, by reason: moving (the partition still moves), placement (nodes use different rings), unreachable (an owner is), held (transfers are paused), failed."},
		[]string{"waits_for"})
	pushed := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "starling_old_copies_pushed_total",
		Help: "What this node sent to owners before dropping its old copies, in objects and in bytes."}, []string{"unit"})
	m := &reclaimMetrics{
		pushed: shippedMetrics{pushed.WithLabelValues("objects"), pushed.WithLabelValues("bytes")},
		due: prometheus.NewGauge(prometheus.GaugeOpts{Name: "starling_old_copies",
			Help: "Partitions of which this node holds a copy that it is not to keep, except those that it has handed over in order to leave."}),
		dropped: prometheus.NewCounter(prometheus.CounterOpts{Name: "starling_old_copies_dropped_total",
			Help: "Copies of partitions that this node dropped once every owner had everything in them."}),
	}
	for w := range m.kept {
		m.kept[w] = kept.WithLabelValues(waitingNames[w])
	}
	if reg == nil {
		return m, nil
	}
	return m, errors.Join(reg.Register(kept), reg.Register(m.due), reg.Register(pushed), reg.Register(m.dropped))
}
