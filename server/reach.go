package server

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"starling/gossip/state"
)

// lookupTimeout bounds the names that are looked up to find out who is on this
// machine.
const lookupTimeout = 2 * time.Second

// reachable is this node's record with addresses that the nodes at some RPC
// addresses can use. Where one of them is on another machine loopback leads it to
// itself: that is an error, for the node would be a member that nobody reaches. A
// node that listens everywhere, and was not told what to advertise, advertises the
// address that its own connections to that machine come from.
func (n *Node) reachable(ctx context.Context, self state.Member, peers []string) (state.Member, error) {
	peer, here := elsewhere(ctx, peers)
	if peer == "" {
		return self, nil
	}
	for _, a := range []struct {
		setting, listen string
		addr            *string
	}{
		{"rpc", n.cfg.RPC, &self.RPC},
		{"gossip", n.cfg.Gossip, &self.Gossip},
		{"http", n.cfg.HTTP, &self.HTTP},
	} {
		_, port, _ := net.SplitHostPort(*a.addr)
		switch {
		case a.setting == "http" && n.certs != nil && n.certs.Certificate().VerifyHostname(here) != nil:
			// Clients would refuse the certificate at that address.
		case here != "" && isAny(a.listen) && !n.cfg.IsSet("advertise_"+a.setting):
			*a.addr = net.JoinHostPort(here, port)
		case !isLoopback(*a.addr):
		case a.setting == "http":
			n.log.Warn("clients on other machines are told an address of this node that leads them to themselves: set http or advertise_http, unless each has a node of its own",
				"http", *a.addr)
		default:
			example := here
			if example == "" {
				example = "0.0.0.0"
			}
			return self, fmt.Errorf("node: %s is on another machine, and cannot reach this node at %s: start it with --%s %s, or whichever address of this machine the others reach (the same goes for --rpc, --gossip and --http)",
				peer, *a.addr, a.setting, net.JoinHostPort(example, port))
		}
	}
	return self, nil
}

// isAny says whether a listen address is every address of the machine.
func isAny(listen string) bool {
	host, _, _ := net.SplitHostPort(listen)
	ip, err := netip.ParseAddr(host)
	return host == "" || err == nil && ip.IsUnspecified()
}

// elsewhere finds the first of some addresses that is on another machine, and the
// address of this one that connections to it come from, "" if there is no way. A name
// that cannot be looked up says nothing.
func elsewhere(ctx context.Context, addrs []string) (peer, here string) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	own, err := net.InterfaceAddrs()
	if err != nil {
		return "", ""
	}
	isOwn := func(ip net.IP) bool {
		return ip.IsLoopback() || slices.ContainsFunc(own, func(a net.Addr) bool {
			n, ok := a.(*net.IPNet)
			return ok && n.IP.Equal(ip)
		})
	}
	for _, addr := range addrs {
		host, _, err := net.SplitHostPort(addr)
		if err != nil || host == "" {
			continue
		}
		ips, err := net.DefaultResolver.LookupIP(ctx, "ip", host) // an address is its own answer
		if err != nil || len(ips) == 0 || slices.ContainsFunc(ips, isOwn) {
			continue
		}
		return addr, sourceTo(ips[0])
	}
	return "", ""
}

// sourceTo is the address of this machine that a connection to another comes from.
// Nothing is sent.
func sourceTo(ip net.IP) string {
	conn, err := net.DialUDP("udp", nil, &net.UDPAddr{IP: ip, Port: 9})
	if err != nil {
		return ""
	}
	defer conn.Close()
	host, _, _ := net.SplitHostPort(conn.LocalAddr().String())
	return host
}
