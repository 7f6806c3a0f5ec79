package store

import (
	"bytes"
	"context"
	"errors"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// A hint may be the only copy of an acknowledged write on this node, and other nodes cannot supply
// it. A repair therefore keeps every hint whose newest version is readable. It discards a hint
// whose newest version may be in a damaged block: that version may be the hint's deletion, and
// delivering the hint again could resurrect a key whose tombstone has been purged.

// maxFailedHintReads limits the failed reads in one call of salvageHints, because Pebble takes up
// to 100 ms to fail a read, and writes are blocked in the meantime.
const maxFailedHintReads = 100

// allHints is the key range of all hints.
var allHints = gap{[]byte{kindHint}, []byte{kindHint + 1}}

// hasDamagedHintTotals reports whether the hint totals must be recomputed. If that would discard
// hints, it gives read errors readErrorGrace to pass. It does not wait for discardGrace, because
// Open cannot be interrupted.
func (s *Store) hasDamagedHintTotals() bool {
	failedReads := s.diskErrors.reads.Load()
	if !s.isDamaged(kindTotals) {
		return false
	}
	if !s.isDamaged(kindHint) || s.diskErrors.reads.Load() == failedReads {
		return true
	}

	s.log.Error("failed to read the hints; will retry", "err", s.diskErrors.recent())
	time.Sleep(readErrorGrace)
	return s.isDamaged(kindTotals)
}

// restoreHintTotals recomputes damaged hint totals by counting the hints. It deletes the hints that
// it cannot read, because a hint that is missing from the totals could resurrect a purged key.
func (s *Store) restoreHintTotals(b *pebble.Batch) error {
	totals := map[[targetBytes]byte]hintTotals{}
	count := func(key, value []byte) {
		target := [targetBytes]byte(key[1:])
		totals[target] = totals[target].plus(hintTotals{hints: 1, bytes: int64(len(key) + len(value))})
	}

	damage, err := s.visitAroundDamage(allHints, count)
	if err != nil {
		return err
	}

	// The batch is not indexed, so its operations cannot fail.
	if damage != nil {
		_ = b.DeleteRange(damage.start, damage.end, nil)
		err := s.salvageHints(context.Background(), *damage, func(key, value []byte) {
			count(key, value)
			_ = b.Set(key, value, nil)
		})
		if err != nil {
			return err
		}
	}

	_ = b.DeleteRange([]byte{kindTotals}, []byte{kindTotals + 1}, nil)
	for target, t := range totals {
		_ = b.Set(totalsKey(target), totalsValue(t), nil)
		s.hints.add(target, t)
	}

	s.log.Error("hint totals were damaged and have been recomputed", "hints_discarded", damage != nil)
	return nil
}

// readHintsInGaps returns the hints in the gaps whose newest version is readable, in no particular
// order.
func (s *Store) readHintsInGaps(ctx context.Context, n loss) (hints []keyValue, err error) {
	add := func(key, value []byte) { hints = append(hints, keyValue{bytes.Clone(key), bytes.Clone(value)}) }
	for _, g := range n.gaps {
		start, end := intersect(g, allHints)
		if bytes.Compare(start, end) >= 0 {
			continue
		}

		damage, err := s.visitAroundDamage(gap{start, end}, add)
		if damage != nil && s.hints.total().hints > 0 && time.Now().Before(n.keepUntil) {
			return nil, errAwaitingDisk
		}
		if err == nil && damage != nil {
			err = s.salvageHints(ctx, *damage, add)
		}
		if err != nil {
			return nil, err
		}
	}

	return hints, nil
}

// visitAroundDamage visits the hints in g, forwards from its start and backwards from its end,
// until it reaches damage. It returns the range in between, or nil if it has visited all of g.
func (s *Store) visitAroundDamage(g gap, visit func(key, value []byte)) (*gap, error) {
	it, err := s.db.NewIter(rangeOptions(g.start, g.end))
	if err != nil {
		return nil, wrap("reading hints", err)
	}
	defer func() { _ = it.Close() }() // Close only repeats read errors

	visitRow := func() (ok bool) {
		value, err := it.ValueAndErr()
		if err == nil {
			visit(it.Key(), value)
		}
		return err == nil
	}

	for ok := it.First(); ok && visitRow(); ok = it.Next() {
		g.start = append(bytes.Clone(it.Key()), 0)
	}

	if !pebble.IsCorruptionError(it.Error()) {
		return nil, wrap("reading hints", it.Error())
	}

	for ok := it.Last(); ok && bytes.Compare(it.Key(), g.start) >= 0 && visitRow(); ok = it.Prev() {
		g.end = bytes.Clone(it.Key())
	}

	if err := ignoreCorrupt(wrap("reading hints", it.Error())); err != nil || bytes.Compare(g.start, g.end) >= 0 {
		return nil, err
	}
	return &g, nil
}

// salvageHints visits the hints in a damaged range whose newest version is readable. An iterator
// cannot find them, because it reads all levels at once. Pebble's Get stops at the newest level
// that has the key.
func (s *Store) salvageHints(ctx context.Context, damage gap, visit func(key, value []byte)) error {
	seen := make(map[string]bool)
	failures := 0

	// Newer sstables come first, so the limit on failures affects only hints beneath the damage.
	_, err := s.visitReadable(ctx, damage, func(key, _ []byte) error {
		if seen[string(key)] || failures == maxFailedHintReads {
			return nil
		}

		seen[string(key)] = true
		value, closer, err := s.db.Get(key)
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

		return wrap("reading a hint", err)
	})

	return err
}

// recountHints recomputes the hint totals of the targets whose hints overlap the gaps, and adds the
// corrections to the batch. surviving holds the hints that are still readable within the gaps. It
// returns the number of hints lost.
func (s *Store) recountHints(b *pebble.Batch, gaps []gap, surviving []keyValue) (lost int64, err error) {
	for _, target := range s.hints.targets() {
		all := gap{appendHintPrefix(nil, target, 0), appendHintPrefix(nil, target, MaxPartitions)}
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
			if err := s.visitRange(from, start, count); err != nil {
				return lost, err
			}
			from, isDamaged = end, true
		}

		if !isDamaged {
			continue
		}
		if err := s.visitRange(from, all.end, count); err != nil {
			return lost, err
		}

		for _, h := range surviving {
			if bytes.HasPrefix(h.key, all.start[:1+targetBytes]) {
				_ = count(h.key, h.value) // never fails
			}
		}

		before := s.hints.forTarget(target)
		change := hintTotals{hints: recounted.hints - before.hints, bytes: recounted.bytes - before.bytes}
		countHints(b, target, change)
		s.hints.add(target, change)
		lost -= change.hints
	}

	return lost, nil
}
