package store

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"starling/store/index"
	"starling/store/internal/keys"
	"starling/store/object"
)

// This file keeps the entries of a key in step with its row.

// rowChanged updates the row's entries, and leaves alone those that do not change. The indexes of a
// recovered row are rebuilt instead.
func (x *Indexes) rowChanged(b *pebble.Batch, r *row, next object.Object) {
	indexes := x.of(r.ref.Bucket)
	if len(indexes) == 0 || r.cause == causeRecovery || hasSameValues(r.old.Object, next) {
		return
	}

	oldValues, newValues := index.ValuesOf(indexes[0].Mode, r.old.Object), index.ValuesOf(indexes[0].Mode, next)
	oldDeadMS, newDeadMS := r.old.DeadAtMS(), next.DeadAtMS()

	for _, ix := range indexes {
		if ix.isPlanned() {
			continue
		}

		before, after := ix.layout.Entries(r.ref.Key, oldValues), ix.layout.Entries(r.ref.Key, newValues)
		for _, e := range before {
			if _, isKept := slices.BinarySearchFunc(after, e, index.CompareEntries); !isKept {
				key := keys.AppendEntry(make([]byte, 0, 128), ix.id, e.Terms, r.ref.Key)
				_ = b.Delete(key, nil) // can fail only for an indexed batch
			}
		}

		hasNewExpiry := newDeadMS < oldDeadMS || ix.IsLegacy && newDeadMS != oldDeadMS
		for _, e := range after {
			i, exists := slices.BinarySearchFunc(before, e, index.CompareEntries)
			if !exists || before[i] != e || hasNewExpiry {
				ix.setEntry(b, r.ref, e, newDeadMS)
			}
		}

		if !newValues.HasDocuments() {
			x.store.garbage.add(entryGarbage+ix.id, index.Bytes(r.ref.Key, before))
		}
	}
}

// hasSameValues reports whether a and b differ at most in their vectors, as after a Paxos promise.
func hasSameValues(a, b object.Object) bool {
	return slices.EqualFunc(a.Siblings, b.Siblings, func(s, t object.Sibling) bool {
		return s.Dot == t.Dot && s.Tombstone == t.Tombstone
	})
}

// An entryValue is what an entry holds besides its terms and its key.
type entryValue struct {
	partition uint32
	// liveUntilMS is at most the [object.Object.DeadAtMS] of the key. A write that extends the
	// key's life leaves it as it is, so a scan must read the row of an entry whose time has passed.
	liveUntilMS int64
	links       []byte
}

// setEntry adds an entry to b. Its value has the partition in 2 bytes, then liveUntilMS in 8 bytes
// unless it is unlimited and there are no links, and then the links.
func (ix *secondaryIndex) setEntry(b *pebble.Batch, ref object.Ref, e index.Entry, liveUntilMS int64) {
	value := binary.BigEndian.AppendUint16(make([]byte, 0, 64), uint16(ref.Partition))
	if liveUntilMS != maxTimeMS || e.Links != "" {
		value = append(binary.BigEndian.AppendUint64(value, uint64(liveUntilMS)), e.Links...)
	}

	key := keys.AppendEntry(make([]byte, 0, 128), ix.id, e.Terms, ref.Key)
	_ = b.Set(key, value, nil) // can fail only for an indexed batch
}

func decodeEntryValue(b []byte) (entryValue, error) {
	switch {
	case len(b) == 2:
		return entryValue{uint32(binary.BigEndian.Uint16(b)), maxTimeMS, nil}, nil
	case len(b) >= 2+8:
		return entryValue{uint32(binary.BigEndian.Uint16(b)), int64(binary.BigEndian.Uint64(b[2:])), b[2+8:]}, nil
	}
	return entryValue{}, fmt.Errorf("%w: index entry has an invalid length of %d bytes", ErrCorrupt, len(b))
}

// inOneLayout returns the indexes of a bucket, each only once.
func (x *Indexes) inOneLayout(bucket string) []*secondaryIndex {
	return slices.DeleteFunc(slices.Clone(x.of(bucket)), func(ix *secondaryIndex) bool {
		return ix.IsLegacy && x.find(ix.Other()) != nil
	})
}

// EntryBytes returns the uncompressed size of the entries that o has in all indexes of its bucket.
// It does not access the disk.
func (x *Indexes) EntryBytes(ref object.Ref, o object.Object) (size int64) {
	indexes := slices.DeleteFunc(x.inOneLayout(ref.Bucket), (*secondaryIndex).isPlanned)
	if len(indexes) == 0 {
		return 0
	}

	values := index.ValuesOf(indexes[0].Mode, o)
	for _, ix := range indexes {
		size += index.Bytes(ref.Key, ix.layout.Entries(ref.Key, values))
	}
	return size
}

// CheckWrite returns an error that wraps [index.ErrTooManyEntries] if the entries of next exceed
// both [index.Layout.MaxBytes] and the entries of old. next is the value that a client's write
// would store, and old is the key's object before the write. CheckWrite does not access the disk,
// and may be called under a key's lock.
func (x *Indexes) CheckWrite(ref object.Ref, old object.Object, next object.Sibling) error {
	indexes := x.inOneLayout(ref.Bucket)
	if len(indexes) == 0 {
		return nil
	}

	bytesIn := func(l index.Layout, v index.Values) (size int64) {
		for _, ix := range indexes {
			l.Fields = ix.layout.Fields
			size += l.UnlimitedBytes(ref.Key, v)
		}
		return size
	}

	values := index.ValuesOf(indexes[0].Mode, object.Object{Siblings: []object.Sibling{next}})
	served, legacy := index.Layout{IsLegacy: x.hasLegacy(ref.Bucket)}, index.Layout{IsLegacy: true}

	// The legacy layout has no entries for a list of objects. What it has accepted stays writable.
	size := bytesIn(served, values)
	if size <= served.MaxBytes() || bytesIn(legacy, values) <= legacy.MaxBytes() ||
		size <= bytesIn(served, index.ValuesOf(indexes[0].Mode, old)) {
		return nil
	}
	return fmt.Errorf("%w: they would take %d bytes, but the limit is %d",
		index.ErrTooManyEntries, size, served.MaxBytes())
}

func (x *Indexes) hasLegacy(bucket string) bool {
	return slices.ContainsFunc(x.of(bucket), func(ix *secondaryIndex) bool { return ix.IsLegacy })
}
