package node

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"starling/store"
)

const (
	// expireEvery is how often a node looks for values that have expired.
	expireEvery = 10 * time.Second
	// expireMargin is how long they have to have expired by the slowest clock. Clocks
	// that are further apart are a finding.
	expireMargin = 2 * time.Second
)

// expirer drops the values that have expired from this node's store. It needs no
// proof, as the purge of the key does, but what one node has dropped no other brings
// back. So a clock that is ahead must not do it: the earliest one counts of this node
// and of all others that answer.
type expirer struct {
	rows *store.Store
	// clocks reads those of the other members that answer, and reports whether
	// there are no others.
	clocks   func(ctx context.Context) (others []time.Time, alone bool)
	now      func() time.Time
	pressure func() float64
	log      *slog.Logger

	// heard is the earliest clock of others when any answered last, at that time of
	// this process, which no step of a clock changes.
	heard, at time.Time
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
	due, err := e.rows.HasExpired(e.now().Add(-expireMargin).UnixMilli())
	if err != nil || !due && !e.at.IsZero() {
		return err
	}
	now, known := e.earliest(ctx) // once before anything is due: later nobody may answer
	if !due || !known {
		return nil
	}
	start := time.Now()
	return e.rows.DropExpired(now.Add(-expireMargin).UnixMilli(), func(int) error {
		err := restAfter(ctx, time.Since(start), e.pressure())
		start = time.Now()
		return err
	})
}

// earliest is the time by the clock that is furthest behind. While no other member
// answers, that of those that did goes on. It is not known before any has.
func (e *expirer) earliest(ctx context.Context) (now time.Time, known bool) {
	others, alone := e.clocks(ctx)
	if alone {
		return e.now(), true
	}
	if len(others) > 0 {
		e.heard, e.at = slices.MinFunc(others, time.Time.Compare), time.Now()
	}
	if e.at.IsZero() {
		return now, false
	}
	now = e.heard.Add(time.Since(e.at))
	if own := e.now(); own.Before(now) {
		now = own
	}
	return now, true
}

// otherClocks asks the other members for the time.
func (n *Node) otherClocks(ctx context.Context) (others []time.Time, alone bool) {
	members, _ := roster{n}.Members()
	if len(members) == 1 {
		return nil, true
	}
	for id, status := range n.coord.Statuses(ctx) {
		if id != n.id && status.NowMS != 0 {
			others = append(others, time.UnixMilli(status.NowMS))
		}
	}
	return others, false
}
