package gossip

import (
	"errors"
	"fmt"
	"slices"

	"starling/gossip/state"
	"starling/internal/certs"
	"starling/ring"
)

// Update changes this node's own record: change gets a copy to modify (Settled and other bits by copying, they are
// immutable). The new record is saved before it is published, and given to live peers without waiting for them. It is
// state.ErrInvalid if change touches ID, Boot or Version, moves State back or leaves a bound; a change of nothing is
// nil. change must not call Gossip.
func (g *Gossip) Update(change func(*state.Member)) error {
	g.commitMu.Lock()
	defer g.commitMu.Unlock()
	if err := g.stopped(); err != nil {
		return err
	}
	cur := g.current.Load()
	old, _ := cur.Member(g.self.ID)
	if !g.wrote(old) {
		return ErrNotIntroduced
	}
	next := old
	change(&next)
	if err := checkStep(old, next); err != nil {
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
	return g.commit(cur.With(g.stamp(next)), true)
}

// stamp gives a changed record of this node its Version. The caller holds commitMu.
func (g *Gossip) stamp(self state.Member) state.Member {
	// Counted up even if the save fails: it may have reached the disk.
	g.seq++
	self.Version = self.Boot<<32 | uint64(g.seq)
	if self.Began(g.token) {
		return self.Heard(g.token)
	}
	return self
}

// renew publishes this node's record under a new Version, though nothing else in it has changed. An older copy of its
// directory is told from the directory itself by what was published in between, and by nothing else.
func (g *Gossip) renew() error {
	g.commitMu.Lock()
	defer g.commitMu.Unlock()
	if err := g.stopped(); err != nil || !g.began() {
		return err
	}
	cur := g.current.Load()
	self, _ := cur.Member(g.self.ID)
	return g.commit(cur.With(g.stamp(self)), true)
}

// Witness notes in the map that these members have saved a map with this epoch, as each has once [Gossip.Refresh] returned
// for it. An older copy of the directory of one of them is refused by whoever knows the note.
func (g *Gossip) Witness(epoch uint64, ids []ring.NodeID) error {
	g.commitMu.Lock()
	defer g.commitMu.Unlock()
	if err := g.stopped(); err != nil {
		return err
	}
	return g.commitChange(g.current.Load().Witness(epoch, ids))
}

func checkStep(old, next state.Member) error {
	if next.ID != old.ID || next.Boot != old.Boot || next.Version != old.Version {
		return fmt.Errorf("%w: an update may not change ID, Boot or Version", state.ErrInvalid)
	}
	if next.Saved != old.Saved || !slices.Equal(next.Starts, old.Starts) {
		return fmt.Errorf("%w: an update may not change Starts or Saved", state.ErrInvalid)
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
		next.Settled, next.Starts, next.Saved = nil, nil, 0
	}
	return next.Validate()
}

// Advance moves the state of any member forward, as an administrator does; a member that is there already stays. It is
// ErrUnknownMember for a stranger. Whatever takes a member out of the ring bumps the epoch in the same change: a ring
// that is again what it was before, as when a newcomer is removed, must not have the placement stamps of then, for
// writes passed some nodes by in between.
func (g *Gossip) Advance(id ring.NodeID, to state.Lifecycle) error {
	g.commitMu.Lock()
	defer g.commitMu.Unlock()
	if err := g.stopped(); err != nil {
		return err
	}
	m, err := advanced(g.current.Load().Map, id, to)
	if err != nil {
		return err
	}
	return g.commitChange(m)
}

func advanced(m state.Map, id ring.NodeID, to state.Lifecycle) (state.Map, error) {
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

// Remove moves a member to its last state, as Advance does, and notes that its copies are lost.
// By force it marks the removal, in the same change, where
// partitions are left without a complete copy, also that of a member that was removed before; see [state.Map.Force].
func (g *Gossip) Remove(id ring.NodeID, force bool) error {
	g.commitMu.Lock()
	defer g.commitMu.Unlock()
	if err := g.stopped(); err != nil {
		return err
	}
	m, err := advanced(g.current.Load().Map, id, state.Removed)
	if err != nil {
		return err
	}
	if was, _ := g.current.Load().Member(id); was.State != state.Removed {
		r, _ := m.Member(id)
		r.LoseCopies()
		m = m.With(r)
	}
	if force {
		m = m.Force(id)
	}
	return g.commitChange(m)
}

// Replace removes a member that does not run any more and gives its slot in the ring to another, in one change. What is so
// already is nil. It is ErrUnknownMember for strangers, state.ErrInvalid if dead is this node or has another successor, or if
// successor is dead itself, is leaving or removed, or has replaced another. Whether dead runs is the caller's to find out. force
// is that of [Gossip.Remove].
func (g *Gossip) Replace(dead, successor ring.NodeID, force bool) error {
	g.commitMu.Lock()
	defer g.commitMu.Unlock()
	if err := g.stopped(); err != nil {
		return err
	}
	if dead == g.self.ID {
		return fmt.Errorf("%w: this node, %v, runs and cannot be replaced", state.ErrInvalid, dead)
	}
	m, err := g.current.Load().Replace(dead, successor)
	switch {
	case errors.Is(err, state.ErrUnknownMember):
		return fmt.Errorf("%w: %w", ErrUnknownMember, err)
	case err != nil:
		return err
	}
	if force {
		m = m.Force(dead)
	}
	return g.commitChange(m)
}

// epochsUnheardOf is how far lost members may have raised the epoch after they were last heard. Cut off, they do so only
// when they heal or are told to change the members: a purge needs everybody.
const epochsUnheardOf = 1000

// AcceptLosses ends the doubt about all partitions, in an epoch above every ballot that was lost.
func (g *Gossip) AcceptLosses() error {
	g.commitMu.Lock()
	defer g.commitMu.Unlock()
	if err := g.stopped(); err != nil {
		return err
	}
	return g.commitChange(g.current.Load().AcceptLosses().AcceptLogLosses().RaiseEpoch(g.self.ID, epochsUnheardOf))
}

// Merge takes in another node's map and returns the merged one: it serves a peer's exchange. The first that has members
// introduces this node: this start's record enters the map. A map of another cluster is refused with
// state.ErrForeignCluster or state.ErrSettings and changes nothing. A map that shows that this node must stop is answered
// with ErrLostTime, and Run ends with it.
func (g *Gossip) Merge(theirs state.Map) (state.Map, error) {
	m, _, err := g.merge(theirs)
	return m, err
}

func (g *Gossip) merge(theirs state.Map) (m state.Map, changed bool, err error) {
	g.commitMu.Lock()
	defer g.commitMu.Unlock()
	if err := g.stopped(); err != nil {
		return state.Map{}, false, err
	}
	cur := g.current.Load()
	if cur.is(theirs) && g.began() {
		return cur.Map, false, nil
	}
	merged, err := state.Merge(cur.Map, theirs)
	if err != nil {
		return state.Map{}, false, err
	}
	if what := state.LostTime(cur.Map, theirs, g.self.ID); what != "" {
		return state.Map{}, false, g.fail(lostTime(g.self, what))
	}
	if g.opt.Security == certs.Require {
		if err := sameNames(cur.Map, merged); err != nil {
			return state.Map{}, false, err
		}
	}
	began := g.began()
	if merged, err = g.begin(merged, len(theirs.Members) > 0); err != nil {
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

// vouch counts a peer whose answer, merged before, knows of this start and of none that this node does not know. A peer that
// this node did not know when it started may have its whole knowledge from this very node, and does not count.
func (g *Gossip) vouch(by ring.NodeID, theirs state.Map) {
	self, _ := theirs.Member(g.self.ID)
	g.vouchMu.Lock()
	defer g.vouchMu.Unlock()
	if _, elder := g.elders[by]; !elder || !self.Began(g.token) || g.isVouched() {
		return
	}
	g.elders[by] = true
	vouchers := 0
	for _, done := range g.elders {
		if done {
			vouchers++
		}
	}
	if 2*vouchers > len(g.elders) {
		close(g.vouched)
	}
}

// needsVouch reports whether this node still waits for the peer to vouch for it.
func (g *Gossip) needsVouch(id ring.NodeID) bool {
	g.vouchMu.Lock()
	defer g.vouchMu.Unlock()
	done, elder := g.elders[id]
	return elder && !done && !g.isVouched()
}

// isVouched says whether Vouched is closed.
func (g *Gossip) isVouched() bool {
	select {
	case <-g.vouched:
		return true
	default:
		return false
	}
}

// commitChange is commit of a change made here, unless it changes nothing. Where it leaves this node as the only member there
// is nobody to be introduced by.
func (g *Gossip) commitChange(m state.Map) error {
	m, err := g.begin(m, false)
	if err != nil {
		return err
	}
	if m.Hash() == g.current.Load().hash {
		return nil
	}
	return g.commit(m, true)
}

// commit saves and publishes a map that follows the current one. The caller holds commitMu.
func (g *Gossip) commit(m state.Map, here bool) error {
	if err := g.opt.Save(m); err != nil {
		return fmt.Errorf("gossip: save the cluster map: %w", err)
	}
	g.current.Store(newSnapshot(m))
	g.metrics.changes.Inc()
	if here {
		g.changedHere.Store(true)
	}
	wake(g.changes)
	wake(g.toAnnounce)
	wake(g.toSpread)
	if r, _ := m.Member(g.self.ID); r.State == state.Removed {
		_ = g.fail(removed(m, g.self))
	}
	return nil
}

// fail ends Run with err, if nothing has ended it before, and returns err.
func (g *Gossip) fail(err error) error {
	g.failOnce.Do(func() {
		g.failure = err
		close(g.failed)
		if g.quits.Load() {
			g.logger.Info("this node is no member any more", "name", g.self.Name, "id", g.self.ID)
			return
		}
		g.logger.Error("this node must stop", "error", err)
	})
	return err
}

// stopped is why the map must not change any more.
func (g *Gossip) stopped() error {
	select {
	case <-g.failed:
		return errors.Join(ErrStopped, g.failure)
	default:
		return nil
	}
}
