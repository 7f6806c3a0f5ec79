package store

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"starling/internal/sleep"
	"starling/store/internal/keys"
	"starling/store/merkle"
)

// pinnedCheckInterval is how often an open snapshot checks how much disk space it keeps in use.
const pinnedCheckInterval = 250 * time.Millisecond

// ErrSnapshotEnded means that a [Snapshot] can no longer be read. It is wrapped with the cause.
var ErrSnapshotEnded = errors.New("store: the snapshot has ended")

// The causes for which a snapshot ends.
var (
	errSnapshotClosed = errors.New("it was closed")
	errSnapshotRepair = errors.New("a damaged table is being replaced")
	// ErrSnapshotTooLarge is the cause if the pinned rows have outgrown the free space.
	ErrSnapshotTooLarge = errors.New("the overwritten data that it keeps would fill the disk")
)

// A Snapshot is a [View] of one moment. Rows that are overwritten or deleted later stay on disk
// until it ends; they are pinned. The store ends it early if they outgrow the free space above the
// floor, or if a repair replaces a table.
type Snapshot struct {
	View
	rows *pebble.Snapshot
	// roots holds the Merkle roots that were known in memory, and targets the targets of the hints.
	roots   map[uint32]merkle.Node
	targets [][keys.TargetBytes]byte

	// ended is closed once cause has been set, which snapshots.mu guards.
	ended chan struct{}
	cause error
}

// snapshots tracks the open snapshots of a store.
type snapshots struct {
	// hasLeftovers is true if a snapshot has ended whose pinned rows may still be on disk.
	hasLeftovers atomic.Bool

	mu          sync.RWMutex
	open        []*Snapshot
	suspensions int
}

// Snapshot returns a snapshot of the objects and hints. No hint may be added during the call. The
// caller must close the snapshot.
func (s *Store) Snapshot() (*Snapshot, error) {
	e := s.engine
	if !e.gate.enter() {
		return nil, ErrClosed
	}
	defer e.gate.leave()

	pinnedBefore := e.db.Metrics().Snapshots.PinnedSize
	p := &Snapshot{roots: s.states.knownRoots(), targets: s.hints.targets(), ended: make(chan struct{})}
	p.View = View{s, p}
	if err := e.snapshots.add(p, e.db); err != nil {
		return nil, err
	}

	rootsAfter := s.states.knownRoots()
	maps.DeleteFunc(p.roots, func(partition uint32, before merkle.Node) bool {
		after, isKnown := rootsAfter[partition]
		return !isKnown || after != before
	})

	e.tasks.Go(func() { p.guardSpace(pinnedBefore) })
	return p, nil
}

// Close ends the snapshot, unless it has ended already. Reads that have begun are not affected.
func (p *Snapshot) Close() { p.end(errSnapshotClosed) }

func (p *Snapshot) end(cause error) {
	all := &p.store.engine.snapshots
	all.mu.Lock()
	defer all.mu.Unlock()

	if i := slices.Index(all.open, p); i >= 0 {
		all.open = slices.Delete(all.open, i, i+1)
		_ = p.rows.Close() // It never fails.
		p.cause = fmt.Errorf("%w, because %w", ErrSnapshotEnded, cause)
		close(p.ended)
	}
}

func (p *Snapshot) newIter(o *pebble.IterOptions) (*pebble.Iterator, error) {
	all := &p.store.engine.snapshots
	all.mu.RLock()
	defer all.mu.RUnlock()

	if p.cause != nil {
		return nil, p.cause
	}
	return p.rows.NewIter(o)
}

func (all *snapshots) add(p *Snapshot, db *pebble.DB) error {
	all.mu.Lock()
	defer all.mu.Unlock()

	if all.suspensions > 0 {
		return fmt.Errorf("%w, because %w", ErrSnapshotEnded, errSnapshotRepair)
	}
	p.rows, all.open = db.NewSnapshot(), append(all.open, p)
	return nil
}

