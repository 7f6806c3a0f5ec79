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

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/batchrepr"

	"starling/store/object"
)

const (
	// lostKeysRecord is the name under which the lost keys are stored among the records of
	// SaveMeta. Rereadable keys have records of their own; see reread.go.
	lostKeysRecord = "store/lost-keys"
	// maxLostKeysBytes limits the size of the list of lost keys, which is kept in memory and
	// rewritten by every SaveMeta. It fits about 70,000 short keys. Further keys are only logged,
	// and their partitions are added to lostKeys.unnamed.
	maxLostKeysBytes = 2 << 20
	// beforeRepairPrefix is the name prefix of directories that hold sstables saved before a
	// repair.
	beforeRepairPrefix = "before-repair-"
	// rangeMark precedes the encoding of a range that is set aside. It is not a kind of row.
	rangeMark = "-"
)

var errLostKey = fmt.Errorf("%w: the key may have been lost to disk damage, and no replica had a good copy", ErrCorrupt)

// lostKeys lists the keys that repairs could not recover. It is immutable. A nil *lostKeys is an
// empty list.
type lostKeys struct {
	named map[object.Ref]bool
	// unnamed holds the partitions that may have lost keys whose names are unknown.
	unnamed map[uint32]bool
	// setAside holds ranges of other rows that a read error hides; see setaside.go. Each range has
	// rows of one kind.
	setAside []gap
	// bytes is the approximate encoded size of named.
	bytes int
	// sorted holds the keys of named in order. Health reports read it every second.
	sorted func() []object.Ref
}

func newLostKeys() *lostKeys { return (*lostKeys)(nil).clone() }

func (l *lostKeys) isEmpty() bool {
	return l == nil || len(l.named)+len(l.unnamed)+len(l.setAside) == 0
}

// partitions returns the partitions that have lost keys, in ascending order.
func (l *lostKeys) partitions() []uint32 {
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
func (l *lostKeys) covers(ref object.Ref, absent bool) bool {
	return l != nil && (l.named[ref] || absent && l.unnamed[ref.Partition])
}

// clone returns a copy that the caller may change until it calls list or encode.
func (l *lostKeys) clone() *lostKeys {
	c := &lostKeys{named: make(map[object.Ref]bool), unnamed: make(map[uint32]bool)}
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
	}
	return c
}

// add records a lost key, and reports whether its name was stored. If the list is full, add records
// only the partition of an absent key. The name of a key that still has a row is always stored,
// because a partition entry applies only to absent keys.
func (l *lostKeys) add(ref object.Ref, absent bool) (named bool) {
	switch {
	case l.named[ref]:
	case absent && l.bytes >= maxLostKeysBytes:
		l.unnamed[ref.Partition] = true
		return false
	default:
		l.named[ref] = true
		l.bytes += 1 + len(appendDataKey(nil, ref))
	}

	return true
}

func (l *lostKeys) list() (named []object.Ref, unnamed []uint32) {
	if l == nil {
		return nil, nil
	}
	return slices.Clone(l.sorted()), slices.Sorted(maps.Keys(l.unnamed))
}

// encode serializes the list as length-prefixed data keys. Each partition in l.unnamed is encoded
// as a data key with an empty name, and each range as rangeMark and its two bounds.
func (l *lostKeys) encode() (b []byte) {
	if l == nil {
		return nil
	}

	add := func(key []byte) { b = append(binary.AppendUvarint(b, uint64(len(key))), key...) }
	named, unnamed := l.list()
	for _, ref := range named {
		add(appendDataKey(nil, ref))
	}

	for _, p := range unnamed {
		add(appendPrefix(nil, kindData, p))
	}

	for _, g := range l.setAside {
		add([]byte(rangeMark))
		add(g.start)
		add(g.end)
	}
	return b
}

func decodeLostKeys(b []byte) (*lostKeys, error) {
	if len(b) == 0 {
		return nil, nil
	}

	l := newLostKeys()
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

		if len(key) == partitionBytes {
			l.unnamed[partitionOf(key)] = true
			continue
		}

		ref, err := parseDataKey(key)
		if err != nil {
			return nil, fmt.Errorf("decoding the list of lost keys: %w", err)
		}
		l.add(ref, false)
	}

	return l, nil
}

// publishLostKeys computes the lists of lost and of rereadable keys from their records. The caller
// must hold metaMu, unless the store is being opened.
func (s *Store) publishLostKeys() error {
	var files, checkpoints []byte
	for name, record := range s.records {
		if strings.HasPrefix(name, rereadRecordPrefix+unreadablePrefix) {
			files = append(files, record...)
		} else if strings.HasPrefix(name, rereadRecordPrefix) {
			checkpoints = append(checkpoints, record...)
		}
	}

	inCheckpoints, err1 := decodeLostKeys(checkpoints)
	rereadable, err2 := decodeLostKeys(slices.Concat(files, checkpoints))
	lost, err3 := decodeLostKeys(slices.Concat(files, checkpoints, s.records[lostKeysRecord]))
	if err := errors.Join(err1, err2, err3); err != nil {
		return err
	}

	s.inCheckpoints.Store(inCheckpoints)
	s.rereadable.Store(rereadable)
	s.lostKeys.Store(lost)
	return nil
}

