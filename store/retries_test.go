package store

import (
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/object"
	"starling/store/version"
)

// putOp puts a value with an operation ID.
func putOp(t *testing.T, s *Store, ref object.Ref, c version.Vector, n int) object.WriteResult {
	t.Helper()
	w, err := s.Put(ref, c, object.Sibling{Op: op(n), Value: []byte(fmt.Sprint(n))})
	if err == nil {
		err = w.Wait()
	}
	if err != nil {
		t.Fatal(err)
	}

	return w
}

// wantRetry checks that w reports the same put as first, and changed nothing.
func wantRetry(t *testing.T, w, first object.WriteResult) {
	t.Helper()
	if w.Changed || w.Dot != first.Dot {
		t.Errorf("retry is %v, changed %v, want %v", w.Dot, w.Changed, first.Dot)
	}
}

// TestRetries retries puts before and after their sibling is superseded.
func TestRetries(t *testing.T) {
	fs := vfs.NewMem()
	s := mustOpen(t, small(fs))
	ref, other := testRef(1, "k"), testRef(1, "other")
	put := func(ref object.Ref, c version.Vector, n int) object.WriteResult {
		t.Helper()
		return putOp(t, s, ref, c, n)
	}

	first := put(ref, nil, 1)
	wantRetry(t, put(ref, nil, 1), first)
	if w := put(other, nil, 1); !w.Changed || w.Dot == first.Dot {
		t.Error("the same operation on another key was treated as a retry")
	}

	second := put(ref, first.Object.Vector, 2)
	wantRetry(t, put(ref, nil, 1), first) // superseded, but remembered
	wantValues(t, mustGet(t, s, ref), "2")

	// A retry is also recognized if another replica applied the put and it was merged here.
	sent := foreign(77, 3, "3")
	sent.Siblings[0].Op = op(3)
	mustMerge(t, s, ref, sent)
	if w := put(ref, nil, 3); w.Changed || w.Dot != sent.Siblings[0].Dot {
		t.Errorf("retry of a put that another replica applied: %+v", w)
	}

	// A restart clears the table of recent puts, but the sibling still identifies the retry.
	mustClose(t, s)
	s = openFor(t, small(fs))
	wantRetry(t, put(ref, nil, 2), second)
	if w := put(ref, nil, 1); !w.Changed {
		t.Error("a forgotten put was treated as a retry")
	}
	if got := s.counts.retries.Load(); got != 1 {
		t.Errorf("%d retries counted, want 1", got)
	}

	// A put without an operation ID is never a retry.
	mustPut(t, s, other, nil, "x")
	if w := mustPut(t, s, other, nil, "x"); !w.Changed {
		t.Error("a put without an operation ID was treated as a retry")
	}
}

func TestRecentPutTableIsBounded(t *testing.T) {
	r := newRecentPutTable()
	id := func(n int) putID { return r.id(object.OpID{byte(n), byte(n >> 8), byte(n >> 16)}, []byte("k")) }
	for i := range maxRecentPuts + 10 {
		r.add(id(i), version.Dot{Actor: 1, Seq: uint64(i + 1)}, nil)
	}

	if len(r.dots) != maxRecentPuts || len(r.ring) != maxRecentPuts {
		t.Errorf("%d dots and %d places, want %d", len(r.dots), len(r.ring), maxRecentPuts)
	}
	if _, ok := r.find(id(9)); ok {
		t.Error("the oldest puts are still there")
	}

	for _, n := range []int{10, maxRecentPuts + 9} {
		if d, ok := r.find(id(n)); !ok || d.Seq != uint64(n+1) {
			t.Errorf("put %d is %v %v", n, d, ok)
		}
	}
}

// A put is applied at one replica and superseded at another. It is then retried at the second
// replica with its original context.
func TestRetryAtAnotherReplica(t *testing.T) {
	ref := testRef(1, "k")
	var old version.Vector

	// Each function delivers the first put and a superseding put to b.
	ways := map[string]func(a, b *Store) (first object.WriteResult){
		"merged, then superseded by a put": func(a, b *Store) object.WriteResult {
			first := putOp(t, a, ref, old, 1)
			mustMerge(t, b, ref, first.Object)
			putOp(t, b, ref, first.Object.Vector, 2)
			return first
		},
		"merged, then superseded by a merge": func(a, b *Store) object.WriteResult {
			first := putOp(t, a, ref, old, 1)
			mustMerge(t, b, ref, first.Object)
			mustMerge(t, b, ref, putOp(t, a, ref, first.Object.Vector, 2).Object)
			return first
		},
		"merged too late": func(a, b *Store) object.WriteResult {
			first := putOp(t, a, ref, old, 1)
			mustMerge(t, b, ref, putOp(t, a, ref, first.Object.Vector, 2).Object)
			if w := mustMerge(t, b, ref, first.Object); w.Changed {
				t.Error("a superseded put changed something")
			}
			return first
		},
		"merged too late, beside something new": func(a, b *Store) object.WriteResult {
			first := putOp(t, a, ref, old, 1)
			mustMerge(t, b, ref, putOp(t, a, ref, first.Object.Vector, 2).Object)
			w := mustMerge(t, b, ref, object.Merge(first.Object, foreign(7, 1, "3")))
			mustPut(t, b, ref, w.Object.Vector, "2")
			return first
		},
	}

	for name, way := range ways {
		t.Run(name, func(t *testing.T) {
			a := openFor(t, small(vfs.NewMem()))
			b := openFor(t, small(vfs.NewMem()))
			first := way(a, b)
			before := mustGet(t, b, ref)
			wantValues(t, before, "2")
			wantRetry(t, putOp(t, b, ref, old, 1), first)

			same(t, mustGet(t, b, ref), before)
			checkPartition(t, b, 1)
			if w := putOp(t, b, testRef(1, "other"), old, 1); !w.Changed {
				t.Error("the same operation on another key was treated as a retry")
			}
		})
	}
}

