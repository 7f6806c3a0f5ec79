package httpapi

import (
	"context"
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
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/version"
)

// keyRequest is one request about the value of a key while it is served.
type keyRequest struct {
	recorder
	r      *http.Request
	op     op
	caller auth.Caller

	bucket, key string
	cluster     state.Map // as it was when the bucket was looked up
	inBucket
	params params
	// context is what the caller has seen; given tells an empty token from none.
	context version.Vector
	given   bool
	// token is the context as the client sent it.
	token string
	// condition is what the request asks of a register.
	condition register.Condition

	delta int64         // of an increment
	age   time.Duration // of a write's first run, where this may be another

	start time.Time
	label int // of the metrics
	// admitted: the request has a place, and reserved bytes with it.
	admitted bool
	reserved int64
	bodyRead bool // to its end
	ticket   admit.Ticket
}

// keyHandler is the handler of one key.
func (s *Server) keyHandler(o op) http.HandlerFunc { return s.valueHandler(o, s.admit, s.carryOut) }

// valueHandler is the one handler between the router and the KV. admit decides
// all that can be decided before the body is read.
func (s *Server) valueHandler(o op, admit, carryOut func(*keyRequest) *problem) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		q := &keyRequest{recorder: recorder{ResponseWriter: w}, r: r, op: o, start: time.Now(), label: labelNone, ticket: s.opts.Admission.Ticket()}
		defer s.finish(&q.recorder, r)
		defer func() {
			q.ticket.Release()
			if q.admitted {
				s.admission.leave(q.reserved)
			}
			s.metrics.observe(o, q.label, q.status, time.Since(q.start), r.Header)
			q.endSpan()
		}()
		defer func() {
			if v := recover(); v != nil {
				s.panicked(&q.recorder, r, v)
			}
		}()
		s.askToClose(w, r)
		q.caller = auth.Caller{From: r.RemoteAddr, Action: o.String()}
		p := s.identify(w, r, &q.caller)
		if p == nil {
			p = s.beginSpan(q)
		}
		if p == nil {
			p = admit(q)
		}
		if p == nil {
			p = s.awaitTurn(q)
		}
		if p == nil {
			q.label = q.params.label(q.consistency().Level)
			p = carryOut(q)
		}
		if p != nil {
			if p.audited {
				s.stranger(&q.recorder, r)
			}
			q.refuse(p)
		}
	}
}

// admit checks a request for a single key.
func (s *Server) admit(q *keyRequest) *problem { return s.admitKey(q, q.r.URL) }

// admitKey is admit for the key that a URL has in its path.
func (s *Server) admitKey(q *keyRequest, u *url.URL) (p *problem) {
	if q.bucket, q.key, p = parseKeyPath(u, "/v1/buckets/", "/keys/"); p != nil {
		return p
	}
	if p = s.permit(q, q.op, q.key); p != nil {
		return p
	}
	if s.opts.Cluster.View() == nil {
		return s.notReady(q.op)
	}
	if p = s.enter(q); p != nil {
		return p
	}
	s.lookUp(q)
	if p = refuseUnsupported(q.r.Header, q.op); p != nil {
		return p
	}
	if p = q.openContext(); p != nil {
		return p
	}
	if p = q.readCondition(); p != nil {
		return p
	}
	longest := s.opts.MaxTimeout
	if q.op == opAdd {
		longest = min(longest, maxAddTimeout)
	}
	q.params.timeout = min(s.opts.DefaultTimeout, longest)
	if q.r.URL.RawQuery != "" {
		scope := paramScope{
			op: q.op, replicas: int(q.cluster.Settings.Replicas), maxTimeout: longest,
			mode: q.record.Properties.Mode, readsFirst: q.op == opDelete && !q.given,
		}
		if p = scope.parse(q.r.URL.RawQuery, &q.params); p != nil {
			return p
		}
	}
	if q.op != opPut && q.op != opAdd && q.hasBody() {
		return &problem{kind: &kindBody, detail: fmt.Sprintf("Only a PUT and an increment have a body, and %s came with one.", q.op.method())}
	}
	if q.params.previous && q.record.Properties.Mode != datatype.LWW {
		return badParameter("previous", fmt.Sprintf("previous=%q: only buckets with conflicts=lww keep what lost; this one has %s.", "true", q.record.Properties.Mode))
	}
	return nil
}

func (s *Server) notReady(o op) *problem {
	detail := "This node has not joined its cluster yet."
	if err := s.opts.Ready(); err != nil {
		detail = "This node has not joined its cluster yet: " + plainTextWithin(err, maxReasonBytes) + "."
	}
	return refusal(&kindNotReady, o, detail+" Try another node, or this one later.")
}

// refusal is a problem of a request that was not begun.
func refusal(k *kind, o op, detail string) *problem {
	maybe := false
	return &problem{kind: k, detail: detail + outcome(o.write(), maybe), maybeApplied: &maybe}
}

