package disk

import "github.com/cockroachdb/pebble/v2/vfs"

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
)

// newLog returns the file that Pebble writes a log to.
func (g *GuardedFS) newLog(f vfs.File) vfs.File {
	return newBufferedFile(&guardedLog{File: essentialFile{f, g}, fs: g}, logBufferBytes)
}

// guardedLog is a log file that preallocates its space and treats write and sync errors as fatal.
type guardedLog struct {
	vfs.File
	fs                    *GuardedFS
	written, preallocated int64 // bytes
	synced, size          int64 // bytes; the file may be larger than size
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

	l.written += int64(len(p))
	n, err := l.File.Write(p)
	l.fs.fail("writing", err)
	return n, err
}

// Sync implements vfs.File.
func (l *guardedLog) Sync() error {
	err := l.File.Sync()
	l.fs.fail("syncing", err)
	return err
}

// SyncData implements vfs.File.
func (l *guardedLog) SyncData() error {
	if n := l.zeroFillBytes(); n > 0 {
		_, _ = l.WriteAt(zeros[:n], l.written) // best effort: the zeros are only an optimization
		l.size = l.written + n
	}

	err := l.File.SyncData()
	l.fs.fail("syncing", err)
	l.synced = l.written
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
		l.size = info.Size() // the log is recycled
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
