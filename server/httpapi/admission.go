package httpapi

import (
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"time"

	"starling/server/health/traffic"
)

// admission bounds the key requests that are served at once, and the bytes of
// their values. What it refuses costs next to nothing: that is what keeps a
// node answering under many times the load that it can serve.
type admission struct {
	maxRequests, maxBytes int64
	requests, bytes       atomic.Int64
	entered               atomic.Uint64 // requests, since the start
}

// enter takes a place for a request; whoever gets one must call leave.
func (a *admission) enter() bool {
	if a.requests.Add(1) > a.maxRequests {
		a.requests.Add(-1)
		return false
	}
	a.entered.Add(1)
	return true
}

// enter takes a place for a request, until it ends.
func (s *Server) enter(q *keyRequest) *problem {
	if isOverLimit(q.r) { // it was counted when it came
		return refusal(&kindOverloaded, q.op, fmt.Sprintf("The limit of %d connections is reached, and none of them is idle.", s.opts.MaxConnections))
	}
	if s.opts.LowMemory() {
		s.metrics.refuse(refusedBytes)
		return refusal(&kindOverloaded, q.op, "This node is close to its memory limit. Try another node, or this one later.")
	}
	if q.admitted = s.admission.enter(); !q.admitted {
		s.metrics.refuse(refusedRequests)
		return refusal(&kindOverloaded, q.op, fmt.Sprintf("This node's limit of %d requests at once is reached.", s.opts.MaxInflight))
	}
	return nil
}

// awaitTurn queues a request, before its body is read, with a cost estimated from its headers.
func (s *Server) awaitTurn(q *keyRequest) *problem {
	if s.opts.Admission == nil || q.op == opList { // a listing queues for each page
		return nil
	}
	limit := int64(s.bodyLimit(q, q.r.Header.Get("Content-Type")))
	if q.op == opBatch {
		limit = s.maxBatchBytes()
	}
	body := q.r.ContentLength
	switch {
	case body > limit: // it is rejected unread
		body = 0
	case body < 0:
		body = limit
	}
	if q.op != opBatch {
		q.ticket.ReadOnly = !q.op.write()
		return s.queue(q, body+s.opts.Admission.RowBytes(1))
	}
	if body <= smallAnswer { // the batch queues once its operations are known
		return nil
	}
	return s.queue(q, batchCopies*body)
}

// queue waits until the request has acquired n more bytes of the admission window. A waiting request
// does not count towards MaxInflight, so that queued large requests do not block small ones.
func (s *Server) queue(q *keyRequest, n int64) *problem {
	if s.opts.Admission == nil {
		return nil
	}
	s.admission.requests.Add(-1)
	defer s.admission.requests.Add(1)
	if !q.ticket.Wait(q.r.Context(), n, q.params.timeout) {
		s.metrics.refuse(refusedBytes)
		return refusal(&kindOverloaded, q.op, "This node has no room for the request within its memory limit. Try another node, or this one later.")
	}
	return nil
}

// receive reads a request's body. It disconnects a slow client if other requests are waiting.
func (q *keyRequest) receive(b *bodyReader) (body []byte, err error) {
	b.admitted = q.ticket.Bytes() >= int64(b.size)
	q.ticket.Transfer(func() { body, err = b.read() }, func() {
		_ = http.NewResponseController(q.ResponseWriter).SetReadDeadline(time.Now()) // it fails if the connection has ended
	})
	return body, err
}

// Write writes to the response. It disconnects a slow client if other requests are waiting.
func (q *keyRequest) Write(b []byte) (n int, err error) {
	if q.ticket.Bytes() == 0 {
		return q.recorder.Write(b)
	}
	q.ticket.Transfer(func() { n, err = q.recorder.Write(b) }, func() {
		_ = http.NewResponseController(q.ResponseWriter).SetWriteDeadline(time.Now()) // as in receive
	})
	return n, err
}

// leave gives back a place and the bytes that were reserved with it.
func (a *admission) leave(bytes int64) {
	a.bytes.Add(-bytes)
	a.requests.Add(-1)
}

// reserve takes n bytes if they are free.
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

// overdraw takes n bytes if any are free, so that the bound is passed by one
// answer at most: an answer may be larger than any bound of ours, and must
// have its turn all the same.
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

