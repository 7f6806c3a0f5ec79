package store

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/batchrepr"

	"starling/store/internal/base"
	"starling/store/internal/disk"
	"starling/store/internal/keys"
	"starling/store/object"
)

const (
	// lostKeysRecord is the name under which the lost keys are stored among the records of
	// Meta.Save. Rereadable keys have records of their own; see reread.go.
	lostKeysRecord = "store/lost-keys"
	// maxLostKeysBytes limits the size of the list of lost keys, which is kept in memory and
	// rewritten by every Meta.Save. It fits about 70,000 short keys. Further keys are only logged,
	// and their partitions are added to lostList.unnamed.
	maxLostKeysBytes = 2 << 20
	// beforeRepairPrefix is the name prefix of directories that hold sstables saved before a
	// repair.
	beforeRepairPrefix = "before-repair-"
	// rangeMark precedes the encoding of a range that is set aside. It is not a kind of row.
	rangeMark = "-"
	// sealMark precedes the encoding of a sealed partition. It is not a kind of row either.
	sealMark = "!"
)

var errLostKey = fmt.Errorf("%w: the key may have been lost to disk damage, and no replica had a good copy", ErrCorrupt)

// ErrSealed is the error for a read or write of a lost key in a sealed partition; see
// [LostKeys.IsSealed]. It wraps [ErrCorrupt].
var ErrSealed = fmt.Errorf(`%w; it is unavailable until an admin runs "starling cluster accept-loss"`, errLostKey)

// lostList lists the keys that repairs could not recover. It is immutable. A nil *lostList is an
// empty list.
type lostList struct {
	named map[object.Ref]bool
	// unnamed holds the partitions that may have lost keys whose names are unknown.
	unnamed map[uint32]bool
	// sealed holds the partitions for which [LostKeys.IsSealed] is true.
	sealed map[uint32]bool
	// setAside holds ranges of other rows that a read error hides; see setaside.go. Each range has
	// rows of one kind.
	setAside []gap
	// bytes is the approximate encoded size of named.
	bytes int
	// sorted holds the keys of named in order. Health reports read it every second.
	sorted func() []object.Ref
}

func newLostList() *lostList { return (*lostList)(nil).clone() }

func (l *lostList) isEmpty() bool {
	return l == nil || len(l.named)+len(l.unnamed)+len(l.setAside) == 0
}

// partitions returns the partitions that have lost keys, in ascending order.
func (l *lostList) partitions() []uint32 {
	if l == nil {
		return nil
	}

	all := maps.Clone(l.unnamed)
	for ref := range l.named {
		all[ref.Partition] = true
	}
	return slices.Sorted(maps.Keys(all))
}

// covers reports whether a key may have been lost. absent must be true if the key has no row.
func (l *lostList) covers(ref object.Ref, absent bool) bool {
	return l != nil && (l.named[ref] || absent && l.unnamed[ref.Partition])
}

// seals reports whether a key that has no row must stay without one.
func (l *lostList) seals(ref object.Ref) bool { return l.covers(ref, true) && l.sealed[ref.Partition] }

// clone returns a copy that the caller may change until it calls list or encode.
func (l *lostList) clone() *lostList {
	c := &lostList{named: map[object.Ref]bool{}, unnamed: map[uint32]bool{}, sealed: map[uint32]bool{}}
	c.sorted = sync.OnceValue(func() []object.Ref {
		return slices.SortedFunc(maps.Keys(c.named), func(a, b object.Ref) int {
			return cmp.Or(CompareRefs(a, b), cmp.Compare(a.Partition, b.Partition))
		})
	})

	if l != nil {
		c.bytes = l.bytes
		c.setAside = slices.Clone(l.setAside)
		maps.Copy(c.named, l.named)
		maps.Copy(c.unnamed, l.unnamed)
		maps.Copy(c.sealed, l.sealed)
	}
	return c
}

// add records a lost key whose remaining object is o, and reports whether its name was stored. If
// the list is full, add records only the partition of an absent key. The name of a key that still
// has a row is always stored, because a partition entry applies only to absent keys.
func (l *lostList) add(ref object.Ref, o object.Object) (named bool) {
	if !l.named[ref] && o.Absent() && l.bytes >= maxLostKeysBytes {
		l.unnamed[ref.Partition] = true
		return false
	}

	l.addName(ref)
	return true
}

