package gossip

import (
	"context"
	"net"
	"slices"

	"starling/gossip/state"
	"starling/internal/sleep"
)

// Addresses holds the host:port addresses that a node advertises.
type Addresses struct{ RPC, Gossip, HTTP string }

// applyTo returns r with these addresses.
func (a Addresses) applyTo(r state.Member) state.Member {
	r.RPC = a.RPC
	r.Gossip = a.Gossip
	r.HTTP = a.HTTP
	return r
}

// Addresses returns the addresses that this node currently advertises.
func (g *Gossip) Addresses() Addresses { return *g.addresses.Load() }

// SetAddresses changes the addresses that this node advertises, after its machine's address has
// changed. The node's listeners must accept traffic for them. The new record is saved before it is
// published. If the data directory is not verified yet, the record is written once it is.
//
// If the addresses are unchanged, SetAddresses only checks that a host name in the gossip address
// still resolves to the IP address that memberlist announces, and otherwise announces the new one.
func (g *Gossip) SetAddresses(ctx context.Context, a Addresses) error {
	if a == g.Addresses() {
		if g.isAnnouncedIPStale(ctx) {
			sleep.Wake(g.moved)
		}
		return nil
	}

	g.commitMu.Lock()
	defer g.commitMu.Unlock()

	if err := g.checkRunning(); err != nil {
		return err
	}
	if err := a.applyTo(g.self).Validate(); err != nil {
		return err
	}

	cur := g.current.Load()
	if self, _ := cur.Member(g.self.ID); g.isCurrentStart(self) {
		if err := g.commit(cur.With(g.withNextVersion(a.applyTo(self))), true); err != nil {
			return err
		}
	}

	g.addresses.Store(&a)
	sleep.Wake(g.moved)
	return nil
}

// isAnnouncedIPStale reports whether the gossip address resolves, but not to the IP address that
// memberlist announces.
func (g *Gossip) isAnnouncedIPStale(ctx context.Context) bool {
	s := g.session.Load()
	if s == nil {
		return false
	}
	ips, _, err := g.opt.Lookup.resolve(ctx, g.Addresses().Gossip)
	return err == nil && !slices.ContainsFunc(ips, func(ip net.IP) bool { return ip.Equal(s.ip) })
}
