package gossip

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"starling/gossip/state"
	"starling/internal/rpc"
	"starling/internal/rpc/rpctest"
	"starling/internal/waittest"
	"starling/ring"
)

// grown boots the n members of an established cluster in three zones, but does not run them. All
// partitions are in sync, and every member knows of every other member's start.
func grown(t *testing.T, net *network, n, partitions int) (nodes []*node) {
	t.Helper()
	m := state.Map{Settings: testSettings()}
	m.Settings.Partitions = uint32(partitions)

	empty := m
	for i := range n {
		d := newNode(t, net, i+1)
		d.self.Zone = fmt.Sprint("zone", i%3)
		d.self.State = state.Active
		d.disk = empty
		if err := d.boot(); err != nil {
			t.Fatal(err)
		}
		nodes, m = append(nodes, d), m.With(d.g.Map().Members[0])
	}

	v, err := m.View()
	if err != nil {
		t.Fatal(err)
	}

	for i, r := range m.Members {
		m.Members[i].InSync = r.InSync.With(v.PendingFor(r.ID)...)
	}

	shared := newSnapshot(m)
	for _, d := range nodes {
		d.disk = m
		d.g.current.Store(shared)
	}

	return nodes
}

func (d *node) mustRenew() {
	d.t.Helper()
	if err := d.g.renew(); err != nil {
		d.t.Fatal(err)
	}
}

// A delta exchange has the same result as an exchange of whole maps, whatever changes during it.
func TestDeltaExchange(t *testing.T) {
	for _, tc := range []struct {
		name             string
		differ, askOnly  bool
		changes          int // The peer's map changes after each of this many offers.
		offers, wholeMap int
	}{
		{name: "equal maps", offers: 1},
		{name: "changes on both sides", differ: true, offers: 2},
		{name: "pull only", differ: true, askOnly: true, offers: 1},
		{name: "the peer's map changes during the exchange", differ: true, changes: 1, offers: 3},
		{name: "the peer's map keeps changing", differ: true, changes: maxOffers, offers: maxOffers, wholeMap: 1},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nodes := grown(t, newNetwork(t), maxSmallMapRecords+1, 16)
				a, b := nodes[0], nodes[1]
				if tc.differ {
					a.mustRenew()
					b.mustRenew()
				}

				offers, wholeMap := 0, 0
				c := deltaExchanger{
					full: exchangeFunc(func(_ context.Context, _ string, m state.Map) (state.Map, error) {
						wholeMap++
						return b.g.Merge(m)
					}),
					offer: func(ctx context.Context, _ ring.NodeID, _ string, o Offer) (Reply, error) {
						offers++
						r, err := b.g.serveOffer(ctx, o, mergeOf(b.g))
						if offers <= tc.changes {
							err = errors.Join(err, b.g.AdvanceState(nodes[1+offers].self.ID, state.Leaving))
						}
						return r, err
					},
				}

				theirs, err := c.exchange(t.Context(), AnyNode, "", a.g.Map().Summarize(), tc.askOnly)
				if err != nil || theirs.Hash() != b.g.MapHash() {
					t.Fatalf("the answer is not the peer's map: %v", err)
				}
				if merged, _ := state.Merge(a.g.Map(), theirs); (merged.Hash() == theirs.Hash()) == tc.askOnly {
					t.Errorf("the peer has merged the map: %v", tc.askOnly)
				}
				if offers != tc.offers || wholeMap != tc.wholeMap {
					t.Errorf("%d offers and %d whole maps, want %d and %d", offers, wholeMap, tc.offers, tc.wholeMap)
				}
			})
		})
	}
}

func TestFetchOverTheWire(t *testing.T) {
	d := grown(t, &network{hosts: map[string]*host{}}, maxSmallMapRecords+1, 16)[0]
	known := d.g.Map().Summarize()
	d.mustRenew()
	caller, _, addr := rpctest.Pair(t, d.g.HandleOffer(mergeOf(d.g)))
	if _, err := (RPCExchanger{caller}).Fetch(t.Context(), nodeID(99), addr, known); !errors.Is(err, rpc.ErrWrongNode) {
		t.Errorf("an offer for another node returned %v, want ErrWrongNode", err)
	}

	got, err := (RPCExchanger{caller}).Fetch(t.Context(), AnyNode, addr, known)
	if err != nil || got.Hash() != d.g.MapHash() {
		t.Errorf("the answer is not the peer's map: %v", err)
	}

	caller.SetCluster([16]byte{0xc2})
	if _, err := (RPCExchanger{caller}).Fetch(
		t.Context(), AnyNode, addr, known,
	); !errors.Is(err, state.ErrForeignCluster) {
		t.Errorf("a node of another cluster: %v", err)
	}
}

// A cluster that announces no hashes still spreads changes, admits members and rejects stale
// directories.
func TestLargeClusterSpreadsChangesWithoutHashBroadcasts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = maxSmallMapRecords + 4
		net := newNetwork(t)
		nodes := grown(t, net, n, 1024)
		for _, d := range nodes {
			d.g.opt.ExchangeInterval = time.Hour // Only rumors can spread the changes.
			d.run()
		}
		waittest.Eventually(t, "all alive", alive(nodes), waittest.Within(15*time.Second))

		time.Sleep(3 * time.Second)

		last, older, sent := nodes[n-1], nodes[0].saved(), net.sent.Load()
		last.mustRenew()
		waittest.Eventually(t, "one map", agree(nodes, n), waittest.Within(2*time.Second))

		time.Sleep(time.Second)
		if each, whole := int(net.sent.Load()-sent)/n, len(older.Append(nil)); each > whole {
			t.Errorf("a change cost each node %d bytes, and the whole map has %d", each, whole)
		}

		net.split(last.ip)
		waittest.Eventually(t, "all peers to see the node as down", func() bool {
			return !slices.ContainsFunc(nodes[:n-1], func(d *node) bool { return d.g.Alive(last.self.ID) })
		})

		nodes[0].mustRenew()
		time.Sleep(2 * time.Second)
		net.split()
		waittest.Eventually(t, "one map after the partition", agree(nodes, n), waittest.Within(20*time.Second))

		newcomer := newNode(t, net, n+1)
		newcomer.join(nodes[0].self.RPC)
		waittest.Eventually(t, "all know the newcomer",
			agree(append(nodes, newcomer), n+1), waittest.Within(2*time.Second))

		last.crash()
		last.start()
		waittest.Eventually(t, "the restart to be verified", last.g.isConfirmed, waittest.Within(2*time.Second))

		last.crash()
		last.disk = older
		last.start()
		waittest.Eventually(t, "the older copy stops",
			func() bool { return errors.Is(last.g.checkRunning(), ErrStaleDataDir) }, waittest.Within(2*time.Second))
	})
}