// addName stores the name of a lost key, even if the list is full.
func (l *lostList) addName(ref object.Ref) {
	if !l.named[ref] {
		l.named[ref] = true
		l.bytes += 1 + len(keys.AppendData(nil, ref))
	}
}

func (l *lostList) list() (named []object.Ref, unnamed []uint32) {
	if l == nil {
		return nil, nil
	}
	return slices.Clone(l.sorted()), slices.Sorted(maps.Keys(l.unnamed))
}

// encode serializes the list as length-prefixed data keys. Each partition in l.unnamed is encoded
// as a data key with an empty name, and each range as rangeMark and its two bounds. A seal is
// encoded as sealMark and its partition, unless no lost key is left in that partition.
func (l *lostList) encode() (b []byte) {
	if l == nil {
		return nil
	}

	add := func(key []byte) { b = append(binary.AppendUvarint(b, uint64(len(key))), key...) }
	named, unnamed := l.list()
	for _, ref := range named {
		add(keys.AppendData(nil, ref))
	}

	for _, p := range unnamed {
		add(keys.AppendPrefix(nil, keys.KindData, p))
	}

	for _, p := range l.partitions() {
		if l.sealed[p] {
			add(keys.AppendPrefix([]byte(sealMark), keys.KindData, p))
		}
	}

	for _, g := range l.setAside {
		add([]byte(rangeMark))
		add(g.start)
		add(g.end)
	}
	return b
}

func decodeLostList(b []byte) (*lostList, error) {
	if len(b) == 0 {
		return nil, nil
	}

	l := newLostList()
	for b = bytes.Clone(b); len(b) > 0; {
		var key []byte
		b, key, _ = batchrepr.DecodeStr(b)
		if string(key) == rangeMark {
			var g gap
			b, g.start, _ = batchrepr.DecodeStr(b)
			b, g.end, _ = batchrepr.DecodeStr(b)
			if len(g.start) == 0 || len(g.end) == 0 {
				return nil, fmt.Errorf("%w: the list of lost keys has an incomplete range", ErrCorrupt)
			}

			l.setAside = append(l.setAside, g)
			continue
		}

		if prefix, ok := bytes.CutPrefix(key, []byte(sealMark)); ok && len(prefix) == keys.PartitionBytes {
			l.sealed[keys.PartitionOf(prefix)] = true
			continue
		}

		if len(key) == keys.PartitionBytes {
			l.unnamed[keys.PartitionOf(key)] = true
			continue
		}

		ref, err := keys.ParseData(key)
		if err != nil {
			return nil, fmt.Errorf("decoding the list of lost keys: %w", err)
		}
		l.addName(ref)
	}

	return l, nil
}

// LostKeys durably lists the keys that repairs could not recover, and the rows that they set aside
// after read errors. It also keeps the files that may still hold that data. Its queries take no
// lock, and are safe for concurrent use.
type LostKeys struct {
	engine *engine
	dir    *disk.Dir
	meta   *Meta
	get    func(object.Ref) (object.Object, error) // Store.Get

	// The lists are derived from records of meta, and are replaced under meta.mu.
	all           atomic.Pointer[lostList]
	rereadable    atomic.Pointer[lostList] // see reread.go
	inCheckpoints atomic.Pointer[lostList] // rereadable, without the files of unreadable.go
}

// publish computes the lists of lost and of rereadable keys from their records. The caller
// must hold Meta.mu, unless the store is being opened.
func (lk *LostKeys) publish() error {
	var files, checkpoints []byte
	for name, record := range lk.meta.records {
		if strings.HasPrefix(name, rereadRecordPrefix+disk.UnreadablePrefix) {
			files = append(files, record...)
		} else if strings.HasPrefix(name, rereadRecordPrefix) {
			checkpoints = append(checkpoints, record...)
		}
	}

	inCheckpoints, err1 := decodeLostList(checkpoints)
	rereadable, err2 := decodeLostList(slices.Concat(files, checkpoints))
	lost, err3 := decodeLostList(slices.Concat(files, checkpoints, lk.meta.records[lostKeysRecord]))
	if err := errors.Join(err1, err2, err3); err != nil {
		return err
	}

	lk.inCheckpoints.Store(inCheckpoints)
	lk.rereadable.Store(rereadable)
	lk.all.Store(lost)
	return nil
}

