package store

import (
	"bufio"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

const (
	// tableBufferBytes is how much of a table is written at a time.
	tableBufferBytes = 128 << 10
	// fullTries is how often a write that the engine cannot do without is tried on a full
	// disk while the store opens or closes. Between two it waits twice for spacePause.
	fullTries = 50
	// compactionCategory is what the engine says of the tables that compactions write.
	compactionCategory = "pebble-compaction"
	// compactionStep is how much a compaction writes before free space is looked at again.
	compactionStep = 256 << 10
)

// guardedFS is the file system as the engine sees it.
//
// It ends the process at the first failure to write, sync or begin a
// log file, or to sync the directory that holds it, before the engine learns
// of it. The engine's own answers to such failures range from an error that a
// sync much later gives to a panic that leaves its locks in disorder.
//
// A full disk is no such failure: only tables may fail for it, as flushes and compactions
// are repeated. Everything else waits until there is space, while reads go on.
type guardedFS struct {
	vfs.FS
	dir   string
	fatal func(error)
	space *space
	pacer *pacer
	// positions follows how far the logs and the manifest are synced.
	positions *positionTracker
	// serving is set once the store is open: until then a file that cannot be
	// made is an error of Open.
	serving *atomic.Bool
	// direct, unless nil, makes a writer whose writes to a log file are durable by themselves.
	direct func(name string, f vfs.File) (durableWriter, error)

	logs   sync.Mutex // held while a log file is made, renamed, emptied or removed
	newest int        // the number of the log file that was begun last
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
	return g.begin(name, "creating", func() (vfs.File, error) {
		if err := g.beforeMarker(name); err != nil {
			return nil, err
		}
		return g.FS.Create(name, c)
	})
}

// beforeMarker syncs the directory before a marker file is made or removed. The engine makes a
// manifest, makes the marker that names it, removes the old marker, and only then syncs the
// directory. A power loss that kept a later step without an earlier one would leave no database.
func (g *guardedFS) beforeMarker(name string) error {
	if !strings.HasPrefix(g.PathBase(name), "marker.") {
		return nil
	}
	return syncDir(g.FS, g.PathDir(name))
}

// ReuseForWrite implements vfs.FS.
func (g *guardedFS) ReuseForWrite(oldname, newname string, c vfs.DiskWriteCategory) (vfs.File, error) {
	g.untrack(oldname)
	return g.begin(newname, "reusing", func() (vfs.File, error) { return g.FS.ReuseForWrite(oldname, newname, c) })
}

// Remove implements vfs.FS.
func (g *guardedFS) Remove(name string) error {
	if _, ok := g.logNumber(name); ok {
		g.logs.Lock()
		defer g.logs.Unlock()
	}
	if err := g.beforeMarker(name); err != nil {
		return err
	}
	g.untrack(name)
	return g.FS.Remove(name)
}

// Open implements vfs.FS.
func (g *guardedFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	return openForReading(g.FS, name, opts...)
}

// openForReading opens a file. If it is a table, its bad sectors count as damage.
func openForReading(fsys vfs.FS, name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := fsys.Open(name, opts...)
	if err != nil || !strings.HasSuffix(name, ".sst") {
		return f, err
	}
	return readableTable{f}, nil
}

type readableTable struct{ vfs.File }

// ReadAt implements vfs.File. It retries after an I/O error, so that a brief fault of the disk's
// connection is not taken for damage.
func (f readableTable) ReadAt(p []byte, offset int64) (n int, err error) {
	const attempts = 3
	for range attempts {
		if n, err = f.File.ReadAt(p, offset); !errors.Is(err, syscall.EIO) {
			break
		}
	}
	return n, markBadSector(err)
}

// markBadSector marks an I/O error as corruption, so that it is repaired like a wrong checksum. This
// is how a disk reports a sector that it cannot read, and how btrfs and ZFS report a wrong checksum.
func markBadSector(err error) error {
	if errors.Is(err, syscall.EIO) && !pebble.IsCorruptionError(err) {
		return fmt.Errorf("%w: %w", pebble.ErrCorruption, err)
	}
	return err
}

// OpenDir implements vfs.FS.
func (g *guardedFS) OpenDir(name string) (vfs.File, error) {
	f, err := g.FS.OpenDir(name)
	if err != nil || name != g.dir {
		return f, err
	}
	return &guardedDir{f, g}, nil
}

// begin opens a file to be written.
func (g *guardedFS) begin(name, doing string, open func() (vfs.File, error)) (f vfs.File, err error) {
	if strings.HasSuffix(name, ".sst") {
		if f, err = open(); err != nil {
			return nil, err
		}
		return g.newTable(f), nil
	}
	number, isLog := g.logNumber(name)
	err = g.onceThereIsSpace(func() error {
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
			g.fail(doing, err)
		}
		return f, err
	case isLog:
		return g.track(name, g.newLog(name, f))
	}
	return g.track(name, neededFile{f, g})
}

// logNumber gives the number in the name of a log file.
func (g *guardedFS) logNumber(name string) (number int, ok bool) {
	base, ok := strings.CutSuffix(g.PathBase(name), ".log")
	if !ok {
		return 0, false
	}
	number, err := strconv.Atoi(base)
	return number, err == nil
}

// logFile is a log file that is on the disk.
type logFile struct {
	path   string
	number int
	bytes  int64
}

// logFiles lists the log files, those that are kept to be written over included.
func (g *guardedFS) logFiles() (files []logFile, newest int, err error) {
	g.logs.Lock()
	defer g.logs.Unlock()
	return g.listLogs()
}

// listLogs does what logFiles does. logs is held.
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

// emptyLogs gives back the space of the log files up to a number, all of which
// the engine needs no more, and keeps to write over them.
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
		f, err := g.FS.Create(l.path, vfs.WriteCategoryUnspecified) // in place of the old one
		if err != nil {
			return err
		}
		if err := f.Close(); err != nil {
			return err
		}
	}
	return nil
}

