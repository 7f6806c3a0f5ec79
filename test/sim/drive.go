package sim

import (
	"bytes"
	"cmp"
	"errors"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// The maximum duration of a sync on a healthy disk and on a slow disk.
const (
	syncTime     = 2 * time.Millisecond
	slowSyncTime = 300 * time.Millisecond
)

// badSector marks a place in a file as unreadable. Because the mark is part of the file's contents,
// it survives crashes and renames, and lasts until it is overwritten.
var badSector = []byte("\xffBADSECT")

// drive wraps an in-memory disk for one run of a node. It simulates latency, a full disk, read
// errors and bit rot.
type drive struct {
	*vfs.MemFS
	machine *machine
	files   atomic.Int64 // number of open files
	full    atomic.Bool
	// readsUntilFlip is decremented by each read of an sstable. The read that brings it to 0
	// permanently flips a bit in the file.
	readsUntilFlip atomic.Int64
}

// clearFaults ends the faults that would prevent a node from shutting down.
func (d *drive) clearFaults() {
	d.full.Store(false)
	d.readsUntilFlip.Store(0)
}

// GetDiskUsage implements [vfs.FS].
func (d *drive) GetDiskUsage(string) (vfs.DiskUsage, error) {
	const size = 1 << 40
	if d.full.Load() {
		return vfs.DiskUsage{TotalBytes: size, UsedBytes: size}, nil
	}
	if d.machine.isTight.Load() {
		return vfs.DiskUsage{TotalBytes: size, AvailBytes: 16 << 20}, nil
	}
	return vfs.DiskUsage{TotalBytes: cmp.Or(d.machine.capacity.Load(), size), AvailBytes: size}, nil
}

// Create implements [vfs.FS].
func (d *drive) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	if d.full.Load() {
		return nil, syscall.ENOSPC
	}
	return d.wrapOpened(name)(d.MemFS.Create(name, c))
}

// Open implements [vfs.FS].
func (d *drive) Open(name string, o ...vfs.OpenOption) (vfs.File, error) {
	return d.wrapOpened(name)(d.MemFS.Open(name, o...))
}

// OpenDir implements [vfs.FS].
func (d *drive) OpenDir(name string) (vfs.File, error) {
	return d.wrapOpened(name)(d.MemFS.OpenDir(name))
}

// ReuseForWrite implements [vfs.FS].
func (d *drive) ReuseForWrite(old, name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	return d.wrapOpened(name)(d.MemFS.ReuseForWrite(old, name, c))
}

func (d *drive) wrapOpened(name string) func(vfs.File, error) (vfs.File, error) {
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
	position           int64 // of the next Read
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

// Sync implements [vfs.File]. If the node crashes before Sync returns, all unsynced data may be
// lost.
func (f *file) Sync() error {
	switch {
	// Skip the delay on the standard runtime, where virtual time cannot advance while a goroutine
	// waits for a mutex.
	case !seeded:
	case f.drive.machine.slowDisk.Load() > 0:
		time.Sleep(rand.N(slowSyncTime))
	default:
		time.Sleep(rand.N(syncTime))
	}

	return f.File.Sync()
}

// SyncData implements [vfs.File].
func (f *file) SyncData() error { return f.Sync() }

// isUnreadable reports whether a read that would return b fails instead.
func (f *file) isUnreadable(b []byte) bool {
	if at := f.drive.machine.rescueAt.Load(); at != nil && strings.Contains(f.name, "unreadable-") {
		return time.Now().Before(*at) && bytes.Contains(b, badSector)
	}

	part := f.drive.machine.unreadable.Load()
	return bytes.Contains(b, badSector) || part != nil && strings.HasSuffix(f.name, ".sst") && bytes.Contains(b, *part)
}

// Read implements [vfs.File]. A failed read does not advance the position.
func (f *file) Read(p []byte) (int, error) {
	n, err := f.File.ReadAt(p, f.position)
	if f.isUnreadable(p[:n]) {
		return 0, syscall.EIO
	}
	if n == 0 {
		return 0, err
	}

	f.position += int64(n)
	return n, nil
}

// ReadAt implements [vfs.File].
func (f *file) ReadAt(p []byte, offset int64) (int, error) {
	n, err := f.File.ReadAt(p, offset)
	if f.isUnreadable(p[:n]) {
		return 0, syscall.EIO
	}
	if n == 0 || !strings.HasSuffix(f.name, ".sst") || f.drive.readsUntilFlip.Add(-1) != 0 {
		return n, err
	}

	// Flip a bit near the start of the block. Pebble locates a flipped bit by trying each one in
	// turn, which would be slow for a bit near the end.
	p[rand.N(min(n, 16))] ^= 1 << rand.N(8)
	w, err := f.drive.OpenReadWrite(f.name, vfs.WriteCategoryUnspecified)
	if err != nil {
		return n, err
	}

	_, err = w.WriteAt(p[:n], offset)
	return n, errors.Join(err, w.Sync(), w.Close())
}
