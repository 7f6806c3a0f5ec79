package gc

import (
	"context"
	"errors"
	"fmt"
	"time"

	"starling/antientropy/purge"
	"starling/internal/sleep"
	"starling/internal/words"
	"starling/ring"
	"starling/store/replica"
)

// Epoch raises the epoch of the cluster map.
type Epoch interface {
	// Bump durably raises the epoch above every known epoch, and exchanges maps with every member.
	// If it returns nil, all members, including this node, have saved and installed that epoch or a
	// higher one. Otherwise an [*EpochError] lists the members that have not.
	Bump(ctx context.Context) (epoch uint64, err error)
}

// EpochError lists the members that did not receive a new epoch.
type EpochError struct {
	Missing []ring.NodeID
	Err     error
}

// Error implements error.
func (e *EpochError) Error() string {
	return fmt.Sprintf("%s did not receive the new epoch: %v", words.Count(len(e.Missing), "member"), e.Err)
}

// Unwrap returns the underlying error.
func (e *EpochError) Unwrap() error { return e.Err }

// A bumper increments the cluster epoch on behalf of all purge leaders. Each increment changes
// every member's cluster map and forces in-flight requests to be routed again. The bumper therefore
// enforces a minimum interval between increments, and batches the requests that arrive in between.
type bumper struct {
	epoch    Epoch
	replica  *replica.Replica
	interval time.Duration

	sem     chan struct{} // a lock that guards the fields below
	reached uint64        // an epoch that every member has installed
	last    time.Time     // when the last bump began
}

func newBumper(f Epoch, r *replica.Replica, interval time.Duration) *bumper {
	return &bumper{epoch: f, replica: r, interval: interval, sem: make(chan struct{}, 1)}
}

// bump returns an epoch that exceeds the argument above and that every member has installed. If
// there is no such epoch, the reply lists the nodes that prevent an increment.
func (b *bumper) bump(ctx context.Context, above uint64) (BumpReply, error) {
	select {
	case b.sem <- struct{}{}:
		defer func() { <-b.sem }()
	case <-ctx.Done():
		return BumpReply{}, ctx.Err()
	}

	if b.reached > above {
		return BumpReply{Epoch: b.reached}, nil
	}

	// All members start their purge rounds at the same time. Wait briefly, so that one increment
	// serves all their requests.
	if err := sleep.For(ctx, max(time.Until(b.last.Add(b.interval)), b.interval/8)); err != nil {
		return BumpReply{}, err
	}

	// A new epoch interrupts every transfer, and a transfer that keeps restarting may never finish.
	if nodes := transferBlockers(b.replica.View()); len(nodes) > 0 {
		return BumpReply{Blockers: nodes}, nil
	}

	b.last = time.Now()
	epoch, err := b.epoch.Bump(ctx)
	var missing *EpochError
	switch {
	case errors.As(err, &missing) && len(missing.Missing) > 0:
		return BumpReply{Blockers: missing.blockers()}, nil
	case err != nil:
		return BumpReply{}, err
	}

	b.reached = epoch
	return BumpReply{Epoch: epoch}, nil
}

func (e *EpochError) blockers() (list []purge.Blocker) {
	for _, id := range e.Missing {
		list = append(list, purge.Blocker{Node: id, Reason: "did not receive the new epoch: " + e.Err.Error()})
	}
	return list
}

// transferBlockers returns the nodes that are receiving or handing off a partition in v.
func transferBlockers(v *ring.View) []purge.Blocker {
	if v == nil {
		return nil
	}

	count := map[ring.NodeID]int{}
	for p := range v.Ring().Config().Partitions {
		pl := v.Placement(p)
		for _, id := range pl.Pending {
			count[id]++
		}
		for _, id := range pl.Outgoing {
			count[id]++
		}
	}

	var list []purge.Blocker
	for id, n := range count {
		list = append(list, purge.Blocker{
			Node:   id,
			Reason: fmt.Sprintf("is bootstrapping or handing over %s", words.Count(n, "partition")),
		})
	}

	return list
}
