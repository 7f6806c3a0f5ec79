package store

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

var _ pageCachedFS = privateFS{}

func (privateFS) openDirect(path string, buf []byte) readerAtCloser {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECT, 0)
	if err != nil {
		return nil
	}

	// Some file systems accept the flag, and then reject the reads or need a larger alignment.
	if _, err := unix.Pread(int(f.Fd()), buf[:directAlignment], 0); errors.Is(err, unix.EINVAL) {
		_ = f.Close() // opened read-only
		return nil
	}
	return f
}

func (privateFS) evict(path string) {
	if f, err := os.Open(path); err == nil {
		_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
		_ = f.Close() // opened read-only
	}
}
