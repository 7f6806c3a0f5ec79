package disk

import (
	"bytes"
	"errors"
	"io"
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

var _ pageCachedFS = privateFS{}

// OpenDirect implements pageCachedFS.
func (privateFS) OpenDirect(path string, buf []byte) DirectReader {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECT, 0)
	if err == nil {
		// Some file systems accept the flag, and then reject the reads or need a larger alignment.
		if _, err := unix.Pread(int(f.Fd()), buf[:directAlignment], 0); !errors.Is(err, unix.EINVAL) {
			return newDiskFile(f)
		}
		_ = f.Close() // opened read-only
	}

	if f, err = os.Open(path); err != nil {
		return nil
	}
	return newDiskFile(f)
}

// A diskFile reads a file from the disk, whether or not O_DIRECT takes effect. ext4 silently
// ignores that flag with data=journal and with most uses of fscrypt, and btrfs ignores it for
// compressed extents. A diskFile therefore checks each read against the kernel's I/O accounting. If
// the read was served from the page cache, it evicts the pages and reads them again.
type diskFile struct {
	*os.File
	// cached is a buffer for the contents of the page cache before an eviction.
	cached []byte
	// evicted holds the last such contents that differed from the disk, and evictedAt their offset.
	evicted   []byte
	evictedAt int64
}

func newDiskFile(f *os.File) *diskFile {
	// Disable read-ahead, which would be counted as if the requested bytes had come from the disk.
	_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_RANDOM)
	return &diskFile{File: f}
}

// ReadAt implements io.ReaderAt.
func (f *diskFile) ReadAt(p []byte, offset int64) (int, error) {
	n, isFromDisk, err := f.readAndMeasure(p, offset)
	if isFromDisk {
		return n, err
	}
	f.cached = append(f.cached[:0], p[:n]...)

	// The kernel evicts only the folios that lie entirely within the range. The largest folio is a
	// huge page, which covers one page of 8-byte page table entries.
	page := int64(os.Getpagesize())
	for _, folio := range [...]int64{page, page * page / 8} {
		start := offset &^ (folio - 1)
		end := (offset + int64(len(p)) + folio - 1) &^ (folio - 1)
		_ = unix.Fadvise(int(f.Fd()), start, end-start, unix.FADV_DONTNEED)

		if n, isFromDisk, err = f.readAndMeasure(p, offset); isFromDisk {
			break
		}
	}

	if !bytes.Equal(p[:n], f.cached) {
		f.evicted, f.cached = f.cached, f.evicted
		f.evictedAt = offset
	}
	return n, err
}

// readAndMeasure reads once, and reports whether the kernel fetched at least the returned number of
// bytes from the disk. A kernel without I/O accounting reports none, which only costs extra reads.
func (f *diskFile) readAndMeasure(p []byte, offset int64) (n int, isFromDisk bool, err error) {
	const blockBytes = 512 // the unit of Rusage.Inblock

	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	var before, after unix.Rusage
	_ = unix.Getrusage(unix.RUSAGE_THREAD, &before)
	n, err = f.File.ReadAt(p, offset)
	_ = unix.Getrusage(unix.RUSAGE_THREAD, &after)

	return n, int64(after.Inblock-before.Inblock)*blockBytes >= int64(n), err
}

// WithEvicted implements DirectReader.
func (f *diskFile) WithEvicted(cached io.ReaderAt) io.ReaderAt {
	return overlay{cached, f.evicted, f.evictedAt}
}

// An overlay is a file in which the bytes from start on are replaced by data.
type overlay struct {
	file  io.ReaderAt
	data  []byte
	start int64
}

// ReadAt implements io.ReaderAt.
func (o overlay) ReadAt(p []byte, offset int64) (int, error) {
	n, err := o.file.ReadAt(p, offset)

	from := max(offset, o.start)
	to := min(offset+int64(n), o.start+int64(len(o.data)))
	if from < to {
		copy(p[from-offset:], o.data[from-o.start:to-o.start])
	}
	return n, err
}

// Evict implements pageCachedFS.
func (privateFS) Evict(path string) {
	if f, err := os.Open(path); err == nil {
		_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
		_ = f.Close() // opened read-only
	}
}
