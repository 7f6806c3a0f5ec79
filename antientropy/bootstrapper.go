package antientropy

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/internal/throttle"
	"starling/ring"
	"starling/store"
	"starling/store/replica"
)

// A Bootstrapper copies the partitions that this node is about to own from their current owners,
// and releases the partitions that have moved away. Create it with [NewBootstrapper] and keep
// [Bootstrapper.Run] running.
type Bootstrapper struct {
	opts    BootstrapperOptions
	metrics *bootstrapMetrics
	limiter *throttle.Limiter
	tracker bootstrapTracker

	kickCopy, kickHandover, kickRelease chan struct{}
	// streams counts the running streams of all stages, which share one budget of CPU time.
	streams atomic.Int32
	// markMu is held while partitions are marked in sync, so that the tracker does not mistake them
	// for partitions that a ring change has taken away.
	markMu sync.Mutex
	// handovers is used only by the handover stage.
	handovers handoverState
	// failures is used only by the copy stage.
	failures sourceFailures
	// lackedSpace is true if the previous round of the copy stage began without room.
	lackedSpace bool
}

// NewBootstrapper validates the options, registers the metrics and returns a Bootstrapper.
func NewBootstrapper(o BootstrapperOptions) (*Bootstrapper, error) {
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}

	f := &Bootstrapper{
		opts:     o,
		limiter:  throttle.NewLimiter(throttle.Repair, o.receiveRate, o.Pressure),
		failures: sourceFailures{},

		kickCopy:     make(chan struct{}, 1),
		kickHandover: make(chan struct{}, 1),
		kickRelease:  make(chan struct{}, 1),
	}

	f.metrics = newBootstrapMetrics(f)
	return f, nil
}

// Kick starts a round of each stage without blocking. Call it after every change of the ring view.
func (bs *Bootstrapper) Kick() {
	sleep.Wake(bs.kickCopy)
	sleep.Wake(bs.kickHandover)
	sleep.Wake(bs.kickRelease)
}

// Run moves partitions to and from this node until ctx is done. The three stages run concurrently,
// so that a slow snapshot does not prolong a handover, during which quorums are raised.
func (bs *Bootstrapper) Run(ctx context.Context) error {
	var stages sync.WaitGroup
	stages.Go(func() { bs.repeat(ctx, bs.copyRound, bs.pending, bs.kickCopy) })
	stages.Go(func() { bs.repeat(ctx, bs.handoverRound, bs.pending, bs.kickHandover) })
	stages.Go(func() { bs.repeat(ctx, bs.releaseRound, bs.outgoing, bs.kickRelease) })

	stages.Wait()
	return nil
}

// A stage runs one round. more is true if the round ran out of time before it finished its work.
type stage func(context.Context) (more bool, err error)

// repeat runs a stage after each kick, and again for as long as any of its partitions remains.
func (bs *Bootstrapper) repeat(ctx context.Context, run stage, remaining func() []int, kick <-chan struct{}) {
	retry := time.NewTimer(0)
	defer retry.Stop()

	for {
		select {
		case <-ctx.Done():
			return
		case <-kick:
		case <-retry.C:
		}

		if bs.opts.Replica.View() == nil {
			continue
		}

		more, err := run(ctx)
		if err != nil && ctx.Err() == nil {
			bs.opts.Logger.Debug("bootstrap round failed", "remaining", len(remaining()), "err", err)
		}

		switch {
		case more && !bs.limiter.Paused():
			retry.Reset(0)
		case len(remaining()) > 0:
			retry.Reset(bootstrapRetryInterval)
		}
	}
}

func (bs *Bootstrapper) pending() []int {
	v := bs.opts.Replica.View()
	if v == nil {
		return nil
	}
	return v.PendingFor(bs.opts.Replica.Self())
}

func (bs *Bootstrapper) outgoing() []int {
	return bs.opts.Replica.View().Outgoing(bs.opts.Replica.Self())
}

