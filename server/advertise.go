package server

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"starling/config"
	"starling/gossip"
	"starling/gossip/state"
	"starling/internal/certs"
	"starling/ring"
)

const (
	// lookupTimeout bounds the DNS lookups that determine whether peers are on this machine.
	lookupTimeout = 2 * time.Second
	// identifyTimeout bounds the requests that determine on which networks peers respond.
	identifyTimeout = time.Second
	// maxSampledMembers is the number of members whose routes decide the advertised address.
	maxSampledMembers = 16
)

// advertisedAddr is one of the addresses in a node's record.
type advertisedAddr struct {
	setting string // rpc, gossip or http
	addr    *string
	// automatic is true if the node chooses the host, because it listens on all interfaces and has
	// no advertise setting.
	automatic bool
}

func (n *Node) advertisedAddrs(self *state.Member) []advertisedAddr {
	describe := func(setting, listen string, addr *string) advertisedAddr {
		return advertisedAddr{setting, addr, isWildcard(listen) && !n.cfg.IsSet("advertise_"+setting)}
	}
	return []advertisedAddr{describe("rpc", n.cfg.RPC, &self.RPC), describe("gossip", n.cfg.Gossip, &self.Gossip), describe("http", n.cfg.HTTP, &self.HTTP)}
}

// peerAddrs returns the RPC addresses of some other members of m, followed by the join list.
func (n *Node) peerAddrs(m state.Map) (addrs []string) {
	for _, r := range m.Members {
		if r.ID != n.id && r.State != state.Removed && len(addrs) < maxSampledMembers {
			addrs = append(addrs, r.RPC)
		}
	}
	return append(addrs, n.cfg.Join...)
}

// resolveAdvertised returns self with addresses that the given peers can reach. If a peer is on
// another machine, a loopback RPC or gossip address is an error, because the node would be an
// unreachable member.
func (n *Node) resolveAdvertised(ctx context.Context, self state.Member, peers []string) (state.Member, error) {
	routes := n.machine.routesTo(ctx, peers)
	if n.choosesAddress() {
		n.chosenIP = n.chooseIP(ctx, routes, netip.Addr{})
		self = n.withIP(ctx, self, n.chosenIP)
	}
	for _, a := range n.advertisedAddrs(&self) {
		switch {
		case len(routes) == 0 || !isLoopback(*a.addr):
		case a.setting == "http":
			n.log.Warn("advertising a loopback HTTP address that clients on other machines cannot reach; set http or advertise_http, unless every client runs next to a node",
				"http", *a.addr)
		default:
			_, port, _ := net.SplitHostPort(*a.addr)
			example := cmp.Or(routes[0].source, netip.IPv4Unspecified())
			return self, fmt.Errorf("%s is on another machine and cannot reach this node at %s: start it with --%s %s, or another address that the other nodes can reach (likewise for --rpc, --gossip and --http)",
				routes[0].peer, *a.addr, a.setting, net.JoinHostPort(example.String(), port))
		}
	}
	return self, nil
}

// choosesAddress reports whether the node chooses any of its advertised addresses.
func (n *Node) choosesAddress() bool {
	return slices.ContainsFunc(n.advertisedAddrs(new(state.Member)), func(a advertisedAddr) bool { return a.automatic })
}

// chooseIP returns the local address from which the most peers respond. A tie goes to preferred,
// which may be zero, and then to the earlier route. Without any route, the result is preferred or
// the machine's first address, and zero if the machine has none.
func (n *Node) chooseIP(ctx context.Context, routes []route, preferred netip.Addr) netip.Addr {
	var sources []netip.Addr
	for _, r := range slices.Concat([]route{{source: preferred}}, routes) {
		if r.source.IsValid() && !slices.Contains(sources, r.source) {
			sources = append(sources, r.source)
		}
	}
	switch len(sources) {
	case 0:
		all, _ := n.machine.Addresses() // After an error there is no address to choose.
		first, _ := config.FirstAddress(all)
		return first
	case 1:
		return sources[0]
	}
	peers := n.countPeers(ctx, routes)
	return slices.MaxFunc(sources, func(a, b netip.Addr) int { return peers[a] - peers[b] })
}

// countPeers returns the number of distinct other nodes that respond from each local address.
func (n *Node) countPeers(ctx context.Context, routes []route) map[netip.Addr]int {
	ctx, cancel := context.WithTimeout(ctx, identifyTimeout)
	defer cancel()
	type response struct {
		source netip.Addr
		id     ring.NodeID
	}
	responses := make([]response, len(routes))
	var calls sync.WaitGroup
	members := n.knownMap().Members
	for i, r := range routes {
		// Do not query a member that is known to respond. A transfer may be saturating that connection.
		if k := slices.IndexFunc(members, func(m state.Member) bool { return m.RPC == r.peer && m.ID != n.id && m.State != state.Removed }); k >= 0 && n.isReachable(members[k]) {
			responses[i] = response{r.source, members[k].ID}
			continue
		}
		calls.Go(func() {
			if peer, err := n.maps.Identify(ctx, r.peer); err == nil && peer.ID != n.id {
				responses[i] = response{r.source, peer.ID}
			}
		})
	}
	calls.Wait()
	counts := map[netip.Addr]int{}
	for i, r := range responses {
		if r.source.IsValid() && slices.Index(responses, r) == i {
			counts[r.source]++
		}
	}
	return counts
}

