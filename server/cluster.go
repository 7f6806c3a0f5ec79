package server

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"starling/antientropy"
	"starling/gossip"
	"starling/gossip/state"
	"starling/gossip/topology"
	"starling/internal/certs"
	"starling/internal/rpc"
	"starling/internal/words"
	"starling/ring"
)

// mapRecord is where the store keeps the cluster map.
const mapRecord = "cluster-map"

// peerCheckTimeout bounds what a restarted node asks its peers before it
// publishes itself.
const peerCheckTimeout = 2 * time.Second

// enterCluster finds the node's cluster map: on disk, from a peer, or, for the
// first node, by creating it. Then it makes gossip and routes by the map.
func (n *Node) enterCluster(ctx context.Context) (*gossip.Gossip, error) {
	self, err := n.reachable(ctx, n.selfRecord(), n.cfg.Join)
	if err != nil {
		return nil, err
	}
	m, err := n.firstMap(ctx, self)
	if err != nil {
		return nil, err
	}
	var others []string
	for _, r := range m.Members {
		if r.ID != n.id && r.State != state.Removed {
			others = append(others, r.RPC)
		}
	}
	if self, err = n.reachable(ctx, self, others); err != nil {
		return nil, err
	}
	if err := n.checkName(m); err != nil {
		return nil, err
	}
	n.startMap.Store(&m)
	n.transport.SetCluster(m.Settings.Cluster)
	// Before the map is saved, so that a newcomer which is interrupted here is one again next time.
	_, member := m.Member(n.id)
	if err := n.guard.Open(ctx, !member && n.cfg.Security >= certs.Prefer); err != nil {
		return nil, err
	}
	if err := n.adopt(m); err != nil {
		return nil, err
	}
	g, err := gossip.New(gossip.Options{
		Self: self, Replace: n.replaces, LostLog: n.store.LogLoss() != "", Map: m, Save: n.saveMap, Exchanger: n.maps, Offer: n.maps.Offer, Seeds: n.cfg.Join, Bind: n.cfg.Gossip,
		Security: n.cfg.Security, Keys: &n.keyring, Transport: n.machine.Gossip, Logger: n.log, Metrics: n.registry,
	})
	if err != nil {
		return nil, err
	}
	n.gossip.Store(g)
	if one, ok := n.mistakes.within(n.quietTime); ok && n.dispensable(g.Map()) {
		n.giveUp(one) // it came while the cluster was created
	}
	if len(n.heard.Members) > 0 {
		_, err = g.Merge(n.heard)
	}
	if err == nil {
		err = n.apply()
	}
	if err != nil {
		return nil, errors.Join(err, g.Close())
	}
	return g, nil
}

// takePart has this node ask other members, and answer them, once it is
// introduced. Until then it exchanges maps and no more: its directory may be an
// older copy, which must not count in a quorum. The caller holds applyMu.
func (n *Node) takePart(introduced bool) {
	switch {
	case n.takesPart.Load():
	case introduced:
		n.transport.SetHandlers(n.handlers()...)
		n.takesPart.Store(true)
		n.clock.Kick()
	default:
		n.transport.SetHandlers(n.firstHandlers()...)
	}
}

// firstHandlers are what a node does for others even before it is introduced.
func (n *Node) firstHandlers() []rpc.Handler {
	return []rpc.Handler{gossip.HandleExchange(n.exchange), n.gossip.Load().HandleOffer(n.exchange), n.guard.Handler(), n.clock.Handler()}
}

// handlers are all that a member does for others.
func (n *Node) handlers() []rpc.Handler {
	return slices.Concat(
		n.firstHandlers(), []rpc.Handler{antientropy.RepairMethod.Handle(n.handleRepair), n.forgetter.Handler(), hintedBucketsMethod.Handle(n.hintedBuckets)},
		rpc.Delayed(slices.Concat(n.coord.Handlers(), n.observer.Handlers()), n.cfg.TestReplicaDelay), n.coord.DiagnosticHandlers(), n.lister.Handlers(), n.census.Handlers(),
		n.source.Handlers(), n.exchanger.Handlers(), n.replica.Handlers(), n.purges.Handlers(), n.tracer.Handlers(), n.backups.Handlers(),
		n.healer.Handlers(), []rpc.Handler{scrubMethod.Handle(n.handleScrub)},
	)
}

