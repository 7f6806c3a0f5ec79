package antientropy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/internal/throttle"
	"starling/ring"
	"starling/store"
	"starling/store/merkle"
	"starling/store/object"
	"starling/store/replica"
)

// A Reclaimer deletes old replicas: the local data of partitions that have moved to other nodes.
// Create it with [NewReclaimer] and keep [Reclaimer.Run] running.
type Reclaimer struct {
	opts    ReclaimerOptions
	metrics *reclaimMetrics
	limiter *throttle.Limiter
	// cleanView is the latest view in which there was nothing to reclaim.
	cleanView  *ring.View
	handedOver partitionSet
	// hasFailed is true if the last round kept a replica for the reason waitFailed.
	hasFailed bool
}

// NewReclaimer validates the options, registers the metrics and returns a Reclaimer.
func NewReclaimer(o ReclaimerOptions) (*Reclaimer, error) {
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}

	p := &Reclaimer{opts: o, limiter: throttle.NewLimiter(throttle.Repair, o.RateLimit.Rate, o.Pressure)}
	p.metrics = newReclaimMetrics(o.Metrics)
	return p, nil
}

// Run periodically reclaims old replicas until ctx is done.
func (r *Reclaimer) Run(ctx context.Context) error {
	var lastRound, lastCount time.Time
	for sleep.For(ctx, r.interval()) == nil {
		isDue := time.Since(lastRound) >= transferInterval
		if !isDue && r.isAtRest() {
			continue
		}

		if isDue || lacksSpace(r.opts.Disk) || !r.expectsMoreOldReplicas() {
			r.runRound(ctx)
			lastRound = time.Now()
		} else if time.Since(lastCount) >= countInterval {
			r.metrics.due.Set(float64(r.Remaining()))
			lastCount = time.Now()
		}
	}

	return nil
}

// countInterval is the time between two counts of the old replicas that wait for a round. A count
// seeks in every partition that this node does not own, which can take a tenth of a second.
const countInterval = 10 * time.Second

// isAtRest reports whether the members are the same as in a view in which no partition moved and
// nothing was left to reclaim. The purge of tombstones changes the view every few seconds, and each
// round seeks in every partition that this node does not own.
func (r *Reclaimer) isAtRest() bool {
	v := r.opts.Replica.View()
	if r.cleanView == nil || v.Ring() != r.cleanView.Ring() || isLeaving(v, r.opts.Replica.Self()) {
		return false
	}

	for pl := range r.cleanView.Placements() {
		if pl.IsMoving() {
			return false
		}
	}
	return true
}

// transferInterval is the time between rounds at rest, and while partitions are moving away from a
// node that stays in the cluster. Many partitions share an sstable, so dropping them as they move
// would rewrite the same sstables again and again, in competition with the transfer. A node that
// lacks space does not wait, because its own transfers resume only after the drops.
const transferInterval = time.Minute

// expectsMoreOldReplicas reports whether this node owns a partition that another node is still
// receiving. It returns false on a leaving node, which drops nothing and must not delay its
// handover.
func (r *Reclaimer) expectsMoreOldReplicas() bool {
	v := r.opts.Replica.View()
	self := r.opts.Replica.Self()
	if v == nil || isLeaving(v, self) {
		return false
	}

	for n := range v.Ring().Config().Partitions {
		if pl := v.Placement(n); len(pl.Pending) > 0 && slices.Contains(pl.Owners, self) {
			return true
		}
	}
	return false
}

// Remaining returns the number of partitions that have moved to other nodes but still have data on
// this node. It includes partitions that cannot be read. If this node is leaving, it excludes
// partitions whose data the new owners have already received. It returns 0 if the ring is not known
// yet.
func (r *Reclaimer) Remaining() int {
	v := r.opts.Replica.View()
	if v == nil {
		return 0
	}

	n := 0
	for part := range v.Ring().Config().Partitions {
		pl := v.Placement(part)
		if slices.Contains(pl.Owners, r.opts.Replica.Self()) ||
			slices.Contains(pl.Pending, r.opts.Replica.Self()) || r.handedOver.presence(uint32(part)) {
			continue
		}

		held, err := r.hasRows(v, part)
		if held || err != nil || r.opts.Replica.LostKeys().CheckDroppable(uint32(part)) != nil {
			n++
		}
	}

	return n
}

