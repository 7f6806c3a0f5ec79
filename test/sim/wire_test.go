package sim

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// pair returns a connection between two hosts of a new network.
func pair(t *testing.T) (n *network, near, far net.Conn) {
	t.Helper()
	n = newNetwork(1)
	l, err := n.host(ip(2)).listen("127.0.0.2:1")
	if err != nil {
		t.Fatal(err)
	}

	near, err = n.host(ip(1)).dial(t.Context(), "127.0.0.2:1")
	if err != nil {
		t.Fatal(err)
	}

	far, err = l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	return n, near, far
}

func send(t *testing.T, c net.Conn, text string) {
	t.Helper()
	if n, err := io.WriteString(c, text); n != len(text) || err != nil {
		t.Fatalf("%d bytes of %q sent: %v", n, text, err)
	}
}

func receive(t *testing.T, c net.Conn, want string) {
	t.Helper()
	b := make([]byte, len(want))
	if _, err := io.ReadFull(c, b); err != nil || string(b) != want {
		t.Fatalf("got %q, %v, want %q", b, err, want)
	}
}

func wantReadError(t *testing.T, c net.Conn, want error) {
	t.Helper()
	if n, err := c.Read(make([]byte, 1)); n != 0 || !errors.Is(err, want) {
		t.Fatalf("read %d bytes, %v; want %v", n, err, want)
	}
}

func TestBytesArriveInOrderAfterDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, near, far := pair(t)
		began := time.Now()
		send(t, near, "one ")
		send(t, near, "two")
		receive(t, far, "one two")
		if took := time.Since(began); took < maxDelay/4 || took > maxDelay {
			t.Errorf("they took %v", took)
		}

		send(t, far, "back")
		receive(t, near, "back")
		send(t, near, "last")
		_ = near.Close()
		receive(t, far, "last")
		wantReadError(t, far, io.EOF)
		wantReadError(t, near, net.ErrClosed)
	})
}

func TestCutLinkBuffersData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, near, far := pair(t)
		n.cut(link{from: ip(1), to: ip(2)})
		send(t, near, "held")
		send(t, far, "the other way is whole")
		receive(t, near, "the other way is whole")
		_ = far.SetReadDeadline(time.Now().Add(time.Hour))
		wantReadError(t, far, os.ErrDeadlineExceeded)

		_ = far.SetReadDeadline(time.Time{})
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()

		if _, err := n.host(ip(2)).dial(ctx, "127.0.0.1:1"); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("dialling over half a link: %v", err)
		}

		n.heal()
		receive(t, far, "held")
	})
}

func TestResetDiscardsUnreadData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, near, far := pair(t)
		n.cut(link{from: ip(1), to: ip(2)})
		send(t, near, "lost")
		_ = near.(*conn).SetLinger(0)
		_ = near.Close()
		n.heal()
		wantReadError(t, far, syscall.ECONNRESET)
	})
}

func TestCrashResetsConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, near, far := pair(t)
		time.AfterFunc(time.Second, far.(*conn).in.to.crash)
		wantReadError(t, near, syscall.ECONNRESET)
		if _, err := n.host(ip(1)).dial(t.Context(), "127.0.0.2:1"); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("dialling a dead host: %v", err)
		}
		if _, err := n.host(ip(2)).listen("127.0.0.2:1"); err != nil {
			t.Errorf("the next life of the host: %v", err)
		}
	})
}

func TestFullWindowStopsTheWriter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, near, far := pair(t)
		send(t, near, string(make([]byte, windowBytes)))
		_ = near.SetWriteDeadline(time.Now().Add(time.Second))
		if _, err := near.Write([]byte("x")); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("a write into a full window: %v", err)
		}

		_ = near.SetWriteDeadline(time.Time{})
		read := make(chan struct{})
		time.AfterFunc(time.Second, func() {
			_, _ = io.CopyN(io.Discard, far, windowBytes)
			close(read)
		})

		send(t, near, "x")
		<-read
		receive(t, far, "x")
	})
}
