package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// batchServer computes the result of each batch operation from the operation and the number of
// requests for its key.
type batchServer struct {
	mu       sync.Mutex
	requests []string // bodies
	queries  []string
	tries    map[string]int
	respond  func(op map[string]any, try int) any
	fail     func(w http.ResponseWriter, request int) bool // may write a response instead of the results
}

func (s *batchServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if r.URL.Path != "/v1/buckets/b/batch" || r.Method != http.MethodPost ||
		r.Header.Get("Content-Type") != "application/json" {
		fakeProblem(w, http.StatusNotFound, "no-such-resource", nil)
		return
	}

	var doc struct{ Operations []map[string]any }
	var raw json.RawMessage
	if json.NewDecoder(r.Body).Decode(&raw) != nil || json.Unmarshal(raw, &doc) != nil {
		fakeProblem(w, http.StatusBadRequest, "bad-body", nil)
		return
	}

	s.requests = append(s.requests, string(raw))
	s.queries = append(s.queries, r.URL.RawQuery)
	if s.fail != nil && s.fail(w, len(s.requests)) {
		return
	}

	results := []any{}
	for _, op := range doc.Operations {
		key, _ := op["key"].(string)
		s.tries[key]++
		results = append(results, s.respond(op, s.tries[key]))
	}

	w.Header().Set(headerCoordinator, "n1")
	_ = json.NewEncoder(w).Encode(map[string]any{"results": results})
}

func batchClient(t *testing.T, respond func(op map[string]any, try int) any) (*Client, *batchServer) {
	t.Helper()
	s := &batchServer{tries: map[string]int{}, respond: respond}
	srv := httptest.NewServer(s)
	t.Cleanup(srv.Close)

	return newClient(t, Options{
		Endpoints:   []string{srv.URL},
		DisableRing: true,
		Backoff:     time.Millisecond,
		Attempts:    3,
	}), s
}

type object = map[string]any

func failedResult(status int, slug string, more object) object {
	p := object{"type": "/problems/" + slug, "title": "T", "status": status, "detail": "D", "retryable": true}
	for k, v := range more {
		p[k] = v
	}
	return object{"status": status, "problem": p, "context": "seen"}
}

