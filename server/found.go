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
	"starling/ring"
)

// A node with an empty directory may be the first of a new cluster, or a member of
// an old one whose disk is lost, or not mounted. Nothing on the node tells one from
// the other, but the old members can: they go on looking for their member at its
// address, and so they come here (rpc.Mistake). So
//
//   - a node that other machines can reach creates a cluster only where it is told
//     to, or where its whole join list is new (package gossip), and listens for
//     quietTime first;
//   - one on loopback creates its cluster at once, and gives it up when it is
//     mistaken: as long as the cluster is new, or holds nothing. It stops serving,
//     and keeps what it has written. A cluster that is neither goes on: nobody
//     outside can bring it down.

const (
	// quietTime is how long a node listens for members that mistake it. They call
	// every second once they hold their member for dead, for which they need 6 to 8.
	quietTime = 10 * time.Second
	// youth is how long a cluster is new.
	youth = time.Minute
	// mistakenRecord is where the store keeps that the cluster was given up.
	mistakenRecord = "mistaken"
	// mistakeLog is the pause between two lines about mistakes.
	mistakeLog = time.Minute
)

// mistakes are those of members of other clusters about this node.
type mistakes struct {
	mu           sync.Mutex
	last         rpc.MisdirectedCall
	at, reported time.Time
}

// within is the last mistake, if it is not older than d.
func (m *mistakes) within(d time.Duration) (rpc.MisdirectedCall, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.last, !m.at.IsZero() && time.Since(m.at) < d
}

// note keeps a mistake and says whether it is time for a line about it.
func (m *mistakes) note(one rpc.MisdirectedCall) (report bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	m.last, m.at = one, now
	if report = m.reported.IsZero() || now.Sub(m.reported) >= mistakeLog; report {
		m.reported = now
	}
	return report
}

// apart is why this node serves no cluster; nil where it does.
func (n *Node) apart() error {
	if g := n.gossip.Load(); g != nil && !n.gaveUp.Load() {
		if !g.Admitted() {
			return errors.New("the node is joining, but has not reached any active member at its RPC address yet")
		}
		return nil
	}
	if one, ok := n.mistakes.within(n.quietTime); ok || n.gaveUp.Load() {
		return n.explain(one)
	}
	if why := n.waits.Load(); why != nil {
		return *why
	}
	return errors.New("the node is looking for its cluster")
}

func (n *Node) wait(why error) { n.waits.Store(&why) }

// explain says what a mistake means, and what to do.
func (n *Node) explain(one rpc.MisdirectedCall) error {
	host, _, err := net.SplitHostPort(one.From.String())
	if err != nil {
		host = one.From.String()
	}
	return fmt.Errorf("this is the address of member %v of cluster %x, for which a node at %s looks here, and %s does not hold that member's data: "+
		"if its disk is not mounted, stop this node, mount it and start again; if the data is lost, start with an empty directory and --join with a member of that cluster; "+
		"if this is to be a cluster of its own, remove the member there, or stop that cluster, and start this node again",
		one.Member, one.Cluster, host, n.cfg.DataDir)
}

// mistaken hears of members of other clusters that look for one of theirs here.
func (n *Node) mistaken(one rpc.MisdirectedCall) {
	report := n.mistakes.note(one)
	g := n.gossip.Load()
	switch {
	case n.gaveUp.Load():
	case g == nil:
		if report && len(n.cfg.Join) == 0 { // else it finds that cluster, or says what it waits for
			n.log.Warn("no cluster is created here", "why", n.explain(one))
		}
	case n.dispensable(g.Map()):
		n.giveUp(one)
	case report:
		n.log.Error("a node of another cluster takes this one for a member of its own, and is refused: remove that member there, or give one of the two another address",
			"from", one.From, "cluster", fmt.Sprintf("%x", one.Cluster), "member", one.Member)
	}
}

// giveUp ends the service of a cluster that is dispensable, now and at later starts.
func (n *Node) giveUp(one rpc.MisdirectedCall) {
	if !n.gaveUp.CompareAndSwap(false, true) {
		return
	}
	n.log.Error("the node stops serving the cluster that it created; what was written to it stays in its directory", "why", n.explain(one))
	if err := n.store.SaveMeta(mistakenRecord, []byte{1}); err != nil {
		n.log.Error("could not record this for the next start", "err", err)
	}
}

// dispensable says whether this node's cluster is its own alone, and new or without
// anything in it.
func (n *Node) dispensable(m state.Map) bool {
	if len(m.Members) > 1 {
		return false
	}
	if !n.created.IsZero() && time.Since(n.created) < youth {
		return true
	}
	if len(m.Buckets) > 0 {
		return false
	}
	for p := range m.Settings.Partitions {
		if held, err := n.store.Holds(p); held || err != nil {
			return false
		}
	}
	return true
}

