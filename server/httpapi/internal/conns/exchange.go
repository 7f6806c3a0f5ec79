package conns

import (
	"io"
	"math"
	"net/http"
	"strconv"
	"time"

	"starling/coordinator/admit"
	"starling/server/httpapi/internal/metrics"
	"starling/server/httpapi/internal/op"
	"starling/server/httpapi/internal/problem"
	"starling/server/httpapi/internal/wire"
)

// An Exchange carries all of a request's I/O, and reports it to an [admit.Client]. The admission
// controller can then evict any request that waits for its client.
type Exchange struct {
	http.ResponseWriter
	Status int // 0 until the response has started
	// Clock, unless nil, supplies the Starling-Time header. It is read as late as possible, so that
	// the client's lower bound on it is close.
	Clock func() time.Time
	// mayWrap allows WriteHeader to move long headers into the body.
	mayWrap bool

	Client    admit.Client
	conn      *servedConn // nil unless the request came from [Server.Serve]
	Body      requestBody
	phase     ioPhase
	IsEvicted bool // a read of the body has returned [admit.ErrEvicted]
	// While IsDeferring is true, Write appends to deferred.
	IsDeferring bool
	deferred    []byte
}

// WriteHeader implements [http.ResponseWriter].
func (e *Exchange) WriteHeader(status int) {
	e.begin(status)
	if e.mayWrap {
		if lines := wrapLongHeaders(e.Header(), status); lines != nil {
			e.ResponseWriter.WriteHeader(http.StatusOK)
			_, _ = e.Write(lines) // The client may have disconnected.
			return
		}
	}
	e.ResponseWriter.WriteHeader(status)
}

// Write implements [http.ResponseWriter].
func (e *Exchange) Write(b []byte) (int, error) {
	e.begin(http.StatusOK)
	if e.IsDeferring {
		e.deferred = append(e.deferred, b...)
		return len(b), nil
	}
	return e.send(b)
}

// begin records the start of the response, unless it has already started.
func (e *Exchange) begin(status int) {
	if e.Status != 0 {
		return
	}

	e.Status = status
	if e.Clock != nil {
		e.Header()[wire.TimeHeader] = []string{strconv.FormatInt(e.Clock().UnixMilli(), 10)}
	}
}

const (
	// streamBytes is the memory of an HTTP/2 request without its header. max_connections covers the
	// same memory for HTTP/1.
	streamBytes = 32 << 10
	// receiveWindowBytes is how much of an unread HTTP/2 body net/http buffers.
	receiveWindowBytes = 1 << 20
	// fieldBytes is the memory of a header field without its text.
	fieldBytes = 96
	// anonymousTimeout limits the response to a request without valid credentials.
	anonymousTimeout = 10 * time.Second
	// resetTime is how long the reset of a stream may take before its connection is closed. A reset
	// is a frame, so it never takes effect if the client has stopped reading from the connection.
	resetTime = 250 * time.Millisecond
)

// An ioPhase says for what a request is waiting.
type ioPhase uint8

const (
	phaseBody     ioPhase = iota
	phaseResponse         // The handler is writing.
	phaseTail             // The handler has returned, and net/http sends what it has buffered.
)

// Start must be called at the start of every request, and [Server.Finish] at its end.
func (s *Server) Start(w *Exchange, r *http.Request) {
	w.Client = s.opts.Admission.Client(w)
	w.Client.Overhead = HeaderBytes(r)
	w.Body = requestBody{ReadCloser: r.Body, w: w}
	w.mayWrap = acceptsEnvelope(r)
	s.MaybeCloseConnection(w, r)

	w.conn, _ = r.Context().Value(connKey{}).(*servedConn)
	if w.conn != nil && w.conn.multiplexed {
		w.Client.Overhead += streamBytes
		w.conn.streams.Add(1)
		w.conn.tracker.Load().addHandled(1)

		if w.Body.unread = r.ContentLength; r.ContentLength < 0 {
			w.Body.unread = math.MaxInt64
		}
	}
}

// HeaderBytes estimates the memory of a request's header.
func HeaderBytes(r *http.Request) int64 {
	size := len(r.RequestURI)
	for name, values := range r.Header {
		for _, value := range values {
			size += len(name) + len(value) + fieldBytes
		}
	}
	return int64(size)
}

// LimitAnonymous limits the time and memory used to respond to a request for a public route, or to
// a request whose credentials were rejected.
func (s *Server) LimitAnonymous(w *Exchange, r *http.Request) {
	w.Client.Stranger = r.RemoteAddr
	if w.conn != nil && w.conn.multiplexed {
		s.open.endStream(w.conn)
	}

	if s.opts.Guard.Certs() != nil {
		// This fails only if the client has disconnected.
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(anonymousTimeout))
	}
}

// Finish drains the body of a rejected request. The request then counts as waiting for its client
// until net/http has sent the rest of the response.
func (s *Server) Finish(w *Exchange, r *http.Request) {
	drain(w, r)
	if w.conn == nil {
		return
	}

	// A flush costs HTTP/2 another frame, but lets an eviction spare the other streams of the
	// connection. Those may belong to other clients of a proxy.
	if w.conn.multiplexed && w.Client.Stranger != "" {
		_ = w.FlushError() // The client may have disconnected.
	}

	w.beginOutput(phaseTail)
	w.Client.Ticket, w.Client.Buffers = nil, nil
	w.Client.Begin()

	if !w.conn.multiplexed {
		w.conn.tail = &w.Client
		return
	}

	//lint:ignore SA1019 The request's context is canceled before the response has been sent.
	closed := w.ResponseWriter.(http.CloseNotifier).CloseNotify()
	go func() {
		<-closed
		w.conn.tracker.Load().addHandled(-1)
		_ = w.Client.End(0) // The request has ended in any case.
		if w.Client.Stranger == "" {
			s.open.endStream(w.conn)
		}
	}()
}

