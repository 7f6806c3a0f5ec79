package rpc

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"starling/internal/certs"
	"starling/internal/rpc/internal/wire"
	"starling/ring"
)

// Options of a [Transport]. Node, Resolve and Logger are required; zero
// elsewhere is the default, of which package wire has the bounds.
type Options struct {
	// Node is this node's ID, Cluster its cluster's: zero until it has joined.
	Node    ring.NodeID
	Cluster [16]byte
	// Resolve gives a member's RPC address.
	Resolve func(ring.NodeID) (addr string, ok bool)
	// Ready says whether this node may ask members for anything. Before, it only
	// pings them and exchanges maps and secrets. nil: always.
	Ready   func() bool
	Logger  *slog.Logger
	Metrics prometheus.Registerer // nil: none
	// Mistaken hears of nodes that take this one for a member of another
	// cluster, every second or so for as long as they do; nil: nobody.
	Mistaken func(Mistake)
	// Dial opens a connection; nil: TCP.
	Dial func(ctx context.Context, addr string) (net.Conn, error)

	// Certs secures connections with mutual TLS as its level says; nil: all are plain.
	// Admit and Refused are required with it.
	Certs *certs.Source
	// Admit says why a node's verified certificate may not speak as the node with this ID.
	Admit func(peer *certs.Peer, node [16]byte) error
	// Refused hears of every caller that did not prove who it is. peer may be nil.
	Refused func(from net.Addr, peer *certs.Peer, why error)

	// QueueBytes bounds what waits to be written on one connection, MaxPending
	// the calls that wait on one, MaxInFlight the requests that run for one.
	QueueBytes, MaxPending, MaxInFlight int
	// MaxServerInFlight and MaxServerInFlightBytes bound what runs for all
	// peers together, but for a small part that each is sure of.
	MaxServerInFlight, MaxServerInFlightBytes int
	// PingEvery and DeadAfter are how long a silent connection waits before
	// it pings, and before it gives up; BusyPingEvery and BusyDeadAfter are
	// the same while calls wait on it.
	PingEvery, DeadAfter, BusyPingEvery, BusyDeadAfter time.Duration
	// DialTimeout bounds a dial with its preface, DrainTimeout the end of
	// Serve.
	DialTimeout, DrainTimeout time.Duration
}

// Mistake is a call for a member of another cluster that has come to this node:
// this node's address is that member's for the caller.
type Mistake struct {
	Cluster        [16]byte
	Member, Caller ring.NodeID
	From           net.Addr
}

// Transport is a node's end of the wire: it calls peers and serves their
// calls. Its methods may be called concurrently.
type Transport struct {
	opts     Options
	cluster  atomic.Pointer[[16]byte]
	handlers atomic.Pointer[[256]*Handler]
	pool     *wire.Pool
	server   *wire.Server
	called   *requestCounters
	served   *requestCounters
	bytes    *byteCounters
}

// New makes a transport. It serves nothing before Serve, and calls peers until
// Close.
func New(o Options) (*Transport, error) {
	if o.Resolve == nil || o.Logger == nil {
		return nil, errors.New("rpc: Resolve and Logger are required")
	}
	t := &Transport{opts: o}
	t.cluster.Store(&o.Cluster)
	t.SetHandlers()
	counted, err := wire.NewMetrics(o.Metrics)
	if err != nil {
		return nil, fmt.Errorf("rpc: metrics: %w", err)
	}
	if t.called, t.served, err = newRequestCounters(o.Metrics); err != nil {
		return nil, fmt.Errorf("rpc: metrics: %w", err)
	}
	if t.bytes, err = newByteCounters(o.Metrics); err != nil {
		return nil, fmt.Errorf("rpc: metrics: %w", err)
	}
	w := t.wireOptions(counted)
	if t.pool, err = wire.NewPool(w); err != nil {
		return nil, err
	}
	t.server, err = wire.NewServer(wire.ServerOptions{
		Options: w, Handle: t.serveCounted, EncodeError: appendError,
		Done: func(number uint8, err error) { t.served.count(known(number), serverResult(err)) },
	})
	return t, err
}

