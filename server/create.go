package server

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"

	"starling/gossip"
	"starling/gossip/state"
	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/ring"
)

// A node with an empty data directory may be the first node of a new cluster, or a member of an
// existing cluster whose disk is lost or not mounted. The node cannot distinguish these cases
// locally. However, the members of an existing cluster keep calling their missing member at its
// address, and this node sees those calls as [rpc.MisdirectedCall]. Therefore:
//
//   - A node that is reachable from other machines creates a cluster only with --bootstrap, or if
//     every node in its join list is new (see package gossip). It first waits quietTime for
//     misdirected calls.
//   - A node on loopback creates its cluster immediately. If it receives a misdirected call while
//     the cluster is new or empty, it abandons the cluster: it stops serving but keeps its data. An
//     established cluster with data keeps serving, so an outside caller cannot shut it down.

const (
	// quietTime is how long a new node listens for calls from an existing cluster before it creates
	// its own. It allows 6 to 8 seconds for that cluster to declare its member dead, after which
	// the cluster calls the member's address once a second.
	quietTime = 10 * time.Second
	// newClusterAge is how long a cluster counts as new after its creation.
	newClusterAge = time.Minute
	// abandonedRecord is the name of the store's metadata record that marks the cluster as
	// abandoned.
	abandonedRecord = "mistaken"
	// misdirectedLogInterval is the minimum time between log messages about misdirected calls.
	misdirectedLogInterval = time.Minute
)

var errNeedsSecondMember = errors.New(
	"the node has created a cluster and is waiting for a second node to join, so that writes are replicated; " +
		"if this persists, check that the other nodes are running and read their logs, or remove the join setting " +
		"and restart this node to run a single-node cluster")

// misdirectedCalls tracks calls from other clusters that expected one of their members at this
// address.
type misdirectedCalls struct {
	mu           sync.Mutex
	last         rpc.MisdirectedCall
	at, reported time.Time
}

// within returns the latest misdirected call and reports whether it arrived within the last d.
func (m *misdirectedCalls) within(d time.Duration) (rpc.MisdirectedCall, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.last, !m.at.IsZero() && time.Since(m.at) < d
}

// record stores a misdirected call and reports whether it should be logged.
func (m *misdirectedCalls) record(call rpc.MisdirectedCall) (shouldLog bool) {
	m.mu.Lock()
	defer m.mu.Unlock()

	now := time.Now()
	m.last, m.at = call, now
	shouldLog = m.reported.IsZero() || now.Sub(m.reported) >= misdirectedLogInterval
	if shouldLog {
		m.reported = now
	}
	return shouldLog
}

// checkJoined returns nil if this node is serving a cluster, and otherwise an error that explains
// why not.
func (n *Node) checkJoined() error {
	if g := n.gossip.Load(); g != nil && !n.clusterAbandoned.Load() {
		if !g.Admitted() {
			return errors.New(
				"the node is joining, but has not reached any active member at its RPC address yet; " +
					"if this lasts, check that it shares a network with the advertised addresses of the members")
		}
		if n.needsSecondMember.Load() {
			return errNeedsSecondMember
		}
		return nil
	}

	if call, ok := n.misdirected.within(n.quietTime); ok || n.clusterAbandoned.Load() {
		return n.misdirectedError(call)
	}
	if reason := n.waitReason.Load(); reason != nil {
		return *reason
	}
	return errors.New("the node is looking for its cluster")
}

func (n *Node) setWaitReason(reason error) { n.waitReason.Store(&reason) }

// misdirectedError returns an error that explains a misdirected call and how to resolve it.
func (n *Node) misdirectedError(call rpc.MisdirectedCall) error {
	host, _, err := net.SplitHostPort(call.From.String())
	if err != nil {
		host = call.From.String()
	}

	return fmt.Errorf(
		"this address belongs to member %v of cluster %x (a node at %s is calling it), "+
			"but %s does not hold that member's data: "+
			"if the disk is not mounted, stop this node, mount it and restart; "+
			"if the data is lost, start with an empty directory and --join a member of that cluster; "+
			"to create a separate cluster, give this node another address, or restart it once that member has "+
			"announced its new address or has been removed",
		call.Member, call.Cluster, host, n.cfg.DataDir)
}

