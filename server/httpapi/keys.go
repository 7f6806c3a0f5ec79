package httpapi

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"starling/client/admin"
	"starling/coordinator/admit"
	"starling/gossip/state"
	"starling/internal/trace"
	"starling/internal/workers"
	"starling/ring"
	"starling/server/auth"
	"starling/server/health/top"
	"starling/server/health/traffic"
	"starling/server/httpapi/gate"
	"starling/server/httpapi/internal/metrics"
	"starling/server/httpapi/internal/op"
	"starling/server/httpapi/internal/problem"
	"starling/server/httpapi/internal/wire"
	"starling/store/bucket"
	"starling/store/datatype/register"
	"starling/store/replica"
)

// A keyOp is an operation on one key, which arrives as a request of its own or in a batch.
type keyOp struct {
	op  op.Kind
	key string
	// openedToken holds the causal context sent by the client. hasContext distinguishes an empty
	// context from an absent one.
	openedToken
	hasContext bool
	// condition is the precondition of a request in a linearizable bucket.
	condition register.Condition
}

// registerCondition returns the condition of a write in a linearizable bucket. There a context is a
// condition too: the key must not have changed since it was read. A write that would create a
// sibling in another bucket is therefore rejected.
func (o *keyOp) registerCondition() register.Condition {
	if o.hasContext {
		return register.Unchanged(register.BallotsOf(o.context).Accepted)
	}
	return o.condition
}

// keyRequest holds the state of a request that reads or writes keys.
type keyRequest struct {
	gate.Request
	keyOp
	r      *http.Request
	caller auth.Caller

	// bucket has only a name until [Server.resolveBucket] is called.
	bucket  bucket.Handle
	cluster state.Map // the cluster map at the time the bucket was resolved
	params  params
	// token is the context as the client sent it.
	token string

	// clockErr is set once the node has failed to determine the time; see [Server.expiryOf].
	clockErr error
	// windowEnd, firstSentMS, hasNewStamp and isHedge are set by [Server.admitAttempt].
	windowEnd   time.Time
	firstSentMS int64
	hasNewStamp bool
	isHedge     bool

	start  time.Time
	label  int // consistency label for metrics
	parent trace.Parent
	// isWrite is false for a batch that is known to have only gets. isShortPage is true for a page
	// of a query, or of a listing within one partition key.
	isWrite, isShortPage bool

	bytesOut int // the size of the response's body
	// isRecorded is true once the operations of a batch have been recorded in its place, and
	// isShared if they are the calls of different callers; see [batch.recordOperation].
	isRecorded, isShared bool
	// isUsageRecorded is true once the operations of a transaction have been attributed to their
	// keys.
	isUsageRecorded bool
	// sending is the time that a listing has spent writing its response.
	sending time.Duration
	// isAuthorized is true once the caller is known to have rights on the bucket and key.
	isAuthorized bool
	// rejection is the problem that was sent in response, if any.
	rejection *problem.Problem

	// While the request's work is running, [await] calls flush whenever flushDue delivers a value.
	flushDue <-chan time.Time
	flush    func()
}

// keyHandler returns the handler for operation o on a single key.
func (s *Server) keyHandler(o op.Kind) http.HandlerFunc { return s.valueHandler(o, s.admit, s.execute) }

// valueHandler returns a handler with the steps that all requests to the KV share: authentication,
// tracing, admission control, metrics and panic recovery. admit performs the checks that do not
// need the body, and execute serves the request.
func (s *Server) valueHandler(o op.Kind, admit, execute func(*keyRequest) *problem.Problem) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		q := &keyRequest{
			r:       r,
			keyOp:   keyOp{op: o},
			start:   time.Now(),
			label:   metrics.LabelNone,
			isWrite: o.IsWrite(),
			parent:  wire.TraceParent(r),
		}

		s.gate.Begin(&q.Request, w, r, o)
		defer s.conns.Finish(&q.Exchange, r)
		defer func() {
			q.Leave()
			q.Status = q.statusToCount(q.Status)
			s.recordMetrics(q)
			s.recordUsage(q)
			q.endSpan()
		}()
		defer s.gate.HandlePanic(&q.Exchange, r)

		q.caller = auth.Caller{From: r.RemoteAddr, Action: o.String()}
		p := s.gate.Identify(w, r, &q.caller)
		if p == nil {
			q.Client.Tenant.User = q.caller.User
			p = s.beginSpan(q, q.parent)
		}
		if p == nil {
			p = admit(q)
		}
		if p == nil {
			p = s.admitAttempt(q)
		}
		if p == nil {
			p = s.awaitAdmission(q)
		}
		if p == nil {
			q.label = q.params.label(q.consistency().Level)
			p = execute(q)
		}

		if p != nil {
			if p.Audited {
				s.conns.LimitAnonymous(&q.Exchange, r)
			}
			q.reject(s.conns.ExplainEviction(&q.Exchange, o, p))
		}
	}
}

