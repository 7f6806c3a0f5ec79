package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestCallWaitsForAConnectionWithinItsDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &timedNodes{delay: delayByHost(map[string]time.Duration{"a": time.Second})}
		c := n.client(t, Options{Endpoints: []string{"a"}, MaxConnections: 2, DisableHedging: true})
		put(t, c, "k")

		var calls sync.WaitGroup
		for i := range 4 {
			calls.Go(func() { put(t, c, fmt.Sprint(i)) })
		}
		synctest.Wait()

		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		_, err := c.Put(ctx, "b", "late", nil, nil)
		if !errors.Is(err, context.DeadlineExceeded) || MaybeApplied(err) ||
			!strings.Contains(err.Error(), "MaxConnections") {
			t.Errorf("got %v, want a timeout that names the limit", err)
		}

		// The renewal of a lease goes before the two calls that are waiting.
		if _, err := c.Put(withUrgency(t.Context()), "b", "lease", nil, nil); err != nil {
			t.Error(err)
		}
		calls.Wait()

		isLease := func(r *http.Request) bool { return strings.HasSuffix(r.URL.Path, "/lease") }
		if slices.IndexFunc(n.requests, isLease) == len(n.requests)-1 {
			t.Error("the renewal was sent last")
		}
		if c.slots.free != 2 || len(c.slots.held)+len(c.slots.queues) > 0 {
			t.Errorf("%d slots are free at the end, want 2", c.slots.free)
		}
	})
}

func TestWaitingCallsLeaveAFrozenNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		delays := map[string]time.Duration{}
		n := &timedNodes{delay: delayByHost(delays)}
		c := n.client(t, Options{MaxConnections: 8})
		put(t, c, "k")
		delays["a"] = time.Hour

		start := time.Now()
		var calls sync.WaitGroup
		for i := range 300 {
			calls.Go(func() { put(t, c, fmt.Sprint(i)) })
		}

		if calls.Wait(); time.Since(start) >= DefaultAttemptTimeout {
			t.Errorf("the calls took %v of simulated time, so some have waited for the frozen node", time.Since(start))
		}
	})
}

// net/http continues to connect after its request has been cancelled.
func TestHangingDialsAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var running atomic.Int32
		dial := limitDials(func(ctx context.Context, _, _ string) (net.Conn, error) {
			running.Add(1)
			<-ctx.Done()
			return nil, ctx.Err()
		}, time.Second)

		var dials sync.WaitGroup
		defer dials.Wait()
		for i := range 4 * maxDials {
			dials.Go(func() { _, _ = dial(t.Context(), "tcp", fmt.Sprint("host", i%2)) })
		}

		if synctest.Wait(); running.Load() != 2*maxDials {
			t.Errorf("%d dials to two hosts are running, want %d", running.Load(), 2*maxDials)
		}
	})
}
