package gc

import (
	"context"
	"log/slog"
	"time"

	"starling/internal/sleep"
	"starling/store"
)

const (
	// expireInterval is how often a node checks for expired values.
	expireInterval = 10 * time.Second
	// expireMargin is how long after its expiry a value is dropped. It allows for the residual
	// clock skew between members; see package clock.
	expireMargin = 2 * time.Second
)

// An Expirer drops expired values from this node's store. Unlike a tombstone purge, this requires
// no coordination with other members. It cannot be undone, however, so the Expirer uses the
// cluster's agreed time rather than the local clock. All fields are required.
type Expirer struct {
	Store *store.Store
	// SteadyNow returns the cluster's agreed time without its forward steps within the given
	// period, or the Unix epoch if that time is unknown.
	SteadyNow func(period time.Duration) time.Time
	// Pressure returns the node's load from 0 to 1; see package throttle.
	Pressure func() float64
	Logger   *slog.Logger
}

// Run periodically drops expired values until ctx is done.
func (e *Expirer) Run(ctx context.Context) error {
	tick := time.NewTicker(expireInterval)
	defer tick.Stop()

	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		if err := e.drop(ctx); err != nil && ctx.Err() == nil {
			e.Logger.Warn("failed to drop expired values; will retry", "err", err)
		}
	}
}

func (e *Expirer) drop(ctx context.Context) error {
	// Expiry follows a step of the clock at once, as it does for reads.
	cutoffMS := e.SteadyNow(0).Add(-expireMargin).UnixMilli()
	if cutoffMS <= 0 {
		return nil
	}

	steadyMS := e.SteadyNow(store.ReplacedRetention).Add(-expireMargin).UnixMilli()
	if err := e.Store.ForgetReplaced(steadyMS); err != nil {
		e.Logger.Warn("failed to delete the records of replaced puts; will retry", "err", err)
	}

	if due, err := e.Store.HasExpired(cutoffMS); err != nil || !due {
		return err
	}

	start := time.Now()
	return e.Store.DropExpired(cutoffMS, func(int) error {
		err := sleep.For(ctx, deletionClass.PauseAfter(time.Since(start), e.Pressure()))
		start = time.Now()
		return err
	})
}