// admit authorizes and validates a single-key request, and assigns it to its tenant. It does
// not read the value.
func (s *Server) admit(q *keyRequest) *problem.Problem { return s.admitKey(q, q.r.URL) }

// admitKey is like admit, but takes the bucket and key from the path of u.
func (s *Server) admitKey(q *keyRequest, u *url.URL) (p *problem.Problem) {
	if q.bucket.Name, q.key, p = wire.ParseKeyPath(u, "/v1/buckets/", "/keys/"); p != nil {
		return p
	}
	if p = s.checkRights(q, q.op, q.key); p != nil {
		return p
	}
	if s.opts.Cluster.View() == nil {
		return s.gate.NotReady(q.op)
	}

	// Which limit applies to a read is known only after its parameters have been parsed.
	mayWait := getOps.Has(q.op) && q.r.URL.RawQuery != ""
	if !mayWait {
		if p = q.enter(); p != nil {
			return p
		}
	}

	s.resolveBucket(q)
	if p = q.checkWritable(q.op); p != nil {
		return p
	}
	if p = rejectUnsupportedHeaders(q.r.Header, q.op); p != nil {
		return p
	}
	if p = s.openContext(q); p != nil {
		return p
	}
	if p = q.readCondition(); p != nil {
		return p
	}
	if p = s.parseParams(q, nil); p != nil {
		return p
	}

	if q.op != op.Put && q.op != op.Add && q.op != op.Patch && q.hasBody() {
		return problem.KindBody.Newf("The request must not have a body, because it is %s.", q.op.Description())
	}

	if q.params.wait > 0 {
		if p = s.checkWait(q); p != nil {
			return p
		}
	}
	if mayWait {
		return q.enter()
	}
	if q.op == op.Add && q.hasContext {
		return problem.BadHeader(hContext,
			"An increment does not replace any values, so it must not include "+hContext+".")
	}

	return q.checkMode(q.op)
}

// execute serves a read or write of a single key.
func (s *Server) execute(q *keyRequest) *problem.Problem {
	switch {
	case q.op.IsWrite():
		return s.write(q)
	case q.IsWaiting:
		return s.wait(q)
	default:
		return s.read(q)
	}
}

// openContext verifies and decodes the X-Starling-Context header, which holds a token from an
// earlier response.
func (s *Server) openContext(q *keyRequest) *problem.Problem {
	token, p := singleHeader(q.r.Header, hContext)
	if p != nil {
		return p
	}

	if token == "" || token == emptyContext {
		_, q.hasContext = q.r.Header[hContext]
		q.hasContext = q.hasContext && (token != "" || q.op != op.Delete)
		if q.hasContext && q.op == op.Delete {
			return &problem.Problem{
				Kind:   problem.KindContext,
				Header: hContext,
				Detail: "A DELETE with an empty context would delete nothing. Omit X-Starling-Context to delete the " +
					"current values, or send the context of the read that returned the values to delete.",
			}
		}
		return nil
	}

	opened, err := q.openToken(q.op, q.key, token)
	if errors.Is(err, replica.ErrGone) {
		return s.missedDropProblem(q, q.op)
	}
	if err != nil {
		return &problem.Problem{
			Kind:   problem.KindContext,
			Header: hContext,
			Detail: "X-Starling-Context is invalid: " + problem.ErrorText(err) + ".",
		}
	}

	q.openedToken = opened
	q.token = token
	q.hasContext = true
	return nil
}

// overdueGrace is how long a handler keeps waiting for a read or write after the request's
// deadline. The wait lets the coordinator return its own error, which is more informative than a
// generic timeout.
const overdueGrace = 50 * time.Millisecond

