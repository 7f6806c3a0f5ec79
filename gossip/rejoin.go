package gossip

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"starling/gossip/state"
	"starling/internal/backoff"
	"starling/internal/sleep"
)

const (
	// rejoinDials is the maximum number of down members that are dialed, concurrently, in one
	// round.
	rejoinDials = 4
	// firstRejoinPause is the initial delay between rounds while no peer is alive. It doubles up to
	// RejoinInterval.
	firstRejoinPause = 100 * time.Millisecond
	resolveTimeout   = 2 * time.Second
)

// rejoin keeps dialing members that are down. memberlist stops contacting a dead node after 30
// seconds, so without this loop a longer network partition would never heal. While no peer is
// alive, rejoin also requests maps over RPC from the seeds and the down members, in case their
// gossip addresses have changed or are blocked.
//
// moved is true if this node's own address has changed. It then contacts the seeds for as long as
// any member is down, because that member may have moved too, and neither could find the other.
func (g *Gossip) rejoin(ctx context.Context, ml *memberlist.Memberlist, moved bool) {
	isolatedRounds, isolated := 0, true
	for round := 0; ; round++ {
		missing := g.downMembers()
		g.dialMissing(ctx, ml, missing, round)
		if !g.table.isEmpty() || (round+1)*rejoinDials >= len(missing) {
			g.dialed.Store(true) // every member was dialed, or a live peer has reported the others
		}

		next := jitter(g.opt.RejoinInterval)
		wasIsolated := isolated
		isolated = g.table.isEmpty()
		switch {
		case isolated:
			g.exchangeWithSeed(ctx, missing, round)
			isolatedRounds++
			next = jitter(backoff.Exponential{First: firstRejoinPause, Max: g.opt.RejoinInterval}.Delay(isolatedRounds))
		case moved && wasIsolated:
			sleep.Wake(g.toSpread) // The record with the new address had no peer to spread to.
		case moved && len(g.downMembers()) > 0:
			g.exchangeWithSeed(ctx, nil, round)
		}

		if sleep.For(ctx, next) != nil {
			return
		}
	}
}

// downMembers returns the non-removed members that are not alive and have a gossip address to dial.
func (g *Gossip) downMembers() []state.Member {
	var list []state.Member
	for _, r := range g.Map().Members {
		if r.State != state.Removed && r.Gossip != "" && r.Gossip != g.Addresses().Gossip && !g.Alive(r.ID) {
			list = append(list, r)
		}
	}
	return list
}

// dialMissing dials up to rejoinDials of the missing members, choosing the next batch in each
// round.
func (g *Gossip) dialMissing(ctx context.Context, ml *memberlist.Memberlist, missing []state.Member, round int) {
	if len(missing) > rejoinDials {
		start := round * rejoinDials % len(missing)
		missing = slices.Concat(missing[start:], missing[:start])[:rejoinDials]
	}

	var wg sync.WaitGroup
	defer wg.Wait()

	for _, r := range missing {
		wg.Go(func() {
			if err := g.dial(ctx, ml, r.Gossip); err != nil {
				g.metrics.rejoinFailed.Inc()
				g.logger.Debug("failed to reach member",
					"peer", r.Name, "id", r.ID, "gossip", r.Gossip, "err", err)
				return
			}
			g.metrics.rejoinDone.Inc()
		})
	}
}

// dial joins the memberlist node at addr (host:port). It resolves the host first, because
// memberlist would otherwise send an ANY query to the DNS server over TCP.
func (g *Gossip) dial(ctx context.Context, ml *memberlist.Memberlist, addr string) error {
	ips, port, err := g.opt.Lookup.resolve(ctx, addr)
	if err != nil {
		return err
	}
	_, err = ml.Join([]string{net.JoinHostPort(ips[0].String(), port)})
	return err
}

// resolve splits a host:port and returns at least one IP address of the host, preferring IPv4. A
// nil lookup uses the system's resolver.
func (lookup LookupFunc) resolve(ctx context.Context, addr string) (ips []net.IP, port string, err error) {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, "", err
	}
	if ip := net.ParseIP(host); ip != nil {
		return []net.IP{ip}, port, nil
	}
	if lookup == nil {
		lookup = net.DefaultResolver.LookupHost
	}

	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()

	texts, err := lookup(ctx, host)
	if err != nil {
		return nil, "", err
	}

	for _, text := range preferIPv4(texts) {
		if ip := net.ParseIP(text); ip != nil {
			ips = append(ips, ip)
		}
	}

	if len(ips) == 0 {
		return nil, "", fmt.Errorf("%s has no address", host)
	}
	return ips, port, nil
}

// exchangeWithSeed exchanges maps with one seed or missing member, a different one in each round,
// to learn the other members' current addresses.
func (g *Gossip) exchangeWithSeed(ctx context.Context, missing []state.Member, round int) {
	known := slices.Clone(g.opt.Seeds)
	for _, r := range missing {
		known = append(known, r.RPC)
	}

	if len(known) == 0 {
		return
	}

	// Try the addresses of a name concurrently, so that one on an unreachable network does not use
	// up the time of the others.
	resolved := Resolve(ctx, g.opt.Lookup, known[round%len(known):][:1])
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()

	var wg sync.WaitGroup
	defer wg.Wait()

	for _, seed := range resolved {
		wg.Go(func() {
			addrs, _ := candidates(seed) // An invalid address has no candidates.
			for _, addr := range addrs {
				if addr == g.Addresses().RPC {
					continue
				}
				if _, err := g.exchange(ctx, AnyNode, addr); err == nil {
					cancel()
					return
				}
			}
		})
	}
}
