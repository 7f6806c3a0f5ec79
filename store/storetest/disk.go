package storetest

import (
	"bytes"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/internal/waittest"
)

// SetDiskFull simulates a full or empty disk, and waits until the store has detected the change.
// That takes up to a second, so it is meant for tests that use virtual time.
func (s *Store) SetDiskFull(full bool) {
	s.t.Helper()
	s.disk.full.Store(full)
	waittest.Eventually(s.t, fmt.Sprint("the store reports Full: ", full), func() bool {
		return s.Stats().Full == full
	})
}

// HoldSyncs blocks every sync of the write-ahead log until release is called or the test ends.
func (s *Store) HoldSyncs() (release func()) {
	released := make(chan struct{})
	s.disk.syncGate.Store(&released)
	release = sync.OnceFunc(func() { close(released) })
	s.t.Cleanup(release)
	return release
}

// disk is a file system that can be full or slow.
type disk struct {
	vfs.FS
	full       atomic.Bool
	unreadable atomic.Pointer[[]byte]
	syncGate   atomic.Pointer[chan struct{}]
}

func (d *disk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	const size = 1 << 40
	if d.full.Load() {
		return vfs.DiskUsage{TotalBytes: size, UsedBytes: size}, nil
	}
	return vfs.DiskUsage{TotalBytes: size, AvailBytes: size}, nil
}

func (d *disk) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := d.FS.Create(name, category)
	return d.wrap(name, f), err
}

func (d *disk) ReuseForWrite(old, name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := d.FS.ReuseForWrite(old, name, category)
	return d.wrap(name, f), err
}

func (d *disk) wrap(name string, f vfs.File) vfs.File {
	if f == nil || !strings.HasSuffix(name, ".log") {
		return f
	}
	return logFile{f, d}
}

// logFile is a write-ahead log whose syncs can be held.
type logFile struct {
	vfs.File
	disk *disk
}

func (f logFile) Sync() error {
	if gate := f.disk.syncGate.Load(); gate != nil {
		<-*gate
	}
	return f.File.Sync()
}

func (f logFile) SyncData() error { return f.Sync() }

// FailReadsOf makes every read of a table fail with EIO if it would return part.
func (s *Store) FailReadsOf(part []byte) { s.disk.unreadable.Store(&part) }

func (d *disk) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := d.FS.Open(name, opts...)
	if err != nil || !strings.HasSuffix(name, ".sst") {
		return f, err
	}
	return tableFile{f, d}, nil
}

type tableFile struct {
	vfs.File
	disk *disk
}

func (f tableFile) ReadAt(p []byte, offset int64) (int, error) {
	n, err := f.File.ReadAt(p, offset)
	if part := f.disk.unreadable.Load(); part != nil && bytes.Contains(p[:n], *part) {
		return 0, syscall.EIO
	}
	return n, err
}
