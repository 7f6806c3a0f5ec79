package store

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

const (
	// tableBufferBytes is the size of the write buffer for sstables.
	tableBufferBytes = 128 << 10
	// diskFullAttempts limits the attempts at an essential Pebble write that hits a full disk while
	// the store is opening or closing. The delay between attempts is twice diskFullBackoff.
	diskFullAttempts = 50
	// compactionCategory is the vfs.DiskWriteCategory that Pebble uses for the output of
	// compactions.
	compactionCategory = "pebble-compaction"
	// compactionStep is the number of bytes that a compaction writes between checks of free disk
	// space.
	compactionStep = 256 << 10
)

// guardedFS wraps the file system that Pebble uses.
//
// It terminates the process at the first failure to create, write or sync a log file, or to sync
// the log's directory, before Pebble sees the error. Pebble handles such failures inconsistently:
// it may report them from a much later sync, or panic with its locks held.
//
// A full disk is not fatal. Writes to sstables fail, because Pebble retries flushes and
// compactions. All other writes block until space is available, and reads continue.
type guardedFS struct {
	vfs.FS
	dir   string
	fatal func(error)
	space *space
	pacer *pacer
	errs  *diskErrors
	// attempts, unless 0, replaces diskFullAttempts.
	attempts int
	// positions tracks the synced lengths of the logs and the manifest.
	positions *positionTracker
	// serving is set once the store is open. Before that, a failure to create a file is returned by
	// Open and is not fatal.
	serving *atomic.Bool
	// direct, if not nil, creates a writer for a log file whose writes are durable without a
	// separate sync.
	direct func(name string, f vfs.File) (durableWriter, error)

	logs   sync.Mutex // held while a log file is created, renamed, emptied or removed
	newest int        // the number of the most recently created log file
}

// Unwrap implements vfs.FS.
func (g *guardedFS) Unwrap() vfs.FS { return g.FS }

// Create implements vfs.FS.
func (g *guardedFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	if c == compactionCategory {
		f, err := g.FS.Create(name, c)
		if err != nil {
			return nil, err
		}
		return g.newTable(&compactedTable{File: f, fs: g}), nil
	}

	return g.openForWriting(name, "creating", func() (vfs.File, error) {
		if err := g.syncBeforeMarker(name); err != nil {
			return nil, err
		}
		return g.FS.Create(name, c)
	})
}

// syncBeforeMarker syncs the directory if name is a marker file that is about to be created or
// removed. Pebble creates a manifest, creates the marker that points to it, removes the old marker,
// and only then syncs the directory. If a power failure persisted a later step without an earlier
// one, the database could not be opened.
func (g *guardedFS) syncBeforeMarker(name string) error {
	if !strings.HasPrefix(g.PathBase(name), "marker.") {
		return nil
	}
	return syncDir(g.FS, g.PathDir(name))
}

// ReuseForWrite implements vfs.FS.
func (g *guardedFS) ReuseForWrite(oldname, newname string, c vfs.DiskWriteCategory) (vfs.File, error) {
	g.untrack(oldname)
	return g.openForWriting(newname, "reusing", func() (vfs.File, error) {
		return g.FS.ReuseForWrite(oldname, newname, c)
	})
}

// Remove implements vfs.FS.
func (g *guardedFS) Remove(name string) error {
	if _, ok := g.logNumber(name); ok {
		g.logs.Lock()
		defer g.logs.Unlock()
	}
	if err := g.syncBeforeMarker(name); err != nil {
		return err
	}

	g.untrack(name)
	err := g.FS.Remove(name)
	g.errs.record(err)
	return err
}

// Open implements vfs.FS.
func (g *guardedFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	return retryingFS{g.FS, g.errs}.Open(name, opts...)
}

// OpenDir implements vfs.FS.
func (g *guardedFS) OpenDir(name string) (vfs.File, error) {
	f, err := g.FS.OpenDir(name)
	if err != nil || name != g.dir {
		return f, err
	}
	return &guardedDir{f, g}, nil
}

