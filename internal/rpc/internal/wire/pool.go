package wire

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"starling/internal/backoff"
)

const (
	// The initial and maximum backoff after a failed dial. Both are short, so that a restarted node
	// is reconnected quickly. Dialling a closed port is cheap.
	minBackoff = 20 * time.Millisecond
	maxBackoff = 250 * time.Millisecond
	// If a dial fails after more than slowDial, calls do not wait for the next dial. Otherwise
	// every call to an address that drops packets would block until its deadline.
	slowDial = 250 * time.Millisecond
)

// Class selects one of the connections to a peer. Each class has its own connection, so traffic in
// one class cannot delay another.
type Class uint8

// The connection classes.
const (
	Interactive Class = iota
	Bulk
	// Secret connections use TLS regardless of the security level.
	Secret
)

// Pool holds at most one active connection for each address and class. Connections are opened on
// demand, and concurrent calls share one dial.
type Pool struct {
	opts   *Options
	ctx    context.Context // context for dials; cancelled by Close
	cancel context.CancelFunc
	wg     sync.WaitGroup // tracks dial and connection goroutines

	mu     sync.Mutex
	closed bool
	peers  map[peerKey]*peer
	conns  map[*Conn]struct{} // all open connections, including retired ones
}

type peerKey struct {
	addr  string
	class Class
}

type peer struct {
	conn     *Conn // connection for new calls, or nil
	dial     *dial // dial in progress, or nil
	failures int   // consecutive failed dials
	retryAt  time.Time
	// failedNode is the node that was last unreachable at this address, or zero if unspecified.
	failedNode [16]byte
	lastErr    error
	// failFast is set if calls do not wait for a dial, because the last dial failed slowly or the
	// peer stopped responding.
	failFast bool
}

// dial is one connection attempt. conn and err are set before done is closed.
type dial struct {
	node [16]byte // the node that the dial is expected to reach
	done chan struct{}
	conn *Conn
	err  error
}

// NewPool validates the options and returns an empty pool.
func NewPool(o Options) (*Pool, error) {
	opts, err := o.withDefaults()
	if err != nil {
		return nil, err
	}
	p := &Pool{opts: opts, peers: map[peerKey]*peer{}, conns: map[*Conn]struct{}{}}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	return p, nil
}

// Get returns the connection to addr, dialling if necessary. It waits for the dial until ctx is
// done. It fails immediately during the backoff after a failed dial, and while redialling an
// address whose last dial failed slowly or whose peer stopped responding. All errors wrap ErrDown.
//
// node is the node that the caller expects at addr, or zero for any node. The backoff is reset when
// node changes, so that a new node is not penalized for reusing the address of a dead one. Get does
// not verify the peer's identity; use [Conn.Peer] for that.
func (p *Pool) Get(ctx context.Context, addr string, node [16]byte, class Class) (*Conn, error) {
	return p.get(ctx, peerKey{addr, class}, node, false)
}

// Lookup returns the open connection to addr, or nil if there is no such connection. It never
// dials.
func (p *Pool) Lookup(addr string, class Class) *Conn {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pr := p.peers[peerKey{addr, class}]; pr != nil && !p.closed {
		return pr.conn
	}
	return nil
}

// Probe is like Get, but waits for the dial even if the previous dial was slow. It is used to check
// whether a peer has recovered.
func (p *Pool) Probe(ctx context.Context, addr string, node [16]byte, class Class) (*Conn, error) {
	return p.get(ctx, peerKey{addr, class}, node, true)
}

func (p *Pool) get(ctx context.Context, key peerKey, node [16]byte, alwaysWait bool) (*Conn, error) {
	conn, d, err := p.connOrDial(key, node, alwaysWait)
	if d == nil {
		return conn, err
	}

	select {
	case <-d.done:
		return d.conn, d.err
	case <-ctx.Done():
		return nil, fmt.Errorf("%w: still connecting to %s: %w", ErrDown, key.addr, ctx.Err())
	}
}

// connOrDial returns exactly one of an open connection, a dial to wait for, or an error.
func (p *Pool) connOrDial(key peerKey, node [16]byte, alwaysWait bool) (*Conn, *dial, error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.closed {
		return nil, nil, fmt.Errorf("%w: %w", ErrDown, ErrClosed)
	}

	pr := p.peers[key]
	if pr == nil {
		if !p.makeRoomForPeer() {
			return nil, nil, fmt.Errorf("%w: limit of %d peers reached", ErrDown, len(p.peers))
		}
		pr = &peer{}
		p.peers[key] = pr
	}

	if pr.conn != nil {
		return pr.conn, nil, nil
	}

	if pr.dial == nil {
		if pr.isDifferentNode(node) {
			pr.failures = 0
			pr.retryAt = time.Time{}
			pr.failFast = false
		}

		if time.Now().Before(pr.retryAt) {
			return nil, nil, pr.lastErr
		}

		pr.dial = &dial{node: node, done: make(chan struct{})}
		p.wg.Add(1)
		go p.dialAndRun(key, pr, pr.dial)
	}

	if pr.failFast && !alwaysWait {
		return nil, nil, pr.lastErr
	}
	return nil, pr.dial, nil
}

