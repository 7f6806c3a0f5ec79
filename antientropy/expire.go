package antientropy

import (
	"context"
	"log/slog"
	"time"

	"starling/internal/sleep"
	"starling/store"
)

const (
	// expireEvery is how often a node checks for expired values.
	expireEvery = 10 * time.Second
	// expireMargin is how long a value must have been expired before it is dropped. It covers the
	// difference that remains between the times of two members; see package clock.
	expireMargin = 2 * time.Second
)

// An Expirer drops expired values from this node's store. Unlike the purge of a key, that needs no
// proof from the other members. But no merge restores a value that one node has dropped, so the
// Expirer must never run ahead of the time that the members agree on. All fields are required.
type Expirer struct {
	Store *store.Store
	// Now returns the agreed time, or the Unix epoch while there is none.
	Now func() time.Time
	// Pressure returns the node's load from 0 to 1; see package throttle.
	Pressure func() float64
	Logger   *slog.Logger
}

// Run drops values until ctx ends.
func (e *Expirer) Run(ctx context.Context) error {
	tick := time.NewTicker(expireEvery)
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
	cutoffMS := e.Now().Add(-expireMargin).UnixMilli()
	if cutoffMS <= 0 {
		return nil
	}
	if due, err := e.Store.HasExpired(cutoffMS); err != nil || !due {
		return err
	}
	start := time.Now()
	return e.Store.DropExpired(cutoffMS, func(int) error {
		err := sleep.For(ctx, deletionClass.Rest(time.Since(start), e.Pressure()))
		start = time.Now()
		return err
	})
}
