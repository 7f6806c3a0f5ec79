package httpapi

import (
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"time"

	"starling/server/health/traffic"
	"starling/store/datatype"
)

// admission limits the number of concurrent key requests and the total size of their values.
// Rejecting a request is very cheap, so a node stays responsive under many times the load that it
// can serve.
type admission struct {
	maxRequests, maxBytes int64
	requests, bytes       atomic.Int64
}

// enter acquires a request slot and reports whether it succeeded. If so, the caller must call
// leave.
func (a *admission) enter() bool {
	if a.requests.Add(1) > a.maxRequests {
		a.requests.Add(-1)
		return false
	}
	return true
}

// enter acquires a request slot, which q holds until it ends.
func (s *Server) enter(q *keyRequest) *problem {
	if isOverLimit(q.r) { // The rejection was counted when the connection was accepted.
		return rejection(
			&kindOverloaded,
			q.op,
			fmt.Sprintf("This node has reached its limit of %d connections, and none of them is idle.",
				s.opts.MaxConnections),
		)
	}

	if s.opts.LowMemory() {
		s.metrics.countRejection(limitBytes)
		return rejection(&kindOverloaded, q.op,
			"This node is close to its memory limit. Try another node, or try again later.")
	}
	if q.params.wait > 0 || q.op == opChanges {
		return s.enterWaiter(q)
	}

	q.admitted = s.admission.enter()
	if !q.admitted {
		s.metrics.countRejection(limitRequests)
		return rejection(&kindOverloaded, q.op,
			fmt.Sprintf("This node has reached its limit of %d concurrent requests.", s.opts.MaxInflight))
	}
	return nil
}

// awaitAdmission queues a request before its body is read. The cost of the request is estimated
// from its headers.
func (s *Server) awaitAdmission(q *keyRequest) *problem {
	if s.opts.Admission == nil || q.op == opList || q.op == opDeletePrefix { // These queue separately for each page.
		return nil
	}
	if q.waiting { // The watcher and the feed service limit the reads of these requests.
		return nil
	}

	limit := int64(s.bodyLimit(q, q.r.Header.Get("Content-Type")))
	if q.op == opBatch {
		limit = s.maxBatchBytes()
	}

	body := q.r.ContentLength
	switch {
	case body > limit: // The request will be rejected without reading its body.
		body = 0
	case body < 0:
		body = limit
	}

	if q.op != opBatch {
		q.ticket.ReadOnly = !q.op.isWrite()
		return s.queue(q, q.withDecoded(body+s.opts.Admission.RowBytes(1)))
	}

	// A small batch is queued only after its body has been parsed, when its cost is known.
	if body <= smallResponseBytes {
		return nil
	}
	return s.queue(q, batchCopies*body)
}

// A decoded map takes up to about mapExpansion times its encoded size. The limits on the number of
// its fields and values keep the difference near maxMapOverhead at most.
const (
	mapExpansion   = 16
	maxMapOverhead = 4 << 20
)

// withDecoded returns the memory that a request needs for n bytes of the bucket's values.
func (b *bucketInfo) withDecoded(n int64) int64 {
	if b.record.Properties.Mode != datatype.Map {
		return n
	}
	return min(mapExpansion*n, n+maxMapOverhead)
}

// queue blocks until the admission queue grants the request n more bytes of memory. A waiting
// request does not count towards MaxInflight, so that queued large requests do not block small
// ones.
func (s *Server) queue(q *keyRequest, n int64) *problem {
	if s.opts.Admission == nil {
		return nil
	}

	s.admission.requests.Add(-1)
	defer s.admission.requests.Add(1)

	if !q.ticket.Wait(q.r.Context(), n, q.params.timeout) {
		s.metrics.countRejection(limitBytes)
		return rejection(&kindOverloaded, q.op,
			"This node does not have enough memory available for the request. Try another node, or try again later.")
	}
	return nil
}

// receive reads a request's body. It disconnects a slow client if other requests are waiting.
func (q *keyRequest) receive(b *bodyReader) (body []byte, err error) {
	b.admitted = q.ticket.Bytes() >= int64(b.size)
	defer func(began time.Time) { q.receiving += time.Since(began) }(time.Now())
	q.ticket.Transfer(func() { body, err = b.read() }, func() {
		// This fails only if the connection is already closed.
		_ = http.NewResponseController(q.ResponseWriter).SetReadDeadline(time.Now())
	})
	return body, err
}

// Write writes to the response. It disconnects a slow client if other requests are waiting.
func (q *keyRequest) Write(b []byte) (n int, err error) {
	if q.ticket.Bytes() == 0 {
		return q.recorder.Write(b)
	}

	q.ticket.Transfer(func() { n, err = q.recorder.Write(b) }, func() {
		// This fails only if the connection is already closed.
		_ = http.NewResponseController(q.ResponseWriter).SetWriteDeadline(time.Now())
	})
	return n, err
}

// leave releases a request slot and the bytes that the request reserved.
func (a *admission) leave(bytes int64) {
	a.bytes.Add(-bytes)
	a.requests.Add(-1)
}

// reserve reserves n bytes and reports whether that many were available.
func (a *admission) reserve(n int64) bool {
	for {
		used := a.bytes.Load()
		if n > a.maxBytes-used {
			return false
		}
		if a.bytes.CompareAndSwap(used, used+n) {
			return true
		}
	}
}

