package trace

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"time"
)

const (
	maxQueued     = 4096 // spans
	maxBatch      = 512  // spans
	maxReplyBytes = 64 << 10

	batchDelay  = time.Second            // how long a span waits for others
	postTimeout = 5 * time.Second        // for one batch
	failPause   = 5 * time.Second        // after a batch that failed
	stopGrace   = 250 * time.Millisecond // for all that is left at a stop
	warnEvery   = time.Hour
)

// finished is a span on its way to the collector.
type finished struct {
	Record
	trace ID
	root  bool // the first of its request at this node
}

func (t *Tracer) enqueue(s finished) {
	select {
	case t.queue <- s:
	default:
		t.queueFull.Inc()
	}
}

// Run exports spans until ctx ends, and what is then left for a quarter of a second
// at most. Without an endpoint it returns at once. Its error is always nil.
func (t *Tracer) Run(ctx context.Context) error {
	if !t.exports() {
		return nil
	}
	posting, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(stopGrace, cancel) })()
	var warned time.Time
	for posting.Err() == nil {
		batch := t.nextBatch(ctx)
		if len(batch) == 0 {
			break
		}
		taken, err := t.post(posting, batch)
		t.exported.Add(float64(taken))
		t.failed.Add(float64(len(batch) - taken))
		if err != nil && time.Since(warned) >= warnEvery {
			warned = time.Now()
			t.opts.Logger.Warn("trace: spans are being dropped; check trace_endpoint and the collector (logged once an hour at most)", "err", err)
		}
		if taken == 0 {
			select {
			case <-time.After(failPause):
			case <-ctx.Done():
			}
		}
	}
	return nil
}

// nextBatch waits for a span and then briefly for more. Once ctx has ended it only
// takes what is queued.
func (t *Tracer) nextBatch(ctx context.Context) (batch []finished) {
	var due <-chan time.Time // no timer runs while the node is idle
	for len(batch) < maxBatch {
		select {
		case s := <-t.queue:
			if batch = append(batch, s); due == nil {
				due = time.After(batchDelay)
			}
		case <-due:
			return batch
		case <-ctx.Done():
			if len(t.queue) == 0 {
				return batch
			}
		}
	}
	return batch
}

// post sends a batch once, and says how many of its spans the collector took.
func (t *Tracer) post(ctx context.Context, batch []finished) (taken int, _ error) {
	body, err := t.encode(batch)
	if err != nil {
		return 0, err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, t.opts.Endpoint, bytes.NewReader(body))
	if err != nil {
		return 0, err
	}
	req.Header.Set("Content-Type", "application/json")
	client := http.Client{Transport: t.opts.Transport, Timeout: postTimeout,
		// A redirect to a login page would turn the POST into a GET that succeeds.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	resp, err := client.Do(req)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	if resp.StatusCode/100 != 2 {
		return 0, fmt.Errorf("%s answered %s", t.opts.Endpoint, resp.Status)
	}
	var reply struct {
		PartialSuccess struct {
			RejectedSpans json.Number
			ErrorMessage  string
		}
	}
	_ = json.NewDecoder(io.LimitReader(resp.Body, maxReplyBytes)).Decode(&reply) // without a body, the status stands
	if n, _ := reply.PartialSuccess.RejectedSpans.Int64(); n > 0 {
		return int(max(0, int64(len(batch))-n)), fmt.Errorf("%s rejected %d of %d spans: %.200s", t.opts.Endpoint, n, len(batch), reply.PartialSuccess.ErrorMessage)
	}
	return len(batch), nil
}

// The part of OTLP's JSON encoding that is used. Unlike in other JSON forms of
// protocol buffers, IDs are in hex and enumerations must be numbers.
type (
	otlpSpan struct {
		TraceID    string     `json:"traceId"`
		SpanID     string     `json:"spanId"`
		ParentID   string     `json:"parentSpanId,omitempty"`
		Name       string     `json:"name"`
		Kind       int        `json:"kind"`
		Start      int64      `json:"startTimeUnixNano,string"`
		End        int64      `json:"endTimeUnixNano,string"`
		Attributes []otlpAttr `json:"attributes"`
		Status     otlpStatus `json:"status,omitzero"`
	}
	otlpStatus struct {
		Code    int    `json:"code"`
		Message string `json:"message"`
	}
	otlpAttr struct {
		Key   string    `json:"key"`
		Value otlpValue `json:"value"`
	}
	otlpValue struct {
		String string `json:"stringValue"`
	}
)

const (
	kindInternal, kindServer, kindClient = 1, 2, 3
	statusError                          = 2
)

func attr(key, value string) otlpAttr { return otlpAttr{key, otlpValue{value}} }

// encode makes an ExportTraceServiceRequest.
func (t *Tracer) encode(batch []finished) ([]byte, error) {
	spans := make([]otlpSpan, len(batch))
	for i, s := range batch {
		spans[i] = s.otlp()
	}
	type object = map[string]any
	return json.Marshal(object{"resourceSpans": []object{{
		"resource": object{"attributes": []otlpAttr{
			attr("service.name", "starling"), attr("service.instance.id", t.opts.Node), attr("service.version", t.opts.Version),
		}},
		"scopeSpans": []object{{"scope": object{"name": "starling"}, "spans": spans}},
	}}})
}

func (s finished) otlp() otlpSpan {
	o := otlpSpan{
		TraceID: s.trace.String(), SpanID: s.ID.String(), ParentID: s.Parent.String(), Name: s.Name, Kind: kindInternal,
		Start: s.StartNS, End: s.StartNS + int64(s.Duration), Attributes: []otlpAttr{attr("starling.outcome", s.Outcome)},
	}
	if s.root {
		o.Kind = kindServer
	}
	if s.Peer != "" {
		o.Kind, o.Attributes = kindClient, append(o.Attributes, attr("starling.peer", s.Peer))
	}
	for _, a := range s.Attrs {
		o.Attributes = append(o.Attributes, attr("starling."+a.Key, a.Value))
	}
	if s.Failed {
		o.Status = otlpStatus{statusError, s.Outcome}
	}
	return o
}
