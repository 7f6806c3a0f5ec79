package httpapi

import (
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/go-chi/chi/v5"

	"starling/client"
	"starling/internal/trace"
)

const (
	traceRoute = "/v1/trace/{name}"
	// hTrace is the header that enables tracing for a request. Its value is the name under which
	// the trace is stored.
	hTrace = "X-Starling-Trace"
)

// traceNameRule is the error detail for an invalid trace name. Trace names follow the same rules as
// bucket names.
var traceNameRule = fmt.Sprintf("A trace name must be 1 to %d characters from A-Z a-z 0-9 . _ -", client.MaxBucketBytes)

func traceParent(r *http.Request) trace.Parent { return trace.ParseParent(r.Header["Traceparent"]) }

// beginSpan starts the root span of a traced request and adds it to the request's context.
func (s *Server) beginSpan(q *keyRequest, parent trace.Parent) *problem {
	name, p := singleHeader(q.r.Header, hTrace)
	if p != nil {
		return p
	}
	if name != "" && !validBucket(name) {
		return badHeader(hTrace, traceNameRule)
	}
	if name != "" {
		if err := s.opts.Guard.Check(&q.caller, client.RightOperate, "", ""); err != nil {
			return authProblem(err)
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
	if q.bucket != "" {
		span.Set("bucket", strings.Clone(q.bucket)) // Clone the name so that the span does not retain the whole URL.
	}

	span.Set("consistency", labelName(q.label))
	span.End(strconv.Itoa(q.status), q.status >= http.StatusInternalServerError)
}

func (s *Server) traceName(r *http.Request) (string, *problem) {
	name := chi.URLParam(r, "name")
	switch {
	case !validBucket(name):
		return "", badParameter("name", traceNameRule)
	case s.opts.Tracer == nil:
		return "", notEnabled()
	}
	return name, nil
}

// traceNextRequest arranges for the next matching request to be traced.
func (s *Server) traceNextRequest(w http.ResponseWriter, r *http.Request) *problem {
	name, p := s.traceName(r)
	if p != nil {
		return p
	}

	query := r.URL.Query()
	traced := opNames[:opAdmin]
	op := query.Get("op")
	if query.Has("op") && !slices.Contains(traced, op) {
		return badParameter("op",
			fmt.Sprintf("Invalid op=%q: must be one of %s.", truncate(op), strings.Join(traced, ", ")))
	}

	s.opts.Tracer.Capture(name, op)
	w.WriteHeader(http.StatusNoContent)
	return nil
}

func (s *Server) getTrace(w http.ResponseWriter, r *http.Request) *problem {
	name, p := s.traceName(r)
	if p != nil {
		return p
	}

	done, p := s.acquireFanOut()
	if p != nil {
		return p
	}
	defer done()

	t, ok := s.opts.Tracer.Gather(r.Context(), name)
	if !ok {
		return kindNoRoute.newf(
			"This node has no trace %q. It keeps the last %d traces, and waits up to %.0f s for a request to "+
				"trace. PUT this path to trace the next request, or send a request with the %s header.",
			name, trace.MaxKept, trace.CaptureTimeout.Seconds(), hTrace)
	}

	grants, err := s.opts.Guard.Grants(&adminRequestOf(r).Caller)
	if err != nil {
		return authProblem(err)
	}

	doc := traceDocument(t)
	for _, span := range doc.Spans {
		if !grants.AllowsAny(span.Attributes["bucket"]) {
			delete(span.Attributes, "bucket")
		}
	}

	return respondNoStore(w, doc)
}

func traceDocument(t trace.Trace) client.Trace {
	doc := client.Trace{
		State:   client.TraceWaiting,
		Spans:   make([]client.Span, len(t.Spans)),
		Missing: t.Missing,
		Omitted: t.Omitted,
	}

	if len(t.Spans) == 0 {
		return doc
	}

	doc.State, doc.TraceID = client.TraceComplete, t.ID.String()
	if t.Running {
		doc.State = client.TraceRunning
	}

	const ms = float64(time.Millisecond)
	for i, r := range t.Spans {
		attrs := make(map[string]string, len(r.Attrs))
		for _, a := range r.Attrs {
			attrs[a.Key] = a.Value
		}

		doc.Spans[i] = client.Span{
			ID:         r.ID.String(),
			Parent:     r.Parent.String(),
			Name:       r.Name,
			Node:       r.Node,
			Peer:       r.Peer,
			Outcome:    r.Outcome,
			Failed:     r.Failed,
			StartMS:    float64(r.StartNS-t.Spans[0].StartNS) / ms,
			DurationMS: float64(r.Duration) / ms,
			Attributes: attrs,
		}
	}

	return doc
}
