package rpctest

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/ring"
)

// Fault determines how a [Network] handles the requests sent to one node.
type Fault int

const (
	// Healthy delivers requests and replies.
	Healthy Fault = iota
	// Down fails requests at once with [rpc.ErrUnreachable].
	Down
	// Hung never delivers requests. A call fails with [rpc.ErrUnknown] when its context ends.
	Hung
	// LostReply delivers requests, and then fails the call with [rpc.ErrUnknown].
	LostReply
	// Held delivers requests only after [Network.Release] is called. Until then it behaves like
	// Hung.
	Held
)

// Call is one request. Request and Reply point to the messages of Method.
type Call struct {
	From, To       ring.NodeID
	Method         *rpc.Endpoint
	Request, Reply any
}

// Deliver passes a call to the next stage of the network and fills in its reply.
type Deliver func(context.Context, Call) error

// An Interceptor sees a call before delays and faults apply to it. It may observe, delay or fail
// the call, and forge the reply once next has returned.
type Interceptor func(ctx context.Context, c Call, next Deliver) error

// Network connects nodes in memory. Messages are not encoded, and a handler runs in the goroutine
// of its caller. Its methods are safe for concurrent use.
type Network struct {
	released chan struct{}

	mu       sync.Mutex
	handlers map[ring.NodeID][]rpc.Handler
	faults   map[ring.NodeID]Fault
	delay    time.Duration
	entry    Deliver // the interceptors, and then deliver
}

// NewNetwork returns a network without faults or delay.
func NewNetwork() *Network {
	n := &Network{
		released: make(chan struct{}),
		handlers: map[ring.NodeID][]rpc.Handler{},
		faults:   map[ring.NodeID]Fault{},
	}
	n.entry = n.deliver
	return n
}

// Serve adds handlers to a node. They take precedence over earlier handlers of the same methods.
func (n *Network) Serve(id ring.NodeID, handlers ...rpc.Handler) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.handlers[id] = slices.Concat(handlers, n.handlers[id])
}

// SetFault sets the fault of the given nodes for calls that begin from now on.
func (n *Network) SetFault(f Fault, ids ...ring.NodeID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, id := range ids {
		n.faults[id] = f
	}
}

// Fault returns the fault of a node.
func (n *Network) Fault(id ring.NodeID) Fault {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.faults[id]
}

// Release delivers all present and future requests to nodes that are [Held]. It may be called once.
func (n *Network) Release() { close(n.released) }

// SetDelay sets how long a request takes to arrive.
func (n *Network) SetDelay(d time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.delay = d
}

// Intercept adds an interceptor. The one that was added last sees a call first.
func (n *Network) Intercept(intercept Interceptor) {
	n.mu.Lock()
	defer n.mu.Unlock()
	next := n.entry
	n.entry = func(ctx context.Context, c Call) error { return intercept(ctx, c, next) }
}

// Caller returns an [rpc.Caller] that sends requests on behalf of the node from.
func (n *Network) Caller(from ring.NodeID) rpc.Caller { return caller{n, from} }

type caller struct {
	network *Network
	from    ring.NodeID
}

func (c caller) Call(ctx context.Context, to ring.NodeID, method *rpc.Endpoint, request, reply any) error {
	c.network.mu.Lock()
	entry := c.network.entry
	c.network.mu.Unlock()
	return entry(ctx, Call{From: c.from, To: to, Method: method, Request: request, Reply: reply})
}

func (n *Network) deliver(ctx context.Context, c Call) error {
	n.mu.Lock()
	fault := n.faults[c.To]
	delay := n.delay
	handlers := n.handlers[c.To]
	n.mu.Unlock()

	switch fault {
	case Down:
		return rpc.ErrUnreachable
	case Hung:
		<-ctx.Done()
		return timedOut(ctx)
	case Held:
		select {
		case <-n.released:
		case <-ctx.Done():
			return timedOut(ctx)
		}
	}

	if delay > 0 && sleep.For(ctx, delay) != nil {
		return timedOut(ctx)
	}

	err := rpc.Dispatch(ctx, handlers, c.Method, c.Request, c.Reply)
	if fault == LostReply {
		return rpc.ErrUnknown
	}
	return err
}

func timedOut(ctx context.Context) error { return fmt.Errorf("%w: %w", rpc.ErrUnknown, ctx.Err()) }
