package sim

import (
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

// windowBytes is the number of bytes that may be in flight in one direction of a connection before
// the writer blocks.
const windowBytes = 256 << 10

// conn is one end of a connection.
type conn struct {
	in, out       *stream
	local, remote address
}

// connect creates a connection between the addresses in via, and returns its two ends.
func connect(from *host, to *port, via link) (near, far *conn) {
	there := &stream{
		net:     from.net,
		from:    from,
		to:      to.host,
		via:     via,
		changed: make(chan struct{}),
	}

	back := &stream{
		net:     from.net,
		from:    to.host,
		to:      from,
		via:     link{via.to, via.from},
		changed: make(chan struct{}),
	}

	from.conns.Add(1)
	to.host.conns.Add(1)
	caller := address(net.JoinHostPort(via.from, "0"))
	return &conn{in: back, out: there, local: caller, remote: address(to.addr)},
		&conn{in: there, out: back, local: address(to.addr), remote: caller}
}

// stream is one direction of a connection.
type stream struct {
	net      *network
	from, to *host
	via      link // the addresses of the two ends; the stream is cut while a host lacks its address

	mu      sync.Mutex
	sent    []segment // segments that were sent but not yet read, in order
	bytes   int       // total size of sent
	changed chan struct{}
	// readDeadline and writeDeadline are zero if no deadline is set.
	readDeadline, writeDeadline time.Time
	// noReader and noWriter are set when the respective end is closed. reset is set when the
	// connection is aborted, like a TCP RST.
	noReader, noWriter, reset bool
}

// segment holds the data of one Write.
type segment struct {
	arrivesAt time.Time
	b         []byte
}

// change calls f with the stream locked, and then wakes the reader and the writer.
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

// route is a snapshot of the network conditions between the two ends of a stream.
type route struct {
	cut, senderDead, receiverDead bool
	changed                       <-chan struct{} // closed when the conditions change
	// delay is the latency of the next write, and resets is set if that write resets the
	// connection.
	delay  time.Duration
	resets bool
}

func (s *stream) route() route {
	n := s.net
	n.mu.Lock()
	defer n.mu.Unlock()
	t := n.links[link{s.from.ip, s.to.ip}]
	moved := n.machineAt(s.via.from) != s.from.ip || n.machineAt(s.via.to) != s.to.ip
	return route{t.cut > 0 || moved, s.from.dead, s.to.dead, n.changed, n.delay(t), n.isLossTriggered(t, resetOneIn)}
}

// await blocks until the stream or the network changes, or until the earliest nonzero time in
// times.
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

func hasExpired(deadline, now time.Time) bool { return !deadline.IsZero() && !now.Before(deadline) }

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

// read copies the data that has arrived into b. If there is none, the caller must call wait and try
// again.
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
	case hasExpired(s.readDeadline, now):
		return 0, nil, os.ErrDeadlineExceeded
	case r.cut:
		if r.senderDead { // a dead sender cannot retransmit
			s.sent, s.bytes = nil, 0
		}
	case len(s.sent) > 0:
		next = s.sent[0].arrivesAt
		if !next.After(now) {
			return s.take(b, now), nil, nil
		}
	case s.reset, r.senderDead:
		return 0, nil, syscall.ECONNRESET
	case s.noWriter:
		return 0, nil, io.EOF
	}

	changed, deadline := s.changed, s.readDeadline
	return 0, func() { await(changed, r.changed, next, deadline) }, nil
}

// take moves the data that has arrived by now into b.
func (s *stream) take(b []byte, now time.Time) (n int) {
	full := s.bytes >= windowBytes
	for n < len(b) && len(s.sent) > 0 && !s.sent[0].arrivesAt.After(now) {
		first := &s.sent[0]
		k := copy(b[n:], first.b)
		n += k
		first.b = first.b[k:]
		if len(first.b) == 0 {
			s.sent = s.sent[1:]
		}
	}

	s.bytes -= n
	if full {
		s.wake() // the writer may be blocked on the window
	}
	return n
}

// Write implements [net.Conn]. It sends all of b as soon as the window is not full.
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
	case r.resets:
		s.reset = true
		s.wake()
		fallthrough
	case s.reset, r.senderDead, !r.cut && (r.receiverDead || s.noReader):
		return nil, syscall.ECONNRESET
	case hasExpired(s.writeDeadline, now):
		return nil, os.ErrDeadlineExceeded
	case s.bytes >= windowBytes:
		changed, deadline := s.changed, s.writeDeadline
		return func() { await(changed, r.changed, deadline) }, nil
	}

	arrives := now.Add(r.delay)
	if n := len(s.sent); n > 0 && s.sent[n-1].arrivesAt.After(arrives) {
		arrives = s.sent[n-1].arrivesAt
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

// CloseWrite closes the sending direction, like [net.TCPConn.CloseWrite].
func (c *conn) CloseWrite() (err error) {
	c.out.change(func() {
		if c.out.noWriter {
			err = net.ErrClosed
		}
		c.out.noWriter = true
	})
	return err
}

// SetLinger imitates [net.TCPConn.SetLinger], but only for sec == 0: it discards unread data and
// resets the connection.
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
	c.in.change(func() { c.in.readDeadline = t })
	return nil
}

// SetWriteDeadline implements [net.Conn].
func (c *conn) SetWriteDeadline(t time.Time) error {
	c.out.change(func() { c.out.writeDeadline = t })
	return nil
}
