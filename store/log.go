package store

import (
	"errors"
	"io"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/uring"
)

const (
	// logStep is how much of a log file is laid out on the disk at a time. The
	// engine asks for a whole memtable's worth at once, which an idle store would
	// keep for nothing.
	logStep = 1 << 20
	// logBufferBytes is the most that is kept back of a log file between two syncs.
	logBufferBytes = 32 << 10
	// zeroStep is how far a growing log file is filled with zeros at a time, and smallSync the
	// most bytes between two syncs at which that is done, since it writes all bytes twice.
	zeroStep  = 256 << 10
	smallSync = 64 << 10
)

// durableWriter writes to a file as if that had been opened with O_DSYNC.
type durableWriter interface {
	io.WriterAt
	io.Closer
	// MoveTo sets the offset of the file, which WriteAt leaves alone.
	MoveTo(offset int64) error
}

// ringFor writes a log file of the machine's own file system through io_uring.
func (s *Store) ringFor(name string, f vfs.File) (durableWriter, error) {
	w, err := uring.NewWriter(f.Fd(), func(took time.Duration) {
		s.onSlowDisk(vfs.DiskSlowInfo{Path: name, OpType: vfs.OpTypeSyncData, Duration: took})
	})
	if err != nil {
		s.log.Debug("the log is written without io_uring", "why", err)
		return nil, err
	}
	return w, nil
}

// bufferedLog is a log file as the engine sees it.
type bufferedLog struct {
	bufferedFile
	log *guardedLog
}

func (g *guardedFS) newLog(name string, f vfs.File) bufferedLog {
	log := &guardedLog{File: neededFile{f, g}, fs: g}
	if g.direct != nil {
		log.direct, _ = g.direct(name, f) // the log does without
	}
	return bufferedLog{buffered(log, logBufferBytes), log}
}

// SyncData implements vfs.File.
func (f bufferedLog) SyncData() error {
	f.log.syncing = true
	defer func() { f.log.syncing = false }()
	return f.bufferedFile.SyncData()
}

// guardedLog is a log file.
type guardedLog struct {
	vfs.File
	fs            *guardedFS
	written, laid int64 // bytes
	synced, size  int64 // bytes; the file may be larger than size

	// direct, unless nil, takes a write that a sync follows, if nothing before it needs that sync.
	direct  durableWriter
	syncing bool // the next write is the last before a sync
	clean   bool // all that was written is on disk
	astray  bool // direct has written, so the file's offset is behind
}

// Preallocate implements vfs.File. It leaves that to Write.
func (f *guardedLog) Preallocate(int64, int64) error { return nil }

// Write implements vfs.File.
func (f *guardedLog) Write(p []byte) (int, error) {
	offset := f.written
	// It makes syncs cheaper, and holds what is still written once the disk is full.
	for f.written += int64(len(p)); f.laid < f.written+logStep; f.laid += logStep {
		_ = f.File.Preallocate(f.laid, logStep)
	}
	if f.direct != nil && f.syncing && f.clean {
		_, err := f.direct.WriteAt(p, offset)
		if err == nil {
			f.astray = true
			return len(p), nil
		}
		if errors.Is(err, syscall.EIO) {
			f.fs.fail("writing", err)
		}
		// All that may be lost is written once more, in the way that can wait for space.
	}
	if f.clean = false; f.astray {
		f.fs.fail("seeking in", f.direct.MoveTo(offset))
		f.astray = false
	}
	n, err := f.File.Write(p)
	f.fs.fail("writing", err)
	return n, err
}

// Close implements vfs.File.
func (f *guardedLog) Close() error {
	if f.direct != nil {
		_ = f.direct.Close() // it holds nothing back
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
func (f *guardedLog) SyncData() error {
	if f.zeroAhead(); f.clean && f.direct != nil {
		return nil
	}
	err := f.File.SyncData()
	f.fs.fail("syncing", err)
	f.clean = true
	return err
}

var zeros [zeroStep]byte

// zeroAhead appends zeros to a busy log that has reached the end of its file. A sync that
// extends a file must also write its inode, preallocated or not, and so takes twice as long as
// one that overwrites. To the engine the zeros are like the stale end of a reused log.
func (f *guardedLog) zeroAhead() {
	unsynced := f.written - f.synced
	f.synced = f.written
	if f.written < max(f.size, zeroStep) || unsynced > smallSync {
		return
	}
	if info, err := f.Stat(); err == nil && info.Size() > f.written {
		f.size = info.Size() // it is a reused one
		return
	}
	_, _ = f.WriteAt(zeros[:], f.written) // the log is sound without them
	f.size, f.clean = f.written+zeroStep, false
}

// SyncTo implements vfs.File.
func (f *guardedLog) SyncTo(length int64) (bool, error) {
	full, err := f.File.SyncTo(length)
	f.fs.fail("syncing", err)
	return full, err
}
