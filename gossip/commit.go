package gossip

import (
	"errors"
	"fmt"
	"slices"

	"starling/gossip/state"
	"starling/internal/certs"
	"starling/internal/invariant"
	"starling/internal/sleep"
	"starling/ring"
)

// Update changes this node's own record. change receives a copy of the record to modify. It must
// replace bit sets such as InSync rather than modify them in place, and must not call methods of
// Gossip. The new record is saved before it is published, and is sent to live peers asynchronously.
//
// Update returns [state.ErrInvalid] if change modifies ID, Boot or Version, moves State backwards
// or exceeds a limit. If change modifies nothing, Update does nothing and returns nil.
func (g *Gossip) Update(change func(*state.Member)) error {
	g.commitMu.Lock()
	defer g.commitMu.Unlock()

	if err := g.checkRunning(); err != nil {
		return err
	}

	cur := g.current.Load()
	old, _ := cur.Member(g.self.ID)
	if !g.isCurrentStart(old) {
		return ErrDataDirUnverified
	}

	next := old
	change(&next)
	if err := checkUpdate(old, next); err != nil {
		return err
	}
	if next.Name != old.Name {
		if err := cur.CheckName(next.Name, next.ID); err != nil {
			return err
		}
	}
	if cur.With(next).Hash() == cur.hash {
		return nil
	}
	if next.State > old.State && next.State >= state.Leaving {
		next.Epoch = max(next.Epoch, cur.Epoch()+1)
	}

	return g.commit(cur.With(g.withNextVersion(next)), true)
}

// withNextVersion assigns the next Version to this node's record. The caller must hold commitMu.
func (g *Gossip) withNextVersion(self state.Member) state.Member {
	// Never reuse a sequence number, even after a failed save: the record may still have reached
	// the disk.
	g.seq++
	self.Version = self.Boot<<32 | uint64(g.seq)
	if self.HasStart(g.token) {
		return self.WithStart(g.token)
	}
	return self
}

// renew republishes this node's record with a new Version and no other change. A stale copy of the
// data directory can be detected only if the node has published something since the copy was made.
func (g *Gossip) renew() error {
	g.commitMu.Lock()
	defer g.commitMu.Unlock()

	if err := g.checkRunning(); err != nil || !g.isStartPublished() {
		return err
	}

	cur := g.current.Load()
	self, _ := cur.Member(g.self.ID)
	return g.commit(cur.With(g.withNextVersion(self)), true)
}

// RecordSavedEpoch records in the map that the given members have persisted a map with this epoch.
// That holds for a member once [Gossip.Refresh] has succeeded for it. Any node that has this record
// will reject an older copy of such a member's data directory.
func (g *Gossip) RecordSavedEpoch(epoch uint64, ids []ring.NodeID) error {
	g.commitMu.Lock()
	defer g.commitMu.Unlock()
	if err := g.checkRunning(); err != nil {
		return err
	}
	return g.commitChange(g.current.Load().WithSavedEpoch(epoch, ids))
}

func checkUpdate(old, next state.Member) error {
	if next.ID != old.ID || next.Boot != old.Boot || next.Version != old.Version {
		return fmt.Errorf("%w: an update may not change ID, Boot or Version", state.ErrInvalid)
	}
	if next.SavedEpoch != old.SavedEpoch || !slices.Equal(next.Starts, old.Starts) {
		return fmt.Errorf("%w: an update may not change Starts or SavedEpoch", state.ErrInvalid)
	}
	if next.Successor != old.Successor {
		return fmt.Errorf("%w: a member cannot name its own successor", state.ErrInvalid)
	}
	if next.Forced != old.Forced {
		return fmt.Errorf("%w: a member cannot remove itself by force", state.ErrInvalid)
	}

	if next.State < old.State {
		return fmt.Errorf("%w: a member cannot go back from %v to %v", state.ErrInvalid, old.State, next.State)
	}
	if next.Epoch < old.Epoch {
		return fmt.Errorf("%w: an epoch cannot go back from %d to %d", state.ErrInvalid, old.Epoch, next.Epoch)
	}

	if next.State == state.Removed {
		next.InSync = nil
		next.Starts = nil
		next.SavedEpoch = 0
	}

	return next.Validate()
}