func TestBatchResults(t *testing.T) {
	one := object{
		"dot":          "d1",
		"content_type": "text/plain",
		"modified":     "2026-03-01T12:00:00.5Z",
		"expires_at":   "2026-03-01T13:00:00Z",
		"meta":         object{"A": "b"},
		"encoding":     "base64",
		"value":        "/w==",
	}

	c, s := batchClient(t, func(op object, _ int) any {
		switch op["key"] {
		case "one":
			r := object{"status": 200, "context": "seen", "etag": `"e"`, "replicas": "acked=2 hinted=0 required=2"}
			for k, v := range one {
				r[k] = v
			}
			return r
		case "two":
			return object{
				"status":  300,
				"context": "both",
				"siblings": []object{
					one, {"dot": "d2", "modified": "2026-03-02T12:00:00Z", "encoding": "utf-8", "value": "new"},
				},
			}
		case "absent":
			return failedResult(404, "key-not-found", nil)
		case "large":
			return failedResult(413, "value-too-large", nil)
		}

		return object{
			"status":      204,
			"context":     "written",
			"etag":        `"w"`,
			"replicas":    "acked=3 hinted=0 required=2",
			"coordinator": "n2",
		}
	})

	ops := []Op{
		{Kind: OpGet, Key: "one", Context: "before"}, {Kind: OpGet, Key: "two"}, {Kind: OpGet, Key: "absent"},
		{Kind: OpPut, Key: "large", Data: []byte("x")},
		{
			Kind:           OpPut,
			Key:            "put",
			Data:           []byte("v"),
			ContentType:    "text/plain",
			TTL:            time.Hour,
			Meta:           map[string]string{"a": "b"},
			IdempotencyKey: "me",
		},
		{Kind: OpPut, Key: "\xff", Data: []byte{0xfe}},
		{Kind: OpPut, Key: "empty"}, {Kind: OpDelete, Key: "gone"},
	}

	rs, err := c.Batch(t.Context(), "b", ops, &BatchOptions{Consistency: Consistency{Level: All}, Timeout: time.Second})
	if err != nil {
		t.Fatal(err)
	}
	if v := rs[0].Value; v == nil || string(v.Data) != "\xff" ||
		v.ContentType != "text/plain" || v.Meta["a"] != "b" || v.Context != "seen" ||
		v.ETag != `"e"` || v.Coordinator != "n1" || v.Expires.IsZero() || v.Modified.Nanosecond() != 5e8 {
		t.Errorf("a value: %+v, %v", v, rs[0].Err)
	}
	if v, ok := Siblings(rs[1].Err); !ok || len(v.Siblings) != 2 || v.Context != "both" {
		t.Errorf("siblings: %v", rs[1].Err)
	}

	var absent *NotFoundError
	if !errors.As(rs[2].Err, &absent) || absent.Context != "seen" || absent.Key != "absent" {
		t.Errorf("an absent key: %v", rs[2].Err)
	}

	var p *Problem
	var e *Error
	if !errors.As(rs[3].Err, &p) || p.Status != 413 || !errors.As(rs[3].Err, &e) ||
		e.Op != "put" || e.Key != "large" || e.MaybeApplied || e.Attempts != 1 {
		t.Errorf("a large value: %v", rs[3].Err)
	}

	w := rs[4].Written
	if w == nil || *w != (WriteResult{
		Context:     "written",
		ETag:        `"w"`,
		Replicas:    "acked=3 hinted=0 required=2",
		Coordinator: "n2",
	}) {
		t.Errorf("a put: %+v, %v", w, rs[4].Err)
	}

	for _, want := range []string{`{"op":"get","key":"one","context":"before"}`,
		`{"op":"put","key":"put","value":"v","content_type":"text/plain","meta":{"a":"b"},"ttl":"1h0m0s","idempotency_key":"me"}`,
		`{"op":"put","key_base64":"/w==","value_base64":"/g==","idempotency_key":"`,
		`"key":"empty","value":""`, `{"op":"delete","key":"gone","idempotency_key":"`} {
		if !strings.Contains(s.requests[0], want) {
			t.Errorf("%s is not in %s", want, s.requests[0])
		}
	}

	if len(s.requests) != 1 || s.queries[0] != "consistency=all&timeout=1s" {
		t.Errorf("%d requests, %q", len(s.requests), s.queries)
	}

	rs, err = c.Batch(t.Context(), "b", ops[1:2], &BatchOptions{Resolve: LatestModified})
	if err != nil || rs[0].Err != nil || string(rs[0].Value.Data) != "new" {
		t.Errorf("resolved: %+v, %v", rs, err)
	}
}

// Only operations with a temporary failure are retried, with the same idempotency key.
func TestBatchRetries(t *testing.T) {
	keys := map[any]string{}
	c, s := batchClient(t, func(op object, try int) any {
		if key, ok := op["idempotency_key"].(string); ok && keys[op["key"]] == "" {
			keys[op["key"]] = key
		} else if ok && keys[op["key"]] != key {
			return failedResult(400, "another-key", nil)
		}

		switch {
		case op["key"] == "never":
			return failedResult(503, "quorum-not-reached", object{"maybe_applied": try == 1})
		case op["key"] == "soon" && try < 3:
			return failedResult(504, "deadline-exceeded", object{"maybe_applied": true})
		case op["key"] == "wrong":
			return failedResult(409, "too-many-siblings", nil)
		}

		return object{"status": 204}
	})

	put := func(key string) Op { return Op{Kind: OpPut, Key: key} }
	rs, err := c.Batch(t.Context(), "b", []Op{put("now"), put("never"), put("soon"), put("wrong")}, nil)
	if err != nil || rs[0].Err != nil || rs[2].Err != nil || rs[2].Written == nil {
		t.Fatalf("Batch returned %+v, %v, want the puts of now and soon to succeed", rs, err)
	}

	var e *Error
	if !errors.As(rs[1].Err, &e) || e.Attempts != 3 || !e.MaybeApplied {
		t.Errorf("an operation whose first attempt may have been applied: %+v", rs[1].Err)
	}
	if s.tries["now"] != 1 || s.tries["wrong"] != 1 || s.tries["never"] != 3 || s.tries["soon"] != 3 {
		t.Errorf("tries: %v", s.tries)
	}
}

