//go:build unix

package server

import (
	"math"
	"os"
	"syscall"
)

// descriptorLimit is how many files this process may open. Go has raised it to
// the hard limit by now.
func descriptorLimit() uint64 {
	var l syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &l); err != nil {
		return math.MaxUint64
	}
	return uint64(l.Cur)
}

// openDescriptors counts the files that this process has open; it may count too few. It
// works when none is left, and does not take longer when there are many.
func openDescriptors(limit int) int {
	if dir, err := os.Stat("/proc/self/fd"); err == nil && dir.Size() > 0 {
		return int(dir.Size()) // Linux 6.2 and later
	}
	// A new descriptor has the lowest free number, so all below it are in use.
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
