package httpapi

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"starling/coordinator/admit"
	"starling/internal/words"
	"starling/server/health/traffic"
	"starling/store/datatype"
)

func (s *Server) newTicket() *admit.Ticket { return new(s.opts.Admission.Ticket(admit.Tenant{})) }

// enter assigns q to its tenant, and gives a wait or a feed its place. The caller must have
// authorized the request, so that only users with rights get a share.
func (s *Server) enter(q *keyRequest) *problem {
	admission := s.opts.Admission
	tenant := admit.Tenant{User: q.caller.User, Bucket: q.bucket}
	q.ticket.Tenant, q.buffers = tenant, admission.Buffers(tenant)
	q.client.Tenant, q.client.Ticket, q.client.Buffers = tenant, q.ticket, &q.buffers
	q.isAuthorized = true
	isWatch := q.params.wait > 0 || q.op == opChanges

	// The queued requests of a flood can occupy all connections. Other tenants may then send one
	// request over each of the spare ones. The rejection was counted with the connection.
	if isOverLimit(q.r) && (isWatch || !admission.IsLight(tenant, s.opts.MaxConnections/8)) {
		return rejection(kindOverloaded, q.op, fmt.Sprintf(
			"This node has reached its limit of %d connections, and none of them is idle.", s.opts.MaxConnections))
	}

	switch {
	case admission.IsLowOnMemory():
		return s.admissionProblem(q.op, admit.ErrLowMemory)
	case isWatch:
		return s.enterPools(q)
	}
	return nil
}

// enterPools gives a wait or a feed its places, which it holds until it ends or is evicted.
func (s *Server) enterPools(q *keyRequest) *problem {
	pools := []*admit.Pool{&s.opts.Admission.Feeds, &s.opts.Admission.Waits}
	if q.op != opChanges {
		pools = pools[1:]
	}
	for range headerBytes(q.r) / largeHeaderBytes { // The header stays in memory too.
		pools = append(pools, &s.opts.Admission.Waits)
	}

	evicted, evict := context.WithCancel(context.Background())
	q.evicted, q.cleanups = evicted, []func(){evict}

	for _, pool := range pools {
		leave, ok := pool.Enter(q.ticket.Tenant, evict)
		if !ok {
			s.metrics.countRejection(limitWaiters)
			return s.poolProblem(q, pool)
		}
		q.cleanups = append(q.cleanups, leave)
	}

	q.waiting = true
	return nil
}

const (
	hasShareText  = "this user has a full share for this bucket"
	tryOthersText = " Try another node, or try again later."
)

func (s *Server) poolProblem(q *keyRequest, pool *admit.Pool) *problem {
	kind, what := kindWaiters, "waiting requests, which is three quarters of max_connections"
	if pool == &s.opts.Admission.Feeds {
		kind, what = kindStreams, "change feeds"
	}

	return rejection(kind, q.op,
		fmt.Sprintf("This node has reached its limit of %d %s, and %s.", pool.Limit(), what, hasShareText)+
			tryOthersText)
}

// leave releases all that q has acquired.
func (q *keyRequest) leave() {
	q.buffers.Release(q.reserved)
	q.ticket.Release()
	q.leavePools()
}

// leavePools undoes [Server.enterPools]. It may be called more than once.
func (q *keyRequest) leavePools() {
	for _, cleanup := range q.cleanups {
		cleanup()
	}
}

