package store

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/batchrepr"

	"starling/internal/sleep"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/index"
	"starling/store/internal/keys"
	"starling/store/merkle"
	"starling/store/object"
)

// ErrOverQuota means that a write would grow a bucket that has reached its quota. The write had no
// effect. The store does not know the quotas, so only an [UpdateFunc] returns this error.
var ErrOverQuota = errors.New("store: over quota")

// ErrTooMuchBookkeeping is an [ErrOverQuota] for a bucket whose tombstones and records of retries
// have reached their own limit. Even the metadata of a renewal then counts as growth.
var ErrTooMuchBookkeeping = fmt.Errorf("%w", ErrOverQuota)

// Meters counts the bytes of the buckets that have a quota. It is safe for concurrent use.
//
// A quota has several meters, which differ in their [Measure]. A meter has a header row, and one
// sum for each partition. The batch that changes a data row or an idempotency record also adds the
// difference in size to that sum. The rows that are older than the meter are counted once, by
// [Meters.Count].
type Meters struct {
	store  *Store
	engine *engine

	// set is nil if there is no meter. It is never modified, and is replaced only with mu and all
	// stripe locks held, or by a repair, which keeps the scopes.
	set       atomic.Pointer[meterSet]
	mu        sync.Mutex
	uncounted chan struct{} // see [Meters.Uncounted]
}

type meterSet struct {
	byName map[string]*Meter
	// byBucket has the meters of each quota; see [Meters.Of].
	byBucket map[string][]*Meter
}

// A Meter counts one measure of one bucket, or of all undeclared buckets. Whenever a meter must be
// counted again, a new Meter replaces it, and takes over its sums.
type Meter struct {
	name string
	meterScope
	layouts []index.Layout
	sums    *partitionSums
	// next is the first partition whose sum may be wrong, or MaxPartitions if there is none. It
	// changes only under a stripe lock. The header row may hold an earlier value.
	next atomic.Uint32
	// isRecount is true if the sums were right before ExpiredByMS changed.
	isRecount bool
	// firstExpiryMS is the earliest time at which a value that the meter has counted expires.
	firstExpiryMS atomic.Int64
	// began is when this boot created the meter, and countTime is how long its count has taken.
	began     time.Time
	countTime atomic.Int64
}

// A meterScope determines which rows a meter counts, and their sizes.
type meterScope struct {
	Measure Measure       `json:",omitempty"`
	Mode    datatype.Mode `json:",omitempty"`
	// Indexes lists the indexes whose entries the meter counts. It always measures them in the
	// current layout.
	Indexes []index.Config `json:",omitempty"`
	// ExpiredByMS is the time by which the values have expired that the meter omits.
	ExpiredByMS int64 `json:",omitempty"`
	// StoredNames is used only for [Undeclared]. It maps a bucket's name to the stored name that
	// counts, which is "" for a declared bucket. Any other bucket counts under its own name.
	StoredNames map[string]string `json:",omitempty"`
}

// hasSameSizes reports whether a row that both scopes cover has the same size in each.
func (s *meterScope) hasSameSizes(o *meterScope) bool {
	return s.Mode == o.Mode && slices.Equal(s.Indexes, o.Indexes) && s.ExpiredByMS == o.ExpiredByMS
}

// storedName returns the stored name under which an undeclared bucket counts.
func (s *meterScope) storedName(name string) string {
	if stored, ok := s.StoredNames[name]; ok {
		return stored
	}
	return name
}

// meterHeader is the content of a header row.
type meterHeader struct {
	meterScope
	Next          uint32
	IsRecount     bool  `json:",omitempty"`
	FirstExpiryMS int64 `json:",omitempty"`
}

func newMeter(name string, h meterHeader, sums *partitionSums) *Meter {
	m := &Meter{name: name, meterScope: h.meterScope, sums: sums, isRecount: h.IsRecount, began: time.Now()}
	m.next.Store(h.Next)
	m.firstExpiryMS.Store(cmp.Or(h.FirstExpiryMS, maxTimeMS))
	for _, c := range h.Indexes {
		if l, err := c.Layout(); err == nil {
			m.layouts = append(m.layouts, l)
		}
	}
	return m
}

