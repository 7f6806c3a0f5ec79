package gate

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"starling/coordinator/admit"
	"starling/internal/words"
	"starling/server/httpapi/internal/conns"
	"starling/server/httpapi/internal/metrics"
	"starling/server/httpapi/internal/op"
	"starling/server/httpapi/internal/problem"
	"starling/server/httpapi/internal/wire"
)

// A Request is a request that accesses keys, with its share of the node's capacity. Its handler
// calls [Gate.Begin], and [Request.Enter] once the caller is authorized. It then queues, receives
// the body and reserves memory for the response, and finally calls [Request.Leave].
type Request struct {
	conns.Exchange
	Ticket *admit.Ticket
	// IsWaiting is true if the request has a place for a wait or a feed. Evicted is then canceled
	// if another tenant takes that place.
	IsWaiting bool
	Evicted   context.Context

	// IsBodyRead is true once the body has been read completely. BytesIn is its size.
	IsBodyRead bool
	BytesIn    int
	// Receiving is the time spent reading the body. It depends on the client's network, so it is
	// not part of the latency by which the node judges its health and throttles background work.
	Receiving time.Duration

	gate     *Gate
	r        *http.Request
	op       op.Kind
	buffers  admit.Buffers
	reserved int64 // bytes in buffers
	cleanups []func()
}

// Begin initializes q for the request r. The caller must end it with [conns.Server.Finish].
func (g *Gate) Begin(q *Request, w http.ResponseWriter, r *http.Request, o op.Kind) {
	*q = Request{ResponseWriter: w, Ticket: g.newTicket(), gate: g, r: r, op: o}
	g.Conns.Start(&q.Exchange, r)
}

func (g *Gate) newTicket() *admit.Ticket { return new(g.Admission.Ticket(admit.Tenant{})) }

// Enter assigns q to its tenant, and gives a wait or a feed its place. The caller must have
// authorized the request, so that only users with rights get a share.
func (q *Request) Enter(tenant admit.Tenant, isWatch bool) *problem.Problem {
	admission, maxConnections := q.gate.Admission, q.gate.MaxConnections
	q.Ticket.Tenant, q.buffers = tenant, admission.Buffers(tenant)
	q.Client.Tenant, q.Client.Ticket, q.Client.Buffers = tenant, q.Ticket, &q.buffers

	// The queued requests of a flood can occupy all connections. Other tenants may then send one
	// request over each of the spare ones. The rejection was counted with the connection.
	if conns.IsOverLimit(q.r) && (isWatch || !admission.IsLight(tenant, maxConnections/8)) {
		return problem.Rejection(problem.KindOverloaded, q.op, fmt.Sprintf(
			"This node has reached its limit of %d connections, and none of them is idle.", maxConnections))
	}

	switch {
	case admission.IsLowOnMemory():
		return q.gate.AdmissionProblem(q.op, admit.ErrLowMemory)
	case isWatch:
		return q.enterPools()
	}
	return nil
}

// Reenter is like [Request.Enter] for a request whose body has named its tenant. It moves the
// request's reserved bytes to that tenant.
func (q *Request) Reenter(tenant admit.Tenant) *problem.Problem {
	reserved := q.reserved
	q.Release(reserved)
	q.Ticket.Release()

	if p := q.Enter(tenant, false); p != nil {
		return p
	}
	if !q.reserve(reserved) {
		return q.BytesOverloaded()
	}
	return nil
}

// enterPools gives a wait or a feed its places, which it holds until it ends or is evicted.
func (q *Request) enterPools() *problem.Problem {
	pools := []*admit.Pool{&q.gate.Admission.Feeds, &q.gate.Admission.Waits}
	if q.op != op.Changes {
		pools = pools[1:]
	}
	for range conns.HeaderBytes(q.r) / conns.LargeHeaderBytes { // The header stays in memory too.
		pools = append(pools, &q.gate.Admission.Waits)
	}

	evicted, evict := context.WithCancel(context.Background())
	q.Evicted, q.cleanups = evicted, []func(){evict}

	for _, pool := range pools {
		leave, ok := pool.Enter(q.Ticket.Tenant, evict)
		if !ok {
			q.gate.Metrics.CountRejection(metrics.LimitWaiters)
			return q.poolProblem(pool)
		}
		q.cleanups = append(q.cleanups, leave)
	}

	q.IsWaiting = true
	return nil
}

func (q *Request) poolProblem(pool *admit.Pool) *problem.Problem {
	kind, what := problem.KindWaiters, "waiting requests, which is three quarters of max_connections"
	if pool == &q.gate.Admission.Feeds {
		kind, what = problem.KindStreams, "change feeds"
	}

	return problem.Rejection(kind, q.op,
		fmt.Sprintf("This node has reached its limit of %d %s, and %s.", pool.Limit(), what, problem.HasShareText)+
			problem.TryOthersText)
}

// Leave releases all that q has acquired.
func (q *Request) Leave() {
	q.buffers.Release(q.reserved)
	q.Ticket.Release()
	q.LeavePools()
}

