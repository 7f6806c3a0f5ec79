package coordinator

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"starling/internal/rpc"
	"starling/internal/rpc/rpctest"
	"starling/internal/sleep"
	"starling/ring"
	"starling/store/datatype"
)

// interceptLookups delays every read that requests records, and then fails it unless err is nil.
func (c *cluster) interceptLookups(delay time.Duration, err error) {
	c.Net.Intercept(func(ctx context.Context, call rpctest.Call, next rpctest.Deliver) error {
		switch read, ok := call.Request.(*ReadRequest); {
		case !ok || len(read.Tags) == 0:
		case sleep.For(ctx, delay) != nil:
			return fmt.Errorf("%w: %w", rpc.ErrUnknown, ctx.Err())
		case err != nil:
			return err
		}
		return next(ctx, call)
	})
}

// keepBusy reads the key "k" from all owners for the given time, so that no owner is silent.
func (c *cluster) keepBusy(at ring.NodeID, duration time.Duration) {
	ctx, cancel := context.WithTimeout(c.t.Context(), duration)
	defer cancel()

	for sleep.For(ctx, 20*time.Millisecond) == nil {
		_, _ = c.get(at, GetRequest{Key: "k", Consistency: Consistency{Level: LevelAll}})
	}
}

// wantStoredCount checks the count of the key "k" in the store of one node.
func (c *cluster) wantStoredCount(at ring.NodeID, want string) {
	c.t.Helper()

	o, _ := c.stores[at].Get(refOf("k"))
	if got := datatype.Read(datatype.Counter, o, 1).Live[0].Value; string(got) != want {
		c.t.Errorf("the stored count is %s, want %s", got, want)
	}
}

// One owner has missed the ballot. The other owners respond to requests all the time, but are slow
// to return their records. The retry of a settled increment must not count again in the meantime.
func TestRetryNeedsTheRecordsOfBusyOwners(t *testing.T) {
	for name, tc := range map[string]struct {
		delay, cancelAfter time.Duration
		err                error
		succeeds           bool
	}{
		"the records arrive":        {delay: 1500 * time.Millisecond, cancelAfter: time.Hour, succeeds: true},
		"the time runs out":         {delay: time.Minute, cancelAfter: time.Hour},
		"the sender cancels":        {delay: 500 * time.Millisecond, cancelAfter: 100 * time.Millisecond},
		"the owners are overloaded": {err: rpc.ErrOverloaded, cancelAfter: time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 5, nil).withHints().inMode(counting)
				owners := c.owners("k")
				add := addReq("k", 1000)

				c.refuseOnly(owners[0])
				c.mustPut(owners[1], add)
				want := fmt.Sprint(1000 + c.addUntilForgotten(owners[1]))
				c.refuseOnly()
				c.exchangeAll("k")

				c.interceptLookups(tc.delay, tc.err)
				go c.keepBusy(owners[0], time.Hour)

				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
				defer cancel()
				defer time.AfterFunc(tc.cancelAfter, cancel).Stop()

				_, err := c.nodes[owners[0]].HandleForward(ctx, newForwardRequest(add, 0))
				if tc.succeeds != (err == nil) {
					t.Errorf("the retry returned the error %v", err)
				}

				c.wantStoredCount(owners[0], want)
			})
		})
	}
}

// The lookup's share of the write's time is half a second, and no record arrives.
func TestIncrementDoesWithoutRecordsDuringAFault(t *testing.T) {
	for name, tc := range map[string]struct {
		busyFor     time.Duration
		isOwnerDown bool
	}{
		"the owners are silent":             {},
		"the owners fall silent later":      {busyFor: 600 * time.Millisecond},
		"one owner is busy and one is down": {busyFor: time.Hour, isOwnerDown: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 5, nil).withHints().inMode(counting)
				owners := c.owners("k")
				if tc.isOwnerDown {
					c.refuseOnly(owners[2])
				}

				c.interceptLookups(time.Minute, nil)
				go c.keepBusy(owners[0], tc.busyFor)

				c.mustPut(owners[0], addReq("k", 1))
			})
		})
	}
}

// With one owner down, a retry at consistency "all" reads every reachable node instead of a quorum.
// If its sender cancels it before the last owner has responded, it must not count again.
func TestAbandonedRetryFailsWhileAnOwnerIsDown(t *testing.T) {
	for name, isFallbackSlow := range map[string]bool{"fallbacks are slow": true, "fallbacks respond": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 5, nil).withHints().inMode(counting)
				owners := c.owners("k")
				add := addReq("k", 1000)

				c.refuseOnly(owners[0])
				c.mustPut(owners[1], add)
				want := fmt.Sprint(1000 + c.addUntilForgotten(owners[1]))
				c.refuseOnly(owners[2])
				c.exchangeAll("k")
				c.untilUnusable(owners[0], owners[2])

				c.Net.Intercept(func(ctx context.Context, call rpctest.Call, next rpctest.Deliver) error {
					isSlow := isFallbackSlow || call.To == owners[1]
					if isSlow && sleep.For(ctx, 10*time.Millisecond) != nil {
						return fmt.Errorf("%w: %w", rpc.ErrUnknown, ctx.Err())
					}
					return next(ctx, call)
				})

				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
				defer cancel()
				defer time.AfterFunc(5*time.Millisecond, cancel).Stop()

				add.Consistency = Consistency{Level: LevelAll}
				if _, err := c.nodes[owners[0]].HandleForward(ctx, newForwardRequest(add, 0)); err == nil {
					t.Error("the abandoned retry succeeded")
				}
				c.wantStoredCount(owners[0], want)
			})
		})
	}
}

// Two owners are restarting, so they reject requests without counting as down. Fallbacks have no
// records, so their overload is no reason to fail the edit.
func TestOverloadedFallbackDoesNotFailALookup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 5, nil).withHints().inMode(counting)
		owners := c.owners("k")

		c.Net.Intercept(func(ctx context.Context, call rpctest.Call, next rpctest.Deliver) error {
			if slices.Contains(owners, call.To) {
				return rpc.ErrNotReady
			}
			if _, isRead := call.Request.(*ReadRequest); isRead {
				return rpc.ErrOverloaded
			}
			return next(ctx, call)
		})

		c.mustPut(owners[0], addReq("k", 1))
	})
}
