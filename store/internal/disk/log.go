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
func (l *guardedLog) Preallocate(int64, int64) error { return nil }

// Write implements vfs.File.
func (l *guardedLog) Write(p []byte) (int, error) {
	// Preallocation makes syncs cheaper, and leaves room for writes in flight when the disk fills
	// up.
	for ; l.preallocated < l.written+int64(len(p))+logStep; l.preallocated += logStep {
		_ = l.File.Preallocate(l.preallocated, logStep)
	}

	if l.direct == nil {
		l.written += int64(len(p))
		n, err := l.File.Write(p)
		l.fs.fail("writing", err)
		return n, err
	}

	for chunk := range slices.Chunk(p, logBufferBytes) {
		l.pages = append(l.pages, chunk...)
		l.written = l.written + int64(len(chunk))
		if err := l.writePages(); err != nil {
			l.fs.fail("writing", err)
			return 0, err
		}
		l.pages = append(l.pages[:0], l.pages[len(l.pages)&^(PageBytes-1):]...)
	}

	return len(p), nil
}

// writePages writes the tail of the log, padded with zeros to a page boundary.
func (l *guardedLog) writePages() error {
	start := l.written - int64(len(l.pages))
	if l.syncing && l.clean {
		zeros := l.zeroFillBytes()
		_, err := l.direct.WriteAt(padToPage(l.pages, int(zeros)), start)
		if err == nil {
			l.size = max(l.size, l.written+zeros)
		}
		if err == nil || errors.Is(err, syscall.EIO) {
			return err
		}
		// The direct write may be incomplete. Repeat it as a regular write, which can wait for disk
		// space.
	}

	l.clean = false
	return l.fs.retryOnDiskFull(func() error {
		_, err := l.WriteAt(padToPage(l.pages, 0), start)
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
func (l *guardedLog) Close() error {
	if l.direct != nil {
		_ = l.direct.Close() // the direct writer buffers nothing
	}
	return l.File.Close()
}

// Sync implements vfs.File.
func (l *guardedLog) Sync() error {
	err := l.File.Sync()
	l.fs.fail("syncing", err)
	return err
}

// SyncData implements vfs.File.
func (l *guardedLog) SyncData() (err error) {
	if !l.clean || l.direct == nil {
		if n := l.zeroFillBytes(); n > 0 {
			_, _ = l.WriteAt(zeros[:n], l.written) // best effort: the zeros are only an optimization
			l.size = l.written + n
		}
		err = l.File.SyncData()
		l.fs.fail("syncing", err)
	}

	l.synced, l.clean = l.written, true
	return err
}

var zeros [ZeroStep]byte

// zeroFillBytes returns the number of zeros to write ahead of a busy log that has reached the end
// of its file. A sync that extends a file must also write the inode, even if the space was
// preallocated, so it takes twice as long as a sync that overwrites. Pebble treats the zeros like
// the stale tail of a recycled log.
func (l *guardedLog) zeroFillBytes() int64 {
	if l.written < max(l.size, ZeroStep) || l.written-l.synced > smallSync {
		return 0
	}
	if info, err := l.Stat(); err == nil && info.Size() > l.written {
		l.size = info.Size() // the log is recycled, or its last page is padded
		return 0
	}
	return ZeroStep
}

// SyncTo implements vfs.File.
func (l *guardedLog) SyncTo(length int64) (bool, error) {
	full, err := l.File.SyncTo(length)
	l.fs.fail("syncing", err)
	return full, err
}
