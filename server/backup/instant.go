package backup

// This file takes an instant: a snapshot on each member, at a moment when all of them hold their
// writes.

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"starling/internal/invariant"
	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/ring"
	"starling/store/bucket"
	"starling/store/replica"
)

const (
	// A job waits holdPatience for the members to hold their writes, in addition to the time that
	// a probe has taken. It doubles that after each hold for which a member was late. A member
	// resumes its writes by itself releaseMargin later, and never holds them beyond maxHold.
	holdPatience, releaseMargin, maxHold = 100 * time.Millisecond, 50 * time.Millisecond, 5 * time.Second
	// probeLimit is how long a member may take in a probe to finish its writes in progress.
	probeLimit = time.Second
	// After a failed hold, a job pauses for restRatio times its length, so that no request meets
	// several holds.
	restRatio = 5
	// A member is left out once it has spoiled maxSpoiled of a job's instants.
	maxSpoiled = 5
	// closeTimeout limits the wait for the members to close their snapshots.
	closeTimeout = time.Second
)

// An instant is an inventory of snapshots that were all current at one moment. Every partition has
// a quorum among them.
type instant struct {
	*inventory
	// time is this node's time at that moment, and registry is the registry of all members.
	time     time.Time
	registry bucket.Registry
}

// lostInstantError means that a member can no longer serve its snapshot. It does not wrap its
// cause, because a retry of the step cannot help.
type lostInstantError struct{ cause *memberError }

func (e *lostInstantError) Error() string { return e.cause.Error() }

// takeInstant takes an instant of all available members. The caller must pass it to
// [cluster.withInstant].
func (c *cluster) takeInstant(ctx context.Context) (in *instant, err error) {
	patience := holdPatience
	err = c.retry(ctx, func() error {
		v, ids := c.newInventory()
		ids, probeTime, err := c.probe(ctx, v, ids)
		if err != nil {
			return err
		}

		for p := range uint32(c.partitions()) {
			if _, err := v.locate(p); err != nil {
				clear(c.excluded)
				return err
			}
		}

		in = &instant{inventory: v, registry: c.opts.Replica.Buckets()}
		v.snapshot = rand.Uint64() | 1
		heldFor, err := c.hold(ctx, in, ids, min(patience+probeTime, maxHold-releaseMargin))
		if err == nil {
			return nil
		}

		c.renewSnapshots(context.WithoutCancel(ctx), ids, renewRequest{v.snapshot, true}, closeTimeout)
		_ = sleep.For(ctx, restRatio*heldFor) // The retry notices a cancellation.

		if errors.Is(err, replica.ErrStaleRing) {
			invariant.Rare("backup: the cluster maps differ during a hold")
			_, _ = c.changeBuckets(ctx, keepRegistry) // If the exchange fails, so does the next hold.
		} else {
			invariant.Rare("backup: a member is late for a hold")
			patience = min(2*patience, maxHold)
		}
		return err
	})

	return in, err
}

// probe has each member hold its writes for no time. It returns the members that are reachable, and
// how long a round of such requests takes. The others are added to v.missed, so that a member which
// is frozen or whose disk hangs never makes the rest wait.
func (c *cluster) probe(
	ctx context.Context, v *inventory, ids []ring.NodeID,
) (reachable []ring.NodeID, took time.Duration, err error) {
	took = maxHold
	for range 2 { // The first round may wait for new connections, or for a member that has just failed.
		began := time.Now()
		_, errs := callMembers(ctx, c.Service, holdMethod, ids, func(ring.NodeID) holdRequest {
			return holdRequest{LimitMS: int(probeLimit.Milliseconds())}
		})
		took = min(took, time.Since(began))

		for i, id := range ids {
			if errors.Is(errs[i], rpc.ErrUnreachable) {
				v.missed[id], errs[i] = errs[i], nil
			}
		}
		if err := c.blame(errs...); err != nil {
			return nil, 0, err
		}
		ids = slices.DeleteFunc(ids, func(id ring.NodeID) bool { return !v.isAvailable(id) })
	}

	return ids, took, nil
}

// hold has the members take their snapshots, and completes in. It succeeds only if every member has
// replied before the first release was sent, and was still holding when its own release arrived.
// All of them were then holding at the moment in between.
func (c *cluster) hold(
	ctx context.Context, in *instant, ids []ring.NodeID, patience time.Duration,
) (heldFor time.Duration, _ error) {
	q := holdRequest{in.snapshot, mapDigest(in.view, in.registry), int((patience + releaseMargin).Milliseconds())}
	began := time.Now()

	holding, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	_, holdErrs := callMembers(holding, c.Service, holdMethod, ids, func(ring.NodeID) holdRequest { return q })
	in.time, heldFor = c.opts.Now(), min(patience, time.Since(began))

	_, releaseErrs := callMembers(ctx, c.Service, releaseMethod, ids, func(ring.NodeID) uint64 { return in.snapshot })
	for i := range ids {
		holdErrs[i] = cmp.Or(holdErrs[i], releaseErrs[i])
	}
	if err := c.blame(holdErrs...); err != nil {
		return heldFor, err
	}

	responses, errs := callMembers(ctx, c.Service, inventoryMethod, ids, func(ring.NodeID) inventoryRequest {
		return inventoryRequest{Snapshot: in.snapshot}
	})
	for i, id := range ids {
		in.members[id] = responses[i]
	}
	return heldFor, c.blame(errs...)
}

// blame counts each error against its member, unless it is due to a change of the cluster map. It
// returns the first error.
func (c *cluster) blame(errs ...error) error {
	for _, err := range errs {
		failed, ok := errors.AsType[*memberError](err)
		if !ok || errors.Is(err, replica.ErrStaleRing) {
			continue
		}

		if c.spoiled[failed.id]++; c.spoiled[failed.id] >= maxSpoiled {
			c.excluded[failed.id] = exclusion{time.Now().Add(exclusionPeriod), failed}
		}
	}
	return cmp.Or(errs...)
}

// withInstant calls read, whose steps then read the snapshots of in. It closes them afterwards.
func (c *cluster) withInstant(ctx context.Context, in *instant, read func() error) error {
	ids := slices.SortedFunc(maps.Keys(in.members), ring.NodeID.Compare)
	defer c.renewSnapshots(context.WithoutCancel(ctx), ids, renewRequest{in.snapshot, true}, closeTimeout)

	reading, stop := context.WithCancel(ctx)
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		for range sleep.Ticks(reading, renewalInterval) {
			c.renewSnapshots(reading, ids, renewRequest{Snapshot: in.snapshot}, renewalInterval)
		}
	}()

	c.instant = in
	err := read()
	c.instant = nil

	stop()
	<-stopped
	return err
}

// renewSnapshots sends q to some members. It ignores errors: a read fails if a snapshot has ended,
// and the lease ends one that was not closed.
func (c *cluster) renewSnapshots(ctx context.Context, ids []ring.NodeID, q renewRequest, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_, _ = callMembers(ctx, c.Service, renewMethod, ids, func(ring.NodeID) renewRequest { return q })
}