// overdraw reserves n bytes as long as the limit has not been reached, even if fewer than n are
// available. A single response may be larger than the limit and must still be served. The limit is
// exceeded by at most one response.
func (a *admission) overdraw(n int64) bool {
	for {
		used := a.bytes.Load()
		if used >= a.maxBytes {
			return false
		}
		if a.bytes.CompareAndSwap(used, used+n) {
			return true
		}
	}
}

// Enter reports whether a request of another protocol, such as Redis, is admitted. It returns false
// if MaxInflight is reached or memory is low. If it returns true, the caller must call
// [Server.Leave].
func (s *Server) Enter() bool {
	if s.opts.LowMemory() {
		s.metrics.countRejection(limitBytes)
		return false
	}

	ok := s.admission.enter()
	if !ok {
		s.metrics.countRejection(limitRequests)
	}
	return ok
}

// Leave releases the slot acquired by [Server.Enter] and records the requests that used it in the
// node's traffic statistics.
func (s *Server) Leave(requests ...traffic.Request) {
	s.admission.leave(0)
	for _, r := range requests {
		s.metrics.count(r)
	}
}

// Hold reserves n bytes of MaxInflightBytes for a request of another protocol. It returns false if
// the limit has already been reached. A negative n releases bytes.
func (s *Server) Hold(n int64) bool {
	if n < 0 {
		s.admission.bytes.Add(n)
		return true
	}

	ok := s.admission.overdraw(n)
	if !ok {
		s.metrics.countRejection(limitBytes)
	}
	return ok
}

// HoldSpare is like [Server.Hold] for memory that a request can do without, such as the buffers of
// a Redis pipeline. It succeeds only while less than a quarter of MaxInflightBytes is in use, so
// that this memory does not make other requests fail. A failure does not count as a rejection.
func (s *Server) HoldSpare(n int64) bool {
	return s.admission.bytes.Load() < s.admission.maxBytes/4 && s.admission.reserve(n)
}

// CountRejection records that the admission queue rejected a request of another protocol.
func (s *Server) CountRejection() { s.metrics.countRejection(limitBytes) }

// SlotsUsed returns the fraction of request slots in use, from 0 (idle) to 1 (at MaxInflight).
func (s *Server) SlotsUsed() float64 {
	return min(1, float64(s.admission.requests.Load())/float64(s.admission.maxRequests))
}

// reserve reserves n bytes until q ends, and reports whether they were available.
func (s *Server) reserve(q *keyRequest, n int64) bool {
	if !s.admission.reserve(n) {
		return false
	}
	q.reserved += n
	return true
}

// smallResponseBytes is the size up to which a response does not count towards MaxInflightBytes.
// MaxInflight already limits the memory used by such responses.
const smallResponseBytes = 64 << 10

// reserveResponse reserves n bytes for a large response until q ends. It returns false if
// MaxInflightBytes has been reached.
func (s *Server) reserveResponse(q *keyRequest, n int64) bool {
	small := int64(smallResponseBytes)
	if q.waiting {
		small = smallWaitResponseBytes
	}
	if n <= small || q.op == opHead {
		return true
	}
	if !s.admission.overdraw(n) {
		return false
	}

	q.reserved += n
	return true
}

const (
	// discardBytes is the size of the largest body that is read and discarded in order to keep the
	// connection of a rejected request open.
	discardBytes = 4 << 10
	// A larger body is drained after the response has been sent. Draining stops after drainBytes,
	// after drainTime, or when no data has arrived for drainPause.
	drainBytes = 64 << 20
	drainTime  = 10 * time.Second
	drainPause = time.Second
	// expectPause replaces drainPause if the client sent "Expect: 100-continue". Such a client
	// sends no body unless it has received 100 Continue.
	expectPause = 100 * time.Millisecond
)

// reject responds with p. If the request has a large unread body, the connection is closed after
// the response, so that the response does not have to wait for the body.
func (q *keyRequest) reject(p *problem) {
	size := q.r.ContentLength
	if q.bodyRead || size >= 0 && size <= discardBytes {
		p.write(q)
		return
	}
	q.Header()["Connection"] = closeConnection
	p.write(q)
}

// rejectAdmin is like [keyRequest.reject] for the other routes. It closes the connection of a
// chunked request. To keep that connection open, net/http would read up to 256 KiB of the body
// before it sends the response. Since Go 1.27 it then closes the body, and drain could not read the
// rest.
func rejectAdmin(w http.ResponseWriter, r *http.Request, p *problem) {
	if len(r.TransferEncoding) > 0 {
		w.Header()["Connection"] = closeConnection
	}
	p.write(w)
}

// drain reads and discards the remaining body of a rejected request. Closing a connection that has
// unread data resets it. The client could then lose the response, and a proxy could mark the node
// as failed and stop sending traffic to it.
func drain(w *recorder, r *http.Request) {
	if w.status < http.StatusBadRequest || r.ContentLength == 0 {
		return
	}

	rest := drainReader{
		body:  r.Body,
		conn:  http.NewResponseController(w.ResponseWriter),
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
func (b *drainReader) Read(p []byte) (int, error) {
	now := time.Now()
	if !now.Before(b.until) {
		return 0, io.EOF
	}
	if err := b.conn.SetReadDeadline(now.Add(b.pause)); err != nil {
		return 0, err // Without a deadline, the read could block forever.
	}
	return b.body.Read(p)
}
