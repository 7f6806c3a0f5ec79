package antientropy

import (
	"context"
	"errors"
	"fmt"
	"time"

	"starling/antientropy/purge"
	"starling/internal/words"
	"starling/ring"
	"starling/store/replica"
)

// Epoch bumps the epoch of the cluster map.
type Epoch interface {
	// Bump bumps it above every epoch heard of, durably, and exchanges maps
	// with every member. When it returns nil all of them, and this node, have
	// saved the epoch and go by it or a higher one. A [*EpochError] names those
	// who do not.
	Bump(ctx context.Context) (epoch uint64, err error)
}

// EpochError says who has not got a new epoch.
type EpochError struct {
	Missing []ring.NodeID
	Err     error
}

// Error implements error.
func (e *EpochError) Error() string {
	return fmt.Sprintf("antientropy: %s did not get the new epoch: %v", words.Count(len(e.Missing), "member"), e.Err)
}

// Unwrap gives the causes.
func (e *EpochError) Unwrap() error { return e.Err }

// bumper bumps the epoch for the leaders of all rounds. Each time the map of
// every member changes, and requests that are on their way are placed once more.
// So there is some time between two bumps, and whoever asks meanwhile gets
// the next one together with all others.
type bumper struct {
	epoch   Epoch
	replica *replica.Replica
	every   time.Duration

	turn    chan struct{} // holds what follows
	reached uint64        // an epoch that every member has
	last    time.Time     // when the last bump began
}

func newBumper(f Epoch, r *replica.Replica, every time.Duration) *bumper {
	return &bumper{epoch: f, replica: r, every: every, turn: make(chan struct{}, 1)}
}

// bump answers with an epoch above that one.
func (r *bumper) bump(ctx context.Context, above uint64) (Bumped, error) {
	select {
	case r.turn <- struct{}{}:
		defer func() { <-r.turn }()
	case <-ctx.Done():
		return Bumped{}, ctx.Err()
	}
	if r.reached > above {
		return Bumped{Epoch: r.reached}, nil
	}
	// Rounds begin at the same time everywhere: others are about to ask, too.
	pause := time.NewTimer(max(time.Until(r.last.Add(r.every)), r.every/8))
	defer pause.Stop()
	select {
	case <-pause.C:
	case <-ctx.Done():
		return Bumped{}, ctx.Err()
	}
	// A new epoch would break off every transfer, and transfers that begin again
	// and again may never end.
	if nodes := moving(r.replica.View()); len(nodes) > 0 {
		return Bumped{Blockers: nodes}, nil
	}
	r.last = time.Now()
	epoch, err := r.epoch.Bump(ctx)
	var missing *EpochError
	switch {
	case errors.As(err, &missing) && len(missing.Missing) > 0:
		return Bumped{Blockers: missing.blockers()}, nil
	case err != nil:
		return Bumped{}, err
	}
	r.reached = epoch
	return Bumped{Epoch: epoch}, nil
}

func (e *EpochError) blockers() (list []purge.Blocker) {
	for _, id := range e.Missing {
		list = append(list, purge.Blocker{Node: id, Reason: "did not get the new epoch: " + e.Err.Error()})
	}
	return list
}

// moving names the nodes on account of which a view is not at rest.
func moving(v *ring.View) []purge.Blocker {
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
		list = append(list, purge.Blocker{Node: id, Reason: fmt.Sprintf("data moves: it is being filled, or gives up, %s", words.Count(n, "partition"))})
	}
	return list
}
