package sim

import (
	"context"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"starling/gossip"
)

// maxDelay is the longest that bytes take from one host to another; the shortest
// is a quarter of it.
const maxDelay = 2 * time.Millisecond

// network connects hosts. What is sent over a cut link arrives once it is healed,
// as TCP sends it again; memberlist's packets are lost.
type network struct {
	mu    sync.Mutex
	rng   *rand.Rand
	ports map[string]*port // by host:port
	cuts  map[link]bool
	// changed is closed, and another made, when a link or a host changes.
	changed chan struct{}
	// sent counts the bytes that all hosts have sent, and writes the packets and writes they took.
	sent, writes atomic.Int64
}

// link is the way from one address to another; the way back is another link.
type link struct{ from, to string }

func newNetwork(seed uint64) *network {
	return &network{rng: rand.New(rand.NewPCG(seed, 1)), ports: map[string]*port{}, cuts: map[link]bool{}, changed: make(chan struct{})}
}

// host is one life of a machine: it ends with a crash.
type host struct {
	net  *network
	ip   string
	dead bool // guarded by net.mu
}

func (n *network) host(ip string) *host { return &host{net: n, ip: ip} }

// change changes links or hosts, and wakes all who wait for that.
func (n *network) change(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
	close(n.changed)
	n.changed = make(chan struct{})
}

func (n *network) cut(links ...link) {
	n.change(func() {
		for _, l := range links {
			n.cuts[l] = true
		}
	})
}

// heal makes every link whole.
func (n *network) heal() { n.change(func() { clear(n.cuts) }) }

// crash ends a host: its ports refuse, and its connections are reset.
func (h *host) crash() {
	h.net.change(func() {
		h.dead = true
		for addr, p := range h.net.ports {
			if p.host == h {
				delete(h.net.ports, addr)
			}
		}
	})
}

// delay is how long the next bytes take. The caller holds mu.
func (n *network) delay() time.Duration {
	return maxDelay/4 + time.Duration(n.rng.Int64N(int64(maxDelay*3/4)))
}

func (n *network) count(b []byte) {
	n.sent.Add(int64(len(b)))
	n.writes.Add(1)
}

// port is what a host listens on: for connections, and for packets where it is
// memberlist's.
type port struct {
	host    *host
	addr    string
	conns   chan net.Conn
	packets chan *gossip.Packet
	closed  chan struct{}
	once    sync.Once
}

// What waits at a port before it is taken from there.
const (
	waitingConns   = 1024
	waitingPackets = 1024
)

func (h *host) open(addr string) (*port, error) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	if h.net.ports[addr] != nil {
		return nil, &net.OpError{Op: "listen", Net: "tcp", Addr: address(addr), Err: syscall.EADDRINUSE}
	}
	p := &port{host: h, addr: addr, conns: make(chan net.Conn, waitingConns), packets: make(chan *gossip.Packet, waitingPackets), closed: make(chan struct{})}
	h.net.ports[addr] = p
	return p, nil
}

func (h *host) listen(addr string) (net.Listener, error) { return h.open(addr) }

// Accept implements [net.Listener].
func (p *port) Accept() (net.Conn, error) {
	select {
	case <-p.closed:
		return nil, net.ErrClosed
	default:
	}
	select {
	case c := <-p.conns:
		return c, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

// Close implements [net.Listener]. Connections that nobody accepted are closed.
func (p *port) Close() error {
	err := net.ErrClosed
	p.once.Do(func() {
		err = nil
		close(p.closed)
		p.host.net.mu.Lock()
		defer p.host.net.mu.Unlock()
		if p.host.net.ports[p.addr] == p {
			delete(p.host.net.ports, p.addr)
		}
		for len(p.conns) > 0 { // nobody adds to them without mu
			_ = (<-p.conns).Close()
		}
	})
	return err
}

// Addr implements [net.Listener].
func (p *port) Addr() net.Addr { return address(p.addr) }

// address is a host:port.
type address string

// Network implements [net.Addr].
func (address) Network() string { return "tcp" }

// String implements [net.Addr].
func (a address) String() string { return string(a) }

// dial connects after a round trip; while a link is cut it waits.
func (h *host) dial(ctx context.Context, addr string) (net.Conn, error) {
	ip, _, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, err
	}
	n := h.net
	for {
		n.mu.Lock()
		cut, changed, roundTrip := n.cuts[link{h.ip, ip}] || n.cuts[link{ip, h.ip}], n.changed, n.delay()+n.delay()
		n.mu.Unlock()
		var arrived <-chan time.Time
		if !cut {
			arrived = time.After(roundTrip)
		}
		select {
		case <-arrived:
			return h.connect(addr)
		case <-changed:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

func (h *host) connect(addr string) (net.Conn, error) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	p := h.net.ports[addr]
	if p != nil && !h.dead {
		mine, theirs := connect(h, p)
		select {
		case p.conns <- theirs:
			return mine, nil
		default:
		}
	}
	return nil, &net.OpError{Op: "dial", Net: "tcp", Addr: address(addr), Err: syscall.ECONNREFUSED}
}

// gossiper is a port as memberlist's transport.
type gossiper struct{ *port }

func (h *host) gossip(addr string) (gossip.Transport, error) {
	p, err := h.open(addr)
	return gossiper{p}, err
}

// FinalAdvertiseAddr implements [gossip.Transport].
func (g gossiper) FinalAdvertiseAddr(ip string, port int) (net.IP, int, error) {
	return net.ParseIP(ip), port, nil
}

// WriteTo implements [gossip.Transport].
func (g gossiper) WriteTo(b []byte, addr string) (time.Time, error) {
	now := time.Now()
	ip, _, err := net.SplitHostPort(addr)
	if err != nil {
		return now, err
	}
	from, err := net.ResolveUDPAddr("udp", g.addr)
	if err != nil {
		return now, err
	}
	n := g.host.net
	n.mu.Lock()
	defer n.mu.Unlock()
	if g.host.dead || n.cuts[link{g.host.ip, ip}] {
		return now, nil
	}
	n.count(b)
	b = append([]byte(nil), b...)
	time.AfterFunc(n.delay(), func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		if to := n.ports[addr]; to != nil {
			select {
			case to.packets <- &gossip.Packet{Buf: b, From: from, Timestamp: time.Now()}:
			default: // lost, as packets are
			}
		}
	})
	return now, nil
}

// PacketCh implements [gossip.Transport].
func (g gossiper) PacketCh() <-chan *gossip.Packet { return g.packets }

// StreamCh implements [gossip.Transport].
func (g gossiper) StreamCh() <-chan net.Conn { return g.conns }

// DialTimeout implements [gossip.Transport].
func (g gossiper) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeoutCause(context.Background(), timeout, os.ErrDeadlineExceeded)
	defer cancel()
	return g.host.dial(ctx, addr)
}

// Shutdown implements [gossip.Transport].
func (g gossiper) Shutdown() error { return g.Close() }
