package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

type roundTrip func(*http.Request) (*http.Response, error)

func (f roundTrip) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Body != nil {
		_, _ = io.Copy(io.Discard, r.Body)
		_ = r.Body.Close()
	}
	return f(r)
}

// These are the scripted outcomes of an attempt.
var (
	errDial  = &net.OpError{Op: "dial", Err: errors.New("refused")}
	errReset = &net.OpError{Op: "read", Err: errors.New("reset")}
)

func reply(status int, contentType, body string, headers ...string) *http.Response {
	h := http.Header{"Content-Type": {contentType}}
	for i := 0; i < len(headers); i += 2 {
		h.Set(headers[i], headers[i+1])
	}
	return &http.Response{StatusCode: status, Header: h, Body: io.NopCloser(strings.NewReader(body)), ContentLength: -1}
}

func problemReply(status int, members string, headers ...string) *http.Response {
	body := fmt.Sprintf(`{"type":"/problems/x","title":"x","detail":"y"%s}`, members)
	return reply(status, "application/problem+json", body, append([]string{"Keep-Alive", "direct"}, headers...)...)
}

// sent is one attempt as the scriptedTransport received it.
type sent struct {
	host, idempotency string
	at                time.Duration
	body              string
}

// scriptedTransport returns one scripted outcome per attempt, repeats the last one indefinitely,
// and records the attempts.
type scriptedTransport struct {
	start    time.Time
	sent     []sent
	outcomes []any // each a response function, an error, or a duration to hang for
}

func (s *scriptedTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	var body []byte
	if r.Body != nil {
		body, _ = io.ReadAll(r.Body)
	}

	s.sent = append(s.sent, sent{
		r.URL.Host,
		strings.Join(r.Header[strings.ToLower("Idempotency-Key")], ","),
		time.Since(s.start),
		string(body),
	})

	step := s.outcomes[min(len(s.sent), len(s.outcomes))-1]
	switch step := step.(type) {
	case error:
		return nil, step
	case func() *http.Response:
		return step(), nil
	case string: // hang
		<-r.Context().Done()
		return nil, r.Context().Err()
	}
	panic("unknown step")
}

func (s *scriptedTransport) client(t *testing.T, o Options) *Client {
	s.start = time.Now()
	o.HTTPClient = &http.Client{Transport: s}
	o.DisableRing = true
	o.DisableHedging = true // The script describes one attempt after the other.
	return newClient(t, o)
}

func okResponse() *http.Response { return reply(204, "", "") }
func plain503() *http.Response   { return problemReply(503, "") }

// TestOutcomes checks the outcome that a write's error reports, and the number of attempts.
func TestOutcomes(t *testing.T) {
	quorum := func(maybeApplied bool) func() *http.Response {
		return func() *http.Response {
			return problemReply(503, fmt.Sprintf(`,"required":2,"received":1,"maybe_applied":%v`, maybeApplied))
		}
	}

	status := func(n int) func() *http.Response { return func() *http.Response { return problemReply(n, "") } }
	for name, tc := range map[string]struct {
		outcomes     []any
		attempts     int
		maybeApplied bool
		done         bool
	}{
		"at once":                       {outcomes: []any{okResponse}, attempts: 1, done: true},
		"refused connections":           {outcomes: []any{errDial}, attempts: 3},
		"a refused connection, then ok": {outcomes: []any{errDial, okResponse}, attempts: 2, done: true},
		"a reset, then ok":              {outcomes: []any{errReset, okResponse}, attempts: 2, done: true},
		"resets":                        {outcomes: []any{errReset}, attempts: 3, maybeApplied: true},
		"a reset, then refused":         {outcomes: []any{errReset, errDial}, attempts: 3, maybeApplied: true},
		"a reset, then a 400":           {outcomes: []any{errReset, status(400)}, attempts: 2, maybeApplied: true},
		"overload":                      {outcomes: []any{plain503}, attempts: 3},
		"too many requests":             {outcomes: []any{status(429)}, attempts: 3},
		"quorum, nothing applied":       {outcomes: []any{quorum(false)}, attempts: 3},
		"quorum, maybe applied":         {outcomes: []any{quorum(true)}, attempts: 3, maybeApplied: true},
		"quorum maybe, then nothing": {
			outcomes:     []any{quorum(true), quorum(false)},
			attempts:     3,
			maybeApplied: true,
		},
		"quorum maybe, then ok": {outcomes: []any{quorum(true), okResponse}, attempts: 2, done: true},
		"deadline":              {outcomes: []any{status(504)}, attempts: 3, maybeApplied: true},
		"a proxy's 503": {
			outcomes:     []any{func() *http.Response { return reply(503, "text/html", "<h1>") }},
			attempts:     3,
			maybeApplied: true,
		},
		"overload behind a proxy that may have resent the write": {
			outcomes:     []any{func() *http.Response { return problemReply(503, "", "Keep-Alive", "") }},
			attempts:     3,
			maybeApplied: true,
		},
		"internal error is not repeated": {outcomes: []any{status(500)}, attempts: 1, maybeApplied: true},
		"disk full is not repeated":      {outcomes: []any{status(507)}, attempts: 1},
		"bad request":                    {outcomes: []any{status(400)}, attempts: 1},
		"sibling cap":                    {outcomes: []any{status(409)}, attempts: 1},
		"hanging":                        {outcomes: []any{"hang"}, attempts: 3, maybeApplied: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := &scriptedTransport{outcomes: tc.outcomes}
			c := s.client(t, Options{Endpoints: []string{"a:1", "b:1"}, Attempts: 3})
			_, err := c.Put(context.Background(), "b", "k", []byte("v"), nil)
			if (err == nil) != tc.done || len(s.sent) != tc.attempts || MaybeApplied(err) != tc.maybeApplied {
				t.Errorf("%s: %d attempts, maybe %v, %v", name, len(s.sent), MaybeApplied(err), err)
			}

			var e *Error
			if err != nil && (!errors.As(err, &e) || e.Attempts != tc.attempts) {
				t.Errorf("%s: Put returned %#v, want an *Error with %d attempts", name, err, tc.attempts)
			}

			for _, a := range s.sent {
				if len(a.idempotency) != 32 || a.idempotency != s.sent[0].idempotency {
					t.Errorf("%s: idempotency keys %v", name, s.sent)
				}
			}

			for i := 1; i < len(s.sent); i++ {
				if s.sent[i].at == s.sent[i-1].at && s.sent[i].host == s.sent[i-1].host {
					t.Errorf("%s: the same endpoint twice without a pause: %v", name, s.sent)
				}
			}
		})
	}
}