// Name identifies the meter on all nodes.
func (m *Meter) Name() string { return m.name }

// Bucket returns the stored name of the meter's bucket, or [Undeclared].
func (m *Meter) Bucket() string { return strings.TrimPrefix(m.name, m.namePrefix()) }

// Bytes returns the uncompressed size of what the meter counts in a partition. It does not access
// the disk. The result is exact if [Meter.IsCounted] is true and no write is in progress.
func (m *Meter) Bytes(partition uint32) int64 { return max(0, m.sums.load(partition)) }

// Added returns the total of all increases of the meter's sums. It never decreases, so the
// difference between two calls is an upper bound on the growth of any set of partitions.
func (m *Meter) Added() int64 { return m.sums.added.Load() }

// IsCounted reports whether the meter includes the rows that were stored before it was created.
func (m *Meter) IsCounted() bool { return m.isRecount || m.isExact() }

func (m *Meter) isExact() bool { return m.next.Load() == MaxPartitions }

// covers reports whether the meter counts the bucket with the given stored name.
func (m *Meter) covers(stored string) bool {
	if own := m.Bucket(); own != Undeclared {
		return stored == own
	}

	name, _, _ := bucket.ParseStoredName(stored)
	return stored != bucket.Tokens && stored == m.storedName(name)
}

// header returns the meter's header row.
func (m *Meter) header() keyValue {
	h := meterHeader{m.meterScope, m.next.Load(), m.isRecount, m.firstExpiryMS.Load() % maxTimeMS}
	value, _ := json.Marshal(h) // cannot fail for these types
	return keyValue{keys.AppendMeter(nil, m.name), value}
}

func (m *Meter) setHeader(b *pebble.Batch) {
	header := m.header()
	_ = b.Set(header.key, header.value, nil) // can fail only for an indexed batch
}

// add adds delta bytes to the sum of a partition, both in b and in memory. The caller must hold a
// stripe lock, and must either commit b or pass it to [Meters.revert].
func (m *Meter) add(b *pebble.Batch, partition uint32, delta int64) {
	if delta == 0 {
		return
	}

	op := b.MergeDeferred(keys.MeterSumBytes+len(m.name), leafValueBytes)
	keys.AppendMeterSum(op.Key[:0], m.name, partition)
	finishOp(op, appendLeaf(op.Value[:0], merkle.Node{Sum: uint64(delta)}), leafValueBytes)

	m.sums.add(partition, delta)
}

// partitionSums holds a number for each partition. Its pages are allocated on demand.
type partitionSums struct {
	pages [MaxPartitions / statePage]atomic.Pointer[[statePage]atomic.Int64]
	added atomic.Int64 // see [Meter.Added]
}

func (s *partitionSums) load(partition uint32) int64 {
	if page := s.pages[partition/statePage].Load(); page != nil {
		return page[partition%statePage].Load()
	}
	return 0
}

func (s *partitionSums) add(partition uint32, delta int64) {
	page := &s.pages[partition/statePage]
	if page.Load() == nil {
		page.CompareAndSwap(nil, new([statePage]atomic.Int64))
	}

	page.Load()[partition%statePage].Add(delta)
	if delta > 0 {
		s.added.Add(delta)
	}
}

func (ms *Meters) current() map[string]*Meter {
	if set := ms.set.Load(); set != nil {
		return set.byName
	}
	return nil
}

// Of returns the meters that count the bucket with the given stored name, or nil if it has no
// quota. They are indexed by their measures, and those from [PlannedBytes] on belong to the planned
// indexes. The meter of [EntryBytes] may be nil. The caller must not modify the result.
func (ms *Meters) Of(stored string) []*Meter {
	set := ms.set.Load()
	if set == nil {
		return nil
	}

	if meters := set.byBucket[stored]; meters != nil {
		return meters
	}
	if meters := set.byBucket[Undeclared]; meters != nil && meters[RowBytes].covers(stored) {
		return meters
	}
	return nil
}

