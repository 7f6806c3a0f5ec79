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
	"starling/internal/throttle"
	"starling/ring"
)

// Options configures a [Transport]. Node, Resolve and Logger are required. A zero value in any
// other field selects the default defined in package wire.
type Options struct {
	// Node is this node's ID. Cluster is its cluster ID, or zero if it has not joined a cluster.
	Node    ring.NodeID
	Cluster [16]byte
	// Resolve returns a member's RPC address.
	Resolve func(ring.NodeID) (addr string, ok bool)
	// ZoneOf returns a node's current zone, or "" if it has none or is not a known member. It must
	// not block. If it is nil, the bytes between zones are not counted.
	ZoneOf func(ring.NodeID) string
	// Ready reports whether this node may send ordinary requests to members. Until then it may only
	// ping them and exchange cluster maps and secrets. If Ready is nil, the node is always ready.
	Ready   func() bool
	Logger  *slog.Logger
	Metrics prometheus.Registerer // may be nil
	// OnMisdirected, if non-nil, is called when a node of another cluster dials this node's address
	// expecting one of its own members. It is called about once per second for as long as that node
	// keeps trying.
	OnMisdirected func(MisdirectedCall)
	// Congestion supplies the level that is sent with each request, and records the levels that
	// peers send. It may be nil.
	Congestion *throttle.Congestion
	// Dial opens a connection. The default uses TCP.
	Dial func(ctx context.Context, addr string) (net.Conn, error)

	// Certs secures connections with mutual TLS according to its security level. If it is nil,
	// connections are unencrypted. Otherwise Admit and OnAuthFailure must also be set.
	Certs *certs.Source
	// Admit returns an error if the verified certificate is not authorized to act as the given
	// node.
	Admit func(peer *certs.Peer, node [16]byte) error
	// OnAuthFailure is called for every caller that fails to authenticate. peer may be nil.
	OnAuthFailure func(from net.Addr, peer *certs.Peer, cause error)

	// These limits apply to each connection. QueueBytes limits the size of the send queue,
	// MaxPending limits the calls waiting for a reply, and MaxInFlight limits the running requests.
	QueueBytes, MaxPending, MaxInFlight int
	// MaxServerInFlight and MaxServerInFlightBytes limit the number and size of running requests
	// across all peers. They may be exceeded by a small share that is reserved for each connection.
	MaxServerInFlight, MaxServerInFlightBytes int
	// While calls are pending, a ping is sent if a connection receives nothing for
	// BusyPingInterval, and the connection is closed if it receives nothing for
	// BusyLivenessTimeout.
	BusyPingInterval, BusyLivenessTimeout time.Duration
}

// MisdirectedCall describes a connection from a node of another cluster that expected Member at
// this node's address.
type MisdirectedCall struct {
	Cluster        [16]byte
	Member, Caller ring.NodeID
	From           net.Addr
}

// Transport sends a node's requests to its peers and serves their requests. It is safe for
// concurrent use.
type Transport struct {
	opts           Options
	cluster        atomic.Pointer[[16]byte]
	handlers       atomic.Pointer[[256]*Handler]
	pool           *wire.Pool
	server         *wire.Server
	clientRequests *requestCounters
	serverRequests *requestCounters
	bytes          *byteCounters
	zoneBytes      *prometheus.CounterVec
}

// New creates a transport. It can call peers until Close is called. It does not accept requests
// until Serve is called.
func New(o Options) (*Transport, error) {
	if o.Resolve == nil || o.Logger == nil {
		return nil, errors.New("rpc: Resolve and Logger are required")
	}

	t := &Transport{opts: o}
	t.cluster.Store(&o.Cluster)
	t.SetHandlers()

	t.clientRequests, t.serverRequests = newRequestCounters(o.Metrics)
	t.bytes = newByteCounters(o.Metrics)
	t.zoneBytes = newZoneBytes(o.Metrics)

	var err error
	w := t.wireOptions(wire.NewMetrics(o.Metrics))
	if t.pool, err = wire.NewPool(w); err != nil {
		return nil, err
	}

	t.server, err = wire.NewServer(wire.ServerOptions{
		Options:     w,
		Handle:      t.serveCounted,
		EncodeError: appendError,
		Done: func(number uint8, err error) {
			t.serverRequests.count(declaredOrZero(number), serverResult(err))
		},
	})
	return t, err
}

