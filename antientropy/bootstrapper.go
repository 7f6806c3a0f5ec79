package antientropy

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/internal/throttle"
	"starling/ring"
	"starling/store/replica"
)

// A Bootstrapper copies the partitions that this node is about to own from their current owners.
// Create it with [NewBootstrapper] and keep [Bootstrapper.Run] running.
type Bootstrapper struct {
	opts    BootstrapperOptions
	kick    chan struct{}
	metrics *bootstrapMetrics
	limiter *throttle.Limiter
	tracker bootstrapTracker
	// markedAt is when in-sync bits were last published. It is guarded by round.publishMu.
	markedAt time.Time
}

// NewBootstrapper validates the options, registers the metrics and returns a Bootstrapper.
func NewBootstrapper(o BootstrapperOptions) (*Bootstrapper, error) {
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}

	f := &Bootstrapper{
		opts:    o,
		kick:    make(chan struct{}, 1),
		limiter: throttle.NewLimiter(throttle.Repair, o.RateLimit.Rate, o.Pressure),
	}

	f.metrics = newBootstrapMetrics(f)
	return f, nil
}

// Kick starts a round without blocking. Call it after every change of the ring view.
func (f *Bootstrapper) Kick() { sleep.Wake(f.kick) }

// Run bootstraps pending partitions until ctx is done.
func (f *Bootstrapper) Run(ctx context.Context) error {
	retry := time.NewTimer(0)
	defer retry.Stop()

	for {
		select {
		case <-ctx.Done():
			return nil
		case <-f.kick:
		case <-retry.C:
		}

		more, err := f.round(ctx)
		if err != nil && ctx.Err() == nil {
			f.opts.Logger.Debug("bootstrap round failed", "pending", len(f.pending()), "err", err)
		}

		switch {
		case more && !f.limiter.Paused():
			retry.Reset(0)
		case len(f.pending()) > 0 || len(f.outgoing()) > 0:
			retry.Reset(bootstrapRetryInterval)
		}
	}
}

func (f *Bootstrapper) pending() []int {
	v := f.opts.Replica.View()
	if v == nil {
		return nil
	}
	return v.PendingFor(f.opts.Replica.Self())
}

func (f *Bootstrapper) outgoing() []int {
	v := f.opts.Replica.View()
	if v == nil {
		return nil
	}
	return v.Outgoing(f.opts.Replica.Self())
}

// round runs the bootstrap protocol once; see the package comment. more is true if the round ran
// out of time before it finished its work.
func (f *Bootstrapper) round(ctx context.Context) (more bool, err error) {
	v := f.opts.Replica.View()
	if v == nil {
		return false, nil
	}
	if !isAnnounced(v, f.opts.Replica.Self()) {
		if err := f.opts.Membership.AnnounceBootstrap(); err != nil {
			return false, err
		}
		v = f.opts.Replica.View()
	}
	if err := f.release(ctx, v); err != nil {
		return false, err
	}

	if more, err = f.transfer(ctx, v); err != nil {
		return more, err
	}
	if len(f.pending()) == 0 {
		f.tracker.reset()
		if f.opts.OnInSync != nil {
			f.opts.OnInSync()
		}
	}

	return more, nil
}

// isAnnounced reports whether the bootstrap announcement that self has published in the cluster map
// is up to date.
func isAnnounced(v *ring.View, self ring.NodeID) bool {
	toBootstrap := v.PartitionsToBootstrap(self)
	return len(toBootstrap) == len(v.PendingFor(self)) &&
		!slices.ContainsFunc(toBootstrap, func(p int) bool { return !v.IsBootstrapping(self, p) })
}

// releaseBatch is the number of partitions that are released together. Batching limits the work
// that must be repeated if the view changes during a release.
const releaseBatch = 128