// onMisdirectedCall handles a call from another cluster that expected one of its members at this
// address.
func (n *Node) onMisdirectedCall(call rpc.MisdirectedCall) {
	shouldLog := n.misdirected.record(call)
	g := n.gossip.Load()
	switch {
	case n.clusterAbandoned.Load():
	case g == nil:
		// The node has no cluster yet. Log only if it has no join list, because gossip.Join logs
		// its own reason for waiting.
		if shouldLog && len(n.cfg.Join) == 0 {
			n.log.Warn("not creating a cluster", "why", n.misdirectedError(call))
		}
	case n.canAbandon(g.Map()):
		n.abandonCluster(call)
	case shouldLog:
		n.log.Error(
			"rejected a call from another cluster that expects one of its members at this address; "+
				"if that member has moved, this ends when it announces its new address",
			"from", call.From, "cluster", fmt.Sprintf("%x", call.Cluster), "member", call.Member)
	}
}

// abandonCluster stops serving the cluster that this node created, and persists that decision so
// that it survives a restart.
func (n *Node) abandonCluster(call rpc.MisdirectedCall) {
	if !n.clusterAbandoned.CompareAndSwap(false, true) {
		return
	}

	n.log.Error("no longer serving the cluster that this node created; its data remains in the data directory",
		"why", n.misdirectedError(call))
	if err := n.store.Meta().Save(abandonedRecord, []byte{1}); err != nil {
		n.log.Error("failed to record that the cluster was abandoned", "err", err)
	}
}

// canAbandon reports whether this node is the only member of its cluster, and the cluster is new or
// empty.
func (n *Node) canAbandon(m state.Map) bool {
	if len(m.Members) > 1 {
		return false
	}
	return !n.created.IsZero() && time.Since(n.created) < newClusterAge || n.isEmpty(m)
}

// mustAwaitSecondMember reports whether this node must reject clients until another node has
// joined. A cluster starts with one member, and quorums are computed from the members that exist.
// Without the wait, a cluster that is configured for several nodes would acknowledge its first
// writes with one replica.
//
// A node that already has data keeps serving. A waiting node accepts no writes, so it is still
// empty after a restart and waits again. m.Members includes removed members, so a cluster that has
// shrunk to one node does not wait.
func (n *Node) mustAwaitSecondMember(m state.Map) bool {
	return len(n.cfg.Join) > 1 && m.Settings.Replicas > 1 && len(m.Members) == 1 && n.isEmpty(m)
}

// hasSecondWriter reports whether every write goes to at least two nodes. A second member is not
// enough, because it receives no writes while it is a learner.
func hasSecondWriter(v *ring.View) bool {
	for pl := range v.Placements() {
		if len(pl.Writers()) < 2 {
			return false
		}
	}
	return true
}

// mayServeClients reports whether this node has a cluster that is neither abandoned nor waiting for
// a second member.
func (n *Node) mayServeClients() bool {
	return n.gossip.Load() != nil && !n.clusterAbandoned.Load() && !n.needsSecondMember.Load()
}

// isEmpty reports whether m declares no buckets and this node stores no keys.
func (n *Node) isEmpty(m state.Map) bool {
	if len(m.Buckets) > 0 {
		return false
	}

	for p := range m.Settings.Partitions {
		if hasData, err := n.store.HasPartition(p); hasData || err != nil {
			return false
		}
	}
	return true
}

// exchangeAsNewcomer handles map exchanges from other new nodes while this node has no cluster.
func (n *Node) exchangeAsNewcomer(_ context.Context, remote state.Map) (state.Map, error) {
	_, misdirected := n.misdirected.within(n.quietTime)
	switch {
	case !remote.Settings.IsZero():
		return state.Map{}, fmt.Errorf("%w: the node has not joined a cluster yet", rpc.ErrNotReady)
	case misdirected:
		return state.Map{}, fmt.Errorf("%w: the node's address belongs to a member of another cluster",
			rpc.ErrNotReady)
	case n.committed.Load():
		return state.Map{}, fmt.Errorf("%w: the node is about to join or create a cluster", rpc.ErrNotReady)
	}

	return gossip.NewcomerMap(n.selfRecord()), nil
}

// isNew reports whether this node has never belonged to a cluster and is not replacing a member.
func (n *Node) isNew() bool {
	return n.store.Meta().Identity().Cluster == [16]byte{} && n.cfg.Replace == ""
}