// await runs work on a worker goroutine and returns its result. It retries once if the bucket was
// dropped and has a new incarnation. If work has not returned shortly after the request's deadline,
// await returns a timeout problem. The request then keeps its max_inflight slot and its reserved
// bytes until work returns.
func await[T any](s *Server, q *keyRequest, work func(context.Context) (T, error)) (T, *problem.Problem) {
	var zero T
	if q.IsBodyRead || q.Ticket.Waited > 0 { // Permissions may have been revoked while the request was waiting.
		if p := s.checkRights(q, q.op, q.key); p != nil {
			return zero, p
		}
	}

	deadline := time.Now().Add(q.params.timeout - q.Ticket.Waited)
	ctx, cancel := context.WithDeadline(q.r.Context(), deadline)
	w, done := &workResult[T]{panicked: true}, make(chan struct{})
	s.workers.Go(workers.Func(func() {
		defer cancel()
		defer close(done)
		defer func() {
			if v := recover(); v != nil {
				s.gate.ReportPanic(q.r, v)
			}
		}()

		w.res, w.err = work(ctx)
		// Loop, because the bucket may be dropped or redeclared again during the retry.
		for s.retryAfterDrop(q, w.err) {
			if w.err = q.bucket.CheckWritable(); w.err != nil && q.op.IsWrite() {
				break
			}
			w.res, w.err = work(ctx)
		}
		w.panicked = false
	}))

	for ctx.Err() == nil {
		select {
		case <-done:
			return w.res, w.problem(s, q)
		case <-q.flushDue:
			q.flush()
		case <-ctx.Done():
		}
	}

	grace := time.NewTimer(time.Until(deadline) + overdueGrace)
	defer grace.Stop()

	select {
	case <-done:
		return w.res, w.problem(s, q)
	case <-grace.C:
	}

	q.Detach(done)
	write := q.op.IsWrite()
	return zero, &problem.Problem{
		Kind:         problem.KindDeadline,
		MaybeApplied: &write,
		Detail: "The request timed out before this node finished processing it." +
			problem.WriteOutcomeText(write, write),
	}
}

// workResult is the outcome of the function run by await.
type workResult[T any] struct {
	res      T
	err      error
	panicked bool
}

func (w *workResult[T]) problem(s *Server, q *keyRequest) *problem.Problem {
	switch {
	case w.panicked:
		return problem.Internal()
	case w.err != nil:
		return s.gate.ProblemOf(w.err, q.op.IsWrite())
	}
	return nil
}

// opRights lists the permissions that each operation requires on its key. An increment or a
// patch also requires read permission, because it returns the new value.
var opRights = [op.Count][]admin.Right{
	op.Get:          {admin.RightRead},
	op.Head:         {admin.RightRead},
	op.Put:          {admin.RightWrite},
	op.Delete:       {admin.RightDelete},
	op.Add:          {admin.RightWrite, admin.RightRead},
	op.Patch:        {admin.RightWrite, admin.RightRead},
	op.DeletePrefix: {admin.RightList, admin.RightDelete},
	op.Changes:      {admin.RightList, admin.RightRead},
}

// checkRights checks that the caller may perform o on key. It is used for both single requests and
// batch operations.
func (s *Server) checkRights(q *keyRequest, o op.Kind, key string) *problem.Problem {
	for _, right := range opRights[o] {
		if err := s.opts.Guard.Check(&q.caller, right, q.bucket.Name, key); err != nil {
			return gate.AuthProblem(err)
		}
	}
	return nil
}

// hasBody reports whether the request has a non-empty body. It may consume a byte, so it is only
// for requests that must not have a body. Some clients and gateways use chunked encoding for every
// request, even if the body is empty.
func (q *keyRequest) hasBody() bool {
	if q.r.ContentLength >= 0 {
		return q.r.ContentLength > 0
	}
	_, err := io.ReadFull(&q.Body, make([]byte, 1))
	q.IsBodyRead = err == io.EOF
	return !q.IsBodyRead
}