// Values that do not fit in one response are fetched by the next request.
func TestBatchResumesTruncatedResponse(t *testing.T) {
	c, s := batchClient(t, nil)
	served := 0
	s.respond = func(op object, try int) any {
		served++
		if served%4 == 0 {
			return failedResult(413, "batch-answer-too-large", nil)
		}
		return object{"status": 200, "encoding": "utf-8", "value": op["key"]}
	}

	var ops []Op
	for i := range 500 {
		ops = append(ops, Op{Kind: OpGet, Key: fmt.Sprint("k", i)})
	}

	rs, err := c.Batch(t.Context(), "b", ops, nil)
	if err != nil {
		t.Fatal(err)
	}

	for i, r := range rs {
		if r.Err != nil || string(r.Value.Data) != ops[i].Key {
			t.Fatalf("the result for %s is %+v, want the key as its value", ops[i].Key, r)
		}
	}

	if len(s.requests) <= 3 {
		t.Errorf("got %d requests, want more than the attempt limit", len(s.requests))
	}

	s.respond = func(object, int) any { return failedResult(413, "batch-answer-too-large", nil) }
	if rs, err := c.Batch(t.Context(), "b", ops[:1], nil); err != nil || rs[0].Err == nil {
		t.Errorf("a value that never fits: %+v, %v", rs, err)
	}
}

func TestBatchFailsAsAWhole(t *testing.T) {
	c, s := batchClient(t, func(object, int) any { return object{"status": 204} })
	put := []Op{{Kind: OpPut, Key: "k"}}
	s.fail = func(w http.ResponseWriter, request int) bool {
		if request == 1 {
			fakeProblem(w, http.StatusServiceUnavailable, "overloaded", object{"maybe_applied": false})
		}
		return request == 1
	}

	if rs, err := c.Batch(t.Context(), "b", put, nil); err != nil || rs[0].Err != nil {
		t.Errorf("after a refusal: %+v, %v", rs, err)
	}

	for body, maybeApplied := range map[string]bool{`{"results":[]}`: true, "x": true} {
		s.fail = func(w http.ResponseWriter, _ int) bool { _, _ = w.Write([]byte(body)); return true }
		rs, err := c.Batch(t.Context(), "b", put, nil)
		if err == nil || rs != nil || MaybeApplied(err) != maybeApplied {
			t.Errorf("Batch with the response %s returned %+v, %v, want only an error that may have been applied",
				body, rs, err)
		}
	}

	s.fail = func(w http.ResponseWriter, _ int) bool {
		fakeProblem(w, http.StatusRequestEntityTooLarge, "value-too-large", nil)
		return true
	}

	_, err := c.Batch(t.Context(), "b", put, nil)
	if err == nil || MaybeApplied(err) ||
		!strings.HasPrefix(err.Error(), "client: batch b: D value-too-large (HTTP 413)") {
		t.Errorf("a refused document: %v", err)
	}

	sent := len(s.requests)
	for name, ops := range map[string][]Op{
		"kind":          {{Kind: "increment", Key: "k"}},
		"key":           {{Kind: OpGet}},
		"get with data": {{Kind: OpGet, Key: "k", Data: []byte{}}},
		"named get":     {{Kind: OpGet, Key: "k", IdempotencyKey: "x"}},
		"TTL":           {{Kind: OpPut, Key: "k", TTL: -1}},
		"too many":      make([]Op, MaxBatch+1),
	} {
		if _, err := c.Batch(t.Context(), "b", ops, nil); !errors.Is(err, ErrInvalid) {
			t.Errorf("%s: Batch returned %v, want ErrInvalid", name, err)
		}
	}

	if rs, err := c.Batch(t.Context(), "b", nil, nil); err != nil || rs != nil || len(s.requests) != sent {
		t.Errorf("nothing: %v, %v, %d requests", rs, err, len(s.requests)-sent)
	}
}

