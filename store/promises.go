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

	"starling/internal/sleep"
	"starling/store/internal/base"
	"starling/store/internal/keys"
	"starling/store/object"
)

// A new linearizable key initially holds only a Paxos promise, and receives its value shortly
// afterwards. A key with only a promise is a purge candidate, but adding a candidate row and then
// removing it would cost four row writes and trigger useless purges. Instead, the key is recorded
// in a promise slot, which consists of an in-memory entry and one row that is overwritten when the
// slot is reused. If the key never receives a value, it is added to the purge candidates later,
// even after a crash.

const (
	// promiseSlots is the number of promise slots. When all are in use, new promises are added to
	// the purge candidates immediately.
	promiseSlots = 256
	// promiseListInterval is how often the keys in promise slots are added to the purge candidates.
	promiseListInterval = 10 * time.Second
)

// promiseTracker tracks the keys that hold only a Paxos promise and have not yet been added to the
// purge candidates or the counts. Entries are added and removed under the key's lock.
type promiseTracker struct {
	engine  *engine
	stripes *stripes
	states  *partitionStates

	mu    sync.Mutex
	slots map[object.Ref]byte
	taken [promiseSlots]bool
}

// isBarePromise reports whether o holds a Paxos promise and no value.
func isBarePromise(o object.Object) bool { return len(o.Siblings) == 0 && o.IsRegister() }

// add assigns the lowest free slot to a key, because Pebble is fastest at rewriting recently
// written keys. ok is false if all slots are taken.
func (t *promiseTracker) add(ref object.Ref) (slot byte, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	i := slices.Index(t.taken[:], false)
	if i >= 0 {
		t.slots[ref] = byte(i)
		t.taken[i] = true
	}
	return byte(i), i >= 0
}

func (t *promiseTracker) has(ref object.Ref) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	_, ok := t.slots[ref]
	return ok
}

// remove frees a key's slot. The batch that makes the slot unnecessary must already be in the log.
func (t *promiseTracker) remove(ref object.Ref) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if slot, ok := t.slots[ref]; ok {
		delete(t.slots, ref)
		t.taken[slot] = false
	}
}

func (t *promiseTracker) readKeys() []object.Ref {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.SortedFunc(maps.Keys(t.slots), func(a, b object.Ref) int {
		return int(t.slots[a]) - int(t.slots[b])
	})
}

// recordPromise records next in a promise slot if it is a bare promise for a new key and a slot is
// free. It reports whether it added the slot's row to the batch.
func (t *promiseTracker) recordPromise(b *pebble.Batch, r *row, next object.Object) bool {
	if r.old.size > 0 || !isBarePromise(next) {
		return false
	}

	slot, ok := t.add(r.ref)
	if ok {
		_ = b.Set([]byte{keys.KindPromise, slot}, r.key, nil) // can fail only for an indexed batch
	}
	return ok
}

// listPromisesLoop calls listPromises periodically until ctx is done.
func (t *promiseTracker) listPromisesLoop(ctx context.Context) {
	for range sleep.Ticks(ctx, promiseListInterval) {
		if t.engine.gate.enter() {
			t.listPromises()
			t.engine.gate.leave()
		}
	}
}

// listPromises adds the keys in all promise slots to the purge candidates, unless the disk is too
// full.
func (t *promiseTracker) listPromises() {
	for _, ref := range t.readKeys() {
		if t.engine.checkReserve() == nil {
			t.listPromise(ref)
		}
	}
}

func (t *promiseTracker) listPromise(ref object.Ref) {
	r := row{ref: ref, key: keys.AppendData(nil, ref)}
	stripe := &t.stripes[keys.NameHash(r.key)%stripeCount]

	stripe.mu.Lock()
	defer stripe.mu.Unlock()

	if t.has(ref) {
		b := t.engine.db.NewBatch()
		updatePurgeRows(b, &r, purgeStatus{tombstones: true, deleteMS: minTimeMS, pruneMS: maxTimeMS})
		t.engine.applyNoSync(b)
		t.states.get(ref.Partition).candidates.lower(minTimeMS)
		t.remove(ref)
	}
}

// loadPromises loads the promises that were still unlisted at the time of a crash. It ignores
// corruption, which other code detects. At worst, an affected promise is never purged.
func (t *promiseTracker) loadPromises() error {
	start, end := []byte{keys.KindPromise}, []byte{keys.KindPromise + 1}
	err := t.engine.visitRange(start, end, func(key, dataKey []byte) (err error) {
		r := row{key: dataKey}
		if r.ref, err = keys.ParseData(dataKey); err != nil || len(key) != 2 {
			return fmt.Errorf("%w: malformed promise slot %x", ErrCorrupt, key)
		}
		if r.old.Object, _, err = t.engine.read(dataKey); err == nil {
			r.unlisted, err = t.isUnlisted(&r)
		}
		if r.unlisted && !t.has(r.ref) {
			t.slots[r.ref], t.taken[key[1]] = key[1], true
		}

		return ignoreCorrupt(err)
	})

	return ignoreCorrupt(base.Wrap("reading promise slots", err))
}

// isUnlisted reports whether r's key holds only a Paxos promise and has not been added to the purge
// candidates. Such a key is normally in a promise slot. Corruption can destroy a slot, so for a key
// without a slot, isUnlisted checks the purge candidates on disk.
func (t *promiseTracker) isUnlisted(r *row) (bool, error) {
	if bare := isBarePromise(r.old.Object); !bare || t.has(r.ref) {
		return bare, nil
	}

	_, closer, err := t.engine.db.Get(append([]byte{keys.KindCandidate}, r.key[1:]...))
	if err == nil {
		return false, closer.Close()
	}
	if errors.Is(err, pebble.ErrNotFound) {
		return true, nil
	}
	return false, t.engine.losses.partitionError("reading a candidate", r.ref.Partition, err)
}

func ignoreCorrupt(err error) error {
	if errors.Is(err, ErrCorrupt) {
		return nil
	}
	return err
}
