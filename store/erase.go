package store

// This file removes deleted and overwritten rows from the files of the store, however little space
// they take. Pebble would keep them until a compaction happens to rewrite their table.

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"starling/internal/sleep"
	"starling/store/internal/base"
)

const (
	// ErasureInterval is the time from the start of one erasure to the start of the next. An
	// erasure rewrites only the tables whose key ranges have changed.
	ErasureInterval = 14 * 24 * time.Hour
	// erasureCheckInterval is how often the store compares its schedule with the wall clock, and
	// retries a failed erasure. The first check comes sooner, in case the node restarts often.
	erasureCheckInterval, firstErasureCheck = time.Hour, 10 * time.Minute
	// erasureRecord holds the Unix time at which the last complete erasure began, or 0 if one has
	// been requested.
	erasureRecord = "erasure"
)

// ErasureStatus describes the erasure of deleted and overwritten rows.
type ErasureStatus struct {
	// IsRunning is true from a request, or the start of a scheduled erasure, until it ends. Percent
	// is its progress.
	IsRunning bool
	Percent   int
	// Err is the reason why the last erasure has failed.
	Err error
}

// An eraser runs the erasures of a store.
type eraser struct {
	*garbage
	wake chan struct{}
	// recording orders the changes of erasureRecord. It is held during a sync, where waiting for a
	// mutex would stop virtual time.
	recording chan struct{}

	statusMu sync.Mutex
	status   ErasureStatus
	requests int // the number of calls of Store.Erase
}

func newEraser(g *garbage) *eraser {
	return &eraser{garbage: g, wake: make(chan struct{}, 1), recording: make(chan struct{}, 1)}
}

// Erase starts to remove all rows that have been deleted or overwritten so far from the files. It
// does not wait. The request survives a restart.
func (s *Store) Erase() error {
	e := s.eraser
	e.recording <- struct{}{}
	defer func() { <-e.recording }()

	if err := e.saveBegan(time.Unix(0, 0)); err != nil {
		return err
	}

	e.update(func() { e.requests, e.status = e.requests+1, ErasureStatus{IsRunning: true} })
	sleep.Wake(e.wake)
	return nil
}

// ErasureStatus returns the state of the running or the last erasure.
func (s *Store) ErasureStatus() (status ErasureStatus) {
	s.eraser.update(func() { status = s.eraser.status })
	return status
}

func (e *eraser) update(change func()) {
	e.statusMu.Lock()
	defer e.statusMu.Unlock()
	change()
}

func (e *eraser) saveBegan(t time.Time) error {
	return e.meta.Save(erasureRecord, binary.BigEndian.AppendUint64(nil, uint64(t.Unix())))
}

// loadBegan returns the time in erasureRecord, or the zero time if there is none.
func (e *eraser) loadBegan() time.Time {
	if b, _ := e.meta.Load(erasureRecord); len(b) == 8 { // Load fails only after the store has closed.
		return time.Unix(int64(binary.BigEndian.Uint64(b)), 0)
	}
	return time.Time{}
}

// resume takes up a request that a restart has interrupted.
func (e *eraser) resume() {
	if e.loadBegan().Unix() == 0 {
		e.status.IsRunning = true
		sleep.Wake(e.wake)
	}
}

// run performs the requested and the scheduled erasures until ctx is done.
func (e *eraser) run(ctx context.Context) {
	for wait := firstErasureCheck; sleep.OrWake(ctx, wait, e.wake) == nil; wait = erasureCheckInterval {
		var requests int
		e.update(func() { requests = e.requests })

		// A store without a record only starts its schedule. A record from the future was written
		// with a wrong clock.
		var err error
		last, now := e.loadBegan(), time.Now()
		switch age := now.Sub(last); {
		case last.IsZero():
		case age >= 0 && age < ErasureInterval:
			continue
		default:
			e.update(func() { e.status = ErasureStatus{IsRunning: true} })
			err = e.erase(ctx, last.Unix() == 0)
		}

		if ctx.Err() == nil {
			e.finish(now, requests, err)
		}
	}
}

// finish records the outcome of an erasure, unless a request has arrived since it began. That
// request needs another erasure, because it also concerns later writes.
func (e *eraser) finish(began time.Time, requests int, err error) {
	e.recording <- struct{}{}
	defer func() { <-e.recording }()

	if e.requests != requests {
		return
	}
	if err == nil {
		err = e.saveBegan(began)
	}
	if err != nil {
		e.engine.log.Warn("failed to erase deleted values from the files; will retry in an hour", "err", err)
	}
	e.update(func() { e.status = ErasureStatus{Err: err} })
}

