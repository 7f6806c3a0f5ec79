package antientropy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"starling/internal/rpc"
	"starling/internal/throttle"
	"starling/ring"
	"starling/store/replica"
)

// Bootstrapper fills the partitions that this node is to own. Make it with
// [NewBootstrapper] and keep [Bootstrapper.Run] running.
type Bootstrapper struct {
	opts    BootstrapperOptions
	kick    chan struct{}
	metrics *fillMetrics
	pace    *throttle.Limiter
	fill    fill
	// settledAt is when bits were set last; it belongs to the settling side of
	// a round.
	settledAt time.Time
}

// NewBootstrapper checks the options and registers the metrics.
func NewBootstrapper(o BootstrapperOptions) (*Bootstrapper, error) {
	o, err := o.complete()
	if err != nil {
		return nil, err
	}
	f := &Bootstrapper{opts: o, kick: make(chan struct{}, 1), pace: throttle.NewLimiter(throttle.Repair, o.Pace.Rate, o.Pressure)}
	if f.metrics, err = newFillMetrics(f); err != nil {
		return nil, fmt.Errorf("antientropy: metrics: %w", err)
	}
	return f, nil
}

// Kick starts a round; call it after every change of the view.
func (f *Bootstrapper) Kick() {
	select {
	case f.kick <- struct{}{}:
	default: // one is waiting already
	}
}

