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

// Bounds of a connection. A request's header may have 128 KiB; net/http itself
// answers 431 (text, not a problem document) beyond that, and 400 to what is
// no HTTP or no URL at all.
const (
	readHeaderTimeout = 10 * time.Second
	readTimeout       = time.Minute // header and body
	writeSlack        = time.Minute // to send an answer
	idleTimeout       = 2 * time.Minute
	// maxHeaderBytes has room for the largest context, key and metadata together.
	maxHeaderBytes = 128 << 10
)

// The times of a stop.
const (
	// reconnectTime is how long clients may dial again, without being sent away,
	// before the listener is closed.
	reconnectTime = 50 * time.Millisecond
	// quietTime is how long nothing has come over a connection that is closed
	// without an answer that says so.
	quietTime = 500 * time.Millisecond
	// quietPoll is the pause between two searches for such connections.
	quietPoll = 20 * time.Millisecond
)

// Serve answers on ln until ctx ends. Then it stops gracefully:
//
//  1. For DrainDelay it goes on serving, not ready, and every answer has
//     Connection: close.
//  2. For a moment answers do not: clients that were sent away have dialled again
//     by the end of it, and no others have a reason to. So no connection is being
//     established when ln closes; it would be reset.
//  3. It closes ln, after accepting its backlog. Every answer has Connection: close
//     again. A connection without traffic for half a second is closed. A request
//     that has begun to arrive is answered.
//  4. After ShutdownGrace it closes the connections that are left.
//
// It then returns nil, and otherwise what ended the service.
//
// In two cases a client can still lose its connection without an answer, and in
// both the request was not read and nothing happened: HTTP/1.1 lets a server
// close an idle connection at any time, and a request can be on its way when
// it does (RFC 9112, section 9.5); and the system may accept a client that dials
// unasked in the moment in which ln closes.
func (s *Server) Serve(ctx context.Context, ln net.Listener) error {
	srv := &http.Server{
		Handler:           s.router,
		ReadHeaderTimeout: readHeaderTimeout,
		ReadTimeout:       readTimeout,
		WriteTimeout:      readTimeout + s.opts.MaxTimeout + writeSlack,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
		ErrorLog:          slog.NewLogLogger(s.opts.Logger.Handler(), slog.LevelDebug),
		ConnContext:       withConn,
		ConnState:         s.open.note,
		// OPTIONS * is answered as that of any resource.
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
		srv.HTTP2 = &http.HTTP2Config{MaxConcurrentStreams: maxStreams, MaxReadFrameSize: 16 << 10}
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
	return fmt.Errorf("api: %w", err)
}

// stopAfter ends the service some time after ctx has ended, or does nothing
// where serving ends first. It cannot use [http.Server.Shutdown], which resets the
// connections in the backlog, closes others after an answer that did not say so, and
// drops a request that arrives at that time.
func (s *Server) stopAfter(ctx, serving context.Context, srv *http.Server, limited *limitedListener) error {
	select {
	case <-ctx.Done():
	case <-serving.Done():
		return nil
	}
	s.keepAlive.Store(s.opts.DrainDelay == 0)
	s.stopping.Store(true)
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
	if cut := s.awaitConns(srv); cut != nil {
		err = cut
	}
	if err != nil {
		return fmt.Errorf("api: shutdown: %w", err)
	}
	return nil
}

// awaitConns waits until no connection is left, and the KV works on no request any
// more, for ShutdownGrace at most.
func (s *Server) awaitConns(srv *http.Server) error {
	poll := time.NewTicker(quietPoll)
	defer poll.Stop()
	grace := time.NewTimer(s.opts.ShutdownGrace)
	defer grace.Stop()
	for s.open.closeQuiet(time.Now()) > 0 || s.admission.requests.Load() > 0 {
		select {
		case <-poll.C:
		case <-grace.C:
			s.opts.Logger.Warn("api: cutting connections that were still busy at shutdown", "inflight", s.admission.requests.Load())
			return srv.Close()
		}
	}
	return nil
}

// draining reports whether clients are to move away.
func (s *Server) draining() bool { return s.stopping.Load() || s.opts.Draining() }

// askToClose sets Connection: close where the node is draining, or has too many
// connections.
func (s *Server) askToClose(w http.ResponseWriter, r *http.Request) {
	if s.draining() && !s.keepAlive.Load() || isOverLimit(r) {
		w.Header()["Connection"] = closeConnection
	}
}

// limitedListener is the listener of [Server.Serve], with a limit of MaxConnections.
// It accepts connections over the limit too, to refuse their requests: in the kernel's
// backlog clients would wait for nothing.
type limitedListener struct {
	net.Listener
	server    *Server
	closeOnce func() error
	closed    atomic.Bool // by closeWithBacklog: the listener has not failed
	// backlog are the connections that were established and not accepted when the
	// listener was closed. Accept returns them once ready is closed.
	backlog []net.Conn
	ready   chan struct{}
}

func newLimitedListener(ln net.Listener, s *Server) *limitedListener {
	return &limitedListener{Listener: ln, server: s, closeOnce: sync.OnceValue(ln.Close), ready: make(chan struct{})}
}

// Close implements [net.Listener]. It may be called again.
func (l *limitedListener) Close() error { return l.closeOnce() }

// closeWithBacklog closes the listener to end the service, and accepts its backlog:
// to close it alone would reset these connections.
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
			_ = idle.Close() // it returns when the descriptor is free
		}
		if c.overLimit {
			s.metrics.refuse(refusedConnections)
		}
		if ok {
			return c, nil
		}
		_ = c.Close()
	}
}

