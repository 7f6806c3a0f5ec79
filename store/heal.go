package store

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// DropDamaged removes all that the store holds of the partitions of a group that
// [Store.Damaged] names, as [Store.DropPartition] does, and the damaged parts of
// tables with it: when it returns, no read and no compaction meets them again.
// Hints that can be read stay, those that cannot are gone.
//
// A group that Damaged does not name, or not any more because other partitions
// came to it, is [ErrInvalid]. After another error the partitions may be dropped
// or not, and Damaged names them until a call succeeds.
func (s *Store) DropDamaged(partitions []uint32) error {
	if !s.gate.enter() {
		return ErrClosed
	}
	defer s.gate.leave()
	if err := s.mayDelete(); err != nil {
		return err
	}
	n, ok := s.losses.find(partitions)
	if !ok {
		return fmt.Errorf("%w: %d partitions that are no group of damaged ones", ErrInvalid, len(partitions))
	}
	for _, g := range n.gaps {
		if err := s.checkEdges(g); err != nil {
			return err
		}
	}
	defer s.pacer.hurry()()
	// What is in memory is written out first, so that writers hardly wait.
	ctx, cancel := context.WithTimeout(context.Background(), spacePatience)
	defer cancel()
	if err := s.flushUntil(ctx); err != nil {
		return err
	}
	begun := time.Now()
	defer s.lockAll()()
	s.metaMu.Lock()
	defer s.metaMu.Unlock()
	if more := s.newLosersOf(n); len(more) > 0 {
		s.giveUp(loss{partitions: more, gaps: n.gaps})
		return fmt.Errorf("%w: %d more partitions have rows by now where a table is damaged", ErrInvalid, len(more))
	}
	hints := s.hintsIn(n.gaps)
	b := s.db.NewBatch()
	lost, err := s.recountHints(b, n.gaps, hints)
	if err != nil {
		return errors.Join(err, b.Close())
	}
	for i := range s.stripes {
		s.stripes[i].cache.forgetAll()
	}
	s.dropRows(b, partitions)
	if err := s.flushUntil(ctx); err != nil {
		return err
	}
	for _, g := range n.gaps {
		if err := s.cut(ctx, g, n, hints); err != nil {
			return wrap("replacing a damaged table", err)
		}
	}
	s.losses.healed(n, time.Now())
	if len(n.gaps) > 0 {
		s.counts.healed.Add(1)
		s.log.Warn("replaced damaged tables with what could be read of them", "tables", n.tables,
			"dropped_partitions", len(partitions), "lost_hints", lost, "took", time.Since(begun))
	}
	return nil
}

// lockAll takes the locks of all keys. It returns what gives them back.
func (s *Store) lockAll() (unlock func()) {
	for i := range s.stripes {
		s.stripes[i].lockRows()
	}
	return func() {
		for i := range s.stripes {
			s.stripes[i].unlockRows()
		}
	}
}

// dropRows commits a batch together with the deletion of all rows of some
// partitions, which are in order, and waits until it is on disk. The locks of all
// keys are held, and the caches have forgotten the rows.
func (s *Store) dropRows(b *pebble.Batch, partitions []uint32) {
	for _, kind := range partitionKinds {
		for i := 0; i < len(partitions); {
			first := partitions[i]
			last := first
			for i++; i < len(partitions) && partitions[i] == last+1; i++ {
				last++
			}
			// Fails for indexed batches alone.
			_ = b.DeleteRange(appendPrefix(nil, kind, first), appendPrefix(nil, kind, last+1), nil)
		}
	}
	s.removals.commit(func() { s.saveRows(b) })
	for _, ref := range s.unlisted.keys() {
		if slices.Contains(partitions, ref.Partition) {
			s.unlisted.remove(ref)
		}
	}
	for _, p := range partitions {
		s.states.of(p).dropped()
		s.actors.drop(p)
		s.losses.forget(p)
	}
}

