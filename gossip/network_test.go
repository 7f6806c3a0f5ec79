package gossip

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"starling/gossip/state"
	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/ring"
)

// network simulates packets and streams for memberlist, and the exchange of maps that RPC would
// carry. Every node is a host 10.0.0.n with gossip on port 4702 and RPC on 4701.
type network struct {
	mu     sync.Mutex
	rng    *rand.Rand
	loss   float64 // the fraction of packets that are lost
	hosts  map[string]*host
	side   map[string]int // Hosts on different sides cannot reach each other.
	rpc    map[string]*Gossip
	hold   map[string]func() // called before the host receives the reply to an exchange
	visits int               // the number of exchanges requested
	mute   bool              // drops all memberlist traffic
	nodes  []*node
	sent   atomic.Int64 // bytes, by all hosts
}

// newNetwork returns a network whose nodes are stopped when the test ends. The cleanup gives
// memberlist's goroutines some virtual time to exit.
func newNetwork(t *testing.T) *network {
	n := &network{
		rng:   rand.New(rand.NewPCG(1, 2)),
		hosts: map[string]*host{},
		side:  map[string]int{},
		rpc:   map[string]*Gossip{},
	}

	t.Cleanup(func() {
		for _, d := range n.nodes {
			if d.stop != nil {
				_ = d.leave()
			}
		}
		time.Sleep(10 * time.Second)
	})

	return n
}

var errUnreachable = errors.New("host unreachable")

func hostOf(addr string) string {
	h, _, _ := net.SplitHostPort(addr)
	return h
}

// split partitions the given hosts from the rest. Without arguments, it heals the network.
func (n *network) split(hosts ...string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.side = map[string]int{}
	for _, h := range hosts {
		n.side[h] = 1
	}
}

func (n *network) setLoss(p float64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.loss = p
}

func (n *network) setMute(on bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mute = on
}

func (n *network) serve(addr string, g *Gossip) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if g == nil {
		delete(n.rpc, addr)
		return
	}
	n.rpc[addr] = g
}

func (n *network) served() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.visits
}

// host is one node's memberlist transport.
type host struct {
	net     *network
	addr    string // ip:4702
	packets chan *Packet
	streams chan net.Conn
}

func (n *network) plug(addr string) *host {
	h := &host{net: n, addr: addr, packets: make(chan *Packet, 1024), streams: make(chan net.Conn, 64)}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.hosts[addr] = h
	return h
}

// unplug disconnects the host, as a power failure would.
func (h *host) unplug() {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	if h.net.hosts[h.addr] == h {
		delete(h.net.hosts, h.addr)
	}
}

// peer returns the host at addr, if h can reach it.
func (h *host) peer(addr string, lossy bool) (*host, error) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()

	p, ok := h.net.hosts[addr]
	switch {
	case !ok || h.net.hosts[h.addr] != h:
		return nil, errUnreachable
	case h.net.mute, h.net.side[hostOf(addr)] != h.net.side[hostOf(h.addr)], lossy && h.net.rng.Float64() < h.net.loss:
		return nil, os.ErrDeadlineExceeded
	}
	return p, nil
}

func (h *host) FinalAdvertiseAddr(ip string, port int) (net.IP, int, error) {
	return net.ParseIP(ip), port, nil
}

func (h *host) WriteTo(b []byte, addr string) (time.Time, error) {
	h.net.sent.Add(int64(len(b)))
	if p, err := h.peer(addr, true); err == nil {
		from, _ := net.ResolveUDPAddr("udp", h.addr)
		select {
		case p.packets <- &Packet{Buf: append([]byte(nil), b...), From: from, Timestamp: time.Now()}:
		default:
		}
	}

	return time.Now(), nil
}

func (h *host) PacketCh() <-chan *Packet  { return h.packets }
func (h *host) StreamCh() <-chan net.Conn { return h.streams }

func (h *host) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	p, err := h.peer(addr, false)
	if err != nil {
		if errors.Is(err, os.ErrDeadlineExceeded) {
			time.Sleep(timeout)
		}
		return nil, err
	}

	mine, theirs := net.Pipe()
	select {
	case p.streams <- countedConn{theirs, h.net}:
		return countedConn{mine, h.net}, nil
	default:
		return nil, errUnreachable
	}
}

type countedConn struct {
	net.Conn
	net *network
}

func (c countedConn) Write(b []byte) (int, error) {
	c.net.sent.Add(int64(len(b)))
	return c.Conn.Write(b)
}

func (h *host) Shutdown() error {
	h.unplug()
	for {
		select {
		case c := <-h.streams:
			_ = c.Close()
		default:
			return nil
		}
	}
}

// exchanger is a host's RPC client.
type exchanger struct {
	net  *network
	from string // host
}

func (x exchanger) Exchange(ctx context.Context, node ring.NodeID, addr string, mine state.Map) (state.Map, error) {
	return call(ctx, x, node, addr, exchangeMethod, mine, (*Gossip).Merge)
}

func (x exchanger) Offer(ctx context.Context, node ring.NodeID, addr string, o Offer) (Reply, error) {
	return call(ctx, x, node, addr, offerMethod, o, func(g *Gossip, o Offer) (Reply, error) {
		return g.serveOffer(ctx, o, mergeOf(g))
	})
}

func (x exchanger) Identify(ctx context.Context, addr string) (Identity, error) {
	return call(ctx, x, AnyNode, addr, identifyMethod, struct{}{}, func(g *Gossip, _ struct{}) (Identity, error) {
		return Identity{ID: g.self.ID}, nil
	})
}

func mergeOf(g *Gossip) MergeFunc {
	return func(_ context.Context, theirs state.Map) (state.Map, error) { return g.Merge(theirs) }
}

// carry encodes and decodes a message, and counts its size including the frame header.
func carry[T any](n *network, e rpc.Encoding[T], message T) (T, error) {
	b := e.Append(nil, message)
	n.sent.Add(int64(24 + len(b)))
	return e.Decode(b)
}

func call[Q, A any](
	ctx context.Context,
	x exchanger,
	node ring.NodeID,
	addr string,
	method *rpc.Method[Q, A],
	q Q,
	serve func(*Gossip, Q) (A, error),
) (none A, _ error) {
	if sleep.For(ctx, time.Millisecond) != nil {
		return none, context.Cause(ctx)
	}

	x.net.mu.Lock()
	g := x.net.rpc[addr]
	cut := x.net.side[hostOf(addr)] != x.net.side[x.from]
	x.net.visits++
	x.net.mu.Unlock()

	switch {
	case cut:
		<-ctx.Done()
		return none, context.Cause(ctx)
	case g == nil:
		return none, errUnreachable
	case node != AnyNode && node != g.self.ID && g.Map().Settings.Cluster == testSettings().Cluster:
		// Like the real transport, report a foreign cluster in preference to a wrong node.
		return none, rpc.ErrWrongNode
	}

	sent, err := carry(x.net, method.Request, q)
	if err != nil {
		return none, err
	}

	a, err := serve(g, sent)
	x.net.mu.Lock()
	hold := x.net.hold[x.from]
	x.net.mu.Unlock()

	if hold != nil {
		hold()
	}
	if err != nil {
		return none, err
	}
	return carry(x.net, method.Reply, a)
}
