package store

import (
	"errors"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"starling/store/internal/disk"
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
		time.Sleep(disk.FullBackoff + disk.FullBackoff/2) // the first try has failed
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
				mustPut(t, s, testRef(1, key(i)), nil, string(noise(uint64(i), disk.TableBufferBytes/4)))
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
		if took := time.Since(began); took < failures*disk.FullBackoff {
			t.Errorf("%d tries in %v, want %v between two", failures, took, disk.FullBackoff)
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

// Zero padding loses no write after a crash and is not mistaken for corruption, in either the last
// log or a closed log.
func TestZeroedLogsSurviveACrash(t *testing.T) {
	fs := vfs.NewCrashableMem()
	s := openFor(t, small(fs))
	value := strings.Repeat("v", disk.ZeroStep/8)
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

// On the machine's file system, logs are padded, and are reused with the stale end of an older one.
func TestRealLogsAreReplayed(t *testing.T) {
	dir := t.TempDir()
	s := openFor(t, Options{Dir: filepath.Join(dir, "data"), MemtableBytes: 512 << 10})
	value := func(i int) string { return strings.Repeat(key(i), 1<<(i%15)) }
	for n := 1; n <= 400; n++ {
		mustPut(t, s, testRef(1, key(n)), nil, value(n))
		if n%67 > 0 {
			continue
		}

		copied := filepath.Join(dir, key(n))
		if err := s.Checkpoint(copied); err != nil {
			t.Fatal(err)
		}

		after := openFor(t, Options{Dir: copied})
		for i := 1; i <= n; i++ {
			wantValues(t, mustGet(t, after, testRef(1, key(i))), value(i))
		}
	}
}