// Run fills until ctx ends.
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
			f.opts.Logger.Debug("antientropy: filling", "pending", len(f.pending()), "err", err)
		}
		switch {
		case more && !f.pace.Paused():
			retry.Reset(0)
		case len(f.pending()) > 0 || len(f.outgoing()) > 0:
			retry.Reset(f.opts.RetryInterval)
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

// round does one pass of the protocol in the package comment. more: its time
// was over before its work was.
func (f *Bootstrapper) round(ctx context.Context) (more bool, err error) {
	v := f.opts.Replica.View()
	if v == nil {
		return false, nil
	}
	if !isAnnounced(v, f.opts.Replica.Self()) {
		if err := f.opts.Membership.AnnounceFilling(); err != nil {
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
		f.fill.over()
		if f.opts.OnSettled != nil {
			f.opts.OnSettled()
		}
	}
	return more, nil
}

// isAnnounced reports whether a node has announced exactly the partitions that it has to fill.
func isAnnounced(v *ring.View, self ring.NodeID) bool {
	toFill := v.PartitionsToBootstrap(self)
	return len(toFill) == len(v.PendingFor(self)) && !slices.ContainsFunc(toFill, func(p int) bool { return !v.IsBootstrapping(self, p) })
}

// releaseBatch is how many partitions are released at once: not all, since a
// change of the view in between would have all of it done again.
const releaseBatch = 128

// release gives up this node's votes in the partitions that it is outgoing
// from and need not vote in any more: every owner confirms that it is one, under
// the same stamp. Without that, nodes that go by different maps could all give
// up their votes to each other, and leave the partition without an owner. Where
// there are fewer owners than N, quorums become smaller with each that goes, and
// the owners are given first what they lack.
func (f *Bootstrapper) release(ctx context.Context, v *ring.View) error {
	claims := f.released(ctx, v)
	for len(claims) > 0 {
		n := min(len(claims), releaseBatch)
		batch := f.handOver(ctx, v, claims[:n])
		if claims = claims[n:]; len(batch) == 0 {
			continue
		}
		if _, err := f.opts.Membership.SetSettled(batch, false); err != nil {
			return err
		}
	}
	return nil
}

// released are the partitions that every owner confirms this node to be
// outgoing in.
func (f *Bootstrapper) released(ctx context.Context, v *ring.View) []ring.PartitionVersion {
	outgoing := v.Outgoing(f.opts.Replica.Self())
	if len(outgoing) == 0 {
		return nil
	}
	p := emptyPlan()
	for _, part := range outgoing {
		p.add(v.Placement(part))
	}
	if err := f.confirm(ctx, p); err != nil {
		f.opts.Logger.Debug("antientropy: confirming new owners", "err", err)
	}
	return p.unanimous()
}

// releaseStreams is how many partitions are handed over at once before they are
// released: as many as a [Reclaimer] compares.
const releaseStreams = DefaultPartStreams

// handOver gives the owners what they lack, where that has to be done, and
// leaves out the claims for which it cannot.
func (f *Bootstrapper) handOver(ctx context.Context, v *ring.View, claims []ring.PartitionVersion) (done []ring.PartitionVersion) {
	var mu sync.Mutex // guards done
	var streams errgroup.Group
	streams.SetLimit(releaseStreams)
	for _, c := range claims {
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
	_ = streams.Wait() // none fails
	return done
}

// mayRelease hands a partition over, where that has to be done first.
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
		f.opts.Logger.Debug("antientropy: handing a partition over", "partition", part, "err", err)
	}
	return err == nil
}

// transfer fills what is pending in a view.
func (f *Bootstrapper) transfer(ctx context.Context, v *ring.View) (more bool, err error) {
	p := newPlan(v, f.opts.Replica.Self(), f.opts.GivenUp != nil && f.opts.GivenUp())
	if f.fill.look(v.PendingFor(f.opts.Replica.Self())); len(p.owners) == 0 || f.pace.Paused() {
		return false, nil
	}
	err = f.confirm(ctx, p)
	c := newRound(f, p)
	c.sizes(ctx)
	more = c.run(ctx)
	return more, errors.Join(err, c.err())
}

// confirm asks every live owner, all at once. One that sees another placement
// is brought up to date, and its partitions are left for the next round.
func (f *Bootstrapper) confirm(ctx context.Context, p *plan) error {
	var mu sync.Mutex // guards errs and what p has heard
	var errs []error
	var calls errgroup.Group
	for owner, claims := range p.claims {
		if !f.opts.Membership.Alive(owner) {
			continue
		}
		calls.Go(func() error {
			callCtx, cancel := context.WithTimeout(ctx, f.opts.CallTimeout)
			defer cancel()
			agreed, err := ConfirmMethod.Call(callCtx, f.opts.Peers, owner, claims)
			if err != nil || len(agreed) < len(claims) {
				err = errors.Join(err, f.opts.Membership.Refresh(callCtx, owner))
			}
			mu.Lock()
			defer mu.Unlock()
			errs = append(errs, err)
			p.heard(owner, agreed)
			return nil
		})
	}
	_ = calls.Wait() // no call fails: errs has what went wrong
	return errors.Join(errs...)
}

// settle publishes the bits of the partitions that are still as they were
// confirmed.
func (f *Bootstrapper) settle(filled []ring.PartitionVersion) error {
	v := f.opts.Replica.View()
	done, err := f.opts.Membership.SetSettled(filled, true)
	f.fill.settled(done)
	begun := slices.DeleteFunc(slices.Clone(done), func(c ring.PartitionVersion) bool { return len(v.Placement(int(c.Partition)).Owners) > 0 })
	if len(begun) > 0 {
		f.opts.Logger.Warn("antientropy: partitions that were given up begin again here, with what was left of them", "partitions", len(begun))
	}
	return err
}

// Defaults of BootstrapperOptions and ReclaimerOptions.
const (
	DefaultStreams                = 4
	DefaultTransferBytesPerSecond = 64 << 20
)

func setDefaultPace(l **Limit) {
	if *l == nil {
		*l = NewLimit(DefaultTransferBytesPerSecond)
	}
}

// MaxStreams bounds BootstrapperOptions.Streams.
const MaxStreams = 64

// Membership is what filling needs of the cluster map.
type Membership interface {
	// Alive is the failure detector's opinion of a member.
	Alive(id ring.NodeID) bool
	// Refresh exchanges cluster maps with a member.
	Refresh(ctx context.Context, id ring.NodeID) error
	// AnnounceFilling publishes the partitions that this node has to fill under
	// its view, withdraws all others, and installs the resulting view.
	AnnounceFilling() error
	// SetSettled sets or clears this node's settled bits of the claims whose
	// stamp is in force here all the while, durably, and spreads them. It gives
	// those claims.
	SetSettled(claims []ring.PartitionVersion, settled bool) (done []ring.PartitionVersion, err error)
}

// BootstrapperOptions configures a [Bootstrapper]. Zero values are the defaults.
type BootstrapperOptions struct {
	// Replica is this node's copies.
	Replica *replica.Replica
	// Peers are asked for what is to be copied: whole partitions, and single keys.
	Peers      rpc.Caller
	Membership Membership
	// Streams is how many transfers are under way at once (1..[MaxStreams]).
	Streams int
	// PageBytes is the size of a page, of which each stream has one at most;
	// default [DefaultPageBytes].
	PageBytes uint32
	// Pace is the most that all streams together receive, in encoded objects with
	// their names. A busy node receives less, but never less than a tenth of it.
	// At 0 nothing is begun. Default [DefaultTransferBytesPerSecond].
	Pace *Limit
	// Pressure says how busy this node is with requests of clients: 0 idle, 1
	// as busy as it may be. May be nil: always idle.
	Pressure func() float64
	// RetryInterval is the pause before a round that could not settle all is
	// repeated; default 200 ms. A new view starts a round at once.
	RetryInterval time.Duration
	// CallTimeout bounds one request to a peer; default [DefaultCallTimeout].
	CallTimeout time.Duration
	// Learn gets what an owner knows of partitions beyond their objects, which are
	// here, and says of which it has. May be nil: there is nothing.
	Learn func(ctx context.Context, owner ring.NodeID, claims []ring.PartitionVersion) (learned []ring.PartitionVersion, err error)
	// GivenUp says whether an administrator gave up partitions that have no owner
	// any more, by a removal by force: then they begin again with what members
	// have left of them. May be nil: they wait.
	GivenUp func() bool
	// HandOver gives the owners of a partition, under the stamp of a claim, what
	// they lack of this node's copy; see [Reclaimer.HandOver]. May be nil: then
	// nobody gives up a vote where that is asked for.
	HandOver func(ctx context.Context, c ring.PartitionVersion, owners []ring.NodeID) error
	// OnSettled is called after a round that left nothing pending; may be nil.
	OnSettled func()
	Logger    *slog.Logger
	Metrics   prometheus.Registerer
}

// complete checks the options and fills in the defaults.
func (o BootstrapperOptions) complete() (BootstrapperOptions, error) {
	switch {
	case o.Replica == nil || o.Peers == nil || o.Membership == nil:
		return o, errors.New("antientropy: Replica, Peers and Membership must be set")
	case o.Streams < 0 || o.Streams > MaxStreams || o.RetryInterval < 0 || o.CallTimeout < 0:
		return o, errors.New("antientropy: an option is out of bounds")
	}
	setDefault(&o.Streams, DefaultStreams)
	setDefaultPace(&o.Pace)
	setDefault(&o.RetryInterval, 200*time.Millisecond)
	setDefault(&o.CallTimeout, DefaultCallTimeout)
	if o.PageBytes == 0 {
		o.PageBytes = DefaultPageBytes
	}
	o.PageBytes = min(max(o.PageBytes, MinPageBytes), MaxPageBytes)
	o.Pressure = transferPressure(o.Pressure)
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	return o, nil
}

// plan is who has to confirm what in one round, and who did.
type plan struct {
	owners    map[uint32]int                          // by partition: how many owners it has
	claims    map[ring.NodeID][]ring.PartitionVersion // by owner: what to ask
	confirmed map[uint32][]ring.NodeID                // by partition: which owners agreed
	refused   map[uint32]bool                         // somebody alive did not agree
	stamps    map[uint32]uint64
	// rivals are, by partition, those that are pending as well and have not
	// agreed yet that this node comes first.
	rivals map[uint32][]ring.NodeID
	// lost are the partitions without an owner: what counts as an owner's there is
	// what the other members have left.
	lost map[uint32]bool
	// needsAll are the partitions in which an acknowledged write may be on a single owner.
	needsAll map[uint32]bool
}

func emptyPlan() *plan {
	return &plan{
		owners: map[uint32]int{}, claims: map[ring.NodeID][]ring.PartitionVersion{},
		confirmed: map[uint32][]ring.NodeID{}, refused: map[uint32]bool{}, stamps: map[uint32]uint64{},
		rivals: map[uint32][]ring.NodeID{}, lost: map[uint32]bool{}, needsAll: map[uint32]bool{},
	}
}

// newPlan is about the partitions that this node may settle next. Where there
// are fewer owners than N, each that comes makes quorums larger: then the
// pending nodes come one by one, and each other one has to agree to the order.
// Those without any owner are begun again with what is left, if they were given
// up.
func newPlan(v *ring.View, self ring.NodeID, givenUp bool) *plan {
	p := emptyPlan()
	for _, part := range v.PendingFor(self) {
		if !v.CanMarkInSync(self, part) || !v.IsBootstrapping(self, part) || v.LogLoss(part) == ring.MajorityLost {
			continue
		}
		pl := v.Placement(part)
		switch {
		case len(pl.Owners) > 0:
			p.add(pl)
		case givenUp:
			p.addLost(pl, v.Ring(), self)
		default:
			continue // nobody could confirm
		}
		p.needsAll[uint32(part)] = v.LogLoss(part) == ring.MinorityLost
		if v.IsUnderReplicated(part) {
			p.addRivals(pl, self)
		}
	}
	return p
}

// addRivals has the other pending nodes of a partition asked.
func (p *plan) addRivals(pl ring.Placement, self ring.NodeID) {
	part := uint32(pl.Partition)
	for _, id := range pl.Pending {
		if id != self {
			p.rivals[part] = append(p.rivals[part], id)
			p.claims[id] = append(p.claims[id], ring.PartitionVersion{Partition: part, PlacementHash: pl.Hash})
		}
	}
}

// addLost has the members asked that are not to own a partition without an
// owner: one of them may have an old copy. Those that are to own it are rivals.
func (p *plan) addLost(pl ring.Placement, r *ring.Ring, self ring.NodeID) {
	p.add(pl)
	p.lost[uint32(pl.Partition)] = true
	for _, m := range r.Members() {
		if m.ID != self && !contains(pl.Pending, m.ID) {
			p.claims[m.ID] = append(p.claims[m.ID], ring.PartitionVersion{Partition: uint32(pl.Partition), PlacementHash: pl.Hash})
		}
	}
}

// add has the owners of a partition asked.
func (p *plan) add(pl ring.Placement) {
	part := uint32(pl.Partition)
	p.owners[part], p.stamps[part] = len(pl.Owners), pl.Hash
	for _, o := range pl.Owners {
		p.claims[o] = append(p.claims[o], ring.PartitionVersion{Partition: part, PlacementHash: pl.Hash})
	}
}

// heard notes an answer; what it left out was refused.
func (p *plan) heard(id ring.NodeID, agreed []ring.PartitionVersion) {
	yes := make(map[ring.PartitionVersion]bool, len(agreed))
	for _, c := range agreed {
		yes[c] = true
	}
	for _, c := range p.claims[id] {
		if !yes[c] {
			p.refused[c.Partition] = true
			continue
		}
		rival := slices.Index(p.rivals[c.Partition], id)
		if rival >= 0 {
			p.rivals[c.Partition] = slices.Delete(p.rivals[c.Partition], rival, rival+1)
		}
		if rival < 0 || p.lost[c.Partition] {
			p.confirmed[c.Partition] = append(p.confirmed[c.Partition], id)
		}
	}
}

// ready lists, ascending, the partitions that every live owner, a majority of
// the owners and all rivals confirmed; and those without an owner that every
// live member and all rivals confirmed.
func (p *plan) ready() []uint32 {
	var ready []uint32
	for part, owners := range p.owners {
		enough := p.lost[part] || len(p.confirmed[part]) >= ring.Majority(owners)
		if p.needsAll[part] {
			enough = len(p.confirmed[part]) == owners
		}
		if enough && !p.refused[part] && len(p.rivals[part]) == 0 {
			ready = append(ready, part)
		}
	}
	slices.Sort(ready)
	return ready
}

// unanimous lists, by partition, the claims that every owner confirmed.
func (p *plan) unanimous() (claims []ring.PartitionVersion) {
	for part, n := range p.owners {
		if n > 0 && len(p.confirmed[part]) == n {
			claims = append(claims, ring.PartitionVersion{Partition: part, PlacementHash: p.stamps[part]})
		}
	}
	slices.SortFunc(claims, func(a, b ring.PartitionVersion) int { return cmp.Compare(a.Partition, b.Partition) })
	return claims
}
