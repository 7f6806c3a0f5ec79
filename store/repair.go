package store

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/datatype"
	"starling/store/internal/base"
	"starling/store/internal/disk"
	"starling/store/internal/keys"
	"starling/store/merkle"
	"starling/store/object"
)

// Repairer finds damage in a store's tables, and repairs it with the data that its caller fetches
// from other replicas. A repair rewrites rows of every kind, so it uses all other components.
type Repairer struct {
	store  *Store
	engine *engine
	dir    *disk.Dir
	log    *slog.Logger
	losses *losses
	lost   *LostKeys

	scans    damageScans
	badPages map[string][]int64 // by log; see probeBadPages
}

// Recovery holds the data that was fetched from other replicas to repair one partition.
type Recovery struct {
	// Objects has an entry for every key that [Repairer.ScanDamage] found unreadable.
	Objects map[object.Ref]RecoveredObject
	// Records holds the other replicas' idempotency records. It is needed only if
	// [Records.IsDamaged] returns true.
	Records []object.Record
	// RecordsConfirmed is true if Records includes every record that reached a quorum.
	RecordsConfirmed bool
	// HasUnknownKeys is true if additional keys with unknown names may have been lost, because too
	// few replicas could list all their keys.
	HasUnknownKeys bool
	// LacksSource is true if no other replica could read one of the keys, or list the keys. Any
	// loss then seals the partition; see [LostKeys.IsSealed].
	LacksSource bool
	// Expendable is true if keys that cannot be recovered need not be recorded as lost.
	Expendable bool
}

// RecoveredObject is the result of merging the other replicas' objects for a key. Object is absent
// if no replica had the key.
type RecoveredObject struct {
	Object object.Object
	// Confirmed is true if enough replicas responded that Object includes every write acknowledged
	// by a quorum.
	Confirmed bool
	// WritesNeedQuorum is true if every acknowledged write to the key reached a quorum, as in a
	// linearizable bucket. If Object is confirmed to be absent, the damaged row then held no such
	// write.
	WritesNeedQuorum bool
	// NeedsProof is true if Object may be arbitrarily old, because only pending nodes could read
	// the key. The repair then uses Object only if it restores the sum of the key's Merkle leaf.
	// Otherwise it proceeds as if [Recovery.LacksSource] were set and Object were absent.
	NeedsProof bool
}

