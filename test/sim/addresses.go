package sim

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"time"
)

// Every machine has a fixed loopback address, which identifies it in links and at which clients
// reach it. With Options.Networks, it also has a name, and one address 10.NETWORK.x.y on each
// network, which the nodes use among themselves. All of these addresses end in the same x.y, which
// is the machine's lease.

// leases records which machine has which addresses. It is guarded by network.mu.
type leases struct {
	networks int
	// firewalled blocks all traffic on the first network.
	firewalled bool
	machineOf  map[int]string // by lease
	leaseOf    map[string]int // by machine; 0 if the machine is disconnected
	names      map[string]string
}

// leasedIP returns the address of a lease on a network. Both are numbered from 1.
func leasedIP(network, lease int) netip.Addr {
	return netip.AddrFrom4([4]byte{10, byte(network), byte(lease >> 8), byte(lease)})
}

// parseLeasedIP is the inverse of leasedIP. ok is false for any other address.
func parseLeasedIP(ip string) (network, lease int, ok bool) {
	if !strings.HasPrefix(ip, "10.") {
		return 0, 0, false
	}
	b := netip.MustParseAddr(ip).As4()
	return int(b[1]), int(b[2])<<8 | int(b[3]), true
}

// machineAt returns the machine that receives traffic for ip, or "" if there is none.
func (l *leases) machineAt(ip string) string {
	switch network, lease, ok := parseLeasedIP(ip); {
	case !ok:
		return ip
	case network == 1 && l.firewalled:
		return ""
	default:
		return l.machineOf[lease]
	}
}

// source returns the address from which a machine sends to ip, or "" if it has no route.
func (l *leases) source(machine, ip string) string {
	switch network, _, ok := parseLeasedIP(ip); {
	case !ok:
		return machine
	case l.leaseOf[machine] == 0:
		return ""
	default:
		return leasedIP(network, l.leaseOf[machine]).String()
	}
}

// ips returns the leased addresses of a machine.
func (l *leases) ips(machine string) (ips []netip.Addr) {
	for network := 1; network <= l.networks && l.leaseOf[machine] != 0; network++ {
		ips = append(ips, leasedIP(network, l.leaseOf[machine]))
	}
	return ips
}

// attach gives machine i the lowest free lease other than avoid, which is often the previous lease
// of another machine. The name of the machine resolves to the new addresses.
func (n *network) attach(i, avoid int) {
	n.change(func() {
		lease := 1
		for lease == avoid || n.machineOf[lease] != "" {
			lease++
		}
		n.machineOf[lease], n.leaseOf[ip(i)], n.names[hostName(i)] = ip(i), lease, ip(i)
	})
}

// detach takes its addresses away from machine i, and returns their lease.
func (n *network) detach(i int) (lease int) {
	n.change(func() {
		lease = n.leaseOf[ip(i)]
		delete(n.machineOf, lease)
		delete(n.leaseOf, ip(i))
	})
	return lease
}

// move disconnects machine i for a while, and then gives it other addresses. Machines that move at
// the same time get each other's addresses.
func (c *Cluster) move(i int, disconnected time.Duration) {
	old := c.net.detach(i)
	time.Sleep(disconnected)
	c.net.attach(i, old)
}

// hostName returns the name of machine i.
func hostName(i int) string { return fmt.Sprint("host", i) }

// lookup implements server.Machine.Lookup.
func (n *network) lookup(_ context.Context, name string) (ips []string, _ error) {
	n.mu.Lock()
	defer n.mu.Unlock()

	for _, ip := range n.ips(n.names[name]) {
		ips = append(ips, ip.String())
	}

	if ips == nil {
		return nil, &net.DNSError{Err: "no such host", Name: name, IsNotFound: true}
	}
	return ips, nil
}

// addresses implements server.Machine.Addresses.
func (h *host) addresses() (all []net.Addr, _ error) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	for _, ip := range h.net.ips(h.ip) {
		all = append(all, &net.IPNet{IP: ip.AsSlice(), Mask: net.CIDRMask(16, 32)})
	}
	return all, nil
}

// source implements server.Machine.Source.
func (h *host) source(to netip.Addr) netip.Addr {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	ip, _ := netip.ParseAddr(h.net.source(h.ip, to.String())) // The zero address means that there is no route.
	return ip
}