// Named returns the meter with the given [Meter.Name], or nil if there is none.
func (ms *Meters) Named(name string) *Meter { return ms.current()[name] }

// List returns all meters, sorted by name.
func (ms *Meters) List() []*Meter {
	byName := func(a, b *Meter) int { return strings.Compare(a.name, b.name) }
	return slices.SortedFunc(maps.Values(ms.current()), byName)
}

func (ms *Meters) publish(all map[string]*Meter) {
	if len(all) == 0 {
		ms.set.Store(nil)
		return
	}

	set := &meterSet{all, map[string][]*Meter{}}
	for _, m := range all {
		meters := set.byBucket[m.Bucket()]
		if meters == nil {
			meters = make([]*Meter, PlannedBytes)
		}

		if m.Measure < PlannedBytes {
			meters[m.Measure] = m
		} else {
			meters = append(meters, m)
		}
		set.byBucket[m.Bucket()] = meters
	}

	ms.set.Store(set)
	sleep.Wake(ms.uncounted)
}

// Configure gives the store the meters of each bucket that has a quota in the registry, and no
// others except for [Options.MetersUndeclared]. It must be called after [Indexes.Configure]. A
// crash may undo the change, along with all later writes.
func (ms *Meters) Configure(g bucket.Registry) {
	quotas := map[string]meterScope{}
	for i := range g {
		if r := &g[i]; r.Properties.MaxBytes > 0 {
			quotas[r.StoredName()] = meterScope{Mode: r.Properties.Mode}
		}
	}

	if ms.store.opts.MetersUndeclared {
		storedNames := map[string]string{}
		for _, r := range g {
			if r.Declared {
				storedNames[r.Name] = ""
			} else if r.Name != "" { // The record without a name is the registry's watermark.
				storedNames[r.Name] = r.StoredName()
			}
		}
		quotas[Undeclared] = meterScope{StoredNames: storedNames}
	}

	ms.changeQuotas(func(old map[string]meterScope) map[string]meterScope {
		for stored, scope := range quotas {
			scope.ExpiredByMS = old[stored].ExpiredByMS
			quotas[stored] = scope
		}
		return quotas
	})
}

// followIndexes makes the meters count the entries of the present indexes.
func (ms *Meters) followIndexes() {
	ms.changeQuotas(func(quotas map[string]meterScope) map[string]meterScope { return quotas })
}

// changeQuotas passes the scope of each quota's values to change, by bucket, and gives the store
// the meters for the result.
func (ms *Meters) changeQuotas(change func(map[string]meterScope) map[string]meterScope) {
	if !ms.engine.gate.enter() {
		return
	}
	defer ms.engine.gate.leave()

	ms.mu.Lock()
	defer ms.mu.Unlock()

	quotas := map[string]meterScope{}
	for _, m := range ms.current() {
		if m.Measure == ValueBytes {
			quotas[m.Bucket()] = m.meterScope
		}
	}

	scopes := map[string]meterScope{}
	for stored, values := range change(quotas) {
		for _, scope := range ms.scopesOf(stored, values) {
			scopes[scope.namePrefix()+stored] = scope
		}
	}
	ms.setScopes(scopes)
}

// setScopes creates, changes and deletes meters, so that they have the given scopes by name.
func (ms *Meters) setScopes(scopes map[string]meterScope) {
	hasScope := func(m *Meter, s meterScope) bool {
		return m.hasSameSizes(&s) && maps.Equal(m.StoredNames, s.StoredNames)
	}
	if maps.EqualFunc(ms.current(), scopes, hasScope) {
		return
	}

	defer ms.store.stripes.lockAll()()
	b := ms.engine.db.NewBatch()
	all := make(map[string]*Meter, len(scopes))

	for name := range ms.current() {
		if _, isKept := scopes[name]; !isKept {
			start, end := keys.MeterRange(name)
			_ = b.DeleteRange(start, end, nil) // can fail only for an indexed batch
			ms.engine.countRangeDeletion(start, end)
		}
	}

	probes := 0
	for name, scope := range scopes {
		h := meterHeader{meterScope: scope}
		switch old := ms.Named(name); {
		case old == nil:
			all[name] = newMeter(name, h, new(partitionSums))
			if probes++; probes <= maxProbedBuckets && ms.isEmpty(all[name].Bucket()) {
				all[name].next.Store(MaxPartitions)
			}
		case hasScope(old, scope):
			all[name] = old
			continue
		default:
			h.IsRecount = old.IsCounted() && old.ExpiredByMS != scope.ExpiredByMS
			if !ms.mayChangeSums(old.meterScope, scope) {
				h.Next, h.IsRecount, h.FirstExpiryMS = old.next.Load(), old.isRecount, old.firstExpiryMS.Load()
			}
			all[name] = newMeter(name, h, old.sums)
		}
		all[name].setHeader(b)
	}

	ms.engine.applyNoSync(b)
	ms.publish(all)
}

