package conns

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"sync"
	"time"

	"starling/internal/certs"
	"starling/internal/sleep"
	"starling/server/auth"
	"starling/server/httpapi/internal/wire"
)

// tlsListener serves TLS and plain HTTP on the same port. Plain connections are accepted even at
// security level "require", so that their requests can be rejected with an explanation.
//
// net/http detects TLS from the type of the accepted connection, but the protocol is not known
// until the client has sent its first byte. Each connection therefore waits for that byte in its
// own goroutine before Accept returns it. While it waits, it is counted and can be evicted like any
// idle connection.
type tlsListener struct {
	*limitedListener
	config   *tls.Config
	accepted chan acceptResult
	ctx      context.Context // canceled by Close
	cancel   context.CancelFunc
}

type acceptResult struct {
	conn net.Conn
	err  error
}

func newTLSListener(inner *limitedListener) *tlsListener {
	l := &tlsListener{
		limitedListener: inner,
		config:          inner.server.opts.Guard.Certs().ClientPort("h2", "http/1.1"),
		accepted:        make(chan acceptResult),
	}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	return l
}

// Accept implements [net.Listener].
func (l *tlsListener) Accept() (net.Conn, error) {
	select {
	case a := <-l.accepted:
		return a.conn, a.err
	case <-l.ctx.Done():
		return nil, net.ErrClosed
	}
}

// Close implements [net.Listener].
func (l *tlsListener) Close() error {
	l.cancel()
	return l.limitedListener.Close()
}

// run accepts connections until Close is called.
func (l *tlsListener) run() {
	var handshakes sync.WaitGroup
	defer handshakes.Wait()

	for l.ctx.Err() == nil {
		nc, err := l.limitedListener.Accept()
		if err != nil {
			if l.closed.Load() {
				// Deliver pending connections first, because net/http stops accepting after this
				// error.
				handshakes.Wait()
			}
			l.deliver(acceptResult{err: err})
			continue
		}

		c := nc.(*servedConn)
		c.unauthenticated.Store(true)

		handshakes.Go(func() {
			if conn, err := l.handshake(c); err != nil || !l.deliver(acceptResult{conn: conn}) {
				_ = c.Close()
				l.server.open.trackState(c, http.StateClosed)
			}
		})
	}
}

func (l *tlsListener) deliver(a acceptResult) bool {
	select {
	case l.accepted <- a:
		return true
	case <-l.ctx.Done():
		return false
	}
}

// handshake waits for the client's first byte and, if it starts a TLS handshake, completes the
// handshake.
func (l *tlsListener) handshake(c *servedConn) (net.Conn, error) {
	defer context.AfterFunc(l.ctx, func() { _ = c.Close() })()
	if err := c.SetDeadline(time.Now().Add(readHeaderTimeout)); err != nil {
		return nil, err
	}

	sniffed, err := certs.Sniff(c)
	if err != nil {
		return nil, err
	}
	if !sniffed.TLS {
		return sniffed, c.SetDeadline(time.Time{})
	}

	conn := tls.Server(sniffed, l.config)
	guard := l.server.opts.Guard
	if err := conn.Handshake(); err != nil {
		// EOF and network errors mean that the client disconnected or rejected this node.
		if !errors.Is(err, io.EOF) && !errors.As(err, new(net.Error)) {
			guard.RejectPeer(auth.Caller{From: c.RemoteAddr().String(), Action: "connect to the client port"}, nil, err)
		}
		return nil, err
	}

	state := conn.ConnectionState()
	c.certificate = guard.Certs().Peer(state)
	c.handshakeTime = time.Now()
	c.multiplexed = state.NegotiatedProtocol == "h2"
	c.isEncrypted = true
	c.headerBytes.Store(0)
	c.requestStart.Store(0) // The handshake does not count as the start of a request.
	if c.multiplexed {
		tracker := newStreamTracker(c)
		c.tracker.Store(tracker)
		return &http2Conn{conn, tracker}, c.SetDeadline(time.Time{})
	}

	http1 := newHTTP1Conn(conn)
	http1.served = c
	return http1, c.SetDeadline(time.Time{})
}

// watchAfter is how long a request over TLS runs before the server starts checking whether the
// client has disconnected.
const watchAfter = 20 * time.Millisecond

// http1Conn is a TLS connection that carries HTTP/1.
//
// For every request, net/http starts a goroutine that reads one byte to detect a disconnect, and
// interrupts the read with a deadline when the response is ready. Reading through TLS forces that
// goroutine to grow its stack, which is wasted work for a fast request. http1Conn avoids this by
// delaying one-byte reads by watchAfter.
type http1Conn struct {
	*tls.Conn
	served  *servedConn // nil unless the connection belongs to a server
	pause   *time.Timer
	expired chan struct{} // signaled when the read deadline is set to a time in the past
}

func newHTTP1Conn(conn *tls.Conn) *http1Conn {
	return &http1Conn{Conn: conn, pause: time.NewTimer(0), expired: make(chan struct{}, 1)}
}

// Read implements [net.Conn]. It must not be called concurrently.
func (c *http1Conn) Read(b []byte) (int, error) {
	if len(b) == 1 {
		c.pause.Reset(watchAfter)
		select {
		case <-c.pause.C:
		case <-c.expired:
			c.pause.Stop()
			return 0, os.ErrDeadlineExceeded
		}
	}

	n, err := c.Conn.Read(b)
	if c.served != nil {
		c.served.countHeader(b[:n])
	}
	return n, err
}

// SetReadDeadline implements [net.Conn].
func (c *http1Conn) SetReadDeadline(t time.Time) error {
	select {
	case <-c.expired:
	default:
	}

	if !t.IsZero() && time.Until(t) < 0 {
		sleep.Wake(c.expired)
	}
	return c.Conn.SetReadDeadline(t)
}

// unwrapConn returns the servedConn underneath any TLS layers of conn.
func unwrapConn(conn net.Conn) *servedConn {
	if secure, ok := conn.(interface{ NetConn() net.Conn }); ok {
		conn = secure.NetConn()
	}
	if sniffed, ok := conn.(*certs.SniffedConn); ok {
		conn = sniffed.Conn
	}
	return conn.(*servedConn)
}

// certificateAge is the maximum lifetime of a connection that authenticates with a client
// certificate. A client presents a renewed certificate only when it reconnects.
const certificateAge = time.Minute

// RecordAuthResult updates a request's connection after authentication. An authenticated connection
// can no longer be evicted while it is active. A connection whose certificate was rejected, or was
// presented more than certificateAge ago, is closed after the response.
func (s *Server) RecordAuthResult(w http.ResponseWriter, r *http.Request, by auth.Method, accepted bool) {
	c, ok := r.Context().Value(connKey{}).(*servedConn)
	if !ok {
		return
	}
	if by == auth.ByCertificate && (!accepted || time.Since(c.handshakeTime) > certificateAge) {
		w.Header()["Connection"] = wire.CloseConnection
	}

	if accepted && c.unauthenticated.Load() {
		s.open.mu.Lock()
		defer s.open.mu.Unlock()
		c.unauthenticated.Store(false)
		s.open.leaveCostly(c)
		if c.active.Load() {
			s.open.leaveIdle(c)
		}
	}
}