// runRound makes one attempt to delete each old replica. If this node is leaving, it only sends the
// replicas' data to the new owners.
func (r *Reclaimer) runRound(ctx context.Context) {
	v := r.opts.Replica.View()
	if v == nil || v == r.cleanView {
		return // A replica can become old only when the view changes.
	}

	// Rereading may restore rows of a partition that is empty at present.
	mayGainRows := r.opts.Replica.LostKeys().HasRereadable()

	l := newReclaimRound(r)
	unreadable := 0
	for n := range v.Ring().Config().Partitions {
		if old, err := r.hasOldReplica(n); err != nil {
			l.recordResult(uint32(n), err) // A replica that cannot be read is kept for a later round.
			unreadable++
		} else if old {
			l.remaining = append(l.remaining, uint32(n))
		}
	}

	r.metrics.due.Set(float64(len(l.remaining) + unreadable))
	if len(l.remaining)+unreadable == 0 && !mayGainRows {
		r.cleanView = v
	}

	var workers sync.WaitGroup
	for range min(r.opts.Streams, len(l.remaining)) {
		workers.Go(func() { l.work(ctx) })
	}

	for _, n := range l.remaining {
		l.partitions <- n
	}

	close(l.partitions)
	workers.Wait()
	if ctx.Err() != nil {
		return // The round was cancelled, so its failures are not meaningful.
	}

	r.hasFailed = l.kept[waitFailed] > 0
	for w, n := range l.kept {
		r.metrics.kept[w].Set(float64(n))
	}

	if l.completed > 0 && lacksSpace(r.opts.Disk) {
		r.opts.Disk.ReclaimSpace()
	}

	if l.completed > 0 {
		message := "dropped replicas of partitions that moved to other nodes"
		if isLeaving(v, r.opts.Replica.Self()) {
			message = "handed over partitions before leaving the cluster"
		}
		r.opts.Logger.Info(message, "partitions", l.completed)
	}
}

// reclaimRound is the state of one attempt to reclaim all old replicas.
type reclaimRound struct {
	p          *Reclaimer
	remaining  []uint32
	partitions chan uint32
	// dropping is a semaphore that serializes partition deletions, including the delay after each.
	dropping chan struct{}

	mu        sync.Mutex // guards the fields below
	lost      map[ring.NodeID]bool
	kept      [numWaiting]int
	completed int // partitions dropped or handed over
}

func newReclaimRound(p *Reclaimer) *reclaimRound {
	return &reclaimRound{
		p:          p,
		lost:       map[ring.NodeID]bool{},
		partitions: make(chan uint32),
		dropping:   make(chan struct{}, 1),
	}
}

// work reclaims partitions until the channel is closed. Once ctx is done, it only drains the
// channel.
func (r *reclaimRound) work(ctx context.Context) {
	for n := range r.partitions {
		if ctx.Err() != nil {
			continue
		}
		r.recordResult(n, r.p.reclaim(ctx, n, r))
	}
}

// recordResult records the result of reclaiming a partition.
func (r *reclaimRound) recordResult(partition uint32, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if err == nil {
		r.completed++
		r.p.metrics.due.Dec()
		return
	}

	r.kept[reasonFor(err)]++
	r.p.opts.Logger.Debug("cannot drop old replica yet", "partition", partition, "err", err)
}

// markUnreachable records that an owner did not respond.
func (r *reclaimRound) markUnreachable(id ring.NodeID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lost[id] = true
}

func (r *reclaimRound) isUnreachable(id ring.NodeID) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.lost[id]
}

// errMoving means that a partition still has pending or outgoing nodes, or has no owner.
var errMoving = errors.New("partition is still being transferred")

