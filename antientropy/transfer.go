package antientropy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"starling/internal/sleep"
	"starling/internal/throttle"
	"starling/ring"
	"starling/store/replica"
)

const (
	// roundTime is the maximum duration of a round. The next round picks up changes to the view and
	// resumes unfinished transfers.
	roundTime = 2 * time.Second
	// streamThreshold determines how a partition is copied. If this node already has less than
	// 1/streamThreshold of the data, it streams a full snapshot, because receiving a few objects
	// twice is cheaper than comparing all keys.
	streamThreshold = 8
)

// errRoundTimeout means that a round has run out of time.
var errRoundTimeout = errors.New("bootstrap round ran out of time")

// round is the state shared by the streams of one round of the copy stage or the handover stage.
type round struct {
	f      *Bootstrapper
	parts  []*part
	until  time.Time
	limits roundLimits
	// isTruncated is true if further partitions were left to a later round, as they may not fit.
	isTruncated bool

	mu          sync.Mutex // guards the fields below
	queue       *queue
	unreachable map[ring.NodeID]bool    // owners that failed to respond in this round
	complete    []ring.PartitionVersion // the partitions that may be marked in sync
	more        bool
	errs        []error
}

// roundLimits holds what differs between the rounds of the two stages.
type roundLimits struct {
	// pageBytes limits the page that each stream holds.
	pageBytes int
	// groupBytes and groupParts limit the partitions that a stream takes at once.
	groupBytes int64
	groupParts int
	// pausesAfterFetch makes a stream yield to clients after it has merged fetched objects.
	pausesAfterFetch bool
	// needsRoom ends the round as soon as the disk lacks space. A snapshot stops in any case.
	needsRoom bool
}

// copyLimits returns the limits of the copy stage, in which a group fills about one page.
func (bs *Bootstrapper) copyLimits() roundLimits {
	return roundLimits{
		pageBytes:        int(bs.opts.PageBytes),
		groupBytes:       int64(bs.opts.PageBytes),
		groupParts:       maxGroup,
		pausesAfterFetch: true,
		needsRoom:        true,
	}
}

// handoverLimits returns the limits for a handover of the given number of partitions. A handover
// moves little data, and spends its time on round trips, which are slow in an overloaded cluster.
// The streams therefore share the partitions evenly, whatever their size. They do not pause after a
// fetch, because a pause would keep the quorums raised and delay all later handovers.
func (bs *Bootstrapper) handoverLimits(partitions int) roundLimits {
	return roundLimits{
		pageBytes:  int(bs.opts.PageBytes) / bs.opts.Streams,
		groupBytes: math.MaxInt64,
		groupParts: min((partitions+bs.opts.Streams-1)/bs.opts.Streams, maxGroup),
	}
}

// newRound assigns the ready partitions of p to their sources. failures may be nil.
func (bs *Bootstrapper) newRound(p *plan, limits roundLimits, failures sourceFailures) *round {
	c := &round{f: bs, limits: limits, unreachable: map[ring.NodeID]bool{}}
	for _, n := range p.ready() {
		part := &part{
			PartitionVersion:  p.version(n),
			confirmed:         p.confirmed[n],
			partitionProgress: bs.tracker.get(n),
		}
		if part.partitionProgress == nil {
			continue
		}

		part.setPlacement(part.PlacementHash)
		if len(part.confirmed) == 0 { // The partition has no owner, and there is no other member.
			c.complete = append(c.complete, part.PartitionVersion)
			continue
		}
		c.parts = append(c.parts, part)
	}

	v, self := bs.opts.Replica.View(), bs.opts.Replica.Self()
	slices.SortFunc(c.parts, func(a, b *part) int {
		return v.CompareCopyOrder(int(a.Partition), int(b.Partition), bs.opts.Membership.Alive)
	})

	c.queue = newQueue(c.parts, func(owner ring.NodeID) int { return failures.rank(v, self, owner) })
	return c
}

