package conns

import (
	"errors"
	"io"
	"net"
	"runtime"
	"syscall"
	"testing"
	"time"

	"starling/internal/skiptest"
	"starling/internal/waittest"
	"starling/server/httpapi/internal/metrics"
)

// Unread bytes in the kernel's buffer count as activity on a connection.
func TestInputIsSeenBeforeItIsRead(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()

	mine, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer mine.Close()

	theirs, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer theirs.Close()

	c := &servedConn{Conn: theirs}
	now := time.Now()
	if c.isQuiet(now) || c.isQuiet(now.Add(quietTime-1)) || !c.isQuiet(now.Add(quietTime)) {
		t.Error("a connection is quiet after quietTime, and not before")
	}

	if _, err := io.WriteString(mine, "x"); err != nil {
		t.Fatal(err)
	}
	waittest.Eventually(t, "the input arrives", func() bool { return hasInput(theirs) })
	if c.isQuiet(now.Add(quietTime)) {
		t.Error("a byte that waits to be read was overlooked")
	}
	if n, err := c.Read(make([]byte, 1)); n != 1 || err != nil {
		t.Fatal(n, err)
	}
	if hasInput(theirs) || c.isQuiet(now.Add(quietTime)) || c.isQuiet(now.Add(3*quietTime)) {
		t.Error("a connection with a partly received request must not count as quiet")
	}
}

// Connections in the accept backlog are served when the listener closes. Later connections are
// refused.
func TestBacklogIsAccepted(t *testing.T) {
	if runtime.GOOS == "windows" {
		skiptest.Missing(t, "a Unix system, where a node drains the listen backlog")
	}

	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	limited := newLimitedListener(ln, New(Options{MaxConnections: 100}, metrics.New(nil)))
	const callers = 3
	for range callers {
		conn, err := net.Dial("tcp", ln.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if _, err := io.WriteString(conn, "x"); err != nil {
			t.Fatal(err)
		}
	}

	if err := limited.closeWithBacklog(); err != nil {
		t.Error(err)
	}
	if _, err := net.Dial("tcp", ln.Addr().String()); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("a later connection: %v", err)
	}

	for range callers {
		conn, err := limited.Accept()
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		b := make([]byte, 1)
		if _, err := io.ReadFull(conn, b); err != nil || b[0] != 'x' {
			t.Errorf(`reading from the accepted connection returned %q, %v, want "x"`, b, err)
		}
	}

	if _, err := limited.Accept(); err == nil {
		t.Error("an extra connection was accepted")
	}
	if err := limited.Close(); err != nil {
		t.Error(err)
	}
}