// withIP returns self with ip as the host of the addresses that the node chooses. It changes
// nothing if ip is zero.
func (n *Node) withIP(ctx context.Context, self state.Member, ip netip.Addr) state.Member {
	for _, a := range n.advertisedAddrs(&self) {
		if !a.automatic || !ip.IsValid() {
			continue
		}
		old, port, _ := net.SplitHostPort(*a.addr)
		host := ip.String()
		if a.setting == "http" && n.certs != nil && !n.certs.Covers(host) {
			// Clients verify the host that they connect to, so prefer one from the certificate.
			if oldIP, notIP := netip.ParseAddr(old); n.certs.Covers(old) && (notIP != nil || n.machine.owns(oldIP)) {
				continue
			}
			host = cmp.Or(n.findCertifiedHost(ctx), host)
		}
		*a.addr = net.JoinHostPort(host, port)
	}
	return self
}

// identity describes this node to peers that query one of its addresses.
func (n *Node) identity() gossip.Identity {
	identity := gossip.Identity{ID: n.id}
	// A node that listens on one address claims no other, because another node may listen there.
	if isWildcard(n.cfg.RPC) {
		ips, _ := n.machine.ips() // After an error the node claims no address.
		for _, ip := range ips[:min(len(ips), gossip.MaxIdentityIPs)] {
			identity.IPs = append(identity.IPs, ip.String())
		}
	}
	return identity
}

// certifiedHosts returns the hosts in the node's certificates, starting with its own certificate.
func (n *Node) certifiedHosts() []string {
	hosts := certs.Hosts(n.certs.Certificate())
	if public := n.certs.PublicChain(); public != nil {
		hosts = append(hosts, certs.Hosts(public[0])...)
	}
	return hosts
}

// advertiseCertifiedHost replaces the default HTTP address with a host from the node's certificates
// if they do not cover that address, because clients verify the host that they connect to.
//
// The host must lead to this node: a certificate may have been copied from a dead machine, or may
// name a load balancer. If no host does, the node keeps its own address and health reports the
// mismatch. That is not a startup error, because a node must start while DNS is down.
func (n *Node) advertiseCertifiedHost() error {
	cfg := &n.cfg
	host, port, _ := net.SplitHostPort(cfg.AdvertiseHTTP)
	if n.certs.Covers(host) {
		return nil
	}
	if cfg.IsSet("advertise_http") || len(n.advertisableHosts()) == 0 {
		return fmt.Errorf("the advertised host %s is not among the certificate's subject alternative names, %q: issue a certificate that includes it, or set advertise_http to one of those names",
			host, n.certifiedHosts())
	}
	certified := n.findCertifiedHost(context.Background())
	if certified == "" {
		n.log.Warn("no host in the certificate leads to this node; renew the certificate for this machine, or set advertise_http", "http", cfg.AdvertiseHTTP, "hosts", n.advertisableHosts())
		return nil
	}
	cfg.AdvertiseHTTP = net.JoinHostPort(certified, port)
	n.log.Info("advertising a host name from the certificate to clients", "http", cfg.AdvertiseHTTP, "not_covered", host)
	return nil
}

// advertisableHosts returns the hosts in the node's certificates that are neither wildcards nor
// loopback addresses.
func (n *Node) advertisableHosts() []string {
	return slices.DeleteFunc(n.certifiedHosts(), func(h string) bool { return strings.HasPrefix(h, "*") || isLoopback(net.JoinHostPort(h, "0")) })
}

// findCertifiedHost returns the first advertisable host that leads to this node, or "" if none does.
func (n *Node) findCertifiedHost(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	for _, host := range n.advertisableHosts() {
		if n.machine.resolvesToListener(ctx, host, n.cfg.HTTP) {
			return host
		}
	}
	return ""
}

// resolvesToListener reports whether host resolves only to this machine, and to an address that the
// listen address includes. A name that resolves to loopback counts as the machine's own name,
// because many systems list their host name that way in /etc/hosts.
func (m Machine) resolvesToListener(ctx context.Context, host, listen string) bool {
	ips := m.resolve(ctx, host)
	if len(ips) == 0 || slices.ContainsFunc(ips, func(ip netip.Addr) bool { return !m.owns(ip) }) {
		return false
	}
	if isWildcard(listen) {
		return true
	}
	listenHost, _, _ := net.SplitHostPort(listen)
	bound := m.resolve(ctx, listenHost)
	return slices.ContainsFunc(ips, func(ip netip.Addr) bool { return ip.IsLoopback() || slices.Contains(bound, ip) })
}

// isWildcard reports whether a listen address binds all interfaces.
func isWildcard(listen string) bool {
	host, _, _ := net.SplitHostPort(listen)
	ip, err := netip.ParseAddr(host)
	return host == "" || err == nil && ip.IsUnspecified()
}