// selfRecord is what this start publishes of the node.
func (n *Node) selfRecord() state.Member {
	return state.Member{
		ID: n.id, Name: n.cfg.Name, Zone: n.cfg.Zone, Weight: n.cfg.Weight, Boot: n.store.Identity().Boot, Features: state.Supported,
		HTTP:   withPort(n.cfg.AdvertiseHTTP, n.HTTPAddr()),
		RPC:    withPort(n.cfg.AdvertiseRPC, n.RPCAddr()),
		Gossip: n.cfg.AdvertiseGossip,
	}
}

// withPort replaces port 0 of an advertised address by the one that was bound.
func withPort(advertised, bound string) string {
	host, port, err := net.SplitHostPort(advertised)
	if err != nil || port != "0" {
		return advertised
	}
	_, port, _ = net.SplitHostPort(bound)
	return net.JoinHostPort(host, port)
}

func (n *Node) firstMap(ctx context.Context, self state.Member) (state.Map, error) {
	saved, err := n.loadMap()
	if err == nil && saved.Settings.IsZero() && n.isNew() {
		n.transport.SetHandlers(gossip.HandleExchange(n.greet))
	}
	switch {
	case err != nil:
		return state.Map{}, err
	case !saved.Settings.IsZero():
		n.startMap.Store(&saved)
		if err := n.forgiven(ctx); err != nil {
			return saved, err
		}
		if err := n.checkSettings(saved.Settings); err != nil {
			return saved, err
		}
		n.transport.SetCluster(saved.Settings.Cluster)
		n.guard.FetchRevocations(ctx)
		return saved, n.checkPeers(ctx, saved)
	case len(n.cfg.Join) > 0:
		return n.join(ctx, self)
	case n.store.Identity().Cluster != [16]byte{}:
		return state.Map{}, fmt.Errorf("node: %s belongs to cluster %x and has lost its cluster map: start it with --join and a member of that cluster",
			n.cfg.DataDir, n.store.Identity().Cluster)
	default:
		return n.found(ctx, self)
	}
}

func (n *Node) join(ctx context.Context, self state.Member) (state.Map, error) {
	o := gossip.JoinOptions{Addrs: n.cfg.Join, Fetch: n.maps, ID: n.id, Name: n.cfg.Name, RPC: self.RPC, Replace: n.cfg.Replace,
		Cluster: n.store.Identity().Cluster, Lookup: net.DefaultResolver.LookupHost, OnWait: n.joinWaits, Logger: n.log}
	if n.isNew() {
		o.CreateCluster = n.foundAmong(self)
	}
	if n.cfg.IsSet("partitions") {
		o.Partitions = n.cfg.Partitions
	}
	if n.cfg.IsSet("replicas") {
		o.Replicas = n.cfg.Replicas
	}
	m, err := gossip.Join(ctx, o)
	n.committed.Store(true)
	if err == nil && n.cfg.Replace != "" {
		err = n.toReplace(ctx, m, self)
	}
	return m, err
}

// toReplace finds the member that this node is to replace, and refuses one that
// still answers, or that has the last complete copy of a partition.
func (n *Node) toReplace(ctx context.Context, m state.Map, self state.Member) error {
	dead, err := m.Find(n.cfg.Replace)
	if err != nil {
		return err
	}
	if dead.Successor == n.id {
		return nil
	}
	n.transport.SetCluster(m.Settings.Cluster)
	ctx, cancel := context.WithTimeout(ctx, peerCheckTimeout)
	defer cancel()
	if dead.RPC != self.RPC { // else it is this process that would answer
		if _, err := n.maps.Exchange(ctx, dead.RPC, state.Map{Settings: m.Settings}); err == nil {
			return fmt.Errorf("node: %s, which this node is to replace, answers at %s: stop it for good first, or have it leave", dead.Name, dead.RPC)
		}
	}
	verdict, err := topology.AssessRemoval(m, dead.ID, func(id ring.NodeID) bool { return id != dead.ID })
	if err != nil {
		return err
	}
	if len(verdict.Lost) > 0 {
		return fmt.Errorf("node: %s has the last complete copy of %s: bring it back, or accept the loss with `starling cluster remove %s --force` and start this node without replacing it",
			dead.Name, words.Count(len(verdict.Lost), "partition"), dead.Name)
	}
	n.replaces = dead.ID
	return nil
}

