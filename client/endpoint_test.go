package client

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// Without hedging, a hung node costs one attempt's timeout, and later calls skip it.
func TestHangingNodeIsSuspended(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var hosts []string
		start := time.Now()
		c := newClient(t, Options{
			Endpoints:      []string{"hangs:1", "well:1"},
			DisableRing:    true,
			DisableHedging: true,
			HTTPClient: &http.Client{Transport: roundTrip(func(r *http.Request) (*http.Response, error) {
				hosts = append(hosts, r.URL.Host)
				if r.URL.Host == "hangs:1" {
					<-r.Context().Done()
					return nil, r.Context().Err()
				}
				return okResponse(), nil
			})},
		})

		get := func() {
			t.Helper()
			if _, err := c.Get(context.Background(), "b", "k", nil); err != nil {
				t.Fatal(err)
			}
		}

		for len(hosts) < 2 || hosts[len(hosts)-2] != "hangs:1" {
			get()
		}

		if got := time.Since(start); got != DefaultAttemptTimeout {
			t.Errorf("the first failure took %v", got)
		}

		hosts = nil
		for range 4 {
			get()
		}

		if got := strings.Join(hosts, " "); got != "well:1 well:1 well:1 well:1" {
			t.Errorf("while the node is suspended: %s", got)
		}

		time.Sleep(minSuspension)
		hosts = nil
		for range 2 {
			get()
		}

		if !strings.Contains(strings.Join(hosts, " "), "hangs:1") {
			t.Errorf("the node is never tried again: %v", hosts)
		}
	})
}

// A quorum failure is not the node's fault, so later calls still use the node.
func TestQuorumFailureDoesNotSuspendNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &scriptedTransport{
			outcomes: []any{
				func() *http.Response { return problemReply(503, `,"required":2`, "Retry-After", "7") }, okResponse,
			},
		}

		c := s.client(t, Options{Endpoints: []string{"a:1", "b:1"}})
		for range 4 {
			if _, err := c.Get(context.Background(), "b", "k", nil); err != nil {
				t.Fatal(err)
			}
		}

		requests := 0
		for _, a := range s.sent[1:] {
			if a.host == s.sent[0].host {
				requests++
			}
		}

		if requests == 0 {
			t.Errorf("the node was not used again: %v", s.sent)
		}
	})
}

// Only the first call wastes an attempt on a dead endpoint.
func TestDeadEndpointIsSkippedByLaterCalls(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	dead := l.Addr().String()
	_ = l.Close()
	srv := httptest.NewServer(newFakeStore())
	defer srv.Close()

	dials := 0
	transport := newTransport(nil, DefaultMaxConnections)
	dial := transport.DialContext
	transport.DialContext = func(ctx context.Context, network, addr string) (net.Conn, error) {
		if addr == dead {
			dials++
		}
		return dial(ctx, network, addr)
	}
	defer transport.CloseIdleConnections()

	start := time.Now()
	c := newClient(t, Options{
		Endpoints:   []string{dead, srv.URL},
		DisableRing: true,
		HTTPClient:  &http.Client{Transport: transport},
	})

	for i := range 20 {
		if _, err := c.Put(context.Background(), "b", fmt.Sprint(i), nil, nil); err != nil {
			t.Fatal(err)
		}
	}

	// The endpoint is retried after minSuspension, so allow one more dial per such period.
	if limit := 1 + int(time.Since(start)/minSuspension); dials < 1 || dials > limit {
		t.Errorf("%d dials of a dead endpoint in 20 calls", dials)
	}
}

func TestBusyNodeIsSuspended(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &scriptedTransport{
			outcomes: []any{func() *http.Response { return problemReply(503, "", "Retry-After", "7") }, okResponse},
		}

		c := s.client(t, Options{Endpoints: []string{"a:1", "b:1"}})
		for range 5 {
			if _, err := c.Get(context.Background(), "b", "k", nil); err != nil {
				t.Fatal(err)
			}
		}

		for _, a := range s.sent[1:] {
			if a.host == s.sent[0].host {
				t.Errorf("%s requested a pause, but was called at %v", a.host, a.at)
			}
		}

		time.Sleep(7 * time.Second)
		if _, err := c.Get(context.Background(), "b", "k", nil); err != nil {
			t.Fatal(err)
		}

		if last := s.sent[len(s.sent)-1]; last.host != s.sent[0].host {
			t.Errorf("after the pause, the call went to %s", last.host)
		}
	})
}

func TestSuspensionGrowsWithEachFailure(t *testing.T) {
	e := &endpoint{}
	for _, want := range []time.Duration{
		500 * time.Millisecond, time.Second, 2 * time.Second, 4 * time.Second,
		8 * time.Second, 15 * time.Second, 15 * time.Second,
	} {
		got := e.recordFailure(time.Hour)
		if got != want || !e.isSuspended(time.Hour+want-1) || e.isSuspended(time.Hour+want) {
			t.Errorf("suspended for %v, want %v", got, want)
		}
	}

	for range 100 {
		if got := e.recordFailure(0); got != maxSuspension {
			t.Fatalf("suspended for %v", got)
		}
	}

	e.recordResponse()
	if e.isSuspended(0) {
		t.Error("still suspended after a response")
	}
	if got := e.recordFailure(0); got != minSuspension {
		t.Errorf("suspended for %v after a response", got)
	}
}
