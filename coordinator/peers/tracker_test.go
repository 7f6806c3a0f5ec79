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

		tracker := New(Options{
			Replica:    c.Nodes[0].Replica,
			Peers:      c.Nodes[0].Peers,
			Membership: members{c},
			Tasks:      new(workers.Group),
			PeerName:   ring.NodeID.String,
			Logger:     slog.New(slog.DiscardHandler),
		})
		tick := func(n int) {
			for range n {
				time.Sleep(TickInterval)
				tracker.Tick(t.Context())
				synctest.Wait()
			}
		}

		tick(turns + 1)
		if _, ok := tracker.suspects.Load(dead); !ok {
			t.Error("the dead member was never checked")
		}

		call := tracker.Begin(back, OpRead)
		call.End(rpc.ErrUnreachable, false)
		if tick(3); !tracker.IsHalfOpen(back) {
			t.Errorf("the member with an open breaker was not pinged: %+v", tracker.Snapshot(back))
		}
	})
}