func (all *snapshots) list() []*Snapshot {
	all.mu.RLock()
	defer all.mu.RUnlock()
	return slices.Clone(all.open)
}

// suspend ends all snapshots, and allows no new ones until resume is called.
func (all *snapshots) suspend(cause error) (resume func()) {
	count := func(n int) {
		all.mu.Lock()
		defer all.mu.Unlock()
		all.suspensions += n
	}

	count(1)
	for _, p := range all.list() {
		p.end(cause)
	}
	return func() { count(-1) }
}

// await waits until the snapshots that are open now have ended.
func (all *snapshots) await(ctx context.Context) error {
	for _, p := range all.list() {
		select {
		case <-p.ended:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// guardSpace runs until the snapshot has ended. It ends the snapshot once the pinned rows take more
// space than remains above the floor, so that they use at most half of what clients could use.
// pinnedBefore is Pebble's counter of pinned bytes from before the snapshot.
func (p *Snapshot) guardSpace(pinnedBefore uint64) {
	e := p.store.engine

	// The counter grows whenever a pinned row is rewritten, so it is only an upper bound. Measuring
	// reads the properties of all tables.
	measured, measuredAt := int64(math.MaxInt64/2), pinnedBefore
	for isOpen := true; isOpen; {
		select {
		case <-p.ended:
			isOpen = false
		case <-time.After(pinnedCheckInterval):
		}

		counter, usage := e.db.Metrics().Snapshots.PinnedSize, e.space.Usage()
		room := usage.Free - usage.Floor
		switch {
		case counter-pinnedBefore < minReclaimBytes:
		case !isOpen:
			e.snapshots.hasLeftovers.Store(true)
			if e.isShortOfSpace() {
				e.space.SignalLow()
			}
		case usage.Free >= 0 && measured+int64(counter-measuredAt) > room:
			var err error
			measuredAt = counter
			if measured, _, err = e.pinnedBytes(); err == nil && measured > room {
				e.log.Warn("ending the snapshot of a backup to save disk space", "pinned_bytes", measured)
				p.end(ErrSnapshotTooLarge)
			}
		}
	}
}

// pinnedBytes returns the disk space of the rows in some tables that only a snapshot has kept, and
// the size of those tables.
func (e *engine) pinnedBytes(filter ...pebble.SSTablesOption) (pinned, size int64, err error) {
	levels, err := e.db.SSTables(append(filter, pebble.WithProperties())...)
	for _, t := range slices.Concat(levels...) {
		p := t.Properties
		share := float64(p.SnapshotPinnedKeySize+p.SnapshotPinnedValueSize) / float64(p.RawKeySize+p.RawValueSize+1)
		pinned += int64(share * float64(t.Size))
		size += int64(t.Size)
	}
	return pinned, size, err
}

// freePinned rewrites the key ranges in which snapshots have left many pinned rows.
func (g *garbage) freePinned(ctx context.Context, rule reclaimRule) error {
	// The snapshots of an earlier boot may have left some too.
	mayHaveOlder := !g.hasSoughtPinned && g.engine.isShortOfSpace()
	if !g.engine.snapshots.hasLeftovers.Swap(false) && !mayHaveOlder {
		return nil
	}
	g.hasSoughtPinned = true

	bounds, err := g.splitKeySpace()
	for i := 1; i < len(bounds) && err == nil; i++ {
		var pinned, size int64
		pinned, size, err = g.engine.pinnedBytes(pebble.WithKeyRangeFilter(bounds[i-1], bounds[i]))
		if err != nil || pinned < rule.minValueBytes || !rule.isWorthwhile(pinned, size) {
			continue
		}

		began := time.Now()
		if err = g.eraseRange(ctx, bounds[i-1], bounds[i]); err == nil && !rule.isIdle {
			err = sleep.For(ctx, busyPauseRatio*time.Since(began))
		}
	}

	if err != nil {
		g.engine.snapshots.hasLeftovers.Store(true)
	}
	return err
}