// release ends this node's ownership of partitions that have moved to other nodes, by clearing
// its in-sync bits. It first requires all new owners to confirm the same placement hash. Otherwise
// nodes with different cluster maps could each release a partition and leave it without an owner.
//
// If a partition has fewer than N owners, a release shrinks its quorums, so any missing data is
// first pushed to the owners.
func (f *Bootstrapper) release(ctx context.Context, v *ring.View) error {
	versions := f.releasable(ctx, v)
	for len(versions) > 0 {
		n := min(len(versions), releaseBatch)
		batch := f.handOver(ctx, v, versions[:n])
		versions = versions[n:]
		if len(batch) == 0 {
			continue
		}
		if _, err := f.opts.Membership.SetInSync(batch, false); err != nil {
			return err
		}
	}

	return nil
}

// releasable returns the partitions that are moving away from this node and whose new owners have
// all confirmed the placement.
func (f *Bootstrapper) releasable(ctx context.Context, v *ring.View) []ring.PartitionVersion {
	outgoing := v.Outgoing(f.opts.Replica.Self())
	if len(outgoing) == 0 {
		return nil
	}

	p := emptyPlan()
	for _, part := range outgoing {
		p.add(v, v.Placement(part))
	}

	if err := f.confirm(ctx, p); err != nil {
		f.opts.Logger.Debug("failed to confirm new owners", "err", err)
	}
	return p.unanimous()
}

// releaseStreams is the number of partitions that are pushed to their owners concurrently during a
// release. It matches the default concurrency of a [Reclaimer].
const releaseStreams = DefaultPartStreams

// handOver returns the partitions that may be released. For under-replicated partitions, it first
// pushes any missing data to the owners.
func (f *Bootstrapper) handOver(
	ctx context.Context, v *ring.View, versions []ring.PartitionVersion,
) (done []ring.PartitionVersion) {
	var mu sync.Mutex // guards done
	var streams errgroup.Group
	streams.SetLimit(releaseStreams)

	for _, c := range versions {
		streams.Go(func() error {
			if !f.mayRelease(ctx, v, c) {
				return nil
			}
			mu.Lock()
			defer mu.Unlock()
			done = append(done, c)
			return nil
		})
	}

	_ = streams.Wait() // The goroutines never return an error.
	return done
}

// mayRelease reports whether this node may release ownership of a partition. If the partition is
// under-replicated, it first pushes any missing data to the owners.
func (f *Bootstrapper) mayRelease(ctx context.Context, v *ring.View, c ring.PartitionVersion) bool {
	part := int(c.Partition)
	if !v.IsUnderReplicated(part) {
		return true
	}
	if f.opts.HandOver == nil {
		return false
	}

	err := f.opts.HandOver(ctx, c, v.Placement(part).Owners)
	if err != nil {
		f.opts.Logger.Debug("failed to hand over partition", "partition", part, "err", err)
	}
	return err == nil
}

// transfer copies the partitions that this node has yet to bootstrap according to v.
func (f *Bootstrapper) transfer(ctx context.Context, v *ring.View) (more bool, err error) {
	p := newPlan(v, f.opts.Replica.Self(), f.opts.HasForcedRemoval != nil && f.opts.HasForcedRemoval())
	f.tracker.setPending(v.PendingFor(f.opts.Replica.Self()))
	if len(p.quorums) == 0 || f.limiter.Paused() {
		return false, nil
	}

	err = f.confirm(ctx, p)
	c := newRound(f, p)
	c.fetchSizes(ctx)
	more = c.run(ctx)
	return more, errors.Join(err, c.err())
}

