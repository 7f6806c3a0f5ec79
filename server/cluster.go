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
	"starling/internal/sleep"
	"starling/internal/words"
	"starling/ring"
)

// mapRecord is the name of the store's metadata record that holds the cluster map.
const mapRecord = "cluster-map"

// peerCheckTimeout bounds the queries that a restarted node sends to its peers before it publishes
// its member record.
const peerCheckTimeout = 2 * time.Second

// enterCluster loads the cluster map from disk, fetches it from a peer, or creates a new cluster.
// It then sets up gossip and starts routing by the map.
func (n *Node) enterCluster(ctx context.Context) (*gossip.Gossip, error) {
	self, err := n.advertiser.resolveAdvertised(ctx, n.selfRecord(), n.cfg.Join)
	if err != nil {
		return nil, err
	}

	m, err := n.initialMap(ctx, self)
	if err != nil {
		return nil, err
	}
	if self, err = n.advertiser.resolveAdvertised(ctx, self, n.advertiser.peerAddrs(m)); err != nil {
		return nil, err
	}
	if err := n.checkName(m); err != nil {
		return nil, err
	}
	if self, err = n.inheritLabels(self, m); err != nil {
		return nil, err
	}

	n.startMap.Store(&m)
	if err := n.loadMixedIDs(m); err != nil {
		return nil, err
	}
	n.transport.SetCluster(m.Settings.Cluster)
	if err := n.checkStartFits(ctx, self, m); err != nil {
		return nil, err
	}

	// Initialize access control before saving the map. Once the map is saved, the node no longer
	// counts as new, so a crash in between would skip the setup for new nodes.
	_, member := m.Member(n.id)
	if err := n.guard.Open(ctx, !member && n.cfg.Security >= certs.Prefer); err != nil {
		return nil, err
	}
	if err := n.adopt(m); err != nil {
		return nil, err
	}

	g, err := gossip.New(gossip.Options{
		Self:      self,
		Replace:   n.replaces,
		LostLog:   n.store.LogLoss() != "",
		Map:       m,
		Save:      n.saveMap,
		Exchanger: n.maps,
		Offer:     n.maps.Offer,
		Identify:  n.maps.Identify,
		Seeds:     n.cfg.Join,
		Lookup:    n.machine.Lookup,
		Bind:      n.cfg.Gossip,
		Security:  n.cfg.Security,
		Keys:      &n.keyring,
		Transport: n.machine.Gossip,
		Logger:    n.log,
		Metrics:   n.registry,
	})
	if err != nil {
		return nil, err
	}

	if n.mustAwaitSecondMember(g.Map()) {
		n.log.Info("not serving clients yet", "why", errNeedsSecondMember)
		n.needsSecondMember.Store(true)
	}

	n.gossip.Store(g)
	if call, ok := n.misdirected.within(n.quietTime); ok && n.canAbandon(g.Map()) {
		n.abandonCluster(call) // the call arrived while the cluster was being created
	}
	if len(n.startupCheck.merged.Members) > 0 {
		_, err = g.Merge(n.startupCheck.merged)
	}

	if err == nil {
		// Without this step, the node would report that it is ready just before it can reach a
		// quorum.
		publishing, cancel := context.WithTimeout(ctx, peerCheckTimeout)
		defer cancel()
		g.PublishStart(publishing, n.startupCheck.responders)
		err = n.apply()
	}

	if err != nil {
		return nil, errors.Join(err, g.Close())
	}
	return g, nil
}

// updateHandlers enables all node-to-node requests once a peer has saved this node's start.
// Until then, only the handlers of initialHandlers are installed, because the directory may be a
// stale copy that must not count towards a quorum. The caller must hold applyMu.
func (n *Node) updateHandlers(verified bool) {
	switch {
	case n.participating.Load():
	case verified:
		n.transport.SetHandlers(n.handlers()...)
		n.participating.Store(true)
		n.clock.Kick()
	default:
		n.transport.SetHandlers(n.initialHandlers()...)
	}
}

// initialHandlers returns the RPC handlers that are safe to serve before the data directory is
// verified.
func (n *Node) initialHandlers() []rpc.Handler {
	return []rpc.Handler{
		gossip.HandleIdentify(n.advertiser.identity),
		gossip.HandleExchange(n.exchange),
		n.gossip.Load().HandleOffer(n.exchange),
		n.guard.Handler(),
		n.clock.Handler(),
	}
}

