package socket

import (
	"context"
	"net"
)

// Listen is [net.Listen] for TCP. Its connections have the methods of a [net.TCPConn].
func Listen(addr string) (net.Listener, error) {
	ln, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, err
	}
	return directListener{ln.(*net.TCPListener)}, nil
}

// Dial connects to another node. It sends no keep-alive probes: nodes ping each other.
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
