package httpapi

import (
	"container/list"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"starling/internal/certs"
)

// Connection limits. net/http itself responds with a plain-text 431 if a request's header exceeds
// maxHeaderBytes, and with 400 if the request or its URL cannot be parsed.
const (
	readHeaderTimeout = 10 * time.Second
	readTimeout       = time.Minute // for the header and body together
	writeSlack        = time.Minute // extra time allowed for sending the response
	idleTimeout       = 2 * time.Minute
	// maxHeaderBytes is large enough for the largest context, key and metadata together.
	maxHeaderBytes = 128 << 10
)

// Timing of a graceful shutdown.
const (
	// reconnectTime is how long the server stops sending "Connection: close" before it closes the
	// listener. This lets clients that are reconnecting finish, so that closing the listener does
	// not reset their connections.
	reconnectTime = 50 * time.Millisecond
	// quietTime is how long a connection must be idle during shutdown before the server closes it.
	quietTime = 500 * time.Millisecond
	// quietPoll is the interval between checks for quiet connections.
	quietPoll = 20 * time.Millisecond
)

// Serve serves requests on ln until ctx is done, and then shuts down gracefully:
//
//  1. For DrainDelay, it keeps serving, but /readyz fails and every response has "Connection:
//     close". Change feeds end with an error event, and new ones are rejected.
//  2. For a short time, responses omit that header. Disconnected clients finish reconnecting, and
//     no others have a reason to connect. This avoids resetting a connection that is being
//     established when ln closes.
//  3. It accepts the connections in ln's backlog and closes ln. Responses have "Connection: close"
//     again. Connections that are silent for half a second are closed, but a request that has
//     started to arrive is served. Requests that wait for a change end as if their time were up.
//  4. After ShutdownGrace, it closes all remaining connections.
//
// Serve returns nil after a graceful shutdown, and otherwise the error that stopped it.
//
// A client can still lose its connection without a response in two cases. In both, the request was
// not read and had no effect. First, a request can be in transit when the server closes an idle
// connection, which HTTP/1.1 allows at any time (RFC 9112, section 9.5). Second, the kernel may
// accept a new connection at the moment that ln closes.
func (s *Server) Serve(ctx context.Context, ln net.Listener) error {
	srv := &http.Server{
		Handler:           s.Handler(),
		ReadHeaderTimeout: readHeaderTimeout,
		ReadTimeout:       readTimeout,
		WriteTimeout:      readTimeout + s.opts.MaxTimeout + writeSlack,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
		ErrorLog:          slog.NewLogLogger(s.opts.Logger.Handler(), slog.LevelDebug),
		ConnContext:       withConn,
		ConnState:         s.open.trackState,
		// Let the router handle "OPTIONS *" like any other OPTIONS request.
		DisableGeneralOptionsHandler: true,
	}

	s.workers.Open()
	defer s.workers.Close()

	serving, ended := context.WithCancel(context.WithoutCancel(ctx))
	stopped := make(chan error, 1)
	limited := newLimitedListener(ln, s)
	go func() { stopped <- s.stopAfter(ctx, serving, srv, limited) }()

	ln = limited
	if s.opts.Guard.Certs() != nil {
		// A stream's write deadline takes effect by sending a frame, so only WriteByteTimeout ends
		// a response to a client that has stopped reading from its connection.
		srv.HTTP2 = &http.HTTP2Config{
			MaxConcurrentStreams: maxStreams,
			MaxReadFrameSize:     16 << 10,
			WriteByteTimeout:     stallTimeout,
		}

		secure := newTLSListener(limited)
		var accepting sync.WaitGroup
		accepting.Go(secure.run)
		defer accepting.Wait()
		ln = secure
	}

	err := srv.Serve(ln)
	if limited.closed.Load() {
		defer ended()
		return <-stopped
	}

	ended()
	<-stopped
	return fmt.Errorf("serve HTTP: %w", err)
}

// stopAfter shuts the server down gracefully once ctx is done. It returns early if serving is done
// first. [http.Server.Shutdown] is not suitable: it resets the connections in the backlog, closes
// others after a response without "Connection: close", and drops requests that arrive at that
// moment.
func (s *Server) stopAfter(ctx, serving context.Context, srv *http.Server, limited *limitedListener) error {
	select {
	case <-ctx.Done():
	case <-serving.Done():
		return nil
	}

	s.keepAlive.Store(s.opts.DrainDelay == 0)
	s.stopping.Store(true)
	s.endStreams()

	for _, pause := range []time.Duration{s.opts.DrainDelay, reconnectTime} {
		select {
		case <-time.After(pause):
			s.keepAlive.Store(true)
		case <-serving.Done():
			return nil
		}
	}

	err := limited.closeWithBacklog()
	s.keepAlive.Store(false)

	// Ending the waits any earlier would only make their clients wait at this node again.
	close(s.endWaits)
	if closeErr := s.awaitConns(srv); closeErr != nil {
		err = closeErr
	}
	if err != nil {
		return fmt.Errorf("shut down HTTP server: %w", err)
	}

	return nil
}