func TestBatchReportsWritesOfEarlierRequests(t *testing.T) {
	const rejected = `{"status":503,"problem":{"maybe_applied":false}}`
	results := func(list string) func() *http.Response {
		return func() *http.Response { return reply(200, "application/json", `{"results":[`+list+`]}`) }
	}

	for name, tc := range map[string]struct {
		outcomes []any
		want     bool
	}{
		"nothing is applied":                   {[]any{results(rejected + "," + rejected), errDial}, false},
		"one write succeeds before an outage":  {[]any{results(`{"status":204},` + rejected), errDial}, true},
		"one write times out before an outage": {[]any{results(`{"status":504},` + rejected), errDial}, true},
		"the first response is lost":           {[]any{errReset, results(rejected + "," + rejected)}, true},
	} {
		s := &scriptedTransport{outcomes: tc.outcomes}
		c := s.client(t, Options{Endpoints: []string{"a:1"}, Attempts: 2, Backoff: time.Microsecond})
		rs, err := c.Batch(t.Context(), "b", []Op{
			{Kind: OpAdd, Key: "x", Delta: 1},
			{Kind: OpAdd, Key: "y", Delta: 1},
		}, nil)
		if err == nil {
			err = rs[0].Err
		}
		if err == nil || MaybeApplied(err) != tc.want {
			t.Errorf("%s: MaybeApplied is not %t for the error %v", name, tc.want, err)
		}
	}
}

func TestBatchInProgressOutlastsClose(t *testing.T) {
	bodies := make(chan string, 2)
	bodies <- `{"results": [{"status": 204}, {"status": 504}]}`
	bodies <- `{"results": [{"status": 204}]}`

	srv := httptest.NewUnstartedServer(nil)
	c := newClient(t, Options{
		Endpoints:      []string{srv.Listener.Addr().String()},
		DisableRing:    true,
		DisableHedging: true,
	})
	srv.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		c.Close()
		_, _ = w.Write([]byte(<-bodies))
	})
	srv.Start()
	defer srv.Close()

	results, err := c.Batch(t.Context(), "b", []Op{{Kind: OpPut, Key: "a"}, {Kind: OpPut, Key: "b"}}, nil)
	if err != nil || results[1].Err != nil {
		t.Errorf("the batch returned %v and %v (maybe applied: %t)", results, err, MaybeApplied(err))
	}
}

// A batch retries until its context ends, which can happen in the middle of a round.
func TestInterruptedBatchKeepsTheLastProblem(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	var rounds atomic.Int32
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		if rounds.Add(1) > 1 {
			cancel()
			<-r.Context().Done()
			return
		}
		_, _ = io.WriteString(w, `{"results":[{"key":"k","status":503,"problem":{"detail":"n2 is down."}}]}`)
	}))
	defer node.Close()

	c, err := New(Options{Endpoints: []string{node.URL}, DisableRing: true})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	_, err = c.Batch(ctx, "b", []Op{{Kind: OpGet, Key: "k"}}, nil)
	if !errors.Is(err, context.Canceled) || !strings.Contains(err.Error(), "n2 is down") {
		t.Errorf("got %v, want the cancellation and the problem of the first round", err)
	}
}
