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
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"starling/internal/sleep"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/index"
	"starling/store/internal/keys"
)

// ErrIndexNotReady means that this store cannot serve a secondary index yet, because it is still
// building the index, or has not received its definition.
var ErrIndexNotReady = errors.New("store: the index is not ready")

// Indexes holds the secondary indexes of a store. It is safe for concurrent use.
//
// Each index has a header row, which holds its definition and the progress of its build. The header
// shares the log with the entries, so after a crash it never claims entries that were lost.
type Indexes struct {
	store  *Store
	engine *engine

	// byBucket is nil if there is no index. The map is never modified. It is replaced only with all
	// stripe locks held, and those locks also guard lastID.
	byBucket atomic.Pointer[map[string][]*secondaryIndex]
	lastID   uint32
	unbuilt  chan struct{} // see [Indexes.Unbuilt]

	// prefersLegacy is the layout of new indexes.
	prefersLegacy atomic.Bool
	// declared holds what the last call of Configure has applied, by bucket. Only Configure uses
	// it.
	declared map[string]declaredIndexes
}

// A secondaryIndex is one build of an index. A rebuild gets a new secondaryIndex and a new ID.
type secondaryIndex struct {
	index.Config
	id     uint32
	layout index.Layout
	// progress changes only under a stripe lock, together with the header row.
	progress atomic.Pointer[buildProgress]
	// ready is closed when the build finishes, and began is when this boot started the build.
	ready chan struct{}
	began time.Time
	// pause is the reason why the build does not continue, or nil.
	pause atomic.Pointer[IndexPause]
	// builtBytes is the size of the entries that this boot has built. Only the build uses it.
	builtBytes int
}

// buildProgress says how far the build of an index has come.
type buildProgress struct {
	// Next is the key of the first data row that may lack its entries. It is nil if none does.
	Next []byte
	// Keys is the number of keys that the build has read.
	Keys int64
	// IsPlanned is true until [Indexes.Admit] is called. Such an index has no entries, and writes
	// do not maintain it.
	IsPlanned bool `json:",omitempty"`
}

// indexHeader is the content of a header row.
type indexHeader struct {
	index.Config
	buildProgress
}

// headerMark precedes the JSON of a header unless its index has the legacy layout. Earlier releases
// cannot read such a header, and so build their indexes again instead of misreading the entries.
const headerMark = "2"

func newSecondaryIndex(id uint32, h indexHeader) (*secondaryIndex, error) {
	layout, err := h.Layout()
	ix := &secondaryIndex{Config: h.Config, id: id, layout: layout, ready: make(chan struct{}), began: time.Now()}
	ix.setProgress(h.buildProgress)
	return ix, err
}

func (ix *secondaryIndex) setProgress(p buildProgress) {
	ix.progress.Store(&p)
	if p.Next == nil {
		close(ix.ready)
	}
}

func (ix *secondaryIndex) isReady() bool { return ix.progress.Load().Next == nil }

func (ix *secondaryIndex) isPlanned() bool { return ix.progress.Load().IsPlanned }

// header returns the header row of ix for the given progress.
func (ix *secondaryIndex) header(p buildProgress) keyValue {
	value, _ := json.Marshal(indexHeader{ix.Config, p}) // cannot fail for these types
	if !ix.IsLegacy {
		value = append([]byte(headerMark), value...)
	}
	return keyValue{keys.IndexHeader(ix.id), value}
}

// of returns the indexes of a bucket. They all have the same mode.
func (x *Indexes) of(bucket string) []*secondaryIndex { return x.all()[bucket] }

// Exist reports whether a bucket has an index, whether or not it is ready.
func (x *Indexes) Exist(bucket string) bool { return len(x.of(bucket)) > 0 }

// list returns the indexes that match, oldest first.
func (x *Indexes) list(matches func(*secondaryIndex) bool) (indexes []*secondaryIndex) {
	for _, ofBucket := range x.all() {
		for _, ix := range ofBucket {
			if matches(ix) {
				indexes = append(indexes, ix)
			}
		}
	}

	slices.SortFunc(indexes, func(a, b *secondaryIndex) int { return cmp.Compare(a.id, b.id) })
	return indexes
}

func anyIndex(*secondaryIndex) bool { return true }

func (x *Indexes) all() map[string][]*secondaryIndex {
	if all := x.byBucket.Load(); all != nil {
		return *all
	}
	return nil
}

