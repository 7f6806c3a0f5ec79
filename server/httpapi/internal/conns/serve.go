// Package conns accepts and limits the connections of the HTTP API, and shuts them down gracefully.
// It serves HTTP/1 and HTTP/2, with or without TLS.
//
// A handler must do all I/O through an [Exchange], between [Server.Start] and [Server.Finish]. Slow
// or idle clients then use bounded memory, and are evicted when others need their place.
package conns

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"starling/coordinator/admit"
	"starling/internal/sleep"
	"starling/server/auth"
	"starling/server/httpapi/internal/metrics"
	"starling/server/httpapi/internal/wire"
)

// Options configures a [Server]. The fields come from httpapi.Options, and have no defaults.
type Options struct {
	Guard                                 *auth.Guard
	Admission                             *admit.Controller
	Logger                                *slog.Logger
	Draining                              func() bool
	OtherPortsClosed                      <-chan struct{}
	MaxConnections                        int
	MaxTimeout, ShutdownGrace, DrainDelay time.Duration
}

// Server owns the connections of one listener. It is safe for concurrent use.
type Server struct {
	opts      Options
	metrics   *metrics.Metrics
	open      openConns
	keepAlive atomic.Bool // omit "Connection: close" even though the node is stopping

	stopping       context.Context
	stop           context.CancelFunc
	listenerClosed chan struct{}
}

// New returns a server that counts its rejections in m.
func New(o Options, m *metrics.Metrics) *Server {
	s := &Server{
		opts:           o,
		metrics:        m,
		open:           openConns{limit: o.MaxConnections, admission: o.Admission},
		listenerClosed: make(chan struct{}),
	}
	s.stopping, s.stop = context.WithCancel(context.Background())
	return s
}

// Len returns the number of open connections.
func (s *Server) Len() int { return int(s.open.count.Load()) }

// Stopping returns a context that is canceled when the server starts to stop. It ends all streams.
func (s *Server) Stopping() context.Context { return s.stopping }

// ListenerClosed returns a channel that is closed after the listener. It ends all waiting requests.
func (s *Server) ListenerClosed() <-chan struct{} { return s.listenerClosed }

// Connection limits. net/http itself responds with a plain-text 431 if a request's header exceeds
// MaxHeaderBytes or has more than 500 fields, and with 400 if the request or its URL cannot be
// parsed.
const (
	readHeaderTimeout = 10 * time.Second
	readTimeout       = time.Minute // for the header and body together
	WriteSlack        = time.Minute // extra time allowed for sending the response
	idleTimeout       = 2 * time.Minute
	// MaxHeaderBytes is large enough for the largest context, key and metadata together.
	MaxHeaderBytes = 128 << 10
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
//  1. For DrainDelay, and until OtherPortsClosed, it keeps serving, but /readyz fails and every
//     response has "Connection: close". Change feeds end with an error event, and new ones are
//     rejected.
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
func (s *Server) Serve(ctx context.Context, ln net.Listener, h http.Handler) error {
	srv := &http.Server{
		Handler:           h,
		ReadHeaderTimeout: readHeaderTimeout,
		ReadTimeout:       readTimeout,
		WriteTimeout:      readTimeout + s.opts.MaxTimeout + WriteSlack,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    MaxHeaderBytes,
		HTTP2:             http2Config,
		ErrorLog:          slog.NewLogLogger(s.opts.Logger.Handler(), slog.LevelDebug),
		ConnContext:       withConn,
		ConnState:         s.open.trackState,
		// Let the router handle "OPTIONS *" like any other OPTIONS request.
		DisableGeneralOptionsHandler: true,
	}

	serving, ended := context.WithCancel(context.WithoutCancel(ctx))
	stopped := make(chan error, 1)
	limited := newLimitedListener(ln, s)
	go func() { stopped <- s.stopAfter(ctx, serving, srv, limited) }()

	ln = limited
	if s.opts.Guard.Certs() != nil {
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
	s.stop()

	if sleep.For(serving, s.opts.DrainDelay) != nil {
		return nil
	}

	graceEnd := time.Now().Add(s.opts.ShutdownGrace + reconnectTime)
	if s.opts.OtherPortsClosed != nil {
		select {
		case <-s.opts.OtherPortsClosed:
		case <-time.After(s.opts.ShutdownGrace / 2):
		}
	}

	s.keepAlive.Store(true)
	if sleep.For(serving, reconnectTime) != nil {
		return nil
	}

	err := limited.closeWithBacklog()
	s.keepAlive.Store(false)

	// Ending the waits any earlier would only make their clients wait at this node again.
	close(s.listenerClosed)
	if closeErr := s.awaitConns(srv, graceEnd); closeErr != nil {
		err = closeErr
	}
	if err != nil {
		return fmt.Errorf("shut down HTTP server: %w", err)
	}

	return nil
}

// awaitConns waits until all connections are closed and the KV has finished all requests. At
// graceEnd, it closes the remaining connections.
func (s *Server) awaitConns(srv *http.Server, graceEnd time.Time) error {
	poll := time.NewTicker(quietPoll)
	defer poll.Stop()

	grace := time.NewTimer(time.Until(graceEnd))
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

// IsDraining reports whether the node is about to stop, so that clients should use other nodes.
func (s *Server) IsDraining() bool { return s.stopping.Err() != nil || s.opts.Draining() }

// MaybeCloseConnection sets "Connection: close" if the node is draining or the connection was
// accepted while the server was already at MaxConnections.
func (s *Server) MaybeCloseConnection(w http.ResponseWriter, r *http.Request) {
	if s.IsDraining() && !s.keepAlive.Load() || IsOverLimit(r) {
		w.Header()["Connection"] = wire.CloseConnection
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

		s := l.server
		c := &servedConn{Conn: nc, open: &s.open}
		evicted, ok := s.open.enter(c, time.Now())
		for _, old := range evicted {
			s.metrics.IdleClosed.Inc()
			_ = old.Close() // Close returns once the file descriptor has been released.
		}
		if c.overLimit {
			s.metrics.CountRejection(metrics.LimitConnections)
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