// awaitConns waits until all connections are closed and the KV has finished all requests. After
// ShutdownGrace, it closes the remaining connections.
func (s *Server) awaitConns(srv *http.Server) error {
	poll := time.NewTicker(quietPoll)
	defer poll.Stop()

	grace := time.NewTimer(s.opts.ShutdownGrace)
	defer grace.Stop()

	for s.open.closeQuiet(time.Now()) > 0 || s.opts.Admission.Stats().Requests > 0 {
		select {
		case <-poll.C:
		case <-grace.C:
			s.opts.Logger.Warn("closing connections that are still busy after the shutdown grace period",
				"inflight", s.opts.Admission.Stats().Requests)
			return srv.Close()
		}
	}

	return nil
}

// isDraining reports whether the node is about to stop, so that clients should use other nodes.
func (s *Server) isDraining() bool { return s.stopping.Load() || s.opts.Draining() }

// maybeCloseConnection sets "Connection: close" if the node is draining or the connection was
// accepted while the server was already at MaxConnections.
func (s *Server) maybeCloseConnection(w http.ResponseWriter, r *http.Request) {
	if s.isDraining() && !s.keepAlive.Load() || isOverLimit(r) {
		w.Header()["Connection"] = closeConnection
	}
}

// limitedListener enforces MaxConnections for [Server.Serve]. It also accepts connections over the
// limit, in order to reject their requests promptly. Otherwise those clients would wait in the
// kernel's backlog.
type limitedListener struct {
	net.Listener
	server    *Server
	closeOnce func() error
	closed    atomic.Bool // set by closeWithBacklog, to distinguish a shutdown from a failure
	// backlog holds the connections that were established but not yet accepted when the listener
	// was closed. Accept returns them once ready is closed.
	backlog []net.Conn
	ready   chan struct{}
}

func newLimitedListener(ln net.Listener, s *Server) *limitedListener {
	return &limitedListener{
		Listener:  ln,
		server:    s,
		closeOnce: sync.OnceValue(ln.Close),
		ready:     make(chan struct{}),
	}
}

// Close implements [net.Listener]. It is safe to call more than once.
func (l *limitedListener) Close() error { return l.closeOnce() }

// closeWithBacklog accepts the connections in the backlog and then closes the listener. Closing it
// directly would reset those connections.
func (l *limitedListener) closeWithBacklog() error {
	l.closed.Store(true)
	l.backlog = acceptBacklog(l.Listener)
	defer close(l.ready)
	return l.Close()
}

// Accept implements [net.Listener].
func (l *limitedListener) Accept() (net.Conn, error) {
	for {
		nc, err := l.next()
		if err != nil {
			return nil, err
		}

		s, c := l.server, &servedConn{Conn: nc}
		idle, ok := s.open.enter(c, s.opts.MaxConnections, time.Now())
		if idle != nil {
			s.metrics.idleClosed.Inc()
			_ = idle.Close() // Close returns once the file descriptor has been released.
		}
		if c.overLimit {
			s.metrics.countRejection(limitConnections)
		}
		if ok {
			return c, nil
		}
		_ = c.Close()
	}
}

// next accepts a connection. After closeWithBacklog, it returns the connections saved from the
// backlog.
func (l *limitedListener) next() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err == nil || !l.closed.Load() {
		return c, err
	}

	<-l.ready
	if len(l.backlog) == 0 {
		return nil, err
	}

	c, l.backlog = l.backlog[0], l.backlog[1:]
	return c, nil
}

const (
	// maxOverLimit is the number of connections beyond MaxConnections that are accepted in order to
	// send an error response. Further connections are closed immediately.
	maxOverLimit = 128
	// slowHeader is how long a request header may take to arrive before its connection is treated
	// as idle. Well-behaved clients send the header all at once.
	slowHeader = time.Second
	// maxScanned is the maximum number of idle connections that are examined when looking for one
	// to evict. If all of them have just received a request, the others probably have too.
	maxScanned = 64
)

// servedConn is a connection accepted by [Server.Serve]. It tracks when data arrives, because
// net/http considers a connection idle until it has read a complete request header.
type servedConn struct {
	net.Conn
	// activity is incremented by every read that returns data, and whenever the connection becomes
	// idle.
	activity atomic.Uint64
	// requestStart is the time, in Unix nanoseconds, at which the current request started to
	// arrive, or 0 if there is no request. While serving a request, net/http reads one byte ahead
	// to detect a disconnect. If that byte starts the next request, it is noticed only when more
	// data arrives, which happens well within quietTime.
	requestStart atomic.Int64
	// overLimit is true if the connection exceeds MaxConnections. It is closed after its first
	// response.
	overLimit bool
	// certificate is the client's certificate, if it presented one. handshakeTime is the time of
	// the TLS handshake.
	certificate   *certs.Peer
	handshakeTime time.Time
	// unauthenticated is true until a request on the connection has been authenticated. Until then,
	// the connection can be evicted even while it is active.
	unauthenticated atomic.Bool
	active          bool
	// multiplexed is true for HTTP/2, where incoming bytes do not necessarily belong to a request.
	multiplexed bool
	// counted is true once the connection is included in openConns.count.
	counted bool

	// idleElem is the connection's element in openConns.idle. It is nil while a request is being
	// served.
	idleElem *list.Element

	// lastActivity is the value of activity that isQuiet last observed, and lastActivityTime is
	// when it first observed that value.
	lastActivity     uint64
	lastActivityTime time.Time
}

