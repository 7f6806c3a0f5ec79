package sim

import (
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

// windowBytes is how much may be under way in one direction of a connection
// before its writer waits.
const windowBytes = 256 << 10

// conn is one end of a connection.
type conn struct {
	in, out       *stream
	local, remote address
}

// connect makes the two ends of a connection.
func connect(from *host, to *port) (near, far *conn) {
	there := &stream{net: from.net, from: from, to: to.host, changed: make(chan struct{})}
	back := &stream{net: from.net, from: to.host, to: from, changed: make(chan struct{})}
	from.conns.Add(1)
	to.host.conns.Add(1)
	caller := address(net.JoinHostPort(from.ip, "0"))
	return &conn{in: back, out: there, local: caller, remote: address(to.addr)},
		&conn{in: there, out: back, local: address(to.addr), remote: caller}
}

// stream is one direction of a connection.
type stream struct {
	net      *network
	from, to *host

	mu      sync.Mutex
	sent    []segment // and not read yet, in order
	bytes   int       // of sent
	changed chan struct{}
	// readBy and writeBy are the deadlines of the two ends.
	readBy, writeBy time.Time
	// noReader and noWriter: that end was closed; reset: without a farewell.
	noReader, noWriter, reset bool
}

// segment is what one Write sent.
type segment struct {
	arrives time.Time
	b       []byte
}

// change changes the stream and wakes both ends.
func (s *stream) change(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
	s.wake()
}

func (s *stream) wake() {
	close(s.changed)
	s.changed = make(chan struct{})
}

// route is the way of a stream at one moment.
type route struct {
	cut, senderDead, receiverDead bool
	changed                       <-chan struct{} // closed when that changes
	// What becomes of the next write.
	delay  time.Duration
	breaks bool
}

func (s *stream) route() route {
	n := s.net
	n.mu.Lock()
	defer n.mu.Unlock()
	t := n.links[link{s.from.ip, s.to.ip}]
	return route{t.cut > 0, s.from.dead, s.to.dead, n.changed, n.delay(t), n.happens(t, resetEvery)}
}

// await returns when the stream or the network has changed, or at the earliest
// of the times that are set.
func await(changed, rerouted <-chan struct{}, times ...time.Time) {
	var first time.Time
	for _, t := range times {
		if !t.IsZero() && (first.IsZero() || t.Before(first)) {
			first = t
		}
	}
	var due <-chan time.Time
	if !first.IsZero() {
		timer := time.NewTimer(time.Until(first))
		defer timer.Stop()
		due = timer.C
	}
	select {
	case <-changed:
	case <-rerouted:
	case <-due:
	}
}

func over(deadline, now time.Time) bool { return !deadline.IsZero() && !now.Before(deadline) }

// Read implements [net.Conn].
func (c *conn) Read(b []byte) (int, error) {
	for {
		n, wait, err := c.in.read(b)
		if wait == nil {
			return n, err
		}
		wait()
	}
}

// read takes what has arrived. If that is nothing, wait is to be called before
// the next try.
func (s *stream) read(b []byte) (n int, wait func(), err error) {
	r := s.route()
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	var next time.Time
	switch {
	case s.noReader:
		return 0, nil, net.ErrClosed
	case r.receiverDead:
		return 0, nil, syscall.ECONNRESET
	case over(s.readBy, now):
		return 0, nil, os.ErrDeadlineExceeded
	case r.cut:
		if r.senderDead { // nobody is left to send it again
			s.sent, s.bytes = nil, 0
		}
	case len(s.sent) > 0:
		if next = s.sent[0].arrives; !next.After(now) {
			return s.take(b, now), nil, nil
		}
	case s.reset, r.senderDead:
		return 0, nil, syscall.ECONNRESET
	case s.noWriter:
		return 0, nil, io.EOF
	}
	changed, deadline := s.changed, s.readBy
	return 0, func() { await(changed, r.changed, next, deadline) }, nil
}

// take moves what has arrived to b.
func (s *stream) take(b []byte, now time.Time) (n int) {
	full := s.bytes >= windowBytes
	for n < len(b) && len(s.sent) > 0 && !s.sent[0].arrives.After(now) {
		first := &s.sent[0]
		k := copy(b[n:], first.b)
		n += k
		if first.b = first.b[k:]; len(first.b) == 0 {
			s.sent = s.sent[1:]
		}
	}
	if s.bytes -= n; full {
		s.wake() // the writer
	}
	return n
}

// Write implements [net.Conn]. It sends b as a whole once there is any room.
func (c *conn) Write(b []byte) (int, error) {
	for {
		wait, err := c.out.write(b)
		switch {
		case err != nil:
			return 0, err
		case wait == nil:
			return len(b), nil
		}
		wait()
	}
}

func (s *stream) write(b []byte) (wait func(), err error) {
	r := s.route()
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	switch {
	case s.noWriter:
		return nil, net.ErrClosed
	case r.breaks:
		s.reset = true
		s.wake()
		fallthrough
	case s.reset, r.senderDead, !r.cut && (r.receiverDead || s.noReader):
		return nil, syscall.ECONNRESET
	case over(s.writeBy, now):
		return nil, os.ErrDeadlineExceeded
	case s.bytes >= windowBytes:
		changed, deadline := s.changed, s.writeBy
		return func() { await(changed, r.changed, deadline) }, nil
	}
	arrives := now.Add(r.delay)
	if n := len(s.sent); n > 0 && s.sent[n-1].arrives.After(arrives) {
		arrives = s.sent[n-1].arrives
	}
	s.sent = append(s.sent, segment{arrives, append([]byte(nil), b...)})
	s.bytes += len(b)
	s.net.count(b)
	s.wake()
	return nil, nil
}

// Close implements [net.Conn].
func (c *conn) Close() error {
	err := c.CloseWrite()
	c.in.change(func() {
		if !c.in.noReader {
			c.in.noReader = true
			c.in.to.conns.Add(-1)
		}
	})
	return err
}

// CloseWrite ends one direction, as [net.TCPConn.CloseWrite] does.
func (c *conn) CloseWrite() (err error) {
	c.out.change(func() {
		if c.out.noWriter {
			err = net.ErrClosed
		}
		c.out.noWriter = true
	})
	return err
}

// SetLinger is that of [net.TCPConn], for 0 alone: what has not arrived is
// dropped, and the other end finds the connection reset.
func (c *conn) SetLinger(sec int) error {
	if sec == 0 {
		c.out.change(func() { c.out.sent, c.out.bytes, c.out.reset = nil, 0, true })
	}
	return nil
}

// LocalAddr implements [net.Conn].
func (c *conn) LocalAddr() net.Addr { return c.local }

// RemoteAddr implements [net.Conn].
func (c *conn) RemoteAddr() net.Addr { return c.remote }

// SetDeadline implements [net.Conn].
func (c *conn) SetDeadline(t time.Time) error {
	_ = c.SetReadDeadline(t)
	return c.SetWriteDeadline(t)
}

// SetReadDeadline implements [net.Conn].
func (c *conn) SetReadDeadline(t time.Time) error {
	c.in.change(func() { c.in.readBy = t })
	return nil
}

// SetWriteDeadline implements [net.Conn].
func (c *conn) SetWriteDeadline(t time.Time) error {
	c.out.change(func() { c.out.writeBy = t })
	return nil
}
