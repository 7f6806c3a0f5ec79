package server

import (
	"context"
	"log/slog"
	"time"

	"starling/store"
)

const (
	// expireEvery is how often a node looks for values that have expired.
	expireEvery = 10 * time.Second
	// expireMargin is how long a value must have been expired before it is dropped. It covers the
	// difference that remains between the times of two members; see package clock.
	expireMargin = 2 * time.Second
)

// expirer drops the values that have expired from this node's store. Unlike the purge of a key, it
// needs no proof from the other members. But no merge restores a value that one node has dropped,
// so the expirer must never run ahead of the time that the members agree on.
type expirer struct {
	rows *store.Store
	// now returns the agreed time, or the Unix epoch while there is none.
	now      func() time.Time
	pressure func() float64
	log      *slog.Logger
}

// Run drops values until ctx ends.
func (e *expirer) Run(ctx context.Context) error {
	tick := time.NewTicker(expireEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		if err := e.drop(ctx); err != nil && ctx.Err() == nil {
			e.log.Warn("expired values are not dropped yet", "err", err)
		}
	}
}

func (e *expirer) drop(ctx context.Context) error {
	cutoffMS := e.now().Add(-expireMargin).UnixMilli()
	if cutoffMS <= 0 {
		return nil
	}
	if due, err := e.rows.HasExpired(cutoffMS); err != nil || !due {
		return err
	}
	start := time.Now()
	return e.rows.DropExpired(cutoffMS, func(int) error {
		err := restAfter(ctx, time.Since(start), e.pressure())
		start = time.Now()
		return err
	})
}
