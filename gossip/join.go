package gossip

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"starling/gossip/state"
	"starling/internal/backoff"
	"starling/internal/sleep"
	"starling/ring"
)

// MigrationAdvice ends an error about a setting that is fixed when the cluster is created.
const MigrationAdvice = "to use another number, create a new cluster, and fill it through links " +
	"(starling link add) or from a backup (starling restore)"

const (
	// defaultRPCPort is used for a join address that has no port.
	defaultRPCPort = 4701
	// maxJoinAddrs is the maximum length of JoinOptions.Addrs and Options.Seeds.
	maxJoinAddrs = 64
	joinTimeout  = 2 * time.Second // limit for one attempt on one address

	firstJoinPause, maxJoinPause = 100 * time.Millisecond, 2 * time.Second
	// joinLogInterval is the minimum interval between log messages while Join is waiting.
	joinLogInterval = 10 * time.Second
)

// LookupFunc returns the IP addresses of a host name, like [net.Resolver.LookupHost].
type LookupFunc func(ctx context.Context, host string) ([]string, error)

// JoinOptions configures [Join]: where a new node looks for its cluster, and which settings it
// requires.
type JoinOptions struct {
	// Addrs lists RPC addresses, as host:port or as a bare host for port 4701. A node's ports are
	// consecutive and easily confused, so Join also tries the ports directly below and above.
	Addrs []string
	// Fetch requests the map from one address.
	Fetch Exchanger
	// ID, Name and RPC identify this node, as in Options.Self.
	ID        ring.NodeID
	Name, RPC string
	// Replace, if not empty, is the name or ID of the member that this node replaces. See
	// [Options].
	Replace string
	// Cluster, if not zero, is the ID of the cluster that the data directory belongs to. Join
	// rejects any other cluster.
	Cluster [16]byte
	// Partitions and Replicas, if not zero, must match the cluster's settings.
	Partitions, Replicas int
	// Lookup resolves a host name, which may refer to several nodes. If it is nil, each name is
	// treated as one node.
	Lookup LookupFunc
	// Identify requests the identity of the node at an address. If it is nil, a cluster is created
	// only if every address of every name responds.
	Identify func(ctx context.Context, addr string) (Identity, error)
	// CreateCluster creates a new cluster. If it is nil, this node never creates one. Join calls it
	// when all join addresses belong to new nodes and this node has the lowest ID (see create.go).
	//
	// CreateCluster must first stop this node from responding with a [NewcomerMap], then call
	// checkStillNew, and create the cluster only if that returns nil. If it fails, the node must
	// respond as a newcomer again, and Join keeps trying.
	CreateCluster func(ctx context.Context, checkStillNew func(context.Context) error) (state.Map, error)
	// OnWait, if non-nil, is called after each unsuccessful round with the reason that this node
	// has no cluster yet, and what to change.
	OnWait func(error)
	// Logger may be nil.
	Logger *slog.Logger
}

// Join polls the join addresses until a member of a cluster responds or ctx is done, and returns
// that cluster's map. It does not modify the cluster: the caller saves the map and passes it to
// [New], which adds this node. If all addresses belong to new nodes, one of them creates the
// cluster through JoinOptions.CreateCluster.
//
// Join fails immediately on errors that a retry cannot fix:
//
//   - [state.ErrSettings] if Partitions or Replicas do not match, or this build cannot serve the
//     cluster.
//   - [ErrStaleDataDir] if the node is already a member but its data directory has no map.
//   - [state.ErrUnknownMember] or [state.ErrInvalid] if the requested replacement is not possible.
//   - [state.ErrNameTaken], [state.ErrNewerRelease], [state.ErrForeignCluster] or [ErrRemoved].
func Join(ctx context.Context, o JoinOptions) (state.Map, error) {
	if o.Fetch == nil {
		return state.Map{}, fmt.Errorf("%w: Fetch is required", ErrOptions)
	}
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	if err := checkAddrs(o.Addrs); err != nil {
		return state.Map{}, err
	}
	if len(o.Addrs) == 0 {
		return state.Map{}, fmt.Errorf("%w: no join address", ErrOptions)
	}

	started := time.Now()
	lastLogged := time.Time{}
	for failures := 1; ; failures++ {
		targets := resolveTargets(ctx, o.Lookup, o.Addrs)
		m, results := fetchAny(ctx, o.Fetch, targets)
		if !m.Settings.IsZero() {
			if err := o.checkMap(m); err != nil {
				return state.Map{}, err
			}
			o.Logger.Info("found the cluster", "settings", m.Settings.String(), "members", len(m.Members))
			return m, nil
		}

		err := errors.Join(results...)
		if errors.Is(err, state.ErrNewerRelease) {
			return state.Map{}, err
		}
		if m, err = o.tryCreate(ctx, targets, results); err == nil {
			return m, nil
		}
		if o.OnWait != nil {
			o.OnWait(err)
		}
		if time.Since(lastLogged) >= joinLogInterval {
			lastLogged = time.Now()
			o.Logger.Info("waiting for a join address to respond with a cluster map", "addresses", o.Addrs,
				"waited", time.Since(started).Round(time.Second), "err", err)
		}

		delay := backoff.Exponential{First: firstJoinPause, Max: maxJoinPause}.Delay(failures)
		if sleep.For(ctx, jitter(delay)) != nil {
			return state.Map{}, fmt.Errorf("gossip: join: %w", errors.Join(context.Cause(ctx), err))
		}
	}
}

