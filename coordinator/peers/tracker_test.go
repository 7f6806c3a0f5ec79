package peers

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"starling/internal/clustertest"
	"starling/internal/rpc"
	"starling/internal/workers"
	"starling/ring"
)

// members is the membership of a test cluster.
type members struct{ *clustertest.Cluster }

func (members) Refresh(context.Context, ring.NodeID) error { return nil }

// newTracker returns a tracker for the first node of c.
func newTracker(c *clustertest.Cluster) *Tracker {
	return New(Options{
		Replica:    c.Nodes[0].Replica,
		Peers:      c.Nodes[0].Peers,
		Membership: members{c},
		Tasks:      new(workers.Group),
		PeerName:   ring.NodeID.String,
		Logger:     slog.New(slog.DiscardHandler),
	})
}

func runTicks(t *testing.T, tracker *Tracker, n int) {
	for range n {
		time.Sleep(TickInterval)
		tracker.Tick(t.Context())
		synctest.Wait()
	}
}

// In a large cluster, members are pinged in rotation, which detects a dead member. A member with an
// open breaker is pinged without waiting for the rotation.
func TestPingsInALargeCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const turns = 10
		c := clustertest.New(t, clustertest.Options{Nodes: 2, Partitions: 64})
		dead, back := clustertest.NodeID(100), c.IDs[1]
		c.Net.Serve(back)
		c.Disconnect(dead)
		c.SetView(clustertest.StableView(clustertest.NewRing(t, c.Ring.Config(), turns*checksPerTick+1), 0))

		tracker := newTracker(c)
		runTicks(t, tracker, turns+1)
		if _, ok := tracker.suspects.Load(dead); !ok {
			t.Error("the dead member was never checked")
		}

		call := tracker.Begin(back, OpRead)
		call.End(rpc.ErrUnreachable, false)
		if runTicks(t, tracker, 3); !tracker.IsHalfOpen(back) {
			t.Errorf("the member with an open breaker was not pinged: %+v", tracker.Snapshot(back))
		}
	})
}

func TestLacksWriteQuorum(t *testing.T) {
	for _, tc := range []struct {
		nodes, down int
		hints, want bool
	}{
		{nodes: 1, hints: true},
		{nodes: 2, down: 1, hints: true, want: true},
		{nodes: 3, down: 1, hints: true},
		{nodes: 3, down: 2, hints: true, want: true},
		{nodes: 5, down: 3, hints: true}, // Both sides of this split accept sloppy writes.
		{nodes: 5, down: 3},              // The two nodes are a majority of some partitions.
		{nodes: 5, down: 4, hints: true, want: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := clustertest.New(t, clustertest.Options{Nodes: tc.nodes, Partitions: 64})
			tracker := newTracker(c)
			tracker.opts.Hints = tc.hints

			for _, id := range c.IDs[1 : 1+tc.down] {
				call := tracker.Begin(id, OpRead)
				call.End(rpc.ErrUnreachable, false)
			}
			if got := tracker.LacksWriteQuorum(); got != tc.want {
				t.Errorf("%+v: LacksWriteQuorum returned %v", tc, got)
			}

			for _, id := range c.IDs[1:] {
				c.Net.Serve(id)
			}
			if runTicks(t, tracker, 10); tracker.LacksWriteQuorum() {
				t.Errorf("%+v: the node still lacks a quorum although all members respond to pings", tc)
			}
		})
	}
}
