package conns

import (
	"crypto/tls"
	"encoding/binary"
	"maps"
	"math"
	"net"
	"net/http"
	"os"
	"sync"
	"time"

	"golang.org/x/net/http2"

	"starling/coordinator/admit"
	"starling/internal/sleep"
	"starling/server/httpapi/internal/wire"
)

const (
	// maxStreams limits the concurrent requests of an HTTP/2 connection.
	maxStreams = 128
	// maxUnhandled is the number of unhandled streams above which a connection is not read.
	maxUnhandled = 8
	// frameHeaderBytes is the size of a frame header (RFC 9113, section 4.1).
	frameHeaderBytes = 9
)

// http2Config is the configuration of net/http's HTTP/2 server. A stream's write deadline takes
// effect by sending a frame, so only WriteByteTimeout ends a response to a client that has stopped
// reading from its connection.
var http2Config = &http.HTTP2Config{
	MaxConcurrentStreams: maxStreams,
	MaxReadFrameSize:     16 << 10,
	WriteByteTimeout:     wire.StallTimeout,
}

// http2Conn is a TLS connection that reports its HTTP/2 frames to a [streamTracker].
type http2Conn struct {
	*tls.Conn
	tracker *streamTracker
}

// Read implements [net.Conn]. It must not be called concurrently.
func (c *http2Conn) Read(b []byte) (int, error) {
	t := c.tracker
	if err := t.awaitHandlers(); err != nil {
		_ = t.conn.Close() // The server may be blocked in a write.
		return 0, err
	}

	n, err := c.Conn.Read(b[:min(len(b), t.in.remaining())])
	t.in.scan(b[:n], t.noteReceived)
	return n, err
}

// Write implements [net.Conn]. It must not be called concurrently.
func (c *http2Conn) Write(b []byte) (int, error) {
	// The write may block, but the server has already released the streams that end in b.
	c.tracker.out.scan(b, c.tracker.noteSent)
	return c.Conn.Write(b)
}

// A streamTracker limits the unhandled streams of an HTTP/2 connection. A stream is unhandled if it
// is open but has not reached [Server.Start], so that admission control cannot count its memory.
//
// Every stream is unhandled for a moment. An invalid request stays unhandled until its response has
// been sent, because the HTTP/2 server responds by itself. The tracker does not need to tell the
// two apart: it pauses reading, which delays a burst only until its handlers have started.
type streamTracker struct {
	conn    *servedConn
	in, out frameScanner
	resume  chan struct{} // wakes awaitHandlers

	mu sync.Mutex // acquired after openConns.mu
	// open holds the IDs of the open streams. The value is true if the stream's latest header was
	// its first frame. Otherwise a reset from the server may refer to an earlier frame, and does
	// not prove that the stream is closed.
	open map[uint32]bool
	// highestID is the highest stream ID received. The server ignores streams above goAwayID.
	highestID, goAwayID uint32
	// handled counts the requests that have reached Server.Start, and have not ended.
	handled              int
	isInHeader, isClosed bool
	// While isWatched is true, a call to check is scheduled. hasCaughtUp is true if there has been
	// a moment without unhandled streams since then.
	isWatched, hasCaughtUp bool
}

func newStreamTracker(c *servedConn) *streamTracker {
	return &streamTracker{
		conn:     c,
		in:       frameScanner{preface: len(http2.ClientPreface)},
		resume:   make(chan struct{}, 1),
		open:     map[uint32]bool{},
		goAwayID: math.MaxUint32,
	}
}

// noteReceived records a frame from the client.
func (t *streamTracker) noteReceived(f frame) {
	t.mu.Lock()
	defer t.mu.Unlock()

	id := f.streamID()
	switch f.kind() {
	case http2.FrameHeaders:
		if id <= t.goAwayID {
			t.open[id] = id > t.highestID
		}
		t.isInHeader = !f.has(http2.FlagHeadersEndHeaders)
	case http2.FrameContinuation:
		t.isInHeader = !f.has(http2.FlagContinuationEndHeaders)
	case http2.FrameRSTStream:
		delete(t.open, id)
	}

	t.highestID = max(t.highestID, id)
	t.update()
}