// An error response from a live node takes precedence over connection errors from other nodes.
func TestErrorResponseIsPreferredToConnectionError(t *testing.T) {
	for name, outcomes := range map[string][]any{
		"before":      {plain503, errDial},
		"between":     {errDial, plain503, errReset},
		"behind":      {errDial, errReset, plain503},
		"a hung node": {plain503, "hang"},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := &scriptedTransport{outcomes: outcomes}
			c := s.client(t, Options{Endpoints: []string{"a:1", "b:1", "c:1"}, Attempts: 3})
			_, err := c.Put(context.Background(), "b", "k", []byte("v"), nil)
			var p *Problem
			if !errors.As(err, &p) || p.Status != 503 || errors.Is(err, ErrUnreachable) || len(s.sent) != 3 {
				t.Errorf("%s: Put returned %v after %d attempts, want the 503 after 3", name, err, len(s.sent))
			}
		})
	}
}

func TestPutsGenerateDistinctIdempotencyKeys(t *testing.T) {
	s := &scriptedTransport{outcomes: []any{okResponse}}
	c := s.client(t, Options{Endpoints: []string{"a:1"}})
	for range 2 {
		if _, err := c.Put(context.Background(), "b", "k", nil, nil); err != nil {
			t.Fatal(err)
		}
	}

	if s.sent[0].idempotency == s.sent[1].idempotency {
		t.Errorf("two puts with the key %s", s.sent[0].idempotency)
	}
}

func TestRetryAfter(t *testing.T) {
	busy := func() *http.Response { return problemReply(503, "", "Retry-After", "7") }
	quorum := func() *http.Response { return problemReply(503, `,"required":2`, "Retry-After", "7") }
	maybeApplied := func() *http.Response {
		return problemReply(503, `,"required":2,"maybe_applied":true`, "Retry-After", "7")
	}

	for name, tc := range map[string]struct {
		endpoints []string
		outcomes  []any
		// from and to bound the time between the last two attempts.
		from, to time.Duration
	}{
		"one busy node is waited for": {
			[]string{"a:1"}, []any{busy, okResponse}, 7 * time.Second, 7 * time.Second,
		},
		"another node is asked at once":  {[]string{"a:1", "b:1"}, []any{busy, okResponse}, 0, 0},
		"another node may have a quorum": {[]string{"a:1", "b:1"}, []any{quorum, okResponse}, 0, 0},
		"no node has a quorum": {
			[]string{"a:1", "b:1"}, []any{quorum, quorum, okResponse}, 7 * time.Second, 7 * time.Second,
		},
		"an unknown outcome waits": {
			[]string{"a:1", "b:1"}, []any{maybeApplied, okResponse}, 7 * time.Second, 7 * time.Second,
		},
		"the backoff is short without Retry-After": {
			[]string{"a:1"}, []any{plain503, okResponse}, 25 * time.Millisecond, 50 * time.Millisecond,
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := &scriptedTransport{outcomes: tc.outcomes}
			c := s.client(t, Options{Endpoints: tc.endpoints})
			if _, err := c.Put(context.Background(), "b", "k", nil, nil); err != nil {
				t.Fatalf("%s: Put returned %v, want a retry to succeed", name, err)
			}

			last := s.sent[len(s.sent)-2:]
			if got := last[1].at - last[0].at; got < tc.from || got > tc.to || len(s.sent) != len(tc.outcomes) {
				t.Errorf("%s: %v between attempts: %v", name, got, s.sent)
			}
			if len(tc.endpoints) > 1 && s.sent[0].host == s.sent[1].host {
				t.Errorf("%s: the same endpoint twice: %v", name, s.sent)
			}

			for _, a := range s.sent {
				if a.idempotency != s.sent[0].idempotency {
					t.Errorf("%s: another put: %v", name, s.sent)
				}
			}
		})
	}
}