func (t *Transport) wireOptions(counted *wire.Metrics) wire.Options {
	o := &t.opts
	mistaken := func(p wire.Preface, from net.Addr) {
		if o.Mistaken != nil {
			o.Mistaken(Mistake{Cluster: p.Cluster, Member: p.Callee, Caller: p.Node, From: from})
		}
	}
	return wire.Options{
		Node: o.Node, Cluster: func() [16]byte { return *t.cluster.Load() }, Unjoined: unjoined, Mistaken: mistaken,
		Metrics: counted, Logger: o.Logger, Dial: o.Dial,
		Certs: o.Certs, Admit: o.Admit, Refused: o.Refused, Secret: secret,
		QueueBytes: o.QueueBytes, MaxPending: o.MaxPending, MaxInFlight: o.MaxInFlight,
		MaxServerInFlight: o.MaxServerInFlight, MaxServerInFlightBytes: o.MaxServerInFlightBytes,
		PingEvery: o.PingEvery, DeadAfter: o.DeadAfter,
		BusyPingEvery: o.BusyPingEvery, BusyDeadAfter: o.BusyDeadAfter,
		DialTimeout: o.DialTimeout, DrainTimeout: o.DrainTimeout,
	}
}

// Serve answers peers on ln until ctx ends, lets running requests finish for
// at most DrainTimeout, and returns nil when nothing of it is left. It may be
// called once.
func (t *Transport) Serve(ctx context.Context, ln net.Listener) error {
	return t.server.Serve(ctx, ln)
}

// Close ends all calls and connections to peers and waits for what belongs to
// them.
func (t *Transport) Close() { t.pool.Close() }

// SetHandlers says what the node can do for others from now on. What has no handler
// answers [ErrNotReady]; a ping needs none.
func (t *Transport) SetHandlers(handlers ...Handler) {
	var all [256]*Handler
	all[pong.Number] = &pong
	for _, h := range handlers {
		all[h.Number] = &h
	}
	t.handlers.Store(&all)
}

var pong = pingMethod.Handle(func(context.Context, struct{}) (struct{}, error) { return struct{}{}, nil })

// unjoined reports whether a method is for nodes without a common cluster too.
func unjoined(number uint8) bool { return known(number) != 0 && endpoints[number].Class == Greeting }

func secret(number uint8) bool { return endpoints[known(number)].Class == Secret }

// Review judges all open connections anew, for they outlive their handshakes: certificates
// are renewed, expire and are revoked. It is cheap enough to be called every second.
func (t *Transport) Review() {
	t.pool.Review()
	t.server.Review()
}

// serve runs one request of a peer.
func (t *Transport) serve(ctx context.Context, number uint8, payload []byte, reply *wire.Buffer) error {
	if known(number) == 0 {
		return fmt.Errorf("%w: number %d", ErrMethod, number)
	}
	h := t.handlers.Load()[number]
	if h == nil {
		return notReady(endpoints[number])
	}
	return h.serve(ctx, payload, reply)
}

// SetCluster says which cluster the node has joined. Connections that were
// opened before are replaced, since on those it said otherwise.
func (t *Transport) SetCluster(id [16]byte) {
	t.cluster.Store(&id)
	t.pool.Rejoin()
}

// target is where a call goes: an address, "" for that of the node as a member, and the
// node that must be there unless zero.
type target struct {
	addr string
	node ring.NodeID
}

// Call implements [Caller]. [Method.Call] does the same and allocates less.
func (t *Transport) Call(ctx context.Context, to ring.NodeID, e *Endpoint, request, reply any) error {
	return t.call(ctx, target{node: to}, e, func(dst []byte) []byte { return e.append(dst, request) },
		func(b []byte) error { return e.read(b, request, reply) })
}

// call has put append the request and read take the reply.
func (t *Transport) call(ctx context.Context, to target, e *Endpoint, put func([]byte) []byte, read func([]byte) error) error {
	to, err := t.locate(to, e)
	if err == nil {
		err = t.roundTrip(ctx, to, e, put, read)
	}
	t.called.count(e.Number, clientResult(err))
	return err
}