// Repair rewrites the damaged key ranges for one group of partitions from [Repairer.Damaged], so
// that reads and compactions no longer hit the damage. It keeps every readable row and takes the
// others from recoveries. Keys that may have lost a write are added to [LostKeys.List], and in that
// case the old sstables are kept until [LostKeys.Accept] is called, or [Repairer.RereadLostKeys]
// has recovered the keys. Other rows without a good copy are set aside after a read error (see
// [LostKeys.HasSetAsideRows]), and are otherwise dropped. A partition with no entry in recoveries
// is treated as empty.
//
// Readers see each key as either repaired or damaged, and a crash at any point loses no data.
// Writes block while Repair reads the partitions and rewrites the damaged ranges.
//
// Repair returns [ErrInvalid] if the group has changed or a recovery lacks a key, for example
// because more damage was found. After any error, the caller must start over from
// [Repairer.Damaged].
func (rp *Repairer) Repair(ctx context.Context, partitions []uint32, recoveries map[uint32]Recovery) error {
	if !rp.engine.gate.enter() {
		return ErrClosed
	}
	defer rp.engine.gate.leave()

	if err := rp.engine.checkReserve(); err != nil {
		return err
	}

	n, ok := rp.losses.find(partitions)
	if !ok {
		return fmt.Errorf("%w: the %d given partitions do not match any group of damaged partitions",
			ErrInvalid, len(partitions))
	}

	for _, g := range n.gaps {
		if err := rp.engine.checkEdges(g); err != nil {
			return err
		}
	}
	defer rp.engine.pacer.Suspend()()

	// Flush before taking the locks, to shorten the time that writes are blocked.
	if err := rp.engine.flushWithTimeout(ctx); err != nil {
		return err
	}

	began := time.Now()
	rp.store.journals.mu.Lock()
	defer rp.store.journals.mu.Unlock()
	defer rp.store.stripes.lockAll()()

	rp.store.meta.mu.Lock()
	defer rp.store.meta.mu.Unlock()

	if affected := rp.newlyAffectedPartitions(n); len(affected) > 0 {
		rp.losses.recordLoss(loss{partitions: affected, gaps: n.gaps})
		return fmt.Errorf("%w: %d more partitions have received writes in the damaged key range",
			ErrInvalid, len(affected))
	}

	hints, damagedHints, err := rp.store.hints.readInGaps(ctx, n)
	if err != nil {
		return err
	}

	// Reads may also have failed in tables that the loss does not list.
	n.hasReadErrors = n.hasReadErrors || disk.IsIOError(rp.dir.Errors().Recent())
	r := &rebuild{
		s:      rp.store,
		loss:   n,
		batch:  rp.engine.db.NewIndexedBatch(),
		lost:   rp.lost.all.Load().clone(),
		added:  newLostList(),
		record: lostKeysRecord,
		roots:  make(map[uint32]merkle.Node),

		damagedBuckets: make(map[string]bool),
	}

	rows, err := r.prepare(ctx, recoveries, hints)
	lostHints := r.setHintsAside(damagedHints)
	if errors.Is(err, ErrCorrupt) {
		// If one key has become unreadable since the scan, its neighbours probably have too. The
		// next scan finds them all, without blocking writes.
		for _, p := range n.partitions {
			rp.scans.with(p, func(scan *damageScan) { scan.listed = false })
		}
	}
	if err == nil && !r.added.isEmpty() {
		err = r.preserveTables()
	}
	if err != nil {
		return errors.Join(err, r.batch.Close())
	}

	// The batch makes the store consistent by shadowing the damaged rows with new ones. Each excise
	// then replaces a range with the same logical contents, so a crash between these steps is
	// harmless.
	if err := r.commit(); err != nil {
		return err
	}

	for _, ref := range r.overflow {
		rp.log.Error("key lost to disk damage; the list of lost keys is full, so this is the only record of it",
			"bucket", ref.Bucket, "key", ref.Key)
	}

	for _, f := range rp.store.followers {
		salvaged, err := f.salvage(n)
		if err != nil {
			return err
		}
		rows = append(rows, salvaged...)
	}
	if err := rp.engine.flushWithTimeout(ctx); err != nil {
		return err
	}

	rows = slices.Concat(rows, hints, rp.store.hints.rows(), rp.store.meta.rows())
	slices.SortFunc(rows, func(a, b keyValue) int { return bytes.Compare(a.key, b.key) })
	for _, g := range n.gaps {
		if err := rp.engine.excise(ctx, g, rows, r.keys); err != nil {
			return base.Wrap("replacing a damaged table", err)
		}
	}

	rp.losses.markRepaired(n, time.Now())
	for _, f := range rp.store.followers {
		f.repaired()
	}

	if len(n.gaps) > 0 {
		rp.engine.level0.isFailing.Store(false)
		rp.dir.Errors().ClearRecent()
		rp.engine.compactions.resume()
		rp.engine.counts.repairs.Add(1)
		rp.log.Warn("repaired damaged tables", "tables", n.tables, "partitions", len(recoveries),
			"recovered_keys", len(r.recovered), "lost_hints", lostHints, "took", time.Since(began))
	}
	return nil
}

