package listing

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"starling/coordinator"
	"starling/coordinator/peers"
	"starling/internal/clustertest"
	"starling/internal/rpc/rpctest"
	"starling/internal/sleep"
	"starling/ring"
	"starling/store"
	"starling/store/object"
)

// The tests in this file check the section "Hashes" of the package comment.

// zoneTrip is the round trip between two zones.
const zoneTrip = 30 * time.Millisecond

// useZones spreads the nodes of an empty cluster over n zones.
func (c *listCluster) useZones(n int) {
	c.Latest = clustertest.StableView(clustertest.WithZones(c.T, c.Ring, n), 0)
	c.SetView(c.Latest)
	time.Sleep(2 * peers.TickInterval)
}

// zoneCluster has six nodes in three zones, and the keys ann/0 to ann/9 at all their owners.
type zoneCluster struct {
	*listCluster
	// owner is the first owner of the keys, and neighbor is the other node of its zone.
	owner, neighbor ring.NodeID
	remoteOwners    []ring.NodeID
	// trip is the round trip between zones, and localTrip is the round trip within a zone.
	trip, localTrip time.Duration
	// crossedScans and crossedRows count the traffic between zones.
	crossedScans, crossedRows atomic.Int64
}

func inZones(t *testing.T, name string, test func(t *testing.T, c *zoneCluster)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) { test(t, newZoneCluster(t)) })
	})
}

func newZoneCluster(t *testing.T) *zoneCluster {
	c := &zoneCluster{listCluster: newListCluster(t, 6), trip: zoneTrip}
	c.stored = ring.WithDelimiter("b", "/")
	c.reportAllAlive.Store(true)
	c.useZones(3)

	for i := range 10 {
		c.store(fmt.Sprint("ann/", i), written(1, "v", false), 0, 1, 2)
	}

	_, pl, _ := c.Coordinators[c.IDs[0]].Place(c.stored, "ann")
	c.owner, c.remoteOwners = pl.Owners[0], pl.Owners[1:]
	c.neighbor = c.IDs[(slices.Index(c.IDs, c.owner)+3)%6]

	zoneOf := c.Latest.ZoneOf
	c.Net.Intercept(func(ctx context.Context, call rpctest.Call, next rpctest.Deliver) error {
		err := next(ctx, call)
		if zoneOf(call.From) == zoneOf(call.To) {
			return errors.Join(err, sleep.For(ctx, c.localTrip))
		}

		if reply, ok := call.Reply.(*scanReply); ok {
			c.crossedScans.Add(1)
			c.crossedRows.Add(int64(len(reply.Rows)))
		}
		return errors.Join(err, sleep.For(ctx, c.trip))
	})

	return c
}

// wantRange reads three keys, and checks the parts of their names after the prefix.
func (c *zoneCluster) wantRange(at ring.NodeID, req Request, want ...string) {
	c.T.Helper()
	req.Prefix, req.Limit = "ann/", 3

	page, err := c.list(at, req)
	got := names(page.Entries)
	if err != nil || !slices.EqualFunc(got, want, func(key, name string) bool { return key == req.Prefix+name }) {
		c.T.Fatalf("got the keys %q and the error %v, want %q", got, err, want)
	}
}

// spendHedges exhausts a node's budget for hedged reads.
func (c *zoneCluster) spendHedges(at ring.NodeID) {
	for range peers.HedgeBurst {
		c.Coordinators[at].Health.TryHedge(false)
	}
}

func TestEqualOwnersConfirmARangeInOneRoundTrip(t *testing.T) {
	for name, localTrip := range map[string]time.Duration{"rows first": 0, "hash first": zoneTrip + 1} {
		inZones(t, name, func(t *testing.T, c *zoneCluster) {
			c.localTrip = localTrip
			c.store("ann/1", written(2, "", true), 0, 1, 2)

			for _, at := range []ring.NodeID{c.owner, c.neighbor} {
				wantDelay(t, 3*max(zoneTrip, localTrip), func() {
					c.wantRange(at, Request{Values: true}, "0", "2", "3")
					c.wantRange(at, Request{Reverse: true, Consistency: all}, "9", "8", "7")
					c.wantRange(at, Request{IncludeUnconfirmed: true}, "0", "2", "3")
				})
			}

			if n := c.crossedRows.Load(); n > 0 {
				t.Errorf("%d rows crossed zones", n)
			}
		})
	}
}

