package httpapi

import (
	"time"

	"starling/coordinator/admit"
	"starling/server/health/traffic"
	"starling/server/httpapi/gate"
	"starling/server/httpapi/internal/metrics"
	"starling/server/httpapi/internal/op"
	"starling/server/httpapi/internal/problem"
	"starling/server/httpapi/internal/wire"
	"starling/store/datatype"
)

// enter calls [gate.Request.Enter] for a request that has been authorized.
func (q *keyRequest) enter() *problem.Problem {
	q.isAuthorized = true
	return q.Enter(admit.Tenant{User: q.caller.User, Bucket: q.bucket.Name}, q.params.wait > 0 || q.op == op.Changes)
}

// awaitAdmission queues a request before its body is read. The cost of the request is estimated
// from its headers.
func (s *Server) awaitAdmission(q *keyRequest) *problem.Problem {
	switch {
	case q.op.IsPaged(): // These queue for each page.
		return nil
	case q.IsWaiting: // The watcher limits the memory for its reads.
		return q.queue(admit.Work{Kind: admit.Watch})
	}

	limit := int64(s.bodyLimit(q, q.r.Header.Get("Content-Type")))
	hasOperations := q.op == op.Batch || q.op == op.Transaction
	if hasOperations {
		limit = s.maxBatchBytes()
	}

	body := q.r.ContentLength
	switch {
	case body > limit: // The request will be rejected without reading its body.
		body = 0
	case body < 0:
		body = limit
	}

	if !hasOperations {
		work := admit.Work{Bytes: q.withDecoded(body + s.opts.Admission.BucketRowBytes(q.bucket.Name, 1))}
		if q.op.IsWrite() {
			work.Kind = admit.Write
		}
		if q.bucket.IsLinearizable() {
			work.SerialKey = q.key
		}
		return q.queue(work)
	}

	// A small batch is queued only after its body has been parsed, when its cost is known.
	if body <= gate.SmallResponseBytes {
		return nil
	}
	return q.queue(admit.Work{Kind: admit.Write, Bytes: batchCopies * body})
}

// A decoded map takes up to about mapExpansion times its encoded size. The limits on the number of
// its fields and values keep the difference near maxMapOverhead at most.
const (
	mapExpansion   = 16
	maxMapOverhead = 4 << 20
)

// withDecoded returns the memory that a request needs for n bytes of the bucket's values.
func (q *keyRequest) withDecoded(n int64) int64 {
	if q.bucket.Mode != datatype.Map {
		return n
	}
	return min(mapExpansion*n, n+maxMapOverhead)
}

// queue blocks until the request may do the given work.
func (q *keyRequest) queue(work admit.Work) *problem.Problem {
	return q.Queue(q.r.Context(), work, q.params.timeout)
}

// Write writes to the response.
func (q *keyRequest) Write(b []byte) (n int, err error) {
	if q.op == op.List || q.op == op.Scan || q.op == op.Query {
		defer func(began time.Time) { q.sending += time.Since(began) }(time.Now())
	}

	n, err = q.Exchange.Write(b)
	q.bytesOut += n
	return n, err
}

// Count records the finished requests of another protocol in the node's traffic statistics.
func (s *Server) Count(requests ...traffic.Request) {
	for _, r := range requests {
		s.metrics.Count(r)
	}
}

// CountRejection records that a request of any protocol was rejected with an error of package
// admit.
func (s *Server) CountRejection(err error) {
	s.metrics.CountRejection(metrics.LimitOf(err))
}

// CountPanic records that a handler of another protocol has panicked.
func (s *Server) CountPanic() { s.metrics.CountPanic() }

// reject responds with p.
func (q *keyRequest) reject(p *problem.Problem) {
	if q.op.IsWrite() {
		markDirect(q, q.r)
	}

	q.rejection = p
	q.PrepareRejection()
	wire.WriteProblem(q, p)
}