// rebuild builds the batch that repairs a group of damaged partitions. The caller must hold all
// stripe locks and Meta.mu while using it.
type rebuild struct {
	s     *Store
	loss  loss
	batch *pebble.Batch // indexed, so that the rows for excise can be read from it
	lost  *lostList
	roots map[uint32]merkle.Node
	// keys lists the keys that have a data row, in row order.
	keys []object.Ref
	// recovered lists the keys whose objects came from other replicas.
	recovered []object.Ref
	// added holds the entries that this repair adds to lost, and record is the name under which
	// they are saved.
	added  *lostList
	record string
	// overflow holds the lost keys whose names did not fit into the list.
	overflow []object.Ref
	// damagedBuckets holds the buckets with unreadable keys. hasUnlistedKeys is true if further
	// keys, of unknown buckets, may have been lost.
	damagedBuckets  map[string]bool
	hasUnlistedKeys bool
	// hintChanges holds the corrections of the hint totals, by target.
	hintChanges map[[keys.TargetBytes]byte]hintTotals
	// afterCommit holds the functions that followers need called once the batch is visible.
	afterCommit []func()
}

// hasDamagedEntries reports whether the indexes of a bucket may be wrong after the repair. That is
// so if entries were lost, or an object from which the entries to delete would be computed.
func (r *rebuild) hasDamagedEntries(bucket string) bool {
	return r.damagedBuckets[bucket] || r.hasUnlistedKeys || slices.ContainsFunc(r.loss.gaps, allEntries.overlaps)
}

// derivedKinds lists the row kinds that can be recomputed from a partition's data rows.
var derivedKinds = [...]byte{keys.KindCounts, keys.KindCandidate, keys.KindIndex, keys.KindLeaf}

// prepare writes the recovered rows, the rows derived from them and the corrected hint totals to
// r.batch. It returns the derived rows and idempotency records that fall in the damaged key ranges,
// which the caller must write back when it excises those ranges.
func (r *rebuild) prepare(
	ctx context.Context, recoveries map[uint32]Recovery, hints []keyValue,
) (rows []keyValue, err error) {
	for _, p := range r.loss.partitions {
		recovery, ok := recoveries[p]
		if !ok {
			continue
		}
		if err := errors.Join(r.addKeys(ctx, p, recovery), r.addRecords(ctx, p, recovery)); err != nil {
			return nil, err
		}
	}

	for _, g := range r.loss.gaps {
		it, err := r.batch.NewBatchOnlyIter(ctx, &pebble.IterOptions{LowerBound: g.start, UpperBound: g.end})
		if err == nil {
			err = visitAll(it, func(key, value []byte) error {
				if key[0] != keys.KindData {
					rows = append(rows, keyValue{bytes.Clone(key), bytes.Clone(value)})
				}
				return nil
			})
		}

		if err != nil {
			return nil, base.Wrap("reading the repaired rows", err)
		}
	}

	if slices.ContainsFunc(r.loss.gaps, func(g gap) bool { return g.start[0] == keys.KindCounts }) {
		counts, err := r.s.repairer.countRows(r.loss)
		if err != nil {
			return nil, err
		}
		rows = append(rows, counts...)
	}

	r.hintChanges, err = r.s.hints.recount(r.batch, r.loss.gaps, hints)
	return rows, err
}

// reportRecovered tells the followers that the batch replaces an unreadable row with o.
func (r *rebuild) reportRecovered(replaced row, o object.Object) {
	replaced.cause, replaced.journal = causeRecovery, r.s.journals.find(replaced.ref.Bucket)
	r.s.rowChanged(r.batch, &replaced, o)
}