// AdvanceState moves any member's lifecycle state forward on behalf of an administrator. It does
// nothing if the member has already reached that state, and returns [ErrUnknownMember] if id is not
// in the map.
//
// Taking a member out of the ring also raises the epoch. The ring may return to an earlier layout,
// for example when a newly joined member is removed. It must not reuse that layout's placement
// hashes, because writes bypassed some nodes in the meantime.
func (g *Gossip) AdvanceState(id ring.NodeID, to state.Lifecycle) error {
	g.commitMu.Lock()
	defer g.commitMu.Unlock()

	if err := g.checkRunning(); err != nil {
		return err
	}

	m := g.current.Load().Map
	if to == state.Leaving {
		m = m.DismissRepairedLosses()
	}

	m, err := withState(m, id, to)
	if err != nil {
		return err
	}
	return g.commitChange(m)
}

func withState(m state.Map, id ring.NodeID, to state.Lifecycle) (state.Map, error) {
	r, ok := m.Member(id)
	switch {
	case !ok:
		return m, fmt.Errorf("%w: %v", ErrUnknownMember, id)
	case !to.Valid():
		return m, fmt.Errorf("%w: %v", state.ErrInvalid, to)
	case r.State >= to:
		return m, nil
	}

	r.State = to
	if to >= state.Leaving {
		r.Epoch = m.Epoch() + 1
	}
	return m.With(r), nil
}

// Remove advances members to the Removed state in one saved change, and records that their replicas
// are lost. If force is true and some partitions have no in-sync replica, the same change marks the
// removals as forced, even if a member was removed earlier. See [state.Map.MarkForced].
func (g *Gossip) Remove(ids []ring.NodeID, force bool) error {
	g.commitMu.Lock()
	defer g.commitMu.Unlock()

	if err := g.checkRunning(); err != nil {
		return err
	}

	m := g.current.Load().Map
	for _, id := range ids {
		if r, _ := m.Member(id); r.State == state.Removed {
			continue
		}

		var err error
		if m, err = withState(m, id, state.Removed); err != nil {
			return err
		}

		r, _ := m.Member(id)
		r.RecordDataLoss()
		m = m.With(r)
	}

	if force {
		for _, id := range ids {
			m = m.MarkForced(id)
		}
	}
	return g.commitChange(m)
}

// Replace atomically removes the member dead and gives its ring slot to successor. The caller must
// first verify that dead is not running. Repeating a replacement is a no-op. force has the same
// meaning as in [Gossip.Remove].
//
// Replace returns [ErrUnknownMember] if either member is not in the map. It returns
// [state.ErrInvalid] if dead is this node or already has a different successor, or if successor
// equals dead, is leaving or removed, or has already replaced another member.
func (g *Gossip) Replace(dead, successor ring.NodeID, force bool) error {
	g.commitMu.Lock()
	defer g.commitMu.Unlock()

	if err := g.checkRunning(); err != nil {
		return err
	}
	if dead == g.self.ID {
		return fmt.Errorf("%w: this node (%v) is running and cannot be replaced", state.ErrInvalid, dead)
	}

	m, err := g.current.Load().Replace(dead, successor)
	switch {
	case errors.Is(err, state.ErrUnknownMember):
		return fmt.Errorf("%w: %w", ErrUnknownMember, err)
	case err != nil:
		return err
	}

	if force {
		m = m.MarkForced(dead)
	}
	return g.commitChange(m)
}

// lostEpochMargin is an upper estimate of how far lost members may have raised the epoch since
// their last contact. An isolated member raises the epoch only for a repair or a requested
// membership change. It cannot purge, because a purge needs all members.
const lostEpochMargin = 1000

