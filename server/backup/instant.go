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
	"sync"
	"time"

	"starling/client"
	"starling/internal/invariant"
	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/ring"
	"starling/store"
	"starling/store/bucket"
	"starling/store/replica"
)

const (
	// A job waits holdPatience for a member to hold its writes, in addition to the time that its
	// probe has taken. It doubles that for each earlier failure of that member. A member
	// resumes its writes by itself releaseMargin after the job's last deadline, and never holds
	// them beyond maxHold.
	holdPatience, releaseMargin, maxHold = 100 * time.Millisecond, 50 * time.Millisecond, 5 * time.Second
	// probeLimit is how long a member may take in a probe to finish its writes in progress.
	probeLimit = time.Second
	// After a late hold, a job pauses for holdRest, so that no request meets several of them.
	holdRest = 5 * holdPatience
	// A member is left out once it has made maxBlamed of a job's instants fail.
	maxBlamed = 5
	// closeTimeout limits the wait for the members to close their snapshots.
	closeTimeout = time.Second
)

// An instant is an inventory of snapshots that were all current at one moment. Every partition has
// a quorum among them.
type instant struct {
	*inventory
	// time is this node's time at that moment, and registry is the registry of all members.
	time     client.Time
	registry bucket.Registry
}

// lostInstantError means that a member can no longer serve its snapshot. It does not wrap its
// cause, because a retry of the step cannot help.
type lostInstantError struct{ cause *memberError }

func (e *lostInstantError) Error() string { return e.cause.Error() }

// takeInstant takes an instant of all available members. The caller must pass it to
// [cluster.withInstant].
func (c *cluster) takeInstant(ctx context.Context) (in *instant, err error) {
	err = c.retry(ctx, func() error {
		v, ids := c.newInventory()
		took, err := c.probe(ctx, v, ids)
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
		if err = c.hold(ctx, in, c.planStages(took)); err == nil {
			return nil
		}

		c.renewSnapshots(context.WithoutCancel(ctx), ids, renewRequest{v.snapshot, true}, closeTimeout)
		if errors.Is(err, replica.ErrStaleRing) {
			invariant.Rare("backup: the cluster maps differ during a hold")
			_, _ = c.changeBuckets(ctx, keepRegistry) // If the exchange fails, so does the next hold.
		} else {
			invariant.Rare("backup: a member is late for a hold")
			_ = sleep.For(ctx, holdRest) // The retry notices a cancellation.
		}
		return err
	})

	return in, err
}

// probe has each member hold its writes and resume at once. It returns how long that takes for each
// reachable member, and adds the others to v.missed. A member that is frozen, or whose disk hangs,
// thus never makes the rest wait.
func (c *cluster) probe(ctx context.Context, v *inventory, ids []ring.NodeID) (map[ring.NodeID]time.Duration, error) {
	times, errs := make([]time.Duration, len(ids)), make([]error, len(ids))
	var all sync.WaitGroup
	for i, id := range ids {
		all.Go(func() {
			times[i] = maxHold
			for n := 0; n < 2 && errs[i] == nil; n++ { // The first request may wait for a connection.
				began := time.Now()
				_, errs[i] = callMember(ctx, c.Service, holdMethod, id, holdRequest{LimitMS: toMS(probeLimit)})
				times[i] = min(times[i], time.Since(began))
			}
		})
	}
	all.Wait()

	took := map[ring.NodeID]time.Duration{}
	for i, id := range ids {
		if errors.Is(errs[i], rpc.ErrUnreachable) {
			v.missed[id], errs[i] = errs[i], nil
		} else {
			took[id] = times[i]
		}
	}
	return took, c.blame(errs...)
}

func toMS(d time.Duration) int { return int(min(d, maxHold).Milliseconds()) }

// A stage is a group of members that are asked to hold together. The job waits for them for
// patience, and they hold for up to limit.
type stage struct {
	ids             []ring.NodeID
	patience, limit time.Duration
}

// planStages orders the members, given the times of their probes. Each slow member has a stage of
// its own, the slowest first, so that no member holds while the job waits for a slower one.
func (c *cluster) planStages(took map[ring.NodeID]time.Duration) (stages []stage) {
	usual := slices.Sorted(maps.Values(took))[(len(took)-1)/2]

	var rest stage
	for _, id := range slices.SortedFunc(maps.Keys(took), ring.NodeID.Compare) {
		patience := holdPatience<<min(c.blamed[id], maxBlamed) + took[id]
		if c.blamed[id] > 0 || took[id] > usual+holdPatience/2 {
			// Its release may be as slow as its hold.
			stages = append(stages, stage{[]ring.NodeID{id}, patience, 2 * patience})
		} else {
			rest.ids, rest.patience = append(rest.ids, id), max(rest.patience, patience)
		}
	}

	slices.SortStableFunc(stages, func(a, b stage) int { return cmp.Compare(b.patience, a.patience) })
	rest.limit = rest.patience
	stages = append(stages, rest)

	later := releaseMargin
	for i := range slices.Backward(stages) {
		stages[i].limit += later
		later += stages[i].patience
	}
	return stages
}

// hold has the members take their snapshots, and completes in. It succeeds only if every member has
// replied before the first release was sent, and was still holding when its own release arrived.
// All of them were then holding at the moment in between.
func (c *cluster) hold(ctx context.Context, in *instant, stages []stage) error {
	var ids []ring.NodeID
	var errs []error
	digest := mapDigest(in.view, in.registry)
	for i := 0; i < len(stages) && cmp.Or(errs...) == nil; i++ {
		holding, cancel := context.WithTimeout(ctx, stages[i].patience)
		_, more := callMembers(holding, c.Service, holdMethod, stages[i].ids, func(ring.NodeID) holdRequest {
			return holdRequest{in.snapshot, digest, toMS(stages[i].limit)}
		})
		cancel()
		ids, errs = append(ids, stages[i].ids...), append(errs, more...)
	}
	in.time.Time = c.opts.Now()

	_, releaseErrs := callMembers(ctx, c.Service, releaseMethod, ids, func(ring.NodeID) uint64 { return in.snapshot })
	if err := c.blame(errs...); err != nil {
		return err
	}
	if err := c.blame(releaseErrs...); err != nil {
		return err
	}

	responses, errs := callMembers(ctx, c.Service, inventoryMethod, ids, func(ring.NodeID) inventoryRequest {
		return inventoryRequest{Snapshot: in.snapshot}
	})
	for i, id := range ids {
		in.members[id] = responses[i]
	}
	return c.blame(errs...)
}

// blame counts each error against its member, and returns the first. A change of the cluster map
// does not count. Neither does a lack of space, because that member may have the only copy of a
// sloppy write.
func (c *cluster) blame(errs ...error) error {
	for _, err := range errs {
		failed, ok := errors.AsType[*memberError](err)
		if !ok || errors.Is(err, replica.ErrStaleRing) || errors.Is(err, store.ErrSnapshotTooLarge) {
			continue
		}

		if c.blamed[failed.id]++; c.blamed[failed.id] >= maxBlamed {
			c.excluded[failed.id] = exclusion{time.Now().Add(exclusionPeriod), failed}
			c.opts.Logger.Warn("backup leaves out a member that keeps failing", "err", failed)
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