// crowded is the refusal of bytes that are not free.
func (s *Server) crowded(q *keyRequest) *problem {
	s.metrics.refuse(refusedBytes)
	return refusal(&kindOverloaded, q.op, fmt.Sprintf("This node's limit of %d bytes for the values of requests being served is reached.", s.opts.MaxInflightBytes))
}

// carryOut carries out a request for a single key.
func (s *Server) carryOut(q *keyRequest) *problem {
	if q.op.write() {
		return s.write(q)
	}
	return s.read(q)
}

// openContext reads the token that the caller was given with an earlier answer.
func (q *keyRequest) openContext() *problem {
	token, p := one(q.r.Header, hContext)
	if p != nil {
		return p
	}
	if token == "" || token == seenNothing {
		_, q.given = q.r.Header[hContext]
		q.given = q.given && (token != "" || q.op != opDelete)
		if q.given && q.op == opDelete {
			return &problem{kind: &kindContext, header: hContext, detail: "A DELETE by somebody who has seen nothing would delete nothing. " +
				"Leave X-Starling-Context out to delete what is there, or give that of the answer which showed what is to go."}
		}
		return nil
	}
	c, err := q.openToken(q.key, token)
	if err != nil {
		return &problem{kind: &kindContext, header: hContext,
			detail: "X-Starling-Context: " + plainText(err) + "."}
	}
	q.context, q.token, q.given = c, token, true
	return nil
}

// seal is the token of c for this key.
func (q *keyRequest) seal(c version.Vector) string { return q.sealToken(q.key, c) }

// overdueGrace is how long after its deadline a request may still be answered by the
// KV, which knows most about it.
const overdueGrace = 50 * time.Millisecond

// await has the KV do work, and once more if the request has moved to the bucket's next
// incarnation. It waits until shortly after the request's deadline, whatever the KV does;
// a problem is then the answer. A request that the KV is still working on keeps its place
// in MaxInflight, and its bytes, until that ends.
func await[T any](s *Server, q *keyRequest, work func(context.Context) (T, error)) (T, *problem) {
	var none T
	if q.bodyRead || q.ticket.Waited > 0 { // which may have been held back until after a revocation
		if p := s.permit(q, q.op, q.key); p != nil {
			return none, p
		}
	}
	deadline := time.Now().Add(q.params.timeout - q.ticket.Waited)
	ctx, cancel := context.WithDeadline(q.r.Context(), deadline)
	done := make(chan worked[T], 1)
	s.workers.Go(workers.Func(func() {
		defer cancel()
		w := worked[T]{panicked: true}
		defer func() {
			if v := recover(); v != nil {
				s.reportPanic(q.r, v)
			}
			done <- w
		}()
		w.res, w.err = work(ctx)
		for s.moved(q, w.err) { // Concurrent declarations can start several incarnations in a row.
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
	q.admitted = false
	go func(reserved int64, ticket admit.Ticket) {
		<-done
		ticket.Release()
		s.admission.leave(reserved)
	}(q.reserved, q.ticket)
	q.ticket = admit.Ticket{}
	s.metrics.overdue.Inc()
	write := q.op.write()
	return none, &problem{kind: &kindDeadline, maybeApplied: &write, detail: "The deadline passed before this node finished." + outcome(write, write)}
}

// worked is what came of the KV's work.
type worked[T any] struct {
	res      T
	err      error
	panicked bool
}

func (w *worked[T]) problem(s *Server, q *keyRequest) *problem {
	switch {
	case w.panicked:
		return failed()
	case w.err != nil:
		return s.problemOf(w.err, q.op.write(), q.cluster)
	}
	return nil
}

// parseKeyPath takes bucket and key from prefix{bucket}middle{key…}. The path
// is taken as it came, which is what the router matched: URL.EscapedPath
// would write a path with unescaped non-ASCII bytes anew, its %2F as slashes.
func parseKeyPath(u *url.URL, prefix, middle string) (bucket, key string, _ *problem) {
	rawBucket, rawKey, _ := strings.Cut(strings.TrimPrefix(rawPath(u), prefix), middle)
	bucket, err := url.PathUnescape(rawBucket)
	if err != nil || !validBucket(bucket) {
		return "", "", &problem{kind: &kindBucket,
			detail: fmt.Sprintf("The bucket %q is not 1 to %d of the characters A-Z a-z 0-9 . _ -", clip(rawBucket), client.MaxBucketBytes)}
	}
	key, err = url.PathUnescape(rawKey)
	if err != nil {
		return "", "", &problem{kind: &kindKey, detail: "The key is not percent-encoded correctly."}
	}
	if key == "" || len(key) > client.MaxKeyBytes {
		return "", "", &problem{kind: &kindKey,
			detail: fmt.Sprintf("The key has %d bytes after percent-decoding; 1 to %d are allowed.", len(key), client.MaxKeyBytes)}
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