// fail ends the process if there is an error.
func (g *guardedFS) fail(doing string, err error) {
	if err != nil {
		g.fatal(fmt.Errorf("store: %s the log: %w", doing, err))
	}
}

// onceThereIsSpace repeats what fails for a full disk. It pauses where the engine's own
// callback has returned: during that nothing can be removed, and a quota has none.
func (g *guardedFS) onceThereIsSpace(do func() error) error {
	err := do()
	for tries := 1; isDiskFull(err) && tries < fullTries; err = do() {
		if !g.serving.Load() || g.space.stopped() {
			tries++
		}
		g.space.onFull()
	}
	return err
}

// neededFile is a file without which the engine cannot go on: its logs, and
// those in which it keeps its own state.
type neededFile struct {
	vfs.File
	fs *guardedFS
}

// Write implements vfs.File.
func (f neededFile) Write(p []byte) (n int, err error) {
	err = f.fs.onceThereIsSpace(func() error {
		more, err := f.File.Write(p[n:])
		n += more
		return err
	})
	return n, err
}

// table is a table that is being written. It closes itself when a sync fails: the engine closes
// a file only after it has synced it, and one that is removed while open keeps its space.
type table struct {
	bufferedFile
	pacer  *pacer
	since  time.Time // its writer has not rested
	failed error
}

func (g *guardedFS) newTable(f vfs.File) *table {
	return &table{bufferedFile: buffered(f, tableBufferBytes), pacer: g.pacer, since: time.Now()}
}

// Write implements vfs.File.
func (f *table) Write(p []byte) (int, error) {
	f.since = f.pacer.step(f.since)
	return f.bufferedFile.Write(p)
}

// Sync implements vfs.File.
func (f *table) Sync() error { return f.syncOrClose(f.bufferedFile.Sync) }

// SyncData implements vfs.File.
func (f *table) SyncData() error { return f.syncOrClose(f.bufferedFile.SyncData) }

func (f *table) syncOrClose(sync func() error) error {
	if f.failed == nil {
		if f.failed = sync(); f.failed != nil {
			_ = f.File.Close() // the engine gives the table up
		}
	}
	return f.failed
}

// Close implements vfs.File.
func (f *table) Close() error {
	if f.failed != nil {
		return f.failed
	}
	return f.bufferedFile.Close()
}

// compactedTable is a table that a compaction writes.
type compactedTable struct {
	vfs.File
	fs     *guardedFS
	unseen int // bytes since free space was looked at
}

// Write implements vfs.File.
func (f *compactedTable) Write(p []byte) (int, error) {
	if f.unseen += len(p); f.unseen >= compactionStep {
		f.unseen = 0
		spare := f.fs.space.reserve / 2
		usage, err := f.fs.GetDiskUsage(f.fs.dir)
		if err == nil && usage.AvailBytes < uint64(spare) {
			return 0, fmt.Errorf("%w: a compaction leaves %d bytes free", syscall.ENOSPC, spare)
		}
	}
	return f.File.Write(p)
}

// bufferedFile gathers writes until it is full or synced. The engine writes each block of a
// table by itself, and each commit to the log, even while it holds the sync back for others.
type bufferedFile struct {
	vfs.File
	buf *bufio.Writer
}

func buffered(f vfs.File, size int) bufferedFile {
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

// guardedDir is the directory of the log files.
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
