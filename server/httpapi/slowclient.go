package httpapi

import (
	"io"
	"math"
	"net/http"
	"time"

	"starling/coordinator/admit"
)

// All of a request's I/O passes through its recorder, which reports it to an [admit.Client]. The
// admission controller can then evict any request that waits for its client.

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

// start must be called at the start of every request, and [Server.finish] at its end.
func (s *Server) start(w *recorder, r *http.Request) {
	w.client = s.opts.Admission.Client(w)
	w.client.Overhead = headerBytes(r)
	w.body = requestBody{ReadCloser: r.Body, w: w}
	s.maybeCloseConnection(w, r)

	if _, isRelayed := w.ResponseWriter.(*responseBuffer); !isRelayed {
		w.conn, _ = r.Context().Value(connKey{}).(*servedConn)
	}
	if w.conn != nil && w.conn.multiplexed {
		w.client.Overhead += streamBytes
		w.conn.streams.Add(1)
		w.conn.tracker.Load().addHandled(1)

		if w.body.unread = r.ContentLength; r.ContentLength < 0 {
			w.body.unread = math.MaxInt64
		}
	}
}

// headerBytes estimates the memory of a request's header.
func headerBytes(r *http.Request) int64 {
	size := len(r.RequestURI)
	for name, values := range r.Header {
		for _, value := range values {
			size += len(name) + len(value) + fieldBytes
		}
	}
	return int64(size)
}

// limitAnonymous limits the time and memory used to respond to a request for a public route, or to
// a request whose credentials were rejected.
func (s *Server) limitAnonymous(w *recorder, r *http.Request) {
	w.client.Stranger = r.RemoteAddr
	if w.conn != nil && w.conn.multiplexed {
		s.open.endStream(w.conn)
	}

	if s.opts.Guard.Certs() != nil {
		// This fails only if the client has disconnected.
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(anonymousTimeout))
	}
}

// finish drains the body of a rejected request. The request then counts as waiting for its client
// until net/http has sent the rest of the response.
func (s *Server) finish(w *recorder, r *http.Request) {
	drain(w, r)
	if w.conn == nil {
		return
	}

	// A flush costs HTTP/2 another frame, but lets an eviction spare the other streams of the
	// connection. Those may belong to other clients of a proxy.
	if w.conn.multiplexed && w.client.Stranger != "" {
		_ = w.FlushError() // The client may have disconnected.
	}

	w.beginOutput(phaseTail)
	w.client.Ticket, w.client.Buffers = nil, nil
	w.client.Begin()

	if !w.conn.multiplexed {
		w.conn.tail = &w.client
		return
	}

	//lint:ignore SA1019 The request's context is canceled before the response has been sent.
	closed := w.ResponseWriter.(http.CloseNotifier).CloseNotify()
	go func() {
		<-closed
		w.conn.tracker.Load().addHandled(-1)
		_ = w.client.End(0) // The request has ended in any case.
		if w.client.Stranger == "" {
			s.open.endStream(w.conn)
		}
	}()
}

// Interrupt implements [admit.Conn]. The calls fail only if the connection is already closed.
func (w *recorder) Interrupt(returned <-chan struct{}) {
	past := time.Unix(1, 0)
	switch {
	case w.conn == nil:
		return
	case w.phase == phaseBody:
		_ = http.NewResponseController(w).SetReadDeadline(past)
		return
	case !w.conn.multiplexed:
		_ = w.conn.Close()
		return
	}

	defer time.AfterFunc(resetTime, func() { _ = w.conn.Close() }).Stop()
	if w.phase == phaseResponse {
		_ = http.NewResponseController(w).SetWriteDeadline(past)
	}
	<-returned
}

// beginOutput enters a phase of the response, during which an unread body stays in memory.
func (w *recorder) beginOutput(phase ioPhase) {
	w.phase = phase
	w.client.Overhead += min(w.body.unread, receiveWindowBytes)
	w.body.unread = 0
}

// send writes b to the client.
func (w *recorder) send(b []byte) (int, error) {
	w.beginOutput(phaseResponse)
	return w.client.Send(w.ResponseWriter.Write, b)
}

// sendDeferred sends the part of the response that was written while w.isDeferring was set.
func (w *recorder) sendDeferred() {
	body := w.deferred
	w.isDeferring, w.deferred = false, nil
	if len(body) == 0 {
		return
	}

	w.client.Overhead += int64(cap(body))
	_, _ = w.send(body) // The client may have disconnected.
	w.client.Overhead -= int64(cap(body))
}

// FlushError sends the buffered part of the response, for [http.ResponseController].
func (w *recorder) FlushError() error {
	w.beginOutput(phaseResponse)
	_, err := w.client.Transfer(func([]byte) (int, error) {
		return 0, http.NewResponseController(w.ResponseWriter).Flush()
	}, nil)
	return err
}

// Unwrap lets an [http.ResponseController] set deadlines.
func (w *recorder) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// requestBody is the body of a request. It may replace the Body only in a copy of the request,
// because net/http inspects the original to decide whether it can reuse the connection.
type requestBody struct {
	io.ReadCloser
	w *recorder
	// unread is an upper bound on the rest of an HTTP/2 body, until the response begins.
	unread int64
}

// Read implements [io.Reader].
func (b *requestBody) Read(p []byte) (int, error) {
	b.w.phase = phaseBody
	n, err := b.w.client.Receive(b.ReadCloser.Read, p)
	b.w.isEvicted = b.w.isEvicted || err == admit.ErrEvicted
	if b.unread = max(b.unread-int64(n), 0); err == io.EOF {
		b.unread = 0
	}
	return n, err
}

// explainEviction returns p, unless the request failed because it was evicted while its body was
// awaited. Such a request is not malformed, and may be retried.
func (s *Server) explainEviction(w *recorder, o op, p *problem) *problem {
	if !w.isEvicted {
		return p
	}
	if w.conn != nil && !w.conn.multiplexed {
		w.Header()["Connection"] = closeConnection
	}

	s.metrics.countRejection(limitSlowClients)
	return rejection(kindOverloaded, o,
		"The request body arrived too slowly while other requests needed this node's capacity."+tryOthersText)
}
