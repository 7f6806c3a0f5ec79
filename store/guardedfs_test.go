package store

import (
	"errors"
	"strings"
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

// Removing tables frees space, so a write that waits for space must not block the removal.
func TestBlockedWriteDoesNotBlockFileRemoval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var full atomic.Bool
		s := openFor(t, small(failing(vfs.NewMem(), &full, syscall.ENOSPC, onLogWrite)))
		f, err := s.engine.files.Create("obsolete.sst", vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}

		full.Store(true)
		put := startPut(s)
		time.Sleep(diskFullBackoff + diskFullBackoff/2) // the first try has failed
		removed := make(chan error, 1)
		go func() { removed <- s.engine.files.Remove("obsolete.sst") }()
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

// openTables counts the tables that were created and not closed.
type openTables struct {
	vfs.FS
	n *atomic.Int64
}

type countedTable struct {
	vfs.File
	n *atomic.Int64
}

func (fs openTables) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.Create(name, c)
	if err != nil || !strings.HasSuffix(name, ".sst") {
		return f, err
	}
	fs.n.Add(1)
	return countedTable{f, fs.n}, nil
}

func (f countedTable) Close() error {
	f.n.Add(-1)
	return f.File.Close()
}

// A table that is removed while it is open would keep the disk full.
func TestFailedTableIsClosed(t *testing.T) {
	for _, kind := range []errorfs.OpKind{errorfs.OpFileWrite, errorfs.OpFileSyncData} {
		synctest.Test(t, func(t *testing.T) {
			var full atomic.Bool
			var failures, open atomic.Int64
			s := openFor(t, small(openTables{failing(vfs.NewMem(), &full, syscall.ENOSPC, func(op errorfs.Op) bool {
				return onTable(op) && op.Kind == kind && failures.Add(1) <= 4
			}), &open}))

			for i := range 8 { // more than is buffered
				mustPut(t, s, testRef(1, key(i)), nil, string(noise(uint64(i), tableBufferBytes/4)))
			}

			full.Store(true)
			if err := s.flush(); err != nil {
				t.Fatal(err)
			}

			synctest.Wait()
			if failures.Load() < 4 || open.Load() != 0 {
				t.Errorf("after %d tries %d tables are open", failures.Load(), open.Load())
			}
		})
	}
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
		if took := time.Since(began); took < failures*diskFullBackoff {
			t.Errorf("%d tries in %v, want %v between two", failures, took, diskFullBackoff)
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

func TestLogZeroFillConditions(t *testing.T) {
	for name, tt := range map[string]struct{ reused, syncs, each, want int }{
		"short":        {syncs: 7, each: zeroStep / 8, want: zeroStep / 8 * 7},
		"busy":         {syncs: 17, each: zeroStep / 8, want: 3 * zeroStep},
		"large writes": {syncs: 4, each: 2 * smallSync, want: 8 * smallSync},
		"reused":       {reused: zeroStep + 1, syncs: 8, each: zeroStep / 8, want: zeroStep + 1},
	} {
		f, err := vfs.NewMem().Create("1.log", vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}

		_, err = f.WriteAt(make([]byte, tt.reused), 0)
		log := guardedLog{File: f}
		for range tt.syncs {
			_, writeErr := log.Write(make([]byte, tt.each))
			err = errors.Join(err, writeErr, log.SyncData())
		}

		info, statErr := f.Stat()
		if err := errors.Join(err, statErr); err != nil {
			t.Fatal(err)
		}
		if info.Size() != int64(tt.want) {
			t.Errorf("%s: the file has %d bytes, want %d", name, info.Size(), tt.want)
		}
	}
}

// Zero padding loses no write after a crash and is not mistaken for corruption, in either the last
// log or a closed log.
func TestZeroedLogsSurviveACrash(t *testing.T) {
	fs := vfs.NewCrashableMem()
	s := openFor(t, small(fs))
	value := strings.Repeat("v", zeroStep/8)
	for n := 1; n <= 36; n++ {
		mustPut(t, s, testRef(1, key(n)), nil, value)
		if n%18 > 0 {
			continue
		}
		after := openFor(t, small(crash(fs, 50, 1)))
		for i := 1; i <= n; i++ {
			wantValues(t, mustGet(t, after, testRef(1, key(i))), value)
		}
	}
}
