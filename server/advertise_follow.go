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
)

// addressCheckInterval is the mean time between two comparisons of a node's addresses with its
// machine's.
const addressCheckInterval = 2 * time.Second

// followAddress keeps the advertised addresses in step with the machine's addresses, until ctx is
// done. It changes only the addresses that the node has chosen itself, and reports a configured
// address that the machine has lost.
func (a *advertiser) followAddress(ctx context.Context) error {
	a.configured = a.configuredAddrs()
	if !a.choosesAddress() && len(a.configured) == 0 {
		return nil // The node is on loopback.
	}

	for {
		a.checkConfigured(ctx)
		if err := a.advertise(ctx); err != nil && ctx.Err() == nil {
			a.log.Warn("failed to advertise this node's new address; will retry", "err", err)
		}
		// Without jitter, two nodes could keep moving to each other's network at the same instant.
		if sleep.For(ctx, addressCheckInterval/2+rand.N(addressCheckInterval)) != nil {
			return nil
		}
	}
}

// configuredAddr is a setting with a host that is neither a wildcard nor on loopback.
type configuredAddr struct {
	setting, addr string
	// wasOwn is set once the host has been an address of this machine. A host that never was may
	// belong to a NAT gateway or a load balancer. isLost is set while the address is reported as
	// lost.
	wasOwn, isLost bool
}

func (a *advertiser) configuredAddrs() []configuredAddr {
	cfg := a.cfg
	return slices.DeleteFunc([]configuredAddr{
		{setting: "rpc", addr: cfg.RPC}, {setting: "gossip", addr: cfg.Gossip},
		{setting: "http", addr: cfg.HTTP}, {setting: "redis", addr: cfg.Redis},
		{setting: "advertise_rpc", addr: cfg.AdvertiseRPC}, {
			setting: "advertise_gossip",
			addr:    cfg.AdvertiseGossip,
		},
		{setting: "advertise_http", addr: cfg.AdvertiseHTTP},
	}, func(c configuredAddr) bool { return !cfg.IsSet(c.setting) || isWildcard(c.addr) || isLoopback(c.addr) })
}

// checkConfigured records the configured addresses that the machine has lost.
func (a *advertiser) checkConfigured(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()

	// An address that was already gone when the node started looks like the address of a NAT
	// gateway. The difference is that the other members reach the node through a gateway.
	var unreachableHost string
	if a.peers.isSelfUnreachable() {
		unreachableHost, _, _ = net.SplitHostPort(a.peers.gossip().Addresses().RPC)
	}

	var lost []string
	for i := range a.configured {
		c := &a.configured[i]
		host, _, _ := net.SplitHostPort(c.addr)
		if ips := a.machine.resolve(ctx, host); len(ips) > 0 { // A failed lookup is no evidence either way.
			isOwn := slices.ContainsFunc(ips, a.machine.owns)
			c.isLost = !isOwn && (c.wasOwn || host == unreachableHost)
			c.wasOwn = c.wasOwn || isOwn
		}
		if c.isLost {
			lost = append(lost, c.setting+"="+c.addr)
		}
	}
	a.lostAddresses.Store(new(strings.Join(lost, ", ")))
}

// advertise publishes the addresses that the node should have now.
func (a *advertiser) advertise(ctx context.Context) error {
	g := a.peers.gossip()
	old := g.Addresses()
	ip := a.nextIP(ctx, g.Map())
	if ip == a.chosenIP {
		return g.SetAddresses(ctx, old) // A configured host name may lead to a new IP address.
	}

	self := a.withIP(ctx, state.Member{RPC: old.RPC, Gossip: old.Gossip, HTTP: old.HTTP}, ip)
	if err := g.SetAddresses(ctx, gossip.Addresses{RPC: self.RPC, Gossip: self.Gossip, HTTP: self.HTTP}); err != nil {
		return err
	}

	a.log.Info("advertising a new address",
		"previous", a.chosenIP, "rpc", self.RPC, "gossip", self.Gossip, "http", self.HTTP)
	a.chosenIP = ip
	return nil
}

// nextIP returns the IP address that the node should advertise. If the machine has lost the current
// address, nextIP chooses a new one immediately. If the current address still exists, nextIP
// switches only after two consecutive checks have preferred the same alternative.
func (a *advertiser) nextIP(ctx context.Context, m state.Map) netip.Addr {
	current, previous := a.chosenIP, a.candidate
	a.candidate = netip.Addr{}
	if !a.choosesAddress() {
		return current
	}

	others := slices.DeleteFunc(slices.Clone(m.Members), func(r state.Member) bool {
		return r.ID == a.peers.self || r.State == state.Removed
	})

	isLost := !a.machine.owns(current)
	preferred := netip.Addr{}
	switch {
	case isLost:
	case slices.ContainsFunc(others, func(r state.Member) bool { return !a.peers.isReachable(r) }):
		// The member may be on another network, or merely down.
		preferred = current
	case len(others) == 0 ||
		slices.ContainsFunc(others[:min(len(others), maxSampledMembers)], func(r state.Member) bool {
			return a.routesThrough(ctx, r, current)
		}):
		return current
	default:
		// The members are all on another network, as when this node has been reconnected to it.
	}

	routes := a.machine.routesTo(ctx, a.peerAddrs(m))
	if len(routes) == 0 && !isLost {
		return current
	}

	a.candidate = a.chooseIP(ctx, routes, preferred)
	if a.candidate.IsValid() && (isLost || a.candidate == previous) {
		return a.candidate
	}
	return current
}

// routesThrough reports whether connections to a member use the local address source.
func (a *advertiser) routesThrough(ctx context.Context, r state.Member, source netip.Addr) bool {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	host, _, _ := net.SplitHostPort(r.RPC)
	return slices.ContainsFunc(a.machine.resolve(ctx, host), func(ip netip.Addr) bool {
		return a.machine.Source(ip) == source
	})
}

// currentLostAddresses returns the value of [diagnosis.Sample.LostAddresses].
func (a *advertiser) currentLostAddresses() string {
	if lost := a.lostAddresses.Load(); lost != nil {
		return *lost
	}
	return ""
}
