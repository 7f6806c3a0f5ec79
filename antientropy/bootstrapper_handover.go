package antientropy

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"starling/ring"
)

const (
	// announceInterval is how long copied partitions wait for others to share their announcement.
	// Each announcement is synced to disk and gossiped to all members.
	announceInterval = time.Second
	// handoverPatience is how long a handover may fail before the node withdraws it, which restores
	// the partition's usual quorum and makes room for other partitions.
	handoverPatience = 5 * time.Second
	// notifyTimeout limits an exchange of maps that only anticipates gossip.
	notifyTimeout = time.Second
)

// handoverState is the state of the handover stage between its rounds.
type handoverState struct {
	// advancedAt is, for each announced partition, when it was announced or last made progress.
	advancedAt map[int]time.Time
	// announcedAt is when the announcement last grew.
	announcedAt time.Time
	// isComparing is true if the last round ran out of time. A further announcement would change
	// the placement hashes, and so discard the unfinished comparisons.
	isComparing bool
	// finished lists the partitions that this node has marked in sync, until they are released.
	finished []int
}

// handoverRound announces some of the copied partitions, compares them with their owners, and marks
// them in sync.
func (bs *Bootstrapper) handoverRound(ctx context.Context) (more bool, err error) {
	if err := bs.updateAnnouncement(); err != nil {
		return false, err
	}

	p := newPlan(bs.opts.Replica.View(), bs.opts.Replica.Self(), bs.hasForcedRemoval())
	err = bs.confirm(ctx, p)
	c := bs.newRound(p, bs.handoverLimits(len(p.quorums)), nil) // A handover can avoid no owner.
	c.fetchSizes(ctx)
	more = c.run(ctx, c.finishGroup)

	bs.handovers.isComparing = more
	for _, p := range c.parts {
		if more && !p.abandoned && !slices.ContainsFunc(p.confirmed, c.isUnreachable) {
			bs.handovers.advancedAt[int(p.Partition)] = time.Now()
		}
	}

	if len(c.complete) > 0 {
		err = errors.Join(err, bs.markInSync(c.complete))
		bs.notifyWriters(ctx, c.complete)
	}
	return more, errors.Join(err, c.err())
}

// updateAnnouncement announces the next partitions, and withdraws those that cannot be finished.
func (bs *Bootstrapper) updateAnnouncement() error {
	h, v, self := &bs.handovers, bs.opts.Replica.View(), bs.opts.Replica.Self()
	isUnannounced := func(p int) bool { return !v.IsBootstrapping(self, p) }

	for p, at := range h.advancedAt {
		if time.Since(at) > handoverPatience && !isUnannounced(p) {
			bs.tracker.copyAgain(uint32(p))
		}
	}
	h.finished = slices.DeleteFunc(h.finished, func(p int) bool { return len(v.Placement(p).Outgoing) == 0 })

	pending, copied := v.PendingFor(self), bs.tracker.copiedPartitions()
	isBatchFull := len(copied) >= min(len(pending), v.Ring().Config().HandoverLimit())

	if lacksSpace(bs.opts.Disk) {
		// A partition without an owner is queued before it has been copied.
		copied = slices.DeleteFunc(copied, func(p int) bool { return len(v.Placement(p).Owners) == 0 })
	}

	switch {
	case bs.limiter.Paused():
		// The node cannot catch up, and may reject writes, so the quorums would be raised in vain.
		copied = nil
	case h.isComparing, !isBatchFull && time.Since(h.announcedAt) < announceInterval:
		copied = slices.DeleteFunc(copied, isUnannounced)
	}

	next := v.NextHandovers(self, copied, bs.tracker.emptyPartitions(), h.finished, bs.opts.Membership.Alive)
	h.recordAnnounced(next)

	if slices.Equal(next, slices.DeleteFunc(pending, isUnannounced)) {
		return nil
	}
	return bs.opts.Membership.AnnounceBootstrap(next)
}

// recordAnnounced replaces the set of announced partitions.
func (h *handoverState) recordAnnounced(partitions []int) {
	previous := h.advancedAt
	h.advancedAt = make(map[int]time.Time, len(partitions))

	for _, p := range partitions {
		at, ok := previous[p]
		if !ok {
			at = time.Now()
			h.announcedAt = at
		}
		h.advancedAt[p] = at
	}
}

// markInSync announces that this node has finished bootstrapping the given partitions. It skips any
// whose placement has changed since the owners confirmed it.
func (bs *Bootstrapper) markInSync(bootstrapped []ring.PartitionVersion) error {
	bs.markMu.Lock()
	defer bs.markMu.Unlock()

	v := bs.opts.Replica.View()
	done, err := bs.opts.Membership.SetInSync(bootstrapped, true)
	bs.tracker.recordInSync(done)
	for _, c := range done {
		bs.handovers.finished = append(bs.handovers.finished, int(c.Partition))
	}

	ownerless := slices.DeleteFunc(slices.Clone(done), func(c ring.PartitionVersion) bool {
		return len(v.Placement(int(c.Partition)).Owners) > 0
	})
	if len(ownerless) > 0 {
		bs.opts.Logger.Warn("recreated partitions that lost all owners from the data that remained",
			"partitions", len(ownerless))
	}

	return err
}

// notifyWriters sends this node's cluster map to the other writers of the given partitions, so that
// the next step of the handover does not wait for gossip.
func (bs *Bootstrapper) notifyWriters(ctx context.Context, versions []ring.PartitionVersion) {
	ctx, cancel := context.WithTimeout(ctx, notifyTimeout)
	defer cancel()

	var calls sync.WaitGroup
	defer calls.Wait()

	v := bs.opts.Replica.View()
	notified := map[ring.NodeID]bool{bs.opts.Replica.Self(): true}

	for _, c := range versions {
		for _, id := range v.Placement(int(c.Partition)).Writers() {
			if !notified[id] && bs.opts.Membership.Alive(id) {
				notified[id] = true
				calls.Go(func() { _ = bs.opts.Membership.Refresh(ctx, id) }) // Gossip makes up for a failure.
			}
		}
	}
}