// addKeys adds the recovered data rows of a partition to the batch, and all its derived rows.
func (r *rebuild) addKeys(ctx context.Context, p uint32, recovery Recovery) error {
	var isUnreadable map[object.Ref]bool
	r.s.repairer.scans.with(p, func(scan *damageScan) {
		if scan.listed {
			isUnreadable = maps.Clone(scan.keys)
			r.hasUnlistedKeys = r.hasUnlistedKeys || !scan.complete
		}
	})

	if isUnreadable == nil {
		return fmt.Errorf("%w: partition %d has not been scanned for damage", ErrInvalid, p)
	}

	refs := slices.SortedFunc(maps.Keys(isUnreadable), CompareRefs)
	recovery, err := r.withoutUnproven(ctx, p, recovery, refs, isUnreadable)
	if err != nil {
		return err
	}

	for _, kind := range derivedKinds {
		start, end := keys.PartitionRange(kind, p)
		_ = r.batch.DeleteRange(start, end, nil) // any error is reported when the batch is read
	}

	leaves := make(map[uint16]merkle.Node)
	suspects := make(map[uint16][]object.Ref) // keys that may have lost a write, by leaf
	for _, ref := range refs {
		row := row{ref: ref, key: keys.AppendData(nil, ref)}
		row.hash = keys.NameHash(row.key)
		leaf := merkle.LeafOf(row.hash)
		fetched, ok := recovery.Objects[ref]
		if isUnreadable[ref] {
			r.damagedBuckets[ref.Bucket] = true
		}

		o := fetched.Object
		switch {
		case !isUnreadable[ref]:
			if o, err = r.s.repairer.readForRepair(ref); errors.Join(err, ctx.Err()) != nil {
				return errors.Join(err, ctx.Err())
			}
		case !ok:
			return fmt.Errorf("%w: recovery for partition %d lacks an unreadable key", ErrInvalid, p)
		case o.Absent():
			_ = r.batch.Delete(row.key, nil)
			// An indexed key that no other replica has is lost, unless its writes need a quorum, or
			// it had no live value. The other replicas may have purged such a key before this one.
			if !fetched.Confirmed || (!fetched.WritesNeedQuorum && r.isIndexed(ref, leaf) && !r.wasDead(ref)) {
				suspects[leaf] = append(suspects[leaf], ref)
			}
		default:
			_ = r.batch.Set(row.key, o.Append(nil), nil)
			r.s.filter.Add(row.hash)
			r.reportRecovered(row, o)
			r.recovered = append(r.recovered, ref)
			if !fetched.Confirmed {
				suspects[leaf] = append(suspects[leaf], ref)
			}
		}

		if o.Absent() {
			continue
		}

		hash := o.Hash(ref.Bucket, ref.Key)
		leaves[leaf] = leaves[leaf].Plus(merkle.Node{Sum: hash, Keys: 1})
		setIndex(r.batch, &row, hash)
		updatePurgeRows(r.batch, &row, r.s.dateOnArrival(&row, o))
		updateExpiry(r.batch, &row, o)
		r.keys = append(r.keys, ref)
	}

	var root merkle.Node
	for _, leaf := range slices.Sorted(maps.Keys(leaves)) {
		_ = r.batch.Set(keys.AppendLeaf(nil, p, leaf), appendLeaf(nil, leaves[leaf]), nil)
		root = root.Plus(leaves[leaf])
	}

	r.roots[p] = root
	if !recovery.Expendable {
		r.addLostKeys(p, recovery, suspects, leaves)
	}

	r.setWritesAside(p, recovery, leaves)
	return nil
}

// withoutUnproven returns recovery without the objects that need a proof and lack it; see
// [RecoveredObject.NeedsProof]. refs lists all keys of the partition p.
func (r *rebuild) withoutUnproven(
	ctx context.Context, p uint32, recovery Recovery, refs []object.Ref, isUnreadable map[object.Ref]bool,
) (Recovery, error) {
	leafOf := func(ref object.Ref) uint16 { return merkle.LeafOf(keys.NameHash(keys.AppendData(nil, ref))) }

	candidates := make(map[uint16][]object.Ref)
	for ref, fetched := range recovery.Objects {
		if fetched.NeedsProof {
			leaf := leafOf(ref)
			candidates[leaf] = append(candidates[leaf], ref)
		}
	}
	if len(candidates) == 0 {
		return recovery, nil
	}

	leaves := make(map[uint16]merkle.Node)
	for _, ref := range refs {
		leaf, o := leafOf(ref), recovery.Objects[ref].Object
		if len(candidates[leaf]) > 0 && !isUnreadable[ref] {
			var err error
			if o, err = r.s.repairer.readForRepair(ref); errors.Join(err, ctx.Err()) != nil {
				return recovery, errors.Join(err, ctx.Err())
			}
		}
		if !o.Absent() {
			leaves[leaf] = leaves[leaf].Plus(merkle.Node{Sum: o.Hash(ref.Bucket, ref.Key), Keys: 1})
		}
	}

	recovery.Objects = maps.Clone(recovery.Objects)
	for _, leaf := range slices.Sorted(maps.Keys(candidates)) {
		if r.isLeafUnchanged(p, leaf, leaves[leaf]) {
			continue
		}

		recovery.LacksSource = true
		for _, ref := range candidates[leaf] {
			recovery.Objects[ref] = RecoveredObject{WritesNeedQuorum: recovery.Objects[ref].WritesNeedQuorum}
		}
	}

	return recovery, nil
}