// records returns the records that list lost keys, by name.
func (lk *LostKeys) records() map[string][]byte {
	lk.meta.mu.Lock()
	defer lk.meta.mu.Unlock()

	records := maps.Clone(lk.meta.records)
	maps.DeleteFunc(records, func(name string, record []byte) bool {
		return len(record) == 0 || !strings.HasPrefix(name, lostKeysRecord)
	})
	return records
}

// save durably replaces a record that lists lost keys.
func (lk *LostKeys) save(name string, encoded []byte) error {
	err := lk.meta.Save(name, encoded) // may change the record even if it fails

	lk.meta.mu.Lock()
	defer lk.meta.mu.Unlock()
	return errors.Join(err, lk.publish())
}

// List returns the keys that [Repairer.Repair] could not recover, which were lost or may have
// reverted to an older version. It also returns the partitions that may have lost keys whose names
// are unknown. Until [LostKeys.Accept] is called, [Store.Get] returns [ErrCorrupt] for any
// such key that has no row. A merge creates the row again. So does a put, unless
// [Repairer.RereadLostKeys] might still recover the key. See [LostKeys.IsSealed] for an exception.
func (lk *LostKeys) List() (named []object.Ref, unnamed []uint32) { return lk.all.Load().list() }

// IsSealed reports whether a partition has lost keys that no other replica could read either. Until
// [LostKeys.Accept] is called, a write that would create the row of a lost key in that partition
// fails with [ErrSealed], unless [Write.FromOwner] is set.
//
// Any such row would hide the loss from readers. For example, an edit would turn a lost cart into a
// cart with one item, and a hint could bring back a value that the lost write had superseded.
func (lk *LostKeys) IsSealed(partition uint32) bool {
	l := lk.all.Load()
	return l != nil && l.sealed[partition]
}

// Add durably adds entries to [LostKeys.List], and seals the given partitions. It is used when this
// store has copied a partition from a replica that had lost keys. It must not run concurrently with
// [Repairer.Repair] or [LostKeys.Accept].
func (lk *LostKeys) Add(named []object.Ref, unnamed []uint32, sealed ...uint32) error {
	lost, err := decodeLostList(lk.records()[lostKeysRecord])
	if err != nil {
		return err
	}

	lost = lost.clone()
	for _, ref := range named {
		o, err := lk.get(ref)
		if ignoreCorrupt(err) != nil {
			return err
		}
		lost.add(ref, o)
	}

	for _, p := range unnamed {
		lost.unnamed[p] = true
	}

	for _, p := range sealed {
		lost.sealed[p] = true
	}

	encoded := lost.encode()
	if len(encoded) == 0 {
		return nil
	}
	return lk.save(lostKeysRecord, encoded)
}

// Has reports whether [LostKeys.List] covers a key, even if the key has been written since. The
// replica may have lost a Paxos promise for such a key, so it must not vote on it.
func (lk *LostKeys) Has(ref object.Ref) bool {
	l := lk.all.Load()
	if l == nil || l.named[ref] || !l.unnamed[ref.Partition] {
		return l.covers(ref, false)
	}
	_, err := lk.get(ref)
	return err != nil
}

// MayLackWrite reports whether this replica may have lost a write to a key. Unlike [LostKeys.Has],
// it is also true for a key that has been written since its name was lost, because the new write
// need not supersede the lost one.
func (lk *LostKeys) MayLackWrite(ref object.Ref) bool { return lk.all.Load().covers(ref, true) }

