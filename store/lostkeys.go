package store

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"github.com/cockroachdb/pebble/v2/batchrepr"

	"starling/store/object"
)

// lostKeysRecord is the name under which the lost keys are stored among the records of SaveMeta.
const lostKeysRecord = "store/lost-keys"

var errLostKey = fmt.Errorf("%w: the key may have been lost to disk damage, and no replica had a good copy", ErrCorrupt)

// lostKeys is what repairs could not recover. It is immutable, and nil if there is nothing.
type lostKeys struct {
	named map[object.Ref]bool
	// unnamed are the partitions that may have lost keys whose names are unknown.
	unnamed map[uint32]bool
}

// covers reports whether a key may have been lost. absent says that the key has no row.
func (l *lostKeys) covers(ref object.Ref, absent bool) bool {
	return l != nil && (l.named[ref] || absent && l.unnamed[ref.Partition])
}

// clone returns a copy that the caller may change.
func (l *lostKeys) clone() *lostKeys {
	c := &lostKeys{make(map[object.Ref]bool), make(map[uint32]bool)}
	if l != nil {
		maps.Copy(c.named, l.named)
		maps.Copy(c.unnamed, l.unnamed)
	}
	return c
}

func (l *lostKeys) list() (named []object.Ref, unnamed []uint32) {
	if l == nil {
		return nil, nil
	}
	return slices.SortedFunc(maps.Keys(l.named), func(a, b object.Ref) int {
		return cmp.Or(CompareRefs(a, b), cmp.Compare(a.Partition, b.Partition))
	}), slices.Sorted(maps.Keys(l.unnamed))
}

// encode returns length-prefixed data keys. A partition with unnamed keys is a data key without a name.
func (l *lostKeys) encode() (b []byte) {
	add := func(key []byte) { b = append(binary.AppendUvarint(b, uint64(len(key))), key...) }
	named, unnamed := l.list()
	for _, ref := range named {
		add(appendDataKey(nil, ref))
	}
	for _, p := range unnamed {
		add(appendPrefix(nil, kindData, p))
	}
	return b
}

func decodeLostKeys(b []byte) (*lostKeys, error) {
	if len(b) == 0 {
		return nil, nil
	}
	l := (*lostKeys)(nil).clone()
	for b = bytes.Clone(b); len(b) > 0; {
		var key []byte
		b, key, _ = batchrepr.DecodeStr(b)
		if len(key) == partitionBytes {
			l.unnamed[partitionOf(key)] = true
			continue
		}
		ref, err := parseDataKey(key)
		if err != nil {
			return nil, fmt.Errorf("list of lost keys: %w", err)
		}
		l.named[ref] = true
	}
	return l, nil
}

// LostKeys lists what [Store.Repair] could not recover: the keys that were lost or may have gone
// back to an older version, and the partitions that may have lost keys whose names are unknown.
// Until [Store.AcceptLostKeys], [Store.Get] returns [ErrCorrupt] for such a key if it has no row.
// A write or a merge gives it a row again.
func (s *Store) LostKeys() (named []object.Ref, unnamed []uint32) { return s.lostKeys.Load().list() }

// IsLost reports whether [Store.LostKeys] covers a key, even if it has a row again. The replica may
// have forgotten a promise for such a key, and must not vote on it.
func (s *Store) IsLost(ref object.Ref) bool {
	l := s.lostKeys.Load()
	if l == nil || l.named[ref] || !l.unnamed[ref.Partition] {
		return l.covers(ref, false)
	}
	_, err := s.Get(ref)
	return err != nil
}

// AcceptLostKeys durably empties the list of [Store.LostKeys]. It must not run during a [Store.Repair].
func (s *Store) AcceptLostKeys() error {
	if s.lostKeys.Load() == nil {
		return nil
	}
	err := s.SaveMeta(lostKeysRecord, nil)
	if err == nil {
		s.lostKeys.Store(nil)
	}
	return err
}