// addLostKeys records the suspects as lost, unless their rebuilt Merkle leaf is unchanged.
func (r *rebuild) addLostKeys(
	p uint32, recovery Recovery, suspects map[uint16][]object.Ref, leaves map[uint16]merkle.Node,
) {
	for _, leaf := range slices.Sorted(maps.Keys(suspects)) {
		if r.isLeafUnchanged(p, leaf, leaves[leaf]) {
			continue
		}

		for _, ref := range suspects[leaf] {
			if r.lost.add(ref, recovery.Objects[ref].Object) {
				r.added.addName(ref)
			} else {
				r.added.unnamed[p] = true
				r.overflow = append(r.overflow, ref)
			}
		}
	}

	if recovery.HasUnknownKeys {
		r.added.unnamed[p] = true
	}
	r.added.sealed[p] = recovery.LacksSource
}

// isLeafUnchanged reports whether a Merkle leaf has the same sum as before the damage. If so, the
// recovered objects are identical to the lost ones.
func (r *rebuild) isLeafUnchanged(p uint32, leaf uint16, rebuilt merkle.Node) bool {
	if r.loss.covers(keys.KindLeaf, p) {
		return false
	}

	old, err := r.s.engine.readLeaf(keys.AppendLeaf(nil, p, leaf))
	return err == nil && old == rebuilt
}

// setAside keeps the rows in g for rereading, if a read error has hidden them.
func (r *rebuild) setAside(g gap) {
	if r.loss.hasReadErrors && bytes.Compare(g.start, g.end) < 0 {
		r.added.setAside = append(r.added.setAside, g)
	}
}

// setWritesAside sets aside the data rows of a partition that may hold a write that only this
// replica had, such as a write with w=1. It omits lost keys, which are rereadable anyway.
func (r *rebuild) setWritesAside(p uint32, recovery Recovery, leaves map[uint16]merkle.Node) {
	if !r.loss.hasReadErrors || r.added.unnamed[p] {
		return
	}

	complete := false
	r.s.repairer.scans.with(p, func(scan *damageScan) { complete = scan.complete })
	if !complete {
		r.setAside(partitionRows(keys.KindData, p))
		return
	}

	var rows gap
	for _, ref := range slices.SortedFunc(maps.Keys(recovery.Objects), CompareRefs) {
		row := keyRange(keys.AppendData(nil, ref))
		leaf := merkle.LeafOf(keys.NameHash(row.start))
		if r.added.named[ref] || recovery.Objects[ref].WritesNeedQuorum || r.isLeafUnchanged(p, leaf, leaves[leaf]) {
			continue
		}

		if rows.start == nil {
			rows.start = row.start
		}
		rows.end = row.end
	}

	r.setAside(rows)
}

// isIndexed reports whether the key has a readable index row, or may have a row that the disk
// cannot read at present.
func (r *rebuild) isIndexed(ref object.Ref, leaf uint16) bool {
	if r.loss.covers(keys.KindIndex, ref.Partition) {
		return false
	}
	_, closer, err := r.s.engine.db.Get(keys.AppendIndex(nil, ref.Partition, leaf, ref.Bucket, ref.Key))
	return disk.IsSystemError(err) || err == nil && closer.Close() == nil
}

// wasDead reports whether the key has a readable candidate row that shows that all of its values
// were deleted or have expired.
func (r *rebuild) wasDead(ref object.Ref) bool {
	if r.loss.covers(keys.KindCandidate, ref.Partition) {
		return false
	}

	dueMS, err := r.s.readDue(keys.AppendData(nil, ref))
	// A key with a long vector, garbage or an undated tombstone is due at once, even if it is live.
	return err == nil && dueMS > undatedMS && dueMS < r.s.clock.nowMS()
}