// Two attempts of one put with different dots are merged. A retry returns the dot that the store
// saw first, for as long as the row covers it.
func TestRetryOfPutWithTwoDots(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	ref := testRef(1, "k")
	stamped := func(actor version.Actor) object.Object {
		o := foreign(actor, 1, "v")
		o.Siblings[0].Op = op(1)
		return o
	}

	for _, actor := range []version.Actor{8, 7} {
		w := mustMerge(t, s, ref, stamped(actor))
		mustPut(t, s, ref, w.Object.Vector, "next")
	}

	if w := putOp(t, s, ref, nil, 1); w.Changed || w.Dot.Actor != 8 {
		t.Errorf("retry is %v, changed %v", w.Dot, w.Changed)
	}
	if err := s.DropPartition(1); err != nil {
		t.Fatal(err)
	}

	mustPut(t, s, ref, mustMerge(t, s, ref, stamped(7)).Object.Vector, "next")
	if w := putOp(t, s, ref, nil, 1); w.Changed || w.Dot.Actor != 7 {
		t.Errorf("retry after the partition was bootstrapped again is %v, changed %v", w.Dot, w.Changed)
	}
}

// TestRetriesOfHints retries puts into a hint while the hint exists, and after it was delivered and
// deleted.
func TestRetriesOfHints(t *testing.T) {
	s := openFor(t, hinting(vfs.NewMem()))
	ref := testRef(1, "k")
	name := hintName{testTarget(1), ref}
	put := func(c version.Vector, n int) object.WriteResult {
		t.Helper()
		return mustPutHint(t, s, name, c, object.Sibling{Op: op(n), Value: []byte(fmt.Sprint(n))})
	}

	first := put(nil, 1)
	wantRetry(t, put(nil, 1), first)
	second := put(first.Object.Vector, 2)
	wantRetry(t, put(nil, 1), first)
	wantRetry(t, put(first.Object.Vector, 2), second)
	if n := s.counts.retries.Load(); n != 3 {
		t.Errorf("%d retries counted, want 3", n)
	}

	// The put is new to the data row and to another target's hint.
	if w := putOp(t, s, ref, nil, 1); !w.Changed {
		t.Error("a put to the data was treated as a retry of a hinted put")
	}
	if w := mustPutHint(t, s, hintName{testTarget(2), ref}, nil, object.Sibling{Op: op(1)}); !w.Changed {
		t.Error("a put to one hint was treated as a retry of a put to another")
	}

	// A hint that received the put through a merge also recognizes the retry.
	other := openFor(t, hinting(vfs.NewMem()))
	mustMergeHint(t, other, name, first.Object)
	mustMergeHint(t, other, name, second.Object)
	wantRetry(t, mustPutHint(t, other, name, nil, object.Sibling{Op: op(1)}), first)

	// After a hint is deleted, a retry must store its value again. Otherwise it would acknowledge a
	// copy that does not exist.
	mustDropHint(t, s, name, hintOf(t, s, name))
	again := put(nil, 1)
	if !again.Changed || again.Dot.Actor == first.Dot.Actor {
		t.Errorf("a retry after the hint was deleted is %v, changed %v", again.Dot, again.Changed)
	}
	wantValues(t, hintOf(t, s, name), "1")
}

// The test merges more objects than the table of recent puts can hold, as a bootstrap does. Only
// superseded puts take up space in the table.
func TestBootstrapDoesNotEvictRecentPuts(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	ref := testRef(1, "k")
	first := putOp(t, s, ref, nil, 1)
	putOp(t, s, ref, first.Object.Vector, 2)

	for i := range 100 {
		o := foreign(7, 1, "v")
		o.Siblings[0].Op = op(i + 10)
		mustMerge(t, s, testRef(2, key(i)), o)
	}

	if n := len(s.recent.dots); n != 1 {
		t.Errorf("%d puts are remembered, want 1", n)
	}
	wantRetry(t, putOp(t, s, ref, nil, 1), first)
}
