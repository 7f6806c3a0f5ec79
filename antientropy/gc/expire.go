package gc

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"golang.org/x/sync/errgroup"

	"starling/internal/sleep"
	"starling/ring"
	"starling/store"
	"starling/store/object"
	"starling/store/replica"
)

const (
	// expireInterval is how often a node checks for expired values. Frequent passes are short, and
	// so do not delay requests.
	expireInterval = time.Second
	// After a long pass, the pause is expirePauseRatio times as long, and at most
	// maxExpireInterval. Passes are long while a quorum is down, because each reads the expired
	// registers again.
	expirePauseRatio  = 20
	maxExpireInterval = 10 * time.Second
	// expireMargin is how long after its expiry a value is dropped. It allows for the residual
	// clock skew between members; see package clock.
	expireMargin = 2 * time.Second
	// registerReads is the number of registers that expire concurrently, and so share disk syncs.
	registerReads = 16
	// registerTimeout limits the time for the registers of one batch.
	registerTimeout = 5 * time.Second
)

// An Expirer drops expired values from this node's store. Unlike a tombstone purge, this needs only
// a quorum for a linearizable key, and no other member for any other key. It cannot be undone,
// however, so the Expirer uses the cluster's agreed time rather than the local clock. All fields
// are required.
type Expirer struct {
	Replica *replica.Replica
	// TidyRegister deletes the expired value of a linearizable key through consensus, and finishes
	// the transactions that were abandoned there.
	TidyRegister func(context.Context, object.Ref) error
	// Alive reports whether the failure detector considers a member to be up.
	Alive func(ring.NodeID) bool
	// SteadyNow returns the cluster's agreed time without its forward steps within the given
	// period, or the Unix epoch if that time is unknown.
	SteadyNow func(period time.Duration) time.Time
	// Pressure returns the node's load from 0 to 1; see package throttle.
	Pressure func() float64
	Logger   *slog.Logger
}

// Run periodically drops expired values until ctx is done.
func (e *Expirer) Run(ctx context.Context) error {
	for pause := expireInterval; sleep.For(ctx, pause) == nil; {
		start := time.Now()
		err := e.drop(ctx)
		pause = min(max(expireInterval, expirePauseRatio*time.Since(start)), maxExpireInterval)

		if err != nil && ctx.Err() == nil {
			e.Logger.Warn("failed to drop expired values; will retry", "err", err)
			pause = maxExpireInterval
		}
	}
	return nil
}

func (e *Expirer) drop(ctx context.Context) error {
	// Expiry follows a step of the clock at once, as it does for reads.
	cutoffMS := e.SteadyNow(0).Add(-expireMargin).UnixMilli()
	if cutoffMS <= 0 {
		return nil
	}

	steadyMS := e.SteadyNow(store.ReplacedRetention).Add(-expireMargin).UnixMilli()
	forgetErr := e.Replica.ForgetReplaced(steadyMS)

	start, hasTimedOut := time.Now(), false
	err := e.Replica.DropExpired(cutoffMS, func(_ int, registers []object.Ref) error {
		// After a timeout, registers wait for the next pass instead of delaying other keys.
		if !hasTimedOut {
			if hasTimedOut = !e.expireRegisters(ctx, registers); hasTimedOut {
				start = time.Now()
			}
		}

		// The minimum has the same purpose as a slicer.
		err := sleep.For(ctx, max(workSlice, deletionClass.PauseAfter(time.Since(start), e.Pressure())))
		start = time.Now()
		return err
	})

	return errors.Join(forgetErr, err)
}

// expireRegisters reads the registers that this node is responsible for, and reports whether it has
// finished in time. A register whose read fails is due again in the next pass.
func (e *Expirer) expireRegisters(ctx context.Context, registers []object.Ref) bool {
	ctx, cancel := context.WithTimeout(ctx, registerTimeout)
	defer cancel()

	var reads errgroup.Group
	reads.SetLimit(registerReads)

	for _, ref := range registers {
		if ctx.Err() == nil && e.shouldPropose(ref.Partition) {
			reads.Go(func() error { return e.TidyRegister(ctx, ref) })
		}
	}

	if err := reads.Wait(); err != nil {
		e.Logger.Debug("failed to delete an expired linearizable value; will retry", "err", err)
	}
	return ctx.Err() == nil
}

// shouldPropose reports whether this node leads a partition whose quorum is up. If every owner
// proposed the deletes, the owners would outvote one another.
func (e *Expirer) shouldPropose(partition uint32) bool {
	v, self := e.Replica.View(), e.Replica.Self()
	pl, ok := v.LookupPlacement(partition)
	isUp := func(id ring.NodeID) bool { return id == self || e.Alive(id) }
	return ok && isLeader(pl, self, isUp) && v.ConsensusQuorum(pl).IsMetBy(isUp)
}
