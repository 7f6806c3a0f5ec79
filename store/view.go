package store

import (
	"bytes"
	"errors"
	"iter"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"starling/store/internal/base"
	"starling/store/internal/keys"
	"starling/store/merkle"
	"starling/store/object"
)

// A View reads many rows at a time, as a backup does, and fills no cache with them. It shows either
// the rows of a [Snapshot], or those that are current when a read begins.
type View struct {
	store    *Store
	snapshot *Snapshot // nil for the current rows
}

// Current returns the view of the current rows.
func (s *Store) Current() View { return View{store: s} }

// withIterator calls read with an iterator over all rows of the view.
func (v View) withIterator(read func(*pebble.Iterator) error) error {
	return v.withOptions(&pebble.IterOptions{KeyTypes: pebble.IterKeyTypePointsOnly}, read)
}

func (v View) withOptions(o *pebble.IterOptions, read func(*pebble.Iterator) error) error {
	e := v.store.engine
	if !e.gate.enter() {
		return ErrClosed
	}
	defer e.gate.leave()

	newIter := e.db.NewIter
	if v.snapshot != nil {
		newIter = v.snapshot.newIter
	}

	it, err := newIter(o)
	if err != nil {
		return err
	}
	err = read(it)
	return errors.Join(err, it.Close())
}

// Root is like [Store.Root].
func (v View) Root(partition uint32) (root merkle.Node, err error) {
	if v.snapshot == nil {
		return v.store.Root(partition)
	}
	if root, isKnown := v.snapshot.roots[partition]; isKnown {
		return root, nil
	}

	err = v.withOptions(keys.RangeOptions(keys.PartitionRange(keys.KindLeaf, partition)),
		func(it *pebble.Iterator) error {
			return visitRows(it, leafVisitor(func(_ int, l merkle.Node) { root = root.Plus(l) }))
		})
	return root, v.store.losses.partitionError("summing Merkle leaves", partition, err)
}

// Objects iterates over the objects of refs. It yields the zero object for an absent key. If refs
// is sorted, it is no more expensive than a scan. Iteration stops at the first error.
func (v View) Objects(refs []object.Ref) iter.Seq2[object.Object, error] {
	seek := v.store.seekUnlessExcluded
	if v.snapshot != nil { // The key filter describes the current rows.
		seek = seekObject
	}

	var key []byte
	return v.each(refs, func(it *pebble.Iterator, ref object.Ref) (object.Object, error) {
		key = keys.AppendData(key[:0], ref)
		o, err := seek(it, key)
		return o, v.store.losses.partitionError("reading objects", ref.Partition, err)
	})
}

// MergedHints is like [View.Objects], but yields the merge of each key's hints.
func (v View) MergedHints(refs []object.Ref) iter.Seq2[object.Object, error] {
	return v.each(refs, func(it *pebble.Iterator, ref object.Ref) (merged object.Object, _ error) {
		for _, target := range v.hintTargets() {
			o, err := seekObject(it, keys.AppendHint(nil, target, ref))
			if err != nil {
				return object.Object{}, base.Wrap("reading hints", err)
			}
			merged = object.Merge(merged, o)
		}
		return merged, nil
	})
}

// each iterates over the results of read for refs, up to the first error.
func (v View) each(
	refs []object.Ref, read func(*pebble.Iterator, object.Ref) (object.Object, error),
) iter.Seq2[object.Object, error] {
	return func(yield func(object.Object, error) bool) {
		wanted := true
		err := v.withIterator(func(it *pebble.Iterator) error {
			for i := 0; i < len(refs) && wanted; i++ {
				o, err := read(it, refs[i])
				if err != nil {
					return err
				}
				wanted = yield(o, nil)
			}
			return nil
		})
		if err != nil && wanted {
			yield(object.Object{}, err)
		}
	}
}

func (v View) hintTargets() [][keys.TargetBytes]byte {
	if v.snapshot != nil {
		return v.snapshot.targets
	}
	return v.store.hints.targets()
}

// HintPartitions returns the partitions that have a hint for any target, in ascending order. It
// reads each block at most once. Calling [Hints.HasPartition] for every partition would instead
// load the same large values again and again.
func (v View) HintPartitions() (partitions []uint32, err error) {
	for _, target := range v.hintTargets() {
		prefix := func(partition uint32) []byte { return keys.AppendHintPrefix(nil, target, partition) }

		err := v.withOptions(keys.RangeOptions(prefix(0), prefix(MaxPartitions)), func(it *pebble.Iterator) error {
			for next := uint32(0); it.SeekGE(prefix(next)); {
				_, ref, err := keys.ParseHint(it.Key())
				if err != nil {
					return err
				}
				partitions, next = append(partitions, ref.Partition), ref.Partition+1
			}
			return it.Error()
		})
		if err != nil {
			return nil, base.Wrap("reading hints", err)
		}
	}

	slices.Sort(partitions)
	return slices.Compact(partitions), nil
}

// HintedKeys returns up to limit keys of a partition that have a hint for one target. The hints are
// ordered by target and key, and the result follows the hint for the target from and the key after.
// It is empty if no hint follows.
func (v View) HintedKeys(
	partition uint32, from [16]byte, after object.Ref, limit int,
) (target [16]byte, refs []object.Ref, err error) {
	for _, target = range v.hintTargets() {
		start, end := keys.AppendHintPrefix(nil, target, partition), keys.AppendHintPrefix(nil, target, partition+1)
		if order := bytes.Compare(target[:], from[:]); order < 0 {
			continue
		} else if order == 0 {
			after.Partition = partition
			start = append(keys.AppendHint(nil, target, after), 0) // the immediate successor
		}

		err = v.withOptions(keys.RangeOptions(start, end), func(it *pebble.Iterator) error {
			for ok := it.First(); ok && len(refs) < limit; ok = it.Next() {
				_, ref, err := keys.ParseHint(it.Key())
				if err != nil {
					return err
				}
				refs = append(refs, ref)
			}
			return it.Error()
		})
		if err != nil || len(refs) > 0 {
			break
		}
	}

	return target, refs, base.Wrap("reading hints", err)
}