func (x *Indexes) find(c index.Config) *secondaryIndex {
	for _, ix := range x.of(c.Bucket) {
		if ix.Config == c {
			return ix
		}
	}
	return nil
}

// isCurrent reports whether ix has been neither dropped nor replaced by a rebuild.
func (x *Indexes) isCurrent(ix *secondaryIndex) bool { return slices.Contains(x.of(ix.Bucket), ix) }

func (x *Indexes) publish(byBucket map[string][]*secondaryIndex) {
	if len(byBucket) == 0 {
		x.byBucket.Store(nil)
		return
	}

	x.byBucket.Store(&byBucket)
	sleep.Wake(x.unbuilt)
}

// load restores the indexes when the store is opened. If a header is unreadable, load deletes all
// indexes, and the next call of Configure starts to build them again.
func (x *Indexes) load() error {
	indexes := map[string][]*secondaryIndex{}
	start, end := keys.EntryRange(keys.HeadersID)

	err := x.engine.visitRange(start, end, func(key, value []byte) error {
		value, isMarked := bytes.CutPrefix(value, []byte(headerMark))
		h := indexHeader{IsLegacy: !isMarked}
		if err := json.Unmarshal(value, &h); err != nil || len(key) != len(start)+4 {
			return fmt.Errorf("%w: malformed index header %x", ErrCorrupt, key)
		}

		x.lastID = binary.BigEndian.Uint32(key[len(start):])
		ix, err := newSecondaryIndex(x.lastID, h)
		indexes[ix.Bucket] = append(indexes[ix.Bucket], ix)
		return err
	})
	if err == nil {
		x.publish(indexes)
		return nil
	}

	x.engine.log.Error("failed to read the definitions of the indexes; rebuilding the indexes", "err", err)
	b := x.engine.db.NewBatch()
	_ = b.DeleteRange(allEntries.start, allEntries.end, nil) // can fail only for an indexed batch
	x.engine.applyNoSync(b)
	return nil
}

// allEntries is the key range of the headers and entries of all indexes.
var allEntries = gap{[]byte{keys.KindEntry}, []byte{keys.KindEntry + 1}}

// declaredIndexes holds what determines the indexes of a bucket.
type declaredIndexes struct {
	set      index.Set
	table    string
	mode     datatype.Mode
	isLegacy bool
}

// Configure adds and drops indexes, so that the store matches the registry. Every write that
// begins afterwards maintains them. A new index is not ready until [Indexes.Build] has read its
// bucket, and in a bucket with a quota it first needs [Indexes.Admit]. A crash may undo the change,
// along with all later writes. Calls must not overlap.
func (x *Indexes) Configure(g bucket.Registry) {
	if !x.engine.gate.enter() {
		return
	}
	defer x.engine.gate.leave()

	var obsolete []*secondaryIndex
	var added []indexHeader
	declared := make(map[string]declaredIndexes, len(x.declared))

	for i := range g {
		props := &g[i].Properties
		if props.Indexes == "" && !props.IsTable() || !props.Mode.SupportsIndexes() {
			continue
		}

		stored, d := g[i].StoredName(), declaredIndexes{props.Indexes, props.Table, props.Mode, x.prefersLegacy.Load()}
		if declared[stored] = d; d != x.declared[stored] {
			drop, add := x.compare(stored, d, props.MaxBytes > 0)
			obsolete, added = append(obsolete, drop...), append(added, add...)
		}
	}

	for stored, indexes := range x.all() {
		if _, isDeclared := declared[stored]; !isDeclared {
			obsolete = append(obsolete, indexes...)
		}
	}

	if x.declared = declared; len(obsolete)+len(added) > 0 {
		defer x.store.stripes.lockAll()()
		x.replace(obsolete, added)
	}
}

// compare returns the changes that give a bucket the declared indexes. An index in the other layout
// stays until [Indexes.Retire].
func (x *Indexes) compare(
	stored string, d declaredIndexes, hasQuota bool,
) (obsolete []*secondaryIndex, added []indexHeader) {
	obsolete = slices.Clone(x.of(stored))
	byName := bucket.Properties{Mode: d.mode, Indexes: d.set, Table: d.table}.ActiveIndexes()

	for _, name := range slices.Sorted(maps.Keys(byName)) {
		c := index.NewConfig(stored, d.mode, index.Layout{Fields: byName[name], IsLegacy: d.isLegacy})
		other := x.find(c.Other())
		isPlanned := hasQuota && (other == nil || other.isPlanned())

		obsolete = slices.DeleteFunc(obsolete, func(ix *secondaryIndex) bool {
			return ix.Config == c || ix == other && ix.isReady()
		})
		if x.find(c) == nil {
			added = append(added, newBuild(c, isPlanned))
		}
	}
	return obsolete, added
}