// beginSpan starts the root span of a traced request and adds it to the request's context.
func (s *Server) beginSpan(q *keyRequest, parent trace.Parent) *problem.Problem {
	name, p := singleHeader(q.r.Header, wire.TraceHeader)
	if p != nil {
		return p
	}
	if name != "" && !wire.ValidBucket(name) {
		return problem.BadHeader(wire.TraceHeader, wire.TraceNameRule)
	}
	if name != "" {
		if err := s.opts.Guard.Check(&q.caller, admin.RightOperate, "", ""); err != nil {
			return gate.AuthProblem(err)
		}
	}
	if span := s.opts.Tracer.Begin(q.op.String(), parent, name); span != nil {
		q.r = q.r.WithContext(trace.With(q.r.Context(), span))
	}

	return nil
}

// endSpan ends the request's root span after the response has been written.
func (q *keyRequest) endSpan() {
	span := trace.From(q.r.Context())
	if span == nil {
		return
	}
	if q.bucket.Name != "" {
		// Clone the name so that the span does not retain the whole URL.
		span.Set("bucket", strings.Clone(q.bucket.Name))
	}

	span.Set("consistency", metrics.LabelName(q.label))
	span.End(strconv.Itoa(q.Status), q.Status >= http.StatusInternalServerError)
}

// statusAbandoned is counted for a request that failed because its client closed it, as in nginx.
// It is never sent.
const statusAbandoned = 499

// statusToCount returns the status under which the request, or one of its operations, is counted.
//
// A client cancels the slower attempt of each hedged call, which then ends like a timeout. That is
// no failure of the cluster, and must not raise RequestErrors. A client that has waited for long
// may have timed out instead.
func (q *keyRequest) statusToCount(status int) int {
	if status != http.StatusGatewayTimeout || q.r.Context().Err() == nil || q.IsEvicted {
		return status
	}
	if time.Since(q.start) < min(traffic.SlowAfter, q.params.timeout) {
		return statusAbandoned
	}
	return status
}

// elapsed returns the latency of the request so far.
func (q *keyRequest) elapsed() time.Duration { return time.Since(q.start) - q.Receiving }

// recordMetrics counts a finished request for Prometheus, the console and the health findings.
func (s *Server) recordMetrics(q *keyRequest) {
	o, elapsed := q.op, q.elapsed()
	counted := traffic.Request{
		Write:    q.isWrite,
		Bulk:     o == op.Batch || o.IsPaged() && !q.isShortPage,
		Failed:   q.Status >= http.StatusInternalServerError,
		Duration: elapsed,
	}

	switch {
	case q.isRecorded:
		s.metrics.ObserveBulkLoad(elapsed)
	case q.isShortPage:
		if o == op.List {
			o = op.Range
		}
		s.metrics.CountTraffic(counted)
		s.metrics.ObserveBulkLoad(elapsed)
	default:
		s.metrics.Count(counted)
	}

	if !q.isRecorded || !q.isShared {
		s.metrics.Observe(o, q.label, q.Status, elapsed, q.parent)
	}
}

// recordUsage attributes a finished request to its user, bucket, key and partition key.
func (s *Server) recordUsage(q *keyRequest) {
	if q.bucket.Name == "" || q.isRecorded || q.isUsageRecorded {
		return
	}

	elapsed := q.elapsed()
	tenant, key := admit.Tenant{User: q.caller.User}, q.key
	if q.isAuthorized {
		tenant.Bucket = q.bucket.Name
	}

	delimiter := q.bucket.PartitionDelimiter
	partitionKey := ring.PartitionPrefix(key, delimiter)
	if q.op.IsPaged() { // q.key holds the prefix.
		key = ""
		if !strings.Contains(q.key, delimiter) {
			partitionKey = ""
		}
	}

	if q.IsEvicted { // The request held capacity that others needed.
		elapsed += q.Receiving
	}

	s.opts.Top.Record(top.Request{
		Tenant:       tenant,
		PartitionKey: partitionKey,
		Write:        q.isWrite,
		Admitted:     q.Ticket.Kind(),
		Failed:       q.Status >= http.StatusInternalServerError,
		OverQuota:    isOverQuota(q.rejection),
		BytesIn:      q.BytesIn,
		BytesOut:     q.bytesOut,
		Duration:     elapsed - q.sending, // A slow reader puts no load on the cluster.
	}, []byte(key))
}

func isOverQuota(p *problem.Problem) bool { return p != nil && p.Kind == problem.KindOverQuota }