// checkSettings refuses a start that asks for other settings than those the
// cluster was created with.
func (n *Node) checkSettings(s state.Settings) error {
	for _, c := range []struct {
		name       string
		have, want int
	}{
		{"replicas", int(s.Replicas), n.cfg.Replicas},
		{"partitions", int(s.Partitions), n.cfg.Partitions},
	} {
		if n.cfg.IsSet(c.name) && c.have != c.want {
			return fmt.Errorf("node: the cluster of %s was created with %s=%d, and this start asks for %d: it cannot be changed later, so set %s to %d or leave it out",
				n.cfg.DataDir, c.name, c.have, c.want, c.name, c.have)
		}
	}
	return nil
}

// checkPeers asks everybody that the saved map or the configuration knows,
// before this start publishes anything, and refuses the start where
//
//   - a join address that is no member's answers for another cluster than the
//     directory's;
//   - this node was removed, or lacks a feature that the cluster requires;
//   - another process runs with this node's identity, on a copy of its directory.
//
// What they know is merged before this node serves anything: it tells whether
// the directory is an older copy, and a bucket that was dropped meanwhile is not
// served. Peers that do not answer are no matter for the start: gossip goes on
// asking. But the actors of the last stop may be used again only if all members
// answered; see keepActors.
func (n *Node) checkPeers(ctx context.Context, saved state.Map) error {
	ctx, cancel := context.WithTimeout(ctx, peerCheckTimeout)
	defer cancel()
	here := n.selfRecord().RPC
	addrs := slices.DeleteFunc(slices.Clone(n.cfg.Join), func(addr string) bool { return addr == here })
	for _, m := range saved.Members {
		if m.ID != n.id && m.State != state.Removed && !slices.Contains(addrs, m.RPC) {
			addrs = append(addrs, m.RPC)
		}
	}
	type answer struct {
		theirs state.Map
		err    error
	}
	answers, known := make(chan answer, len(addrs)), saved.Summarize()
	for _, addr := range addrs {
		go func() {
			theirs, err := n.checkPeer(ctx, addr, known)
			answers <- answer{theirs, err}
		}()
	}
	errs := []error{n.checkTwin(ctx, saved)}
	all := true
	for range addrs {
		a := <-answers
		all = all && len(a.theirs.Members) > 0
		heard, err := state.Merge(n.heard, a.theirs)
		if err == nil {
			n.heard = heard
		}
		errs = append(errs, a.err, err)
	}
	n.allHeard = all && len(addrs) > 0
	return errors.Join(errs...)
}

// checkPeer is the map of who answers at an address, zero if nobody does.
func (n *Node) checkPeer(ctx context.Context, addr string, known *state.Summarized) (theirs state.Map, err error) {
	saved := known.Map
	theirs, err = n.maps.Fetch(ctx, addr, known)
	isMember := slices.ContainsFunc(saved.Members, func(m state.Member) bool { return m.RPC == addr })
	switch {
	case errors.Is(err, state.ErrNewerRelease):
		return state.Map{}, err
	case errors.Is(err, state.ErrForeignCluster) && isMember:
		// Another node has a member's address, perhaps that member without its disk.
		n.log.Warn("the address of a member answers for another cluster", "addr", addr, "err", err)
		return state.Map{}, nil
	case errors.Is(err, state.ErrForeignCluster) && slices.Contains(n.cfg.Join, addr):
		return state.Map{}, fmt.Errorf("node: %s belongs to cluster %x, but the join address %s answers for another one: give it a member of its own cluster, or start with an empty data directory to join that one (%w)",
			n.cfg.DataDir, saved.Settings.Cluster, addr, err)
	case err != nil:
		n.log.Debug("a peer did not answer before the start", "addr", addr, "err", err)
		return state.Map{}, nil
	}
	return theirs, gossip.CheckRemoved(theirs, n.id)
}

