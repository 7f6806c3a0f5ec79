package httpapi

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"

	"starling/client"
	"starling/coordinator/admit"
	"starling/gossip/state"
	"starling/internal/workers"
	"starling/server/auth"
	"starling/store/datatype/register"
	"starling/store/replica"
)

// A keyOp is an operation on one key, which arrives as a request of its own or in a batch.
type keyOp struct {
	op  op
	key string
	// openedToken holds the causal context sent by the client. hasContext distinguishes an empty
	// context from an absent one.
	openedToken
	hasContext bool
	// condition is the precondition of a request in a linearizable bucket.
	condition register.Condition
}

// keyRequest holds the state of a request that reads or writes keys.
type keyRequest struct {
	recorder
	keyOp
	r      *http.Request
	caller auth.Caller

	bucket  string
	cluster state.Map // the cluster map at the time the bucket was resolved
	bucketInfo
	params params
	// token is the context as the client sent it.
	token string

	// clockErr is set once the node has failed to determine the time; see [Server.expiryOf].
	clockErr error
	// windowEnd and isHedge are set by [Server.admitAttempt].
	windowEnd time.Time
	isHedge   bool

	start time.Time
	// receiving is the time spent reading the body. It depends on the client's network, so it is
	// not part of the latency by which the node judges its health and throttles background work.
	receiving time.Duration
	label     int  // consistency label for metrics
	bodyRead  bool // the body has been read completely

	// bytesIn and bytesOut are the sizes of the bodies. isRecorded is true once the operations of a
	// batch have been recorded in [Options.Top].
	bytesIn, bytesOut int
	isRecorded        bool
	// sending is the time that a listing has spent writing its response.
	sending time.Duration
	// isAuthorized is true once the caller is known to have rights on the bucket and key.
	isAuthorized bool

	ticket   *admit.Ticket
	buffers  admit.Buffers
	reserved int64 // bytes in buffers
	// waiting is true if the request has a place for a wait or a feed. evicted is then canceled if
	// another tenant takes that place.
	waiting  bool
	evicted  context.Context
	cleanups []func()
}

// keyHandler returns the handler for operation o on a single key.
func (s *Server) keyHandler(o op) http.HandlerFunc { return s.valueHandler(o, s.admit, s.execute) }

// valueHandler returns a handler with the steps that all requests to the KV share: authentication,
// tracing, admission control, metrics and panic recovery. admit performs the checks that do not
// need the body, and execute serves the request.
func (s *Server) valueHandler(o op, admit, execute func(*keyRequest) *problem) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		q := &keyRequest{
			recorder: recorder{ResponseWriter: w},
			r:        r,
			keyOp:    keyOp{op: o},
			start:    time.Now(),
			label:    labelNone,
			ticket:   s.newTicket(),
		}
		parent := traceParent(r)

		s.start(&q.recorder, r)
		defer s.finish(&q.recorder, r)
		defer func() {
			q.leave()
			elapsed := time.Since(q.start) - q.receiving
			s.metrics.observe(o, q.label, q.status, elapsed, parent)
			s.recordUsage(q, elapsed)
			q.endSpan()
		}()
		defer s.handlePanic(&q.recorder, r)

		q.caller = auth.Caller{From: r.RemoteAddr, Action: o.String()}
		p := s.identify(w, r, &q.caller)
		if p == nil {
			q.client.Tenant.User = q.caller.User
			p = s.beginSpan(q, parent)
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
			if p.audited {
				s.limitAnonymous(&q.recorder, r)
			}
			q.reject(s.explainEviction(&q.recorder, o, p))
		}
	}
}

// admit authorizes and validates a single-key request, and assigns it to its tenant. It does
// not read the value.
func (s *Server) admit(q *keyRequest) *problem { return s.admitKey(q, q.r.URL) }

