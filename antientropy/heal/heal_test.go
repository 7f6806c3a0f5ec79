package heal

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"

	"starling/internal/clustertest"
	"starling/internal/rpc/rpctest"
	"starling/ring"
	"starling/ring/ringtest"
	"starling/store"
	"starling/store/object"
	"starling/store/storetest"
)

// newHealers returns a cluster of two nodes, and their healers.
func newHealers(t *testing.T) (c *clustertest.Cluster, healers []*Healer) {
	c = clustertest.New(t, clustertest.Options{Nodes: 2, Partitions: 8, Replicas: 2})
	return c, serveHealers(c)
}

// serveHealers creates a healer on each node of c.
func serveHealers(c *clustertest.Cluster) (healers []*Healer) {
	for _, n := range c.Nodes {
		h := NewHealer(HealerOptions{
			Replica: n.Replica, Peers: n.Peers, PeerName: ring.NodeID.String, Logger: slog.New(slog.DiscardHandler),
		})
		c.Net.Serve(n.ID, h.Handlers()...)
		healers = append(healers, h)
	}
	return healers
}

// If two replicas cannot read a record, the second repair must not conclude that it never existed.
func TestPeerWithLossesDoesNotConfirmRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, healers := newHealers(t)
		h := healers[0]
		h.opts.ReadRecords = func(context.Context, ring.NodeID, uint32) ([]object.Record, error) {
			return []object.Record{{Tag: 7}}, c.Nodes[1].Replica.LostKeys().Add(nil, []uint32{1})
		}

		for _, p := range []uint32{1, 2} {
			records, err := h.fetchRecords(t.Context(), c.IDs[1], p)
			if len(records) != 1 || errors.Is(err, store.ErrCorrupt) != (p == 1) {
				t.Errorf("partition %d: got %d records and error %v", p, len(records), err)
			}
		}
	})
}

// While one of three members leaves, a partition has two owners. A write may be on only the damaged
// owner and the leaving member, so the other owner cannot confirm a repair alone.
func TestRepairInAShrinkingClusterWaitsForTheLeavingMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clustertest.New(t, clustertest.Options{Nodes: 3, Partitions: 1})
		h := serveHealers(c)[0]

		shrunk := clustertest.NewRing(t, c.Ring.Config(), 3, c.IDs[2])
		v := ringtest.NewViewAtEpoch(shrunk, 1, func(ring.NodeID, int) bool { return true })
		c.SetView(v)

		part, err := h.findUnreadableKeys(t.Context(), v, v.Placement(0))
		if err != nil {
			t.Fatal(err)
		}

		ref := object.Ref{Bucket: "b", Key: "k"}
		part.unreadable = []object.Ref{ref}
		c.Nodes[2].Store.MustMerge(ref, storetest.Written(t, storetest.Tombstone(1, 1)))

		if err := h.fetchFromReplicas(t.Context(), part, c.IDs[1:2]); err == nil {
			t.Errorf("without the leaving member, the repair recovered %+v", part.recovery.Objects[ref])
		}

		err = h.fetchFromReplicas(t.Context(), part, c.IDs[1:])
		if got := part.recovery.Objects[ref]; err != nil || !got.Confirmed || got.Object.Absent() {
			t.Errorf("with both peers, the repair recovered %+v and returned %v", got, err)
		}
	})
}

// A write may have been in only the damaged table and the lost log, whichever member is leaving.
func TestRepairInAShrinkingClusterCountsALostLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clustertest.New(t, clustertest.Options{Nodes: 3, Partitions: 1})
		h := serveHealers(c)[0]

		for i, leaving := range c.IDs {
			v := ringtest.NewViewAfterLogLoss(clustertest.NewRing(t, c.Ring.Config(), 3, leaving), c.IDs[2])
			c.SetView(v)

			part, err := h.findUnreadableKeys(t.Context(), v, v.Placement(0))
			if err != nil {
				t.Fatal(err)
			}

			ref := object.Ref{Bucket: "b", Key: "k"}
			part.unreadable = []object.Ref{ref}
			err = h.fetchFromReplicas(t.Context(), part, c.IDs[1:])
			if got := part.recovery.Objects[ref]; err != nil || got.Confirmed {
				t.Errorf("while member %d leaves, the repair recovered %+v and returned %v", i, got, err)
			}
		}
	})
}