// erase removes the rows that are deleted or overwritten when it is called. Unless it isRequested,
// it leaves most of the disk's time to writes.
func (e *eraser) erase(ctx context.Context, isRequested bool) error {
	if err := e.engine.snapshots.await(ctx); err != nil {
		return err
	}

	// This also flushes the memtables.
	if err := e.shrinkLogs(ctx, reclaimRule{isRequested: true}); err != nil {
		return err
	}

	bounds, err := e.splitKeySpace()
	if err != nil {
		return err
	}

	for i, end := range bounds[1:] {
		began := time.Now()
		if err := e.eraseRange(ctx, bounds[i], end); err != nil {
			return base.Wrap("compacting", err)
		}

		e.update(func() { e.status.Percent = 100 * (i + 1) / len(bounds) })
		if !isRequested {
			if err := sleep.For(ctx, busyPauseRatio*time.Since(began)); err != nil {
				return err
			}
		}
	}

	return e.awaitObsoleteTables(ctx)
}

// splitKeySpace returns the ascending bounds of ranges that cover all keys, and that are each small
// enough to be compacted at once.
func (g *garbage) splitKeySpace() ([][]byte, error) {
	levels, err := g.engine.db.SSTables()
	if err != nil {
		return nil, err
	}

	tables := slices.Concat(levels...)
	slices.SortFunc(tables, func(a, b pebble.SSTableInfo) int {
		return bytes.Compare(a.Smallest.UserKey, b.Smallest.UserKey)
	})

	bounds, limit, size := [][]byte{{0}}, g.maxCompactedBytes(), uint64(0)
	for _, t := range tables {
		if size += t.Size; size > limit && bytes.Compare(t.Smallest.UserKey, bounds[len(bounds)-1]) > 0 {
			bounds, size = append(bounds, t.Smallest.UserKey), t.Size
		}
	}
	return append(bounds, []byte{0xff}), nil
}

// eraseRange compacts a range into the last level, which then holds only the newest version of each
// row, and the versions that open snapshots need.
func (g *garbage) eraseRange(ctx context.Context, start, end []byte) error {
	if err := g.compact(ctx, start, end); err != nil {
		return err
	}

	levels, err := g.engine.db.SSTables(pebble.WithKeyRangeFilter(start, end), pebble.WithProperties())
	if err != nil {
		return err
	}

	// A compaction rewrites a table of the last level only if newer data overlaps it. But a table
	// may have been moved there with the names of deleted keys, hold the rows of a former snapshot,
	// or be a part of a file from which a repair has cut rows. The store has no range keys, so
	// deleting them changes nothing else.
	hasOverlap := false
	for _, t := range levels[len(levels)-1] {
		if t.Virtual || t.Properties.NumDeletions > 0 || t.Properties.SnapshotPinnedKeys > 0 {
			past := append(slices.Clone(t.Largest.UserKey), 0)
			if err := g.engine.db.RangeKeyDelete(t.Smallest.UserKey, past, pebble.NoSync); err != nil {
				return err
			}
			hasOverlap = true
		}
	}

	if !hasOverlap {
		return nil
	}
	return g.compact(ctx, start, end)
}

// awaitObsoleteTables waits until the files that compactions have replaced are deleted. Pebble
// deletes a file in the background, once no iterator uses it.
func (e *eraser) awaitObsoleteTables(ctx context.Context) error {
	listTables := func() ([]string, error) {
		names, err := e.engine.opts.FS.List(e.engine.opts.Dir)
		return slices.DeleteFunc(names, func(name string) bool { return !strings.HasSuffix(name, ".sst") }), err
	}

	obsolete, err := listTables()
	for err == nil {
		present, listErr := listTables()
		levels, tablesErr := e.engine.db.SSTables()
		if err := errors.Join(listErr, tablesErr); err != nil {
			return err
		}

		isWaiting := make(map[string]bool, len(present))
		for _, name := range present {
			isWaiting[name] = true
		}
		for _, t := range slices.Concat(levels...) {
			delete(isWaiting, fmt.Sprint(t.BackingSSTNum, ".sst"))
		}

		obsolete = slices.DeleteFunc(obsolete, func(name string) bool { return !isWaiting[name] })
		if len(obsolete) == 0 {
			return nil
		}
		err = sleep.For(ctx, 100*time.Millisecond)
	}

	return err
}