// confirm sends a request to each live node in p, concurrently, to confirm the placement of its
// partitions. If a node has a different placement, confirm exchanges cluster maps with it and
// leaves the affected partitions for the next round.
func (f *Bootstrapper) confirm(ctx context.Context, p *plan) error {
	var mu sync.Mutex // guards errs and p
	var errs []error
	var calls errgroup.Group
	for owner, versions := range p.versions {
		if !f.opts.Membership.Alive(owner) {
			continue
		}

		calls.Go(func() error {
			callCtx, cancel := context.WithTimeout(ctx, f.opts.CallTimeout)
			defer cancel()

			agreed, err := ConfirmMethod.Call(callCtx, f.opts.Peers, owner, versions)
			if err != nil || len(agreed) < len(versions) {
				err = errors.Join(err, f.opts.Membership.Refresh(callCtx, owner))
			}

			mu.Lock()
			defer mu.Unlock()

			errs = append(errs, err)
			p.recordReply(owner, agreed)
			return nil
		})
	}

	_ = calls.Wait() // Errors are collected in errs.
	return errors.Join(errs...)
}

// markInSync announces that this node has finished bootstrapping the given partitions. It skips any
// whose placement has changed since the owners confirmed it.
func (f *Bootstrapper) markInSync(bootstrapped []ring.PartitionVersion) error {
	v := f.opts.Replica.View()
	done, err := f.opts.Membership.SetInSync(bootstrapped, true)
	f.tracker.recordInSync(done)
	ownerless := slices.DeleteFunc(slices.Clone(done), func(c ring.PartitionVersion) bool {
		return len(v.Placement(int(c.Partition)).Owners) > 0
	})
	if len(ownerless) > 0 {
		f.opts.Logger.Warn("recreated partitions that lost all owners from the data that remained",
			"partitions", len(ownerless))
	}

	return err
}

// Default values for BootstrapperOptions and ReclaimerOptions.
const (
	DefaultStreams                = 4
	DefaultTransferBytesPerSecond = 64 << 20
)

// bootstrapRetryInterval is the delay before the next round if some partitions are still pending.
const bootstrapRetryInterval = 200 * time.Millisecond

// MaxStreams is the maximum value of BootstrapperOptions.Streams.
const MaxStreams = 64

// Membership is the part of the cluster map that a [Bootstrapper] uses.
type Membership interface {
	// Alive reports whether the failure detector considers a member to be up.
	Alive(id ring.NodeID) bool
	// Refresh exchanges cluster maps with a member.
	Refresh(ctx context.Context, id ring.NodeID) error
	// AnnounceBootstrap publishes the partitions that this node must bootstrap under its current
	// view, withdraws all other announcements, and installs the resulting view.
	AnnounceBootstrap() error
	// SetInSync durably sets or clears this node's in-sync bits and gossips the change. It skips
	// any partition whose placement hash is not current throughout the call, and returns the
	// partitions that it updated.
	SetInSync(versions []ring.PartitionVersion, inSync bool) (done []ring.PartitionVersion, err error)
}

// BootstrapperOptions configures a [Bootstrapper]. Zero values select the defaults.
type BootstrapperOptions struct {
	// Replica holds this node's data.
	Replica *replica.Replica
	// Peers sends the requests for partition snapshots and individual keys.
	Peers      rpc.Caller
	Membership Membership
	// Streams is the number of concurrent transfers, from 1 to [MaxStreams].
	Streams int
	// PageBytes is the size of a page. Each stream holds at most one page at a time. The default is
	// [DefaultPageBytes].
	PageBytes uint32
	// RateLimit limits the bytes per second that all streams together receive, counting encoded
	// objects and their names. A busy node receives less, but at least a tenth of the limit. A
	// limit of 0 pauses transfers. The default is [DefaultTransferBytesPerSecond].
	RateLimit *Limit
	// Pressure returns the pressure from clients, from 0 to 1; see package throttle. If it is nil,
	// the node counts as idle.
	Pressure func() float64
	// CallTimeout is the timeout of one request to a peer. The default is [DefaultCallTimeout].
	CallTimeout time.Duration
	// FetchMetadata copies the metadata of the given partitions from an owner. It is called after
	// their objects have been copied, and returns the partitions for which it succeeded. It may be
	// nil if there is no metadata. The total duration is not limited, because a hot key has
	// millions of records. FetchMetadata must therefore set a timeout for each of its requests.
	FetchMetadata func(
		ctx context.Context, owner ring.NodeID, versions []ring.PartitionVersion,
	) (fetched []ring.PartitionVersion, err error)
	// HasForcedRemoval reports whether an administrator has removed a member by force, and so
	// accepted data loss. If so, partitions without an owner are recreated from the data that
	// remains on other members. If it is nil, such partitions stay pending.
	HasForcedRemoval func() bool
	// HandOver pushes any missing data of a partition to its owners; see [Reclaimer.HandOver]. If
	// it is nil, this node never releases ownership of an under-replicated partition.
	HandOver func(ctx context.Context, c ring.PartitionVersion, owners []ring.NodeID) error
	// OnInSync, if not nil, is called after each round that leaves no partition pending.
	OnInSync func()
	Logger   *slog.Logger
	Metrics  prometheus.Registerer
}

