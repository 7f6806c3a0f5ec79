package store

import (
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"starling/store/internal/keys"
	"starling/store/object"
)

// heldSyncs is a file system whose log syncs wait while it is held.
type heldSyncs struct {
	*vfs.MemFS
	mu    sync.Mutex
	held  bool
	cond  *sync.Cond
	syncs atomic.Int64
}

func newHeldSyncs() *heldSyncs {
	h := &heldSyncs{MemFS: vfs.NewCrashableMem()}
	h.cond = sync.NewCond(&h.mu)
	return h
}

func (h *heldSyncs) fs() vfs.FS {
	return errorfs.Wrap(h.MemFS, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if isSync(op.Kind) && strings.HasSuffix(op.Path, ".log") {
			h.mu.Lock()
			defer h.mu.Unlock()
			for h.held {
				h.cond.Wait()
			}
			h.syncs.Add(1)
		}
		return nil
	}))
}

func isSync(k errorfs.OpKind) bool {
	return k == errorfs.OpFileSync || k == errorfs.OpFileSyncData || k == errorfs.OpFileSyncTo
}

func (h *heldSyncs) hold(held bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.held = held
	h.cond.Broadcast()
}

// While syncs are blocked, a write is repeated as a retry, as a merge and as a merge of an older
// version. No Wait may return before the first write is on disk, although the first writer never
// waits.
func TestNoOpWriteWaitsForEarlierWrite(t *testing.T) {
	ref := testRef(1, "k")
	again := map[string]func(s *Store, first object.WriteResult) (object.WriteResult, error){
		"retry": func(s *Store, _ object.WriteResult) (object.WriteResult, error) {
			return s.Put(ref, nil, object.Sibling{Op: op(1), Value: []byte("v")})
		},
		"merge": func(s *Store, first object.WriteResult) (object.WriteResult, error) {
			return s.Merge(ref, first.Object)
		},
		"less": func(s *Store, _ object.WriteResult) (object.WriteResult, error) {
			return s.Merge(ref, object.Object{})
		},
	}

	for name, f := range again {
		t.Run(name, func(t *testing.T) {
			h := newHeldSyncs()
			s := openFor(t, small(h.fs()))
			h.hold(true)
			first, err := s.Put(ref, nil, object.Sibling{Op: op(1), Value: []byte("v")})
			if err != nil {
				t.Fatal(err)
			}

			second, err := f(s, first)
			if err != nil {
				t.Fatal(err)
			}
			if second.Changed {
				t.Fatalf("the second write is new: %+v", second)
			}

			release := time.AfterFunc(50*time.Millisecond, func() { h.hold(false) })
			defer release.Stop()

			err = second.Wait()
			after := crash(h.MemFS, 0, 1)
			h.hold(false)
			if err != nil {
				t.Fatal(err)
			}
			wantValues(t, mustGet(t, openFor(t, small(after)), ref), "v")
		})
	}
}

// A write that is already durable needs no further sync, so Wait returns even while syncs are
// blocked.
func TestWaitSkipsSyncOfDurableWrite(t *testing.T) {
	ref := testRef(1, "k")
	h := newHeldSyncs()
	s := openFor(t, small(h.fs()))
	first := mustPut(t, s, ref, nil, "v")
	h.hold(true)
	defer h.hold(false)

	w, err := s.Merge(ref, first.Object)
	if err != nil {
		t.Fatal(err)
	}
	if err := w.Wait(); err != nil {
		t.Error(err)
	}
}

// TestLargeBatch writes an object that is too large for a memtable, which the
// engine logs in another way.
func TestLargeBatch(t *testing.T) {
	fs := vfs.NewCrashableMem()
	o := small(fs)
	o.MemtableBytes = MinMemtableBytes
	s := openFor(t, o)
	ref := testRef(1, "k")
	big := strings.Repeat("big", MinMemtableBytes)

	w, err := s.Put(ref, nil, object.Sibling{Value: []byte(big), Op: op(1)})
	if err != nil {
		t.Fatal(err)
	}

	retry, err := s.Put(ref, nil, object.Sibling{Value: []byte(big), Op: op(1)})
	if err != nil {
		t.Fatal(err)
	}
	if err := retry.Wait(); err != nil {
		t.Fatal(err)
	}
	wantValues(t, mustGet(t, openFor(t, small(crash(fs, 0, 1))), ref), big)
	if err := w.Wait(); err != nil {
		t.Error(err)
	}
	checkPartition(t, s, 1)
}

