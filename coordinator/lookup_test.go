package coordinator

import (
	"context"
	"fmt"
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

				o, _ := c.stores[owners[0]].Get(refOf("k"))
				if got := datatype.Read(datatype.Counter, o, 1).Live[0].Value; string(got) != want {
					t.Errorf("the count is %s after the retry, want %s", got, want)
				}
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
