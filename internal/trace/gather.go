package trace

import (
	"context"
	"slices"
	"sync"
	"time"
)

// gatherTimeout bounds the wait for the spans of other nodes.
const gatherTimeout = time.Second

// Trace is a kept request as far as it has come. It has no spans while the request
// is still waited for.
type Trace struct {
	ID ID
	Part
	// Missing names the nodes that were handed the request and did not give their spans.
	Missing []string
}

// Part is spans of one request, the root first and parents before their children.
type Part struct {
	Spans []Record
	// Running says that spans may still begin or end.
	Running bool
	// Omitted counts the spans that there was no room for.
	Omitted int
}

// Gather returns the request kept under name, with the spans of the nodes that
// continued it moved to this node's clock. It is false if there is no such request
// and none is waited for.
func (t *Tracer) Gather(ctx context.Context, name string) (Trace, bool) {
	s := t.find(name)
	if s.req == nil {
		return Trace{}, s.waiting()
	}
	own, calls := s.req.snapshot()
	ctx, cancel := context.WithTimeout(ctx, gatherTimeout)
	defer cancel()
	parts := make([]Part, len(calls))
	var wg sync.WaitGroup
	for i, call := range calls {
		wg.Go(func() { parts[i], _ = spansMethod.Call(ctx, t.opts.Peers, call.peer, call.rec.ID) }) // an error shows as Missing
	}
	wg.Wait()
	trace := Trace{ID: s.req.trace, Part: own}
	for i, call := range calls {
		trace.join(call.rec, parts[i])
	}
	return trace, true
}

// join adds what the peer of a call recorded. Clocks differ by more than most requests
// take, so the peer's root is centered in the call, as if both ways took equally long.
func (t *Trace) join(call Record, p Part) {
	if len(p.Spans) == 0 {
		t.Missing = append(t.Missing, call.Peer)
		return
	}
	root := p.Spans[0]
	shift := call.StartNS + int64(max(0, call.Duration-root.Duration)/2) - root.StartNS
	for _, rec := range p.Spans {
		rec.StartNS += shift
		t.Spans = append(t.Spans, rec)
	}
	t.Running = t.Running || p.Running
	t.Omitted += p.Omitted
}

// snapshot copies the request's spans, and separately the calls that peers continued.
func (r *request) snapshot() (p Part, continued []Span) {
	r.mu.Lock()
	defer r.mu.Unlock()
	p.Running, p.Omitted = r.open > 0, r.omitted
	for _, live := range r.spans {
		s := *live
		if s.rec.Outcome == "" {
			s.rec.Duration, s.rec.Attrs = time.Duration(r.nowNS()-s.rec.StartNS), slices.Clone(s.rec.Attrs)
		}
		p.Spans = append(p.Spans, s.rec)
		if s.continued {
			continued = append(continued, s)
		}
	}
	return p, continued
}

// handleSpans answers with this node's part of a call that it continued.
func (t *Tracer) handleSpans(_ context.Context, call SpanID) (p Part, _ error) {
	if s := t.find(call.String()); s.req != nil {
		p, _ = s.req.snapshot()
	}
	return p, nil
}