// withDefaults validates the options and fills in the defaults.
func (o BootstrapperOptions) withDefaults() (BootstrapperOptions, error) {
	switch {
	case o.Replica == nil || o.Peers == nil || o.Membership == nil:
		return o, errors.New("antientropy: Replica, Peers and Membership must be set")
	case o.Streams < 0 || o.Streams > MaxStreams || o.CallTimeout < 0:
		return o, errors.New("antientropy: Streams or CallTimeout is out of range")
	}

	o.Streams = cmp.Or(o.Streams, DefaultStreams)
	o.RateLimit = cmp.Or(o.RateLimit, NewLimit(DefaultTransferBytesPerSecond))
	o.CallTimeout = cmp.Or(o.CallTimeout, DefaultCallTimeout)
	o.PageBytes = cmp.Or(o.PageBytes, DefaultPageBytes)
	o.PageBytes = min(max(o.PageBytes, MinPageBytes), MaxPageBytes)
	o.Pressure = transferPressure(o.Pressure)
	o.Logger = cmp.Or(o.Logger, slog.Default())
	return o, nil
}

// A plan records which nodes must confirm each partition in a round, and which of them have done
// so.
type plan struct {
	quorums   map[uint32]ring.Quorum                  // the owners that must confirm each partition
	versions  map[ring.NodeID][]ring.PartitionVersion // partitions that each node must confirm
	confirmed map[uint32][]ring.NodeID                // owners that have confirmed each partition
	rejected  map[uint32]bool                         // partitions that a live node did not confirm
	hashes    map[uint32]uint64
	// competitors lists, for each partition, the other bootstrapping nodes that have yet to agree
	// that this node becomes an owner first.
	competitors map[uint32][]ring.NodeID
	// ownerless is the set of partitions without an owner. They are copied from the data that
	// remains on the other members.
	ownerless map[uint32]bool
}

func emptyPlan() *plan {
	return &plan{
		quorums:     map[uint32]ring.Quorum{},
		versions:    map[ring.NodeID][]ring.PartitionVersion{},
		confirmed:   map[uint32][]ring.NodeID{},
		rejected:    map[uint32]bool{},
		hashes:      map[uint32]uint64{},
		competitors: map[uint32][]ring.NodeID{},
		ownerless:   map[uint32]bool{},
	}
}

// newPlan returns a plan for the partitions that this node can finish bootstrapping next.
//
// If a partition has fewer than N owners, each new owner enlarges its quorums. The pending nodes
// therefore become owners one at a time, and all of them must agree on the order. A partition
// without any owner is recreated from the remaining data, but only after a forced removal.
func newPlan(v *ring.View, self ring.NodeID, forcedRemoval bool) *plan {
	p := emptyPlan()
	for _, part := range v.PendingFor(self) {
		pl := v.Placement(part)
		if !v.CanMarkInSync(self, part) || !v.IsBootstrapping(self, part) || v.BootstrapQuorum(pl).InDoubt {
			continue
		}

		switch {
		case len(pl.Owners) > 0:
			p.add(v, pl)
		case forcedRemoval:
			p.addOwnerless(v, pl, self)
		default:
			continue // There is no owner that could confirm.
		}

		if v.IsUnderReplicated(part) {
			p.addCompetitors(pl, self)
		}
	}

	return p
}

