package socket

import (
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"unsafe"
)

// maxDirectBytes limits the size of a direct read or write, and therefore how long the call can
// occupy its thread.
const maxDirectBytes = 64 << 10

// directConn is a TCP connection whose reads and writes bypass the scheduler.
type directConn struct {
	*net.TCPConn
	raw         syscall.RawConn
	read, write directCall
}

// directCall holds the arguments and results of a system call, so that reads and writes do not have
// to allocate a closure.
type directCall struct {
	trap uintptr
	try  func(fd uintptr) (done bool)

	mu    sync.Mutex
	p     []byte
	n     int
	errno syscall.Errno
}

// direct returns a connection that behaves like c and may be cheaper to use.
func direct(c net.Conn) net.Conn {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return c
	}

	raw, err := tcp.SyscallConn()
	if err != nil {
		return c
	}

	d := &directConn{TCPConn: tcp, raw: raw}
	d.read.trap = syscall.SYS_READ
	d.read.try = d.read.invoke
	d.write.trap = syscall.SYS_WRITE
	d.write.try = d.write.invoke
	return d
}

func (d *directCall) invoke(fd uintptr) (done bool) {
	for {
		n, _, errno := syscall.RawSyscall(d.trap, fd, uintptr(unsafe.Pointer(&d.p[0])), uintptr(len(d.p)))
		if errno != syscall.EINTR {
			d.n = int(n)
			d.errno = errno
			return errno != syscall.EAGAIN
		}
	}
}

// Read implements [net.Conn].
func (c *directConn) Read(p []byte) (int, error) {
	if len(p) == 0 || len(p) > maxDirectBytes {
		return c.TCPConn.Read(p)
	}

	c.read.mu.Lock()
	defer c.read.mu.Unlock()

	c.read.p = p
	n, err := c.result("read", &c.read, c.raw.Read(c.read.try))
	if n == 0 && err == nil {
		return 0, io.EOF
	}
	return n, err
}

// Write implements [net.Conn].
func (c *directConn) Write(p []byte) (int, error) {
	c.write.mu.Lock()
	defer c.write.mu.Unlock()

	if len(p) == 0 || len(p) > maxDirectBytes {
		return c.TCPConn.Write(p)
	}

	c.write.p = p
	n, err := c.result("write", &c.write, c.raw.Write(c.write.try))
	if err != nil || n == len(p) {
		return n, err
	}

	rest, err := c.TCPConn.Write(p[n:])
	return n + rest, err
}

// result converts the result of a system call to the form that package net returns. The operation
// name matters because net/http uses it to detect that a client has disconnected.
func (c *directConn) result(op string, d *directCall, err error) (int, error) {
	d.p = nil
	if failed, ok := err.(*net.OpError); ok {
		failed.Op = op
	}

	switch {
	case err != nil:
		return 0, err
	case d.errno != 0:
		return 0, &net.OpError{
			Op:     op,
			Net:    "tcp",
			Source: c.LocalAddr(),
			Addr:   c.RemoteAddr(),
			Err:    os.NewSyscallError(op, d.errno),
		}
	}

	return d.n, nil
}