// addRecords rewrites a partition's idempotency records if they lie in a gap. It merges the
// locally readable records with the records from other replicas, and adds the result to the batch.
func (r *rebuild) addRecords(ctx context.Context, p uint32, recovery Recovery) error {
	if !r.loss.covers(keys.KindRecord, p) {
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

	start, end := keys.PartitionRange(keys.KindRecord, p)
	hasFailed := false
	complete, err := r.s.engine.visitReadable(ctx, gap{start, end}, func(key, _ []byte) error {
		record, err := r.s.records.read(key)
		add(key, record)
		hasFailed = hasFailed || err != nil
		return ignoreCorrupt(err)
	})
	if err == nil && (hasFailed || !complete) && !recovery.RecordsConfirmed && !recovery.Expendable {
		err = r.setRecordsAside(gap{start, end}, add)
	}

	for _, fetched := range recovery.Records {
		if fetched.Ref.Partition == p {
			add(keys.AppendRecord(nil, fetched.Ref, fetched.Tag), fetched.Value)
		}
	}

	for _, key := range slices.Sorted(maps.Keys(records)) {
		_ = r.batch.Set([]byte(key), records[key].Append(nil), nil)
	}

	return err
}

// setRecordsAside sets aside the damaged part of a range of idempotency records, and passes the
// records around that part to keep.
func (r *rebuild) setRecordsAside(g gap, keep func(key, value []byte)) error {
	if !r.loss.hasReadErrors {
		return nil
	}

	damage, err := visitAroundDamage(r.s.engine.db, g, neverFailing(keep))
	if damage != nil {
		r.setAside(*damage)
	}
	return err
}

// commit applies the batch and updates the store's in-memory state.
func (r *rebuild) commit() error {
	s := r.s
	if !r.added.isEmpty() {
		if err := s.lost.extend(r.batch, r.record, r.added); err != nil {
			return errors.Join(err, r.batch.Close())
		}
	}

	for target, change := range r.hintChanges {
		s.hints.add(target, change)
	}

	for i := range s.stripes {
		s.stripes[i].cache.EvictAll()
	}

	for _, f := range s.followers {
		f.repairing(r)
	}

	s.engine.removals.commit(func() { s.engine.saveRows(r.batch) })
	for _, fn := range r.afterCommit {
		fn()
	}

	for _, ref := range s.promises.readKeys() {
		if _, rebuilt := r.roots[ref.Partition]; rebuilt {
			s.promises.remove(ref)
		}
	}

	s.expiries.lower(minTimeMS)
	for p, root := range r.roots {
		s.states.get(p).reset(root)
		s.states.get(p).candidates.lower(minTimeMS)
		s.actors.Drop(p)
		s.repairer.scans.set(p, nil)
	}

	if !r.added.isEmpty() {
		return s.meta.copyRecords()
	}
	return nil
}

// checkEdges returns an error if an sstable that extends beyond the gap is unreadable right next to
// it. Excising the gap would then be unsafe, because Pebble would treat the rest of that sstable as
// empty. The sstable is queued for inspection.
func (e *engine) checkEdges(g gap) error {
	levels, err := e.db.SSTables(pebble.WithKeyRangeFilter(g.start, g.end))
	if err != nil {
		return base.Wrap("listing tables", err)
	}

	for _, t := range slices.Concat(levels...) {
		before := bytes.Compare(t.Smallest.UserKey, g.start) < 0
		after := bytes.Compare(t.Largest.UserKey, g.end) >= 0
		if !before && !after {
			continue
		}

		path := e.tablePath(t)
		if err := e.checkEdge(path, g, before, after); err != nil {
			e.losses.allowReinspection(path, time.Time{})
			e.losses.queueInspection(path, time.Now())
			return base.Wrap("reading "+path+" next to a damaged range", err)
		}
	}

	return nil
}

// checkEdge reads the rows next to a gap. Its two boolean arguments select the last row before the
// gap and the first row after the gap.
func (e *engine) checkEdge(path string, g gap, before, after bool) error {
	r, err := e.openTable(path)
	if err != nil {
		return err
	}
	defer func() { _ = r.Close() }() // opened read-only

	it, err := r.NewIter(sstable.NoTransforms, nil, nil, sstable.AssertNoBlobHandles)
	if err != nil {
		return err
	}
	if before {
		it.SeekLT(g.start, 0)
		err = it.Error()
	}
	if after && err == nil {
		it.SeekGE(g.end, 0)
		err = it.Error()
	}

	return errors.Join(err, it.Close())
}

// excise atomically replaces the contents of a gap in all sstables. The new contents are the
// entries of rows, and the data rows of refs, that fall within the gap. Both lists must be sorted,
// and there must be no concurrent writes.
func (e *engine) excise(ctx context.Context, g gap, rows []keyValue, refs []object.Ref) error {
	defer e.snapshots.suspend(errSnapshotRepair)() // A snapshot would see the gap as empty.

	span := pebble.KeyRange{Start: g.start, End: g.end}
	path := e.dir.Path("kept-rows")
	f, err := e.opts.FS.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}

	w := sstable.NewWriter(objstorageprovider.NewFileWritable(f), e.newTables)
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

	afterData, _ := slices.BinarySearchFunc(rows, keys.KindData, func(row keyValue, kind byte) int {
		return cmp.Compare(row.key[0], kind)
	})

	writeRows(rows[:afterData])
	for _, ref := range refs {
		if key := keys.AppendData(nil, ref); err == nil && inGap(key) {
			var o object.Object
			o, err = e.readNewest(ref)
			writeRows([]keyValue{{key, o.Append(nil)}})
		}
	}

	writeRows(rows[afterData:])
	if err = errors.Join(err, w.Close()); err == nil && kept > 0 {
		_, err = e.db.IngestAndExcise(ctx, []string{path}, nil, nil, span) // Pebble takes ownership of the file
		return err
	}
	if err == nil {
		err = e.db.Excise(ctx, span)
	}

	return errors.Join(err, e.opts.FS.Remove(path))
}

