package gossip

import (
	"fmt"
	"slices"

	"starling/gossip/state"
	"starling/store/bucket"
)

// Require makes the features f required, and saves the map before it returns; see
// [state.Map.Require]. It is cheap once they are required.
func (g *Gossip) Require(f state.Features) error {
	if m := &g.current.Load().Map; m.Required.Has(f) {
		return nil
	} else if err := m.CheckFeatures(f); err != nil {
		return err
	}

	g.commitMu.Lock()
	defer g.commitMu.Unlock()

	if err := g.checkRunning(); err != nil {
		return err
	}

	old := g.current.Load().Map
	m, err := old.Require(f)
	if err != nil || m.Required == old.Required {
		return err
	}
	return g.commit(m, true)
}

// UpdateBuckets changes the bucket registry and returns the new registry. It may be called on any
// node.
//
// change receives the current registry and returns the next one, typically built with
// [bucket.Registry.With]. It must not modify its argument or call methods of Gossip. An error from
// change is returned as is, and returning an unchanged registry is a no-op. The changed records may
// be renumbered before they are saved; see [state.Map.WithBuckets].
//
// The new registry is saved before it is published, and is sent to live peers asynchronously. If
// saving fails, the change may still take effect after a restart.
//
// UpdateBuckets returns [bucket.ErrInvalid] if the change fails [bucket.CheckTransition]. If a
// bucket needs a feature, the same change makes the feature required, or fails with
// [state.ErrFeatureOff].
func (g *Gossip) UpdateBuckets(change func(bucket.Registry) (bucket.Registry, error)) (bucket.Registry, error) {
	g.commitMu.Lock()
	defer g.commitMu.Unlock()

	if err := g.checkRunning(); err != nil {
		return nil, err
	}

	m := g.current.Load().Map
	next, err := change(m.Buckets)
	if err != nil {
		return nil, err
	}
	if err := bucket.CheckTransition(m.Buckets, next); err != nil {
		return nil, fmt.Errorf("gossip: change buckets: %w", err)
	}
	if slices.Equal(next, m.Buckets) {
		return m.Buckets, nil
	}
	if m, err = m.Require(state.FeaturesOf(next) &^ state.FeaturesOf(m.Buckets)); err != nil {
		return nil, err
	}

	if len(m.Buckets.NewIncarnations(next).Linearizable()) > 0 {
		// The bucket's versions must exceed every version of its earlier incarnations, whether they
		// ended with a drop or with a change of the partition delimiter.
		m = m.RaiseEpoch(g.self.ID, 1)
	}

	m = m.WithBuckets(g.self.ID, next)
	if err := g.commit(m, true); err != nil {
		return nil, err
	}
	return m.Buckets, nil
}