// handlers returns all RPC handlers of a full member.
func (n *Node) handlers() []rpc.Handler {
	return slices.Concat(
		n.initialHandlers(),
		[]rpc.Handler{
			antientropy.RepairMethod.Handle(n.handleRepair),
			n.forgetter.Handler(),
			hintedBucketsMethod.Handle(n.hintedBuckets),
			spaceMethod.Handle(n.handleSpace),
		},
		rpc.WithDelay(slices.Concat(n.coord.Handlers(), n.observer.Handlers()), n.cfg.TestReplicaDelay),
		n.coord.DiagnosticHandlers(),
		n.lister.Handlers(),
		n.census.Handlers(),
		n.quotas.Handlers(),
		n.watcher.Handlers(),
		n.feeds.Handlers(),
		n.transferServer.Handlers(),
		n.exchanger.Handlers(),
		n.replicaServer.Handlers(),
		n.purges.Handlers(),
		n.tracer.Handlers(),
		n.top.Handlers(),
		n.backups.Handlers(),
		n.links.Handlers(),
		n.healer.Handlers(),
		n.redis.Handlers(),
		[]rpc.Handler{scrubMethod.Handle(n.handleScrub), relayMethod.Handle(n.handleRelay)},
	)
}

// selfRecord returns the member record that this process publishes.
func (n *Node) selfRecord() state.Member {
	identity := n.store.Meta().Identity()
	return state.Member{
		ID:        n.id,
		Name:      n.cfg.Name,
		Zone:      n.cfg.Zone,
		Weight:    n.cfg.Weight,
		Boot:      identity.Boot,
		CrashBoot: identity.CrashBoot,
		Features:  state.Supported(),
		HTTP:      withPort(n.cfg.AdvertiseHTTP, n.HTTPAddr()),
		RPC:       withPort(n.cfg.AdvertiseRPC, n.RPCAddr()),
		Gossip:    n.cfg.AdvertiseGossip,
	}
}

// withPort replaces port 0 in an advertised address with the port that was actually bound.
func withPort(advertised, bound string) string {
	host, port, err := net.SplitHostPort(advertised)
	if err != nil || port != "0" {
		return advertised
	}
	_, port, _ = net.SplitHostPort(bound)
	return net.JoinHostPort(host, port)
}

func (n *Node) initialMap(ctx context.Context, self state.Member) (state.Map, error) {
	saved, err := n.loadMap()
	if err == nil && saved.Settings.IsZero() && n.isNew() {
		n.transport.SetHandlers(gossip.HandleIdentify(n.advertiser.identity),
			gossip.HandleExchange(n.exchangeAsNewcomer))
	}

	switch {
	case err != nil:
		return state.Map{}, err
	case !saved.Settings.IsZero():
		n.startMap.Store(&saved)
		if err := n.resumeAbandoned(ctx); err != nil {
			return saved, err
		}
		if err := n.checkSettings(saved.Settings); err != nil {
			return saved, err
		}

		n.transport.SetCluster(saved.Settings.Cluster)
		n.guard.FetchRevocations(ctx)
		n.startupCheck, err = n.checkPeers(ctx, saved)
		return saved, err
	case len(n.cfg.Join) > 0:
		return n.join(ctx, self)
	case n.store.Meta().Identity().Cluster != [16]byte{}:
		return state.Map{}, fmt.Errorf(
			"%s belongs to cluster %x but has no cluster map: "+
				"start the node with --join and the address of a member of that cluster",
			n.cfg.DataDir, n.store.Meta().Identity().Cluster)
	default:
		return n.createStandalone(ctx, self)
	}
}

func (n *Node) join(ctx context.Context, self state.Member) (state.Map, error) {
	o := gossip.JoinOptions{
		Addrs:    n.cfg.Join,
		Fetch:    n.maps,
		ID:       n.id,
		Name:     n.cfg.Name,
		RPC:      self.RPC,
		Replace:  n.cfg.Replace,
		Cluster:  n.store.Meta().Identity().Cluster,
		Lookup:   n.machine.Lookup,
		Identify: n.maps.Identify,
		OnWait:   n.setWaitReason,
		Logger:   n.log,
	}
	if n.isNew() {
		o.CreateCluster = n.createForJoinList(self)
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
		err = n.prepareReplacement(ctx, m, self)
	}
	return m, err
}

