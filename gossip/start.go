package gossip

import (
	crand "crypto/rand"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"

	"starling/gossip/state"
	"starling/ring"
)

// Settings of a new cluster that the user leaves open.
const (
	DefaultPartitions = 1024
	DefaultReplicas   = 3
)

// NewCluster is the map of a brand-new cluster with self as its first member, active and holding every partition. What
// is zero in s is chosen: the cluster ID and the secret at random, DefaultPartitions, DefaultReplicas, and the hash
// version of this build. Nothing is saved.
func NewCluster(s state.Settings, self state.Member) (state.Map, error) {
	if s.Cluster == [16]byte{} {
		_, _ = crand.Read(s.Cluster[:]) // never fails
	}
	if s.Secret == [32]byte{} {
		_, _ = crand.Read(s.Secret[:])
	}
	if s.Partitions == 0 {
		s.Partitions = DefaultPartitions
	}
	if s.Replicas == 0 {
		s.Replicas = DefaultReplicas
	}
	if s.HashVersion == 0 {
		s.HashVersion = state.HashVersion
	}
	return state.NewCluster(s, self)
}

// New makes this start's record and binds the gossip address. The record enters the map, and is saved, at once if the node is
// a new member or the only one. Otherwise it does so once a member's map has come and shows nothing that this directory does
// not know; see [Gossip.Merge].
//
// New is ErrLostTime or ErrRemoved if the map already says so, state.ErrNameTaken if this node goes by another member's name;
// the documentation of the package has the exceptions. With Options.Replace it is state.ErrUnknownMember or state.ErrInvalid
// if this node is new and cannot replace that member. The caller then calls Run, or Close if it never gets there.
func New(o Options) (*Gossip, error) {
	o, err := o.complete()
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
	m, err := startRecord(o.Map, o.Self, o.Replace)
	if err != nil {
		return nil, err
	}
	self, _ := m.Member(o.Self.ID)
	warnOfName(o.Logger, o.Map, self, o.Self.Name)
	g := &Gossip{
		opt:        o,
		self:       self,
		token:      rand.Uint32(),
		logger:     o.Logger,
		changes:    make(chan struct{}, 1),
		toAnnounce: make(chan struct{}, 1),
		toSpread:   make(chan struct{}, 1),
		vouched:    make(chan struct{}),
		elders:     make(map[ring.NodeID]bool),
		failed:     make(chan struct{}),
		transport:  t,
	}
	g.metrics = newMetrics(g)
	g.table = newTable(self.ID, g.metrics.dropped, g.logger)
	g.sync = newSyncer(g)
	for _, r := range o.Map.Members {
		if r.ID != self.ID && r.State != state.Removed {
			g.elders[r.ID] = false
		}
	}
	g.current.Store(newSnapshot(o.Map))
	_, known := o.Map.Member(self.ID)
	if m, err = g.begin(o.Map, !known); err != nil {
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

// begin is a map that is to be the current one, with this start's record if it may have it. heard says that others have
// been heard, or need not be; then the start is entered as one that they know of. Until then the map has the record of
// the last start that they knew, however often the directory was started since: it is what a copy is told by. The caller
// holds commitMu.
func (g *Gossip) begin(m state.Map, heard bool) (state.Map, error) {
	self, _ := m.Member(g.self.ID)
	if self.State == state.Removed || !heard && !alone(m, g.self.ID) {
		return m, nil
	}
	if !g.wrote(self) {
		var err error
		if m, err = startRecord(m, g.opt.Self, g.opt.Replace); err != nil {
			return m, err
		}
		if g.opt.LostLog {
			m = m.LoseLog(g.self.ID)
		}
		self, _ = m.Member(g.self.ID)
		g.seq = uint32(self.Version)
	}
	if heard && !self.Began(g.token) {
		m = m.With(self.Heard(g.token))
	}
	return m, nil
}

// wrote says whether a record of this node is of this start. The caller holds commitMu.
func (g *Gossip) wrote(self state.Member) bool { return g.seq > 0 && self.Boot == g.self.Boot }

// alone says whether the map has no other member.
func alone(m state.Map, id ring.NodeID) bool {
	return !slices.ContainsFunc(m.Members, func(r state.Member) bool { return r.ID != id && r.State != state.Removed })
}

// startRecord is the map with this start's record of this node.
func startRecord(m state.Map, self state.Member, replace ring.NodeID) (state.Map, error) {
	self.Version = state.FirstVersion(self.Boot)
	if old, known := m.Member(self.ID); known {
		if old.Boot > self.Boot {
			return m, lostTime(self, fmt.Sprintf("start %d, and this is start %d", old.Boot, self.Boot))
		}
		if old.Version >= self.Version {
			// NewCluster wrote this start's first version.
			self.Version = old.Version + 1
		}
		self.State, self.Settled, self.Epoch, self.Starts, self.Saved = old.State, old.Settled, old.Epoch, old.Starts, old.Saved
		self.Losses = old.Losses
	} else if self.State == 0 {
		self.State = state.Joining
	}
	m, err := enter(m, self, replace)
	if err != nil {
		return m, err
	}
	self, _ = m.Member(self.ID)
	return m, self.Validate()
}

// lostTime says what others know of this node, and its directory does not.
func lostTime(self state.Member, what string) error {
	return fmt.Errorf("%w: other members know more about %s (%v) than it does: %s. It is an older copy, or another copy has been in "+
		"use, and it is refused however often it is started: start the node with an empty data directory. \"Backups and copies\" "+
		"in docs/operations.md says how to take the old place in the cluster, and how to read writes that only this directory has",
		ErrLostTime, self.Name, self.ID, what)
}

// Removed is ErrRemoved, with who has its slot, where id is removed in a map; else nil. A node that hears so before it starts
// need not start.
func Removed(m state.Map, id ring.NodeID) error {
	if self, ok := m.Member(id); ok && self.State == state.Removed {
		return removed(m, self)
	}
	return nil
}

// removed says that this node cannot go on, and who has its slot.
func removed(m state.Map, self state.Member) error {
	how := ""
	if r, _ := m.Member(self.ID); !r.Successor.IsZero() {
		successor, _ := m.Member(r.Successor)
		how = fmt.Sprintf(": %s (%v) has replaced it", successor.Name, r.Successor)
	}
	return fmt.Errorf("%w%s: %s (%v) cannot come back under its old identity: to use this machine again, start it with an "+
		"empty data directory, as a new member", ErrRemoved, how, self.Name, self.ID)
}
