package store

import (
	"bytes"
	"context"
	"errors"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"starling/store/internal/base"
	"starling/store/internal/disk"
	"starling/store/internal/keys"
)

// A hint may be the only copy of an acknowledged write on this node, and other nodes cannot supply
// it. A repair therefore keeps every hint whose newest version is readable. It discards a hint
// whose newest version may be in a damaged block: that version may be the hint's deletion, and
// delivering the hint again could resurrect a key whose tombstone has been purged. After a read
// error, it sets such hints aside instead; see setaside.go.

// maxFailedHintReads limits the failed reads in one call of Hints.salvage, because a read of a
// damaged block can be slow, and writes are blocked in the meantime.
const maxFailedHintReads = 100

// allHints is the key range of all hints.
var allHints = gap{[]byte{keys.KindHint}, []byte{keys.KindHint + 1}}

// hasDamagedTotals reports whether the hint totals must be recomputed. If hints are
// unreadable too, it gives read errors readErrorGrace to pass.
func (h *Hints) hasDamagedTotals() bool {
	failedReads := h.engine.dir.Errors().FailedReads()
	if !h.engine.isDamaged(keys.KindTotals) {
		return false
	}
	if !h.engine.isDamaged(keys.KindHint) || h.engine.dir.Errors().FailedReads() == failedReads {
		return true
	}

	h.engine.log.Error("failed to read the hints; will retry", "err", h.engine.dir.Errors().Recent())
	time.Sleep(readErrorGrace)
	return h.engine.isDamaged(keys.KindTotals)
}

// restoreTotals recomputes damaged hint totals by counting the hints. It removes the hints that
// it cannot read, because a hint that is missing from the totals could resurrect a purged key.
func (h *Hints) restoreTotals(b *pebble.Batch) error {
	totals := map[[keys.TargetBytes]byte]hintTotals{}
	count := func(key, value []byte) {
		target := [keys.TargetBytes]byte(key[1:])
		totals[target] = totals[target].plus(hintTotals{hints: 1, bytes: int64(len(key) + len(value))})
	}

	damage, err := visitAroundDamage(h.engine.db, allHints, neverFailing(count))
	if err == nil && damage != nil && h.engine.dir.Errors().FailedReads() > 0 {
		err = h.store.lost.setAside(b, []gap{*damage})
	}
	if err != nil {
		return err
	}

	// The batch is not indexed, so its operations cannot fail.
	if damage != nil {
		_ = b.DeleteRange(damage.start, damage.end, nil)
		err := h.salvage(context.Background(), *damage, func(key, value []byte) {
			count(key, value)
			_ = b.Set(key, value, nil)
		})
		if err != nil {
			return err
		}
	}

	_ = b.DeleteRange([]byte{keys.KindTotals}, []byte{keys.KindTotals + 1}, nil)
	for target, t := range totals {
		_ = b.Set(keys.Totals(target), totalsValue(t), nil)
		h.add(target, t)
	}

	h.engine.log.Error("hint totals were damaged and have been recomputed", "hints_unreadable", damage != nil)
	return nil
}

// readInGaps returns the hints in the gaps whose newest version is readable, in no particular
// order, and the ranges that may hold other hints.
func (h *Hints) readInGaps(ctx context.Context, n loss) (hints []keyValue, damaged []gap, err error) {
	add := func(key, value []byte) { hints = append(hints, keyValue{bytes.Clone(key), bytes.Clone(value)}) }
	for _, g := range n.gaps {
		start, end := intersect(g, allHints)
		if bytes.Compare(start, end) >= 0 {
			continue
		}

		damage, err := visitAroundDamage(h.engine.db, gap{start, end}, neverFailing(add))
		if err == nil && damage != nil {
			damaged = append(damaged, *damage)
			err = h.salvage(ctx, *damage, add)
		}
		if err != nil {
			return nil, nil, err
		}
	}

	return hints, damaged, nil
}

// hintsFor returns the key range of all hints for a target.
func hintsFor(target [keys.TargetBytes]byte) gap {
	return gap{keys.AppendHintPrefix(nil, target, 0), keys.AppendHintPrefix(nil, target, MaxPartitions)}
}

// setHintsAside sets aside the damaged ranges of the targets whose hints have not all been read. It
// returns the number of missing hints.
func (r *rebuild) setHintsAside(damaged []gap) (missing int64) {
	for _, target := range r.s.hints.targets() {
		change := r.hintChanges[target]
		if change.hints == 0 {
			continue
		}

		missing -= change.hints
		for _, g := range damaged {
			start, end := intersect(g, hintsFor(target))
			r.setAside(gap{start, end})
		}
	}

	return missing
}