func (t *Transport) wireOptions(metrics *wire.Metrics) wire.Options {
	o := &t.opts
	onMisdirected := func(p wire.Preface, from net.Addr) {
		if o.OnMisdirected != nil {
			o.OnMisdirected(MisdirectedCall{
				Cluster: p.Cluster,
				Member:  p.Callee,
				Caller:  p.Node,
				From:    from,
			})
		}
	}

	return wire.Options{
		Node:                   o.Node,
		Cluster:                func() [16]byte { return *t.cluster.Load() },
		AllowUnjoined:          allowUnjoined,
		OnMisdirected:          onMisdirected,
		OnSent:                 t.countZoneBytes,
		Metrics:                metrics,
		Logger:                 o.Logger,
		Dial:                   o.Dial,
		Congestion:             o.Congestion,
		Certs:                  o.Certs,
		Admit:                  o.Admit,
		OnAuthFailure:          o.OnAuthFailure,
		RequiresTLS:            requiresTLS,
		QueueBytes:             o.QueueBytes,
		MaxPending:             o.MaxPending,
		MaxInFlight:            o.MaxInFlight,
		MaxServerInFlight:      o.MaxServerInFlight,
		MaxServerInFlightBytes: o.MaxServerInFlightBytes,
		BusyPingInterval:       o.BusyPingInterval,
		BusyLivenessTimeout:    o.BusyLivenessTimeout,
	}
}

// Serve handles requests from peers on ln until ctx is done. It then waits a limited time for
// running requests to finish, and returns nil after all its goroutines have exited. Serve may be
// called only once.
func (t *Transport) Serve(ctx context.Context, ln net.Listener) error {
	return t.server.Serve(ctx, ln)
}

// Close fails all pending calls, closes all outgoing connections, and waits for their goroutines to
// exit.
func (t *Transport) Close() { t.pool.Close() }

// SetHandlers replaces the set of handlers. Requests for a method without a handler fail with
// [ErrNotReady]. Pings are always handled.
func (t *Transport) SetHandlers(handlers ...Handler) {
	var all [256]*Handler
	all[pong.Number] = &pong
	for _, h := range handlers {
		all[h.Number] = &h
	}
	t.handlers.Store(&all)
}

var pong = pingMethod.Handle(func(context.Context, struct{}) (struct{}, error) { return struct{}{}, nil })

// allowUnjoined reports whether a method may be called when one of the nodes has not joined a
// cluster.
func allowUnjoined(number uint8) bool {
	return declaredOrZero(number) != 0 && endpoints[number].Class == Greeting
}

func requiresTLS(number uint8) bool { return endpoints[declaredOrZero(number)].Class == Secret }

// Reverify rechecks the certificates of all open connections, because a certificate may be renewed,
// expire or be revoked after the handshake. It is cheap enough to call every second.
func (t *Transport) Reverify() {
	t.pool.Reverify()
	t.server.Reverify()
}

// serve dispatches one request from a peer to its handler.
func (t *Transport) serve(ctx context.Context, number uint8, payload []byte, reply *wire.Buffer) error {
	if declaredOrZero(number) == 0 {
		return fmt.Errorf("%w: number %d", ErrMethod, number)
	}

	h := t.handlers.Load()[number]
	if h == nil {
		return notReady(endpoints[number])
	}
	return h.serve(ctx, payload, reply)
}

// SetCluster records the cluster that this node has joined. Existing outgoing connections are
// replaced, because their prefaces carried the previous cluster ID.
func (t *Transport) SetCluster(id [16]byte) {
	t.cluster.Store(&id)
	t.pool.Rejoin()
}

// target is the destination of a call. If addr is empty, it is resolved from node. If node is
// non-zero, the call fails unless that node is listening at the address.
type target struct {
	addr string
	node ring.NodeID
}

// Call implements [Caller]. [Method.Call] is equivalent and allocates less.
func (t *Transport) Call(ctx context.Context, to ring.NodeID, e *Endpoint, request, reply any) error {
	return t.call(ctx, target{node: to}, e, func(dst []byte) []byte { return e.append(dst, request) },
		func(b []byte) error { return e.read(b, request, reply) })
}

// call performs one call and records its result in the metrics. appendRequest encodes the request,
// and read decodes the reply.
func (t *Transport) call(
	ctx context.Context, to target, e *Endpoint, appendRequest func([]byte) []byte, read func([]byte) error,
) error {
	to, err := t.resolve(to, e)
	if err == nil {
		err = t.roundTrip(ctx, to, e, appendRequest, read)
	}
	t.clientRequests.count(e.Number, clientResult(err))
	return err
}