// checkEdges refuses to cut a gap out of tables where one of them, other than for
// the gap, cannot be read beside it: the engine would take what it has there for
// nothing. Such a table is looked into.
func (s *Store) checkEdges(g gap) error {
	levels, err := s.db.SSTables(pebble.WithKeyRangeFilter(g.start, g.end))
	if err != nil {
		return wrap("listing tables", err)
	}
	for _, t := range slices.Concat(levels...) {
		before, behind := bytes.Compare(t.Smallest.UserKey, g.start) < 0, bytes.Compare(t.Largest.UserKey, g.end) >= 0
		if !before && !behind {
			continue
		}
		path := s.tablePath(t)
		if err := s.checkEdge(path, g, before, behind); err != nil {
			s.losses.forgive(path, time.Time{})
			s.losses.suspect(path, time.Now())
			return wrap("reading "+path+" beside a damaged part", err)
		}
	}
	return nil
}

// checkEdge reads the last row before a gap, and the first behind it.
func (s *Store) checkEdge(path string, g gap, before, behind bool) error {
	r, err := s.openTable(path)
	if err != nil {
		return err
	}
	defer func() { _ = r.Close() }() // nothing was written
	it, err := r.NewIter(sstable.NoTransforms, nil, nil, sstable.AssertNoBlobHandles)
	if err != nil {
		return err
	}
	if before {
		it.SeekLT(g.start, 0)
		err = it.Error()
	}
	if behind && err == nil {
		it.SeekGE(g.end, 0)
		err = it.Error()
	}
	return errors.Join(err, it.Close())
}

// cut replaces all that tables have in a gap by the rows of it that are to stay, in
// one step. Nothing may be written meanwhile.
func (s *Store) cut(ctx context.Context, g gap, n loss, hints []keyValue) error {
	span := pebble.KeyRange{Start: g.start, End: g.end}
	path := s.opts.FS.PathJoin(s.opts.Dir, "kept-rows")
	f, err := s.opts.FS.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	w := sstable.NewWriter(objstorageprovider.NewFileWritable(f), s.newTables)
	kept := 0
	rows, err := s.keptRows(g, n, hints)
	for _, row := range rows {
		if bytes.Compare(row.key, g.start) >= 0 && bytes.Compare(row.key, g.end) < 0 {
			kept++
			err = errors.Join(err, w.Set(row.key, row.value))
		}
	}
	if err = errors.Join(err, w.Close()); err == nil && kept > 0 {
		_, err = s.db.IngestAndExcise(ctx, []string{path}, nil, nil, span) // takes the file
		return err
	}
	if err == nil {
		err = s.db.Excise(ctx, span)
	}
	return errors.Join(err, s.opts.FS.Remove(path))
}

// keptRows gives the rows that stay where a gap is cut though partitions were
// dropped, and some beside it, in order: counts are made anew, hints are those that
// could be read, and of the rest the store has a copy in memory.
func (s *Store) keptRows(g gap, n loss, hints []keyValue) (rows []keyValue, err error) {
	if g.start[0] == kindCounts {
		if rows, err = s.countRows(n); err != nil {
			return nil, err
		}
	}
	return slices.Concat(rows, hints, s.hints.rows(), s.metaRows()), nil
}

// countRows makes the counts of all partitions anew, but for those that were
// dropped: only candidates count. Those that were kept have none in a gap; see lostRows.
func (s *Store) countRows(n loss) (rows []keyValue, err error) {
	counts := make(map[uint32]purgeCounts)
	count := func(first, behind uint32) error {
		start, end := appendPrefix(nil, kindCandidate, first), appendPrefix(nil, kindCandidate, behind)
		return s.visitRange(start, end, func(key, _ []byte) error {
			dataKey := bytes.Clone(key)
			dataKey[0] = kindData
			_, st, err := s.digest(dataKey)
			p, c := partitionOf(key), st.counts()
			counts[p] = purgeCounts{counts[p].tombstones + c.tombstones, counts[p].candidates + c.candidates}
			return err
		})
	}
	first := uint32(0)
	for p := range uint32(MaxPartitions + 1) {
		_, dropped := slices.BinarySearch(n.partitions, p)
		if p < MaxPartitions && !dropped && !slices.ContainsFunc(n.gaps, func(g gap) bool { return g.covers(kindCandidate, p) }) {
			continue
		}
		if first < p {
			if err := count(first, p); err != nil {
				return nil, err
			}
		}
		first = p + 1
	}
	for _, p := range slices.Sorted(maps.Keys(counts)) {
		rows = append(rows, keyValue{appendPrefix(nil, kindCounts, p), counts[p].value(nil)})
	}
	return rows, nil
}

