package server

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"starling/gossip/state"
	"starling/internal/certs"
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
		case a.setting == "http" && n.certs != nil && !n.certs.Covers(localIP):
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
	hosts := slices.DeleteFunc(n.certifiedHosts(), func(h string) bool { return strings.HasPrefix(h, "*") || isLoopback(net.JoinHostPort(h, port)) })
	if cfg.IsSet("advertise_http") || len(hosts) == 0 {
		return fmt.Errorf("the advertised host %s is not among the certificate's subject alternative names, %q: issue a certificate that includes it, or set advertise_http to one of those names",
			host, n.certifiedHosts())
	}
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	i := slices.IndexFunc(hosts, func(h string) bool { return resolvesToListener(ctx, h, cfg.HTTP) })
	if i < 0 {
		n.log.Warn("no host in the certificate leads to this node; renew the certificate for this machine, or set advertise_http", "http", cfg.AdvertiseHTTP, "hosts", hosts)
		return nil
	}
	cfg.AdvertiseHTTP = net.JoinHostPort(hosts[i], port)
	n.log.Info("advertising a host name from the certificate to clients", "http", cfg.AdvertiseHTTP, "not_covered", host)
	return nil
}

// resolvesToListener reports whether host resolves only to this machine, and to an address that the
// listen address includes. A name that resolves to loopback counts as the machine's own name,
// because many systems list their host name that way in /etc/hosts.
func resolvesToListener(ctx context.Context, host, listen string) bool {
	ips, err := net.DefaultResolver.LookupIP(ctx, "ip", host)
	if err != nil || slices.ContainsFunc(ips, func(ip net.IP) bool { return !isOwnIP(ip) }) {
		return false
	}
	if isWildcard(listen) {
		return true
	}
	listenHost, _, _ := net.SplitHostPort(listen)
	bound, _ := net.DefaultResolver.LookupIP(ctx, "ip", listenHost) // If this fails, the node cannot listen either.
	return slices.ContainsFunc(ips, func(ip net.IP) bool { return ip.IsLoopback() || slices.ContainsFunc(bound, ip.Equal) })
}

// isOwnIP reports whether ip belongs to this machine. It also reports true if the machine's
// addresses cannot be listed.
func isOwnIP(ip net.IP) bool {
	localAddrs, err := net.InterfaceAddrs()
	return err != nil || ip.IsLoopback() || slices.ContainsFunc(localAddrs, func(a net.Addr) bool {
		n, ok := a.(*net.IPNet)
		return ok && n.IP.Equal(ip)
	})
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
	for _, addr := range addrs {
		host, _, err := net.SplitHostPort(addr)
		if err != nil || host == "" {
			continue
		}
		ips, err := net.DefaultResolver.LookupIP(ctx, "ip", host) // an IP address resolves to itself
		if err != nil || len(ips) == 0 || slices.ContainsFunc(ips, isOwnIP) {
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