// reasonFor classifies the error that prevented an old replica from being dropped.
func reasonFor(err error) waitReason {
	switch {
	case errors.Is(err, errMoving):
		return waitMoving
	case errors.Is(err, replica.ErrStaleRing):
		return waitPlacement
	case errors.Is(err, store.ErrCorrupt): // The owner's other partitions may be intact.
		return waitFailed
	case errors.Is(err, errPeer):
		return waitUnreachable
	case errors.Is(err, throttle.ErrPaused):
		return waitHeld
	}

	return waitFailed
}

// hasOldReplica reports whether this node still stores rows of a partition that has moved to other
// nodes. On a leaving node, it returns false once the new owners have received those rows.
func (r *Reclaimer) hasOldReplica(partition int) (bool, error) {
	v := r.opts.Replica.View()
	if v == nil || partition >= v.Ring().Config().Partitions {
		return false, nil
	}
	if v.Placement(partition).IsReplica(r.opts.Replica.Self()) || r.handedOver.presence(uint32(partition)) {
		return false, nil
	}
	if err := r.opts.Replica.LostKeys().CheckDroppable(uint32(partition)); err != nil {
		return false, err
	}
	return r.hasRows(v, partition)
}

// hasRows reports whether this node stores any rows of a partition.
//
// A leaving node looks for old replicas many times a second, and one search of all partitions can
// take longer than that. It therefore counts an empty replica as handed over, under the same
// conditions as any other replica, provided that no unreadable rows can reappear.
func (r *Reclaimer) hasRows(v *ring.View, partition int) (bool, error) {
	local := r.opts.Replica

	// Rows can become unreadable, or readable again, during the search. Check on both sides of it.
	mayGainRows := local.LostKeys().HasRereadable()
	held, err := local.HasPartition(uint32(partition))
	if held || err != nil || mayGainRows || local.LostKeys().HasRereadable() {
		return held, err
	}

	pl := v.Placement(partition)
	if isLeaving(v, local.Self()) && !pl.IsReplica(local.Self()) && !pl.IsMoving() && len(pl.Owners) > 0 {
		r.handedOver.add(uint32(partition))
	}
	return false, nil
}

// reclaim pushes any missing data to each of the partition's owners, and then deletes the local
// replica unless this node is leaving. The replica is kept if the placement changes in the
// meantime. An owner that does not respond is not contacted again in this round.
func (r *Reclaimer) reclaim(ctx context.Context, partition uint32, l *reclaimRound) error {
	v := r.opts.Replica.View()
	pl, ok := v.LookupPlacement(partition)
	switch {
	case !ok || pl.IsReplica(r.opts.Replica.Self()):
		return replica.ErrStaleRing
	case pl.IsMoving() || len(pl.Owners) == 0:
		return errMoving
	case r.limiter.Paused():
		return throttle.ErrPaused
	}

	if slices.ContainsFunc(pl.Owners, l.isUnreachable) {
		return errPeer
	}

	version := ring.PartitionVersion{Partition: partition, PlacementHash: pl.Hash}
	if owner, err := r.handOver(ctx, version, pl.Owners); err != nil {
		if reasonFor(err) == waitUnreachable {
			l.markUnreachable(owner)
		}
		return err
	}
	if isLeaving(v, r.opts.Replica.Self()) {
		r.handedOver.add(partition)
		return nil
	}

	return r.drop(ctx, v, version, l)
}

// drop deletes the local replica of a partition, unless the ring view has changed since v, the view
// in which its data was sent to the owners.
func (r *Reclaimer) drop(ctx context.Context, v *ring.View, version ring.PartitionVersion, l *reclaimRound) error {
	l.dropping <- struct{}{}
	defer func() { <-l.dropping }()

	// Compare views rather than placement hashes. If the placement changed and then changed back,
	// the replica may have received writes that were not compared.
	if r.opts.Replica.View() != v {
		return replica.ErrStaleRing
	}
	if err := r.opts.Replica.DropPartition(version.Partition, version.PlacementHash); err != nil {
		return err
	}

	r.metrics.dropped.Inc()
	r.pause(ctx)
	return nil
}