// noteSent records a frame from the server.
func (t *streamTracker) noteSent(f frame) {
	t.mu.Lock()
	defer t.mu.Unlock()

	switch id, kind := f.streamID(), f.kind(); {
	case kind == http2.FrameHeaders && f.has(http2.FlagHeadersEndStream),
		kind == http2.FrameData && f.has(http2.FlagDataEndStream),
		kind == http2.FrameRSTStream && t.open[id]:
		delete(t.open, id)
	case kind == http2.FrameGoAway:
		t.goAwayID = f.lastStreamID()
		maps.DeleteFunc(t.open, func(id uint32, _ bool) bool { return id > t.goAwayID })
	}

	t.update()
}

// addHandled records that a request has reached its handler (1), or has ended (-1).
func (t *streamTracker) addHandled(delta int) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.handled += delta
	t.update()
}

// close ends the checks, and any call to awaitHandlers.
func (t *streamTracker) close() {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.isClosed = true
	t.update()
}

// unhandled returns the number of unhandled streams. t.mu must be held.
func (t *streamTracker) unhandled() int {
	switch n := len(t.open) - t.handled; {
	case t.isClosed:
		return 0
	case t.isInHeader:
		return max(n, 1) // Admission control does not count an unfinished trailer either.
	default:
		return max(n, 0) // A handler may outlive its stream.
	}
}

// update must be called after every change, with t.mu held.
func (t *streamTracker) update() {
	n := t.unhandled()
	if n <= maxUnhandled {
		sleep.Wake(t.resume)
	}

	if n == 0 {
		t.hasCaughtUp = true
	} else if !t.isWatched {
		t.isWatched, t.hasCaughtUp = true, false
		time.AfterFunc(admit.SlowTime, t.check)
	}
}

// check makes the connection costly while it has unhandled streams without a break. This limits
// the number of such connections.
func (t *streamTracker) check() {
	t.mu.Lock()
	isBehind := !t.hasCaughtUp
	t.mu.Unlock()

	t.conn.open.noteUnhandled(t.conn, isBehind)

	t.mu.Lock()
	defer t.mu.Unlock()

	if isBehind {
		time.AfterFunc(admit.SlowTime, t.check)
		return
	}
	t.isWatched = false
	t.update()
}

// awaitHandlers waits until at most maxUnhandled streams are unhandled. It fails if the connection
// is closed, or after readHeaderTimeout.
func (t *streamTracker) awaitHandlers() error {
	var timeout <-chan time.Time
	for {
		t.mu.Lock()
		n, isClosed := t.unhandled(), t.isClosed
		t.mu.Unlock()

		switch {
		case isClosed:
			return net.ErrClosed
		case n <= maxUnhandled:
			return nil
		case timeout == nil:
			timeout = time.After(readHeaderTimeout)
		}

		select {
		case <-t.resume:
		case <-timeout:
			return os.ErrDeadlineExceeded
		}
	}
}

// A frame holds the header of an HTTP/2 frame, and up to four bytes of its payload.
type frame [frameHeaderBytes + 4]byte

func (f *frame) payloadBytes() int { return int(binary.BigEndian.Uint32(f[:]) >> 8) }

func (f *frame) kind() http2.FrameType { return http2.FrameType(f[3]) }

func (f *frame) has(flag http2.Flags) bool { return http2.Flags(f[4]).Has(flag) }

func (f *frame) streamID() uint32 { return binary.BigEndian.Uint32(f[5:]) & math.MaxInt32 }

// lastStreamID returns the first field of a GOAWAY frame.
func (f *frame) lastStreamID() uint32 { return binary.BigEndian.Uint32(f[frameHeaderBytes:]) }

// A frameScanner finds the frames in one direction of a connection.
type frameScanner struct {
	preface int // bytes left before the first frame
	current frame
	offset  int // in the current frame
}

// remaining returns the number of bytes left in the preface, frame header or payload.
func (s *frameScanner) remaining() int {
	switch {
	case s.preface > 0:
		return s.preface
	case s.offset < frameHeaderBytes:
		return frameHeaderBytes - s.offset
	default:
		return frameHeaderBytes + s.current.payloadBytes() - s.offset
	}
}

// scan consumes b, and calls found for each frame that ends in it.
func (s *frameScanner) scan(b []byte, found func(frame)) {
	skipped := min(s.preface, len(b))
	s.preface, b = s.preface-skipped, b[skipped:]

	for len(b) > 0 {
		n := min(len(b), s.remaining())
		copy(s.current[min(s.offset, len(s.current)):], b[:n])
		s.offset, b = s.offset+n, b[n:]

		if s.remaining() == 0 {
			found(s.current)
			s.offset = 0
		}
	}
}