// prepareReplacement looks up the member that this node is configured to replace. It returns an
// error if that member still responds or holds the last in-sync replica of a partition.
func (n *Node) prepareReplacement(ctx context.Context, m state.Map, self state.Member) error {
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

	if dead.RPC != self.RPC { // otherwise this process would respond to its own request
		if _, err := n.maps.Exchange(ctx, dead.ID, dead.RPC, state.Map{Settings: m.Settings}); err == nil {
			return fmt.Errorf(
				"cannot replace %s: it is still running at %s; stop it permanently first, "+
					"or use `starling cluster leave`",
				dead.Name, dead.RPC)
		}
	}

	impact, err := topology.AssessRemoval(m, []ring.NodeID{dead.ID}, func(id ring.NodeID) bool { return id != dead.ID })
	if err != nil {
		return err
	}
	if len(impact.Lost) > 0 {
		return fmt.Errorf(
			"cannot replace %s: it holds the last complete replica of %s; bring it back, or accept the data loss "+
				"with `starling cluster remove %s --force` and start this node with --zone %q and without --replace",
			dead.Name, words.Count(len(impact.Lost), "partition"), dead.Name, dead.Zone)
	}

	n.replaces = dead.ID
	return nil
}

// checkSettings returns an error if the configuration conflicts with the immutable settings that
// the cluster was created with.
func (n *Node) checkSettings(s state.Settings) error {
	immutable := []struct {
		name       string
		have, want int
	}{
		{"replicas", int(s.Replicas), n.cfg.Replicas},
		{"partitions", int(s.Partitions), n.cfg.Partitions},
	}
	for _, c := range immutable {
		if n.cfg.IsSet(c.name) && c.have != c.want {
			return fmt.Errorf(
				"the cluster in %s was created with %s=%d, but the configuration specifies %d: "+
					"this setting cannot be changed, so set %s to %d or omit it; %s",
				n.cfg.DataDir, c.name, c.have, c.want, c.name, c.have, gossip.MigrationAdvice)
		}
	}

	return nil
}

// peerCheck is the result of [Node.checkPeers].
type peerCheck struct {
	merged       state.Map // the merge of the maps that the peers returned
	responders   []string  // the RPC addresses of those peers, the fastest first
	allResponded bool      // whether every member and every join address responded
}

// checkPeers queries every peer in the saved map or the join list before this node publishes
// anything. It returns an error if:
//
//   - a join address that does not belong to a member responds for a different cluster;
//   - this node was removed, or lacks a feature that the cluster requires;
//   - another process is running with this node's identity on a copy of its data directory.
//
// The peers' maps are merged before this node serves requests. This detects a stale data directory,
// and prevents serving a bucket that was dropped while the node was down. Unresponsive peers do not
// block the start, because gossip keeps retrying them. However, the node may reuse its previous
// actors only if all members responded; see confirmActors.
func (n *Node) checkPeers(ctx context.Context, saved state.Map) (check peerCheck, _ error) {
	ctx, cancel := context.WithTimeout(ctx, peerCheckTimeout)
	defer cancel()

	selfAddr := n.selfRecord().RPC
	addrs := slices.DeleteFunc(slices.Clone(n.cfg.Join), func(addr string) bool { return addr == selfAddr })
	for _, m := range saved.Members {
		if m.ID != n.id && m.State != state.Removed && !slices.Contains(addrs, m.RPC) {
			addrs = append(addrs, m.RPC)
		}
	}

	type response struct {
		addr   string
		node   ring.NodeID
		remote state.Map
		err    error
	}

	responses := make(chan response, len(addrs))
	known := saved.Summarize()
	for _, addr := range addrs {
		go func() {
			node, remote, err := n.checkPeer(ctx, addr, known)
			responses <- response{addr, node, remote, err}
		}()
	}

	errs := []error{n.checkDuplicate(ctx, saved)}
	responded := map[ring.NodeID]bool{n.id: true}
	for range addrs {
		a := <-responses
		if len(a.remote.Members) > 0 {
			check.responders = append(check.responders, a.addr)
			responded[a.node] = true
		}

		merged, err := state.Merge(check.merged, a.remote)
		if err == nil {
			check.merged = merged
		}
		errs = append(errs, a.err, err)
	}

	isMissing := func(m state.Member) bool { return m.State != state.Removed && !responded[m.ID] }
	check.allResponded = len(check.responders) == len(addrs) &&
		len(addrs) > 0 && !slices.ContainsFunc(saved.Members, isMissing)
	return check, errors.Join(errs...)
}

