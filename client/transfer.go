package client

import (
	"context"
	"io"
	"net"
	"net/http/httptrace"
	"sync/atomic"
	"time"
)

// attempt is the state of one request to one endpoint. While it runs, other goroutines may use only
// its atomic fields, and the fields that were set before it started.
type attempt struct {
	endpoint *endpoint
	start    time.Duration // By [Client.now].
	began    time.Duration // See [call].
	window   time.Duration // It is 0 if the attempt has no window.
	isHedge  bool

	// stamp is the member "first" of headerAttempt, once the attempt has been sent. A linearizable
	// key compares it with the stamps of the writes that it has forgotten, so a retry must repeat
	// it exactly. It is inheritedStamp, or the attempt's own time of sending if that is 0.
	stamp          atomic.Int64
	inheritedStamp int64

	ctx    context.Context
	cancel context.CancelCauseFunc
	// timer cancels ctx when no part of the response has arrived for limit. A response that keeps
	// arriving may take longer, because on a slow network a retry would be no faster.
	timer *time.Timer
	limit time.Duration

	conn        atomic.Pointer[net.Conn] // It is set only if the request is traced.
	hasResponse atomic.Bool              // The headers of the response have arrived.
	hasSlot     atomic.Bool              // The attempt holds one of the endpoint's [slots].

	sentAt    time.Duration // By [Client.now].
	latency   time.Duration // From sentAt to the arrival of the headers.
	minWindow time.Duration // It widens the window after [Client.identify].
	windowEnd windowEnd
	wasShared bool // The attempt has failed after it was sent in a shared request.
	out       outcome
}

// newAttempt starts the time limit of an attempt. The caller must call [attempt.finish].
func (c *Client) newAttempt(ctx context.Context, e *endpoint, limit time.Duration) *attempt {
	t := &attempt{endpoint: e, start: c.now(), limit: limit}
	t.ctx, t.cancel = context.WithCancelCause(ctx)
	t.timer = time.AfterFunc(limit, func() { c.expire(t) })
	return t
}

// expire cancels an attempt whose time limit has passed. If this process was paused, the node first
// gets a little more time to respond.
func (c *Client) expire(t *attempt) {
	if !t.hasResponse.Load() && c.wasPaused(t.start+t.limit) {
		if !sleep(t.ctx, min(t.limit, pauseGrace)) {
			return
		}
		if t.hasResponse.Load() {
			t.timer.Reset(t.limit)
			return
		}
	}
	t.cancel(context.DeadlineExceeded)
}

// newCallAttempt returns the next attempt of k, which the caller must pass to [Client.runAttempt].
func (c *Client) newCallAttempt(ctx context.Context, k *call, e *endpoint) *attempt {
	limit := c.opts.AttemptTimeout
	if k.timeout > 0 {
		limit = k.timeout + deadlineSlack
	}
	if k.downloadCtx != nil {
		ctx = k.downloadCtx
	}

	t := c.newAttempt(ctx, e, limit+k.wait)
	t.began = k.began
	t.inheritedStamp = k.stamp
	t.window = c.windowOf(k)
	return t
}

func (a *attempt) finish() {
	a.timer.Stop()
	a.cancel(nil)
}

// tracedContext returns a context for a request that records its connection in a.conn.
func (a *attempt) tracedContext() context.Context {
	return httptrace.WithClientTrace(a.ctx, &httptrace.ClientTrace{
		GotConn: func(info httptrace.GotConnInfo) { a.conn.Store(&info.Conn) },
	})
}

// isEndpointSilent reports whether the endpoint has responded to no request since a started.
func (a *attempt) isEndpointSilent() bool { return a.endpoint.respondedAt.Load() <= int64(a.start) }

// closeSilentConnection closes the connection of an attempt that has timed out, unless its endpoint
// has responded lately. With HTTP/2, a timeout ends only the stream, and later requests would use
// the same dead connection.
func (a *attempt) closeSilentConnection() {
	if conn := a.conn.Load(); conn != nil && a.isEndpointSilent() {
		raw := *conn
		if secure, ok := raw.(interface{ NetConn() net.Conn }); ok {
			raw = secure.NetConn() // Closing a TLS connection writes to it, which may block.
		}
		_ = raw.Close()
	}
}

// discardDeadConnections is called after an attempt has timed out. If a firewall has forgotten its
// connection, it has also forgotten the idle ones, and each would cost another timeout.
func (c *Client) discardDeadConnections(t *attempt) {
	t.closeSilentConnection()
	if t.isEndpointSilent() {
		c.closeIdleConnections()
	}
}

// progressReader restarts the time limit of an attempt whenever a part of its response arrives.
type progressReader struct {
	io.ReadCloser
	attempt *attempt
}

// Read implements [io.Reader].
func (r *progressReader) Read(p []byte) (int, error) {
	n, err := r.ReadCloser.Read(p)
	if n > 0 && err == nil {
		r.attempt.timer.Reset(r.attempt.limit)
	}
	return n, err
}