// HandOver pushes a partition's local data to each of its owners, until a comparison finds that
// nothing is missing. The owners store the data durably, and reject it if their placement does not
// match version. Writes that arrive during the call may be left out.
func (r *Reclaimer) HandOver(ctx context.Context, version ring.PartitionVersion, owners []ring.NodeID) error {
	if held, err := r.opts.Replica.HasPartition(version.Partition); err != nil || !held {
		return err // An empty replica has nothing to hand over.
	}
	if r.limiter.Paused() {
		return throttle.ErrPaused
	}

	_, err := r.handOver(ctx, version, owners)
	return err
}

// handOver syncs each owner in turn. On failure it returns the owner that failed.
func (r *Reclaimer) handOver(
	ctx context.Context, version ring.PartitionVersion, owners []ring.NodeID,
) (ring.NodeID, error) {
	index := newCachingReader(r.opts.Replica)
	for _, owner := range owners {
		s := &session{
			replica: r.opts.Replica,
			index:   index,
			peers:   r.opts.Peers,
			peer:    owner,
			timeout: r.opts.CallTimeout,
			yield:   r.throttle,
		}

		if err := r.syncOwner(ctx, s, version); err != nil {
			return owner, fmt.Errorf("%s: %w", r.opts.PeerName(owner), err)
		}
	}

	return ring.NodeID{}, nil
}

// maxPasses limits how often a partition is compared with one owner in a round. The first pass
// normally sends all missing data, because an old replica receives no writes.
const maxPasses = 6

// errOwnerIncomplete means that an owner still lacks objects that were sent to it.
var errOwnerIncomplete = errors.New("owner still lacks objects that were pushed to it")

// syncOwner compares keys with an owner and pushes the objects that it lacks, until consecutive
// passes under different salts find nothing missing. If nothing is missing, the owner lists a leaf
// at most once, and only if it differs and has keys on this node.
func (r *Reclaimer) syncOwner(ctx context.Context, s *session, version ring.PartitionVersion) error {
	// Equal Merkle roots prove that the owner has every object, and are much cheaper to compare
	// than keys. The roots are normally equal unless the partition has been written to since it
	// moved.
	if same, err := s.equal(ctx, []ring.PartitionVersion{version}); err != nil || same[version.Partition] {
		return err
	}

	// A leaf that is empty here has nothing to lose, however many keys the owner has gained in it.
	verified, err := emptyLeaves(s.index, version.Partition)
	if err != nil {
		return err
	}

	clean := 0
	for pass := range maxPasses {
		listed, changed, err := r.pushMissing(ctx, s, version, verified, pass == 0)
		if err != nil {
			return err
		}
		if changed > 0 {
			clean = 0
			continue
		}

		clean++
		if clean == salts {
			return nil
		}

		// Another salt can only reveal a leaf whose digests were equal by chance.
		for _, leaf := range listed {
			verified.add(leaf)
		}
	}

	return errOwnerIncomplete
}

// emptyLeaves returns the Merkle leaves of a partition that have no keys.
func emptyLeaves(index indexReader, partition uint32) (LeafSet, error) {
	leaves, err := index.Leaves(partition)
	if err != nil {
		return nil, fmt.Errorf("antientropy: partition %d: %w", partition, err)
	}

	empty := newLeafSet()
	for i, leaf := range leaves {
		if leaf == (merkle.Node{}) {
			empty.add(uint16(i))
		}
	}
	return empty, nil
}

// pushMissing makes one pass over the differing leaves that are not verified yet, and pushes the
// objects that the owner lacks. It returns those leaves, and the number of objects that changed the
// owner's replica.
func (r *Reclaimer) pushMissing(
	ctx context.Context, s *session, version ring.PartitionVersion, verified LeafSet, isFirstPass bool,
) (listed []uint16, changed int, err error) {
	err = s.walkAfter(ctx, version, KeyPosition{}, verified, func(ctx context.Context, plan *keyPlan) error {
		listed = append(listed, plan.finishedLeaves...)

		n, err := r.push(ctx, s, version, append(plan.push, plan.concurrent...))
		changed += n
		if err != nil || !isFirstPass {
			return err
		}
		return r.dropLateAttempts(ctx, s, version, slices.Concat(plan.fetch, plan.concurrent))
	})

	return listed, changed, err
}