// The owners that send a hash do not load the values, but must stop at the same key.
func TestHashConfirmsAPageThatEndsAtItsByteLimit(t *testing.T) {
	for _, size := range []int{maxKeptBytes / 2, 2 * maxKeptBytes} {
		inZones(t, fmt.Sprint(size), func(t *testing.T, c *zoneCluster) {
			for i := range 10 {
				c.store(fmt.Sprint("ann/", i), written(2, strings.Repeat("v", size), false), 0, 1, 2)
			}

			c.listers[c.neighbor].bounds.bytes = 2 * size
			page, err := c.list(c.neighbor, Request{Prefix: "ann/", Limit: 10, Values: true})
			if err != nil || len(page.Entries) != 2 || c.crossedRows.Load() > 0 {
				t.Errorf("got %d keys and the error %v, and %d rows crossed zones; want two keys from the same zone",
					len(page.Entries), err, c.crossedRows.Load())
			}
		})
	}
}

func TestStaleNearestOwnerHidesNothing(t *testing.T) {
	for name, missed := range map[string]struct {
		key    string
		object object.Object
		want   []string
	}{
		"put":    {"ann/00", written(2, "v", false), []string{"0", "00", "1"}},
		"delete": {"ann/1", written(2, "", true), []string{"0", "2"}},
	} {
		inZones(t, name, func(t *testing.T, c *zoneCluster) {
			c.store(missed.key, missed.object, 1, 2)

			for _, cons := range []coordinator.Consistency{{}, all} {
				req := Request{Before: "ann/3", Values: true, Consistency: cons}
				wantDelay(t, 2*zoneTrip, func() { c.wantRange(c.neighbor, req, missed.want...) })
			}
		})
	}
}

func TestHashCoversEverythingThatAffectsAPage(t *testing.T) {
	rows := func(key string, o object.Object) []object.Entry {
		return []object.Entry{{Ref: object.Ref{Key: key}, Object: o}}
	}

	seen := map[uint64]string{}
	for name, reply := range map[string]scanReply{
		"the original":    {Rows: rows("a", written(1, "", false)), UpTo: "b"},
		"another key":     {Rows: rows("b", written(1, "", false)), UpTo: "b"},
		"another version": {Rows: rows("a", written(2, "", false)), UpTo: "b"},
		"a dropped value": {Rows: rows("a", written(1, "", true)), UpTo: "b"},
		"another end":     {Rows: rows("a", written(1, "", false)), UpTo: "c"},
		"no end":          {Rows: rows("a", written(1, "", false)), UpTo: "b", Done: true},
	} {
		h := newRowHasher()
		h.add(reply.Rows[0], false, 0)

		hash := h.sum(reply.Done, reply.UpTo)
		if other, ok := seen[hash]; ok {
			t.Errorf("%s has the same hash as %s", name, other)
		}
		seen[hash] = name
	}
}

// storeDead writes 2,000 keys that sort before ann/0. Every second one is deleted, and the rest
// have expired. Only the first owner has replaced the expired values with tombstones.
func (c *zoneCluster) storeDead() {
	for i := range 2000 {
		key, o := fmt.Sprintf("ann/-%04d", i), written(2, "", i%2 == 0)
		o.Siblings[0].ExpiresMS = 1
		c.store(key, o, 1, 2)
		c.store(key, written(2, "", true), 0)
	}
}

func TestHedgedRangeReadSendsNoDeadRows(t *testing.T) {
	inZones(t, "", func(t *testing.T, c *zoneCluster) {
		c.storeDead()
		c.Net.SetFault(rpctest.Hung, c.owner)

		c.wantRange(c.neighbor, Request{Values: true}, "0", "1", "2")
		if n := c.crossedRows.Load(); n > 8 {
			t.Errorf("%d rows crossed zones, want at most 4 from each owner", n)
		}
	})
}

func TestEqualOwnersSendNoDeadRows(t *testing.T) {
	inZones(t, "", func(t *testing.T, c *zoneCluster) {
		c.storeDead()

		var sent atomic.Int64
		c.Net.Intercept(func(ctx context.Context, call rpctest.Call, next rpctest.Deliver) error {
			err := next(ctx, call)
			if reply, ok := call.Reply.(*scanReply); ok {
				sent.Add(int64(len(reply.Rows)))
			}
			return err
		})

		page, err := c.list(c.neighbor, Request{Prefix: "ann/", Limit: 3, Values: true, MaxBytes: 4 << 10})
		if err != nil || len(page.Entries) != 3 || page.IsAbandoned || page.DeadRows != 4000 || sent.Load() != 4 {
			t.Errorf("got %d keys behind %d dead rows and the error %v after %d rows were sent; want 3, 4000 and 4",
				len(page.Entries), page.DeadRows, err, sent.Load())
		}
	})
}

// Whichever owner has missed a delete, and whichever is down, a read quorum includes an owner with
// the tombstone.
func TestOmittedTombstoneNeverRevivesAKey(t *testing.T) {
	for stale := range 3 {
		for down := range 4 {
			name := fmt.Sprintf("owner %d is stale, and %d is down", stale, down)
			inZones(t, name, func(_ *testing.T, c *zoneCluster) {
				c.store("ann/1", written(2, "", true), (stale+1)%3, (stale+2)%3)
				if owners := append([]ring.NodeID{c.owner}, c.remoteOwners...); down < len(owners) {
					c.Net.SetFault(rpctest.Down, owners[down])
				}

				c.wantRange(c.neighbor, Request{Values: true}, "0", "2", "3")
			})
		}
	}
}

