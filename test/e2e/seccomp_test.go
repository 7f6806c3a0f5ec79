//go:build disks

package e2e

import (
	"fmt"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// withoutUring calls start on a thread whose child processes may not use io_uring. Like the default
// profile of Docker, it uses a seccomp filter that fails io_uring_setup with EPERM.
func withoutUring(start func() error) error {
	result := make(chan error)
	go func() {
		// A filter cannot be removed. The thread stays locked, so that it ends with this goroutine.
		runtime.LockOSThread()
		if err := denyUringOnThread(); err != nil {
			result <- fmt.Errorf("install a seccomp filter: %w", err)
			return
		}
		result <- start()
	}()

	return <-result
}

func denyUringOnThread() error {
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // Load the number of the system call.
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_IO_URING_SETUP, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EPERM)},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	}

	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return err
	}

	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	_, _, errno := unix.Syscall(unix.SYS_PRCTL, unix.PR_SET_SECCOMP,
		unix.SECCOMP_MODE_FILTER, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return errno
	}
	return nil
}