func newBuild(c index.Config, isPlanned bool) indexHeader {
	return indexHeader{c, buildProgress{Next: keys.AppendPrefix(nil, keys.KindData, 0), IsPlanned: isPlanned}}
}

// rebuild discards the entries of the buckets for which isAffected returns true, and starts to
// build them again. It is for changes of rows whose old objects are unknown, and must precede such
// a change. The caller must hold all stripe locks.
func (x *Indexes) rebuild(isAffected func(bucket string) bool) {
	affected := x.list(func(ix *secondaryIndex) bool { return !ix.isPlanned() && isAffected(ix.Bucket) })

	var added []indexHeader
	for _, ix := range affected {
		x.engine.log.Warn("rebuilding an index", "bucket", ix.Bucket, "fields", ix.Fields)
		added = append(added, newBuild(ix.Config, false))
	}

	if len(affected) > 0 {
		x.replace(affected, added)
	}
}

// replace deletes the indexes with the configurations of the obsolete ones, and then creates those
// of the added ones that do not exist. The caller must hold all stripe locks.
func (x *Indexes) replace(obsolete []*secondaryIndex, added []indexHeader) {
	b := x.engine.db.NewBatch() // The operations on it can fail only for an indexed batch.
	byBucket := map[string][]*secondaryIndex{}
	maps.Copy(byBucket, x.all())

	for _, old := range obsolete {
		ix := x.find(old.Config) // A rebuild may have replaced old before the caller took the locks.
		if ix == nil {
			continue
		}

		start, end := keys.EntryRange(ix.id)
		_ = b.DeleteRange(start, end, nil)
		_ = b.Delete(keys.IndexHeader(ix.id), nil)
		x.store.garbage.add(entryGarbage+ix.id, x.diskBytes(start, end))

		rest := slices.DeleteFunc(slices.Clone(byBucket[ix.Bucket]), func(o *secondaryIndex) bool { return o == ix })
		if byBucket[ix.Bucket] = rest; len(rest) == 0 {
			delete(byBucket, ix.Bucket)
		}
	}

	for _, h := range added {
		exists := slices.ContainsFunc(byBucket[h.Bucket], func(o *secondaryIndex) bool { return o.Config == h.Config })
		if ix, err := newSecondaryIndex(x.lastID+1, h); err == nil && !exists {
			header := ix.header(h.buildProgress)
			_ = b.Set(header.key, header.value, nil)
			byBucket[h.Bucket] = append(slices.Clip(byBucket[h.Bucket]), ix)
			x.lastID++
		}
	}

	// Publish first. A scan whose snapshot lacks the entries then finds that its index is gone.
	x.publish(byBucket)
	x.engine.applyNoSync(b)
}

// diskBytes estimates the space that a key range takes in sstables. It returns 0 after damage.
func (x *Indexes) diskBytes(start, end []byte) int64 {
	size, _ := x.engine.db.EstimateDiskUsage(start, end)
	return int64(size)
}

// headers returns the header rows of all indexes. The caller must hold all stripe locks.
func (x *Indexes) headers() (rows []keyValue) {
	for _, ix := range x.list(anyIndex) {
		rows = append(rows, ix.header(*ix.progress.Load()))
	}
	return rows
}

// partitionDropped rebuilds the indexes that still have entries of the partition. See
// [Store.DropIndexedRows].
func (x *Indexes) partitionDropped(_ *pebble.Batch, partition uint32) {
	x.rebuild(func(bucket string) bool {
		dataKeys, err := x.engine.readFirstKeys(keys.BucketRange(keys.KindData, partition, bucket))
		return len(dataKeys) > 0 || err != nil
	})
}

func (x *Indexes) repairing(r *rebuild) { x.rebuild(r.hasDamagedEntries) }

func (x *Indexes) salvage(loss) ([]keyValue, error) { return x.headers(), nil }

// repaired resumes the builds, because a build fails for as long as it reads a damaged table.
func (x *Indexes) repaired() { sleep.Wake(x.unbuilt) }

func (x *Indexes) rowCommitted(*row)    {}
func (x *Indexes) revert(*pebble.Batch) {}