// checkPeer fetches the cluster map of the node at addr. It returns a zero map if there is no
// response. node is the member that responded at its saved address, or else [gossip.AnyNode].
func (n *Node) checkPeer(
	ctx context.Context, addr string, known *state.Summarized,
) (node ring.NodeID, remote state.Map, err error) {
	saved := known.Map
	for _, m := range saved.Members {
		if m.RPC == addr && m.ID != n.id && m.State != state.Removed {
			node = m.ID
		}
	}

	remote, err = n.maps.Fetch(ctx, node, addr, known)
	if errors.Is(err, rpc.ErrWrongNode) && node != gossip.AnyNode {
		// Another node has taken the address. Its map can still reveal a stale data directory.
		node = gossip.AnyNode
		remote, err = n.maps.Fetch(ctx, node, addr, known)
	}

	isMember := slices.ContainsFunc(saved.Members, func(m state.Member) bool { return m.RPC == addr })
	switch {
	case errors.Is(err, state.ErrNewerRelease):
		return node, state.Map{}, err
	case errors.Is(err, state.ErrForeignCluster) && isMember:
		// A node of another cluster is listening at this member's address. It may be the member
		// itself, restarted with an empty disk.
		n.log.Warn("a member's address is in use by a node of another cluster", "addr", addr, "err", err)
		return node, state.Map{}, nil
	case errors.Is(err, state.ErrForeignCluster) && slices.Contains(n.cfg.Join, addr):
		return node, state.Map{}, fmt.Errorf(
			"%s belongs to cluster %x, but join address %s belongs to another cluster: "+
				"join a member of the original cluster, or keep this directory "+
				"and use an empty data directory to join the other one (%w)",
			n.cfg.DataDir, saved.Settings.Cluster, addr, err)
	case err != nil:
		n.log.Debug("peer did not respond to the startup check", "addr", addr, "err", err)
		return node, state.Map{}, nil
	}

	return node, remote, gossip.CheckRemoved(remote, n.id)
}

// checkDuplicate returns an error if a node with this identity is still running at a previous,
// different address. No other check detects a fresh copy of a data directory. The copy would take
// over because it started later, although it lacks the running node's latest writes.
func (n *Node) checkDuplicate(ctx context.Context, saved state.Map) error {
	last, _ := saved.Member(n.id)
	if last.RPC == "" || last.RPC == n.selfRecord().RPC {
		return nil
	}

	// The old address may still resolve to this process. The exchange then fails, as it should,
	// because this process does not serve map exchanges yet.
	if _, err := n.maps.Exchange(ctx, n.id, last.RPC, state.Map{Settings: saved.Settings}); err != nil {
		return nil
	}

	return fmt.Errorf(
		"%s (%v) is already running at %s, and %s is a copy of its data directory: "+
			"stop that node first, or start this one with an empty data directory as a new member",
		last.Name, n.id, last.RPC, n.cfg.DataDir)
}

// confirmActors allows the store to reuse the actors from its last clean shutdown once two
// conditions hold: no member had seen this boot number before it was published (see checkPeers),
// and a majority has seen it since. Any copy of the directory that starts later is then detected,
// and no copy that started earlier or concurrently can have used those actors. Otherwise every
// partition gets a new actor, which is always safe but adds an entry to version vectors.
func (n *Node) confirmActors(ctx context.Context) error {
	if !n.startupCheck.allResponded {
		return nil
	}

	select {
	case <-n.gossip.Load().IdentityConfirmed():
		n.store.ConfirmIdentity()
		n.actorsConfirmed.Store(true)
		n.log.Debug("reusing the actors from the last clean shutdown")
	case <-ctx.Done():
	}
	return nil
}

