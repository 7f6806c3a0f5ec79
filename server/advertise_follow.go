package server

import (
	"context"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"starling/gossip"
	"starling/gossip/state"
	"starling/internal/sleep"
	"starling/server/health/diagnosis"
)

// addressCheckInterval is the mean time between two comparisons of a node's addresses with its
// machine's.
const addressCheckInterval = 2 * time.Second

// followAddress keeps the advertised addresses in step with the machine's addresses, until ctx is
// done. It changes only the addresses that the node has chosen itself, and reports a configured
// address that the machine has lost.
func (n *Node) followAddress(ctx context.Context) error {
	f := &addressFollower{n: n, configured: n.configuredAddrs()}
	if !n.choosesAddress() && len(f.configured) == 0 {
		return nil // The node is on loopback.
	}
	for {
		f.checkConfigured(ctx)
		if err := f.advertise(ctx); err != nil && ctx.Err() == nil {
			n.log.Warn("failed to advertise this node's new address; will retry", "err", err)
		}
		// Without jitter, two nodes could keep moving to each other's network at the same instant.
		if sleep.For(ctx, addressCheckInterval/2+rand.N(addressCheckInterval)) != nil {
			return nil
		}
	}
}

// addressFollower holds the state of [Node.followAddress].
type addressFollower struct {
	n          *Node
	configured []configuredAddr
	// candidate is the address that the previous check found to be better than the current one.
	candidate netip.Addr
}

// configuredAddr is a setting with a host that is neither a wildcard nor on loopback.
type configuredAddr struct {
	setting, addr string
	// wasOwn is set once the host has been an address of this machine. A host that never was may
	// belong to a NAT gateway or a load balancer. isLost is set while the address is reported as lost.
	wasOwn, isLost bool
}

func (n *Node) configuredAddrs() []configuredAddr {
	cfg := &n.cfg
	return slices.DeleteFunc([]configuredAddr{
		{setting: "rpc", addr: cfg.RPC}, {setting: "gossip", addr: cfg.Gossip}, {setting: "http", addr: cfg.HTTP}, {setting: "redis", addr: cfg.Redis},
		{setting: "advertise_rpc", addr: cfg.AdvertiseRPC}, {setting: "advertise_gossip", addr: cfg.AdvertiseGossip}, {setting: "advertise_http", addr: cfg.AdvertiseHTTP},
	}, func(c configuredAddr) bool { return !cfg.IsSet(c.setting) || isWildcard(c.addr) || isLoopback(c.addr) })
}

// checkConfigured records the configured addresses that the machine has lost.
func (f *addressFollower) checkConfigured(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	// An address that was already gone when the node started looks like the address of a NAT gateway.
	// The difference is that the other members reach the node through a gateway.
	var unreachableHost string
	if f.n.observer.IsUnreachable() {
		unreachableHost, _, _ = net.SplitHostPort(f.n.gossip.Load().Addresses().RPC)
	}
	var lost []string
	for i := range f.configured {
		c := &f.configured[i]
		host, _, _ := net.SplitHostPort(c.addr)
		if ips := f.n.machine.resolve(ctx, host); len(ips) > 0 { // A failed lookup is no evidence either way.
			isOwn := slices.ContainsFunc(ips, f.n.machine.owns)
			c.wasOwn, c.isLost = c.wasOwn || isOwn, !isOwn && (c.wasOwn || host == unreachableHost)
		}
		if c.isLost {
			lost = append(lost, c.setting+"="+c.addr)
		}
	}
	f.n.lostAddresses.Store(new(strings.Join(lost, ", ")))
}

// advertise publishes the addresses that the node should have now.
func (f *addressFollower) advertise(ctx context.Context) error {
	n := f.n
	g := n.gossip.Load()
	old, ip := g.Addresses(), f.nextIP(ctx, g.Map())
	if ip == n.chosenIP {
		return g.SetAddresses(ctx, old) // A configured host name may lead to a new IP address.
	}
	self := n.withIP(ctx, state.Member{RPC: old.RPC, Gossip: old.Gossip, HTTP: old.HTTP}, ip)
	if err := g.SetAddresses(ctx, gossip.Addresses{RPC: self.RPC, Gossip: self.Gossip, HTTP: self.HTTP}); err != nil {
		return err
	}
	n.log.Info("advertising a new address", "previous", n.chosenIP, "rpc", self.RPC, "gossip", self.Gossip, "http", self.HTTP)
	n.chosenIP = ip
	return nil
}

// nextIP returns the IP address that the node should advertise. If the machine has lost the current
// address, nextIP chooses a new one immediately. If the current address still exists, nextIP switches
// only after two consecutive checks have preferred the same alternative.
func (f *addressFollower) nextIP(ctx context.Context, m state.Map) netip.Addr {
	n, current, previous := f.n, f.n.chosenIP, f.candidate
	f.candidate = netip.Addr{}
	if !n.choosesAddress() {
		return current
	}
	others := slices.DeleteFunc(slices.Clone(m.Members), func(r state.Member) bool { return r.ID == n.id || r.State == state.Removed })
	isLost, preferred := !n.machine.owns(current), netip.Addr{}
	switch {
	case isLost:
	case slices.ContainsFunc(others, func(r state.Member) bool { return !n.isReachable(r) }):
		// The member may be on another network, or merely down.
		preferred = current
	case len(others) == 0 || slices.ContainsFunc(others[:min(len(others), maxSampledMembers)], func(r state.Member) bool { return n.routesThrough(ctx, r, current) }):
		return current
	default:
		// The members are all on another network, as when this node has been reconnected to it.
	}
	routes := n.machine.routesTo(ctx, n.peerAddrs(m))
	if len(routes) == 0 && !isLost {
		return current
	}
	if f.candidate = n.chooseIP(ctx, routes, preferred); f.candidate.IsValid() && (isLost || f.candidate == previous) {
		return f.candidate
	}
	return current
}

// routesThrough reports whether connections to a member use the local address source.
func (n *Node) routesThrough(ctx context.Context, r state.Member, source netip.Addr) bool {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	host, _, _ := net.SplitHostPort(r.RPC)
	return slices.ContainsFunc(n.machine.resolve(ctx, host), func(ip netip.Addr) bool { return n.machine.Source(ip) == source })
}

// isReachable reports whether a member responded to this node's latest health request. A node
// that has not joined yet sends none.
func (n *Node) isReachable(r state.Member) bool {
	return n.checkJoined() == nil && n.observer.Link(r.ID).State == diagnosis.Reachable
}

// currentLostAddresses returns the value of [diagnosis.Sample.LostAddresses].
func (n *Node) currentLostAddresses() string {
	if lost := n.lostAddresses.Load(); lost != nil {
		return *lost
	}
	return ""
}
