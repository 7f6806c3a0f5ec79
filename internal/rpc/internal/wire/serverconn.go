package wire

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"starling/internal/certs"
)

// serverConn is the server end of a connection.
type serverConn struct {
	link
	srv *Server

	mu          sync.Mutex
	running     map[uint64]*task // running requests by ID
	bytes       int              // total payload size of the running requests
	established bool             // whether the preface exchange is complete, so that frames may be sent
	draining    bool
}

// task is an admitted request.
type task struct {
	conn    *serverConn
	id      uint64
	method  uint8
	payload []byte
	ctx     requestContext
}

// serve handles a connection from the preface exchange until it closes.
func (c *serverConn) serve(ctx context.Context) {
	log := c.opts.Logger.With("remote", c.nc.RemoteAddr().String())
	if err := c.accept(ctx); err != nil {
		c.fail(err)
		if errors.Is(err, ErrUntrustedPeer) {
			c.opts.OnAuthFailure(c.nc.RemoteAddr(), c.cert, err)
			return
		}

		level := log.Warn
		unauthenticated := c.cert == nil && c.opts.Certs.Level() == certs.Require
		if unauthenticated || errors.Is(err, io.EOF) || errors.Is(err, ErrClosed) ||
			errors.Is(err, ErrMisdirected) || errors.Is(err, errNoTLS) || ctx.Err() != nil {
			// These errors are expected from port probes and during shutdown, or have already been
			// reported to OnMisdirected.
			level = log.Debug
		}

		level("rpc: rejected connection", "err", err)
		return
	}

	c.opts.Metrics.connsServer.Add(1)
	defer c.opts.Metrics.connsServer.Add(-1)

	c.markEstablished()
	c.wg.Add(1)
	go c.keepalive(nil)
	err := c.read()
	c.fail(err)
	c.wg.Wait()
	log.Debug("rpc: connection closed", "err", c.err)
}

func (c *serverConn) read() error {
	for {
		h, payload, err := c.in.next()
		if err != nil {
			return err
		}

		c.opts.Metrics.framesIn.Inc()
		switch h.kind {
		case kindRequest:
			c.opts.Congestion.ObservePeer(int(h.congestion))
			err = c.handleRequest(h, payload)
		case kindCancel:
			c.cancel(h.id)
		case kindPing:
			err = c.out.sendControl(header{kind: kindPong})
		}

		if err != nil {
			return err
		}
	}
}

// handleRequest starts or rejects a request. If it returns an error, the connection is closed.
func (c *serverConn) handleRequest(h header, payload []byte) error {
	if c.opts.Certs != nil && c.cert == nil && c.opts.RequiresTLS(h.method) {
		err := fmt.Errorf("%w: secrets were requested without TLS", ErrUntrustedPeer)
		c.opts.OnAuthFailure(c.nc.RemoteAddr(), nil, err)
		return err
	}

	t := &task{conn: c, id: h.id, method: h.method, payload: payload}
	t.ctx.sentAt = c.out.clock.sentAt(h.clock, time.Now())
	if h.budget > 0 {
		t.ctx.deadline = t.ctx.sentAt.Add(time.Duration(h.budget) * time.Microsecond)
	}

	err := c.srv.admit(c.peer.Cluster, h.method)
	if err == nil {
		err = c.acquire(t)
	}
	if err == nil {
		c.srv.workers.Go(t)
		return nil
	}
	if errors.Is(err, ErrCorrupt) {
		return err
	}
	if errors.Is(err, ErrOverloaded) {
		c.opts.Metrics.rejectedServer.Inc()
	}

	c.srv.callbacks.Done(h.method, err)
	return c.sendError(h.id, err)
}