// adopt binds the data directory to the cluster of m. It saves the map first, because a directory
// with a cluster ID but no map cannot restart without --join.
func (n *Node) adopt(m state.Map) error {
	if err := n.saveMap(m); err != nil {
		return err
	}
	if n.store.Meta().Identity().Cluster == [16]byte{} {
		if err := n.store.Meta().SetCluster(m.Settings.Cluster); err != nil {
			return err
		}
	}
	if have := n.store.Meta().Identity().Cluster; have != m.Settings.Cluster {
		return fmt.Errorf(
			"%s belongs to cluster %x, but its cluster map belongs to cluster %x: "+
				"restore the directory, or move it aside and start with an empty one",
			n.cfg.DataDir, have, m.Settings.Cluster)
	}

	return nil
}

func (n *Node) loadMap() (state.Map, error) {
	b, err := n.store.Meta().Load(mapRecord)
	if err != nil || b == nil {
		return state.Map{}, err
	}

	m, err := state.Decode(b)
	if err != nil {
		return m, fmt.Errorf("decode cluster map in %s: %w", n.cfg.DataDir, err)
	}
	return m, nil
}

func (n *Node) saveMap(m state.Map) error { return n.store.Meta().Save(mapRecord, m.Append(nil)) }

// apply puts the current cluster map into effect. When it returns, the coordinator routes by a map
// at least as new as the map at the time of the call.
func (n *Node) apply() error {
	n.applyMu.Lock()
	defer n.applyMu.Unlock()

	g := n.gossip.Load()
	verified := g.StartSaved() && g.Admitted() // must be checked before the map is read
	if verified {
		// The saved cluster map now records that this node must not vote, so the store's log loss
		// marker can be cleared.
		if err := n.store.AcknowledgeLogLoss(); err != nil {
			return err
		}
	}

	if err := n.applyLocked(); err != nil {
		return err
	}

	n.updateHandlers(verified)
	if n.local.View() != nil && !n.isPlaced() {
		close(n.placed)
	}
	return nil
}

// isPlaced reports whether the node's first view of the ring has taken effect.
func (n *Node) isPlaced() bool {
	select {
	case <-n.placed:
		return true
	default:
		return false
	}
}

// applyLocked installs the buckets and the ring view of the current map. The caller must hold
// applyMu.
func (n *Node) applyLocked() error {
	m := n.gossip.Load().Map()
	if self, _ := m.Member(n.id); self.State == state.Removed {
		// This node was removed and is about to stop. Keep the old view, so that the other members
		// reject its remaining requests as stale.
		return nil
	}
	if !n.gossip.Load().Admitted() {
		return nil // Without a view, the node stores and serves nothing.
	}
	if n.store.LogLoss() != "" {
		// The node cannot update its member record until its data directory is verified, but it
		// must already stop voting.
		m = m.WithLogLoss(n.id)
	}

	n.trackMixedIDs(m)

	v, err := m.ViewFrom(n.local.View())
	if err != nil {
		return fmt.Errorf("compute partition placement: %w", err)
	}

	hasNewLayout := n.store.Indexes().PreferLegacy(len(m.MembersLacking(state.FullIndexes)) > 0)
	if hasNewLayout || !slices.Equal(n.local.Buckets(), m.Buckets) {
		n.local.SetBuckets(m.Buckets)
		sleep.Wake(n.newBuckets)
		n.sweeper.Kick()
		n.feeds.Kick()
		n.watcher.Kick()
		n.forgetter.Changed(m.Buckets)
	}

	// Update the prepared changes after the buckets. In the opposite order, writes to a bucket
	// could resume before its committed change is installed.
	n.local.SetPrepared(m.Prepared())
	if self, _ := m.Member(n.id); len(self.Prepared) > 0 && len(n.preparing) == 0 {
		sleep.Wake(n.abandoned)
	}
	if len(m.Members) != n.memberRecords {
		n.memberRecords = len(m.Members)
		n.clock.Kick()
	}

	if n.local.View() != v {
		n.local.SetView(v)
		n.bootstrapper.Kick()
		n.exchanger.Kick()
		n.watcher.Kick()
	}

	if n.needsSecondMember.Load() && hasSecondWriter(v) {
		// Clear the flag only after installing the view, so that the first write is also sent to
		// the second member.
		n.needsSecondMember.Store(false)
	}
	return nil
}