// keyValue is a row as it is stored.
type keyValue struct{ key, value []byte }

// hintsIn gives the hints in gaps that can be read, in order: from the beginning of a
// gap up to the damage, and from its end back to there.
func (s *Store) hintsIn(gaps []gap) (hints []keyValue) {
	for _, g := range gaps {
		start, end := common(g, gap{[]byte{kindHint}, []byte{kindHint + 1}})
		if bytes.Compare(start, end) >= 0 {
			continue
		}
		it, err := s.db.NewIter(&pebble.IterOptions{LowerBound: start, UpperBound: end})
		if err != nil {
			continue // then none can be read
		}
		add := func() (ok bool) {
			value, err := it.ValueAndErr()
			if err == nil {
				hints = append(hints, keyValue{bytes.Clone(it.Key()), bytes.Clone(value)})
			}
			return err == nil
		}
		for ok := it.First(); ok && add(); ok = it.Next() {
			continue
		}
		if it.Error() != nil {
			behind := len(hints)
			for ok := it.Last(); ok && add(); ok = it.Prev() {
				continue
			}
			slices.Reverse(hints[behind:])
		}
		_ = it.Close() // its errors are those of the reads
	}
	return hints
}

// common is the range that two have in common; start is not before end if nothing.
func common(g, of gap) (start, end []byte) {
	start, end = g.start, g.end
	if bytes.Compare(start, of.start) < 0 {
		start = of.start
	}
	if bytes.Compare(end, of.end) > 0 {
		end = of.end
	}
	return start, end
}

// recountHints counts the hints for the targets that lost some in the gaps, where
// only some are left, and adds what that changes to the batch. It gives the number of
// those that are lost.
func (s *Store) recountHints(b *pebble.Batch, gaps []gap, left []keyValue) (lost int64, err error) {
	for _, target := range s.hints.targets() {
		all := gap{appendHintPrefix(nil, target, 0), appendHintPrefix(nil, target, MaxPartitions)}
		var now hintTotals
		count := func(key, value []byte) error {
			now = now.plus(hintTotals{hints: 1, bytes: int64(len(key) + len(value))})
			return nil
		}
		from, hit := all.start, false
		for _, g := range gaps {
			start, end := common(g, all)
			if bytes.Compare(start, end) >= 0 {
				continue
			}
			if err := s.visitRange(from, start, count); err != nil {
				return lost, err
			}
			from, hit = end, true
		}
		if !hit {
			continue
		}
		if err := s.visitRange(from, all.end, count); err != nil {
			return lost, err
		}
		for _, h := range left {
			if bytes.HasPrefix(h.key, all.start[:1+targetBytes]) {
				_ = count(h.key, h.value) // never fails
			}
		}
		before := s.hints.of(target)
		change := hintTotals{hints: now.hints - before.hints, bytes: now.bytes - before.bytes}
		countHints(b, target, change)
		s.hints.add(target, change)
		lost -= change.hints
	}
	return lost, nil
}

// visitRange visits the rows of a range, which may be empty.
func (s *Store) visitRange(start, end []byte, visit func(key, value []byte) error) error {
	if bytes.Compare(start, end) >= 0 {
		return nil
	}
	it, err := s.db.NewIter(&pebble.IterOptions{LowerBound: start, UpperBound: end})
	if err == nil {
		err = visitAll(it, visit)
	}
	return wrap("reading a range of rows", err)
}