func neverFailing(visit func(key, value []byte)) func(key, value []byte) error {
	return func(key, value []byte) error {
		visit(key, value)
		return nil
	}
}

// visitAroundDamage visits the rows in g, forwards from its start and backwards from its end, until
// it reaches damage. It returns the range that it has not visited, or nil if there is none. Damage
// is not returned as an error.
func visitAroundDamage(db *pebble.DB, g gap, visit func(key, value []byte) error) (*gap, error) {
	it, err := db.NewIter(keys.RangeOptions(g.start, g.end))
	if err != nil {
		return &g, base.Wrap("reading around damage", err)
	}
	defer func() { _ = it.Close() }() // Close only repeats read errors

	visitRow := func() (ok bool) {
		value, readErr := it.ValueAndErr() // it.Error repeats readErr
		if readErr == nil {
			err = visit(it.Key(), value)
		}
		return readErr == nil && err == nil
	}

	failure := func() error {
		return errors.Join(err, ignoreCorrupt(base.Wrap("reading around damage", disk.MarkBadSector(it.Error()))))
	}

	for ok := it.First(); ok && visitRow(); ok = it.Next() {
		g.start = append(bytes.Clone(it.Key()), 0)
	}

	if err := failure(); err != nil {
		return &g, err
	}
	if it.Error() == nil {
		return nil, nil
	}

	for ok := it.Last(); ok && bytes.Compare(it.Key(), g.start) >= 0 && visitRow(); ok = it.Prev() {
		g.end = bytes.Clone(it.Key())
	}

	if bytes.Compare(g.start, g.end) >= 0 {
		return nil, failure()
	}
	return &g, failure()
}

// salvage visits the hints in a damaged range whose newest version is readable. An iterator
// cannot find them, because it reads all levels at once. Pebble's Get stops at the newest level
// that has the key.
func (h *Hints) salvage(ctx context.Context, damage gap, visit func(key, value []byte)) error {
	seen := make(map[string]bool)
	failures := 0

	// Newer sstables come first, so the limit on failures affects only hints beneath the damage.
	_, err := h.engine.visitReadable(ctx, damage, func(key, _ []byte) error {
		if seen[string(key)] || failures == maxFailedHintReads {
			return nil
		}

		seen[string(key)] = true
		value, closer, err := h.engine.db.Get(key)
		switch {
		case err == nil:
			visit(key, value)
			err = closer.Close()
		case errors.Is(err, pebble.ErrNotFound):
			return nil
		case pebble.IsCorruptionError(err):
			failures++
			return nil
		}

		return base.Wrap("reading a hint", err)
	})

	return err
}

// recount recomputes the hint totals of the targets whose hints overlap the gaps, and adds the
// corrections to the batch. surviving holds the hints that are still readable within the gaps. It
// returns the corrections, which the caller must pass to add if it commits the batch.
func (h *Hints) recount(
	b *pebble.Batch, gaps []gap, surviving []keyValue,
) (map[[keys.TargetBytes]byte]hintTotals, error) {
	changes := map[[keys.TargetBytes]byte]hintTotals{}
	for _, target := range h.targets() {
		all := hintsFor(target)
		var recounted hintTotals
		count := func(key, value []byte) error {
			recounted = recounted.plus(hintTotals{hints: 1, bytes: int64(len(key) + len(value))})
			return nil
		}

		from, isDamaged := all.start, false
		for _, g := range gaps {
			start, end := intersect(g, all)
			if bytes.Compare(start, end) >= 0 {
				continue
			}
			if err := h.engine.visitRange(from, start, count); err != nil {
				return nil, err
			}
			from, isDamaged = end, true
		}

		if !isDamaged {
			continue
		}
		if err := h.engine.visitRange(from, all.end, count); err != nil {
			return nil, err
		}

		for _, hint := range surviving {
			if bytes.HasPrefix(hint.key, all.start[:1+keys.TargetBytes]) {
				_ = count(hint.key, hint.value) // never fails
			}
		}

		before := h.forTarget(target)
		change := hintTotals{hints: recounted.hints - before.hints, bytes: recounted.bytes - before.bytes}
		countHints(b, target, change)
		changes[target] = change
	}

	return changes, nil
}