// Writes that arrive during a sync are not acknowledged by it. They share the next sync.
func TestWritersShareASync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHeldSyncs()
		s := openFor(t, small(h.fs()))
		h.hold(true)
		defer h.hold(false)

		const writers = 8
		var answered atomic.Int32
		before := h.syncs.Load()
		for i := range writers {
			w, err := s.Put(testRef(1, key(i)), nil, object.Sibling{Value: []byte("v")})
			if err != nil {
				t.Fatal(err)
			}

			w.OnDurable(func(err error) {
				if synced := h.syncs.Load() - before; err != nil || synced != int64(min(i+1, 2)) {
					t.Errorf("write %d was acknowledged after %d syncs: %v", i, synced, err)
				}
				answered.Add(1)
			})
			synctest.Wait()
		}

		h.hold(false)
		synctest.Wait()
		if n := answered.Load(); n != writers {
			t.Errorf("%d of %d writes were acknowledged", n, writers)
		}

		after := openFor(t, small(crash(h.MemFS, 0, 1)))
		for i := range writers {
			wantValues(t, mustGet(t, after, testRef(1, key(i))), "v")
		}
	})
}

func TestSyncDoesNotCoverLaterCommits(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	mustPut(t, s, testRef(1, "first"), nil, "v")
	b := s.engine.db.NewBatch()
	_ = b.Set(keys.Meta(keys.ScopeUser, "x"), nil, nil)
	if seq := s.engine.applyNoSync(b); s.engine.syncer.isSynced(seq) || !s.engine.syncer.isSynced(seq-1) {
		t.Errorf("the horizon is at %d, and the next commit %d", s.engine.syncer.durableSeqNum.Load(), seq)
	}
}

func TestWaitAfterClose(t *testing.T) {
	s := mustOpen(t, small(vfs.NewMem()))
	w, err := s.Put(testRef(1, "k"), nil, object.Sibling{Value: []byte("v")})
	if err := errors.Join(err, s.Close(), w.Wait()); err != nil {
		t.Errorf("a write that the stop has made durable: %v", err)
	}
}

func TestIntervalDurability(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := vfs.NewCrashableMem()
		o := small(fs)
		o.Durability = Interval
		o.SyncEvery = 50 * time.Millisecond
		s := mustOpen(t, o)
		ref := testRef(1, "k")
		mustPut(t, s, ref, nil, "v")

		lost := crash(fs, 0, 1)
		time.Sleep(o.SyncEvery)
		synctest.Wait()
		kept := crash(fs, 0, 1)
		mustClose(t, s)
		o.FS = lost
		s = mustOpen(t, o)
		if o := mustGet(t, s, ref); !o.Absent() {
			t.Errorf("a write was synced at once: %+v", o)
		}

		mustClose(t, s)
		o.FS = kept
		s = mustOpen(t, o)
		wantValues(t, mustGet(t, s, ref), "v")
		mustClose(t, s)
	})
}

// Without syncs, a clean shutdown still loses nothing. After a crash the store is consistent, and
// does not reissue the dots of lost writes.
func TestNoneDurability(t *testing.T) {
	fs := vfs.NewCrashableMem()
	o := small(fs)
	o.Durability = None
	o.MemtableBytes = MinMemtableBytes

	s := mustOpen(t, o)
	l := ledger{}
	for i := range 300 {
		w := l.put(t, s, testRef(1, key(i%50)), nil)
		w = mustMerge(t, s, testRef(1, key(i%50)), w.Object)
		if w.Changed {
			t.Fatal("merging the store's own object changed it")
		}
	}

	lost := crash(fs, 30, 1)
	mustClose(t, s)
	s = openFor(t, o)
	if n := len(checkPartition(t, s, 1)); n != 50 {
		t.Errorf("%d keys after a clean stop, want 50", n)
	}

	o.FS = lost
	s = openFor(t, o)
	checkPartition(t, s, 1)
	l.fill(t, s)
}
