package disk

import (
	"errors"
	"io"
	"slices"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/uring"
)

const (
	// logStep is the number of bytes preallocated for a log file at a time. Pebble would
	// preallocate the size of a whole memtable, which wastes space on an idle store.
	logStep = 1 << 20
	// logBufferBytes is the maximum amount of log data that is buffered between syncs.
	logBufferBytes = 64 << 10
	// ZeroStep is the number of zero bytes written ahead of a growing log at a time. Zero-filling
	// writes every byte twice, so it is done only if at most smallSync bytes were written since the
	// last sync.
	ZeroStep  = 256 << 10
	smallSync = 64 << 10
	// PageBytes is the alignment of writes to a log that has a direct writer. A partial write to an
	// uncached page, which is common in a recycled log, would make the kernel read the page first.
	PageBytes = 4 << 10
)

// durableWriter writes to a file with O_DSYNC semantics: the data is durable when a write returns.
type durableWriter interface {
	io.WriterAt
	io.Closer
}

// newUringWriter returns an io_uring writer for a log file on the operating system's file system.
func (d *Dir) newUringWriter(name string, f vfs.File, onSlow func(vfs.DiskSlowInfo)) (durableWriter, error) {
	w, err := uring.NewWriter(f.Fd(), func(elapsed time.Duration) {
		onSlow(vfs.DiskSlowInfo{Path: name, OpType: vfs.OpTypeSyncData, Duration: elapsed})
	})
	if err != nil {
		d.opts.Logger.Debug("io_uring is unavailable; using regular writes for the write-ahead log", "why", err)
		return nil, err
	}
	if err := w.BypassCache(name); err != nil {
		d.opts.Logger.Debug("direct I/O is unavailable; using the page cache for the write-ahead log", "why", err)
	}

	return w, nil
}

// bufferedLog is the log file that Pebble writes to. It buffers writes to a guardedLog.
type bufferedLog struct {
	bufferedFile
	log *guardedLog
}

func (g *GuardedFS) newLog(name string, f vfs.File) bufferedLog {
	log := &guardedLog{File: essentialFile{f, g}, fs: g}
	if g.direct != nil {
		log.direct, _ = g.direct(name, f) // on error, fall back to regular writes
	}
	if log.direct != nil {
		log.pages = make([]byte, 0, logBufferBytes+ZeroStep+2*PageBytes) // Go page-aligns allocations of this size
	}
	return bufferedLog{newBufferedFile(log, logBufferBytes), log}
}

// SyncData implements vfs.File.
func (f bufferedLog) SyncData() error {
	f.log.syncing = true
	defer func() { f.log.syncing = false }()
	return f.bufferedFile.SyncData()
}

// guardedLog is a log file that preallocates its space and treats write and sync errors as fatal.
type guardedLog struct {
	vfs.File
	fs                    *GuardedFS
	written, preallocated int64 // bytes
	synced, size          int64 // bytes; the file may be larger than size

	// direct, if not nil, replaces a write followed by a sync with one durable write. It is used
	// only if all earlier writes are already durable.
	direct durableWriter
	// pages holds the tail of the log, starting at the first page that has not been completely
	// written.
	pages   []byte
	syncing bool // the next write is the last before a sync
	clean   bool // all data written so far is durable
}

// Preallocate implements vfs.File. It does nothing, because Write preallocates incrementally.
func (f *guardedLog) Preallocate(int64, int64) error { return nil }

// Write implements vfs.File.
func (f *guardedLog) Write(p []byte) (int, error) {
	// Preallocation makes syncs cheaper, and leaves room for writes in flight when the disk fills
	// up.
	for ; f.preallocated < f.written+int64(len(p))+logStep; f.preallocated += logStep {
		_ = f.File.Preallocate(f.preallocated, logStep)
	}

	if f.direct == nil {
		f.written += int64(len(p))
		n, err := f.File.Write(p)
		f.fs.fail("writing", err)
		return n, err
	}

	for chunk := range slices.Chunk(p, logBufferBytes) {
		f.pages = append(f.pages, chunk...)
		f.written = f.written + int64(len(chunk))
		if err := f.writePages(); err != nil {
			f.fs.fail("writing", err)
			return 0, err
		}
		f.pages = append(f.pages[:0], f.pages[len(f.pages)&^(PageBytes-1):]...)
	}

	return len(p), nil
}

// writePages writes the tail of the log, padded with zeros to a page boundary.
func (f *guardedLog) writePages() error {
	start := f.written - int64(len(f.pages))
	if f.syncing && f.clean {
		zeros := f.zeroFillBytes()
		_, err := f.direct.WriteAt(padToPage(f.pages, int(zeros)), start)
		if err == nil {
			f.size = max(f.size, f.written+zeros)
		}
		if err == nil || errors.Is(err, syscall.EIO) {
			return err
		}
		// The direct write may be incomplete. Repeat it as a regular write, which can wait for disk
		// space.
	}

	f.clean = false
	return f.fs.retryOnDiskFull(func() error {
		_, err := f.WriteAt(padToPage(f.pages, 0), start)
		return err
	})
}

// padToPage extends b with at least the given number of zeros, up to a page boundary. b must have
// enough capacity.
func padToPage(b []byte, zeros int) []byte {
	padded := b[:(len(b)+zeros+PageBytes-1)&^(PageBytes-1)]
	clear(padded[len(b):])
	return padded
}

// Close implements vfs.File.
func (f *guardedLog) Close() error {
	if f.direct != nil {
		_ = f.direct.Close() // the direct writer buffers nothing
	}
	return f.File.Close()
}

// Sync implements vfs.File.
func (f *guardedLog) Sync() error {
	err := f.File.Sync()
	f.fs.fail("syncing", err)
	return err
}

// SyncData implements vfs.File.
func (f *guardedLog) SyncData() (err error) {
	if !f.clean || f.direct == nil {
		if n := f.zeroFillBytes(); n > 0 {
			_, _ = f.WriteAt(zeros[:n], f.written) // best effort: the zeros are only an optimization
			f.size = f.written + n
		}
		err = f.File.SyncData()
		f.fs.fail("syncing", err)
	}

	f.synced, f.clean = f.written, true
	return err
}

var zeros [ZeroStep]byte

// zeroFillBytes returns the number of zeros to write ahead of a busy log that has reached the end
// of its file. A sync that extends a file must also write the inode, even if the space was
// preallocated, so it takes twice as long as a sync that overwrites. Pebble treats the zeros like
// the stale tail of a recycled log.
func (f *guardedLog) zeroFillBytes() int64 {
	if f.written < max(f.size, ZeroStep) || f.written-f.synced > smallSync {
		return 0
	}
	if info, err := f.Stat(); err == nil && info.Size() > f.written {
		f.size = info.Size() // the log is recycled, or its last page is padded
		return 0
	}
	return ZeroStep
}

// SyncTo implements vfs.File.
func (f *guardedLog) SyncTo(length int64) (bool, error) {
	full, err := f.File.SyncTo(length)
	f.fs.fail("syncing", err)
	return full, err
}
