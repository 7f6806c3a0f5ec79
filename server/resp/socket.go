package resp

import (
	"errors"
	"io"
	"net"
	"sync/atomic"
	"time"

	"starling/coordinator/admit"
)

const (
	// evictionGrace is how long a write may block on a connection that has lost its place.
	evictionGrace = 100 * time.Millisecond
	// maxWithholding is how long a stopped connection withholds replies from a client that keeps
	// sending.
	maxWithholding = 100 * time.Millisecond
	// lingerTime is how long a stopped connection waits for the client to close its side.
	lingerTime = 500 * time.Millisecond
)

// socket wraps the network connection beneath a conn's buffers. It applies deadlines, flushes
// pending replies before it blocks on a read, and keeps reading while a write is blocked.
type socket struct {
	net.Conn
	flush                   func() error
	readDeadline, lastWrite time.Time
	written                 int          // The number of bytes sent so far.
	idle                    atomic.Bool  // idle is set between commands.
	ticket                  admit.Ticket // It belongs to the current command.
	client                  admit.Client
	backlog                 backlog
	// stopAt is nil until stop is called, and then holds the time after which no command may start.
	stopAt atomic.Pointer[time.Time]

	raw net.Conn // The connection beneath TLS.
	// isBlocked is set during I/O, and isEvicted once the connection has lost its place.
	isBlocked, isEvicted atomic.Bool
	// commandAt is the time from the start of the server to the end of the last command.
	commandAt atomic.Int64
}

// Read implements [io.Reader]. It returns errBacklogFull as long as a dropped command lacks its
// reply.
func (s *socket) Read(b []byte) (n int, err error) {
	for n == 0 && err == nil {
		if n, err = s.backlog.read(b); n > 0 || err != nil {
			break
		}

		if s.stopAt.Load() != nil && s.idle.Load() {
			n, err = s.readUnlessPaused(b)
		} else if err = s.flush(); err == nil && s.backlog.isEmpty() { // The flush may have filled it.
			n, err = s.receive(b)
		}
		n = s.backlog.pass(b[:n])
	}

	return n, err
}

// readUnlessPaused returns an error if the client sends nothing for probeTime. Until then, it
// withholds the pending replies. A client that waits for them has then sent its whole pipeline, and
// cannot begin another, so closing the connection makes it repeat nothing that has been executed.
func (s *socket) readUnlessPaused(b []byte) (int, error) {
	n, err := s.receive(b)
	if n == 0 || time.Since(s.lastWrite) < maxWithholding {
		return n, err
	}

	s.backlog.push(b[:n]) // The flush may receive further input, which must follow this.
	return 0, s.flush()
}

func (s *socket) receive(b []byte) (int, error) {
	if err := s.SetReadDeadline(s.readDeadline); err != nil {
		return 0, err
	}

	// Check these last, because SetReadDeadline may have overwritten the deadline of stop or evict.
	if s.isEvicted.Load() {
		return 0, io.EOF
	}
	if s.stopAt.Load() != nil && s.idle.Load() {
		s.expectPause()
	}

	s.isBlocked.Store(true)
	defer s.isBlocked.Store(false)

	if s.readDeadline.IsZero() { // The client holds only its connection.
		return s.Conn.Read(b)
	}
	return s.client.Transfer(s.Conn.Read, b)
}

func (s *socket) Write(b []byte) (n int, err error) {
	s.lastWrite = time.Now()
	if err := s.extendWrite(); err != nil {
		return 0, err
	}

	s.isBlocked.Store(true)
	defer s.isBlocked.Store(false)

	n, err = s.client.Send(s.writeWhileReading, b)
	s.written += n
	return n, err
}

// extendWrite gives the current write transferTimeout from now.
func (s *socket) extendWrite() error {
	err := s.SetWriteDeadline(time.Now().Add(transferTimeout))
	if s.isEvicted.Load() {
		s.evict() // Restore its deadline.
	}
	return err
}

// Interrupt implements [admit.Conn].
func (s *socket) Interrupt(<-chan struct{}) { _ = s.raw.Close() }

// evict ends the connection after the commands that have arrived. Unlike stop, it does not wait for
// a slow client. The calls fail only if the connection is already closed.
func (s *socket) evict() {
	s.isEvicted.Store(true)
	_ = s.raw.SetReadDeadline(time.Now())
	_ = s.raw.SetWriteDeadline(time.Now().Add(evictionGrace))
}

// stop ends the connection once its client pauses between two commands. After limit, the connection
// ends before the next command in any case. stop may be called from any goroutine.
func (s *socket) stop(limit time.Duration) {
	at := time.Now().Add(limit)
	if earlier := s.stopAt.Load(); earlier == nil || at.Before(*earlier) {
		s.stopAt.Store(&at)
	}
	if s.idle.Load() {
		s.expectPause()
	}
}

// expectPause makes the current read fail if nothing arrives within probeTime.
func (s *socket) expectPause() {
	_ = s.raw.SetReadDeadline(time.Now().Add(probeTime)) // This fails only if the connection is closed.
}

// isOverdue reports whether the limit of stop has passed.
func (s *socket) isOverdue() bool {
	at := s.stopAt.Load()
	return at != nil && time.Now().After(*at)
}

// linger discards the input of a stopped connection until the client closes it too. Closing a
// socket with unread input would reset it, and a proxy would drop the replies that it still holds.
func (s *socket) linger() {
	tcp, ok := s.raw.(*net.TCPConn)
	if !ok || s.stopAt.Load() == nil {
		return
	}

	if errors.Join(tcp.CloseWrite(), tcp.SetReadDeadline(time.Now().Add(lingerTime))) == nil {
		_, _ = io.Copy(io.Discard, tcp) // Any error ends the wait.
	}
}
