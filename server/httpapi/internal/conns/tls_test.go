package conns

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"starling/internal/certs"
	"starling/internal/certs/certstest"
)

// countedConn counts the calls of Read.
type countedConn struct {
	net.Conn
	reads int
}

func (c *countedConn) Read(b []byte) (int, error) {
	c.reads++
	return c.Conn.Read(b)
}

func TestFastRequestSkipsDisconnectCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := certstest.New(t)
		near, far := net.Pipe()
		defer near.Close()

		socket := &countedConn{Conn: near}
		conn := newHTTP1Conn(tls.Server(socket, ca.Node("n1", certs.Require).ClientPort()))
		go func() {
			client := tls.Client(far, ca.Client(""))
			go func() { _, _ = io.Copy(io.Discard, client) }()
			_, _ = client.Write([]byte("x"))
		}()

		if err := conn.Handshake(); err != nil {
			t.Fatal(err)
		}

		b := make([]byte, 1)
		before := socket.reads
		time.AfterFunc(watchAfter/2, func() { _ = conn.SetReadDeadline(time.Unix(1, 0)) })
		if _, err := conn.Read(b); !errors.Is(err, os.ErrDeadlineExceeded) || socket.reads != before {
			t.Errorf("an interrupted read: %v, after %d reads of the socket", err, socket.reads-before)
		}

		// A deadline that no read has hit is cleared by the next deadline.
		_, _ = conn.SetReadDeadline(time.Unix(1, 0)), conn.SetReadDeadline(time.Time{})
		if _, err := conn.Read(b); err != nil || b[0] != 'x' {
			t.Errorf("an uninterrupted read: %q, %v", b, err)
		}
	})
}