// A partition is sealed only if no other replica can read a key. One intact peer prevents that.
func TestRepairReportsWhetherAKeyHadASource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clustertest.New(t, clustertest.Options{Nodes: 3, Partitions: 1})
		h := serveHealers(c)[0]
		v := c.Nodes[0].Replica.View()
		ref := object.Ref{Bucket: "b", Key: "k"}

		for damaged := 1; damaged <= 2; damaged++ {
			if err := c.Nodes[damaged].Replica.LostKeys().Add([]object.Ref{ref}, nil); err != nil {
				t.Fatal(err)
			}

			part, err := h.findUnreadableKeys(t.Context(), v, v.Placement(0))
			if err != nil {
				t.Fatal(err)
			}

			part.unreadable = []object.Ref{ref}
			err = h.fetchFromReplicas(t.Context(), part, c.IDs[1:])
			if got := part.recovery.LacksSource; err != nil || got != (damaged == 2) {
				t.Errorf("with %d of 2 peers damaged, LacksSource is %v and the error is %v", damaged, got, err)
			}
		}
	})
}

// A joining node reports a key as absent until it has copied that key, which proves nothing.
func TestPendingNodeIsNoSource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clustertest.New(t, clustertest.Options{Nodes: 2, Partitions: 1})
		h := serveHealers(c)[0]
		v := ringtest.NewViewAtEpoch(c.Ring, 1, func(id ring.NodeID, _ int) bool { return id == c.IDs[0] })
		c.SetView(v)

		part, err := h.findUnreadableKeys(t.Context(), v, v.Placement(0))
		if err != nil {
			t.Fatal(err)
		}

		part.unreadable = []object.Ref{{Bucket: "b", Key: "k"}}
		if err := h.fetchFromReplicas(t.Context(), part, c.IDs[1:]); err != nil || !part.recovery.LacksSource {
			t.Errorf("LacksSource is %v and the error is %v, want true and none", part.recovery.LacksSource, err)
		}
	})
}

// A list of lost keys arrives after both nodes have accepted the loss, and must not be recorded.
func TestLateListOfLostKeysIsNotInherited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, healers := newHealers(t)
		if err := c.Nodes[1].Replica.LostKeys().Add(nil, []uint32{1}); err != nil {
			t.Fatal(err)
		}

		c.Net.Intercept(func(ctx context.Context, call rpctest.Call, next rpctest.Deliver) error {
			err := next(ctx, call)
			if _, isList := call.Reply.(*namesPage); isList {
				for _, h := range healers {
					_, acceptErr := h.handleLostKeys(ctx, true)
					err = errors.Join(err, acceptErr)
				}
			}
			return err
		})

		blocked, err := healers[0].InheritLosses(t.Context(), c.IDs[1], []ring.PartitionVersion{{Partition: 1}})
		if lost := healers[0].LostKeys().Partitions(); err != nil || len(blocked) != 1 || len(lost) > 0 {
			t.Errorf("%v are lost and %v are blocked, with the error %v; want only a retry", lost, blocked, err)
		}
	})
}

func TestFetchNamesListsEveryKeyOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, healers := newHealers(t)

		var want []object.Ref
		for i := range namesPerPage + 10 {
			want = append(want, object.Ref{Partition: 1, Bucket: "b", Key: fmt.Sprintf("%05d", i)})
		}

		// Lost keys are cheaper to create than rows. Some keys are in both sets.
		for _, ref := range want[:100] {
			c.Nodes[1].Store.MustMerge(ref, storetest.Written(t, storetest.Tombstone(1, 1)))
		}
		if err := c.Nodes[1].Replica.LostKeys().Add(want[50:], nil); err != nil {
			t.Fatal(err)
		}

		page, err := healers[0].fetchNames(t.Context(), namesMethod, c.IDs[1], 1)
		got, complete := page.Refs, page.Complete
		slices.SortFunc(got, store.CompareRefs)
		if !slices.Equal(got, want) || !complete {
			t.Errorf("got %d of %d keys (complete: %v, error: %v)", len(got), len(want), complete, err)
		}
	})
}
