package coordinator

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"starling/coordinator/peers"
	"starling/internal/rpc"
	"starling/internal/rpc/rpctest"
	"starling/internal/sleep"
	"starling/ring"
)

// delays counts the delayed reads that each node was sent.
type delays struct {
	mu    sync.Mutex
	reads map[ring.NodeID]int
}

func TestReadsGoToFastestOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newSloppyCluster(t, 3)
		at, quick, slow := c.IDs[0], c.IDs[1], c.IDs[2]
		d := c.delay(at, func(id ring.NodeID) time.Duration {
			if id == slow {
				return 50 * time.Millisecond
			}
			return time.Millisecond
		})

		c.mustPut(at, putReq("k", "v", all))
		for range 200 {
			c.wantValues(at, GetRequest{Key: "k"}, "v")
		}

		if d.reads[slow] > 10 || d.reads[quick] < 190 {
			t.Fatalf("%d of 200 reads went to the slow owner, %d to the quick one", d.reads[slow], d.reads[quick])
		}
	})
}

func TestHedgesAfterThe95thPercentileWithinABudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newSloppyCluster(t, 3)
		at := c.IDs[0]
		hangs := false
		d := c.delay(at, func(ring.NodeID) time.Duration {
			if hangs {
				return 10 * time.Second
			}
			return 2 * time.Millisecond
		})

		c.mustPut(at, putReq("k", "v", all))
		for range 400 {
			c.wantValues(at, GetRequest{Key: "k"}, "v")
		}

		asked := func() int { return d.reads[c.IDs[1]] + d.reads[c.IDs[2]] }
		if n := asked(); n > 400+20 {
			t.Fatalf("%d replica reads for 400 gets of equally quick owners", n)
		}

		// Both peers hang: every get waits for its deadline, and hedges as long as
		// the budget lasts.
		hangs = true
		before := asked()
		start := time.Now()

		for range 100 {
			if _, err := c.get(at, GetRequest{Key: "k"}); err == nil {
				t.Fatal("a quorum read succeeded with only one owner")
			}
		}

		hedged := asked() - before - 100
		if hedged > peers.HedgeBurst+5+1 || hedged < peers.HedgeBurst {
			t.Fatalf("%d hedges for 100 gets, want the burst of %d and 5 %%", hedged, peers.HedgeBurst)
		}

		if took := time.Since(start); took != 200*time.Second {
			t.Fatalf("100 gets of 2 s took %v", took)
		}
	})
}

// delay adds latency between a node and its peers.
func (c *cluster) delay(at ring.NodeID, of func(ring.NodeID) time.Duration) *delays {
	d := &delays{reads: map[ring.NodeID]int{}}
	c.Net.Intercept(func(ctx context.Context, call rpctest.Call, next rpctest.Deliver) error {
		if call.From != at || call.Method != readMethod.Endpoint {
			return next(ctx, call)
		}

		d.mu.Lock()
		d.reads[call.To]++
		d.mu.Unlock()

		if err := sleep.For(ctx, of(call.To)); err != nil {
			return fmt.Errorf("%w: %w", rpc.ErrUnknown, err)
		}
		return next(ctx, call)
	})

	return d
}