// awaitAdmission queues a request before its body is read. The cost of the request is estimated
// from its headers.
func (s *Server) awaitAdmission(q *keyRequest) *problem {
	switch {
	case q.op == opList || q.op == opDeletePrefix || q.op == opChanges: // These queue for each page.
		return nil
	case q.waiting: // The watcher limits the memory for its reads.
		return s.queue(q, admit.Work{Kind: admit.Watch})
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
		work := admit.Work{Bytes: q.withDecoded(body + s.opts.Admission.BucketRowBytes(q.bucket, 1))}
		if q.op.isWrite() {
			work.Kind = admit.Write
		}
		return s.queue(q, work)
	}

	// A small batch is queued only after its body has been parsed, when its cost is known.
	if body <= smallResponseBytes {
		return nil
	}
	return s.queue(q, admit.Work{Kind: admit.Write, Bytes: batchCopies * body})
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

// queue blocks until the request may do the given work.
func (s *Server) queue(q *keyRequest, work admit.Work) *problem {
	if err := q.ticket.Wait(q.r.Context(), work, q.params.timeout); err != nil {
		return s.admissionProblem(q.op, err)
	}
	return nil
}

// admissionProblem counts an error of [admit.Ticket.Wait], and returns the response for it.
func (s *Server) admissionProblem(op op, err error) *problem {
	var detail string
	switch err {
	case admit.ErrBusy:
		detail = "This node is saturated, and " + hasShareText + ". Send fewer requests at a time."
	case admit.ErrTooManyRequests:
		detail = fmt.Sprintf("This node has reached its limit of %d concurrent requests.",
			s.opts.Admission.MaxRequests())
	case admit.ErrNoMemory:
		detail = "This node does not have enough memory available for the request." + tryOthersText
	case admit.ErrLowMemory:
		detail = "This node is close to its memory limit." + tryOthersText
	default: // The client has disconnected.
		return s.problemOf(err, false, s.opts.Cluster.Map())
	}

	s.CountRejection(err)
	return rejection(kindOverloaded, op, detail)
}

// receive reads a body of up to limit bytes, and reserves memory for the given number of copies.
// outcome is the sentence that ends the problem for an incomplete body.
func (s *Server) receive(
	q *keyRequest, limit, copies int, tooLarge func(limit int) *problem, outcome string,
) ([]byte, *problem) {
	b := bodyReader{from: &q.body, size: int(q.r.ContentLength), exact: q.r.ContentLength >= 0}
	if !b.exact {
		b.from = http.MaxBytesReader(q.ResponseWriter, &q.body, int64(limit))
		b.size = limit
		b.reserve = func(n int) bool { return s.reserve(q, int64(n)) }
	} else if !s.reserve(q, int64(copies*b.size)) {
		return nil, s.bytesOverloaded(q)
	}
	b.admitted = q.ticket.Bytes() >= int64(b.size)

	began := time.Now()
	body, err := b.read()
	q.receiving += time.Since(began)
	q.bytesIn += len(body)

	if err == nil && !b.exact && copies > 1 && !s.reserve(q, int64((copies-1)*len(body))) {
		err = errInflightLimit
	}

	switch _, isTooLarge := errors.AsType[*http.MaxBytesError](err); {
	case err == nil:
		q.bodyRead = true
		return body, nil
	case isTooLarge:
		return nil, tooLarge(limit)
	case errors.Is(err, errInflightLimit):
		return nil, s.bytesOverloaded(q)
	}

	return nil, kindBody.newf("The request body was cut off or timed out after %s. %s",
		words.Count(len(body), "byte"), outcome)
}

// Write writes to the response.
func (q *keyRequest) Write(b []byte) (n int, err error) {
	if q.op == opList {
		defer func(began time.Time) { q.sending += time.Since(began) }(time.Now())
	}

	n, err = q.recorder.Write(b)
	q.bytesOut += n
	return n, err
}

// Count records the finished requests of another protocol in the node's traffic statistics.
func (s *Server) Count(requests ...traffic.Request) {
	for _, r := range requests {
		s.metrics.count(r)
	}
}

// CountRejection records that a request of any protocol was rejected with an error of package
// admit.
func (s *Server) CountRejection(err error) {
	if err == admit.ErrNoMemory || err == admit.ErrLowMemory {
		s.metrics.countRejection(limitBytes)
	} else {
		s.metrics.countRejection(limitRequests)
	}
}

// reserve reserves n bytes until q ends, and reports whether they were available.
func (s *Server) reserve(q *keyRequest, n int64) bool {
	if !q.buffers.Reserve(n) {
		return false
	}
	q.reserved += n
	return true
}

// smallResponseBytes is the size up to which a response does not count towards max_inflight_bytes.
// max_inflight already limits the memory used by such responses.
const smallResponseBytes = 64 << 10

// reserveResponse reserves n bytes for a large response until q ends. It returns false if
// max_inflight_bytes has been reached.
func (s *Server) reserveResponse(q *keyRequest, n int64) bool {
	small := int64(smallResponseBytes)
	if q.waiting {
		small = smallWaitResponseBytes
	}
	if n <= small || q.op == opHead {
		return true
	}
	if !q.buffers.Overdraw(n) {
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
	if w.isEvicted && r.ProtoMajor == 2 { // The body of the stream has been closed.
		return
	}
	if w.status < http.StatusBadRequest || r.ContentLength == 0 {
		return
	}

	rest := drainReader{
		body:  &w.body,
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