// next is the next connection, those of the backlog included.
func (l *limitedListener) next() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err == nil || !l.closed.Load() {
		return c, err
	}
	if <-l.ready; len(l.backlog) == 0 {
		return nil, err
	}
	c, l.backlog = l.backlog[0], l.backlog[1:]
	return c, nil
}

const (
	// maxOverLimit bounds the connections beyond MaxConnections over which
	// requests are answered, if only to say that there are too many.
	maxOverLimit = 128
	// slowHeader is how long the header of a request may be on its way before
	// its connection counts as idle: honest callers send it in one piece.
	slowHeader = time.Second
	// maxScanned bounds the search for an idle connection. Where that many have
	// just got a request, the rest have too.
	maxScanned = 64
)

// servedConn is a connection of [Server.Serve]. It knows when data arrives: to
// net/http a connection is idle until the whole header of a request was read.
type servedConn struct {
	net.Conn
	// moves counts the reads that got something and the changes of the state.
	moves atomic.Uint64
	// begun is when the request began to come that is being read or served, in
	// Unix nanoseconds; 0: there is none. A byte of it that net/http read while it
	// answered the one before, to see whether the caller is still there, is not
	// noticed until the next one comes; that is soon, and within quietTime.
	begun atomic.Int64
	// overLimit: it is beyond MaxConnections, and ends with its first answer.
	overLimit bool
	// certificate is the client's, if it has presented one in the handshake at greeted.
	certificate *certs.Peer
	greeted     time.Time
	// unproven: no caller was accepted on it yet, so it may be evicted even while it is active.
	unproven atomic.Bool
	active   bool
	// multiplexed marks HTTP/2, where bytes that arrive need not be those of a request.
	multiplexed bool
	// counted is set once it is among the open connections.
	counted bool

	// place is that among the idle connections; nil while a request is served.
	place *list.Element

	// What closeQuiet saw last, and since when.
	seen      uint64
	seenSince time.Time
}

// Read implements [net.Conn].
func (c *servedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		if c.begun.Load() == 0 && !c.multiplexed {
			c.begun.Store(time.Now().UnixNano())
		}
		c.moves.Add(1)
	}
	return n, err
}

// CloseWrite is what net/http does before it closes a connection over which
// more may come than it reads.
func (c *servedConn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}

// quiet says whether nothing came for quietTime, as far as those know who
// asked before.
func (c *servedConn) quiet(now time.Time) bool {
	if moves := c.moves.Load(); moves != c.seen || c.seenSince.IsZero() {
		c.seen, c.seenSince = moves, now
		return false
	}
	return c.begun.Load() == 0 && now.Sub(c.seenSince) >= quietTime && !hasInput(c.Conn)
}

// evictable says whether a connection without a request being served may be closed
// for another: nothing of a request has come, or the header is not whole after
// slowHeader.
func (c *servedConn) evictable(now time.Time) bool {
	begun := c.begun.Load()
	if begun == 0 {
		return !hasInput(c.Conn)
	}
	return now.Sub(time.Unix(0, begun)) >= slowHeader
}

// openConns are the connections of a server.
type openConns struct {
	count atomic.Int64 // changed under mu

	mu        sync.Mutex
	overLimit int
	// idle has a *servedConn for each connection that no request is being served
	// of, the one first that has been so for longest.
	idle list.List
}

// enter makes room for a connection that was accepted, where there are limit
// already: the one goes that has been idle for longest. Where none is idle c is
// over the limit; if there are too many of these as well, it must not be served.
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
			continue // its place is beyond the limit
		}
		if c.evictable(now) {
			return c
		}
		scanned++
	}
	return nil
}

func (o *openConns) leaveIdle(c *servedConn) {
	if c.place != nil {
		o.idle.Remove(c.place)
		c.place = nil
	}
}

// note follows the state of a connection.
func (o *openConns) note(nc net.Conn, state http.ConnState) {
	c := served(nc)
	o.mu.Lock()
	defer o.mu.Unlock()
	switch state {
	case http.StateNew:
		if c.counted {
			return // before its handshake
		}
		c.counted = true
		o.count.Add(1)
		if c.overLimit {
			o.overLimit++
		}
		c.place = o.idle.PushBack(c)
	case http.StateActive:
		if c.active = true; !c.unproven.Load() {
			o.leaveIdle(c)
		}
	case http.StateIdle:
		c.active = false
		o.leaveIdle(c)
		c.begun.Store(0)
		c.moves.Add(1)
		c.place = o.idle.PushBack(c)
	case http.StateClosed, http.StateHijacked:
		o.count.Add(-1)
		if c.overLimit {
			o.overLimit--
		}
		o.leaveIdle(c)
	}
}

// closeQuiet closes the connections that are quiet, and says how many are open
// still, those among them.
func (o *openConns) closeQuiet(now time.Time) int {
	o.mu.Lock()
	defer o.mu.Unlock()
	for e := o.idle.Front(); e != nil; e = e.Next() {
		if c := e.Value.(*servedConn); !c.active && c.quiet(now) {
			_ = c.Close() // whoever reads from it hears of that
		}
	}
	return int(o.count.Load())
}

// connKey is where [Server.Serve] keeps the connection in the context of its
// requests.
type connKey struct{}

func withConn(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, served(c))
}

// isOverLimit reports whether a request came over a connection beyond MaxConnections.
func isOverLimit(r *http.Request) bool {
	c, ok := r.Context().Value(connKey{}).(*servedConn)
	return ok && c.overLimit
}