// LeavePools releases the places of a wait or a feed. It may be called more than once.
func (q *Request) LeavePools() {
	for _, cleanup := range q.cleanups {
		cleanup()
	}
}

// Detach keeps the ticket and the reserved bytes of an overdue request until done is closed, and
// gives the request a new ticket.
func (q *Request) Detach(done <-chan struct{}) {
	go func(reserved int64, ticket *admit.Ticket) {
		<-done
		q.buffers.Release(reserved)
		ticket.Release()
	}(q.reserved, q.Ticket)

	q.reserved, q.Ticket = 0, q.gate.newTicket()
	q.Client.Ticket, q.Client.Buffers = nil, nil
	q.gate.Metrics.Overdue.Inc()
}

// Queue blocks until the request may do the given work.
func (q *Request) Queue(ctx context.Context, work admit.Work, timeout time.Duration) *problem.Problem {
	if err := q.Ticket.Wait(ctx, work, timeout); err != nil {
		return q.gate.AdmissionProblem(q.op, err)
	}
	return nil
}

// Receive reads a body of up to limit bytes, and reserves memory for the given number of copies.
// outcome is the sentence that ends the problem for an incomplete body.
func (q *Request) Receive(
	limit, copies int, tooLarge func(limit int) *problem.Problem, outcome string,
) ([]byte, *problem.Problem) {
	b := bodyReader{from: &q.Body, size: int(q.r.ContentLength), exact: q.r.ContentLength >= 0}
	if !b.exact {
		b.from = http.MaxBytesReader(q.ResponseWriter, &q.Body, int64(limit))
		b.size = limit
		b.reserve = func(n int) bool { return q.reserve(int64(n)) }
	} else if !q.reserve(int64(copies * b.size)) {
		return nil, q.BytesOverloaded()
	}
	b.admitted = q.Ticket.Bytes() >= int64(b.size)

	began := time.Now()
	body, err := b.read()
	q.Receiving += time.Since(began)
	q.BytesIn += len(body)

	if err == nil && !b.exact && copies > 1 && !q.reserve(int64((copies-1)*len(body))) {
		err = errInflightLimit
	}

	switch _, isTooLarge := errors.AsType[*http.MaxBytesError](err); {
	case err == nil:
		q.IsBodyRead = true
		return body, nil
	case isTooLarge:
		return nil, tooLarge(limit)
	case errors.Is(err, errInflightLimit):
		return nil, q.BytesOverloaded()
	}

	return nil, problem.KindBody.Newf("The request body was cut off or timed out after %s. %s",
		words.Count(len(body), "byte"), outcome)
}

// reserve reserves n bytes until q ends, and reports whether they were available.
func (q *Request) reserve(n int64) bool {
	if !q.buffers.Reserve(n) {
		return false
	}
	q.reserved += n
	return true
}

// Hold reserves n bytes until they are passed to [Request.Release], or q ends. It returns false if
// max_inflight_bytes has been reached; see [admit.Buffers.Overdraw].
func (q *Request) Hold(n int64) bool {
	if !q.buffers.Overdraw(n) {
		return false
	}
	q.reserved += n
	return true
}

// Release returns n of the reserved bytes.
func (q *Request) Release(n int64) {
	q.buffers.Release(n)
	q.reserved -= n
}

const (
	// SmallResponseBytes is the size up to which a response does not count towards
	// max_inflight_bytes. max_inflight already limits the memory used by such responses.
	SmallResponseBytes = 64 << 10
	// SmallWaitResponseBytes replaces SmallResponseBytes for a request that has waited. It is lower
	// because one change can end thousands of waits, and max_inflight does not limit them.
	SmallWaitResponseBytes = 4 << 10
)

// ReserveResponse reserves n bytes for a large response until q ends. It returns false if
// max_inflight_bytes has been reached.
func (q *Request) ReserveResponse(n int64) bool {
	small := int64(SmallResponseBytes)
	if q.IsWaiting {
		small = SmallWaitResponseBytes
	}
	return n <= small || q.op == op.Head || q.Hold(n)
}

// BytesOverloaded records a rejection due to max_inflight_bytes in the metrics, and returns the
// error response for it.
func (q *Request) BytesOverloaded() *problem.Problem {
	q.gate.Metrics.CountRejection(metrics.LimitBytes)
	detail := fmt.Sprintf("This node has reached its limit of %d bytes for the values of in-flight requests.",
		q.gate.Admission.MaxBytes())
	return problem.Rejection(problem.KindOverloaded, q.op, detail)
}

// PrepareRejection closes the connection after the response if the request has a large unread body,
// so that the response does not have to wait for the body.
func (q *Request) PrepareRejection() {
	if size := q.r.ContentLength; !q.IsBodyRead && (size < 0 || size > discardBytes) {
		q.Header()["Connection"] = wire.CloseConnection
	}
}

// discardBytes is the size of the largest body that is read and discarded in order to keep the
// connection of a rejected request open.
const discardBytes = 4 << 10
