package client

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// linearizableNodes returns nodes with a linearizable bucket, and a client that has measured their
// latency. From then on, delay applies to them.
func linearizableNodes(t *testing.T, o Options, delay func(*http.Request) time.Duration) (*timedNodes, *Client) {
	n := &timedNodes{
		delay:  delayByHost(nil),
		reject: func(*http.Request) (int, string) { return 0, "" },
		policy: "sequential",
	}
	c := n.client(t, o)
	put(t, c, "k")

	n.delay, n.requests = delay, nil
	return n, c
}

func TestSilentNodeIsAbandonedAfterItsWindowAndAProbe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, c := linearizableNodes(t, Options{}, delayByHost(map[string]time.Duration{"a": time.Hour}))

		start := time.Now()
		put(t, c, "k")

		if took, want := time.Since(start), 2*minHedgeDelay+time.Millisecond; took != want || len(n.requests) != 2 {
			t.Errorf("the put took %v and %d requests, want %v and 2", took, len(n.requests), want)
		}
	})
}

func TestBusyNodeKeepsItsAttemptAndGetsFewProbes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var probes atomic.Int32
		n, c := linearizableNodes(t, Options{}, func(r *http.Request) time.Duration {
			if r.URL.Path != "/readyz" {
				return 2 * time.Second
			}
			probes.Add(1)
			return minHedgeDelay - time.Millisecond
		})

		if put(t, c, "k"); len(n.requests) != 1 || probes.Load() > 8 {
			t.Errorf("the put took %d requests and %d probes", len(n.requests), probes.Load())
		}
	})
}

func TestAttemptIsNotAbandonedUnlessARetryCanMove(t *testing.T) {
	for name, o := range map[string]Options{
		"one endpoint": {Endpoints: []string{"a"}},
		"one attempt":  {Attempts: 1},
		"no hedging":   {DisableHedging: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			n, c := linearizableNodes(t, o, delayByHost(map[string]time.Duration{"a": time.Second}))

			if put(t, c, "k"); len(n.requests) != 1 {
				t.Errorf("%s: the put took %d requests, want 1", name, len(n.requests))
			}
		})
	}
}

func TestWriteSucceedsWhenAllNodesBecomeSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, c := linearizableNodes(t, Options{}, func(*http.Request) time.Duration { return time.Second })

		if put(t, c, "k"); len(n.requests) > 3 {
			t.Errorf("the put took %d requests, want at most 3", len(n.requests))
		}
	})
}

func TestPauseOfTheProcessDoesNotAbandonAnAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, c := linearizableNodes(t, Options{}, delayByHost(map[string]time.Duration{"a": time.Hour}))
		k, _ := newCall("put", http.MethodPut, "b", "k")
		first := c.newCallAttempt(t.Context(), k, c.pickEndpoint(k, 0, nil, false))
		defer first.finish()

		r := &race{c: c, k: k, first: first}
		r.monitor = monitor{tried: []*endpoint{first.endpoint}, patience: minHedgeDelay}
		for range 2 * checksPerPatience {
			time.Sleep(r.checkFirst() + 2*maxTimerLag)
		}

		if first.ctx.Err() != nil {
			t.Error("late checks have abandoned the attempt")
		}
	})
}

func TestHedgeHasTheStampOfItsFirstAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &timedNodes{delay: delayByHost(map[string]time.Duration{"a": time.Hour})}
		put(t, n.client(t, Options{}), "k")

		var sent int64
		_, _ = fmt.Sscanf(n.requests[0].Header.Get(headerAttempt), "sent=%d", &sent)
		for _, r := range n.requests {
			if header := r.Header.Get(headerAttempt); !strings.Contains(header, fmt.Sprint("first=", sent)) {
				t.Errorf("an attempt has the header %q, want the stamp %d", header, sent)
			}
		}
	})
}
