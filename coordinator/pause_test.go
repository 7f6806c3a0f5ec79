package coordinator

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"starling/coordinator/breaker"
	"starling/internal/rpc"
	"starling/ring"
	"starling/store"
	"starling/store/datatype"
	"starling/store/object"
)

func TestPauseDetector(t *testing.T) {
	const beat, late = tickInterval, pauseThreshold - 1
	p := newPauseDetector()
	now := p.origin.Add(time.Hour)
	stoodStill := func(now time.Time) bool {
		_, still := p.recentPause(now)
		return still
	}
	if stoodStill(now) {
		t.Error("a pulse that never beat says that it stopped")
	}
	steps := []struct {
		after time.Duration
		beats bool
		still bool
	}{
		{beat, true, false}, {beat, true, false},
		{late, true, false},                    // starved for a while
		{late, false, false}, {1, false, true}, // a break that goes on
		{20 * time.Second, true, true},            // its end
		{beat, true, true},                        // fresh beats do not hide it
		{pauseQuarantine - beat - 1, false, true}, // to the last moment
		{1, true, false}, {beat, true, false},     // all is well again
		{pauseThreshold, false, true}, {0, true, true}, // once more
		{pauseQuarantine / 2, true, true},           // with beats in between
		{pauseQuarantine / 2, true, false},          // and over
		{time.Minute, false, true}, {0, true, true}, // and the last one
		{pauseQuarantine - 1, true, true}, {1, false, false},
	}
	for i, s := range steps {
		now = now.Add(s.after)
		if s.beats {
			p.tick(now)
		}
		if got := stoodStill(now); got != s.still {
			t.Fatalf("step %d: stood still: %v", i, got)
		}
	}
	p.stop()
	if stoodStill(now.Add(time.Hour)) {
		t.Error("a pulse that was stopped says that the process stood still")
	}
}

// standStill makes a node believe that it has just gone on after a break.
func (c *cluster) standStill(id ring.NodeID) {
	synctest.Wait()
	c.nodes[id].pauses.lastTick.Add(-int64(time.Minute))
}

// A put that may have waited in a node that stood still is not taken if its client
// is gone, nor from another node; what the node is told by others is.
func TestStalePutsAreRejectedAfterPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newSloppyCluster(t, 5)
		time.Sleep(time.Second) // the nodes run
		owner := c.owners("k")[0]
		ref, pl, err := c.nodes[owner].place("b", "k")
		if err != nil {
			t.Fatal(err)
		}
		refused := func(when string) {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if _, err := c.nodes[owner].HandleForward(ctx, newForwardRequest(putReq("k", "stale", one), pl.Hash)); !errors.Is(err, rpc.ErrNotReady) {
				t.Errorf("%s: forwarded put: %v", when, err)
			}
			time.AfterFunc(time.Millisecond, cancel) // which is when its end is read from the connection
			if _, err := c.nodes[owner].Put(ctx, putReq("k", "stale", one)); !errors.Is(err, rpc.ErrNotReady) {
				t.Errorf("%s: own put: %v", when, err)
			}
			if o, err := c.stores[owner].Get(ref); err != nil || len(o.Siblings) != 0 {
				t.Errorf("%s: it has %d siblings, %v", when, len(o.Siblings), err)
			}
		}
		c.standStill(owner)
		refused("before the first beat")
		time.Sleep(2 * tickInterval)
		refused("after the first beat")
		if _, err := c.nodes[owner].HandleReplicate(t.Context(), ReplicateRequest{Ref: ref, PlacementHash: pl.Hash, Object: objectOf("w")}); err != nil {
			t.Errorf("a copy: %v", err)
		}
		time.Sleep(pauseQuarantine)
		res := c.mustPut(owner, putReq("k", "fresh", all))
		if res.Acked != 3 {
			t.Errorf("afterwards: %s", outcomes(res))
		}
	})
}

// A client that waits for a node which stood still is served as at any other time.
func TestWaitingClientIsServedAfterPause(t *testing.T) {
	for name, write := range map[string]Write{"put": plainReq("k", "late"), "delete": deleteReq("k")} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 3, nil)
				c.mustPut(c.IDs[1], plainReq("k", "old"))
				time.Sleep(time.Minute)
				c.mustPut(c.IDs[1], plainReq("k", "new"))
				c.standStill(c.IDs[0]) // since a minute ago
				c.mustPut(c.IDs[0], write)
				want := []string{"late"}
				if write.Deletes() {
					want = nil
				}
				c.wantValues(c.IDs[2], GetRequest{Key: "k", Consistency: all}, want...)
			})
		})
	}
}

// A put whose node stands still between its beginning and the commit is not
// taken either.
func TestPauseBeforeCommitRejectsPut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newSloppyCluster(t, 5)
		time.Sleep(time.Second)
		owner := c.owners("k")[0]
		n := c.nodes[owner]
		ref, pl, err := n.place("b", "k")
		if err != nil {
			t.Fatal(err)
		}
		c.standStill(owner)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := n.coordinate(ctx, ref, pl, putReq("k", "stale", one)); !errors.Is(err, rpc.ErrNotReady) {
			t.Errorf("as an owner: %v", err)
		}
		if _, err := n.putAsFallback(ctx, ref, pl, putReq("k", "stale", one), datatype.Plan{}); !errors.Is(err, rpc.ErrNotReady) {
			t.Errorf("as a fallback: %v", err)
		}
		synctest.Wait()
		for id, s := range c.stores {
			if o, err := s.Get(ref); err != nil || len(o.Siblings) != 0 || c.held(id) != 0 {
				t.Errorf("%s: %d siblings, %d hints for it, %v", id, len(o.Siblings), c.held(id), err)
			}
		}
	})
}

// A put that has begun is done, whatever becomes of its caller.
func TestPutOutlivesItsCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		ctx, leave := context.WithTimeout(t.Context(), time.Second)
		c.stores[c.IDs[0]].Before(store.CallWrite, func(object.Ref) error { leave(); return nil })
		if _, err := c.nodes[c.IDs[0]].Put(ctx, putReq("k", "v", all)); err != nil || ctx.Err() == nil {
			t.Errorf("error %v; of the caller %v", err, ctx.Err())
		}
		c.wantValues(c.IDs[2], GetRequest{Key: "k", Consistency: all}, "v")
	})
}

// Among many members, a dead one is noticed when its turn comes, and one with an open
// breaker does not wait for its turn.
func TestPingsInALargeCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const turns = 10
		c := newCluster(t, 3, nil)
		self, dead, back := c.nodes[c.IDs[0]], nodeID(100), c.IDs[1]
		c.setFault(dead, refused)
		self.replica.SetView(settledView(t, turns*checksPerTick+1))
		time.Sleep(turns*tickInterval + tickInterval/2)
		if _, ok := self.suspects.Load(dead); !ok {
			t.Error("the dead member was never checked")
		}
		_ = self.trackCall(t.Context(), back, opRead, func() error { return rpc.ErrUnreachable })
		time.Sleep(3 * tickInterval)
		if got := self.Peers()[0]; got.Node != back || got.Breaker != breaker.HalfOpen {
			t.Errorf("it was not pinged: %+v", got)
		}
	})
}
