package store

import (
	"errors"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"starling/internal/waittest"
	"starling/store/object"
	"starling/store/version"
)

func promiseOf(ballot uint64) object.Object {
	return object.Object{Vector: version.Vector{{Actor: object.PromisedActor, Seq: ballot}}}
}

func proposalOf(ballot uint64) object.Object {
	dot := version.Dot{Actor: object.AcceptedActor, Seq: ballot}
	return object.Object{
		Vector:   version.Vector{dot, {Actor: object.PromisedActor, Seq: ballot}},
		Siblings: []object.Sibling{{Dot: dot, Value: []byte("v")}},
	}
}

func mergeDurably(t *testing.T, s *Store, ref object.Ref, o object.Object) {
	t.Helper()
	w, err := s.Merge(ref, o)
	if err == nil {
		err = w.Wait()
	}
	if err != nil {
		t.Fatal(err)
	}
}

// Once promises are listed, the candidates and counts are exact, whichever writes and crashes
// followed an unlisted promise.
func TestUnlistedPromises(t *testing.T) {
	ref := testRef(1, "k")
	sequels := map[string]func(*testing.T, *Store) error{
		"nothing":          func(*testing.T, *Store) error { return nil },
		"listing":          func(_ *testing.T, s *Store) error { s.promises.listPromises(); return nil },
		"a value":          func(t *testing.T, s *Store) error { mergeDurably(t, s, ref, proposalOf(1)); return nil },
		"a higher promise": func(t *testing.T, s *Store) error { mergeDurably(t, s, ref, promiseOf(2)); return nil },
		"partition drop":   func(_ *testing.T, s *Store) error { return s.DropPartition(1) },
		"bucket drop": func(_ *testing.T, s *Store) error {
			return s.DropBucket(1, ref.Bucket, func(int) error { return nil })
		},
		"a purge": func(_ *testing.T, s *Store) error {
			_, _, err := s.Purge(ref, promiseOf(1).Hash(ref.Bucket, ref.Key))
			return err
		},
	}

	for name, sequel := range sequels {
		for _, crashes := range []string{"never", "before", "after"} {
			t.Run(name+", crash "+crashes, func(t *testing.T) {
				fs := vfs.NewCrashableMem()
				s := openFor(t, small(fs))
				mergeDurably(t, s, ref, promiseOf(1))
				if crashes == "before" {
					s = openFor(t, small(crash(fs, 0, 1)))
				}
				if err := errors.Join(sequel(t, s), s.Sync()); err != nil {
					t.Fatal(err)
				}

				mergeDurably(t, s, testRef(1, "next"), promiseOf(1)) // takes the slot if it is free
				if crashes == "after" {
					s = openFor(t, small(crash(fs, 0, 1)))
				}

				s.promises.listPromises()
				checkPartition(t, s, 1)
				if left := s.promises.readKeys(); len(left) > 0 {
					t.Errorf("slots are still taken by %v", left)
				}
			})
		}
	}
}

func TestLongLivedPromisesBecomeCandidates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openFor(t, small(vfs.NewMem()))
		const beyondSlots = 3
		for i := range promiseSlots + beyondSlots {
			mergeDurably(t, s, testRef(1, key(i)), promiseOf(1))
		}

		if n := len(candidates(t, s, 1, maxTimeMS)); n != beyondSlots {
			t.Errorf("%d candidates at once, want %d", n, beyondSlots)
		}

		time.Sleep(promiseListInterval)
		synctest.Wait()
		checkPartition(t, s, 1)
	})
}

// Close lists all promises, so that the directory is complete without the slots.
func TestCloseListsPromises(t *testing.T) {
	fs := vfs.NewMem()
	s := mustOpen(t, small(fs))
	mergeDurably(t, s, testRef(1, "k"), promiseOf(1))
	mustClose(t, s)
	checkPartition(t, openFor(t, small(fs)), 1)
}

func TestLostSlotLeavesTheCountsExact(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	ref := testRef(1, "k")
	mergeDurably(t, s, ref, promiseOf(1))
	s.promises.remove(ref)
	mergeDurably(t, s, ref, proposalOf(1))
	checkPartition(t, s, 1)
}

// Pebble stalls, a promise listing and a sync queue up behind the stall, and then the disk fills
// up.
func TestCloseTimesOutDuringWriteStall(t *testing.T) {
	t.Parallel()
	var full atomic.Bool
	flush := make(chan struct{})
	o := small(failing(vfs.NewMem(), &full, syscall.ENOSPC, func(op errorfs.Op) bool {
		if onTable(op) && op.Kind == errorfs.OpCreate {
			<-flush
		}
		return onTable(op)
	}))

	o.MemtableBytes = MinMemtableBytes
	o.closeTimeout = 100 * time.Millisecond
	s := mustOpen(t, o)
	mergeDurably(t, s, testRef(2, "r"), promiseOf(1))
	full.Store(true)

	go func() {
		for i, err := 0, error(nil); err == nil; i++ {
			_, err = s.Put(testRef(1, key(i)), nil, object.Sibling{Value: make([]byte, 2000)})
		}
	}()
	waittest.Eventually(t, "the engine stalls", s.counts.isStalled)

	s.engine.writers.Go(func() { s.promises.listPromise(testRef(2, "r")) })
	synced := make(chan error, 1)
	s.engine.syncer.after(func(err error) { synced <- err })
	close(flush)
	wantError(t, s.Close(), ErrDiskFull)
	wantError(t, <-synced, ErrClosed)

	full.Store(false)
	s.engine.writers.Wait()
}
