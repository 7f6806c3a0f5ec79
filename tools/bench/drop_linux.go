package main

import (
	"errors"
	"fmt"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// whileDroppingPackets runs fn while the kernel drops every packet for the open sockets of a
// process, including requests for new connections. Unlike a firewall rule, this affects no other
// process.
func whileDroppingPackets(pid int, fn func() error) error {
	dropAll := &unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}

	// The calls fail for the files that are not sockets.
	err := forEachFile(pid, func(fd int) {
		_ = unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, dropAll)
	})
	if err != nil {
		return fmt.Errorf("access the sockets of process %d, which needs root: %w", pid, err)
	}

	return errors.Join(fn(), forEachFile(pid, func(fd int) {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DETACH_FILTER, 0)
	}))
}

// forEachFile calls fn with a duplicate of each file descriptor of a process.
func forEachFile(pid int, fn func(fd int)) error {
	process, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return err
	}
	defer unix.Close(process)

	entries, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid))
	for _, entry := range entries {
		number, _ := strconv.Atoi(entry.Name())
		switch fd, err := unix.PidfdGetfd(process, number, 0); {
		case err == nil:
			fn(fd)
			_ = unix.Close(fd)
		case !errors.Is(err, unix.EBADF): // The process may have closed the file in the meantime.
			return err
		}
	}

	return err
}
