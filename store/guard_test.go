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

	"starling/store/object"
)

func onLogWrite(op errorfs.Op) bool { return onLog(op) && op.Kind == errorfs.OpFileWrite }

// startPut begins a put. The channel gets its error, or nil once it is durable.
func startPut(s *Store) <-chan error {
	done := make(chan error, 1)
	go func() {
		w, err := s.Put(testRef(1, "k"), nil, object.Sibling{Value: []byte("v")})
		if err == nil {
			err = w.Wait()
		}
		done <- err
	}()
	return done
}

// Removing tables is what makes room, so a write that waits for room must let it happen.
func TestWaitingWriteLetsFilesBeRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var full atomic.Bool
		s := openFor(t, small(failing(vfs.NewMem(), &full, syscall.ENOSPC, onLogWrite)))
		f, err := s.files.Create("obsolete.sst", vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}
		full.Store(true)
		put := startPut(s)
		time.Sleep(spacePause + spacePause/2) // the first try has failed
		removed := make(chan error, 1)
		go func() { removed <- s.files.Remove("obsolete.sst") }()
		synctest.Wait()
		if len(put) != 0 || len(removed) != 1 {
			t.Errorf("%d puts and %d removals have ended, want 0 and 1", len(put), len(removed))
		}
		full.Store(false)
		if err := errors.Join(<-put, <-removed, f.Close()); err != nil {
			t.Error(err)
		}
	})
}

func TestWriteOverQuotaPauses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const failures = 5
		var full atomic.Bool
		var tries atomic.Int64
		s := openFor(t, small(failing(vfs.NewMem(), &full, syscall.EDQUOT, func(op errorfs.Op) bool {
			return onLogWrite(op) && tries.Add(1) <= failures
		})))
		full.Store(true)
		began := time.Now()
		mustPut(t, s, testRef(1, "k"), nil, "v")
		if took := time.Since(began); took < failures*spacePause {
			t.Errorf("%d tries in %v, want %v between two", failures, took, spacePause)
		}
		wantError(t, <-startPut(s), ErrDiskFull)
	})
}

func TestFullDiskIsNotSlow(t *testing.T) {
	const wait = 9 * time.Second
	for _, hangs := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			var on atomic.Bool
			o := small(failing(vfs.Default, &on, syscall.ENOSPC, func(op errorfs.Op) bool {
				if hangs && onLogWrite(op) {
					time.Sleep(wait)
					return false
				}
				return onLogWrite(op)
			}))
			o.Dir = t.TempDir()
			s := openFor(t, o)
			on.Store(true)
			put := startPut(s)
			time.Sleep(wait)
			on.Store(false)
			if err := <-put; err != nil {
				t.Error(err)
			}
			if n := s.counts.slowDisk.Load(); (n > 0) != hangs {
				t.Errorf("hangs=%v: the disk was reported slow %d times", hangs, n)
			}
		})
	}
}