// locate gives a member its address, if this node may ask members for that.
func (t *Transport) locate(to target, e *Endpoint) (target, error) {
	if to.addr != "" {
		return to, nil
	}
	var ok bool
	switch to.addr, ok = t.opts.Resolve(to.node); {
	case !ok:
		return to, fmt.Errorf("%w: no address is known for node %s", ErrUnreachable, to.node)
	case e != pingMethod.Endpoint && e.Class != Secret && t.opts.Ready != nil && !t.opts.Ready():
		return to, fmt.Errorf("%w: this node has not exchanged maps with another member yet", ErrUnreachable)
	}
	return to, nil
}

func (t *Transport) roundTrip(ctx context.Context, to target, e *Endpoint, put func([]byte) []byte, read func([]byte) error) error {
	conn, err := t.connect(ctx, to, e)
	if err != nil {
		return err
	}
	payload, err := conn.Call(ctx, e.Number, t.encode(e, put))
	return t.decode(ctx, to, e, payload, err, read)
}

func (t *Transport) encode(e *Endpoint, put func([]byte) []byte) *wire.Buffer {
	b := wire.NewBuffer(0)
	b.B = put(b.B)
	t.bytes.sent(e.Number, len(b.B)-wire.HeaderBytes)
	return b
}

// decode has read take the reply, if the call has ended with one.
func (t *Transport) decode(ctx context.Context, to target, e *Endpoint, payload []byte, err error, read func([]byte) error) error {
	if err != nil {
		return outcome(ctx, to, err)
	}
	t.bytes.received(e.Number, len(payload))
	if err = read(payload); err != nil {
		return fmt.Errorf("%w: reply of %s to %s: %w", ErrUnknown, to.addr, e.Name, err)
	}
	return nil
}

// connect finds the connection, and makes sure of who is at its other end.
func (t *Transport) connect(ctx context.Context, to target, e *Endpoint) (*wire.Conn, error) {
	get := t.pool.Get
	if e == pingMethod.Endpoint {
		get = t.pool.Probe
	}
	conn, err := get(ctx, to.addr, to.node, e.Class.wire(t.opts.Certs.Level()))
	if err != nil {
		return nil, outcome(ctx, to, err)
	}
	if there := ring.NodeID(conn.Peer().Node); to.node != (ring.NodeID{}) && there != to.node {
		return nil, fmt.Errorf("%w: %s is the address of node %s now, not of %s",
			ErrWrongNode, to.addr, there, to.node)
	}
	return conn, nil
}

// outcome puts an error of package wire into the terms of the callers.
func outcome(ctx context.Context, to target, err error) error {
	var remote *wire.RemoteError
	switch {
	case errors.As(err, &remote):
		e, bad := errorMessage.Decode(remote.Payload)
		if bad != nil {
			return fmt.Errorf("%w: error of %s: %w", ErrUnknown, to.addr, bad)
		}
		return &e
	case errors.Is(err, wire.ErrLost):
		return fmt.Errorf("%w: %s: %w", ErrUnknown, to.addr, err)
	case errors.Is(err, wire.ErrOverloaded):
		return fmt.Errorf("%w: %s: %w", ErrOverloaded, to.addr, err)
	case errors.Is(err, wire.ErrTooLarge):
		return fmt.Errorf("%w: to %s: %w", ErrInvalid, to.addr, err)
	case errors.Is(err, wire.ErrWrongCluster):
		return fmt.Errorf("%w: %w", ErrUnreachable, err)
	case errors.Is(err, wire.ErrDown):
		return down(ctx, err)
	default: // ctx ended before the request was sent
		return fmt.Errorf("rpc: %s: %w", to.addr, err)
	}
}

// down is an unreachable peer, or a caller that gave up while it was dialled.
// The dial's own timeout must not pass for the caller's deadline.
func down(ctx context.Context, err error) error {
	switch {
	case errors.Is(ctx.Err(), context.Canceled):
		return fmt.Errorf("rpc: %w: %v", ctx.Err(), err)
	case ctx.Err() == nil && (errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled)):
		return fmt.Errorf("%w: %v", ErrUnreachable, err)
	default:
		return fmt.Errorf("%w: %w", ErrUnreachable, err)
	}
}
