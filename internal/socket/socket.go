package socket

import (
	"context"
	"net"
)

// Listen is like [net.Listen] for TCP. The accepted connections have the methods of [net.TCPConn].
func Listen(addr string) (net.Listener, error) {
	ln, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, err
	}
	return directListener{ln.(*net.TCPListener)}, nil
}

// Dial connects to another node. TCP keep-alive is disabled because nodes send their own pings.
func Dial(ctx context.Context, addr string) (net.Conn, error) {
	d := net.Dialer{KeepAlive: -1}
	c, err := d.DialContext(ctx, "tcp", addr)
	return direct(c), err
}

type directListener struct{ *net.TCPListener }

// Accept implements [net.Listener].
func (l directListener) Accept() (net.Conn, error) {
	c, err := l.TCPListener.Accept()
	return direct(c), err
}