// push reads objects and sends them to an owner, page by page. It returns the number of objects
// that changed the owner's replica.
func (r *Reclaimer) push(
	ctx context.Context, s *session, version ring.PartitionVersion, refs []object.Ref,
) (changed int, err error) {
	for len(refs) > 0 {
		page, bytes, err := s.readPage(refs, pageBytes(r.limiter, r.opts.PageBytes))
		if err != nil {
			return changed, err
		}

		refs = refs[page.Done:]
		if len(page.Entries) == 0 {
			continue
		}
		if err := r.limiter.Wait(ctx, bytes); err != nil {
			return changed, err
		}

		n, err := s.send(ctx, version, page.Entries)
		if err != nil {
			return changed, err
		}

		changed += n
		r.metrics.pushed.add(len(page.Entries), bytes)
	}

	return changed, nil
}

// dropLateAttempts removes from an owner the attempts at puts that this replica has replaced. Only
// this replica may have the records of those puts, and it no longer receives the owner's writes.
// refs lists the keys for which the owner has such writes.
func (r *Reclaimer) dropLateAttempts(
	ctx context.Context, s *session, version ring.PartitionVersion, refs []object.Ref,
) error {
	refs = slices.DeleteFunc(refs, func(ref object.Ref) bool {
		o, err := s.replica.Get(ref)
		return err != nil || !o.MayHaveEvicted()
	})

	for len(refs) > 0 {
		page, err := s.fetchPage(ctx, version, refs, pageBytes(r.limiter, r.opts.PageBytes))
		if err != nil {
			return err
		}

		refs = refs[page.Done:]
		for _, e := range page.Entries {
			kept, err := s.replica.WithoutLateAttempts(e.Ref, e.Object)
			if err == nil && !kept.Equal(e.Object) {
				_, err = s.send(ctx, version, []object.Entry{{Ref: e.Ref, Object: kept}})
			}
			if err := cmp.Or(err, r.limiter.Wait(ctx, sizeOf(e.Ref, e.Object))); err != nil {
				return err
			}
		}
	}

	return nil
}

// throttle throttles the reclaimer after it has compared a page of keys.
func (r *Reclaimer) throttle(ctx context.Context, worked time.Duration) error {
	return sleep.For(ctx, reclaimPause(worked, r.opts.Pressure(), r.opts.Streams))
}

// pause sleeps between two drops. It returns early if ctx is done.
func (r *Reclaimer) pause(ctx context.Context) {
	f := throttle.YieldFactor(r.opts.Pressure())
	_ = sleep.For(ctx, time.Duration(float64(r.opts.DropPause)/(f*f)))
}

// Default values for ReclaimerOptions.
const (
	DefaultPartInterval = 2 * time.Second
	DefaultDropPause    = 20 * time.Millisecond
	DefaultPartStreams  = 3
)

// ReclaimerOptions configures a [Reclaimer]. Zero values select the defaults.
type ReclaimerOptions struct {
	// Replica holds this node's data.
	Replica *replica.Replica
	// Peers sends the compare and push requests to the owners.
	Peers rpc.Caller
	// Interval is the delay between checks for old replicas after a membership change. At rest,
	// there is one check a minute.
	Interval time.Duration
	// Streams is the number of partitions that are compared concurrently, from 1 to [MaxStreams]. A
	// stream spends most of its time waiting for owners.
	Streams int
	// DropPause is the minimum delay between two drops on a node. It grows up to tenfold while the
	// node is overloaded.
	DropPause time.Duration
	// RateLimit limits the bytes per second pushed to owners, counting encoded objects and their
	// names. A busy node pushes less, but at least a tenth of the limit. At 0, no replica is
	// compared or dropped. The default is [DefaultTransferBytesPerSecond].
	RateLimit *Limit
	// Disk reports whether transfers to this node wait for the space of its old replicas. It may be
	// nil.
	Disk Disk
	// Pressure returns the pressure from clients, from 0 to 1; see package throttle. If it is nil,
	// the node counts as idle.
	Pressure func() float64
	// PageBytes is the page size of a push, from [MinPageBytes] to [MaxPageBytes].
	PageBytes int
	// CallTimeout is the timeout of one request to a peer.
	CallTimeout time.Duration
	// PeerName returns a peer's name for logs. The default returns its ID.
	PeerName func(ring.NodeID) string
	// Logger may be nil, which disables logging.
	Logger *slog.Logger
	// Metrics may be nil.
	Metrics prometheus.Registerer
}

