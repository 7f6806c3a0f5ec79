package store

import (
	"bytes"
	"errors"
	"maps"

	"github.com/cockroachdb/pebble/v2"

	"starling/internal/invariant"
	"starling/store/index"
	"starling/store/internal/keys"
	"starling/store/merkle"
	"starling/store/object"
)

// The functions in this file must be called only if [invariant.Enabled] is true.

// assertChange checks the object that is about to replace the object of r.
func (r *row) assertChange() {
	next, dot := r.result.Object, r.result.Dot

	object.AssertValid(next)
	if r.cause != causePrune {
		object.AssertSuccessor(r.old.Object, next)
	}

	if last := r.old.Vector.Max(dot.Actor); dot.Seq > 0 && dot.Seq <= last {
		invariant.Failf("store: %v gets the dot %v, but its actor has reached %d", r.ref, dot, last)
	}
}

// assertSameWrites checks that the dots which r shares with a received object name the same writes.
// The rule that no dot is assigned twice spans all nodes, and only a merge can notice a violation.
// For a register, this is the rule that a ballot has only one proposal.
func (r *row) assertSameWrites(received object.Object) {
	for _, s := range r.old.Siblings {
		for _, t := range received.Siblings {
			hasValues := !r.unread && len(s.Value) > 0 && len(t.Value) > 0
			if s.Dot == t.Dot && (s.Op != t.Op || hasValues && !bytes.Equal(s.Value, t.Value)) {
				invariant.Failf("store: two writes to %v have the dot %v", r.ref, s.Dot)
			}
		}
	}
}

// assertCacheUpdated checks invariant 14 after a commit of the data row r.
func (r *row) assertCacheUpdated(e *engine) {
	// The commit has evicted the row, but a reader may already have cached the new version.
	if cached, _ := r.stripe.cache.Get(r.hash, r.key); cached != nil && r.next.IsZero() {
		if stored, err := e.get(r.key); err == nil && !bytes.Equal(cached, stored) {
			invariant.Failf("store: the row cache has kept an old version of %v", r.ref)
		}
	}
	if r.oldTag != r.nextTag && r.stripe.cache.Has(r.oldTag) {
		invariant.Failf("store: the hash cache has kept an old version of %v", r.ref)
	}
}

// derivedRows maps the keys of derived rows to their sums. A row that holds no sum maps to
// presentRow. A sum of zero is the same as no row.
type derivedRows map[string]merkle.Node

var presentRow = merkle.Node{Keys: 1}

func (d derivedRows) add(key []byte, n merkle.Node) {
	if d[string(key)] = d[string(key)].Plus(n); d[string(key)] == (merkle.Node{}) {
		delete(d, string(key))
	}
}

// assertDerivedRows checks invariants 2, 11 and 12: the leaves, index rows, candidate rows, counts
// and roots all follow from the data rows, and so do the entries of the secondary indexes. No write
// may be in progress, and all promises must be listed. A store with damage is not checked.
func (s *Store) assertDerivedRows() {
	if s.losses.any.Load() {
		return
	}

	want, roots, err := s.engine.computeDerivedRows()
	got, readErr := s.engine.readDerivedRows()
	if errors.Join(err, readErr, s.indexes.assertEntries(), s.meters.assertSums(), s.assertDueFloors()) != nil {
		return
	}

	all := maps.Clone(got)
	maps.Copy(all, want)
	for key := range all {
		if got[key] != want[key] {
			invariant.Failf("store: the derived row %q is %v, but the data rows yield %v", key, got[key], want[key])
		}
	}

	for partition, root := range roots {
		if p := s.states.get(partition); p.known && p.sum != root {
			invariant.Failf("store: the root of partition %d is %v, but its rows yield %v", partition, p.sum, root)
		}
	}

	s.log.Debug("checked the derived rows") // The simulator requires this line at the end of a run.
}

