package wire

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"starling/internal/sleep"
	"starling/internal/workers"
)

// ServerOptions configures a [Server] and provides its callbacks.
type ServerOptions struct {
	Options
	// Handle processes one request and appends the response to reply. Each request runs on its own
	// goroutine. ctx has the caller's deadline, and is cancelled if the caller cancels the request
	// or the connection closes. The handler may retain payload.
	Handle func(ctx context.Context, method uint8, payload []byte, reply *Buffer) error
	// EncodeError appends the payload of a [RemoteError] to dst. err is an error from the handler
	// or from this package.
	EncodeError func(dst []byte, err error) []byte
	// Done, if non-nil, is called with the result of every request.
	Done func(method uint8, err error)
}

// Server accepts connections and handles their requests.
type Server struct {
	opts      *Options
	callbacks ServerOptions

	load    load
	workers workers.Pool

	mu     sync.Mutex
	conns  map[*serverConn]struct{} // includes connections that are still exchanging prefaces
	connWG sync.WaitGroup
}

// NewServer validates the options and returns a server.
func NewServer(o ServerOptions) (*Server, error) {
	opts, err := o.withDefaults()
	if err != nil {
		return nil, err
	}
	if o.Handle == nil || o.EncodeError == nil {
		return nil, errors.New("wire: Handle and EncodeError are required")
	}
	if o.Done == nil {
		o.Done = func(uint8, error) {}
	}

	return &Server{
		opts:      opts,
		callbacks: o,
		load: load{
			maxRequests: int64(opts.MaxServerInFlight),
			maxBytes:    int64(opts.MaxServerInFlightBytes),
		},
		conns: map[*serverConn]struct{}{},
	}, nil
}

// Serve accepts connections until ctx is done. It then closes ln, rejects new requests, and waits
// up to DrainTimeout for running requests to finish. It returns nil after all its goroutines have
// exited. Serve may be called only once.
func (s *Server) Serve(ctx context.Context, ln net.Listener) error {
	listening, cancel := context.WithCancel(ctx)
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		<-listening.Done()
		ln.Close()
	}()

	s.workers.Open()
	err := s.accept(listening, ln)
	cancel()
	<-closed
	s.drain()
	s.workers.Close()
	s.workers.Wait()
	if ctx.Err() != nil {
		return nil
	}

	return fmt.Errorf("wire: accept: %w", err)
}

// accept accepts connections until the listener is closed. It retries after temporary errors, such
// as running out of file descriptors.
func (s *Server) accept(ctx context.Context, ln net.Listener) error {
	const pause = 50 * time.Millisecond
	for {
		nc, err := ln.Accept()
		if err == nil {
			s.startConn(ctx, nc)
			continue
		}
		if ctx.Err() != nil || errors.Is(err, net.ErrClosed) {
			return err
		}

		s.opts.Logger.Warn("rpc: failed to accept connection", "err", err)
		if sleep.For(ctx, pause) != nil {
			return err
		}
	}
}

// startConn starts serving nc, or closes it if the server has reached MaxConns.
func (s *Server) startConn(ctx context.Context, nc net.Conn) {
	c := &serverConn{srv: s, running: map[uint64]*task{}}
	c.init(s.opts, nc, c.onFailure)

	s.mu.Lock()
	defer s.mu.Unlock()

	if len(s.conns) >= s.opts.MaxConns {
		s.opts.Metrics.rejectedServer.Inc()
		nc.Close()
		return
	}

	s.conns[c] = struct{}{}
	s.connWG.Add(1)
	go func() {
		defer s.connWG.Done()
		c.serve(ctx)
		s.mu.Lock()
		delete(s.conns, c)
		s.mu.Unlock()
	}()
}

// drain sends goaway on all connections and waits for the clients to close them after their last
// reply. Connections that are still open after DrainTimeout are closed.
func (s *Server) drain() {
	conns := s.openConns()
	for _, c := range conns {
		c.goAway()
	}

	done := make(chan struct{})
	go func() {
		s.connWG.Wait()
		close(done)
	}()

	timeout := time.NewTimer(s.opts.DrainTimeout)
	defer timeout.Stop()

	select {
	case <-done:
	case <-timeout.C:
		for _, c := range conns {
			c.fail(ErrClosed)
		}
		<-done
	}
}

func (s *Server) openConns() []*serverConn {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.conns))
}

// admit returns an error if a peer from the given cluster may not call method. Either node may have
// joined a cluster since the prefaces were exchanged. admit uses this node's current cluster ID,
// but only has the peer's ID from its preface.
func (s *Server) admit(peer [16]byte, method uint8) error {
	local := s.opts.Cluster()
	if err := checkSameCluster(local, peer); err != nil {
		return err
	}

	var zero [16]byte
	if (local == zero || peer == zero) && !s.opts.AllowUnjoined(method) {
		return ErrNotJoined
	}
	return nil
}

// handle runs the handler and turns its panic into an error.
func (s *Server) handle(ctx context.Context, t *task, reply *Buffer) (err error) {
	defer func() {
		if v := recover(); v != nil {
			s.opts.Logger.Error("rpc: handler panicked",
				"method", t.method, "panic", v, "stack", string(debug.Stack()))
			err = &PanicError{Value: v}
		}
	}()
	return s.callbacks.Handle(ctx, t.method, t.payload, reply)
}