// admitKey is like admit, but takes the bucket and key from the path of u.
func (s *Server) admitKey(q *keyRequest, u *url.URL) (p *problem) {
	if q.bucket, q.key, p = parseKeyPath(u, "/v1/buckets/", "/keys/"); p != nil {
		return p
	}
	if p = s.checkRights(q, q.op, q.key); p != nil {
		return p
	}
	if s.opts.Cluster.View() == nil {
		return s.notReady(q.op)
	}

	// Which limit applies to a read is known only after its parameters have been parsed.
	mayWait := getOps.has(q.op) && q.r.URL.RawQuery != ""
	if !mayWait {
		if p = s.enter(q); p != nil {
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

	if q.op != opPut && q.op != opAdd && q.op != opPatch && q.hasBody() {
		return kindBody.newf("The request must not have a body, because it is %s.", q.op.description())
	}

	if q.params.wait > 0 {
		if p = s.checkWait(q); p != nil {
			return p
		}
	}
	if mayWait {
		return s.enter(q)
	}
	if q.op == opAdd && q.hasContext {
		return badHeader(hContext, "An increment does not replace any values, so it must not include "+hContext+".")
	}

	return q.checkMode(q.op)
}

func (s *Server) notReady(o op) *problem {
	detail := "This node is not serving clients yet."
	if err := s.opts.Ready(); err != nil {
		detail = "This node is not serving clients yet: " + errorTextWithin(err, maxReasonBytes) + "."
	}
	return rejection(kindNotReady, o, detail+" Try another node, or try again later.")
}

// rejection returns the problem for a request that was rejected before it had any effect.
func rejection(k *problemKind, o op, detail string) *problem {
	maybeApplied := false
	return &problem{
		kind:         k,
		detail:       detail + writeOutcomeText(o.isWrite(), maybeApplied),
		maybeApplied: &maybeApplied,
	}
}

// bytesOverloaded records a rejection due to max_inflight_bytes in the metrics, and returns the
// error response for it.
func (s *Server) bytesOverloaded(q *keyRequest) *problem {
	s.metrics.countRejection(limitBytes)
	detail := fmt.Sprintf("This node has reached its limit of %d bytes for the values of in-flight requests.",
		s.opts.Admission.MaxBytes())
	return rejection(kindOverloaded, q.op, detail)
}

// execute serves a read or write of a single key.
func (s *Server) execute(q *keyRequest) *problem {
	switch {
	case q.op.isWrite():
		return s.write(q)
	case q.waiting:
		return s.wait(q)
	default:
		return s.read(q)
	}
}

// openContext verifies and decodes the X-Starling-Context header, which holds a token from an
// earlier response.
func (s *Server) openContext(q *keyRequest) *problem {
	token, p := singleHeader(q.r.Header, hContext)
	if p != nil {
		return p
	}

	if token == "" || token == emptyContext {
		_, q.hasContext = q.r.Header[hContext]
		q.hasContext = q.hasContext && (token != "" || q.op != opDelete)
		if q.hasContext && q.op == opDelete {
			return &problem{
				kind:   kindContext,
				header: hContext,
				detail: "A DELETE with an empty context would delete nothing. Omit X-Starling-Context to delete the " +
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
		return &problem{
			kind:   kindContext,
			header: hContext,
			detail: "X-Starling-Context is invalid: " + errorText(err) + ".",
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
func await[T any](s *Server, q *keyRequest, work func(context.Context) (T, error)) (T, *problem) {
	var zero T
	if q.bodyRead || q.ticket.Waited > 0 { // Permissions may have been revoked while the request was waiting.
		if p := s.checkRights(q, q.op, q.key); p != nil {
			return zero, p
		}
	}

	deadline := time.Now().Add(q.params.timeout - q.ticket.Waited)
	ctx, cancel := context.WithDeadline(q.r.Context(), deadline)
	done := make(chan workResult[T], 1)
	s.workers.Go(workers.Func(func() {
		defer cancel()
		w := workResult[T]{panicked: true}
		defer func() {
			if v := recover(); v != nil {
				s.reportPanic(q.r, v)
			}
			done <- w
		}()

		w.res, w.err = work(ctx)
		// Loop, because the bucket may be dropped or redeclared again during the retry.
		for s.retryAfterDrop(q, w.err) {
			if w.err = q.record.CheckWritable(); w.err != nil && q.op.isWrite() {
				break
			}
			w.res, w.err = work(ctx)
		}
		w.panicked = false
	}))

	select {
	case w := <-done:
		return w.res, w.problem(s, q)
	case <-ctx.Done():
	}

	grace := time.NewTimer(time.Until(deadline) + overdueGrace)
	defer grace.Stop()

	select {
	case w := <-done:
		return w.res, w.problem(s, q)
	case <-grace.C:
	}

	go func(reserved int64, ticket *admit.Ticket) {
		<-done
		q.buffers.Release(reserved)
		ticket.Release()
	}(q.reserved, q.ticket)

	q.reserved, q.ticket = 0, s.newTicket()
	q.client.Ticket, q.client.Buffers = nil, nil
	s.metrics.overdue.Inc()
	write := q.op.isWrite()
	return zero, &problem{
		kind:         kindDeadline,
		maybeApplied: &write,
		detail:       "The request timed out before this node finished processing it." + writeOutcomeText(write, write),
	}
}

// workResult is the outcome of the function run by await.
type workResult[T any] struct {
	res      T
	err      error
	panicked bool
}

func (w *workResult[T]) problem(s *Server, q *keyRequest) *problem {
	switch {
	case w.panicked:
		return internalProblem()
	case w.err != nil:
		return s.problemOf(w.err, q.op.isWrite(), q.cluster)
	}
	return nil
}

// parseKeyPath extracts the bucket and key from a path of the form prefix{bucket}middle{key…}. It
// uses the raw path, as the router does. URL.EscapedPath is not suitable: it re-encodes a path that
// contains unescaped non-ASCII bytes, which turns %2F into a slash.
func parseKeyPath(u *url.URL, prefix, middle string) (bucket, key string, _ *problem) {
	rawBucket, rawKey, _ := strings.Cut(strings.TrimPrefix(rawPath(u), prefix), middle)
	bucket, p := parseBucket(rawBucket)
	if p != nil {
		return "", "", p
	}

	key, err := url.PathUnescape(rawKey)
	if err != nil {
		return "", "", kindKey.new("The key is not percent-encoded correctly.")
	}

	if key == "" || len(key) > client.MaxKeyBytes {
		return "", "", kindKey.newf(
			"The key has %d bytes after percent-decoding, but must have between 1 and %d.",
			len(key), client.MaxKeyBytes)
	}

	return bucket, key, nil
}

func validBucket(b string) bool {
	for i := range len(b) {
		c := b[i]
		switch {
		case 'a' <= c && c <= 'z', 'A' <= c && c <= 'Z', '0' <= c && c <= '9', c == '.', c == '_', c == '-':
		default:
			return false
		}
	}

	return b != "" && len(b) <= client.MaxBucketBytes
}