// withDefaults validates the options and fills in the defaults.
func (o ReclaimerOptions) withDefaults() (ReclaimerOptions, error) {
	switch {
	case o.Replica == nil || o.Peers == nil:
		return o, errors.New("antientropy: Replica and Peers must be set")
	case o.Streams < 0 || o.Streams > MaxStreams:
		return o, errors.New("antientropy: Streams is out of bounds")
	case o.Interval < 0 || o.DropPause < 0 || o.PageBytes < 0 || o.CallTimeout < 0:
		return o, errors.New("antientropy: reclaimer options must not be negative")
	}

	o.Interval = cmp.Or(o.Interval, DefaultPartInterval)
	o.Streams = cmp.Or(o.Streams, DefaultPartStreams)
	o.DropPause = cmp.Or(o.DropPause, DefaultDropPause)
	o.RateLimit = cmp.Or(o.RateLimit, NewLimit(DefaultTransferBytesPerSecond))
	o.PageBytes = cmp.Or(o.PageBytes, DefaultPageBytes)
	o.PageBytes = min(max(o.PageBytes, MinPageBytes), MaxPageBytes)
	o.CallTimeout = cmp.Or(o.CallTimeout, DefaultCallTimeout)
	o.Pressure = transferPressure(o.Pressure)
	o.Disk = cmp.Or[Disk](o.Disk, unlimitedDisk{})
	if o.PeerName == nil {
		o.PeerName = ring.NodeID.String
	}
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))

	return o, nil
}

// leaveInterval is the delay between rounds on a leaving node. It is short because the node cannot
// leave until the new owners have all its data.
const leaveInterval = 250 * time.Millisecond

// isLeaving reports whether a node is leaving the cluster. This stays true in all later views: the
// node is no longer a target of any partition, so it never becomes pending or regains a vote.
func isLeaving(v *ring.View, id ring.NodeID) bool { return v.IsDraining(id) }

// interval returns the delay before the next round. After a failed round, a leaving node uses the
// normal interval, because the failure may last until an operator accepts a loss.
func (r *Reclaimer) interval() time.Duration {
	if v := r.opts.Replica.View(); v != nil && isLeaving(v, r.opts.Replica.Self()) && !r.hasFailed {
		return min(r.opts.Interval, leaveInterval)
	}
	return r.opts.Interval
}

// partitionSet records the partitions that a leaving node has handed over. An entry stays valid in
// all later views (see the package comment), but is lost on restart.
type partitionSet struct {
	mu         sync.Mutex
	partitions map[uint32]bool
}

func (s *partitionSet) add(partition uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.partitions == nil {
		s.partitions = map[uint32]bool{}
	}
	s.partitions[partition] = true
}

func (s *partitionSet) presence(partition uint32) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.partitions[partition]
}

// maxCachedKeys is the maximum number of keys in a cachingReader.
const maxCachedKeys = 1 << 16

// A cachingReader caches the leaves and keys of one partition, so that they are read only once for
// all owners and salts. This is safe because an old replica receives no writes, and a concurrent
// purge is noticed when the object itself is read. It is not safe for concurrent use.
type cachingReader struct {
	indexReader
	leaves   []merkle.Node
	keys     map[uint16][]object.Digest // only leaves that were read completely
	capacity int
}

