package trace

import (
	"context"
	"sync"
	"time"

	"starling/ring"
)

// gatherTimeout limits how long Gather waits for spans from other nodes.
const gatherTimeout = time.Second

// Trace holds the spans recorded so far for a kept request. It has no spans if [Tracer.Capture] is
// still waiting for the request to arrive.
type Trace struct {
	ID ID
	Part
	// Missing lists the nodes that the request was forwarded to but that did not return their
	// spans.
	Missing []string
}

// Part holds spans of one request. The root comes first, and parents come before their children.
type Part struct {
	Spans []Record
	// Running is true if more spans may still start or end.
	Running bool
	// Omitted is the number of spans that were dropped because of the per-request limit.
	Omitted int
}

// Gather returns the trace kept under name. It fetches the spans from the nodes that the request
// was forwarded to, and converts their timestamps to this node's clock. It returns false if no
// request is kept or expected under that name.
func (t *Tracer) Gather(ctx context.Context, name string) (Trace, bool) {
	s := t.find(name)
	if s.req == nil {
		return Trace{}, s.waiting()
	}

	localSpans, calls := s.req.snapshot()
	ctx, cancel := context.WithTimeout(ctx, gatherTimeout)
	defer cancel()

	parts := make([]Part, len(calls))
	var wg sync.WaitGroup
	for i, call := range calls {
		// Failures are reported in Trace.Missing.
		wg.Go(func() { parts[i], _ = spansMethod.Call(ctx, t.opts.Peers, call.peer, call.rec.ID) })
	}

	wg.Wait()
	trace := Trace{ID: s.req.trace, Part: localSpans}
	for i, call := range calls {
		trace.join(call.rec, parts[i])
	}

	return trace, true
}

// join adds the spans that the peer recorded for a call. Clock skew between nodes exceeds the
// duration of most requests, so join centers the peer's root span within the call. This assumes
// equal network latency in both directions.
func (t *Trace) join(call Record, p Part) {
	if len(p.Spans) == 0 {
		t.Missing = append(t.Missing, call.Peer)
		return
	}

	root := p.Spans[0]
	clockOffset := call.StartNS + int64(max(0, call.Duration-root.Duration)/2) - root.StartNS
	for _, rec := range p.Spans {
		rec.StartNS += clockOffset
		t.Spans = append(t.Spans, rec)
	}

	t.Running = t.Running || p.Running
	t.Omitted += p.Omitted
}

// continuedCall is a call for which the peer has recorded spans of its own.
type continuedCall struct {
	peer ring.NodeID
	rec  Record
}

// snapshot returns a copy of the request's spans, and the subset of calls whose trace context was
// propagated to a peer.
func (r *request) snapshot() (p Part, continued []continuedCall) {
	r.mu.Lock()
	defer r.mu.Unlock()

	p.Running, p.Omitted = r.open > 0, r.omitted
	for _, s := range r.spans {
		rec := s.record()
		p.Spans = append(p.Spans, rec)
		if s.continued {
			continued = append(continued, continuedCall{s.peer, rec})
		}
	}

	return p, continued
}

// handleSpans returns the spans that this node recorded for a call forwarded to it.
func (t *Tracer) handleSpans(_ context.Context, call SpanID) (p Part, _ error) {
	if s := t.find(call.String()); s.req != nil {
		p, _ = s.req.snapshot()
	}
	return p, nil
}