// The client does not start a pause that would outlast its deadline.
func TestRetryAfterBeyondTheDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &scriptedTransport{
			outcomes: []any{func() *http.Response { return problemReply(503, "", "Retry-After", "60") }},
		}
		c := s.client(t, Options{Endpoints: []string{"a:1"}})
		_, err := c.Put(context.Background(), "b", "k", nil, nil)
		var p *Problem
		if !errors.As(err, &p) || p.RetryAfter != time.Minute || len(s.sent) != 1 || time.Since(s.start) != 0 {
			t.Errorf("%v after %v and %d attempts", err, time.Since(s.start), len(s.sent))
		}
	})
}

func TestBackoffGrowsToItsBound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &scriptedTransport{outcomes: []any{plain503}}
		c := s.client(t, Options{Endpoints: []string{"a:1"}, Attempts: 12, Timeout: time.Hour})
		if _, err := c.Get(context.Background(), "b", "k", nil); err == nil {
			t.Fatal("no error")
		}

		longest := 50 * time.Millisecond
		for i := 1; i < len(s.sent); i++ {
			if got := s.sent[i].at - s.sent[i-1].at; got < longest/2 || got > longest {
				t.Errorf("pause %d is %v, want %v to %v", i, got, longest/2, longest)
			}
			longest = min(2*longest, 2*time.Second)
		}

		if len(s.sent) != 12 {
			t.Errorf("%d attempts", len(s.sent))
		}
	})
}

func TestTheCallersContextEndsTheCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &scriptedTransport{outcomes: []any{"hang"}}
		c := s.client(t, Options{Endpoints: []string{"a:1", "b:1"}})
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()

		_, err := c.Put(ctx, "b", "k", nil, nil)
		if !errors.Is(err, context.DeadlineExceeded) || !MaybeApplied(err) ||
			len(s.sent) != 1 || time.Since(s.start) != time.Second {
			t.Errorf("%v after %v", err, time.Since(s.start))
		}

		reason := errors.New("the user left")
		ctx2, leave := context.WithCancelCause(context.Background())
		time.AfterFunc(time.Second, func() { leave(reason) })
		if _, err = c.Get(ctx2, "b", "k", nil); !errors.Is(err, reason) {
			t.Errorf("cancelled: %v", err)
		}
	})
}

func TestWithoutADeadlineTimeoutBoundsTheCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &scriptedTransport{outcomes: []any{"hang"}}
		c := s.client(t, Options{Endpoints: []string{"a:1"}, Attempts: 100, Timeout: 7 * time.Second})
		_, err := c.Get(context.Background(), "b", "k", nil)
		if !errors.Is(err, context.DeadlineExceeded) || time.Since(s.start) != 7*time.Second {
			t.Errorf("%v after %v", err, time.Since(s.start))
		}
	})
}

// An attempt outlasts the server's timeout, so that the server can report the outcome.
func TestServerTimeoutLengthensTheAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &scriptedTransport{outcomes: []any{"hang"}}
		c := s.client(t, Options{Endpoints: []string{"a:1"}, Attempts: 1})
		if _, err := c.Get(context.Background(), "b", "k", &GetOptions{Timeout: 20 * time.Second}); err == nil {
			t.Error("no error")
		}
		if got := time.Since(s.start); got != 20*time.Second+deadlineSlack {
			t.Errorf("it waited %v", got)
		}
	})
}