// followMap calls apply whenever the cluster map changes, until ctx is done.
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

// exchange handles a peer's map exchange. It merges the peer's map, puts the result into effect,
// and then returns it.
func (n *Node) exchange(_ context.Context, remote state.Map) (state.Map, error) {
	if n.clusterAbandoned.Load() {
		return state.Map{}, fmt.Errorf(
			"%w: the node has stopped serving the cluster that it created, "+
				"because another cluster lists its address as a member",
			rpc.ErrNotReady)
	}

	merged, err := n.gossip.Load().Merge(remote)
	if err != nil {
		return merged, err
	}
	return merged, n.apply()
}

// becomeActive moves the node from Joining to Active. It is called once the node has all its
// partitions, except any that await a member that is down.
func (n *Node) becomeActive() {
	g := n.gossip.Load()
	self, _ := g.Map().Member(n.id)
	v := n.local.View()
	if len(self.Losses.Behind) > 0 && !slices.ContainsFunc(self.Losses.Behind.List(), v.IsUnderReplicated) {
		// The partitions that this node has not caught up on are fully replicated on other members,
		// so stop tracking them. If the update fails, it is retried after the next round.
		_ = g.Update(func(m *state.Member) { m.Losses.Behind = nil })
	}
	if self.State != state.Joining {
		return
	}
	if err := g.Update(func(m *state.Member) { m.State = state.Active }); err != nil {
		n.log.Warn("failed to mark the node active; will retry", "err", err)
		return
	}
	n.log.Info("all partitions are copied; the node is active")
}

// members adapts gossip to the membership interfaces of the coordinator and the bootstrapper.
type members struct{ n *Node }

// Alive reports whether a member may be up. A member that the failure detector has not probed yet
// counts as alive.
func (m members) Alive(id ring.NodeID) bool {
	g := m.n.gossip.Load()
	return g != nil && !g.Down(id)
}

// Refresh exchanges cluster maps with a member and puts the result into effect.
func (m members) Refresh(ctx context.Context, id ring.NodeID) error {
	if err := m.n.gossip.Load().Refresh(ctx, id); err != nil {
		return err
	}
	return m.n.apply()
}

// AnnounceBootstrap implements [antientropy.Membership].
func (m members) AnnounceBootstrap(partitions []int) error {
	m.n.applyMu.Lock()
	defer m.n.applyMu.Unlock()
	v := m.n.local.View()
	announce := func(self *state.Member) { self.AnnounceBootstrap(v, partitions) }
	if err := m.n.gossip.Load().Update(announce); err != nil {
		return err
	}
	return m.n.applyLocked()
}

// SetInSync implements [antientropy.Membership]. It holds applyMu so that the view cannot change
// between checking the placement hashes and updating the in-sync bits.
func (m members) SetInSync(versions []ring.PartitionVersion, inSync bool) (done []ring.PartitionVersion, err error) {
	m.n.applyMu.Lock()
	defer m.n.applyMu.Unlock()

	v := m.n.local.View()
	var partitions []int
	for _, c := range versions {
		if p := int(c.Partition); v.Placement(p).Hash == c.PlacementHash {
			done, partitions = append(done, c), append(partitions, p)
		}
	}

	if len(done) == 0 {
		return nil, nil
	}

	err = m.n.gossip.Load().Update(func(self *state.Member) {
		if inSync {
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

// cluster exposes the gossip state to the HTTP API.
type cluster struct{ n *Node }

// Map returns the cluster map, or a zero map if the node is not serving a cluster.
func (c cluster) Map() state.Map {
	if c.n.mayServeClients() {
		return c.n.gossip.Load().Map()
	}
	return state.Map{}
}

// View returns the current placement, or nil if the node is not serving a cluster.
func (c cluster) View() *ring.View {
	if !c.n.mayServeClients() {
		return nil
	}
	return c.n.local.View()
}

// Alive reports whether the failure detector considers a member alive.
func (c cluster) Alive(id ring.NodeID) bool {
	g := c.n.gossip.Load()
	return g != nil && g.Alive(id)
}