// checkTwin looks whether this node runs already, at the address that it was last
// known by, if that is another one. No other check would tell a copy that was made
// just now: the later start would win, though it lacks what the running node took.
func (n *Node) checkTwin(ctx context.Context, saved state.Map) error {
	last, _ := saved.Member(n.id)
	if last.RPC == "" || last.RPC == n.selfRecord().RPC {
		return nil
	}
	// This very process may be reached there too. It does not exchange maps yet.
	if _, err := n.maps.ExchangeWith(ctx, n.id, last.RPC, state.Map{Settings: saved.Settings}); err != nil {
		return nil
	}
	return fmt.Errorf("node: %s (%v) runs already, at %s: %s is a copy of its data directory. Stop that node to start this one, or start this one with an empty data directory, as a new member",
		last.Name, n.id, last.RPC, n.cfg.DataDir)
}

// keepActors lets the store go on with the actors of its last clean stop once
// two things are known: that no member had seen this start before it was
// published (checkPeers), and that most have seen it since. Then every other
// copy of the directory that is started is found out, and no copy that was
// started before, or at the same time, has used them. Otherwise every partition
// takes a new actor: that is always safe, and costs an entry in the vectors.
func (n *Node) keepActors(ctx context.Context) error {
	if !n.allHeard {
		return nil
	}
	select {
	case <-n.gossip.Load().IdentityConfirmed():
		n.store.ConfirmIdentity()
		n.actorsKept.Store(true)
		n.log.Debug("the actors of the last clean stop may be used again")
	case <-ctx.Done():
	}
	return nil
}

// adopt makes the directory a part of the map's cluster. The map is saved
// first: a directory with a cluster and no map could not start again unaided.
func (n *Node) adopt(m state.Map) error {
	if err := n.saveMap(m); err != nil {
		return err
	}
	if n.store.Identity().Cluster == [16]byte{} {
		if err := n.store.SetCluster(m.Settings.Cluster); err != nil {
			return err
		}
	}
	if have := n.store.Identity().Cluster; have != m.Settings.Cluster {
		return fmt.Errorf("node: %s belongs to cluster %x, its map is of cluster %x: restore the directory or start with an empty one",
			n.cfg.DataDir, have, m.Settings.Cluster)
	}
	return nil
}

func (n *Node) loadMap() (state.Map, error) {
	b, err := n.store.LoadMeta(mapRecord)
	if err != nil || b == nil {
		return state.Map{}, err
	}
	m, err := state.Decode(b)
	if err != nil {
		return m, fmt.Errorf("node: the cluster map in %s: %w", n.cfg.DataDir, err)
	}
	return m, nil
}

func (n *Node) saveMap(m state.Map) error { return n.store.SaveMeta(mapRecord, m.Append(nil)) }

// apply routes by the map as it is now. When it returns, the coordinator
// obeys a map at least as new as the one that was current when it was called.
func (n *Node) apply() error {
	n.applyMu.Lock()
	defer n.applyMu.Unlock()
	g := n.gossip.Load()
	introduced := g.DataDirVerified() && g.Admitted() // before the map is read
	if introduced {
		// The saved map now has a record without votes, so it carries the knowledge of a lost log.
		if err := n.store.AcknowledgeLogLoss(); err != nil {
			return err
		}
	}
	if err := n.applyLocked(); err != nil {
		return err
	}
	n.takePart(introduced)
	return nil
}

// applyLocked is apply for those who hold applyMu.
func (n *Node) applyLocked() error {
	m := n.gossip.Load().Map()
	if self, _ := m.Member(n.id); self.State == state.Removed {
		// This node is about to stop. Until it has, its requests are to be
		// refused by the others, as those of one that does not know.
		return nil
	}
	if !n.gossip.Load().Admitted() {
		return nil // Without a view, the node stores and serves nothing.
	}
	if n.store.LogLoss() != "" {
		// The node cannot change its record before it is introduced, but must not vote meanwhile.
		m = m.WithLogLoss(n.id)
	}
	v, err := m.ViewFrom(n.copies.View())
	if err != nil {
		return fmt.Errorf("node: placing the members: %w", err)
	}
	if !slices.Equal(n.copies.Buckets(), m.Buckets) {
		n.copies.SetBuckets(m.Buckets)
		n.sweeper.Kick()
		n.forgetter.Changed(m.Buckets)
	}
	n.copies.SetPrepared(m.Prepared()) // after the buckets, so that writes do not resume just before a commit
	if self, _ := m.Member(n.id); len(self.Prepared) > 0 && len(n.preparing) == 0 {
		signal(n.abandoned)
	}
	if len(m.Members) != n.memberRecords {
		n.memberRecords = len(m.Members)
		n.clock.Kick()
	}
	if old := n.copies.View(); old != v {
		if n.copies.SetView(v); old == nil {
			close(n.placed)
		}
		n.bootstrapper.Kick()
		n.exchanger.Kick()
	}
	return nil
}