// tryCreate creates the cluster if the results of a round allow this node to. Otherwise the error
// says why the node has to wait.
func (o JoinOptions) tryCreate(ctx context.Context, targets []target, results []error) (state.Map, error) {
	if o.CreateCluster == nil {
		return state.Map{}, fmt.Errorf(
			"a node that replaces a member or has belonged to a cluster never creates one, "+
				"and no member has responded; "+
				"start a member, or correct the join list (%s)",
			summarize(results))
	}

	o.resolveAliases(ctx, targets, results)
	if err := o.checkMayCreate(targets, results); err != nil {
		return state.Map{}, err
	}
	return o.CreateCluster(ctx, func(ctx context.Context) error { return o.checkStillNew(ctx, targets, results) })
}

// checkMap returns an error if this node cannot join the cluster described by m.
func (o JoinOptions) checkMap(m state.Map) error {
	s := m.Settings
	switch {
	case o.Cluster != [16]byte{} && o.Cluster != s.Cluster:
		return fmt.Errorf(
			"%w: this data directory belongs to cluster %x, but the join address belongs to cluster %x: "+
				"correct the join addresses, or keep this directory and start with an empty data directory",
			state.ErrForeignCluster, o.Cluster, s.Cluster)
	case o.Partitions != 0 && o.Partitions != int(s.Partitions):
		return fmt.Errorf(
			"%w: this node is configured for %d partitions, but cluster %x was created with %d: "+
				"configure %d or leave the setting unset; %s",
			state.ErrSettings, o.Partitions, s.Cluster, s.Partitions, s.Partitions, MigrationAdvice)
	case o.Replicas != 0 && o.Replicas != int(s.Replicas):
		return fmt.Errorf(
			"%w: this node is configured for %d replicas, but cluster %x was created with %d: "+
				"configure %d or leave the setting unset; %s",
			state.ErrSettings, o.Replicas, s.Cluster, s.Replicas, s.Replicas, MigrationAdvice)
	}

	if err := s.Validate(); err != nil {
		return err
	}

	self := state.Member{ID: o.ID, Name: o.Name, RPC: o.RPC, State: state.Joining}
	if r, known := m.Member(o.ID); known && r.State != state.Removed {
		return staleDataDirError(self, "the node is already a member, but this directory has no cluster map")
	}

	var replaced ring.NodeID
	if o.Replace != "" {
		r, err := m.Find(o.Replace)
		if err != nil {
			return fmt.Errorf("gossip: find the member to replace: %w", err)
		}
		replaced = r.ID
	}

	_, err := withSelf(m, self, replaced)
	return err
}

// target is an address to query.
type target struct {
	join string // the entry of the join list that led to it
	addr string
	err  error // set if the entry could not be resolved
}

// resolveTargets expands addresses to all addresses that their host names resolve to. Each must be
// queried, because one node behind a name may belong to a cluster while another does not.
func resolveTargets(ctx context.Context, lookup LookupFunc, addrs []string) []target {
	targets := make([]target, 0, len(addrs))
	for _, join := range addrs {
		host, port, err := splitJoin(join)
		if _, notIP := netip.ParseAddr(host); err != nil || notIP == nil || lookup == nil {
			targets = append(targets, target{join, net.JoinHostPort(host, port), err})
			continue
		}

		ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
		ips, err := lookup(ctx, host)
		cancel()
		ips = preferIPv4(ips)
		if err == nil && (len(ips) == 0 || len(ips) > maxJoinAddrs) {
			err = fmt.Errorf("the name has %d addresses, but must have 1 to %d", len(ips), maxJoinAddrs)
		}

		for _, ip := range ips[:min(len(ips), maxJoinAddrs)] {
			targets = append(targets, target{join: join, addr: net.JoinHostPort(ip, port)})
		}

		if err != nil {
			targets = append(targets, target{join, join, fmt.Errorf("%s: %w", join, err)})
		}
	}

	return targets
}

// Resolve returns the distinct addresses that the entries of addrs lead to, in order. The entries
// have the format of JoinOptions.Addrs, and those that cannot be resolved are skipped.
func Resolve(ctx context.Context, lookup LookupFunc, addrs []string) (resolved []string) {
	for _, t := range resolveTargets(ctx, lookup, addrs) {
		if t.err == nil && !slices.Contains(resolved, t.addr) {
			resolved = append(resolved, t.addr)
		}
	}
	return resolved
}

