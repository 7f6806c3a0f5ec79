//go:build unix

package server

import (
	"math"
	"os"
	"syscall"
)

// descriptorLimit returns the maximum number of open files. The Go runtime has already raised it to
// the hard limit.
func descriptorLimit() uint64 {
	var l syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &l); err != nil {
		return math.MaxUint64
	}
	return uint64(l.Cur)
}

// openDescriptors returns a lower bound on the number of open files. It runs in constant time and
// works even when no descriptors are left.
func openDescriptors(limit int) int {
	if dir, err := os.Stat("/proc/self/fd"); err == nil && dir.Size() > 0 {
		return int(dir.Size()) // Linux 6.2 and later
	}

	// open returns the lowest unused descriptor, so the number it returns is a lower bound on the
	// count of open descriptors.
	fd, err := syscall.Open(os.DevNull, syscall.O_RDONLY|syscall.O_CLOEXEC, 0)
	switch err {
	case nil:
		_ = syscall.Close(fd)
		return fd
	case syscall.EMFILE:
		return limit
	default:
		return 0
	}
}
