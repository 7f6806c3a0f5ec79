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

// lookupTimeout bounds the DNS lookups that determine whether peers are on this machine.
const lookupTimeout = 2 * time.Second

// resolveAdvertised returns self with addresses that the given peers can reach. If a peer is on
// another machine, a loopback RPC or gossip address is an error, because the node would be an
// unreachable member. A node that listens on all interfaces and has no advertise setting advertises
// the source address of its connections to that peer.
func (n *Node) resolveAdvertised(ctx context.Context, self state.Member, peers []string) (state.Member, error) {
	peer, localIP := firstRemote(ctx, peers)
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
		case a.setting == "http" && n.certs != nil && n.certs.Certificate().VerifyHostname(localIP) != nil:
			// Keep the configured address, because the node's certificate is not valid for localIP.
		case localIP != "" && isWildcard(a.listen) && !n.cfg.IsSet("advertise_"+a.setting):
			*a.addr = net.JoinHostPort(localIP, port)
		case !isLoopback(*a.addr):
		case a.setting == "http":
			n.log.Warn("advertising a loopback HTTP address that clients on other machines cannot reach; set http or advertise_http, unless every client runs next to a node",
				"http", *a.addr)
		default:
			example := localIP
			if example == "" {
				example = "0.0.0.0"
			}
			return self, fmt.Errorf("%s is on another machine and cannot reach this node at %s: start it with --%s %s, or another address that the other nodes can reach (likewise for --rpc, --gossip and --http)",
				peer, *a.addr, a.setting, net.JoinHostPort(example, port))
		}
	}
	return self, nil
}

// isWildcard reports whether a listen address binds all interfaces.
func isWildcard(listen string) bool {
	host, _, _ := net.SplitHostPort(listen)
	ip, err := netip.ParseAddr(host)
	return host == "" || err == nil && ip.IsUnspecified()
}

// firstRemote returns the first of addrs that is on another machine, and the local IP address used
// to reach it, which is "" if there is no route. Names that cannot be resolved are skipped.
func firstRemote(ctx context.Context, addrs []string) (peer, localIP string) {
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
		ips, err := net.DefaultResolver.LookupIP(ctx, "ip", host) // an IP address resolves to itself
		if err != nil || len(ips) == 0 || slices.ContainsFunc(ips, isOwn) {
			continue
		}
		return addr, sourceAddr(ips[0])
	}
	return "", ""
}

// sourceAddr returns the local IP address that a connection to ip would use. It sends no packets.
func sourceAddr(ip net.IP) string {
	conn, err := net.DialUDP("udp", nil, &net.UDPAddr{IP: ip, Port: 9})
	if err != nil {
		return ""
	}
	defer conn.Close()
	host, _, _ := net.SplitHostPort(conn.LocalAddr().String())
	return host
}
