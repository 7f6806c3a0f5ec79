package store

import (
	"context"
	"time"

	"starling/internal/sleep"
	"starling/store/index"
)

// All owners that a query asks must use the same [index.Layout]. When the cluster changes to the
// other layout, a store builds each index again, and keeps the first one until all members are
// ready. Queries thus never wait for the change.

// PreferLegacy sets the layout of the indexes, and reports whether that is a change. The change
// takes effect with the next call of [Indexes.Configure].
func (x *Indexes) PreferLegacy(isLegacy bool) bool { return x.prefersLegacy.Swap(isLegacy) != isLegacy }

// Serving returns the index c in the layout that a query should try first. That is the preferred
// one, unless only the other is ready here.
func (x *Indexes) Serving(c index.Config) index.Config {
	c.IsLegacy = x.prefersLegacy.Load()
	if preferred, other := x.find(c), x.find(c.Other()); other != nil && (preferred == nil || !preferred.isReady()) {
		return c.Other()
	}
	return c
}

// AwaitLegacy waits briefly for the legacy layout c of an index that is ready in the current
// layout. A member that has been downgraded can ask for c before the news of its downgrade has
// arrived, and cannot try the other layout.
func (x *Indexes) AwaitLegacy(ctx context.Context, c index.Config) {
	if current := x.find(c.Other()); current == nil || !current.isReady() || x.find(c) != nil {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, shortBuild)
	defer cancel()

	for range sleep.Ticks(ctx, 5*time.Millisecond) {
		if x.find(c) != nil {
			return
		}
	}
}

// Superseded returns the indexes that this store no longer needs for its own queries.
func (x *Indexes) Superseded() (configs []index.Config) {
	for _, ix := range x.list(x.isSuperseded) {
		configs = append(configs, ix.Config)
	}
	return configs
}

func (x *Indexes) isSuperseded(ix *secondaryIndex) bool {
	return ix.IsLegacy != x.prefersLegacy.Load() && x.Serving(ix.Config) != ix.Config
}

// Retire deletes an index if it is superseded.
func (x *Indexes) Retire(c index.Config) {
	if !x.engine.gate.enter() {
		return
	}
	defer x.engine.gate.leave()
	defer x.store.stripes.lockAll()()

	if ix := x.find(c); ix != nil && x.isSuperseded(ix) {
		x.replace([]*secondaryIndex{ix}, nil)
	}
}
