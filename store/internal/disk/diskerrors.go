package disk

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// A disk reports an unreadable sector as EIO, and btrfs and ZFS do the same for a checksum
// mismatch. The store therefore treats a read that keeps failing with EIO as damage. However, a bad
// cable causes the same error while the data is intact, so the store retries first, and keeps the
// rows of which it has no other copy (see store/reread.go and store/setaside.go).

const (
	// readAttempts is how often a read is tried if it fails with EIO.
	readAttempts = 3
	// ReadRetryDelay is the pause before a file is read again. Reads of sstables do not pause,
	// because a client may be waiting that another replica can serve.
	ReadRetryDelay = 250 * time.Millisecond
	// ErrorLifetime is how long [Errors.Recent] reports an error.
	ErrorLifetime = 2 * time.Minute

	// FlushRetryDelay is the pause after a failed flush. Pebble itself retries immediately.
	FlushRetryDelay = 100 * time.Millisecond
)

// Errors tracks the errors that the file system has returned since the store was opened.
type Errors struct {
	reads   atomic.Uint64 // reads that failed with EIO at every attempt
	flushes atomic.Int64  // consecutive failed flushes
	last    atomic.Pointer[timedError]
	// lastLogged is the background error that was logged last.
	lastLogged atomic.Pointer[timedError]
	mismatches mismatches
}

type timedError struct {
	err error
	at  time.Time
}

// IsIOError reports whether the device or the file system has failed to perform an operation.
func IsIOError(err error) bool { return errors.Is(err, syscall.EIO) }

// IsSystemError reports whether err comes from the operating system.
func IsSystemError(err error) bool { return errors.As(err, new(syscall.Errno)) }

// Record remembers err if it indicates a faulty disk. A lack of space or of file descriptors is
// reported separately, and a file may be missing because a compaction has just deleted it.
func (e *Errors) Record(err error) {
	if err == nil || !IsSystemError(err) || IsDiskFull(err) || errors.Is(err, fs.ErrNotExist) ||
		errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) {
		return
	}
	e.last.Store(&timedError{err, time.Now()})
}

// Recent returns the last recorded error, or nil if there was none within ErrorLifetime.
func (e *Errors) Recent() error {
	if last := e.last.Load(); last != nil && time.Since(last.at) < ErrorLifetime {
		return last.err
	}
	return nil
}

// ClearRecent forgets the last recorded error, after a repair.
func (e *Errors) ClearRecent() { e.last.Store(nil) }

// FailedReads returns the number of reads that have failed with EIO at every attempt.
func (e *Errors) FailedReads() uint64 { return e.reads.Load() }

// FailedFlushes returns the number of consecutive flushes that have failed.
func (e *Errors) FailedFlushes() int64 { return e.flushes.Load() }

// CountFailedFlush increments FailedFlushes, and returns the new number.
func (e *Errors) CountFailedFlush() int64 { return e.flushes.Add(1) }

// ResetFailedFlushes records that a flush has succeeded.
func (e *Errors) ResetFailedFlushes() { e.flushes.Store(0) }

// ShouldLog limits the log to one background error per second.
func (e *Errors) ShouldLog(err error) bool {
	last := e.lastLogged.Load()
	isDue := last == nil || time.Since(last.at) >= time.Second
	return isDue && e.lastLogged.CompareAndSwap(last, &timedError{err, time.Now()})
}

// retryingFS retries and records failed reads. In sstables, it reports EIO as corruption, and
// rejects the blocks that are known to be damaged.
type retryingFS struct {
	vfs.FS
	errs *Errors
}

// ReadFS returns the file system through which the store reads its files.
func (d *Dir) ReadFS() vfs.FS { return retryingFS{d.opts.FS, &d.errs} }

// Open implements vfs.FS.
func (r retryingFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := r.FS.Open(name, opts...)
	if err != nil {
		r.errs.Record(err)
		return nil, err
	}
	return &retryingFile{f, r.errs, strings.HasSuffix(name, ".sst")}, nil
}

type retryingFile struct {
	vfs.File
	errs    *Errors
	isTable bool
}

// Read implements vfs.File.
func (f *retryingFile) Read(p []byte) (n int, err error) {
	err = f.retry(func() error {
		read, err := f.File.Read(p[n:])
		n += read
		return err
	})
	return n, err
}

// ReadAt implements vfs.File.
func (f *retryingFile) ReadAt(p []byte, offset int64) (n int, err error) {
	err = f.retry(func() (err error) {
		n, err = f.File.ReadAt(p, offset)
		return err
	})
	if err == nil && f.isTable {
		err = f.errs.mismatches.check(p, offset)
	}
	return n, err
}

func (f *retryingFile) retry(read func() error) error {
	err := read()
	for attempt := 1; IsIOError(err) && attempt < readAttempts; attempt++ {
		if !f.isTable {
			time.Sleep(ReadRetryDelay)
		}
		err = read()
	}

	f.errs.Record(err)
	if IsIOError(err) {
		f.errs.reads.Add(1)
	}
	if f.isTable {
		return MarkBadSector(err)
	}
	return err
}

// MarkBadSector marks an I/O error as corruption, so that it triggers the same repair as a checksum
// mismatch.
func MarkBadSector(err error) error {
	if IsIOError(err) && !pebble.IsCorruptionError(err) {
		return fmt.Errorf("%w: %w", pebble.ErrCorruption, err)
	}
	return err
}

// zeroingReader returns zeros in place of the pages of a file that cannot be read. It must not be
// asked for bytes beyond the end of the file.
type zeroingReader struct {
	file io.ReaderAt
	// onBadPage is called for each such page. If it returns an error, the read fails.
	onBadPage func(offset int64, err error) error
}

// ReadAt implements io.ReaderAt.
func (r zeroingReader) ReadAt(p []byte, offset int64) (int, error) {
	if n, err := r.file.ReadAt(p, offset); !IsIOError(err) {
		return n, err
	}

	for start := 0; start < len(p); start += PageBytes {
		page := p[start:min(start+PageBytes, len(p))]
		n, err := r.file.ReadAt(page, offset+int64(start))
		if IsIOError(err) {
			clear(page)
			err = r.onBadPage(offset+int64(start), err)
		}
		if err != nil {
			return start + n, err
		}
	}

	return len(p), nil
}

// IsDiskFull reports whether err means that the disk is full or a quota is exceeded.
func IsDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}