// assertDueFloors checks that no expiry row or candidate row is hidden by its dueFloor. It returns
// an error instead if a row is unreadable.
func (s *Store) assertDueFloors() error {
	check := func(key []byte, ms int64, floor *dueFloor) {
		if floorMS, _ := floor.beginScan(); ms < floorMS {
			invariant.Failf("store: the row %q is due at %d, before its floor of %d", key, ms, floorMS)
		}
	}

	expiryErr := s.engine.visitKind(keys.KindExpiry, func(key, _ []byte) error {
		check(key, expiryTimeOf(key), &s.expiries)
		return nil
	})

	return errors.Join(expiryErr, s.engine.visitKind(keys.KindCandidate, func(key, value []byte) error {
		dueMS, err := decodeDue(value)
		if err != nil || len(key) < keys.PartitionBytes || keys.PartitionOf(key) >= MaxPartitions {
			return ErrCorrupt
		}

		check(key, dueMS, &s.states.get(keys.PartitionOf(key)).candidates)
		return nil
	}))
}

// assertEntries checks that the headers and entries on disk match the current indexes. It
// returns an error instead if a row is unreadable.
func (x *Indexes) assertEntries() error {
	want, err := x.computeEntries()

	got := map[string]string{}
	readErr := x.engine.visitKind(keys.KindEntry, func(key, value []byte) error {
		got[string(key)] = string(value)
		return nil
	})
	if err := errors.Join(err, readErr); err != nil {
		return err
	}

	for key, value := range got {
		if e, ok := want[key]; !ok {
			invariant.Failf("store: the index entry or header %q follows from no data row and no index", key)
		} else if !e.allows(value) {
			invariant.Failf("store: the index entry or header %q is %q, but should be %+v", key, value, e)
		}
	}

	for key, e := range want {
		if _, ok := got[key]; !ok && !e.isOptional {
			invariant.Failf("store: the index entry or header %q is missing", key)
		}
	}
	return nil
}

// assertSums checks invariant 19. It returns an error instead if a row is unreadable.
func (ms *Meters) assertSums() error {
	if ms.current() == nil {
		return nil
	}

	type sumID struct {
		meter     *Meter
		partition uint32
	}
	want := map[sumID]int64{}

	addRow := func(key, value []byte) error {
		ref, err := keys.ParseName(key, keys.PartitionBytes)
		row := measuredRow{Ref: ref}
		if key[0] == keys.KindData && err == nil {
			row.Object, err = decode(value)
		}

		for _, m := range ms.Of(ref.Bucket) {
			if m != nil && key[0] == keys.KindData {
				want[sumID{m, ref.Partition}] += m.measure(&row)
			} else if m != nil && m.Measure == RowBytes {
				want[sumID{m, ref.Partition}] += recordBytes(key, value)
			}
		}
		return err
	}

	saved := map[string]int64{}
	addSum := func(key, value []byte) error {
		sum, _ := decodeLeaf(value) // A header is never looked up.
		saved[string(key)] = int64(sum.Sum)
		return nil
	}

	e := ms.engine
	if err := errors.Join(e.visitKind(keys.KindData, addRow), e.visitKind(keys.KindRecord, addRow),
		e.visitKind(keys.KindMeter, addSum)); err != nil {
		return err
	}

	var key []byte
	for _, m := range ms.List() {
		for p := range uint32(MaxPartitions) {
			key = keys.AppendMeterSum(key[:0], m.name, p)
			got, rows := m.sums.load(p), want[sumID{m, p}]
			if got != saved[string(key)] || got != rows && p < m.next.Load() {
				invariant.Failf("store: %s has %d bytes in partition %d, but its meter has %d, and %d on disk",
					m.describe(), rows, p, got, saved[string(key)])
			}
		}
	}
	return nil
}

// An expectedEntry is the value of an entry or a header. isOptional is true for the entry of a key
// that the build has not reached.
type expectedEntry struct {
	header string
	entryValue
	isLegacy, isOptional bool
}

