package coordinator

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"starling/internal/trace"
	"starling/ring"
	"starling/store/datatype"
	"starling/store/object"
)

// A counter stores the IDs of recent increments in order to detect duplicates. An ID can be removed
// once it is known which nodes may have applied the increment. Almost always that is a single node,
// and the next increment removes the ID.
//
// If a node failed during an increment, several nodes may have applied it. Removing the ID then
// requires a compaction, which reads the counter from every member (see package datatype) and so
// cannot run while any member is unreachable. Once a key holds datatype.MaxRecent such IDs,
// increments with an ID are rejected with [datatype.ErrBusy].

const (
	// compactTimeout is how long an increment waits for the reads of a compaction. The increment
	// proceeds even if they time out.
	compactTimeout = time.Second
	// compactCooldown is the minimum time between two compactions of one counter.
	compactCooldown = 500 * time.Millisecond
	// maxCooldowns limits the number of counters whose cooldown is tracked.
	maxCooldowns = 1024
)

// compactions limits a node to one counter compaction at a time, and enforces compactCooldown.
type compactions struct {
	mu        sync.Mutex
	running   bool
	notBefore map[object.Ref]time.Time // end of each counter's cooldown
}

// begin reports whether the counter ref may be compacted now. If so, the caller must call end.
func (c *compactions) begin(ref object.Ref, now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.running || now.Before(c.notBefore[ref]) {
		return false
	}
	c.running = true
	return true
}

func (c *compactions) end(ref object.Ref, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.running = false
	if c.notBefore == nil || len(c.notBefore) >= maxCooldowns { // Resetting the map only ends some cooldowns early.
		c.notBefore = make(map[object.Ref]time.Time)
	}
	c.notBefore[ref] = now.Add(compactCooldown)
}

// addPrunable adds to run the IDs of earlier operations that this increment can remove from the
// counter. closed holds the owners' replies about those operations, and need is the quorum size.
func (c *Coordinator) addPrunable(
	ctx context.Context,
	ref object.Ref,
	pl ring.Placement,
	run *datatype.ClaimOutcome,
	closed map[datatype.Tag]*closeVotes,
	need int,
) {
	hasHadLink := c.hasHadLink(ref.Bucket)
	for op, n := range closed {
		switch {
		case hasHadLink && n[2] == n[0]+n[1]:
			// Any quorum includes an owner that has recorded the claim, so the operation is from
			// another site. Only that site knows how many nodes have applied it.
		case n[0] >= need:
			run.AppliedOnce = append(run.AppliedOnce, op)
		case n[0]+n[1] >= need:
			run.Finished = append(run.Finished, op)
		}
	}

	// An operation in run.Finished prevents the removal of all later operations, so those in
	// run.AppliedOnce also count towards the compaction threshold.
	if len(run.Finished) == 0 || len(run.Finished)+len(run.AppliedOnce) < datatype.CompactAt ||
		!c.compactions.begin(ref, time.Now()) {
		return
	}
	defer func() { c.compactions.end(ref, time.Now()) }()

	var err error
	if run.Replicas, err = c.readCounter(ctx, ref, pl); err != nil {
		c.opts.Logger.Debug("coordinator: failed to read a counter for compaction",
			"bucket", ref.Bucket, "err", err)
	}
}

// readCounter reads the counter from every member, including its hints, because any member may hold
// an increment that no other has. Owners and pending owners are read last. Hints are delivered to
// them, so a hint that moves during the reads is still seen.
func (c *Coordinator) readCounter(ctx context.Context, ref object.Ref, pl ring.Placement) ([]object.Object, error) {
	var others, owners []ring.NodeID
	for _, m := range c.replica.View().Ring().Members() {
		switch {
		case !c.isUsable(m.ID):
			return nil, fmt.Errorf("%s: %w", c.opts.PeerName(m.ID), errDown)
		case slices.Contains(pl.Owners, m.ID) || slices.Contains(pl.Pending, m.ID):
			owners = append(owners, m.ID)
		default:
			others = append(others, m.ID)
		}
	}

	ctx, cancel := context.WithTimeout(ctx, compactTimeout)
	defer cancel()

	replicas, err := c.readEach(ctx, others, ref, pl)
	if err != nil {
		return nil, err
	}

	owned, err := c.readEach(ctx, owners, ref, pl)
	if err != nil {
		return nil, err
	}
	return append(replicas, owned...), nil
}

// readEach reads the key from the given members in parallel, including their hints, and returns one
// object per member.
func (c *Coordinator) readEach(
	ctx context.Context, ids []ring.NodeID, ref object.Ref, pl ring.Placement,
) ([]object.Object, error) {
	replicas := make([]object.Object, len(ids))
	reads, ctx := errgroup.WithContext(ctx)
	for i, id := range ids {
		reads.Go(func() (err error) {
			replicas[i], err = c.readFrom(ctx, id, ref, pl)
			return err
		})
	}

	return replicas, reads.Wait()
}

// readFrom returns one member's replica of the key, merged with its hints for the key.
func (c *Coordinator) readFrom(
	ctx context.Context, id ring.NodeID, ref object.Ref, pl ring.Placement,
) (object.Object, error) {
	if id == c.self {
		return c.read(ref, pl, true)
	}
	span := trace.From(ctx).Call("read", id)
	reply, err := c.readAt(ctx, id, ReadRequest{Ref: ref, PlacementHash: pl.Hash, Hints: true})
	endSpan(span, err)
	return reply.Object, err
}
