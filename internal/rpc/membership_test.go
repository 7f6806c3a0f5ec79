package rpc

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"starling/internal/rpc/internal/wire"
	"starling/ring"
)

// A node that has not joined may only exchange maps. After it joins, all methods work without a
// restart.
func TestJoining(t *testing.T) {
	n := &fakeNode{
		read: func(context.Context, readRequest) (readReply, error) {
			return readReply{}, nil
		},
		greet: func(_ context.Context, m string) (string, error) { return m, nil },
	}

	for _, newcomer := range []string{"caller", "node"} {
		t.Run(newcomer, func(t *testing.T) {
			c := newCluster(t)
			oa, ob := c.options(nodeA), c.options(nodeB)
			if newcomer == "caller" {
				oa.Cluster = [16]byte{}
			} else {
				ob.Cluster = [16]byte{}
			}

			caller, node := c.transport(oa), c.transport(ob)
			node.SetHandlers(n.handlers()...)
			c.serve(node, listen(t, "127.0.0.1:0"))
			addr, _ := c.resolve(nodeB)

			_, err := readMethod.Call(short(t), caller, nodeB, readRequest{})
			wantErr(t, err, ErrNotReady)
			certain(t, err)
			_, err = greetMethod.CallAt(short(t), caller, addr, ring.NodeID{}, "")
			wantErr(t, err, nil)

			caller.SetCluster(testCluster)
			node.SetCluster(testCluster)
			_, err = readMethod.Call(short(t), caller, nodeB, readRequest{})
			wantErr(t, err, nil)
		})
	}
}

func TestOtherCluster(t *testing.T) {
	_, _, c := pair(t, nil)
	o := c.options(nodeA)
	o.Cluster = [16]byte{0xc2}
	stranger := c.transport(o)
	addr, _ := c.resolve(nodeB)

	_, err := greetMethod.CallAt(short(t), stranger, addr, ring.NodeID{}, "")
	wantErr(t, err, ErrWrongCluster, ErrUnreachable)
	certain(t, err)
	var wrong *wire.WrongClusterError
	if !errors.As(err, &wrong) || wrong.Local != o.Cluster || wrong.Remote != testCluster {
		t.Errorf("got %v", err)
	}
}

// A node at the address of another cluster's member reports every call that was meant for that
// member, whether or not the node has a cluster itself.
func TestMisdirectedCallIsReported(t *testing.T) {
	for _, own := range [][16]byte{{}, {0xc2}} {
		c := newCluster(t)
		heard := make(chan MisdirectedCall, 100)
		o := c.options(nodeB)
		o.Cluster = own
		o.OnMisdirected = func(m MisdirectedCall) { heard <- m }
		c.serve(c.transport(o), listen(t, "127.0.0.1:0"))

		addr, _ := c.resolve(nodeB)
		caller := c.transport(c.options(nodeA))
		gone := ring.NodeID{0xdd}
		c.locate(gone, addr)

		for ctx := short(t); len(heard) < 2; { // some pings fall into the pause after a failed dial
			if Ping(ctx, caller, gone) == nil {
				t.Fatal("the member that is gone answers")
			}
			if ctx.Err() != nil {
				t.Fatalf("got %d reports", len(heard))
			}
		}

		if m := <-heard; m.Cluster != testCluster || m.Member != gone || m.Caller != nodeA || m.From == nil {
			t.Errorf("unexpected report %+v", m)
		}
	}

	_, _, c := pair(t, nil) // Within one cluster, another member now has the address.
	o := c.options(nodeB)
	o.OnMisdirected = func(m MisdirectedCall) { t.Errorf("unexpected report %+v", m) }
	c.serve(c.transport(o), listen(t, "127.0.0.1:0"))
	addr, _ := c.resolve(nodeB)
	c.locate(ring.NodeID{0xdd}, addr)

	caller := c.transport(c.options(nodeA))
	wantErr(t, Ping(short(t), caller, ring.NodeID{0xdd}), ErrUnreachable)
	wantErr(t, Ping(short(t), caller, nodeB), nil)
}

// A call fails if another node has taken over the target's address.
func TestCallFailsIfAddressWasReused(t *testing.T) {
	n := &fakeNode{greet: func(_ context.Context, m string) (string, error) { return m, nil }}
	caller, _, c := pair(t, n)
	addr, _ := c.resolve(nodeB)
	gone := ring.NodeID{0xdd}
	c.locate(gone, addr)

	err := Ping(short(t), caller, gone)
	wantErr(t, err, ErrUnreachable)
	for _, id := range []ring.NodeID{gone, nodeB} {
		if !strings.Contains(err.Error(), id.String()) {
			t.Errorf("%q does not name %s", err, id)
		}
	}
	wantErr(t, Ping(short(t), caller, nodeB), nil)

	_, err = greetMethod.CallAt(short(t), caller, addr, ring.NodeID{}, "")
	wantErr(t, err, nil)
	wantErr(t, Ping(short(t), caller, ring.NodeID{0xee}), ErrUnreachable)
}

func TestRestartOnTheSameAddress(t *testing.T) {
	c := newCluster(t)
	first := c.transport(c.options(nodeB))
	ln := listen(t, "127.0.0.1:0")
	stop := c.serve(first, ln)
	caller := c.transport(c.options(nodeA))
	wantErr(t, Ping(short(t), caller, nodeB), nil)

	stop()
	start := time.Now()
	err := Ping(short(t), caller, nodeB)
	wantErr(t, err, ErrUnreachable)

	certain(t, err)
	if took := time.Since(start); took > 2*time.Second {
		t.Errorf("a refused connection took %v", took)
	}

	c.serve(c.transport(c.options(nodeB)), listen(t, ln.Addr().String()))
	ctx := short(t)
	for Ping(ctx, caller, nodeB) != nil {
		if ctx.Err() != nil {
			t.Fatal("no connection to the restarted node")
		}
	}
}
