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

	batchDelay   = time.Second            // how long to wait for more spans to fill a batch
	postTimeout  = 5 * time.Second        // timeout for sending one batch
	failPause    = 5 * time.Second        // pause after a failed batch
	stopGrace    = 250 * time.Millisecond // time allowed for exporting the remaining spans at shutdown
	warnInterval = time.Hour
)

// finishedSpan is an ended span that is queued for export.
type finishedSpan struct {
	Record
	trace ID
	root  bool // whether this is the request's first span on this node
}

func (t *Tracer) enqueue(s finishedSpan) {
	select {
	case t.queue <- s:
	default:
		t.queueFull.Inc()
	}
}

// Run exports spans until ctx is done, and then spends at most 250 ms exporting the spans that are
// still queued. It returns immediately if there is no endpoint. It always returns nil.
func (t *Tracer) Run(ctx context.Context) error {
	if !t.exports() {
		return nil
	}
	postCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(stopGrace, cancel) })()
	var warnedAt time.Time
	for postCtx.Err() == nil {
		batch := t.nextBatch(ctx)
		if len(batch) == 0 {
			break
		}
		accepted, err := t.post(postCtx, batch)
		t.exported.Add(float64(accepted))
		t.failed.Add(float64(len(batch) - accepted))
		if err != nil && time.Since(warnedAt) >= warnInterval {
			warnedAt = time.Now()
			t.opts.Logger.Warn("trace: failed to export spans; check trace_endpoint and the collector (logged at most once per hour)", "err", err)
		}
		if accepted == 0 {
			select {
			case <-time.After(failPause):
			case <-ctx.Done():
			}
		}
	}
	return nil
}

// nextBatch waits for a span, and then up to batchDelay for more. Once ctx is done, it returns only
// the spans that are already queued.
func (t *Tracer) nextBatch(ctx context.Context) (batch []finishedSpan) {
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

// post sends a batch without retrying and returns the number of spans that the collector accepted.
func (t *Tracer) post(ctx context.Context, batch []finishedSpan) (accepted int, _ error) {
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
		return 0, fmt.Errorf("%s responded with %s", t.opts.Endpoint, resp.Status)
	}
	var reply struct {
		PartialSuccess struct {
			RejectedSpans json.Number
			ErrorMessage  string
		}
	}
	_ = json.NewDecoder(io.LimitReader(resp.Body, maxReplyBytes)).Decode(&reply) // the body is optional; without it the status code decides
	if n, _ := reply.PartialSuccess.RejectedSpans.Int64(); n > 0 {
		return int(max(0, int64(len(batch))-n)), fmt.Errorf("%s rejected %d of %d spans: %.200s", t.opts.Endpoint, n, len(batch), reply.PartialSuccess.ErrorMessage)
	}
	return len(batch), nil
}

// These types are the subset of the OTLP JSON encoding that the exporter uses. Unlike the standard
// JSON mapping of protocol buffers, OTLP encodes IDs in hex and enums as numbers.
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

// encode returns batch as a JSON-encoded ExportTraceServiceRequest.
func (t *Tracer) encode(batch []finishedSpan) ([]byte, error) {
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

func (s finishedSpan) otlp() otlpSpan {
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