// isEmpty returns true only if a declared bucket has no rows.
func (ms *Meters) isEmpty(stored string) bool {
	return stored != Undeclared &&
		!ms.engine.mayHaveRows(keys.KindData, stored) && !ms.engine.mayHaveRows(keys.KindRecord, stored)
}

// maxProbedBuckets limits the buckets that a change of meters looks for, because it blocks all
// writes.
const maxProbedBuckets = 8

// mayChangeSums reports whether the stored rows may have different sums under two scopes. Declaring
// an empty bucket thus does not cause all undeclared buckets to be counted again.
func (ms *Meters) mayChangeSums(old, next meterScope) bool {
	moved := map[string]bool{}
	for _, names := range []map[string]string{old.StoredNames, next.StoredNames} {
		for name := range names {
			if before, after := old.storedName(name), next.storedName(name); before != after {
				moved[before], moved[after] = true, true
			}
		}
	}

	delete(moved, "")
	if !old.hasSameSizes(&next) || len(moved) > maxProbedBuckets {
		return true
	}

	return slices.ContainsFunc(slices.Sorted(maps.Keys(moved)), func(stored string) bool { return !ms.isEmpty(stored) })
}

// mayHaveRows returns false if a bucket has no rows of a kind. It also returns true after a read
// error, or if the store has too many partitions to look at.
func (e *engine) mayHaveRows(kind byte, stored string) bool {
	it, err := e.db.NewIter(keys.RangeOptions([]byte{kind}, []byte{kind + 1}))
	if err != nil {
		return true
	}

	ok := it.First()
	for seeks := 0; ok && seeks < 2*buildSeeks; seeks++ {
		partition := keys.PartitionOf(it.Key())
		start, end := keys.BucketRange(kind, partition, stored)
		if bytes.Compare(it.Key(), end) >= 0 {
			start, _ = keys.BucketRange(kind, partition+1, stored)
		} else if bytes.HasPrefix(it.Key(), start) {
			break
		}
		ok = it.SeekGE(start)
	}

	return it.Close() != nil || ok
}

// allMeters is the key range of the headers and sums of all meters.
var allMeters = gap{[]byte{keys.KindMeter}, []byte{keys.KindMeter + 1}}

// load restores the meters when the store is opened. If a row is unreadable, load deletes all
// meters, and the next call of Configure creates them again.
func (ms *Meters) load() error {
	all := map[string]*Meter{}

	err := ms.engine.visitKind(keys.KindMeter, func(key, value []byte) error {
		name, rest, _ := bytes.Cut(key[1:], []byte{0})
		if len(rest) == 0 {
			var h meterHeader
			err := json.Unmarshal(value, &h)
			all[string(name)] = newMeter(string(name), h, new(partitionSums))
			return err
		}

		m := all[string(name)]
		if m == nil || len(rest) != 4 || binary.BigEndian.Uint32(rest) >= MaxPartitions {
			return fmt.Errorf("%w: meter row %x is malformed, or has no header", ErrCorrupt, key)
		}

		sum, err := decodeLeaf(value)
		m.sums.add(binary.BigEndian.Uint32(rest), int64(sum.Sum))
		return err
	})
	if err != nil {
		ms.engine.log.Error("failed to read the sizes of the buckets with quotas; counting them again", "err", err)
		b := ms.engine.db.NewBatch()
		_ = b.DeleteRange(allMeters.start, allMeters.end, nil) // can fail only for an indexed batch
		ms.engine.applyNoSync(b)
		return nil
	}

	ms.publish(all)
	return nil
}

