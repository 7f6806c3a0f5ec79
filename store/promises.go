package store

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"starling/store/object"
)

// A register begins as a bare promise, which is a candidate for a purge, and gets its value a
// moment later. To list it and strike it off again would take four rows, and start purges that
// come to nothing. So it is only noted in a slot: in memory, and in one row that is overwritten
// by the slot's next use. A promise that stays is listed later, also after a crash.

const (
	// promiseSlots is how many promises may be unlisted at a time. Others are listed at once.
	promiseSlots = 256
	// listEvery is how often they are listed.
	listEvery = 10 * time.Second
)

// unlisted are keys whose data row is a bare promise that has no candidate row and is not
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

func (u *unlisted) has(ref object.Ref) bool {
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

// listPromisesEvery lists them until ctx ends.
func (s *Store) listPromisesEvery(ctx context.Context) {
	tick := time.NewTicker(listEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if s.gate.enter() {
			s.listPromises()
			s.gate.leave()
		}
	}
}

// listPromises makes candidates of the unlisted promises, unless the disk is too full for that.
func (s *Store) listPromises() {
	for _, ref := range s.unlisted.keys() {
		if s.mayDelete() == nil {
			s.listPromise(ref)
		}
	}
}

func (s *Store) listPromise(ref object.Ref) {
	r := row{ref: ref, key: appendDataKey(nil, ref)}
	stripe := &s.stripes[nameHash(r.key)%stripeCount]
	stripe.mu.Lock()
	defer stripe.mu.Unlock()
	if s.unlisted.has(ref) {
		b := s.db.NewBatch()
		countStanding(b, &r, standing{tombstones: true, deleteMS: always, pruneMS: never})
		s.applyLazily(b)
		s.unlisted.remove(ref)
	}
}

// loadPromises finds the promises that a crash has left unlisted. Damage is passed over:
// it is for others to find, and at worst such a promise is never purged.
func (s *Store) loadPromises() error {
	err := s.visitRange([]byte{kindPromise}, []byte{kindPromise + 1}, func(key, dataKey []byte) (err error) {
		r := row{key: dataKey}
		if r.ref, err = parseDataKey(dataKey); err != nil || len(key) != 2 {
			return fmt.Errorf("%w: slot %x of a promise", ErrCorrupt, key)
		}
		if r.old.Object, _, err = s.read(dataKey); err == nil {
			r.unlisted, err = s.isUnlisted(&r)
		}
		if r.unlisted && !s.unlisted.has(r.ref) {
			s.unlisted.slots[r.ref], s.unlisted.taken[key[1]] = key[1], true
		}
		return unlessCorrupt(err)
	})
	return unlessCorrupt(wrap("reading the slots of promises", err))
}

// isUnlisted reports whether a data row holds a bare promise without a candidate row. For
// one that has no slot the engine is asked, since the slot may have been lost to damage.
func (s *Store) isUnlisted(r *row) (bool, error) {
	if bare := barePromise(r.old.Object); !bare || s.unlisted.has(r.ref) {
		return bare, nil
	}
	_, closer, err := s.db.Get(append([]byte{kindCandidate}, r.key[1:]...))
	if err == nil {
		return false, closer.Close()
	}
	if errors.Is(err, pebble.ErrNotFound) {
		return true, nil
	}
	return false, s.failed("reading a candidate", r.ref.Partition, err)
}

func unlessCorrupt(err error) error {
	if errors.Is(err, ErrCorrupt) {
		return nil
	}
	return err
}