// copyRound copies the partitions in which this node is a learner, and queues them for their
// handover.
func (bs *Bootstrapper) copyRound(ctx context.Context) (more bool, err error) {
	self := bs.opts.Replica.Self()
	v, pending := bs.trackPending()

	isUnfinished := func(part int) bool {
		return bs.tracker.needsCopy(uint32(part)) || !v.AwaitsDownMember(self, part, bs.opts.Membership.Alive)
	}
	if bs.opts.OnInSync != nil && !slices.ContainsFunc(pending, isUnfinished) {
		bs.opts.OnInSync()
	}

	isShort := bs.checkSpace()

	p := emptyPlan()
	for _, part := range pending {
		switch pl := v.Placement(part); {
		case !bs.tracker.needsCopy(uint32(part)) || v.BootstrapQuorum(pl).InDoubt:
		case isShort && !bs.mayBeNearlyCopied(uint32(part)):
		case pl.IsLearner(self):
			p.add(pl, v.BootstrapQuorum(pl))
		case len(pl.Owners) == 0 && v.CanMarkInSync(self, part) && bs.hasForcedRemoval():
			// The partition serves no requests, so its handover may take as long as the copy.
			bs.queueForHandover(uint32(part))
		}
	}

	if len(p.quorums) == 0 || bs.limiter.Paused() {
		return false, nil
	}

	err = bs.confirm(ctx, p)
	bs.failures.expire(time.Now())

	c := bs.newRound(p, bs.copyLimits(), bs.failures)
	c.fetchSizes(ctx)
	if isShort {
		c.keepNearlyCopied()
	} else {
		c.keepFitting()
	}

	more = c.run(ctx, c.learnGroup)
	bs.failures.record(c, time.Now())

	if errors.Is(c.err(), store.ErrDiskFull) {
		_ = sleep.For(ctx, diskFullPause) // The caller checks ctx.
	}
	return more, errors.Join(err, c.err())
}

// trackPending returns the current view and this node's pending partitions, and tracks those.
func (bs *Bootstrapper) trackPending() (*ring.View, []int) {
	bs.markMu.Lock()
	defer bs.markMu.Unlock()

	v := bs.opts.Replica.View()
	pending := v.PendingFor(bs.opts.Replica.Self())
	bs.tracker.setPending(pending)
	return v, pending
}

// queueForHandover passes a partition from the copy stage to the handover stage.
func (bs *Bootstrapper) queueForHandover(partition uint32) {
	bs.tracker.recordCopied(partition)
	sleep.Wake(bs.kickHandover)
}

func (bs *Bootstrapper) hasForcedRemoval() bool {
	return bs.opts.HasForcedRemoval != nil && bs.opts.HasForcedRemoval()
}

// Default values for BootstrapperOptions and ReclaimerOptions.
const (
	DefaultStreams                = 4
	DefaultTransferBytesPerSecond = 64 << 20
)

// bootstrapRetryInterval is the delay before the next round if some partitions are still pending.
const bootstrapRetryInterval = 200 * time.Millisecond

// diskFullPause delays the next round after the disk has rejected a page, because every attempt
// pulls that page again.
const diskFullPause = time.Second

// MaxStreams is the maximum value of BootstrapperOptions.Streams.
const MaxStreams = 64

// Membership is the part of the cluster map that a [Bootstrapper] uses.
type Membership interface {
	// Alive reports whether the failure detector considers a member to be up.
	Alive(id ring.NodeID) bool
	// Refresh exchanges cluster maps with a member.
	Refresh(ctx context.Context, id ring.NodeID) error
	// AnnounceBootstrap announces each given partition that this node must bootstrap under its
	// current view, withdraws all other announcements, and installs the resulting view.
	AnnounceBootstrap(partitions []int) error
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
	// PageBytes is the size of a page. Each stream holds at most one page at a time, and the
	// handovers together hold one more. The default is [DefaultPageBytes].
	PageBytes uint32
	// RateLimit limits the bytes per second that all streams together receive, counting encoded
	// objects and their names. A busy node receives less, but at least a tenth of the limit. A
	// limit of 0 pauses transfers. The default is [DefaultTransferBytesPerSecond].
	RateLimit *Limit
	// Disk limits the data that this node receives. If it is nil, there is no limit.
	Disk Disk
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
	// CheckOldRows is called for the partitions of which this node had rows before it copied them
	// from owner. It returns the partitions whose handover must wait, which are checked again in
	// the next round. It may be nil.
	CheckOldRows func(
		ctx context.Context, owner ring.NodeID, versions []ring.PartitionVersion,
	) (blocked []ring.PartitionVersion, err error)
	// HasForcedRemoval reports whether an administrator has removed a member by force, and so
	// accepted data loss. If so, partitions without an owner are recreated from the data that
	// remains on other members. If it is nil, such partitions stay pending.
	HasForcedRemoval func() bool
	// HandOver pushes any missing data of a partition to its owners; see [Reclaimer.HandOver]. If
	// it is nil, this node releases a partition only after N owners have confirmed.
	HandOver func(ctx context.Context, c ring.PartitionVersion, owners []ring.NodeID) error
	// OnInSync, if not nil, is called in each round in which no partition is pending, apart from
	// copied partitions whose handover is deferred; see [ring.View.AwaitsDownMember].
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
	o.Disk = cmp.Or[Disk](o.Disk, unlimitedDisk{})
	o.Logger = cmp.Or(o.Logger, slog.Default())
	return o, nil
}