// Read implements [net.Conn].
func (c *servedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		if c.requestStart.Load() == 0 && !c.multiplexed {
			c.requestStart.Store(time.Now().UnixNano())
		}
		c.activity.Add(1)
	}
	return n, err
}

// CloseWrite half-closes the connection. net/http calls it before closing a connection that may
// have unread data.
func (c *servedConn) CloseWrite() error {
	if halfCloser, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return halfCloser.CloseWrite()
	}
	return errors.ErrUnsupported
}

// isQuiet reports whether the connection has been idle for at least quietTime. It detects activity
// by comparing with the previous call, so it must be called periodically.
func (c *servedConn) isQuiet(now time.Time) bool {
	if activity := c.activity.Load(); activity != c.lastActivity || c.lastActivityTime.IsZero() {
		c.lastActivity, c.lastActivityTime = activity, now
		return false
	}
	return c.requestStart.Load() == 0 && now.Sub(c.lastActivityTime) >= quietTime && !hasInput(c.Conn)
}

// isEvictable reports whether an idle connection may be closed to make room for a new one. This is
// the case if no request has started to arrive, or if its header is still incomplete after
// slowHeader.
func (c *servedConn) isEvictable(now time.Time) bool {
	began := c.requestStart.Load()
	if began == 0 {
		return !hasInput(c.Conn)
	}
	return now.Sub(time.Unix(0, began)) >= slowHeader
}

// openConns tracks a server's open connections.
type openConns struct {
	count atomic.Int64 // modified only while holding mu

	mu        sync.Mutex
	overLimit int
	// idle holds a *servedConn for each connection that is not serving a request, with the
	// longest-idle connection first.
	idle list.List
}

// enter decides whether the new connection c can be served. If limit connections are already open,
// it returns the longest-idle connection, which the caller must close. If none is idle, it marks c
// as over the limit. ok is false if there are also too many connections over the limit, in which
// case the caller must close c.
func (o *openConns) enter(c *servedConn, limit int, now time.Time) (idle *servedConn, ok bool) {
	o.mu.Lock()
	defer o.mu.Unlock()

	if int(o.count.Load())-o.overLimit < limit {
		return nil, true
	}
	if idle := o.longestIdle(now); idle != nil {
		o.leaveIdle(idle)
		return idle, true
	}

	c.overLimit = true
	return nil, o.overLimit < maxOverLimit
}

func (o *openConns) longestIdle(now time.Time) *servedConn {
	scanned := 0
	for e := o.idle.Front(); e != nil && scanned < maxScanned; e = e.Next() {
		c := e.Value.(*servedConn)
		if c.overLimit {
			continue // Closing this connection would not free a slot.
		}
		if c.isEvictable(now) {
			return c
		}
		scanned++
	}

	return nil
}

func (o *openConns) leaveIdle(c *servedConn) {
	if c.idleElem != nil {
		o.idle.Remove(c.idleElem)
		c.idleElem = nil
	}
}

// trackState records a connection's state change. It is used as [http.Server.ConnState].
func (o *openConns) trackState(nc net.Conn, state http.ConnState) {
	c := unwrapConn(nc)
	o.mu.Lock()
	defer o.mu.Unlock()

	switch state {
	case http.StateNew:
		if c.counted {
			return // tlsListener counted the connection before its handshake.
		}
		c.counted = true
		o.count.Add(1)
		if c.overLimit {
			o.overLimit++
		}
		c.idleElem = o.idle.PushBack(c)
	case http.StateActive:
		c.active = true
		if !c.unauthenticated.Load() {
			o.leaveIdle(c)
		}
	case http.StateIdle:
		c.active = false
		o.leaveIdle(c)
		c.requestStart.Store(0)
		c.activity.Add(1)
		c.idleElem = o.idle.PushBack(c)
	case http.StateClosed, http.StateHijacked:
		o.count.Add(-1)
		if c.overLimit {
			o.overLimit--
		}
		o.leaveIdle(c)
	}
}

// closeQuiet closes the connections that have been idle for quietTime. It returns the number of
// open connections, which still includes the ones that it has just closed.
func (o *openConns) closeQuiet(now time.Time) int {
	o.mu.Lock()
	defer o.mu.Unlock()

	for e := o.idle.Front(); e != nil; e = e.Next() {
		if c := e.Value.(*servedConn); !c.active && c.isQuiet(now) {
			_ = c.Close() // The goroutine that reads from c sees the error and cleans up.
		}
	}
	return int(o.count.Load())
}

// connKey is the context key under which [Server.Serve] stores a request's *servedConn.
type connKey struct{}

func withConn(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, unwrapConn(c))
}

// isOverLimit reports whether a request came over a connection beyond MaxConnections.
func isOverLimit(r *http.Request) bool {
	c, ok := r.Context().Value(connKey{}).(*servedConn)
	return ok && c.overLimit
}
