package antientropy

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"starling/internal/clustertest"
	"starling/internal/rpc/rpctest"
	"starling/internal/sleep"
	"starling/ring"
	"starling/store/merkle"
	"starling/store/object"
)

// exLiveness is the cluster as one node sees it.
type exLiveness struct {
	*clustertest.Cluster
	n *exNode
}

func (e exLiveness) Refresh(_ context.Context, id ring.NodeID) error {
	e.n.c.change(func() { e.n.c.seen.refreshes++ })
	v := e.n.c.newest()
	e.n.setView(v)
	e.n.c.node(id).setView(v)
	return nil
}

// intercept counts and delays a request, and may lose the request or its reply.
func (c *exCluster) intercept(ctx context.Context, call rpctest.Call, next rpctest.Deliver) error {
	from := call.From
	to := call.To
	method := call.Method
	request := call.Request
	answer := call.Reply

	var loseRequest, loseAnswer error
	delay := time.Millisecond
	c.change(func() {
		c.flying[from][to]++
		c.seen.mostEach = max(c.seen.mostEach, c.flying[from][to])
		busy := 0
		for _, n := range c.flying[from] {
			busy += min(n, 1)
		}

		c.seen.mostAll = max(c.seen.mostAll, busy)
		c.seen.calls[method.Name]++
		c.seen.bytes += exBytes(request)
		if c.fault != nil {
			delay, loseRequest, loseAnswer = c.fault(from, to, method.Name)
		}
		if !c.Alive(to) || !c.Alive(from) {
			loseRequest = errLost
		}
	})
	defer c.change(func() { c.flying[from][to]-- })

	if err := sleep.For(ctx, delay); err != nil {
		return err
	}
	if loseRequest != nil {
		return loseRequest
	}
	if c.before != nil {
		c.before(from, to, method.Name)
	}

	exShips(c, from, to, request)
	if err := next(ctx, call); err != nil {
		return fmt.Errorf("from far: %w", err)
	}
	if c.forge != nil {
		c.forge(answer)
	}

	c.change(func() { c.seen.bytes += exBytes(answer) })
	if err := cmp.Or(loseAnswer, sleep.For(ctx, delay)); err != nil {
		return err
	}

	exShips(c, to, from, answer)
	return nil
}

// exShips records the objects in a message.
func exShips(c *exCluster, from, to ring.NodeID, message any) {
	var entries []object.Entry
	switch m := message.(type) {
	case *PushRequest:
		entries = m.Entries
	case *FetchPage:
		entries = m.Entries
	}

	c.change(func() {
		for _, e := range entries {
			c.seen.shipped = append(c.seen.shipped, exShipped{from, to, e.Ref})
		}
	})
}

// exBytes returns an upper estimate of a message's encoded size.
func exBytes(message any) int {
	const frame, claim, ref = 40, 16, 16
	bytes := frame
	refs := func(r object.Ref) { bytes += ref + len(r.Bucket) + len(r.Key) }
	switch m := message.(type) {
	case *CompareRequest:
		bytes += 16 + len(m.Roots)*(claim+20) + len(m.Sketches)*(8*merkle.SketchLeaves+2)
	case *[]Comparison:
		for _, a := range *m {
			bytes += 4
			if a.Inner != [merkle.Fanout]merkle.Digest{} {
				bytes += 4*merkle.Fanout + 8
			}
			bytes += exListBytes(a.Leaves)
		}
	case *KeysRequest:
		bytes += claim + 16 + 4*len(m.Leaves)
		refs(m.After.Ref)
	case *KeysPage:
		bytes += exListBytes(m.Leaves)
	case *FetchRequest:
		for _, r := range m.Refs {
			refs(r)
		}
	case *FetchPage:
		for _, e := range m.Entries {
			refs(e.Ref)
			bytes += e.Object.Size()
		}
	case *PushRequest:
		for _, e := range m.Entries {
			refs(e.Ref)
			bytes += e.Object.Size()
		}
	}

	return bytes
}

func exListBytes(leaves []LeafKeys) (bytes int) {
	for _, l := range leaves {
		bytes += 8
		for i := range l.Keys {
			bytes += 8 + digestBytes(&l.Keys[i])
		}
	}
	return bytes
}
