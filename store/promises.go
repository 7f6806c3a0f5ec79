package store

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2"

	"starling/store/object"
)

// A register begins as a bare promise, which is a candidate for a purge, and gets its value a
// moment later. To list it and strike it off again would take four rows, and start purges that
// come to nothing. So it is only noted in a slot: in memory, and in one row that is overwritten
// by the slot's next use. A promise that stays is listed later, also after a crash.

// promiseSlots is how many promises may be unlisted at a time. Others are listed at once.
const promiseSlots = 256

// unlisted are the keys whose data row is a bare promise that has no candidate row and is not
// counted. An entry is made and removed under its key's lock.
type unlisted struct {
	mu    sync.Mutex
	slots map[object.Ref]byte
	taken [promiseSlots]bool
}

func barePromise(o object.Object) bool { return len(o.Siblings) == 0 && o.IsRegister() }

// add gives a key the first free slot, since the engine is quickest to write where it wrote last.
func (u *unlisted) add(ref object.Ref) (slot byte, ok bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	i := slices.Index(u.taken[:], false)
	if i >= 0 {
		u.slots[ref], u.taken[i] = byte(i), true
	}
	return byte(i), i >= 0
}

// has reports whether the object that a key holds is unlisted.
func (u *unlisted) has(ref object.Ref, held object.Object) bool {
	if !barePromise(held) {
		return false
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	_, ok := u.slots[ref]
	return ok
}

// remove frees a key's slot. The batch that makes it needless must be in the log already.
func (u *unlisted) remove(ref object.Ref) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if slot, ok := u.slots[ref]; ok {
		delete(u.slots, ref)
		u.taken[slot] = false
	}
}

func (u *unlisted) keys() []object.Ref {
	u.mu.Lock()
	defer u.mu.Unlock()
	return slices.SortedFunc(maps.Keys(u.slots), func(a, b object.Ref) int { return int(u.slots[a]) - int(u.slots[b]) })
}

// notePromise adds to the batch what leaves a row's new object unlisted, if it may be.
func (s *Store) notePromise(b *pebble.Batch, r *row, next object.Object) bool {
	if r.old.size > 0 || !barePromise(next) {
		return false
	}
	slot, ok := s.unlisted.add(r.ref)
	if ok {
		_ = b.Set([]byte{kindPromise, slot}, r.key, nil) // fails for indexed batches alone
	}
	return ok
}

// listPromises makes candidates of the unlisted promises.
func (s *Store) listPromises() error {
	var failed error
	for _, ref := range s.unlisted.keys() {
		if err := s.mayDelete(); err != nil {
			return err
		}
		r, err := s.lock(ref)
		if err != nil {
			failed = err
			continue
		}
		if r.unlisted {
			b := s.db.NewBatch()
			countStanding(b, r, standingOf(r.old.Object))
			s.applyLazily(b)
			s.unlisted.remove(ref)
		}
		s.release(r)
	}
	return failed
}

// loadPromises finds the promises that the last boot has left unlisted. Damage is passed
// over: it is for others to find, and at worst such a promise is never purged.
func (s *Store) loadPromises() error {
	err := s.visitRange([]byte{kindPromise}, []byte{kindPromise + 1}, func(key, dataKey []byte) error {
		ref, err := parseDataKey(dataKey)
		if err != nil || len(key) != 2 {
			return fmt.Errorf("%w: slot %x of a promise", ErrCorrupt, key)
		}
		left, err := s.isUnlisted(dataKey)
		if _, known := s.unlisted.slots[ref]; left && !known {
			s.unlisted.slots[ref], s.unlisted.taken[key[1]] = key[1], true
		}
		return unlessCorrupt(err)
	})
	return unlessCorrupt(wrap("reading the slots of promises", err))
}

// isUnlisted asks the engine whether a data row is a bare promise without a candidate row.
func (s *Store) isUnlisted(dataKey []byte) (bool, error) {
	o, _, err := s.read(dataKey)
	if err != nil || !barePromise(o) {
		return false, err
	}
	_, closer, err := s.db.Get(append([]byte{kindCandidate}, dataKey[1:]...))
	if err == nil {
		return false, closer.Close()
	}
	if errors.Is(err, pebble.ErrNotFound) {
		return true, nil
	}
	return false, wrap("reading a candidate", err)
}

func unlessCorrupt(err error) error {
	if errors.Is(err, ErrCorrupt) {
		return nil
	}
	return err
}