// fetchSizes requests the sizes of the partitions whose size is not known yet. The sizes are used
// only to report progress and to decide what to stream, so a failure is harmless.
func (r *round) fetchSizes(ctx context.Context) {
	for _, source := range r.queue.sources {
		var unsized []*part
		for _, p := range r.queue.waiting[source] {
			if !p.hasSize.Load() && len(unsized) < MaxSizes {
				unsized = append(unsized, p)
			}
		}

		if len(unsized) == 0 {
			continue
		}

		req := SizesRequest{Partitions: make([]uint32, len(unsized))}
		for i, p := range unsized {
			req.Partitions[i] = p.Partition
		}

		reply, err := r.session(source).call(ctx, SizesMethod, req)
		if err != nil || len(reply.Bytes) != len(unsized) {
			r.f.opts.Logger.Debug("failed to fetch partition sizes", "owner", source, "err", err)
			continue
		}

		for i, p := range unsized {
			p.size.Store(int64(min(reply.Bytes[i], 1<<62)))
			p.hasSize.Store(true)
		}
	}
}

// run passes groups of partitions to process until all are finished or the round runs out of time.
// It reports whether work remains.
func (r *round) run(ctx context.Context, process func(context.Context, group)) (more bool) {
	r.until = time.Now().Add(roundTime)

	var streams sync.WaitGroup
	for range min(r.f.opts.Streams, len(r.parts)) {
		streams.Go(func() { r.work(ctx, process) })
	}

	streams.Wait()

	// After a failure, the next round waits as usual.
	hasFailed := r.err() != nil || slices.ContainsFunc(r.parts, func(p *part) bool { return p.abandoned })
	return r.more || r.isTruncated && !hasFailed
}

// err returns the errors that occurred in the round.
func (r *round) err() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return errors.Join(r.errs...)
}

// work is the main loop of a transfer goroutine. It copies groups of partitions until none remains
// or the round runs out of time.
func (r *round) work(ctx context.Context, process func(context.Context, group)) {
	r.f.streams.Add(1)
	defer r.f.streams.Add(-1)

	for ctx.Err() == nil {
		g, ok := r.take()
		if !ok {
			return
		}

		process(ctx, g)
		r.mu.Lock()
		r.queue.release(g)
		r.mu.Unlock()
	}
}

func (r *round) take() (group, bool) {
	shouldStop := r.shouldStop()
	r.mu.Lock()
	defer r.mu.Unlock()

	if shouldStop {
		r.more = true
		return group{}, false
	}
	return r.queue.take(r.limits.groupBytes, r.limits.groupParts)
}

// shouldStop reports whether the round has run out of time or room, or transfers are paused.
func (r *round) shouldStop() bool {
	return r.f.limiter.Paused() || !time.Now().Before(r.until) || r.limits.needsRoom && lacksSpace(r.f.opts.Disk)
}

// learnGroup copies a group of partitions from one owner, and queues them for their handover. It
// stops early if the round runs out of time.
func (r *round) learnGroup(ctx context.Context, g group) {
	r.copySnapshots(ctx, g)

	// Stale data is brought up to date now, because doing so would prolong the handover.
	stale := slices.DeleteFunc(slices.Clone(g.parts), func(p *part) bool { return !p.isStale })
	current, err := r.catchUp(ctx, g.source, stale)
	if err == nil {
		current, err = r.withoutBlocked(ctx, g.source, current)
	}
	if err != nil {
		r.handleFailure(ctx, g.source, nil, err)
	}

	for _, p := range g.parts {
		if p.streamed && !p.abandoned && (!p.isStale || slices.Contains(current, p)) {
			r.f.queueForHandover(p.Partition)
		}
	}
}

// withoutBlocked returns the partitions that pass [BootstrapperOptions.CheckOldRows]. The handover
// of any other partition would fail, after it had raised the quorum and delayed further handovers.
func (r *round) withoutBlocked(ctx context.Context, owner ring.NodeID, parts []*part) ([]*part, error) {
	if r.f.opts.CheckOldRows == nil || len(parts) == 0 {
		return parts, nil
	}

	ctx, cancel := context.WithTimeout(ctx, r.f.opts.CallTimeout)
	defer cancel()

	blocked, err := r.f.opts.CheckOldRows(ctx, owner, versionsOf(parts))
	if err != nil {
		return nil, peerError(err)
	}

	for _, p := range parts {
		p.isBlocked = slices.Contains(blocked, p.PartitionVersion)
	}
	return slices.DeleteFunc(parts, func(p *part) bool { return p.isBlocked }), nil
}

