package coordinator

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"starling/gossip/rpc"
	"starling/ring"
	"starling/store/bucket/register"
	"starling/store/object"
)

// gatedVotes has a function decide the fate of each request for a vote.
type gatedVotes struct {
	netPeers
	gate func(to ring.NodeID, deliver func() error) error
}

func (g gatedVotes) Call(ctx context.Context, to ring.NodeID, m *rpc.Endpoint, request, reply any) error {
	deliver := func() error { return g.netPeers.Call(ctx, to, m, request, reply) }
	if m == voteMethod.Endpoint {
		return g.gate(to, deliver)
	}
	return deliver()
}

func (c *cluster) gateVotes(from ring.NodeID, gate func(to ring.NodeID, deliver func() error) error) {
	synctest.Wait()
	c.nodes[from].opts.Peers = gatedVotes{netPeers{c, from}, gate}
}

func TestAnOfferWaitsForTheProposersPromiseButNotForLong(t *testing.T) {
	withRegisters(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		synced := make(chan struct{})
		defer close(synced)
		c.stores[owners[0]].wait = func() error { <-synced; return nil }
		var put sync.WaitGroup
		put.Go(func() {
			if _, err := c.put(owners[0], putReq("k", "v", agreed)); err != nil {
				t.Errorf("one disk that hangs stops a majority: %v", err)
			}
		})
		synctest.Wait()
		for _, id := range owners[1:] {
			if o, _ := c.stores[id].Get(refOf("k")); !o.Absent() {
				t.Error("a replica relies on a promise that a crash would undo")
			}
		}
		put.Wait()
	})
}

// Two swaps of one version compete. If a read showed the offered one before it was on any disk,
// a power loss would let the other succeed too.
func TestAnOfferThatIsNotOnDiskIsNotBuiltOn(t *testing.T) {
	withRegisters(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		offerer, rival, taker := owners[0], owners[1], owners[2]
		c.credulous.Store(true)
		first := c.mustPut(rival, putReq("k", "first", agreed))
		swap := func(value string) PutRequest {
			req := putReq("k", value, agreed)
			req.If = register.Unchanged(register.Ballot(first.Dot.Seq))
			return req
		}
		end := make(chan struct{})
		c.gateVotes(rival, func(ring.NodeID, func() error) error { <-end; return rpc.ErrUnknown })
		c.gateVotes(offerer, func(to ring.NodeID, deliver func() error) error {
			if to == rival {
				return rpc.ErrUnreachable
			}
			return deliver()
		})
		c.stores[taker].wait = func() error { <-end; return nil }
		var swaps sync.WaitGroup
		defer swaps.Wait()
		defer close(end)
		swaps.Go(func() { _, _ = c.put(rival, swap("accepted")) })
		swaps.Go(func() {
			ctx, cancel := context.WithTimeout(t.Context(), time.Nanosecond)
			defer cancel()
			_, _ = c.nodes[offerer].Put(ctx, swap("offered"))
		})
		synctest.Wait()
		c.wantRegister(taker, "accepted")
	})
}

func TestAnOfferThatAllRefusedIsKnownToHaveFailed(t *testing.T) {
	withRegisters(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		c.credulous.Store(true)
		c.setFault(owners[0], refused)
		for i := range register.Remembered + 1 {
			c.mustPut(owners[1], putReq("k", fmt.Sprint(i), agreed))
		}
		synctest.Wait()
		c.setFault(owners[0], healthy)
		c.mustPut(owners[0], putReq("k", "from the owner that missed them", agreed))
	})
}

func TestARetryThatOffersUnderTheSameBallotGetsTheFirstAnswer(t *testing.T) {
	withRegisters(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		c.credulous.Store(true)
		c.mustPut(owners[1], putReq("k", "x", agreed))
		synctest.Wait()
		c.setFault(owners[0], refused)
		c.mustPut(owners[1], putReq("k", "y", agreed))
		synctest.Wait()
		req := putReq("k", "x", agreed)
		first := c.mustPut(owners[2], req)
		synctest.Wait()
		c.setFault(owners[0], healthy)
		c.setFault(owners[1], lostReply) // so the offer may have been taken
		req.Sibling.Run = object.RunAgain
		if again := c.mustPut(owners[0], req); again.Fence != first.Fence {
			t.Errorf("the fence was %v, and is %v for the retry", first.Fence, again.Fence)
		}
	})
}
