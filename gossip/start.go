package gossip

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"

	"starling/gossip/state"
	"starling/ring"
)

// New creates this node's record for the current start and binds the gossip address. If the node is
// a new member or the only member, the record is added to the map and saved immediately. Otherwise
// that happens once the data directory has been verified against another member's map (see
// [Gossip.Merge]). After New succeeds, the caller must call either Run or Close.
//
// New returns [ErrStaleDataDir] or [ErrRemoved] if Options.Map already shows that condition, and
// [state.ErrNameTaken] if another member has this node's name (see the package documentation for
// exceptions). If this node is new and cannot replace Options.Replace, it returns
// [state.ErrUnknownMember] or [state.ErrInvalid].
func New(o Options) (*Gossip, error) {
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}

	t, err := bind(o)
	if err != nil {
		return nil, err
	}

	g, err := newGossip(o, t)
	if err != nil {
		return nil, errors.Join(err, t.close())
	}
	return g, nil
}

func newGossip(o Options, t *transport) (*Gossip, error) {
	o.Self.Gossip = t.advertised
	m, err := withStartRecord(o.Map, o.Self, o.Replace)
	if err != nil {
		return nil, err
	}

	self, _ := m.Member(o.Self.ID)
	warnIfRenamed(o.Logger, o.Map, self, o.Self.Name)

	g := &Gossip{
		opt:          o,
		self:         self,
		token:        rand.Uint32(),
		logger:       o.Logger,
		changes:      make(chan struct{}, 1),
		toAnnounce:   make(chan struct{}, 1),
		toSpread:     make(chan struct{}, 1),
		moved:        make(chan struct{}, 1),
		confirmed:    make(chan struct{}),
		initialPeers: make(map[ring.NodeID]bool),
		failed:       make(chan struct{}),
		transport:    t,
	}
	g.addresses.Store(&Addresses{RPC: self.RPC, Gossip: self.Gossip, HTTP: self.HTTP})
	g.metrics = newMetrics(g)
	g.table = newPeerTable(self.ID, g.metrics.dropped, g.logger)
	g.sync = newSyncer(g)

	for _, r := range o.Map.Members {
		if r.ID != self.ID && r.State != state.Removed {
			g.initialPeers[r.ID] = false
		}
	}

	g.current.Store(newSnapshot(o.Map))
	previous, known := o.Map.Member(self.ID)
	g.startedElsewhere = known && previous.Gossip != self.Gossip

	if m, err = g.recordStart(o.Map, !known); err != nil {
		return nil, err
	}
	if err := g.commitChange(m); err != nil {
		return nil, err
	}

	if err := g.metrics.register(o.Metrics); err != nil {
		return nil, err
	}

	return g, nil
}

// recordStart returns m with this node's record for the current start, if the record may be written
// yet. verified means that the data directory has been checked against another member's map or
// needs no check, and causes the start to be added to Starts. Until then, the map keeps the record
// of the last published start, however often the node restarts, so that a stale copy of the
// directory remains detectable. The caller must hold commitMu.
func (g *Gossip) recordStart(m state.Map, verified bool) (state.Map, error) {
	self, _ := m.Member(g.self.ID)
	if self.State == state.Removed || !verified && !isOnlyMember(m, g.self.ID) {
		return m, nil
	}

	if !g.isCurrentStart(self) {
		var err error
		if m, err = withStartRecord(m, g.Addresses().applyTo(g.opt.Self), g.opt.Replace); err != nil {
			return m, err
		}
		if g.opt.LostLog {
			m = m.WithLogLoss(g.self.ID)
		}
		self, _ = m.Member(g.self.ID)
		g.seq = uint32(self.Version)
	}

	if verified && !self.HasStart(g.token) {
		m = m.With(self.WithStart(g.token))
	}
	return m, nil
}

// isCurrentStart reports whether self, a record of this node, was written by the current start. The
// caller must hold commitMu.
func (g *Gossip) isCurrentStart(self state.Member) bool { return g.seq > 0 && self.Boot == g.self.Boot }

// isOnlyMember reports whether m has no non-removed member other than id.
func isOnlyMember(m state.Map, id ring.NodeID) bool {
	return !slices.ContainsFunc(m.Members, func(r state.Member) bool {
		return r.ID != id && r.State != state.Removed
	})
}

// withStartRecord returns m with this node's record updated for the current start.
func withStartRecord(m state.Map, self state.Member, replace ring.NodeID) (state.Map, error) {
	self.Version = state.FirstVersion(self.Boot)
	if old, known := m.Member(self.ID); known {
		if old.Boot > self.Boot {
			return m, staleDataDirError(self, fmt.Sprintf(
				"the node has been started %d times, but this directory counts only %d starts",
				old.Boot, self.Boot))
		}
		if old.Version >= self.Version {
			// state.NewCluster has already used the first version of this start.
			self.Version = old.Version + 1
		}

		self.State = old.State
		self.InSync = old.InSync
		self.Epoch = old.Epoch
		self.Starts = old.Starts
		self.SavedEpoch = old.SavedEpoch
		self.Losses = old.Losses
		self.Restored = old.Restored
		self.Rewinds = old.Rewinds
		self.LastBucketChange = old.LastBucketChange
	} else if self.State == 0 {
		self.State = state.Joining
	}

	m, err := withSelf(m, self, replace)
	if err != nil {
		return m, err
	}

	self, _ = m.Member(self.ID)
	return m, self.Validate()
}

// staleDataDirError returns an ErrStaleDataDir with advice for the operator. reason describes the
// information that the data directory lacks.
func staleDataDirError(self state.Member, reason string) error {
	return fmt.Errorf(
		"%w: the cluster has newer information about %s (%v) than this directory: %s. "+
			"The directory is an older copy, or another copy has been in use, and restarting will not help: "+
			"use the current directory if it exists, or move this one aside and "+
			"start the node with an empty data directory. "+
			"See \"Copying or moving a data directory\" in docs/operate/disks.md for how to take over the old "+
			"member's partitions and how to recover writes that exist only in this directory",
		ErrStaleDataDir, self.Name, self.ID, reason)
}

// CheckRemoved returns [ErrRemoved], naming the successor if there is one, if m shows that member
// id was removed. A node can use it to fail early during startup.
func CheckRemoved(m state.Map, id ring.NodeID) error {
	if self, ok := m.Member(id); ok && self.State == state.Removed {
		return removedError(m, self)
	}
	return nil
}

// removedError returns an ErrRemoved that names this node's successor, if any, and explains how to
// reuse the machine.
func removedError(m state.Map, self state.Member) error {
	detail := ""
	if r, _ := m.Member(self.ID); !r.Successor.IsZero() {
		successor, _ := m.Member(r.Successor)
		detail = fmt.Sprintf(": %s (%v) has replaced it", successor.Name, r.Successor)
	}

	return fmt.Errorf(
		"%w%s: %s (%v) cannot rejoin under its old identity: to use this machine again, "+
			"start it as a new member with an empty data directory, and with TLS also a renewed certificate; "+
			"unless the node left on its own, keep the old directory, which may hold the only copy of some writes",
		ErrRemoved, detail, self.Name, self.ID)
}