// resolve fills in the target's address if it is empty. It returns ErrUnreachable if the address is
// unknown, or if this node is not ready to call e on members.
func (t *Transport) resolve(to target, e *Endpoint) (target, error) {
	if to.addr != "" {
		return to, nil
	}

	var ok bool
	to.addr, ok = t.opts.Resolve(to.node)
	switch {
	case !ok:
		return to, fmt.Errorf("%w: no address is known for node %s", ErrUnreachable, to.node)
	case e != pingMethod.Endpoint && e.Class != Secret && t.opts.Ready != nil && !t.opts.Ready():
		return to, fmt.Errorf("%w: this node has not exchanged cluster maps with another member yet",
			ErrUnreachable)
	}

	return to, nil
}

func (t *Transport) roundTrip(
	ctx context.Context, to target, e *Endpoint, appendRequest func([]byte) []byte, read func([]byte) error,
) error {
	conn, err := t.connect(ctx, to, e)
	if err != nil {
		return err
	}
	payload, err := conn.Call(ctx, e.Number, t.encode(e, appendRequest))
	return t.decode(ctx, to, e, payload, err, read)
}

func (t *Transport) encode(e *Endpoint, appendRequest func([]byte) []byte) *wire.Buffer {
	b := wire.NewBuffer(0)
	b.B = appendRequest(b.B)
	t.bytes.sent(e.Number, len(b.B)-wire.HeaderBytes)
	return b
}

// decode passes the payload of a successful call to read. If the call failed, it translates the
// error.
func (t *Transport) decode(
	ctx context.Context, to target, e *Endpoint, payload []byte, err error, read func([]byte) error,
) error {
	if err != nil {
		return translateError(ctx, to, err)
	}

	t.bytes.received(e.Number, len(payload))
	if err = read(payload); err != nil {
		return fmt.Errorf("%w: invalid reply from %s to %s request: %w", ErrUnknown, to.addr, e.Name, err)
	}
	return nil
}

// connect returns a connection to the target and verifies that the expected node is at the other
// end.
func (t *Transport) connect(ctx context.Context, to target, e *Endpoint) (*wire.Conn, error) {
	get := t.pool.Get
	if e == pingMethod.Endpoint {
		get = t.pool.Probe
	}

	conn, err := get(ctx, to.addr, to.node, e.Class.wire(t.opts.Certs.Level()))
	if err != nil {
		return nil, translateError(ctx, to, err)
	}

	actual := ring.NodeID(conn.Peer().Node)
	if to.node.IsZero() && actual == t.opts.Node && *t.cluster.Load() != [16]byte{} {
		// A join list often has this node's own address under another name. A member must not
		// mistake its own cluster map for a peer's, because that map would verify a stale data
		// directory.
		return nil, fmt.Errorf("%w: address %s belongs to this node", ErrWrongNode, to.addr)
	}
	if !to.node.IsZero() && actual != to.node {
		return nil, fmt.Errorf("%w: address %s now belongs to node %s, not to %s",
			ErrWrongNode, to.addr, actual, to.node)
	}

	return conn, nil
}

// translateError converts an error from package wire to the errors documented by this package.
func translateError(ctx context.Context, to target, err error) error {
	var remote *wire.RemoteError
	switch {
	case errors.As(err, &remote):
		e, decodeErr := errorMessage.Decode(remote.Payload)
		if decodeErr != nil {
			return fmt.Errorf("%w: invalid error response from %s: %w", ErrUnknown, to.addr, decodeErr)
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
		return translateDialError(ctx, err)
	default: // ctx was done before the request was sent
		return fmt.Errorf("rpc: %s: %w", to.addr, err)
	}
}

// translateDialError distinguishes an unreachable peer from a caller whose context ended during the
// dial. It avoids wrapping the dial's own timeout, which could be mistaken for the caller's
// deadline.
func translateDialError(ctx context.Context, err error) error {
	switch {
	case errors.Is(ctx.Err(), context.Canceled):
		return fmt.Errorf("rpc: %w: %v", ctx.Err(), err)
	case ctx.Err() == nil && (errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled)):
		return fmt.Errorf("%w: %v", ErrUnreachable, err)
	default:
		return fmt.Errorf("%w: %w", ErrUnreachable, err)
	}
}