// checkQuiet returns nil once the node has run for period without receiving a misdirected call.
func (n *Node) checkQuiet(period time.Duration) error {
	if call, ok := n.misdirected.within(period); ok {
		return n.misdirectedError(call)
	}
	if remaining := period - time.Since(n.started); remaining > 0 {
		return fmt.Errorf("waiting another %v for calls from an existing cluster before serving a new one",
			remaining.Round(time.Second))
	}
	return nil
}

// resumeAbandoned checks whether a previous run abandoned this node's cluster. If so, it blocks
// until no other cluster is calling this address, and then clears the abandoned marker.
func (n *Node) resumeAbandoned(ctx context.Context) error {
	record, err := n.store.Meta().Load(abandonedRecord)
	if err != nil || len(record) == 0 {
		return err
	}
	if err := n.awaitQuiet(ctx, n.quietTime); err != nil {
		return err
	}
	return n.store.Meta().Save(abandonedRecord, nil)
}

// awaitQuiet blocks until checkQuiet succeeds or ctx is done.
func (n *Node) awaitQuiet(ctx context.Context, period time.Duration) error {
	interval := min(max(period/20, time.Millisecond), time.Second)
	for {
		err := n.checkQuiet(period)
		if err == nil {
			return nil
		}

		n.setWaitReason(err)
		if sleep.For(ctx, interval) != nil {
			return context.Cause(ctx)
		}
	}
}

// quietPeriod returns how long this node waits for misdirected calls before it creates a cluster.
func (n *Node) quietPeriod(self state.Member) time.Duration {
	if isLoopback(self.RPC) {
		return 0
	}
	return n.quietTime
}

// createStandalone creates a cluster for a node without a join list. If the node is reachable from
// other machines and --bootstrap is not set, it blocks until ctx is done instead.
func (n *Node) createStandalone(ctx context.Context, self state.Member) (state.Map, error) {
	if !isLoopback(self.RPC) && !n.cfg.Bootstrap {
		reason := fmt.Errorf(
			"%s is empty and this node is reachable from other machines, so it may be a member that lost its disk: "+
				"restart it with --join to join an existing cluster, or with --bootstrap to create a new one",
			n.cfg.DataDir)
		n.log.Warn("waiting for --join or --bootstrap", "why", reason)
		n.setWaitReason(reason)
		<-ctx.Done()
		return state.Map{}, context.Cause(ctx)
	}

	if err := n.awaitQuiet(ctx, n.quietPeriod(self)); err != nil {
		return state.Map{}, err
	}
	return n.create(self)
}

// createForJoinList returns the function that [gossip.Join] calls to create a cluster when every
// node in the join list is new.
func (n *Node) createForJoinList(
	self state.Member,
) func(context.Context, func(context.Context) error) (state.Map, error) {
	return func(ctx context.Context, checkStillNew func(context.Context) error) (state.Map, error) {
		if err := n.checkQuiet(n.quietPeriod(self)); err != nil {
			return state.Map{}, err
		}
		n.committed.Store(true)
		if err := checkStillNew(ctx); err != nil {
			n.committed.Store(false)
			return state.Map{}, err
		}
		return n.create(self)
	}
}

func (n *Node) create(self state.Member) (state.Map, error) {
	s := state.Settings{
		Partitions:  uint32(n.cfg.Partitions),
		Replicas:    uint32(n.cfg.Replicas),
		HashVersion: state.HashVersion,
	}

	// crypto/rand.Read never returns an error. It crashes the process instead.
	_, _ = rand.Read(s.Cluster[:])
	_, _ = rand.Read(s.Secret[:])
	self.Epoch = state.FirstEpoch(time.Now())

	m, err := state.NewCluster(s, self)
	if err == nil {
		n.created = time.Now()
		n.log.Info("created a cluster", "settings", s.String(), "max_nodes", ring.MaxMembers)
		if maxBalanced := s.Ring().MaxBalancedMembers(); maxBalanced < ring.MaxMembers {
			n.log.Info(fmt.Sprintf(
				"%d partitions balance the load well on up to %d nodes; "+
					"the count is fixed, so create clusters that will grow to twice that size with --partitions %d",
				s.Partitions, maxBalanced, ring.PartitionsFor(min(2*maxBalanced, ring.MaxMembers))))
		}
	}

	return m, err
}

// isLoopback reports whether the host in a host:port address is a loopback address.
func isLoopback(addr string) bool {
	host, _, _ := net.SplitHostPort(addr)
	ip, err := netip.ParseAddr(host)
	return host == "localhost" || err == nil && ip.IsLoopback()
}