// repairing starts the count of every meter again, because the old sizes of the rows are unknown.
// If the meters' own rows lie in the gaps, their sums restart at zero.
func (ms *Meters) repairing(r *rebuild) {
	if ms.current() == nil {
		return
	}

	b := ms.engine.db.NewBatch()
	areSumsLost := slices.ContainsFunc(r.loss.gaps, allMeters.overlaps)
	if areSumsLost {
		_ = b.DeleteRange(allMeters.start, allMeters.end, nil) // can fail only for an indexed batch
	}

	all := map[string]*Meter{}
	for _, old := range ms.List() {
		m := newMeter(old.name, meterHeader{meterScope: old.meterScope}, old.sums)
		if areSumsLost {
			m.sums = new(partitionSums)
		}

		m.setHeader(b)
		all[m.name] = m
	}

	ms.engine.applyNoSync(b)
	ms.publish(all)
}

// salvage returns the header rows of all meters.
func (ms *Meters) salvage(loss) (rows []keyValue, _ error) {
	for _, m := range ms.List() {
		rows = append(rows, m.header())
	}
	return rows, nil
}

func (ms *Meters) repaired()         {}
func (ms *Meters) rowCommitted(*row) {}

// rowChanged adds the row's change in size to its meters. A recovered row is counted again instead.
func (ms *Meters) rowChanged(b *pebble.Batch, r *row, next object.Object) {
	if r.cause == causeRecovery {
		return
	}

	before, after := measuredRow{Ref: r.ref, Object: r.old.Object}, measuredRow{Ref: r.ref, Object: next}
	for _, m := range ms.Of(r.ref.Bucket) {
		if m == nil || m.Measure != RowBytes && hasSameValues(r.old.Object, next) {
			continue
		}

		m.add(b, r.ref.Partition, m.measure(&after)-m.measure(&before))
		if m.noteExpiry(&after) {
			m.setHeader(b)
		}
	}
}

// updateRecord adds to b the change in size of the idempotency record with the given row key. old
// and next are nil if there is no record.
func (ms *Meters) updateRecord(b *pebble.Batch, ref object.Ref, key, old, next []byte) {
	if meters := ms.Of(ref.Bucket); meters != nil {
		meters[RowBytes].add(b, ref.Partition, recordBytes(key, next)-recordBytes(key, old))
	}
}

func recordBytes(key, record []byte) int64 {
	if record == nil {
		return 0
	}
	return int64(len(key) + len(record))
}

// partitionDropped adds the deletion of a partition's sums to b.
func (ms *Meters) partitionDropped(b *pebble.Batch, partition uint32) {
	for _, m := range ms.List() {
		if sum := m.sums.load(partition); sum != 0 {
			_ = b.Delete(keys.AppendMeterSum(nil, m.name, partition), nil) // can fail only for an indexed batch
			m.sums.add(partition, -sum)
		}
	}
}

// discard closes a batch that will not be committed, and reverts its changes to the sums in memory.
// The caller must still hold the stripe lock under which it has filled the batch.
func (ms *Meters) discard(b *pebble.Batch) {
	ms.revert(b)
	_ = b.Close() // only releases memory
}

func (ms *Meters) revert(b *pebble.Batch) {
	for r := batchrepr.Read(b.Repr()); ; {
		kind, key, value, ok, err := r.Next()
		if !ok || err != nil {
			break
		}

		if key[0] == keys.KindMeter && kind == pebble.InternalKeyKindMerge {
			name, partition, _ := bytes.Cut(key[1:], []byte{0})
			delta, _ := decodeLeaf(value) // Meter.add has encoded it.
			ms.Named(string(name)).sums.add(binary.BigEndian.Uint32(partition), -int64(delta.Sum))
		}
	}
}