// openForWriting calls open and wraps the resulting file according to its type: sstable, log or
// other. action describes the operation in error messages.
func (g *guardedFS) openForWriting(name, action string, open func() (vfs.File, error)) (f vfs.File, err error) {
	if strings.HasSuffix(name, ".sst") {
		if g.errs.flushes.Load() > 0 {
			time.Sleep(flushRetryDelay) // Pebble holds no lock here, unlike in its callbacks
		}
		if f, err = open(); err != nil {
			return nil, err
		}
		return g.newTable(f), nil
	}

	number, isLog := g.logNumber(name)
	err = g.retryOnDiskFull(func() error {
		if isLog {
			g.logs.Lock()
			defer g.logs.Unlock()
		}
		if f, err = open(); err == nil && isLog {
			g.newest = max(g.newest, number)
		}
		return err
	})

	switch {
	case err != nil:
		if isLog && g.serving.Load() {
			g.fail(action, err)
		}
		return f, err
	case isLog:
		return g.track(name, g.newLog(name, f))
	}

	return g.track(name, essentialFile{f, g})
}

// logNumber parses the file number from the name of a log file. ok is false for other files.
func (g *guardedFS) logNumber(name string) (number int, ok bool) {
	base, ok := strings.CutSuffix(g.PathBase(name), ".log")
	if !ok {
		return 0, false
	}
	number, err := strconv.Atoi(base)
	return number, err == nil
}

// logFile describes a log file on disk.
type logFile struct {
	path   string
	number int
	bytes  int64
}

// logFiles lists all log files, including obsolete ones that Pebble keeps for recycling.
func (g *guardedFS) logFiles() (files []logFile, newest int, err error) {
	g.logs.Lock()
	defer g.logs.Unlock()
	return g.listLogs()
}

// listLogs is like logFiles, but the caller must hold g.logs.
func (g *guardedFS) listLogs() (files []logFile, newest int, err error) {
	names, err := g.List(g.dir)
	if err != nil {
		return nil, 0, err
	}

	for _, name := range names {
		number, ok := g.logNumber(name)
		if !ok {
			continue
		}

		path := g.PathJoin(g.dir, name)
		info, err := g.Stat(path)
		if err != nil {
			return nil, 0, err
		}
		files = append(files, logFile{path, number, info.Size()})
	}

	return files, g.newest, nil
}

// emptyLogs frees the disk space of the log files numbered up to last. The files must be obsolete,
// which means that Pebble keeps them only for recycling.
func (g *guardedFS) emptyLogs(last int) error {
	g.logs.Lock()
	defer g.logs.Unlock()

	files, _, err := g.listLogs()
	if err != nil {
		return err
	}

	for _, l := range files {
		if l.number > last || l.bytes == 0 {
			continue
		}

		f, err := g.FS.Create(l.path, vfs.WriteCategoryUnspecified) // replaces the old file
		if err != nil {
			return err
		}
		if err := f.Close(); err != nil {
			return err
		}
	}

	return nil
}

// fail terminates the process if err is not nil.
func (g *guardedFS) fail(action string, err error) {
	if err != nil {
		g.fatal(fmt.Errorf("store: %s the log: %w", action, err))
	}
}

// retryOnDiskFull calls the given function until it stops failing with a disk-full error. While the
// store is opening or closing, the attempts are limited. It sleeps outside Pebble's disk-full
// callback, because no file can be removed during that callback, and because quota errors do not
// trigger it.
func (g *guardedFS) retryOnDiskFull(do func() error) error {
	err := do()
	for attempt := 1; isDiskFull(err) && attempt < cmp.Or(g.attempts, diskFullAttempts); err = do() {
		if !g.serving.Load() || g.space.stopped() {
			attempt++
		}
		g.space.onFull()
	}
	return err
}

// essentialFile is a file that Pebble must be able to write, such as a log or a manifest. Its
// writes are retried on a full disk.
type essentialFile struct {
	vfs.File
	fs *guardedFS
}