// lostKeyRecords returns the records that list lost keys, by name.
func (s *Store) lostKeyRecords() map[string][]byte {
	s.metaMu.Lock()
	defer s.metaMu.Unlock()

	records := maps.Clone(s.records)
	maps.DeleteFunc(records, func(name string, record []byte) bool {
		return len(record) == 0 || !strings.HasPrefix(name, lostKeysRecord)
	})
	return records
}

// saveLostKeys durably replaces a record that lists lost keys.
func (s *Store) saveLostKeys(name string, encoded []byte) error {
	err := s.SaveMeta(name, encoded) // may change the record even if it fails

	s.metaMu.Lock()
	defer s.metaMu.Unlock()
	return errors.Join(err, s.publishLostKeys())
}

// LostKeys returns the keys that [Store.Repair] could not recover, which were lost or may have
// reverted to an older version. It also returns the partitions that may have lost keys whose names
// are unknown. Until [Store.AcceptLostKeys] is called, [Store.Get] returns [ErrCorrupt] for any
// such key that has no row. A merge creates the row again. So does a put, unless
// [Store.RereadLostKeys] might still recover the key.
func (s *Store) LostKeys() (named []object.Ref, unnamed []uint32) { return s.lostKeys.Load().list() }

// AddLostKeys durably adds entries to [Store.LostKeys]. It is used when this store has copied a
// partition from a replica that had lost keys. It must not run concurrently with [Store.Repair] or
// [Store.AcceptLostKeys].
func (s *Store) AddLostKeys(named []object.Ref, unnamed []uint32) error {
	lost, err := decodeLostKeys(s.lostKeyRecords()[lostKeysRecord])
	if err != nil {
		return err
	}

	lost = lost.clone()
	for _, ref := range named {
		o, err := s.Get(ref)
		if ignoreCorrupt(err) != nil {
			return err
		}
		lost.add(ref, o.Absent())
	}

	for _, p := range unnamed {
		lost.unnamed[p] = true
	}

	encoded := lost.encode()
	if len(encoded) == 0 {
		return nil
	}
	return s.saveLostKeys(lostKeysRecord, encoded)
}

// IsLost reports whether [Store.LostKeys] covers a key, even if the key has been written since. The
// replica may have lost a Paxos promise for such a key, so it must not vote on it.
func (s *Store) IsLost(ref object.Ref) bool {
	l := s.lostKeys.Load()
	if l == nil || l.named[ref] || !l.unnamed[ref.Partition] {
		return l.covers(ref, false)
	}
	_, err := s.Get(ref)
	return err != nil
}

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
		ranges = append(ranges, partitionRows(kindData, p))
	}

	dir, err := s.createCheckpoint(ranges)
	if r.loss.hasReadErrors || s.diskErrors.reads.Load() > 0 {
		r.record = rereadRecordPrefix + dir
	}
	return err
}

// createCheckpoint saves the tables that overlap the ranges in a new directory. The caller must
// hold metaMu.
func (s *Store) createCheckpoint(ranges []gap) (dir string, err error) {
	var spans []pebble.CheckpointSpan
	for _, g := range ranges {
		spans = append(spans, pebble.CheckpointSpan{Start: g.start, End: g.end})
	}

	dir, err = s.unusedCheckpointName()
	if err == nil {
		err = s.db.Checkpoint(s.path(dir), pebble.WithRestrictToSpans(spans), pebble.WithFlushedWAL())
	}
	if err != nil {
		return "", wrap("keeping the damaged tables", err)
	}

	s.log.Warn("a repair could not recover all data; the damaged tables are kept until the loss is accepted",
		"dir", s.path(dir))
	return dir, nil
}

// extendLostKeys adds entries to a record, and adds the record to the batch. It publishes the
// entries at once, so that readers never mistake a lost key for an absent key. The caller must hold
// metaMu.
func (s *Store) extendLostKeys(b *pebble.Batch, name string, added *lostKeys) error {
	lost, err := decodeLostKeys(slices.Concat(s.records[name], added.encode()))
	if err != nil {
		return err
	}

	s.records[name] = lost.encode()
	return errors.Join(s.publishLostKeys(), b.Set(metaKey(scopeUser, name), s.records[name], nil))
}

// unusedCheckpointName returns a name for the directory of a new checkpoint. The caller must hold
// metaMu.
func (s *Store) unusedCheckpointName() (string, error) {
	names, err := s.opts.FS.List(s.opts.Dir)
	for n := 1; ; n++ {
		name := numberedName(beforeRepairPrefix, n)
		if !slices.Contains(names, name) && len(s.records[rereadRecordPrefix+name]) == 0 {
			return name, err
		}
	}
}

// AcceptLostKeys durably empties the list of [Store.LostKeys], and deletes the damaged files that
// were kept, with the rows that were set aside. It must not run during a [Store.Repair].
func (s *Store) AcceptLostKeys() error {
	if s.lostKeys.Load() == nil {
		return nil
	}

	for _, name := range slices.Sorted(maps.Keys(s.lostKeyRecords())) {
		if err := s.saveLostKeys(name, nil); err != nil {
			return err
		}
	}

	names, err := s.opts.FS.List(s.opts.Dir)
	for _, name := range names {
		if strings.HasPrefix(name, beforeRepairPrefix) || strings.HasPrefix(name, unreadablePrefix) {
			err = errors.Join(err, s.opts.FS.RemoveAll(s.path(name)))
		}
	}

	if err != nil {
		s.log.Warn("failed to delete the damaged files that were kept", "err", err)
	}
	return nil
}
