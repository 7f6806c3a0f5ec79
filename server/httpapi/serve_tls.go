package httpapi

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
	"starling/server/auth"
)

// tlsListener serves TLS and plain HTTP on one port. Plain requests get through even at the
// level require, to be refused with an answer that says why.
//
// net/http decides by the type of an accepted connection whether it is TLS, and that is not known
// before the client has sent a byte. So each connection waits for that in a goroutine of its own,
// counted and evictable like any idle one, and only then is returned by Accept.
type tlsListener struct {
	*limitedListener
	config   *tls.Config
	accepted chan arrival
	life     context.Context // ends at Close
	end      context.CancelFunc
}

type arrival struct {
	conn net.Conn
	err  error
}

func newTLSListener(inner *limitedListener) *tlsListener {
	l := &tlsListener{limitedListener: inner, config: inner.server.opts.Guard.Certs().ClientPort("h2", "http/1.1"), accepted: make(chan arrival)}
	l.life, l.end = context.WithCancel(context.Background())
	return l
}

// Accept implements [net.Listener].
func (l *tlsListener) Accept() (net.Conn, error) {
	select {
	case a := <-l.accepted:
		return a.conn, a.err
	case <-l.life.Done():
		return nil, net.ErrClosed
	}
}

// Close implements [net.Listener].
func (l *tlsListener) Close() error {
	l.end()
	return l.limitedListener.Close()
}

// run accepts until Close.
func (l *tlsListener) run() {
	var greetings sync.WaitGroup
	defer greetings.Wait()
	for l.life.Err() == nil {
		nc, err := l.limitedListener.Accept()
		if err != nil {
			if l.closed.Load() {
				greetings.Wait() // a graceful stop serves those too, and net/http accepts none after this error
			}
			l.offer(arrival{err: err})
			continue
		}
		c := nc.(*servedConn)
		c.unproven.Store(true)
		l.server.open.note(c, http.StateNew)
		greetings.Go(func() {
			if conn, err := l.greet(c); err != nil || !l.offer(arrival{conn: conn}) {
				_ = c.Close()
				l.server.open.note(c, http.StateClosed)
			}
		})
	}
}

func (l *tlsListener) offer(a arrival) bool {
	select {
	case l.accepted <- a:
		return true
	case <-l.life.Done():
		return false
	}
}

// greet waits for the client's first byte, and completes the handshake if it begins one.
func (l *tlsListener) greet(c *servedConn) (net.Conn, error) {
	defer context.AfterFunc(l.life, func() { _ = c.Close() })()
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
	conn, guard := tls.Server(sniffed, l.config), l.server.opts.Guard
	if err := conn.Handshake(); err != nil {
		if !errors.Is(err, io.EOF) && !errors.As(err, new(net.Error)) { // else the client went away, or refused this node
			guard.RejectPeer(auth.Caller{From: c.RemoteAddr().String(), Action: "connect to the client port"}, nil, err)
		}
		return nil, err
	}
	state := conn.ConnectionState()
	c.certificate, c.greeted, c.multiplexed = guard.Certs().Peer(state), time.Now(), state.NegotiatedProtocol == "h2"
	c.begun.Store(0) // a handshake is not the beginning of a request
	if c.multiplexed {
		return conn, c.SetDeadline(time.Time{})
	}
	return newHTTP1Conn(conn), c.SetDeadline(time.Time{})
}

// watchAfter is how long a request over TLS runs before anybody looks whether its client has gone.
const watchAfter = 20 * time.Millisecond

// http1Conn is a TLS connection that carries HTTP/1.
//
// For every request net/http starts a goroutine that reads one byte, to learn whether the client has
// gone, and interrupts it with a deadline when the answer is ready. To get through TLS that goroutine
// must grow its stack, all for nothing if the request is quick. So reads of one byte wait first.
type http1Conn struct {
	*tls.Conn
	pause   *time.Timer
	expired chan struct{} // gets an element when the read deadline is set to the past
}

func newHTTP1Conn(conn *tls.Conn) *http1Conn {
	return &http1Conn{Conn: conn, pause: time.NewTimer(0), expired: make(chan struct{}, 1)}
}

// Read implements [net.Conn], for one reader at a time.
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
	return c.Conn.Read(b)
}

// SetReadDeadline implements [net.Conn].
func (c *http1Conn) SetReadDeadline(t time.Time) error {
	select {
	case <-c.expired:
	default:
	}
	if !t.IsZero() && time.Until(t) < 0 {
		select {
		case c.expired <- struct{}{}:
		default:
		}
	}
	return c.Conn.SetReadDeadline(t)
}

// served returns the connection below TLS.
func served(conn net.Conn) *servedConn {
	if secure, ok := conn.(interface{ NetConn() net.Conn }); ok {
		conn = secure.NetConn()
	}
	if sniffed, ok := conn.(*certs.Sniffed); ok {
		conn = sniffed.Conn
	}
	return conn.(*servedConn)
}

// Bounds on what strangers can make a node hold. With HTTP/2 a few bytes expand to a large
// header, which stays in memory for as long as the client does not take its answer.
const (
	maxStreams = 128
	// maxStrangerBytes is for all their requests together, each counted as its header and streamBytes.
	maxStrangerBytes = 32 << 20
	streamBytes      = 32 << 10
	strangerTimeout  = 10 * time.Second
)

// stranger bounds the time and the memory of an answer that needed no credentials, or refuses
// them. Beyond the limit it resets the stream. [Server.finish] gives the memory back.
func (s *Server) stranger(w *recorder, r *http.Request) {
	if s.opts.Guard.Certs() == nil {
		return
	}
	_ = http.NewResponseController(w.ResponseWriter).SetWriteDeadline(time.Now().Add(strangerTimeout)) // it fails if the client has gone
	if r.ProtoMajor < 2 {
		return // one request for each connection
	}
	size := int64(streamBytes + len(r.RequestURI))
	for name, values := range r.Header {
		for _, value := range values {
			size += int64(len(name) + len(value) + 32) // RFC 9113, section 6.5.2
		}
	}
	if s.strangerBytes.Add(size) > maxStrangerBytes {
		s.strangerBytes.Add(-size)
		w.status = http.StatusServiceUnavailable
		w.aborted = true
		panic(http.ErrAbortHandler)
	}
	w.held = size
}

// finish ends every request.
func (s *Server) finish(w *recorder, r *http.Request) {
	if !w.aborted {
		drain(w, r)
	}
	if w.held > 0 {
		_ = http.NewResponseController(w.ResponseWriter).Flush() // or net/http would wait for the client after this
		s.strangerBytes.Add(-w.held)
	}
}

// certificateAge is how long a connection that authenticates by certificate is kept. A client
// presents a renewed certificate only when it connects again.
const certificateAge = time.Minute

// identified tells a request's connection whether its caller was accepted.
func (s *Server) identified(w http.ResponseWriter, r *http.Request, by auth.Method, accepted bool) {
	c, ok := r.Context().Value(connKey{}).(*servedConn)
	if !ok {
		return
	}
	if by == auth.ByCertificate && (!accepted || time.Since(c.greeted) > certificateAge) {
		w.Header()["Connection"] = closeConnection
	}
	if accepted && c.unproven.Load() {
		s.open.mu.Lock()
		defer s.open.mu.Unlock()
		c.unproven.Store(false)
		if c.active {
			s.open.leaveIdle(c)
		}
	}
}
