package socket

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"golang.org/x/net/nettest"
)

// tcp lists the methods beyond net.Conn that callers need.
type tcp interface {
	net.Conn
	syscall.Conn
	CloseWrite() error
	SetLinger(int) error
	SetWriteBuffer(int) error
}

func pair(t *testing.T) (dialed, accepted tcp) {
	t.Helper()
	ln, err := Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()

	keep := func(c net.Conn, err error) tcp {
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return c.(tcp)
	}
	return keep(Dial(t.Context(), ln.Addr().String())), keep(ln.Accept())
}

func TestConformance(t *testing.T) {
	nettest.TestConn(t, func() (net.Conn, net.Conn, func(), error) {
		a, b := pair(t)
		return a, b, func() { a.Close(); b.Close() }, nil
	})
}

func TestPartialWritesAreCompleted(t *testing.T) {
	a, b := pair(t)
	if err := a.SetWriteBuffer(4 << 10); err != nil {
		t.Fatal(err)
	}

	sent := make([]byte, 300_000)
	_, _ = rand.Read(sent)
	go func() {
		defer a.CloseWrite()
		for piece := range slices.Chunk(sent, 60_000) {
			if n, err := a.Write(piece); n != len(piece) || err != nil {
				t.Errorf("wrote %d of %d bytes: %v", n, len(piece), err)
			}
		}
	}()

	if got, err := io.ReadAll(b); err != nil || !bytes.Equal(got, sent) {
		t.Errorf("read %d of %d bytes, or others: %v", len(got), len(sent), err)
	}
}

func TestErrorsMatchPackageNet(t *testing.T) {
	a, b := pair(t)
	check := func(call func([]byte) (int, error), op string, want error) {
		t.Helper()
		n, err := call(make([]byte, 1))
		if e, ok := err.(*net.OpError); n != 0 || !ok || e.Op != op || !errors.Is(err, want) {
			t.Errorf("%d, %v; want %s: %v", n, err, op, want)
		}
	}

	_ = b.SetDeadline(time.Unix(1, 0))
	check(b.Read, "read", os.ErrDeadlineExceeded)
	_ = b.SetLinger(0)
	b.Close()
	check(b.Write, "write", net.ErrClosed)
	check(a.Read, "read", syscall.ECONNRESET)
	check(a.Write, "write", syscall.EPIPE)
}