// addCompetitors requires a confirmation from the other pending nodes of a partition.
func (p *plan) addCompetitors(pl ring.Placement, self ring.NodeID) {
	part := uint32(pl.Partition)
	for _, id := range pl.Pending {
		if id != self {
			p.competitors[part] = append(p.competitors[part], id)
			p.versions[id] = append(p.versions[id], ring.PartitionVersion{
				Partition:     part,
				PlacementHash: pl.Hash,
			})
		}
	}
}

// addOwnerless adds a partition that has no owner. It requests a confirmation from every member
// that is not pending, because any of them may hold an old replica. The pending members are added
// by addCompetitors.
func (p *plan) addOwnerless(v *ring.View, pl ring.Placement, self ring.NodeID) {
	p.add(v, pl)
	p.ownerless[uint32(pl.Partition)] = true
	for _, m := range v.Ring().Members() {
		if m.ID != self && !slices.Contains(pl.Pending, m.ID) {
			p.versions[m.ID] = append(p.versions[m.ID], ring.PartitionVersion{
				Partition:     uint32(pl.Partition),
				PlacementHash: pl.Hash,
			})
		}
	}
}

// add requests a confirmation from each owner of a partition.
func (p *plan) add(v *ring.View, pl ring.Placement) {
	part := uint32(pl.Partition)
	p.quorums[part] = v.BootstrapQuorum(pl)
	p.hashes[part] = pl.Hash
	for _, o := range pl.Owners {
		p.versions[o] = append(p.versions[o], ring.PartitionVersion{Partition: part, PlacementHash: pl.Hash})
	}
}

// recordReply records a node's confirmations. Any partition missing from agreed counts as rejected.
func (p *plan) recordReply(id ring.NodeID, agreed []ring.PartitionVersion) {
	isAgreed := make(map[ring.PartitionVersion]bool, len(agreed))
	for _, c := range agreed {
		isAgreed[c] = true
	}

	for _, c := range p.versions[id] {
		if !isAgreed[c] {
			p.rejected[c.Partition] = true
			continue
		}

		competitor := slices.Index(p.competitors[c.Partition], id)
		if competitor >= 0 {
			p.competitors[c.Partition] = slices.Delete(p.competitors[c.Partition], competitor, competitor+1)
		}
		if competitor < 0 || p.ownerless[c.Partition] {
			p.confirmed[c.Partition] = append(p.confirmed[c.Partition], id)
		}
	}
}

// ready returns the partitions that have enough confirmations to be copied, in ascending order. A
// partition must be confirmed by every live owner, by its quorum, and by the nodes in
// p.competitors. If it has no owner, every live member must confirm it instead of the owners.
func (p *plan) ready() []uint32 {
	var ready []uint32
	for part, q := range p.quorums {
		hasQuorum := p.ownerless[part] || q.IsMetBy(ring.In(p.confirmed[part]))
		if hasQuorum && !p.rejected[part] && len(p.competitors[part]) == 0 {
			ready = append(ready, part)
		}
	}

	slices.Sort(ready)
	return ready
}

// unanimous returns the partitions that every owner has confirmed, in ascending order.
func (p *plan) unanimous() (versions []ring.PartitionVersion) {
	for part, q := range p.quorums {
		if q.Owners > 0 && len(p.confirmed[part]) == q.Owners {
			versions = append(versions, ring.PartitionVersion{
				Partition:     part,
				PlacementHash: p.hashes[part],
			})
		}
	}
	slices.SortFunc(versions, func(a, b ring.PartitionVersion) int { return cmp.Compare(a.Partition, b.Partition) })
	return versions
}
