package sim

import (
	"errors"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// The longest that a sync takes, on a good disk and on a slow one.
const (
	syncTime     = 2 * time.Millisecond
	slowSyncTime = 300 * time.Millisecond
)

// drive is a disk in memory as one life of a node sees it: it takes time, fills up and rots.
type drive struct {
	*vfs.MemFS
	machine *machine
	files   atomic.Int64 // that are open
	full    atomic.Bool
	// flipIn counts down the reads of tables. The one that brings it to 0 finds a bit flipped, for good.
	flipIn atomic.Int64
}

// mend ends the faults that would keep a node from ending.
func (d *drive) mend() {
	d.full.Store(false)
	d.flipIn.Store(0)
}

// GetDiskUsage implements [vfs.FS].
func (d *drive) GetDiskUsage(string) (vfs.DiskUsage, error) {
	const size = 1 << 40
	if d.full.Load() {
		return vfs.DiskUsage{TotalBytes: size, UsedBytes: size}, nil
	}
	return vfs.DiskUsage{TotalBytes: size, AvailBytes: size}, nil
}

// Create implements [vfs.FS].
func (d *drive) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	if d.full.Load() {
		return nil, syscall.ENOSPC
	}
	return d.opened(name)(d.MemFS.Create(name, c))
}

// Open implements [vfs.FS].
func (d *drive) Open(name string, o ...vfs.OpenOption) (vfs.File, error) {
	return d.opened(name)(d.MemFS.Open(name, o...))
}

// OpenDir implements [vfs.FS].
func (d *drive) OpenDir(name string) (vfs.File, error) { return d.opened(name)(d.MemFS.OpenDir(name)) }

// ReuseForWrite implements [vfs.FS].
func (d *drive) ReuseForWrite(old, name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	return d.opened(name)(d.MemFS.ReuseForWrite(old, name, c))
}

func (d *drive) opened(name string) func(vfs.File, error) (vfs.File, error) {
	return func(f vfs.File, err error) (vfs.File, error) {
		if err != nil {
			return nil, err
		}
		d.files.Add(1)
		return &file{File: f, drive: d, name: name}, nil
	}
}

// file is an open file of a drive.
type file struct {
	vfs.File
	drive              *drive
	name               string
	written, allocated int64
}

// Close implements [vfs.File].
func (f *file) Close() error {
	f.drive.files.Add(-1)
	return f.File.Close()
}

// Preallocate implements [vfs.File].
func (f *file) Preallocate(offset, length int64) error {
	if f.drive.full.Load() {
		return syscall.ENOSPC
	}
	f.allocated = max(f.allocated, offset+length)
	return nil
}

// Write implements [vfs.File].
func (f *file) Write(p []byte) (int, error) {
	if f.drive.full.Load() && f.written+int64(len(p)) > f.allocated {
		return 0, syscall.ENOSPC
	}
	f.written += int64(len(p))
	return f.File.Write(p)
}

// Sync implements [vfs.File]. A crash before it returns may lose all that it was to keep.
func (f *file) Sync() error {
	switch {
	case !seeded: // virtual time stands still while anybody waits for a mutex
	case f.drive.machine.slowDisk.Load() > 0:
		time.Sleep(rand.N(slowSyncTime))
	default:
		time.Sleep(rand.N(syncTime))
	}
	return f.File.Sync()
}

// SyncData implements [vfs.File].
func (f *file) SyncData() error { return f.Sync() }

// ReadAt implements [vfs.File].
func (f *file) ReadAt(p []byte, offset int64) (int, error) {
	n, err := f.File.ReadAt(p, offset)
	if n == 0 || !strings.HasSuffix(f.name, ".sst") || f.drive.flipIn.Add(-1) != 0 {
		return n, err
	}
	// Early in the block, because Pebble tries every bit in turn to tell which one it was.
	p[rand.N(min(n, 16))] ^= 1 << rand.N(8)
	w, err := f.drive.OpenReadWrite(f.name, vfs.WriteCategoryUnspecified)
	if err != nil {
		return n, err
	}
	_, err = w.WriteAt(p[:n], offset)
	return n, errors.Join(err, w.Sync(), w.Close())
}