// preferIPv4 returns only the IPv4 addresses if there are any, because a node with a dual-stack
// name often listens only on IPv4.
func preferIPv4(ips []string) []string {
	isIPv6 := func(ip string) bool { return strings.Contains(ip, ":") }
	if v4 := slices.DeleteFunc(slices.Clone(ips), isIPv6); len(v4) > 0 {
		return v4
	}
	return ips
}

// fetchAny queries all targets concurrently and returns the first map that has settings. If no
// target has such a map, it returns one error per target, in order.
func fetchAny(ctx context.Context, fetch Exchanger, targets []target) (state.Map, []error) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()

	type response struct {
		from int
		m    state.Map
		err  error
	}

	responses := make(chan response, len(targets))
	for i, t := range targets {
		wg.Go(func() {
			a := response{from: i, err: t.err}
			if a.err == nil {
				a.m, a.err = fetchNearbyPorts(ctx, fetch, t.addr)
				if a.err != nil && !strings.HasPrefix(t.addr, t.join) {
					a.err = fmt.Errorf("%s at %w", t.join, a.err)
				}
			}
			responses <- a
		})
	}

	errs := make([]error, len(targets))
	for range targets {
		a := <-responses
		if a.err == nil {
			return a.m, nil
		}
		errs[a.from] = a.err
	}

	return state.Map{}, errs
}

// fetchNearbyPorts tries a join address and then its adjacent ports. If all fail, it returns the
// error for the original address.
func fetchNearbyPorts(ctx context.Context, fetch Exchanger, join string) (state.Map, error) {
	addrs, err := candidates(join)
	if err != nil {
		return state.Map{}, err
	}

	var first error
	for _, addr := range addrs {
		m, err := fetchOne(ctx, fetch, addr)
		if err == nil {
			return m, nil
		}
		if first == nil {
			first = err
		}
		if errors.As(first, new(*newcomerError)) || errors.Is(first, state.ErrNewerRelease) {
			break // a node responded at the exact address, so the port is correct
		}
	}

	return state.Map{}, first
}

func fetchOne(ctx context.Context, fetch Exchanger, addr string) (state.Map, error) {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()

	m, err := fetch.Exchange(ctx, AnyNode, addr, state.Map{})
	if err != nil {
		// Operators read this error in the node's status, and each layer of it repeats the address.
		if dial, ok := errors.AsType[*net.OpError](err); ok && dial.Op == "dial" {
			err = dial.Err
		}
		return state.Map{}, fmt.Errorf("%s: %w", addr, err)
	}

	if m.Settings.IsZero() {
		if len(m.Members) == 1 {
			return state.Map{}, &newcomerError{addr, m.Members[0].ID}
		}
		return state.Map{}, fmt.Errorf("%s has not joined a cluster yet", addr)
	}
	return m, nil
}

// checkAddrs returns an error if there are too many join addresses or one is malformed.
func checkAddrs(addrs []string) error {
	if len(addrs) > maxJoinAddrs {
		return fmt.Errorf("%w: %d join addresses exceed the limit of %d", ErrOptions, len(addrs), maxJoinAddrs)
	}

	for _, addr := range addrs {
		if _, err := candidates(addr); err != nil {
			return fmt.Errorf("%w: join address %q: %w", ErrOptions, addr, err)
		}
	}
	return nil
}

// candidates returns the addresses to try for a join address, most likely first. It includes the
// adjacent ports because the HTTP, RPC and gossip ports are consecutive by default.
func candidates(join string) ([]string, error) {
	host, port, err := splitJoin(join)
	if err != nil {
		return nil, err
	}

	n, err := strconv.ParseUint(port, 10, 16)
	if err != nil || n == 0 {
		return nil, fmt.Errorf("port %q: must be a number from 1 to 65535", port)
	}

	var list []string
	for _, p := range []uint64{n, n - 1, n + 1} {
		if p >= 1 && p <= 65535 {
			list = append(list, net.JoinHostPort(host, strconv.FormatUint(p, 10)))
		}
	}

	return list, nil
}

// splitJoin splits a join address into host and port. A missing port means the default RPC port.
// The host may be a name, an IPv4 address, or an IPv6 address with or without brackets.
func splitJoin(join string) (host, port string, err error) {
	host, port, err = net.SplitHostPort(join)
	if err != nil {
		host = strings.TrimSuffix(strings.TrimPrefix(join, "["), "]")
		port = strconv.Itoa(defaultRPCPort)
		if _, notIP := netip.ParseAddr(host); notIP != nil && strings.ContainsAny(host, ":[]") {
			return "", "", err
		}
	}

	if host == "" {
		return "", "", errors.New("missing host")
	}
	return host, port, nil
}
