package client

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

const countReply = `{"bucket":"b","key":"a/b","value":9223372036854775807,"dot":"feed:1","acked":2,"hinted":0,` +
	`"required":2,"coordinator":"n1"}`

func TestAdd(t *testing.T) {
	var got *http.Request
	body := countReply
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		got = r
		text := make([]byte, r.ContentLength)
		_, _ = r.Body.Read(text)
		r.Header.Set("Body", string(text))
		w.Header().Set(headerContext, "seen")
		w.Header().Set(headerReplicas, "acked=2 hinted=0 required=2")
		_, _ = w.Write([]byte(body))
	}))
	defer srv.Close()

	c := newClient(t, Options{Endpoints: []string{srv.URL}, DisableRing: true})
	n, err := c.Add(t.Context(), "b", "a/b", -9223372036854775808, &AddOptions{
		Consistency:    Consistency{Level: All, R: 9, W: 2, PR: 9, PW: 1, Strict: true},
		TTL:            time.Hour,
		IdempotencyKey: "click 7",
	})

	want := &AddResult{
		WriteResult: WriteResult{Context: "seen", Replicas: "acked=2 hinted=0 required=2"},
		Value:       9223372036854775807,
	}
	if err != nil || !reflect.DeepEqual(n, want) {
		t.Fatalf("%+v, %v, want %+v", n, err, want)
	}
	if got.Method != http.MethodPost || got.URL.EscapedPath() != "/v1/buckets/b/keys/a%2Fb/add" ||
		got.Header.Get("Body") != `{"delta":-9223372036854775808}` ||
		got.URL.RawQuery != "consistency=all&pw=1&sloppy=false&timeout=3s&ttl=1h0m0s&w=2" ||
		got.Header.Get("Idempotency-Key") != "click 7" || got.Header.Get("Content-Type") != "application/json" {
		t.Errorf("Add sent %s %s with the headers %v, want a POST of the delta with every option",
			got.Method, got.URL, got.Header)
	}

	if _, err := c.Add(t.Context(), "b", "k", 1, &AddOptions{Timeout: time.Second}); err != nil ||
		got.URL.RawQuery != "timeout=1s" || got.Header.Get("Idempotency-Key") == "" {
		t.Errorf("Add returned %v and sent %s with %v, want only timeout=1s and a generated idempotency key",
			err, got.URL, got.Header)
	}

	body = "{}"
	if _, err := c.Add(t.Context(), "b", "k", 1, nil); err == nil || !MaybeApplied(err) {
		t.Errorf("an answer without a count: %v", err)
	}

	for _, bad := range []error{
		errorOf(c.Add(t.Context(), "b/c", "k", 1, nil)), errorOf(c.Add(t.Context(), "b", "", 1, nil)),
		errorOf(c.Add(t.Context(), "b", "k", 1, &AddOptions{TTL: -1})),
		errorOf(c.Add(t.Context(), "b", "k", 1, &AddOptions{Consistency: Consistency{W: -1}})),
	} {
		if !errors.Is(bad, ErrInvalid) {
			t.Errorf("Add with an invalid argument returned %v, want ErrInvalid", bad)
		}
	}
}

func errorOf[T any](_ T, err error) error { return err }

// All attempts of an Add share one idempotency key. No attempt starts if it could end after the
// deduplication window.
func TestAddRetriesWithinDedupWindow(t *testing.T) {
	for _, tt := range []struct {
		attempt, timeout, last time.Duration
	}{
		{3 * time.Second, 0, 30*time.Minute - 3*time.Second},
		{20 * time.Second, 0, 30*time.Minute - 10*time.Second},
		{3 * time.Second, 9 * time.Second, 30*time.Minute - 9*time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := &scriptedTransport{
				outcomes: []any{
					func() *http.Response { return problemReply(503, `,"maybe_applied":true`, "Retry-After", "1") },
				},
			}

			c := s.client(t, Options{
				Endpoints:      []string{"a:1"},
				Attempts:       5000,
				Timeout:        time.Hour,
				AttemptTimeout: tt.attempt,
			})

			_, err := c.Add(t.Context(), "b", "k", 1, &AddOptions{Timeout: tt.timeout})
			if err == nil || !MaybeApplied(err) || !strings.Contains(err.Error(), "may have been applied") {
				t.Errorf("Add returned %v, want an error that says it may have been applied", err)
			}

			first, last := s.sent[0], s.sent[len(s.sent)-1]
			if len(s.sent) < 3 || last.at > tt.last || last.at < tt.last-2500*time.Millisecond {
				t.Errorf("%+v: %d attempts, the last after %v", tt, len(s.sent), last.at)
			}

			for _, a := range s.sent {
				if a.idempotency == "" || a.idempotency != first.idempotency || a.body != `{"delta":1}` {
					t.Errorf("Add sent the attempt %+v, want a delta of 1 and the first attempt's idempotency key", a)
				}
			}
		})
	}

	synctest.Test(t, func(t *testing.T) {
		s := &scriptedTransport{
			outcomes: []any{func() *http.Response { return problemReply(503, `,"maybe_applied":false`) }},
		}
		_, err := s.client(t, Options{Endpoints: []string{"a:1"}, Attempts: 2}).Add(t.Context(), "b", "k", 1, nil)
		if err == nil || MaybeApplied(err) || !strings.Contains(err.Error(), "(nothing was added)") {
			t.Errorf("Add returned %v, want an error that says nothing was added", err)
		}
	})
}

func TestBatchOfAdds(t *testing.T) {
	c, s := batchClient(t, func(op object, try int) any {
		switch {
		case op["op"] != "add":
			return object{"status": 204}
		case try == 1:
			return failedResult(503, "quorum-not-reached", object{"maybe_applied": true})
		}

		return object{
			"status":       200,
			"value":        "-3",
			"encoding":     "utf-8",
			"content_type": "application/json",
			"dot":          "d",
			"modified":     "2026-03-01T12:00:00Z",
		}
	})

	r, err := c.Batch(t.Context(), "b", []Op{
		{Kind: OpAdd, Key: "k", Delta: 0, TTL: time.Hour, IdempotencyKey: "i"},
		{Kind: OpPut, Key: "l"},
	}, nil)
	if err != nil || r[0].Err != nil || r[0].Count != -3 ||
		r[0].Written == nil || r[0].Value != nil || r[1].Err != nil {
		t.Fatalf("Batch returned %+v, %v, want a successful add with the count -3 and a successful put", r, err)
	}
	if len(s.requests) != 2 ||
		s.queries[0] != "timeout=3s" ||
		!strings.Contains(s.requests[1], `{"op":"add","key":"k","ttl":"1h0m0s","idempotency_key":"i","delta":0}`) {
		t.Errorf("Batch sent the queries %q and the bodies %q, want timeout=3s and one retry of the add",
			s.queries, s.requests)
	}

	for _, op := range []Op{
		{Kind: OpAdd, Key: "k", Context: "c"}, {Kind: OpAdd, Key: "k", Data: []byte{1}},
		{Kind: OpPut, Key: "k", Delta: 1}, {Kind: OpDelete, Key: "k", TTL: 1},
		{Kind: OpAdd},
	} {
		if _, err := c.Batch(t.Context(), "b", []Op{op}, nil); !errors.Is(err, ErrInvalid) {
			t.Errorf("Batch with the operation %+v returned %v, want ErrInvalid", op, err)
		}
	}
}