func newCachingReader(s indexReader) *cachingReader {
	return &cachingReader{indexReader: s, keys: map[uint16][]object.Digest{}, capacity: maxCachedKeys}
}

func (r *cachingReader) Leaves(partition uint32) ([]merkle.Node, error) {
	if r.leaves == nil {
		leaves, err := r.indexReader.Leaves(partition)
		if err != nil {
			return nil, err
		}
		r.leaves = leaves
	}
	return slices.Clone(r.leaves), nil
}

func (r *cachingReader) KeyDigests(partition uint32, leaf uint16, after object.Ref) iter.Seq2[object.Digest, error] {
	keys, known := r.keys[leaf]
	switch {
	case known:
		return keysAfter(keys, KeyPosition{leaf, after})
	case after != object.Ref{} || r.capacity == 0:
		return r.indexReader.KeyDigests(partition, leaf, after)
	}

	return func(yield func(object.Digest, error) bool) {
		var keys []object.Digest
		for k, err := range r.indexReader.KeyDigests(partition, leaf, after) {
			if err == nil && len(keys) < r.capacity {
				keys = append(keys, k)
			} else {
				r.capacity = 0 // Stop caching after an error or when the cache is full.
			}
			if !yield(k, err) {
				return
			}
		}

		if r.capacity > 0 {
			r.keys[leaf] = keys
			r.capacity -= len(keys)
		}
	}
}

// keysAfter iterates over the keys of a leaf that follow the given position.
func keysAfter(keys []object.Digest, after KeyPosition) iter.Seq2[object.Digest, error] {
	return func(yield func(object.Digest, error) bool) {
		for _, k := range keys {
			if after.Compare(KeyPosition{after.Leaf, k.Ref}) < 0 && !yield(k, nil) {
				return
			}
		}
	}
}

// waitReason is the reason why an old replica has not been dropped.
type waitReason uint8

// The reasons for keeping an old replica.
const (
	waitMoving      waitReason = iota // the partition has pending or outgoing nodes
	waitPlacement                     // an owner has a different placement, or the local placement changed
	waitUnreachable                   // an owner does not respond
	waitHeld                          // transfers are paused
	waitFailed                        // a read or the drop failed, or an owner rejects or lacks pushed objects
	numWaiting
)

var waitingNames = [numWaiting]string{"moving", "placement", "unreachable", "held", "failed"}

// reclaimMetrics caches metric handles to avoid a label lookup for each partition.
type reclaimMetrics struct {
	kept    [numWaiting]prometheus.Gauge
	due     prometheus.Gauge
	dropped prometheus.Counter
	pushed  shippedMetrics
}

func newReclaimMetrics(reg prometheus.Registerer) *reclaimMetrics {
	factory := promauto.With(reg)
	kept := factory.NewGaugeVec(prometheus.GaugeOpts{
		Name: "starling_old_copies_waiting",
		Help: "Old replicas that the last attempt could not drop, by reason: moving (transfer in progress), " +
			"placement (nodes use different rings), unreachable (an owner did not respond), " +
			"held (transfers are paused), failed.",
	},
		[]string{"waits_for"})

	pushed := factory.NewCounterVec(prometheus.CounterOpts{
		Name: "starling_old_copies_pushed_total",
		Help: "Objects and bytes that this node sent to owners before dropping its old replicas.",
	}, []string{"unit"})

	m := &reclaimMetrics{
		pushed: shippedMetrics{pushed.WithLabelValues("objects"), pushed.WithLabelValues("bytes")},
		due: factory.NewGauge(prometheus.GaugeOpts{
			Name: "starling_old_copies",
			Help: "Partitions that this node still stores but no longer needs, " +
				"excluding those handed over while leaving.",
		}),
		dropped: factory.NewCounter(prometheus.CounterOpts{
			Name: "starling_old_copies_dropped_total",
			Help: "Old partition replicas that this node dropped after every owner had received their data.",
		}),
	}

	for w := range m.kept {
		m.kept[w] = kept.WithLabelValues(waitingNames[w])
	}

	return m
}