// AcceptLosses accepts the data losses that have put partitions in doubt, and all lost logs. It
// also raises the epoch above any Paxos ballot that the lost members may have used, and restarts
// the change feeds, whose readers may have received the lost writes.
func (g *Gossip) AcceptLosses() error {
	g.commitMu.Lock()
	defer g.commitMu.Unlock()
	if err := g.checkRunning(); err != nil {
		return err
	}
	m := g.current.Load().AcceptLosses().AcceptLogLosses().RaiseEpoch(g.self.ID, lostEpochMargin)
	return g.commitChange(m.WithBuckets(g.self.ID, m.Buckets.RestartFeeds(g.self.ID)))
}

// Merge merges another node's map into this node's map and returns the result. It is the receiving
// side of a map exchange. The first map that cannot have come from a newcomer verifies this node's
// data directory (see [Gossip.DataDirVerified]), after which the current start is added to the map.
//
// A map from another cluster is rejected with [state.ErrForeignCluster] or [state.ErrSettings] and
// changes nothing. If the map shows that this node's data directory is stale, Merge returns
// [ErrStaleDataDir] and Run stops with the same error.
func (g *Gossip) Merge(remote state.Map) (state.Map, error) {
	m, _, err := g.merge(AnyNode, remote)
	return m, err
}

// merge implements [Gossip.Merge]. sender is the node that sent remote, or AnyNode if unknown.
func (g *Gossip) merge(sender ring.NodeID, remote state.Map) (m state.Map, changed bool, err error) {
	g.commitMu.Lock()
	defer g.commitMu.Unlock()

	if err := g.checkRunning(); err != nil {
		return state.Map{}, false, err
	}

	cur := g.current.Load()
	if cur.isSame(remote) && g.isStartPublished() {
		g.recordStartSaved(remote)
		return cur.Map, false, nil
	}

	merged, err := state.Merge(cur.Map, remote)
	if err != nil {
		return state.Map{}, false, err
	}

	if reason := state.DetectRollback(cur.Map, remote, g.self.ID); reason != "" {
		return state.Map{}, false, g.fail(staleDataDirError(g.self, reason))
	}
	if g.opt.Security == certs.Require {
		if err := checkNoRenames(cur.Map, merged); err != nil {
			return state.Map{}, false, err
		}
	}

	g.recordStartSaved(remote)
	began := g.isStartPublished()
	if merged, err = g.recordStart(merged, g.canVerifyDataDir(sender, remote, merged)); err != nil {
		return state.Map{}, false, g.fail(err)
	}
	if merged.Hash() == cur.hash {
		return cur.Map, false, nil
	}
	if err := g.commit(merged, !began); err != nil {
		return state.Map{}, false, err
	}

	return merged, true, nil
}

// canVerifyDataDir reports whether the map remote, which shows no rollback, verifies this node's
// data directory. merged is the result of merging remote.
//
// A newcomer, which is a member that is not established yet, may have copied its map from this
// node, and would then accept even a stale directory. The start that this node published next would
// make the cluster reject the current directory too. A newcomer's map therefore counts only if no
// other established member remains. If the sender is unknown, any newcomer in remote may be the
// sender, so this node has to fetch a map from an established member itself.
func (g *Gossip) canVerifyDataDir(sender ring.NodeID, remote, merged state.Map) bool {
	mayBeFromNewcomer := slices.ContainsFunc(remote.Members, func(r state.Member) bool {
		return r.ID != g.self.ID && r.State == state.Joining && !isEstablished(r) &&
			(sender == AnyNode || sender == r.ID)
	})
	hasEstablishedPeer := slices.ContainsFunc(merged.Members, func(r state.Member) bool {
		return r.ID != g.self.ID && isEstablished(r)
	})
	return len(remote.Members) > 0 && (!mayBeFromNewcomer || !hasEstablishedPeer)
}

// recordStartSaved records whether a peer's map contains the current start. A node saves a map
// before it sends that map.
func (g *Gossip) recordStartSaved(remote state.Map) {
	if self, _ := remote.Member(g.self.ID); self.HasStart(g.token) && !g.startSaved.Swap(true) {
		sleep.Wake(g.changes)
	}
}

