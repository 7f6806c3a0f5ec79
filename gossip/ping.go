package gossip

import (
	"context"
	"fmt"
	"time"

	"starling/ring"
)

// Ping sends one UDP probe to a live member and returns the round-trip time. It waits at most half
// a second. If a live member does not respond, UDP is probably blocked between the two nodes. The
// failure detector then falls back to indirect and TCP probes, which cost more and detect failures
// later.
//
// Ping returns [ErrUnknownMember] if the member is not alive, [ErrStopped] if Run is not active,
// and otherwise the probe's error.
func (g *Gossip) Ping(ctx context.Context, id ring.NodeID) (time.Duration, error) {
	p, ok := g.table.peer(id)
	if !ok {
		return 0, fmt.Errorf("%w: %v is not alive", ErrUnknownMember, id)
	}

	s := g.session.Load()
	if s == nil {
		return 0, fmt.Errorf("%w: cannot send a probe", ErrStopped)
	}

	if err := ctx.Err(); err != nil {
		return 0, err
	}

	// Take the address from the cluster map. memberlist's node list returns pointers to structs
	// that it modifies concurrently.
	r, ok := g.Map().Member(id)
	if !ok {
		return 0, fmt.Errorf("%w: %v", ErrUnknownMember, id)
	}

	// memberlist's own measurement starts only after the packet has been sent
	start := time.Now()
	if _, err := s.list.Ping(p.nodeName(), packetAddr(r.Gossip)); err != nil {
		return 0, fmt.Errorf("gossip: %s: %w", r.Gossip, err)
	}
	return time.Since(start), nil
}

// packetAddr is a host:port that implements net.Addr for UDP.
type packetAddr string

// Network implements net.Addr.
func (packetAddr) Network() string { return "udp" }

// String implements net.Addr.
func (a packetAddr) String() string { return string(a) }
