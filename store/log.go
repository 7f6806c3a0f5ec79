package store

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
	// logStep is how much of a log file is laid out on the disk at a time. The
	// engine asks for a whole memtable's worth at once, which an idle store would
	// keep for nothing.
	logStep = 1 << 20
	// logBufferBytes is the most that is kept back of a log file between two syncs.
	logBufferBytes = 64 << 10
	// zeroStep is how far a growing log file is filled with zeros at a time, and smallSync the
	// most bytes between two syncs at which that is done, since it writes all bytes twice.
	zeroStep  = 256 << 10
	smallSync = 64 << 10
	// pageBytes is the unit of writes to a log with a direct writer. To write a part of a page that is not in
	// memory, as those of a reused log often are not, the system would first read it.
	pageBytes = 4 << 10
)

// durableWriter writes to a file as if that had been opened with O_DSYNC.
type durableWriter interface {
	io.WriterAt
	io.Closer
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
	if err := w.BypassCache(name); err != nil {
		s.log.Debug("the log is written through the page cache", "why", err)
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
	if log.direct != nil {
		log.pages = make([]byte, 0, logBufferBytes+zeroStep+2*pageBytes) // Go aligns what is so large to a page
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
	pages   []byte // the log from the start of its last page, or of the first that is still to be written
	syncing bool   // the next write is the last before a sync
	clean   bool   // all that was written is on disk
}

// Preallocate implements vfs.File. It leaves that to Write.
func (f *guardedLog) Preallocate(int64, int64) error { return nil }

// Write implements vfs.File.
func (f *guardedLog) Write(p []byte) (int, error) {
	// It makes syncs cheaper, and holds what is still written once the disk is full.
	for ; f.laid < f.written+int64(len(p))+logStep; f.laid += logStep {
		_ = f.File.Preallocate(f.laid, logStep)
	}
	if f.direct == nil {
		f.written += int64(len(p))
		n, err := f.File.Write(p)
		f.fs.fail("writing", err)
		return n, err
	}
	for piece := range slices.Chunk(p, logBufferBytes) {
		f.pages, f.written = append(f.pages, piece...), f.written+int64(len(piece))
		if err := f.writePages(); err != nil {
			f.fs.fail("writing", err)
			return 0, err
		}
		f.pages = append(f.pages[:0], f.pages[len(f.pages)&^(pageBytes-1):]...)
	}
	return len(p), nil
}

// writePages writes the end of the log, with zeros up to the end of a page.
func (f *guardedLog) writePages() error {
	start := f.written - int64(len(f.pages))
	if f.syncing && f.clean {
		zeros := f.zerosWanted()
		_, err := f.direct.WriteAt(padded(f.pages, int(zeros)), start)
		if err == nil {
			f.size = max(f.size, f.written+zeros)
		}
		if err == nil || errors.Is(err, syscall.EIO) {
			return err
		}
		// All that may be lost is written once more, in the way that can wait for space.
	}
	f.clean = false
	return f.fs.onceThereIsSpace(func() error {
		_, err := f.WriteAt(padded(f.pages, 0), start)
		return err
	})
}

// padded is b with so many zeros and more, up to the end of a page. b has room for them.
func padded(b []byte, zeros int) []byte {
	whole := b[:(len(b)+zeros+pageBytes-1)&^(pageBytes-1)]
	clear(whole[len(b):])
	return whole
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
func (f *guardedLog) SyncData() (err error) {
	if !f.clean || f.direct == nil {
		if n := f.zerosWanted(); n > 0 {
			_, _ = f.WriteAt(zeros[:n], f.written) // the log is sound without them
			f.size = f.written + n
		}
		err = f.File.SyncData()
		f.fs.fail("syncing", err)
	}
	f.synced, f.clean = f.written, true
	return err
}

var zeros [zeroStep]byte

// zerosWanted is how many zeros are to follow a busy log that has reached the end of its file. A
// sync that extends a file must also write its inode, preallocated or not, and so takes twice as
// long as one that overwrites. To the engine the zeros are like the stale end of a reused log.
func (f *guardedLog) zerosWanted() int64 {
	if f.written < max(f.size, zeroStep) || f.written-f.synced > smallSync {
		return 0
	}
	if info, err := f.Stat(); err == nil && info.Size() > f.written {
		f.size = info.Size() // it is a reused one, or its last page is padded
		return 0
	}
	return zeroStep
}

// SyncTo implements vfs.File.
func (f *guardedLog) SyncTo(length int64) (bool, error) {
	full, err := f.File.SyncTo(length)
	f.fs.fail("syncing", err)
	return full, err
}