func TestOwnersUseTheCoordinatorsClock(t *testing.T) {
	inZones(t, "", func(_ *testing.T, c *zoneCluster) {
		o := written(2, "v", false)
		o.Siblings[0].ExpiresMS = time.Now().Add(time.Hour).UnixMilli()
		c.store("ann/1", o, 0, 1, 2)

		for _, id := range append(c.remoteOwners, c.owner) {
			c.clockOffsets[id].Store(int64(2 * time.Hour))
		}
		c.wantRange(c.neighbor, Request{}, "0", "1", "2")
	})
}

func TestRangeReadSurvivesTheLossOfItsSource(t *testing.T) {
	for name, fault := range map[string]rpctest.Fault{"down": rpctest.Down, "hung": rpctest.Hung} {
		inZones(t, name, func(t *testing.T, c *zoneCluster) {
			c.store("ann/0", written(2, "", true), 0, 1)
			c.store("ann/00", written(2, "v", false), 0, 2)
			c.Net.SetFault(fault, c.owner)

			c.spendHedges(c.neighbor) // A hedge around a silent owner needs no budget.
			wantDelay(t, 3*peers.MinPatience+zoneTrip, func() { c.wantRange(c.neighbor, Request{}, "00", "1", "2") })
		})
	}
}

func TestRangeReadInZonesFollowsARingChange(t *testing.T) {
	for i := range 3 {
		inZones(t, fmt.Sprint("known at owner ", i), func(t *testing.T, c *zoneCluster) {
			c.store("ann/1", written(2, "", true), 1, 2)
			c.Latest = clustertest.StableView(c.Latest.Ring(), 1)

			informed := append([]ring.NodeID{c.owner}, c.remoteOwners...)[i]
			c.Coordinators[informed].Replica.SetView(c.Latest)
			c.wantRange(c.neighbor, Request{}, "0", "2", "3")
		})
	}
}

func TestHashConfirmsOnlyDurableDeletes(t *testing.T) {
	inZones(t, "at one owner", func(_ *testing.T, c *zoneCluster) {
		c.store("ann/1", written(2, "", true), 0)
		c.wantRange(c.owner, Request{IncludeUnconfirmed: true}, "0", "1", "2")
	})

	inZones(t, "not synced", func(t *testing.T, c *zoneCluster) {
		for _, id := range c.remoteOwners {
			c.Stores[id].Fail(errors.New("sync failed"), store.CallSync)
		}

		if _, err := c.list(c.owner, Request{Prefix: "ann/", Limit: 3, IncludeUnconfirmed: true}); err == nil {
			t.Error("the listing succeeded although only one owner could sync")
		}
	})
}

func TestOversizedPageIsAbandonedWithoutARoundTrip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newZoneCluster(t)
		size := len("ann/0") + written(1, "v", false).Size()
		c.wantRange(c.neighbor, Request{Values: true, MaxBytes: 3 * size}, "0", "1", "2")

		wantDelay(t, 0, func() {
			page, err := c.list(c.neighbor, Request{Prefix: "ann/", Limit: 3, Values: true, MaxBytes: 2 * size})
			if err != nil || !page.IsAbandoned || !page.More || len(page.Entries) > 0 {
				t.Errorf("got the page %+v and the error %v, want no unconfirmed keys", page, err)
			}
		})
	})
}

// Neither distance nor a long scan makes an owner silent (docs/design/hedging.md).
func TestScanOfAHealthyOwnerIsNotHedged(t *testing.T) {
	wantOneScan := func(t *testing.T, c *zoneCluster) {
		c.wantRange(c.neighbor, Request{}, "0", "1", "2")
		if n := c.crossedScans.Load(); n != 1 {
			t.Errorf("%d scans crossed zones, want 1", n)
		}
	}

	inZones(t, "distant", func(t *testing.T, c *zoneCluster) {
		c.trip = 4 * peers.MinPatience
		for _, id := range slices.Repeat(c.remoteOwners, 5) {
			c.Coordinators[c.neighbor].Health.RecordRoundTrip(id, c.trip)
			time.Sleep(time.Second)
		}

		wantOneScan(t, c)
	})

	inZones(t, "busy, without budget", func(t *testing.T, c *zoneCluster) {
		readers := c.listers[c.owner].readers
		for len(readers) < cap(readers) {
			readers <- struct{}{}
		}
		time.AfterFunc(10*peers.MinPatience, func() { <-readers })

		c.spendHedges(c.neighbor)
		wantOneScan(t, c)
	})
}
