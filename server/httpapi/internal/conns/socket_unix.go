//go:build unix && !aix && !solaris

package conns

import (
	"net"
	"os"
	"syscall"
)

// hasInput reports whether the kernel has unread data for c. This can happen if the goroutine that
// reads c has not been scheduled yet. It returns false if the check is not possible.
func hasInput(c net.Conn) (has bool) {
	s, ok := c.(syscall.Conn)
	if !ok {
		return false
	}

	raw, err := s.SyscallConn()
	if err != nil {
		return false
	}

	err = raw.Control(func(fd uintptr) {
		n, _, err := syscall.Recvfrom(int(fd), make([]byte, 1), syscall.MSG_PEEK|syscall.MSG_DONTWAIT)
		has = err == nil && n > 0
	})
	return has && err == nil
}

// acceptBacklog accepts all connections that the kernel has established for ln, and then stops the
// kernel from establishing more. It uses raw system calls, so that the gap between the two steps
// does not depend on goroutine scheduling.
func acceptBacklog(ln net.Listener) (waiting []net.Conn) {
	s, ok := ln.(syscall.Conn)
	if !ok {
		return nil
	}

	raw, err := s.SyscallConn()
	if err != nil {
		return nil
	}

	var fds []int
	_ = raw.Control(func(listener uintptr) { // An error means that ln is already closed.
		fds = acceptAll(int(listener))
		// Some systems do not support shutdown on a listener. The caller closes it soon anyway.
		_ = syscall.Shutdown(int(listener), syscall.SHUT_RD)
	})

	for _, fd := range fds {
		if c, err := connOf(fd); err == nil {
			waiting = append(waiting, c)
		}
	}

	return waiting
}

// acceptAll accepts connections until the backlog is empty or an error occurs. It does not block,
// because Go's listeners are non-blocking.
func acceptAll(listener int) (fds []int) {
	for {
		fd, _, err := syscall.Accept(listener)
		switch err {
		case nil:
			fds = append(fds, fd)
		case syscall.EINTR, syscall.ECONNABORTED:
		default: // usually EAGAIN
			return fds
		}
	}
}

// connOf converts fd to a [net.Conn]. It takes ownership of fd.
func connOf(fd int) (net.Conn, error) {
	syscall.CloseOnExec(fd)
	f := os.NewFile(uintptr(fd), "")
	defer func() { _ = f.Close() }() // net.FileConn duplicates the descriptor.
	return net.FileConn(f)
}