// makeRoomForPeer reports whether another peer can be added. If the table is full, it first evicts
// the peers that have no connection, dial or backoff.
func (p *Pool) makeRoomForPeer() bool {
	if len(p.peers) < p.opts.MaxConns {
		return true
	}

	now := time.Now()
	for key, pr := range p.peers {
		if pr.conn == nil && pr.dial == nil && now.After(pr.retryAt) {
			delete(p.peers, key)
		}
	}
	return len(p.peers) < p.opts.MaxConns
}

// dialAndRun dials a peer, publishes the result in d, and then runs the connection until it closes.
func (p *Pool) dialAndRun(key peerKey, pr *peer, d *dial) {
	defer p.wg.Done()
	start := time.Now()
	conn, err := p.connect(key, d.node)

	p.mu.Lock()
	switch {
	case err != nil:
	case p.closed:
		err = ErrClosed
	case conn.local.Cluster != p.opts.Cluster():
		// This node joined during the dial, so the preface that it sent is out of date.
		err = ErrNotJoined
	}

	pr.dial = nil
	if err == nil {
		p.adopt(key.addr, pr, conn)
		d.conn = conn
	} else {
		d.err = fmt.Errorf("%w: %s: %w", ErrDown, key.addr, err)
		pr.failedNode = d.node
		pr.recordFailure(d.err, time.Since(start))
	}
	p.mu.Unlock()

	close(d.done)
	if err != nil {
		p.opts.Metrics.dialFailures.Inc()
		if conn != nil {
			conn.nc.Close()
		}
		return
	}

	conn.run()
	p.mu.Lock()
	delete(p.conns, conn)
	p.mu.Unlock()
}

// adopt makes conn the peer's active connection. p.mu must be held.
func (p *Pool) adopt(addr string, pr *peer, conn *Conn) {
	pr.conn = conn
	pr.failures = 0
	pr.failFast = false
	pr.lastErr = nil
	p.conns[conn] = struct{}{}
	conn.onRetire = func(reason error) { p.drop(addr, pr, conn, reason) }
}

// isDifferentNode reports whether node is known to differ from the node that was last unreachable
// at the peer's address.
func (pr *peer) isDifferentNode(node [16]byte) bool {
	return node != [16]byte{} && pr.failedNode != [16]byte{} && node != pr.failedNode
}

// recordFailure starts the backoff after a failed dial. elapsed is the duration of the dial. The
// pool's mutex must be held.
func (pr *peer) recordFailure(err error, elapsed time.Duration) {
	pr.lastErr = err
	pr.failFast = elapsed > slowDial
	pr.failures++
	pr.retryAt = time.Now().Add(backoff.Exponential{First: minBackoff, Max: maxBackoff}.Delay(pr.failures))
}

// connect opens a connection and exchanges prefaces. node is the node that it expects to reach.
func (p *Pool) connect(key peerKey, node [16]byte) (*Conn, error) {
	ctx, cancel := context.WithTimeout(p.ctx, p.opts.DialTimeout)
	defer cancel()

	nc, err := p.opts.Dial(ctx, key.addr)
	if err != nil {
		return nil, err
	}

	c := &Conn{pending: map[uint64]*call{}}
	c.init(p.opts, nc, c.onFailure)
	if err := c.dial(ctx, node, key.class); err != nil {
		nc.Close()
		return nil, err
	}
	return c, nil
}

// drop stops using conn for new calls. If the peer stopped responding, a new dial will probably
// hang too, so calls are set to fail without waiting for it.
func (p *Pool) drop(addr string, pr *peer, conn *Conn, reason error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if pr.conn != conn {
		return
	}

	pr.conn = nil
	if errors.Is(reason, ErrDead) {
		pr.failedNode = conn.Peer().Node
		pr.failFast = true
		pr.lastErr = fmt.Errorf("%w: %s: %w", ErrDown, addr, reason)
	}
}

// Rejoin retires the connections that were opened before this node joined its current cluster.
func (p *Pool) Rejoin() {
	cluster := p.opts.Cluster()
	for _, c := range p.openConns() {
		if c.local.Cluster != cluster {
			c.retire(ErrNotJoined)
		}
	}
}

// Close closes all connections, cancels all dials and waits for their goroutines to exit. Pending
// calls fail as if the connection had been lost.
func (p *Pool) Close() {
	p.mu.Lock()
	p.closed = true
	p.mu.Unlock()

	p.cancel()
	for _, c := range p.openConns() {
		c.fail(ErrClosed)
	}
	p.wg.Wait()
}

// openConns returns all connections that have not been closed.
func (p *Pool) openConns() []*Conn {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Collect(maps.Keys(p.conns))
}