// acquire registers t as running. It returns an error if the connection is draining or if t would
// exceed a limit of the connection or the server.
func (c *serverConn) acquire(t *task) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	switch {
	case c.draining || c.running == nil:
		return ErrGoingAway
	case c.running[t.id] != nil:
		return fmt.Errorf("%w: request id %d is in use", ErrCorrupt, t.id)
	case len(c.running) >= c.opts.MaxInFlight:
		return fmt.Errorf("%w: %d requests from this peer are running", ErrOverloaded, len(c.running))
	case c.bytes > 0 && c.bytes+len(t.payload) > c.opts.MaxInFlightBytes:
		return fmt.Errorf("%w: running requests from this peer hold %d bytes", ErrOverloaded, c.bytes)
	}

	if err := c.srv.load.acquire(len(t.payload), len(c.running), c.bytes); err != nil {
		return err
	}

	c.running[t.id] = t
	c.bytes += len(t.payload)
	c.opts.Metrics.runningServer.Add(1)
	return nil
}

// release unregisters t and returns the capacity reserved by acquire.
func (c *serverConn) release(t *task, size int) {
	c.mu.Lock()
	delete(c.running, t.id)
	c.bytes -= size
	c.mu.Unlock()
	c.srv.load.release(size)
	c.opts.Metrics.runningServer.Add(-1)
}

// cancel cancels the context of a running request in response to a cancel frame.
func (c *serverConn) cancel(id uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if t := c.running[id]; t != nil {
		t.ctx.cancel()
	}
}

// markEstablished allows frames to be sent. If draining started during the preface exchange, it
// sends the postponed goaway.
func (c *serverConn) markEstablished() {
	c.mu.Lock()
	c.established = true
	sendGoAway := c.draining
	c.mu.Unlock()
	if sendGoAway {
		c.goAway()
	}
}

// goAway stops admitting requests and sends goaway to the client.
func (c *serverConn) goAway() {
	c.mu.Lock()
	c.draining = true
	sendGoAway := c.established
	c.mu.Unlock()
	if sendGoAway {
		_ = c.out.sendControl(header{kind: kindGoAway}) // a closed connection does not need a goaway
	}
}

// onFailure cancels all running requests after the connection has closed, because their replies can
// no longer be delivered.
func (c *serverConn) onFailure(error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, t := range c.running {
		t.ctx.cancel()
	}
	c.draining = true
}

// sendError queues an error frame for a request. If even that frame cannot be queued, the peer is
// not reading, and the caller must close the connection.
func (c *serverConn) sendError(id uint64, err error) error {
	b := NewBuffer(0)
	b.h = header{id: id, kind: kindError}
	b.B = c.srv.callbacks.EncodeError(b.B, err)
	return c.out.sendControlBuffer(b)
}

// Run executes the request on a worker goroutine.
func (t *task) Run() {
	reply := NewBuffer(0)
	err := ErrExpired
	if t.ctx.Err() == nil {
		err = t.conn.srv.handle(&t.ctx, t, reply)
	}
	if err == nil && reply.Hold != nil {
		reply.Hold(func(err error) { t.finish(reply, err) })
		return
	}
	t.finish(reply, err)
}

// finish releases the request's resources and queues its reply. It does not block.
func (t *task) finish(reply *Buffer, err error) {
	c := t.conn
	c.release(t, len(t.payload))
	canceled := errors.Is(t.ctx.Err(), context.Canceled)
	t.ctx.cancel()
	if err == nil && reply.payloadBytes() > c.opts.maxPayload {
		err = fmt.Errorf("%w: reply has %d bytes, limit is %d",
			ErrReplyDropped, reply.payloadBytes(), c.opts.maxPayload)
	}

	c.srv.callbacks.Done(t.method, err)
	if canceled {
		reply.Release()
		return
	}
	c.reply(t.id, reply, err)
}

// reply queues a response, or an error frame if err is non-nil. If the send queue is full, it sends
// ErrReplyDropped instead of the response.
func (c *serverConn) reply(id uint64, b *Buffer, err error) {
	if err == nil {
		b.h = header{id: id, kind: kindResponse}
		if _, err = c.out.send(b); !errors.Is(err, ErrOverloaded) {
			return // the reply was queued, or the connection is closed
		}
		c.opts.Metrics.rejectedServer.Inc()
		err = fmt.Errorf("%w: %w", ErrReplyDropped, err)
	} else {
		b.Release()
	}

	if err := c.sendError(id, err); err != nil {
		c.fail(err)
	}
}