// Write implements vfs.File.
func (f essentialFile) Write(p []byte) (n int, err error) {
	err = f.fs.retryOnDiskFull(func() error {
		written, err := f.File.Write(p[n:])
		n += written
		return err
	})
	return n, err
}

// tableWriter is an sstable file that is being written. It closes itself if a sync fails. Pebble
// closes a file only after a successful sync, and a deleted file keeps its disk space while it is
// open.
type tableWriter struct {
	bufferedFile
	pacer  *pacer
	since  time.Time // when the writer last resumed work; see pacer.step
	failed error
}

func (g *guardedFS) newTable(f vfs.File) *tableWriter {
	return &tableWriter{bufferedFile: newBufferedFile(f, tableBufferBytes), pacer: g.pacer, since: time.Now()}
}

// Write implements vfs.File.
func (f *tableWriter) Write(p []byte) (int, error) {
	f.since = f.pacer.step(f.since)
	return f.bufferedFile.Write(p)
}

// Sync implements vfs.File.
func (f *tableWriter) Sync() error { return f.syncOrClose(f.bufferedFile.Sync) }

// SyncData implements vfs.File.
func (f *tableWriter) SyncData() error { return f.syncOrClose(f.bufferedFile.SyncData) }

func (f *tableWriter) syncOrClose(sync func() error) error {
	if f.failed == nil {
		if f.failed = sync(); f.failed != nil {
			_ = f.File.Close() // Pebble abandons the sstable without closing it
		}
	}
	return f.failed
}

// Close implements vfs.File.
func (f *tableWriter) Close() error {
	if f.failed != nil {
		return f.failed
	}
	return f.bufferedFile.Close()
}

// compactedTable is an sstable file written by a compaction. Its writes fail if less than half of
// the disk reserve is free.
type compactedTable struct {
	vfs.File
	fs        *guardedFS
	unchecked int // bytes written since free space was last checked
}

// Write implements vfs.File.
func (f *compactedTable) Write(p []byte) (int, error) {
	f.unchecked += len(p)
	if f.unchecked >= compactionStep {
		f.unchecked = 0
		headroom := f.fs.space.reserve / 2
		usage, err := f.fs.GetDiskUsage(f.fs.dir)
		if err == nil && usage.AvailBytes < uint64(headroom) {
			return 0, fmt.Errorf("%w: compaction aborted to keep %d bytes free", syscall.ENOSPC, headroom)
		}
	}

	return f.File.Write(p)
}

// bufferedFile buffers writes until the buffer is full or the file is synced. Pebble otherwise
// issues one write per sstable block and one per commit, even when it delays the sync to group
// commits.
type bufferedFile struct {
	vfs.File
	buf *bufio.Writer
}

func newBufferedFile(f vfs.File, size int) bufferedFile {
	return bufferedFile{f, bufio.NewWriterSize(f, size)}
}

// Write implements vfs.File.
func (f bufferedFile) Write(p []byte) (int, error) { return f.buf.Write(p) }

// Sync implements vfs.File.
func (f bufferedFile) Sync() error { return errors.Join(f.buf.Flush(), f.File.Sync()) }

// SyncData implements vfs.File.
func (f bufferedFile) SyncData() error { return errors.Join(f.buf.Flush(), f.File.SyncData()) }

// SyncTo implements vfs.File.
func (f bufferedFile) SyncTo(length int64) (bool, error) {
	if err := f.buf.Flush(); err != nil {
		return false, err
	}
	return f.File.SyncTo(length)
}

// Close implements vfs.File.
func (f bufferedFile) Close() error { return errors.Join(f.buf.Flush(), f.File.Close()) }

// guardedDir wraps the directory that contains the log files.
type guardedDir struct {
	vfs.File
	fs *guardedFS
}

// Sync implements vfs.File.
func (d *guardedDir) Sync() error {
	err := d.fs.positions.syncDir(d.File.Sync)
	if d.fs.serving.Load() {
		d.fs.fail("syncing the directory of", err)
	}
	return err
}