// copySnapshots streams the snapshots that a group of partitions still needs.
func (r *round) copySnapshots(ctx context.Context, g group) {
	for _, p := range g.parts {
		if err := r.begin(p); err != nil {
			r.abandon(p, err)
		}
	}

	if err := r.stream(ctx, g); err != nil {
		r.handleFailure(ctx, g.source, g.parts, err)
	}
}

// finishGroup catches up with every confirming owner of a group of announced partitions, and adds
// the partitions to r.complete. It stops early if the round runs out of time.
func (r *round) finishGroup(ctx context.Context, g group) {
	r.copySnapshots(ctx, g) // A partition without an owner has skipped the copy stage.

	for _, owner := range g.owners() {
		if r.shouldStop() {
			r.requestNextRound()
			break
		}

		current, err := r.catchUp(ctx, owner, g.parts)
		if err == nil {
			err = r.fetchMetadata(ctx, owner, current)
		}
		if err != nil {
			r.handleFailure(ctx, owner, nil, err)
		}
	}

	for _, p := range g.parts {
		// If an owner is down, it is unknown which of the copied versions it lacks.
		owners := r.f.opts.Replica.View().Placement(int(p.Partition)).Owners
		if p.complete() && len(p.confirmed) < len(owners) {
			if err := r.f.opts.Replica.Journals().AddPartition(p.Partition); err != nil {
				r.abandon(p, err)
			}
		}
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	for _, p := range g.parts {
		if p.complete() {
			r.complete = append(r.complete, p.PartitionVersion)
		}
	}
}

// begin decides, once per partition, whether to stream a snapshot. If much of the partition is
// already present, as after a restart, comparing keys is enough to find the rest.
func (r *round) begin(p *part) error {
	if !p.startedAt.IsZero() {
		return nil
	}

	held, err := r.f.opts.Replica.HasPartition(p.Partition)
	if err != nil {
		return err
	}

	if held {
		localBytes, err := r.f.opts.Replica.PartitionBytes(p.Partition)
		if err != nil {
			return err
		}
		p.received.Store(localBytes)
		p.streamed = !p.hasSize.Load() || localBytes*streamThreshold >= p.size.Load()
		p.isStale = p.streamed
	}

	p.startedAt = time.Now()
	return nil
}

// abandon postpones a partition to a later round.
func (r *round) abandon(p *part, err error) {
	p.abandoned = true
	r.f.metrics.interrupted.Inc()
	r.mu.Lock()
	defer r.mu.Unlock()
	if !errors.Is(err, replica.ErrStaleRing) && len(r.errs) < maxErrors {
		r.errs = append(r.errs, fmt.Errorf("antientropy: partition %d: %w", p.Partition, err))
	}
}

// maxErrors is the maximum number of errors that a round records.
const maxErrors = 16

// handleFailure postpones the partitions whose transfer from an owner was interrupted. If the owner
// caused the failure, it is not contacted again in this round.
func (r *round) handleFailure(ctx context.Context, owner ring.NodeID, parts []*part, err error) {
	for _, p := range parts {
		if !p.abandoned && !p.streamed {
			r.abandon(p, err)
		}
	}

	if !errors.Is(err, errPeer) || ctx.Err() != nil {
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	if !r.unreachable[owner] {
		r.f.opts.Logger.Info("partition transfer was interrupted and will resume later",
			"owner", owner, "err", err)
	}

	r.unreachable[owner] = true
	r.queue.removeSource(owner)
	if len(r.errs) < maxErrors {
		r.errs = append(r.errs, err)
	}
}

func (r *round) isUnreachable(owner ring.NodeID) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.unreachable[owner]
}

// session returns a session with an owner.
func (r *round) session(owner ring.NodeID) *session {
	return &session{
		replica: r.f.opts.Replica,
		index:   r.f.opts.Replica,
		peers:   r.f.opts.Peers,
		peer:    owner,
		timeout: r.f.opts.CallTimeout,
		yield:   r.pauseAfterWork,
	}
}

// throttle throttles a stream after a page, for both the bytes received and the time worked.
func (r *round) throttle(ctx context.Context, bytes int, worked time.Duration) error {
	// If transfers are paused, shouldStop ends the round.
	if err := r.f.limiter.Wait(ctx, bytes); err != nil && !errors.Is(err, throttle.ErrPaused) {
		return err
	}
	return r.pauseAfterWork(ctx, worked)
}

// pauseAfterWork sleeps in proportion to the time worked.
func (r *round) pauseAfterWork(ctx context.Context, worked time.Duration) error {
	streams := max(r.f.opts.Streams, int(r.f.streams.Load()))
	return sleep.For(ctx, transferPause(worked, r.f.opts.Pressure(), streams))
}

// requestNextRound makes another round start immediately after this one.
func (r *round) requestNextRound() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.more = true
}