// Enter admits a request of another protocol, unless MaxInflight is reached or memory is low.
// If it does, [Server.Leave] must follow.
func (s *Server) Enter() bool {
	if s.opts.LowMemory() {
		s.metrics.refuse(refusedBytes)
		return false
	}
	ok := s.admission.enter()
	if !ok {
		s.metrics.refuse(refusedRequests)
	}
	return ok
}

// Leave ends a request of another protocol, and adds it to the node's traffic.
func (s *Server) Leave(r traffic.Request) {
	s.admission.leave(0)
	s.metrics.count(r)
}

// Hold takes n of MaxInflightBytes for another protocol, unless none are free. A negative n
// gives them back.
func (s *Server) Hold(n int64) bool {
	if n < 0 {
		s.admission.bytes.Add(n)
		return true
	}
	ok := s.admission.overdraw(n)
	if !ok {
		s.metrics.refuse(refusedBytes)
	}
	return ok
}

// CountRejection counts a request of another protocol that found no room in the admission queue.
func (s *Server) CountRejection() { s.metrics.refuse(refusedBytes) }

// Pressure says how busy the node is with key requests: 0 idle, 1 as busy as
// it may be. Work in the background gives way by it.
func (s *Server) Pressure() float64 {
	return min(1, float64(s.admission.requests.Load())/float64(s.admission.maxRequests))
}

// Admitted counts the key requests that were let in since the start.
func (s *Server) Admitted() uint64 { return s.admission.entered.Load() }

// reserve takes bytes for the request's value, until the request ends.
func (s *Server) reserve(q *keyRequest, n int64) bool {
	if !s.admission.reserve(n) {
		return false
	}
	q.reserved += n
	return true
}

// smallAnswer is the size up to which an answer is not counted: MaxInflight
// bounds these well enough.
const smallAnswer = 64 << 10

// holdAnswer counts a large answer, until the request ends.
func (s *Server) holdAnswer(q *keyRequest, n int64) bool {
	if n <= smallAnswer || q.op == opHead {
		return true
	}
	if !s.admission.overdraw(n) {
		return false
	}
	q.reserved += n
	return true
}

const (
	// discardBytes is the largest body that is read only to keep the
	// connection of a refused request.
	discardBytes = 4 << 10
	// Of any other, at most drainBytes are taken in after the answer, for
	// drainTime in all and drainPause without a byte.
	drainBytes = 64 << 20
	drainTime  = 10 * time.Second
	drainPause = time.Second
	// expectPause takes the place of drainPause where the caller asked for 100
	// Continue. One who did not get it sends nothing.
	expectPause = 100 * time.Millisecond
)

// refuse answers a request with p. Where a body was announced and not read
// the connection ends with the answer, so that nobody waits for that body.
func (q *keyRequest) refuse(p *problem) {
	size := q.r.ContentLength
	if q.bodyRead || size >= 0 && size <= discardBytes {
		p.write(q)
		return
	}
	q.Header()["Connection"] = closeConnection
	p.write(q)
}

// drain takes in what is still to come of the body of a request that was refused.
// To close the connection before that would reset it: the caller might lose the
// answer, and a proxy would take the node for broken and keep everybody from it.
func drain(w *recorder, r *http.Request) {
	if w.status < http.StatusBadRequest || r.ContentLength == 0 {
		return
	}
	rest := restOfBody{body: r.Body, conn: http.NewResponseController(w.ResponseWriter), pause: drainPause, until: time.Now().Add(drainTime)}
	if r.Header.Get("Expect") != "" {
		rest.pause = expectPause
	}
	if rest.conn.Flush() == nil {
		_, _ = io.CopyN(io.Discard, &rest, drainBytes) // the caller may go at any time
	}
}

// restOfBody reads a body until a time, and until nothing comes for a while.
type restOfBody struct {
	body  io.Reader
	conn  *http.ResponseController
	pause time.Duration
	until time.Time
}

// Read implements [io.Reader].
func (b *restOfBody) Read(p []byte) (int, error) {
	now := time.Now()
	if !now.Before(b.until) {
		return 0, io.EOF
	}
	if err := b.conn.SetReadDeadline(now.Add(b.pause)); err != nil {
		return 0, err // without a deadline this could take for ever
	}
	return b.body.Read(p)
}
