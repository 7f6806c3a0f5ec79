package store

import (
	"bytes"
	"cmp"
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

	"starling/store/datatype"
	"starling/store/merkle"
	"starling/store/object"
)

// Recovery is what other replicas could contribute to the repair of one partition.
type Recovery struct {
	// Copies has an entry for every key that [Store.Survey] found unreadable.
	Copies map[object.Ref]Copy
	// Operations are the other replicas' records, if [Store.LostOperations] asked for them.
	Operations []object.Operation
	// Unnamed says that no replica could name all keys of the partition.
	Unnamed bool
	// Expendable says that keys which are not recovered need not be listed as lost.
	Expendable bool
}

// Copy is the merge of the other replicas' objects of a key. It is absent if none had the key.
type Copy struct {
	Object object.Object
	// Confirmed says that enough replicas contributed to include every write that a quorum acknowledged.
	Confirmed bool
}

// Repair rewrites the damaged parts of the tables for a group that [Store.Damaged] names, so that no
// read or compaction meets them again. The store keeps every row that it can read, takes the others
// from the recoveries, and adds those that may have lost a write to [Store.LostKeys]. If there
// are such keys, it keeps the old tables until [Store.AcceptLostKeys]. Hints that cannot be read
// are dropped. A partition of the group without a recovery is taken to be empty.
//
// Readers see each key either repaired or damaged, and a crash at any point loses nothing. Writers
// wait while the partitions are read and the damaged ranges are rewritten.
//
// Repair returns [ErrInvalid] if the group has changed or a recovery lacks a key, for example because
// more damage was found. After any error the caller starts again with [Store.Damaged].
func (s *Store) Repair(ctx context.Context, partitions []uint32, recoveries map[uint32]Recovery) error {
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
	// What is in memory is written out first, so that writers wait less.
	if err := s.flushSoon(ctx); err != nil {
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
	r := &rebuild{s: s, loss: n, batch: s.db.NewIndexedBatch(), lost: s.lostKeys.Load().clone(), roots: make(map[uint32]merkle.Node)}
	hints := s.hintsIn(n.gaps)
	rows, lostHints, err := r.prepare(ctx, recoveries, hints)
	if err == nil && r.losesKeys {
		err = s.keepTables(n.gaps)
	}
	if err != nil {
		return errors.Join(err, r.batch.Close())
	}
	// The batch makes the store consistent, with new rows above the damaged ones. Each cut then
	// replaces a range by what it logically holds already, so a crash between the steps is harmless.
	if err := r.commit(); err != nil {
		return err
	}
	for _, ref := range r.overflow {
		s.log.Error("a key was damaged on disk and is lost; it is logged only once, because the list of lost keys is full", "bucket", ref.Bucket, "key", ref.Key)
	}
	if err := s.flushSoon(ctx); err != nil {
		return err
	}
	rows = slices.Concat(rows, hints, s.hints.rows(), s.metaRows())
	slices.SortFunc(rows, func(a, b keyValue) int { return bytes.Compare(a.key, b.key) })
	for _, g := range n.gaps {
		if err := s.cut(ctx, g, rows, r.keys); err != nil {
			return wrap("replacing a damaged table", err)
		}
	}
	s.losses.healed(n, time.Now())
	if len(n.gaps) > 0 {
		s.counts.healed.Add(1)
		s.log.Warn("repaired damaged tables", "tables", n.tables, "partitions", len(recoveries),
			"recovered_keys", r.recovered, "lost_hints", lostHints, "took", time.Since(begun))
	}
	return nil
}

// rebuild collects the batch that makes the partitions of a loss consistent again. The locks of
// all keys are held, and metaMu.
type rebuild struct {
	s     *Store
	loss  loss
	batch *pebble.Batch // indexed, so that the cuts can take their rows from it
	lost  *lostKeys
	roots map[uint32]merkle.Node
	// keys are the keys that have a data row, in the order of the rows.
	keys      []object.Ref
	recovered int
	// losesKeys is true if the repair adds to the lost keys. overflow holds the lost keys whose
	// names did not fit into the list.
	losesKeys bool
	overflow  []object.Ref
}

// derivedKinds are the kinds of rows that follow from the data rows of a partition.
var derivedKinds = [...]byte{kindCounts, kindCandidate, kindIndex, kindLeaf}

// prepare fills the batch. It returns the derived rows and operation records that lie in the gaps.
func (r *rebuild) prepare(ctx context.Context, recoveries map[uint32]Recovery, hints []keyValue) (rows []keyValue, lostHints int64, err error) {
	for _, p := range r.loss.partitions {
		recovery, ok := recoveries[p]
		if !ok {
			continue
		}
		if err := errors.Join(r.addKeys(ctx, p, recovery), r.addOperations(ctx, p, recovery.Operations)); err != nil {
			return nil, 0, err
		}
	}
	for _, g := range r.loss.gaps {
		it, err := r.batch.NewBatchOnlyIter(ctx, &pebble.IterOptions{LowerBound: g.start, UpperBound: g.end})
		if err == nil {
			err = visitAll(it, func(key, value []byte) error {
				if key[0] != kindData {
					rows = append(rows, keyValue{bytes.Clone(key), bytes.Clone(value)})
				}
				return nil
			})
		}
		if err != nil {
			return nil, 0, wrap("reading the repaired rows", err)
		}
	}
	if slices.ContainsFunc(r.loss.gaps, func(g gap) bool { return g.start[0] == kindCounts }) {
		counts, err := r.s.countRows(r.loss)
		if err != nil {
			return nil, 0, err
		}
		rows = append(rows, counts...)
	}
	lostHints, err = r.s.recountHints(r.batch, r.loss.gaps, hints)
	return rows, lostHints, err
}

// addKeys adds the recovered data rows of a partition to the batch, and all its derived rows.
func (r *rebuild) addKeys(ctx context.Context, p uint32, recovery Recovery) error {
	var keys map[object.Ref]bool
	if r.s.surveys.with(p, func(one *survey) {
		if one.listed {
			keys = maps.Clone(one.keys)
		}
	}); keys == nil {
		return fmt.Errorf("%w: partition %d has no survey", ErrInvalid, p)
	}
	for _, kind := range derivedKinds {
		start, end := partitionRange(kind, p)
		_ = r.batch.DeleteRange(start, end, nil) // the error of a batch shows when it is read
	}
	leaves := make(map[uint16]merkle.Node)
	suspects := make(map[uint16][]object.Ref) // keys that may have lost a write, by leaf
	for _, ref := range slices.SortedFunc(maps.Keys(keys), CompareRefs) {
		row := row{ref: ref, key: appendDataKey(nil, ref)}
		row.hash = nameHash(row.key)
		leaf := merkle.LeafOf(row.hash)
		fetched, ok := recovery.Copies[ref]
		o := fetched.Object
		switch {
		case !keys[ref]:
			var err error
			if o, err = r.s.readForRepair(ref); errors.Join(err, ctx.Err()) != nil {
				return errors.Join(err, ctx.Err())
			}
		case !ok:
			return fmt.Errorf("%w: no copy was fetched of an unreadable key of partition %d", ErrInvalid, p)
		case o.Absent():
			_ = r.batch.Delete(row.key, nil)
			if !fetched.Confirmed || r.isIndexed(ref, leaf) { // this replica had the only copy
				suspects[leaf] = append(suspects[leaf], ref)
			}
		default:
			_ = r.batch.Set(row.key, o.Append(nil), nil)
			r.s.filter.add(row.hash)
			if r.recovered++; !fetched.Confirmed {
				suspects[leaf] = append(suspects[leaf], ref)
			}
		}
		if o.Absent() {
			continue
		}
		hash := o.Hash(ref.Bucket, ref.Key)
		leaves[leaf] = leaves[leaf].Plus(merkle.Node{Sum: hash, Keys: 1})
		setIndex(r.batch, &row, hash)
		countStanding(r.batch, &row, standingOf(o))
		countExpiry(r.batch, &row, o)
		r.keys = append(r.keys, ref)
	}
	var root merkle.Node
	for _, leaf := range slices.Sorted(maps.Keys(leaves)) {
		_ = r.batch.Set(appendLeafKey(nil, p, leaf), appendLeaf(nil, leaves[leaf]), nil)
		root = root.Plus(leaves[leaf])
	}
	r.roots[p] = root
	if recovery.Expendable {
		return nil
	}
	for _, leaf := range slices.Sorted(maps.Keys(suspects)) {
		// If the leaf has the same sum as before, the copies are exactly what this replica had.
		if !r.loss.covers(kindLeaf, p) {
			if old, err := r.s.readLeaf(appendLeafKey(nil, p, leaf)); err == nil && old == leaves[leaf] {
				continue
			}
		}
		for _, ref := range suspects[leaf] {
			r.losesKeys = true
			if !r.lost.add(ref, recovery.Copies[ref].Object.Absent()) {
				r.overflow = append(r.overflow, ref)
			}
		}
	}
	if recovery.Unnamed {
		r.lost.unnamed[p], r.losesKeys = true, true
	}
	return nil
}

// isIndexed reports whether the index is known to name a key.
func (r *rebuild) isIndexed(ref object.Ref, leaf uint16) bool {
	if r.loss.covers(kindIndex, ref.Partition) {
		return false
	}
	_, closer, err := r.s.db.Get(appendIndexKey(nil, ref.Partition, leaf, ref.Bucket, ref.Key))
	return err == nil && closer.Close() == nil
}

// addOperations adds the operation records of a partition to the batch if they lie in a gap: those
// that can be read here, merged with those of the other replicas.
func (r *rebuild) addOperations(ctx context.Context, p uint32, others []object.Operation) error {
	if !r.loss.covers(kindOperation, p) {
		return nil
	}
	records := make(map[string]datatype.Record)
	add := func(key, encoded []byte) {
		record, err := datatype.DecodeRecord(encoded)
		if len(encoded) == 0 || err != nil {
			return
		}
		if known, ok := records[string(key)]; ok {
			record = known.Merge(record)
		}
		records[string(key)] = record
	}
	start, end := partitionRange(kindOperation, p)
	_, err := r.s.visitReadable(ctx, gap{start, end}, func(key, _ []byte) error {
		record, err := r.s.operation(key)
		add(key, record)
		return unlessCorrupt(err)
	})
	for _, op := range others {
		if op.Ref.Partition == p {
			add(appendOperationKey(nil, op.Ref, op.Tag), op.Record)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(records)) {
		_ = r.batch.Set([]byte(key), records[key].Append(nil), nil)
	}
	return err
}

// commit applies the batch, and brings what the store keeps in memory up to date.
func (r *rebuild) commit() error {
	s := r.s
	lost := r.lost.encode()
	if len(lost) > 0 {
		_ = r.batch.Set(metaKey(scopeUser, lostKeysRecord), lost, nil)
		s.records[lostKeysRecord] = lost
		s.lostKeys.Store(r.lost) // before a reader can find the keys absent
	}
	for i := range s.stripes {
		s.stripes[i].cache.forgetAll()
	}
	s.removals.commit(func() { s.saveRows(r.batch) })
	for _, ref := range s.unlisted.keys() {
		if _, rebuilt := r.roots[ref.Partition]; rebuilt {
			s.unlisted.remove(ref)
		}
	}
	for p, root := range r.roots {
		s.states.of(p).reset(root)
		s.actors.drop(p)
		s.surveys.set(p, nil)
	}
	if len(lost) > 0 {
		return s.copyRecords()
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

// cut atomically replaces all that tables have in a gap by the rows that lie in it and by the data
// rows of the keys that lie in it. Both lists are in order. Nothing may be written meanwhile.
func (s *Store) cut(ctx context.Context, g gap, rows []keyValue, keys []object.Ref) error {
	span := pebble.KeyRange{Start: g.start, End: g.end}
	path := s.path("kept-rows")
	f, err := s.opts.FS.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	w := sstable.NewWriter(objstorageprovider.NewFileWritable(f), s.newTables)
	kept := 0
	inGap := func(key []byte) bool { return bytes.Compare(key, g.start) >= 0 && bytes.Compare(key, g.end) < 0 }
	writeRows := func(rows []keyValue) {
		for _, row := range rows {
			if err == nil && inGap(row.key) {
				kept++
				err = w.Set(row.key, row.value)
			}
		}
	}
	behindData, _ := slices.BinarySearchFunc(rows, kindData, func(row keyValue, kind byte) int { return cmp.Compare(row.key[0], kind) })
	writeRows(rows[:behindData])
	for _, ref := range keys {
		if key := appendDataKey(nil, ref); err == nil && inGap(key) {
			var o object.Object
			o, err = s.readNewest(ref)
			writeRows([]keyValue{{key, o.Append(nil)}})
		}
	}
	writeRows(rows[behindData:])
	if err = errors.Join(err, w.Close()); err == nil && kept > 0 {
		_, err = s.db.IngestAndExcise(ctx, []string{path}, nil, nil, span) // takes the file
		return err
	}
	if err == nil {
		err = s.db.Excise(ctx, span)
	}
	return errors.Join(err, s.opts.FS.Remove(path))
}

// countRows makes the counts of all partitions anew, but for those that are
// rebuilt: only candidates count. Those that were kept have none in a gap; see lostRows.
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
