package top

import (
	"context"
	"maps"
	"slices"
	"time"

	"starling/internal/rpc"
	"starling/ring"
)

// gatherTimeout limits how long Gather waits for other members.
const gatherTimeout = 1500 * time.Millisecond

// Result is the summary of a cluster.
type Result struct {
	Summary
	// Span is the time that the summary covers, which is between 50 and 60 seconds.
	Span time.Duration
	// Missing lists the members that did not respond, in no particular order.
	Missing []ring.NodeID
}

type gathering struct {
	done   chan struct{} // closed once result is set
	result Result
}

// Gather returns the summary of all members that respond within 1.5 seconds. Concurrent calls share
// one round of requests, which bounds their memory, so the caller must not modify the result.
func (r *Recorder) Gather(ctx context.Context) *Result {
	r.mu.Lock()
	if g := r.gathering; g != nil {
		r.mu.Unlock()
		<-g.done
		return &g.result
	}

	g := &gathering{done: make(chan struct{})}
	r.gathering = g
	r.mu.Unlock()

	defer func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.gathering = nil
		close(g.done)
	}()

	// Other callers need the result even if this caller disconnects.
	g.result = r.pollMembers(context.WithoutCancel(ctx))
	return &g.result
}

func (r *Recorder) pollMembers(ctx context.Context) Result {
	ctx, cancel := context.WithTimeout(ctx, gatherTimeout)
	defer cancel()

	span := (numPeriods-1)*periodLength + time.Since(r.origin)%periodLength
	summaries := []Summary{r.summarize()}

	fetch := func(ctx context.Context, id ring.NodeID) (Summary, error) {
		return topMethod.Call(ctx, r.opts.Peers, id, struct{}{})
	}
	replies, missing := rpc.Gather(ctx, r.opts.OtherMembers(), fetch)
	summaries = slices.AppendSeq(summaries, maps.Values(replies))

	return Result{Summary: combine(summaries), Span: span, Missing: missing}
}

// Handlers returns the RPC handlers that serve this node's summary to other members.
func (r *Recorder) Handlers() []rpc.Handler {
	return []rpc.Handler{
		topMethod.Handle(func(context.Context, struct{}) (Summary, error) { return r.summarize(), nil }),
	}
}