func (e expectedEntry) allows(value string) bool {
	if e.header != "" {
		return value == e.header
	}

	v, err := decodeEntryValue([]byte(value))
	return err == nil && v.partition == e.partition && bytes.Equal(v.links, e.links) &&
		(v.liveUntilMS == e.liveUntilMS || v.liveUntilMS < e.liveUntilMS && !e.isLegacy)
}

// computeEntries returns the headers and entries that follow from the data rows, by key.
func (x *Indexes) computeEntries() (map[string]expectedEntry, error) {
	entries := map[string]expectedEntry{}
	for _, header := range x.headers() {
		entries[string(header.key)] = expectedEntry{header: string(header.value)}
	}

	return entries, x.engine.visitKind(keys.KindData, func(key, value []byte) error {
		ref, keyErr := keys.ParseData(key)
		o, err := decode(value)
		if err := errors.Join(keyErr, err); err != nil {
			return err
		}

		for _, ix := range x.of(ref.Bucket) {
			if ix.isPlanned() {
				continue
			}

			for _, e := range ix.layout.Entries(ref.Key, index.ValuesOf(ix.Mode, o)) {
				entries[string(keys.AppendEntry(nil, ix.id, e.Terms, ref.Key))] = expectedEntry{
					entryValue: entryValue{ref.Partition, o.DeadAtMS(), []byte(e.Links)},
					isLegacy:   ix.IsLegacy,
					isOptional: !ix.isReady() && bytes.Compare(key, ix.progress.Load().Next) >= 0,
				}
			}
		}
		return nil
	})
}

// computeDerivedRows returns the rows and the Merkle roots that follow from the data rows.
func (e *engine) computeDerivedRows() (rows derivedRows, roots map[uint32]merkle.Node, err error) {
	rows, roots = derivedRows{}, map[uint32]merkle.Node{}

	return rows, roots, e.visitKind(keys.KindData, func(key, value []byte) error {
		ref, keyErr := keys.ParseData(key)
		o, err := decode(value)
		if err := errors.Join(keyErr, err); err != nil {
			return err
		}

		leaf := merkle.LeafOf(keys.NameHash(key))
		node := merkle.Node{Sum: o.Hash(ref.Bucket, ref.Key), Keys: 1}
		roots[ref.Partition] = roots[ref.Partition].Plus(node)
		rows.add(keys.AppendLeaf(nil, ref.Partition, leaf), node)
		rows.add(keys.AppendIndex(nil, ref.Partition, leaf, ref.Bucket, ref.Key), presentRow)

		counts := purgeStatusOf(o).counts()
		rows.add(keys.AppendPrefix(nil, keys.KindCounts, ref.Partition), counts.node())
		if counts.candidates > 0 {
			rows.add(append([]byte{keys.KindCandidate}, key[1:]...), presentRow)
		}
		return nil
	})
}

// readDerivedRows returns the stored rows of the kinds that computeDerivedRows computes.
func (e *engine) readDerivedRows() (derivedRows, error) {
	rows := derivedRows{}

	addSum := func(key, value []byte) error {
		node, err := decodeLeaf(value)
		rows.add(key, node)
		return err
	}
	addPresent := func(key, _ []byte) error {
		if len(key) < keys.PartitionBytes {
			return ErrCorrupt
		}
		rows.add(key, presentRow)
		return nil
	}

	return rows, errors.Join(
		e.visitKind(keys.KindLeaf, addSum),
		e.visitKind(keys.KindCounts, addSum),
		e.visitKind(keys.KindIndex, addPresent),
		e.visitKind(keys.KindCandidate, addPresent),
	)
}

func (e *engine) visitKind(kind byte, visit func(key, value []byte) error) error {
	return visitDB(e.db, &pebble.IterOptions{LowerBound: []byte{kind}, UpperBound: []byte{kind + 1}}, visit)
}