// This is like TestOutcomes, but over real sockets, where the transport reports whether a request
// was sent.
func TestOutcomesOverSockets(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	closed := l.Addr().String()
	_ = l.Close()
	cut := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		panic(http.ErrAbortHandler)
	}))
	defer cut.Close()

	for _, tc := range []struct {
		endpoint     string
		maybeApplied bool
	}{{closed, false}, {cut.URL, true}} {
		c := newClient(t, Options{
			Endpoints:   []string{tc.endpoint},
			DisableRing: true,
			Attempts:    2,
			Backoff:     time.Millisecond,
		})

		_, err := c.Put(context.Background(), "b", "k", []byte("v"), nil)
		if !errors.Is(err, ErrUnreachable) || MaybeApplied(err) != tc.maybeApplied {
			t.Errorf("Put to %s returned %v, want ErrUnreachable with MaybeApplied=%v",
				tc.endpoint, err, tc.maybeApplied)
		}
	}

	store := newFakeStore()
	first := true
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if first {
			// The write is applied, and its response is lost.
			first = false
			store.ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		}
		store.ServeHTTP(w, r)
	}))
	defer srv.Close()

	c := newClient(t, Options{Endpoints: []string{srv.URL}, DisableRing: true})
	if _, err := c.Put(context.Background(), "b", "k", []byte("v"), nil); err != nil {
		t.Fatal(err)
	}
	if n := len(store.objects["b\x00k"].siblings); n != 1 {
		t.Errorf("one put made %d siblings", n)
	}
}

func TestErrorTexts(t *testing.T) {
	s := &scriptedTransport{
		outcomes: []any{
			func() *http.Response { return problemReply(503, `,"required":2,"received":1,"maybe_applied":true`) },
		},
	}

	c := s.client(t, Options{Endpoints: []string{"a:1"}, Attempts: 1})
	_, err := c.Put(context.Background(), "b", "k", nil, nil)
	const want = `client: put b/"k": y (HTTP 503, 1 of 2 required replicas) (the write may have been applied)`
	if err == nil || err.Error() != want {
		t.Errorf("%v, want %s", err, want)
	}
}

func TestForeign404IsNotKeyNotFound(t *testing.T) {
	s := &scriptedTransport{
		outcomes: []any{func() *http.Response { return reply(404, "text/plain", "404 page not found") }},
	}

	c := s.client(t, Options{Endpoints: []string{"a:1"}})
	_, err := c.Get(context.Background(), "b", "k", nil)
	var p *Problem
	if errors.Is(err, ErrNotFound) || !errors.As(err, &p) || p.Status != 404 {
		t.Errorf("Get with a plain 404 returned %v, want a 404 problem that is not ErrNotFound", err)
	}

	s.outcomes = []any{func() *http.Response {
		return reply(404, "application/problem+json", `{"type":"/problems/key-not-found"}`)
	}}

	if _, err := c.Get(context.Background(), "b", "k", nil); !errors.Is(err, ErrNotFound) {
		t.Errorf("Get with a key-not-found problem returned %v, want ErrNotFound", err)
	}
}

func TestRedirectIsNotSuccess(t *testing.T) {
	proxy := httptest.NewServer(http.RedirectHandler("/sign-in", http.StatusFound))
	defer proxy.Close()
	c := newClient(t, Options{Endpoints: []string{proxy.URL}, DisableRing: true})
	_, err := c.Put(t.Context(), "b", "k", nil, nil)
	if p, ok := errors.AsType[*Problem](err); !ok || p.Status != http.StatusFound {
		t.Errorf("a put that was redirected returned the error %v, want status 302", err)
	}
}

// A load balancer keeps sending requests to a dead node until its health checks have failed.
func TestKeyCallsRetryUntilTheirDeadline(t *testing.T) {
	for name, call := range map[string]func(context.Context, *Client){
		"get": func(ctx context.Context, c *Client) { _, _ = c.Get(ctx, "b", "k", nil) },
		"add": func(ctx context.Context, c *Client) { _, _ = c.Add(ctx, "b", "k", 1, nil) },
		"batch": func(ctx context.Context, c *Client) {
			_, _ = c.Batch(ctx, "b", []Op{{Kind: OpGet, Key: "k"}}, nil)
		},
		"delete prefix": func(ctx context.Context, c *Client) { _, _ = c.DeletePrefix(ctx, "b", "k", nil) },
		"keys": func(ctx context.Context, c *Client) {
			c.Keys(ctx, "b", nil)(func(Key, error) bool { return false })
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			const timeout = 30 * time.Second
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			s := &scriptedTransport{outcomes: []any{func() *http.Response { return reply(502, "text/html", "") }}}
			call(ctx, s.client(t, Options{Endpoints: []string{"a:1"}}))
			if last := s.sent[len(s.sent)-1].at; last < timeout-maxBackoff {
				t.Errorf("%s: the last of %d attempts was sent after %v of %v", name, len(s.sent), last, timeout)
			}
		})
	}
}