// countRows recomputes the purge counts from the candidate rows, for all partitions that are not
// being rebuilt. Those partitions have no candidate rows in a gap (see hasLostRows).
func (rp *Repairer) countRows(n loss) (rows []keyValue, err error) {
	counts := make(map[uint32]purgeCounts)
	count := func(first, limit uint32) error {
		start := keys.AppendPrefix(nil, keys.KindCandidate, first)
		end := keys.AppendPrefix(nil, keys.KindCandidate, limit)
		return rp.engine.visitRange(start, end, func(key, _ []byte) error {
			dataKey := bytes.Clone(key)
			dataKey[0] = keys.KindData
			_, st, err := rp.store.digest(dataKey)
			p := keys.PartitionOf(key)
			c := st.counts()
			counts[p] = purgeCounts{counts[p].tombstones + c.tombstones, counts[p].candidates + c.candidates}
			return err
		})
	}

	first := uint32(0)
	for p := range uint32(MaxPartitions + 1) {
		_, dropped := slices.BinarySearch(n.partitions, p)
		if p < MaxPartitions && !dropped && !n.covers(keys.KindCandidate, p) {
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
		rows = append(rows, keyValue{keys.AppendPrefix(nil, keys.KindCounts, p), counts[p].value(nil)})
	}

	return rows, nil
}

// keyValue is a raw Pebble key and its value.
type keyValue struct{ key, value []byte }

// intersect returns the intersection of two key ranges. If they are disjoint, start is not less
// than end.
func intersect(g, other gap) (start, end []byte) {
	start, end = g.start, g.end
	if bytes.Compare(start, other.start) < 0 {
		start = other.start
	}
	if bytes.Compare(end, other.end) > 0 {
		end = other.end
	}
	return start, end
}
