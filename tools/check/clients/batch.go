package clients

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"starling/client"
	"starling/internal/sleep"
	"starling/tools/check/oracle"
	"starling/tools/check/scenario"
)

// RunBatches is like RunUser for users of one bucket and level, whose calls are sent together. The
// first attempt of each call is an operation of a batch, and any retries are single requests.
func (l *Ledger) RunBatches(ctx context.Context, users []*scenario.User, until time.Duration, node func() int) {
	for sleep.For(ctx, users[0].Pause()) == nil && l.Recorder.Now() < until {
		b := &batch{l: l, size: len(users), done: make(chan struct{})}
		first := node()
		var calls sync.WaitGroup
		for _, u := range users {
			l.mu.Lock()
			c := u.Next(l.History, l.Recorder.Now())
			l.mu.Unlock()

			calls.Go(func() { l.callWith(ctx, c, first, b.send, node) })
		}

		calls.Wait()
		l.Recorder.Count("batches", 1)
	}
}

// A batch collects single requests, and sends them as one once it has size of them.
type batch struct {
	l    *Ledger
	size int

	mu      sync.Mutex
	ops     []client.OpDocument
	results []Response
	done    chan struct{} // closed once results is set
}

// send adds a request to the batch, and returns the equivalent of its response.
func (b *batch) send(ctx context.Context, r Request) Response {
	target, _ := url.Parse(r.URL) // The Ledger has built the URL.
	bucketPath, key, _ := strings.Cut(target.Path, "/keys/")
	query := target.Query()
	op := batchOperation(r, key, query.Get("ttl"))

	b.mu.Lock()
	i := len(b.ops)
	b.ops = append(b.ops, op)
	b.mu.Unlock()

	if i == b.size-1 {
		query.Del("ttl")
		target.Path, target.RawQuery = bucketPath+"/batch", query.Encode()
		// It cannot fail for these types.
		body, _ := json.Marshal(client.BatchDocument[client.OpDocument]{Operations: b.ops})
		b.results = splitResponse(Send(ctx, b.l.HTTP, Request{
			"POST", target.String(), string(body), []string{"Idempotency-Age", "0"},
		}), b.size)
		close(b.done)
	}

	<-b.done
	return b.results[i]
}

// batchOperation returns the operation that is equivalent to a single request.
func batchOperation(r Request, key, ttl string) (op client.OpDocument) {
	key, isAdd := strings.CutSuffix(key, "/add")
	op.Op = client.OpKind(strings.ToLower(r.Method))
	op.Key = &key

	switch {
	case isAdd:
		op.Op = client.OpAdd
		_ = json.Unmarshal([]byte(r.Body), &op) // The body has the field delta.
	case op.Op == client.OpPut:
		op.Value = &r.Body
	}

	if ttl != "" {
		op.TTL = &ttl
	}

	for h := r.Header; len(h) > 0; h = h[2:] {
		switch h[0] {
		case "X-Starling-Context":
			if h[1] != "" || op.Op != client.OpDelete { // A single delete ignores an empty header.
				op.Context = &h[1]
			}
		case "Idempotency-Key":
			op.IdempotencyKey = &h[1]
		}
	}

	return op
}

// splitResponse returns the equivalents of single responses for the n operations of a batch.
func splitResponse(whole Response, n int) []Response {
	var doc client.ResultsDocument
	if whole.Status == http.StatusOK && (json.Unmarshal(whole.Body, &doc) != nil || len(doc.Results) != n) {
		whole.Status = http.StatusBadGateway // The caller reports an unexpected status as a violation.
	}

	responses := make([]Response, n)
	for i := range responses {
		responses[i] = whole
		if whole.Status != http.StatusOK {
			continue
		}

		r := doc.Results[i]
		a := Response{Status: r.Status, Header: http.Header{"X-Starling-Context": {r.Context}}}
		switch {
		case r.SiblingDocument != nil:
			a.Body = []byte(r.Value)
		case r.Problem != nil:
			a.Body, _ = json.Marshal(r.Problem) // It has just been decoded.
			a.Header.Set("Content-Type", "application/problem+json")
		case len(r.Siblings) > 0:
			a.Body, _ = json.Marshal(r) // It has just been decoded.
			a.Header.Set("Content-Type", "application/json")
		}
		responses[i] = a
	}

	return responses
}

// A sender sends one attempt of a call.
type sender func(context.Context, Request) Response

func (l *Ledger) sendAlone(ctx context.Context, r Request) Response { return Send(ctx, l.HTTP, r) }

// Call executes c, retrying on the nodes that the node function selects, and records the outcome.
func (l *Ledger) Call(ctx context.Context, c *oracle.Call, node func() int) {
	l.callWith(ctx, c, node(), nil, node)
}