// recordConfirmation counts a peer as confirming this node's identity if the peer's map contains
// the current start. The caller must already have merged that map, which checks that it has no
// unknown starts of this node. Peers that were not in the map at startup do not count, because all
// of their information may have come from this node.
func (g *Gossip) recordConfirmation(by ring.NodeID, remote state.Map) {
	self, _ := remote.Member(g.self.ID)
	g.confirmMu.Lock()
	defer g.confirmMu.Unlock()

	if _, isInitial := g.initialPeers[by]; !isInitial || !self.HasStart(g.token) || g.isConfirmed() {
		return
	}

	g.initialPeers[by] = true
	confirmations := 0
	for _, done := range g.initialPeers {
		if done {
			confirmations++
		}
	}

	if 2*confirmations > len(g.initialPeers) {
		close(g.confirmed)
	}
}

// needsConfirmation reports whether this node is still waiting for the peer to confirm its
// identity.
func (g *Gossip) needsConfirmation(id ring.NodeID) bool {
	g.confirmMu.Lock()
	defer g.confirmMu.Unlock()
	done, isInitial := g.initialPeers[id]
	return isInitial && !done && !g.isConfirmed()
}

// isConfirmed reports whether the IdentityConfirmed channel is closed.
func (g *Gossip) isConfirmed() bool {
	select {
	case <-g.confirmed:
		return true
	default:
		return false
	}
}

// commitChange commits a locally made change, unless m equals the current map. If the change leaves
// this node as the only member, it also adds the current start to the map, since no peer remains to
// verify the data directory.
func (g *Gossip) commitChange(m state.Map) error {
	m, err := g.recordStart(m, false)
	if err != nil {
		return err
	}
	if m.Hash() == g.current.Load().hash {
		return nil
	}
	return g.commit(m, true)
}

// commit saves m and then publishes it as the current map. local is true if the change originated
// on this node. The caller must hold commitMu.
func (g *Gossip) commit(m state.Map, local bool) error {
	if invariant.Enabled && g.current.Load() != nil {
		assertAdvances(g.current.Load().Map, m)
	}

	if err := g.opt.Save(m); err != nil {
		return fmt.Errorf("gossip: save the cluster map: %w", err)
	}

	g.current.Store(newSnapshot(m))
	g.metrics.changes.Inc()
	if local {
		g.changedLocally.Store(true)
	}

	sleep.Wake(g.changes)
	sleep.Wake(g.toAnnounce)
	sleep.Wake(g.toSpread)
	if r, _ := m.Member(g.self.ID); r.State == state.Removed {
		_ = g.fail(removedError(m, g.self))
	}
	return nil
}

// assertAdvances checks that the epoch and the members' states in next are no lower than in old.
func assertAdvances(old, next state.Map) {
	if next.Epoch() < old.Epoch() {
		invariant.Failf("gossip: the epoch falls from %d to %d", old.Epoch(), next.Epoch())
	}

	for _, before := range old.Members {
		if after, ok := next.Member(before.ID); !ok || after.State < before.State {
			invariant.Failf("gossip: member %v goes back from %v to %v", before.ID, before.State, after.State)
		}
	}
}

// fail stops Run with err, unless an earlier failure has already stopped it. It returns err.
func (g *Gossip) fail(err error) error {
	g.failOnce.Do(func() {
		g.failure = err
		close(g.failed)
		if g.quitting.Load() {
			g.logger.Info("this node has left the cluster", "name", g.self.Name, "id", g.self.ID)
			return
		}
		g.logger.Error("this node must stop", "err", err)
	})

	return err
}

// checkRunning returns an error if this node has failed, in which case the map must not be changed.
func (g *Gossip) checkRunning() error {
	select {
	case <-g.failed:
		return errors.Join(ErrStopped, g.failure)
	default:
		return nil
	}
}