// greet answers nodes that look for a cluster as this one does.
func (n *Node) greet(_ context.Context, theirs state.Map) (state.Map, error) {
	_, mistaken := n.mistakes.within(n.quietTime)
	switch {
	case !theirs.Settings.IsZero():
		return state.Map{}, fmt.Errorf("%w: the node has joined no cluster yet", rpc.ErrNotReady)
	case mistaken:
		return state.Map{}, fmt.Errorf("%w: its address is that of a member of another cluster", rpc.ErrNotReady)
	case n.committed.Load():
		return state.Map{}, fmt.Errorf("%w: the node is about to have a cluster", rpc.ErrNotReady)
	}
	return gossip.NewcomerMap(n.selfRecord()), nil
}

// isNew says whether nothing ties the data directory, or what this node was told, to
// a cluster that there is.
func (n *Node) isNew() bool { return n.store.Identity().Cluster == [16]byte{} && n.cfg.Replace == "" }

// quiet is nil once nobody has mistaken this node for long enough.
func (n *Node) quiet(long time.Duration) error {
	if one, ok := n.mistakes.within(long); ok {
		return n.explain(one)
	}
	if left := long - time.Since(n.started); left > 0 {
		return fmt.Errorf("it listens for members of an older cluster for another %v, before it serves one of its own", left.Round(time.Second))
	}
	return nil
}

// joinWaits hears from [gossip.Join].
func (n *Node) joinWaits(why error) {
	n.wait(fmt.Errorf("no join address has led to a cluster yet: %w", why))
}

// forgiven lets a node go on with the cluster that it gave up in an earlier start,
// once nobody mistakes it any more.
func (n *Node) forgiven(ctx context.Context) error {
	mark, err := n.store.LoadMeta(mistakenRecord)
	if err != nil || len(mark) == 0 {
		return err
	}
	if err := n.awaitQuiet(ctx, n.quietTime); err != nil {
		return err
	}
	return n.store.SaveMeta(mistakenRecord, nil)
}

// awaitQuiet waits for quiet.
func (n *Node) awaitQuiet(ctx context.Context, long time.Duration) error {
	look := time.NewTicker(min(max(long/20, time.Millisecond), time.Second))
	defer look.Stop()
	for {
		err := n.quiet(long)
		if err == nil {
			return nil
		}
		n.wait(err)
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-look.C:
		}
	}
}

// listens is how long this node listens before it creates a cluster.
func (n *Node) listens(self state.Member) time.Duration {
	if isLoopback(self.RPC) {
		return 0
	}
	return n.quietTime
}

// found creates a cluster for a node that was given none to join, if it may.
func (n *Node) found(ctx context.Context, self state.Member) (state.Map, error) {
	if !isLoopback(self.RPC) && !n.cfg.Bootstrap {
		why := fmt.Errorf("%s is empty, and other machines can reach this node, so it may have been a member: "+
			"start it with --join and members of its cluster, or, to create a new one, with --bootstrap", n.cfg.DataDir)
		n.log.Warn("waiting for instructions", "why", why)
		n.wait(why)
		<-ctx.Done()
		return state.Map{}, context.Cause(ctx)
	}
	if err := n.awaitQuiet(ctx, n.listens(self)); err != nil {
		return state.Map{}, err
	}
	return n.create(self)
}

// foundAmong creates the cluster of a join list that is new, for [gossip.Join].
func (n *Node) foundAmong(self state.Member) func(context.Context, func(context.Context) error) (state.Map, error) {
	return func(ctx context.Context, alone func(context.Context) error) (state.Map, error) {
		if err := n.quiet(n.listens(self)); err != nil {
			return state.Map{}, err
		}
		n.committed.Store(true)
		if err := alone(ctx); err != nil {
			n.committed.Store(false)
			return state.Map{}, err
		}
		return n.create(self)
	}
}

func (n *Node) create(self state.Member) (state.Map, error) {
	s := state.Settings{
		Partitions: uint32(n.cfg.Partitions), Replicas: uint32(n.cfg.Replicas), HashVersion: state.HashVersion,
	}
	// crypto/rand.Read never fails: it ends the process instead.
	_, _ = rand.Read(s.Cluster[:])
	_, _ = rand.Read(s.Secret[:])
	m, err := state.NewCluster(s, self)
	if err == nil {
		n.created = time.Now()
		n.log.Info("created a cluster", "settings", s.String(), "max_nodes", ring.MaxMembers)
		if even := s.Ring().MaxBalancedMembers(); even < ring.MaxMembers {
			n.log.Info(fmt.Sprintf("%d partitions keep loads even on up to %d nodes, and cannot be changed later: for a cluster of twice that size, start over with --partitions %d",
				s.Partitions, even, ring.PartitionsFor(min(2*even, ring.MaxMembers))))
		}
	}
	return m, err
}

// isLoopback says whether a host:port leads back to the machine that dials it.
func isLoopback(addr string) bool {
	host, _, _ := net.SplitHostPort(addr)
	ip, err := netip.ParseAddr(host)
	return host == "localhost" || err == nil && ip.IsLoopback()
}