// Interrupt implements [admit.Conn]. The calls fail only if the connection is already closed.
func (e *Exchange) Interrupt(returned <-chan struct{}) {
	past := time.Unix(1, 0)
	switch {
	case e.conn == nil:
		return
	case e.phase == phaseBody:
		_ = http.NewResponseController(e).SetReadDeadline(past)
		return
	case !e.conn.multiplexed:
		_ = e.conn.Close()
		return
	}

	defer time.AfterFunc(resetTime, func() { _ = e.conn.Close() }).Stop()
	if e.phase == phaseResponse {
		_ = http.NewResponseController(e).SetWriteDeadline(past)
	}
	<-returned
}

// beginOutput enters a phase of the response, during which an unread body stays in memory.
func (e *Exchange) beginOutput(phase ioPhase) {
	e.phase = phase
	e.Client.Overhead += min(e.Body.unread, receiveWindowBytes)
	e.Body.unread = 0
}

// send writes b to the client.
func (e *Exchange) send(b []byte) (int, error) {
	e.beginOutput(phaseResponse)
	if !e.shouldGather(b) {
		return e.Client.Send(e.ResponseWriter.Write, b)
	}

	e.Client.Overhead += int64(len(b))
	defer func() { e.Client.Overhead -= int64(len(b)) }()
	return e.Client.Send(e.writeGathered, b)
}

// SendDeferred sends the part of the response that was written while e.IsDeferring was set.
func (e *Exchange) SendDeferred() {
	body := e.deferred
	e.IsDeferring, e.deferred = false, nil
	if len(body) == 0 {
		return
	}

	e.Client.Overhead += int64(cap(body))
	_, _ = e.send(body) // The client may have disconnected.
	e.Client.Overhead -= int64(cap(body))
}

// FlushError sends the buffered part of the response, for [http.ResponseController].
func (e *Exchange) FlushError() error {
	e.beginOutput(phaseResponse)
	_, err := e.Client.Transfer(func([]byte) (int, error) {
		return 0, http.NewResponseController(e.ResponseWriter).Flush()
	}, nil)
	return err
}

// Unwrap lets an [http.ResponseController] set deadlines.
func (e *Exchange) Unwrap() http.ResponseWriter { return e.ResponseWriter }

// requestBody is the body of a request. It may replace the Body only in a copy of the request,
// because net/http inspects the original to decide whether it can reuse the connection.
type requestBody struct {
	io.ReadCloser
	w *Exchange
	// unread is an upper bound on the rest of an HTTP/2 body, until the response begins.
	unread int64
}

// Read implements [io.Reader].
func (b *requestBody) Read(p []byte) (int, error) {
	b.w.phase = phaseBody
	n, err := b.w.Client.Receive(b.ReadCloser.Read, p)
	b.w.IsEvicted = b.w.IsEvicted || err == admit.ErrEvicted
	if b.unread = max(b.unread-int64(n), 0); err == io.EOF {
		b.unread = 0
	}
	return n, err
}

// ExplainEviction returns p, unless the request failed because it was evicted while its body was
// awaited. Such a request is not malformed, and may be retried.
func (s *Server) ExplainEviction(w *Exchange, o op.Kind, p *problem.Problem) *problem.Problem {
	if !w.IsEvicted {
		return p
	}
	if w.conn != nil && !w.conn.multiplexed {
		w.Header()["Connection"] = wire.CloseConnection
	}

	s.metrics.CountRejection(metrics.LimitSlowClients)
	return problem.Rejection(problem.KindOverloaded, o,
		"The request body arrived too slowly while other requests needed this node's capacity."+problem.TryOthersText)
}

const (
	// The large body of a rejected request is drained after the response has been sent. Draining
	// stops after drainBytes, after drainTime, or when no data has arrived for drainPause.
	drainBytes = 64 << 20
	drainTime  = 10 * time.Second
	drainPause = time.Second
	// expectPause replaces drainPause if the client sent "Expect: 100-continue". Such a client
	// sends no body unless it has received 100 Continue.
	expectPause = 100 * time.Millisecond
)

// drain reads and discards the remaining body of a rejected request. Closing a connection that has
// unread data resets it. The client could then lose the response, and a proxy could mark the node
// as failed and stop sending traffic to it.
func drain(w *Exchange, r *http.Request) {
	if w.IsEvicted && r.ProtoMajor == 2 { // The body of the stream has been closed.
		return
	}
	if w.Status < http.StatusBadRequest || r.ContentLength == 0 {
		return
	}

	rest := drainReader{
		body:  &w.Body,
		conn:  http.NewResponseController(w),
		pause: drainPause,
		until: time.Now().Add(drainTime),
	}

	if r.Header.Get("Expect") != "" {
		rest.pause = expectPause
	}
	if rest.conn.Flush() == nil {
		_, _ = io.CopyN(io.Discard, &rest, drainBytes) // The client may disconnect at any time.
	}
}

// drainReader reads a body until a deadline passes or no data has arrived for the duration of
// pause.
type drainReader struct {
	body  io.Reader
	conn  *http.ResponseController
	pause time.Duration
	until time.Time
}

// Read implements [io.Reader].
func (r *drainReader) Read(p []byte) (int, error) {
	now := time.Now()
	if !now.Before(r.until) {
		return 0, io.EOF
	}
	if err := r.conn.SetReadDeadline(now.Add(r.pause)); err != nil {
		return 0, err // Without a deadline, the read could block forever.
	}
	return r.body.Read(p)
}