// part is the state of one partition during a round. Only one worker uses it at a time.
type part struct {
	ring.PartitionVersion
	// confirmed lists the owners that confirmed the partition version or, if there is no owner, the
	// members that did. It is never empty.
	confirmed []ring.NodeID
	*partitionProgress
	// abandoned is true if the partition has been postponed to a later round.
	abandoned bool
}

func versionsOf(parts []*part) []ring.PartitionVersion {
	versions := make([]ring.PartitionVersion, len(parts))
	for i, p := range parts {
		versions[i] = p.PartitionVersion
	}
	return versions
}

// complete reports whether the partition has been fully copied: the snapshot is done, and this node
// has caught up with every owner in p.confirmed.
func (p *part) complete() bool {
	if p.abandoned || !p.streamed {
		return false
	}
	return !slices.ContainsFunc(p.confirmed, func(id ring.NodeID) bool { return !p.caughtUp[id] })
}

// maxGroup is the maximum number of partitions in a group.
const maxGroup = 64

// A group is a batch of partitions that one stream copies from one owner.
type group struct {
	source ring.NodeID
	parts  []*part
}

// owners returns the owners that confirmed any partition of the group. The source comes first,
// because the first owner contacted supplies most of the missing data.
func (g group) owners() []ring.NodeID {
	owners := []ring.NodeID{g.source}
	for _, p := range g.parts {
		for _, id := range p.confirmed {
			if !slices.Contains(owners, id) {
				owners = append(owners, id)
			}
		}
	}

	return owners
}

// queue distributes the partitions of a round among the transfer goroutines. It is not safe for
// concurrent use.
type queue struct {
	sources []ring.NodeID // sorted
	waiting map[ring.NodeID][]*part
	busy    map[ring.NodeID]int // number of active streams per source
}

// newQueue assigns each partition to the confirming owner with the lowest rank. Among equal owners,
// it chooses the owner that has the fewest partitions so far.
func newQueue(parts []*part, rank func(ring.NodeID) int) *queue {
	q := &queue{waiting: map[ring.NodeID][]*part{}, busy: map[ring.NodeID]int{}}
	for _, p := range parts {
		source := slices.MinFunc(p.confirmed, func(a, b ring.NodeID) int {
			return cmp.Or(rank(a)-rank(b), len(q.waiting[a])-len(q.waiting[b]), a.Compare(b))
		})
		q.waiting[source] = append(q.waiting[source], p)
	}

	q.sources = slices.SortedFunc(maps.Keys(q.waiting), ring.NodeID.Compare)
	return q
}

// take returns the next group from the source with the fewest active streams. The group has at most
// maxParts partitions. Its total size does not exceed maxBytes, unless it consists of a single
// partition. The caller must release it.
func (q *queue) take(maxBytes int64, maxParts int) (g group, ok bool) {
	for _, id := range q.sources {
		if len(q.waiting[id]) > 0 && (!ok || q.busy[id] < q.busy[g.source]) {
			g.source, ok = id, true
		}
	}

	if !ok {
		return group{}, false
	}

	waiting := q.waiting[g.source]
	n := 1
	for sum := waiting[0].size.Load(); n < min(len(waiting), maxParts); n++ {
		sum += waiting[n].size.Load()
		if sum > maxBytes {
			break
		}
	}

	g.parts = waiting[:n]
	q.waiting[g.source] = waiting[n:]
	q.busy[g.source]++
	return g, true
}

// release records that a stream has finished with a group.
func (q *queue) release(g group) { q.busy[g.source]-- }

// removeSource removes all partitions that are assigned to a source.
func (q *queue) removeSource(source ring.NodeID) { delete(q.waiting, source) }