// followMap applies every change of the map.
func (n *Node) followMap(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-n.gossip.Load().Changes():
			if err := n.apply(); err != nil {
				return err
			}
		}
	}
}

// exchange answers a peer's map exchange: with the merged map, after it is
// routed by here.
func (n *Node) exchange(_ context.Context, theirs state.Map) (state.Map, error) {
	if n.gaveUp.Load() {
		return state.Map{}, fmt.Errorf("%w: it has given its cluster up", rpc.ErrNotReady)
	}
	merged, err := n.gossip.Load().Merge(theirs)
	if err != nil {
		return merged, err
	}
	return merged, n.apply()
}

// becomeActive ends the node's joining once nothing is pending.
func (n *Node) becomeActive() {
	g := n.gossip.Load()
	self, _ := g.Map().Member(n.id)
	if v := n.copies.View(); len(self.Losses.Behind) > 0 && !slices.ContainsFunc(self.Losses.Behind.List(), v.IsUnderReplicated) {
		// Other members have taken over the partitions that are left. A failure is retried after the next round.
		_ = g.Update(func(m *state.Member) { m.Losses.Behind = nil })
	}
	if self.State != state.Joining {
		return
	}
	if err := g.Update(func(m *state.Member) { m.State = state.Active }); err != nil {
		n.log.Warn("could not become active, will try again", "err", err)
		return
	}
	n.log.Info("all partitions are filled; the node is active")
}

// members is what the coordinator and the bootstrapper need of gossip.
type members struct{ n *Node }

// Alive is false where the failure detector has looked for a member and not
// found it. Who was never looked for may well be there.
func (m members) Alive(id ring.NodeID) bool {
	g := m.n.gossip.Load()
	return g != nil && !g.Down(id)
}

// Refresh exchanges maps and routes by the result.
func (m members) Refresh(ctx context.Context, id ring.NodeID) error {
	if err := m.n.gossip.Load().Refresh(ctx, id); err != nil {
		return err
	}
	return m.n.apply()
}

// AnnounceFilling implements [antientropy.Membership].
func (m members) AnnounceFilling() error {
	m.n.applyMu.Lock()
	defer m.n.applyMu.Unlock()
	v := m.n.copies.View()
	if err := m.n.gossip.Load().Update(func(self *state.Member) { self.AnnounceBootstrap(v) }); err != nil {
		return err
	}
	return m.n.applyLocked()
}

// SetSettled implements [antientropy.Membership]. No view comes into force
// between the look at the stamps and the change of the bits.
func (m members) SetSettled(claims []ring.PartitionVersion, settled bool) (done []ring.PartitionVersion, err error) {
	m.n.applyMu.Lock()
	defer m.n.applyMu.Unlock()
	v := m.n.copies.View()
	var partitions []int
	for _, c := range claims {
		if p := int(c.Partition); v.Placement(p).Hash == c.PlacementHash {
			done, partitions = append(done, c), append(partitions, p)
		}
	}
	if len(done) == 0 {
		return nil, nil
	}
	err = m.n.gossip.Load().Update(func(self *state.Member) {
		if settled {
			self.MarkInSync(v, partitions...)
		} else {
			self.InSync = self.InSync.Without(partitions...)
		}
	})
	if err != nil {
		return nil, err
	}
	return done, m.n.applyLocked()
}

// cluster is what the HTTP API shows of gossip.
type cluster struct{ n *Node }

// Map is the cluster map, zero while the node serves no cluster.
func (c cluster) Map() state.Map {
	if g := c.n.gossip.Load(); g != nil && !c.n.gaveUp.Load() {
		return g.Map()
	}
	return state.Map{}
}

// View is the placement in force, nil while the node serves no cluster.
func (c cluster) View() *ring.View {
	if c.n.gaveUp.Load() {
		return nil
	}
	return c.n.copies.View()
}

// Alive says whether the failure detector sees a member.
func (c cluster) Alive(id ring.NodeID) bool {
	g := c.n.gossip.Load()
	return g != nil && g.Alive(id)
}
