package conns

import (
	"bytes"
	"errors"
	"net"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/http2"

	"starling/coordinator/admit"
)

// The source of these tests is docs/design/admission.md, "Slow and idle clients".

// trackedConn passes frames to a tracker, without an HTTP/2 server.
type trackedConn struct {
	*streamTracker
	client, server *http2.Framer
}

// scanningWriter splits its input at every byte.
type scanningWriter struct {
	scanner *frameScanner
	found   func(frame)
}

func (w scanningWriter) Write(b []byte) (int, error) {
	for part := range slices.Chunk(b, 1) {
		w.scanner.scan(part, w.found)
	}
	return len(b), nil
}

// trackStreams returns a connection with n unhandled streams, whose IDs are 1, 3 and so on.
func trackStreams(t *testing.T, open *openConns, n uint32) trackedConn {
	pipe, _ := net.Pipe()
	served := &servedConn{Conn: pipe, open: open}
	open.enter(served, time.Now())

	tracker := newStreamTracker(served)
	served.tracker.Store(tracker)
	t.Cleanup(tracker.close)

	tracker.in.scan([]byte(http2.ClientPreface), nil)
	c := trackedConn{
		streamTracker: tracker,
		client:        http2.NewFramer(scanningWriter{&tracker.in, tracker.noteReceived}, nil),
		server:        http2.NewFramer(scanningWriter{&tracker.out, tracker.noteSent}, nil),
	}
	for i := range n {
		writeHeader(c.client, 2*i+1)
	}
	return c
}

func writeHeader(f *http2.Framer, id uint32) {
	_ = f.WriteHeaders(http2.HeadersFrameParam{StreamID: id, EndHeaders: true, EndStream: true})
}

func TestUnhandledStreamsPauseReading(t *testing.T) {
	body, timeout := bytes.Repeat([]byte("x"), 300), os.ErrDeadlineExceeded
	for name, test := range map[string]struct {
		event func(trackedConn)
		want  error
	}{
		"handled":          {func(c trackedConn) { c.addHandled(1) }, nil},
		"response":         {func(c trackedConn) { _ = c.server.WriteData(1, true, body) }, nil},
		"empty response":   {func(c trackedConn) { writeHeader(c.server, 1) }, nil},
		"partial response": {func(c trackedConn) { _ = c.server.WriteData(1, false, body) }, timeout},
		"canceled":         {func(c trackedConn) { _ = c.client.WriteRSTStream(1, http2.ErrCodeCancel) }, nil},
		"refused":          {func(c trackedConn) { _ = c.server.WriteRSTStream(1, http2.ErrCodeRefusedStream) }, nil},
		"evicted":          {func(c trackedConn) { _ = c.conn.Close() }, net.ErrClosed},
		"ignored after GOAWAY": {func(c trackedConn) {
			_ = c.server.WriteGoAway(2*maxUnhandled-1, http2.ErrCodeNo, nil)
			writeHeader(c.client, 101)
		}, nil},
		"open at GOAWAY": {func(c trackedConn) { _ = c.server.WriteGoAway(101, http2.ErrCodeNo, nil) }, timeout},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := trackStreams(t, &openConns{limit: 100}, maxUnhandled+1)
				done := make(chan error, 1)
				go func() { done <- c.awaitHandlers() }()

				if synctest.Wait(); len(done) > 0 {
					t.Fatal("reading was not paused")
				}

				test.event(c)
				if err := <-done; !errors.Is(err, test.want) {
					t.Errorf("got %v, want %v", err, test.want)
				}
			})
		})
	}
}

func TestConnectionsWithUnhandledStreamsAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		open := &openConns{limit: 100}
		recovered := trackStreams(t, open, 1)
		time.Sleep(2 * admit.SlowTime)
		recovered.addHandled(1)

		oldest := trackStreams(t, open, 1)
		time.Sleep(2 * admit.SlowTime)
		for range minCostly {
			trackStreams(t, open, 1)
		}
		time.Sleep(2 * admit.SlowTime)

		if oldest.awaitHandlers() == nil {
			t.Error("the oldest connection with an unhandled stream is still open")
		}
		if err := recovered.awaitHandlers(); err != nil {
			t.Errorf("the connection whose stream was handled got %v", err)
		}
	})
}