// preserveTables saves the tables that overlap the gaps before a repair discards keys. A single bad
// block can hide intact rows, in its own table and in the levels below it. The result is a Pebble
// checkpoint, whose tables are hard links.
func (r *rebuild) preserveTables() error {
	s := r.s
	if len(r.loss.gaps)+len(r.added.setAside) == 0 {
		return nil
	}

	// A lost key may lie outside the gaps, where the checkpoint could otherwise lack its newest
	// row.
	ranges := slices.Concat(r.loss.gaps, r.added.setAside)
	for _, p := range r.added.partitions() {
		ranges = append(ranges, partitionRows(keys.KindData, p))
	}

	dir, err := s.lost.createCheckpoint(ranges)
	if r.loss.hasReadErrors || s.dir.Errors().FailedReads() > 0 {
		r.record = rereadRecordPrefix + dir
	}
	return err
}

// createCheckpoint saves the tables that overlap the ranges in a new directory. The caller must
// hold Meta.mu.
func (lk *LostKeys) createCheckpoint(ranges []gap) (dir string, err error) {
	var spans []pebble.CheckpointSpan
	for _, g := range ranges {
		spans = append(spans, pebble.CheckpointSpan{Start: g.start, End: g.end})
	}

	dir, err = lk.unusedCheckpointName()
	if err == nil {
		err = lk.engine.db.Checkpoint(lk.dir.Path(dir), pebble.WithRestrictToSpans(spans), pebble.WithFlushedWAL())
	}
	if err != nil {
		return "", base.Wrap("keeping the damaged tables", err)
	}

	lk.engine.log.Warn("a repair could not recover all data; the damaged tables are kept until the loss is accepted",
		"dir", lk.dir.Path(dir))
	return dir, nil
}

// extend adds entries to a record, and adds the record to the batch. It publishes the
// entries at once, so that readers never mistake a lost key for an absent key. The caller must hold
// Meta.mu.
func (lk *LostKeys) extend(b *pebble.Batch, name string, added *lostList) error {
	lost, err := decodeLostList(slices.Concat(lk.meta.records[name], added.encode()))
	if err != nil {
		return err
	}

	lk.meta.records[name] = lost.encode()
	return errors.Join(lk.publish(), b.Set(keys.Meta(keys.ScopeUser, name), lk.meta.records[name], nil))
}

// unusedCheckpointName returns a name for the directory of a new checkpoint. The caller must hold
// Meta.mu.
func (lk *LostKeys) unusedCheckpointName() (string, error) {
	names, err := lk.engine.opts.FS.List(lk.engine.opts.Dir)
	for n := 1; ; n++ {
		name := fmt.Sprintf("%s%06d", beforeRepairPrefix, n)
		if !slices.Contains(names, name) && len(lk.meta.records[rereadRecordPrefix+name]) == 0 {
			return name, err
		}
	}
}

// Accept durably empties the list of [LostKeys.List], and deletes the damaged files that
// were kept, with the rows that were set aside. It must not run during a [Repairer.Repair].
func (lk *LostKeys) Accept() error {
	if lk.all.Load() == nil {
		return nil
	}

	for _, name := range slices.Sorted(maps.Keys(lk.records())) {
		if err := lk.save(name, nil); err != nil {
			return err
		}
	}

	names, err := lk.engine.opts.FS.List(lk.engine.opts.Dir)
	for _, name := range names {
		if strings.HasPrefix(name, beforeRepairPrefix) || strings.HasPrefix(name, disk.UnreadablePrefix) {
			err = errors.Join(err, lk.engine.opts.FS.RemoveAll(lk.dir.Path(name)))
		}
	}

	if err != nil {
		lk.engine.log.Warn("failed to delete the damaged files that were kept", "err", err)
	}
	return nil
}

// hidesKeysOf reports whether a bucket may lack a lost key in one of the sorted partitions.
func (lk *LostKeys) hidesKeysOf(bucket string, partitions []uint32) bool {
	lost := lk.all.Load()
	if lost == nil {
		return false
	}

	isMissing := func(ref object.Ref) bool {
		if _, isListed := slices.BinarySearch(partitions, ref.Partition); !isListed || ref.Bucket != bucket {
			return false
		}
		_, err := lk.get(ref)
		return err != nil
	}

	hasUnnamedKeys := func(p uint32) bool { return lost.unnamed[p] }
	return slices.ContainsFunc(partitions, hasUnnamedKeys) || slices.ContainsFunc(lost.sorted(), isMissing)
}
