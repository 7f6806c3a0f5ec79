package state

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/cespare/xxhash/v2"

	"starling/ring"
	"starling/store/bucket"
)

// Errors of this package, wrapped with what was found and what to do about it.
var (
	// ErrForeignCluster: two maps are of different clusters.
	ErrForeignCluster = errors.New("state: foreign cluster")
	// ErrSettings: settings that a whole cluster must share differ, are missing, or are not known to this build.
	ErrSettings = errors.New("state: cluster settings do not fit")
	// ErrNameTaken: another member that is not removed has the name.
	ErrNameTaken = errors.New("state: member name taken")
	// ErrUnknownMember: no member, or more than one, is meant.
	ErrUnknownMember = errors.New("state: unknown member")
	// ErrTooManyMembers: a map would have more records, or more members, than MaxRecords or ring.MaxMembers.
	ErrTooManyMembers = errors.New("state: too many members")
	// ErrTooManyBuckets: a map would have more records of buckets than bucket.MaxMerged.
	ErrTooManyBuckets = errors.New("state: too many buckets")
	// ErrInvalid: a record or the settings are out of bounds.
	ErrInvalid = errors.New("state: invalid")
	// ErrMalformed: bytes are not the encoding of a map.
	ErrMalformed = errors.New("state: malformed map")
)

// HashVersion is the version of the key hash ([ring.Hash]) and of the placement that this build computes.
const HashVersion = 1

// Lifecycle is a member's state. It only moves forward.
type Lifecycle uint8

// The states of a member. The zero Lifecycle is none of them.
const (
	// Joining members are targets but do not hold all that they own yet.
	Joining Lifecycle = iota + 1
	// Active members are targets.
	Active
	// Leaving members are no targets; they serve what they still hold.
	Leaving
	// Removed members are gone for ever, and so is their ID.
	Removed
)

var lifecycleNames = [...]string{Joining: "joining", Active: "active", Leaving: "leaving", Removed: "removed"}

// String is the state's name in the API.
func (l Lifecycle) String() string {
	if l.Valid() {
		return lifecycleNames[l]
	}
	return fmt.Sprintf("lifecycle(%d)", uint8(l))
}

// Valid says whether l is one of the four states.
func (l Lifecycle) Valid() bool { return l >= Joining && l <= Removed }

// Member is one member's record.
type Member struct {
	// ID is the UUID of the member's store.
	ID ring.NodeID
	// Name is the label people know the member by, unique among members that are not removed.
	Name string
	// RPC, HTTP and Gossip are the host:port addresses that others reach the member at.
	RPC, HTTP, Gossip string
	// Zone is the failure domain, Weight the relative share of the data; see [ring.Member].
	Zone   string
	Weight uint32
	// State is moved forward by anyone.
	State Lifecycle
	// Boot is how often the member's store was opened.
	Boot uint64
	// Version is Boot<<32 | n, raised by the owner with each change of its record.
	Version uint64
	// Settled are the partitions that the member holds completely.
	Settled Bits
	// Filling are the partitions that the member has announced it may settle, and FillingAt identifies the
	// announcement. See [Member.AnnounceFilling].
	Filling   Bits
	FillingAt uint64
	// Epoch is the highest that the member has raised; see [Map.Epoch]. It only grows.
	Epoch uint64
	// Successor is the member that was given this one's slot in the ring (see [ring.Member]), zero if there is none. Anyone
	// writes it, with State Removed; of two successors the one of the higher ID stays.
	Successor ring.NodeID
	// Forced: the member was removed by force, with the last complete copy of partitions; see [Map.Force]. Anyone sets it,
	// with State Removed, and nobody takes it back.
	Forced bool
	// Starts are the latest starts of the member's store that others have heard of, the last one first, [MaxStarts] at most.
	// The member enters them; none is taken out by a merge but for a later one.
	Starts []Start
	// Saved is an epoch that the member is known to have on disk: nobody else purges a key before. Anyone raises it.
	Saved uint64
	// Features are those of the release that the member last ran.
	Features Features
	// Losses are what puts the keys of linearizable buckets in doubt.
	Losses Losses
	// Prepared holds the new incarnations of buckets that the member is about to commit. Only the member
	// writes it. See [bucket.Prepared].
	Prepared bucket.Registry

	// extra holds the encoded fields of a newer release.
	extra string
}

// Settings are fixed when a cluster is created and the same on all its nodes. The zero Settings mean: no cluster yet.
type Settings struct {
	// Cluster is random and tells clusters apart.
	Cluster [16]byte
	// Partitions is Q, Replicas is N, as in [ring.Config].
	Partitions, Replicas uint32
	// HashVersion is the cluster's [HashVersion].
	HashVersion uint32
	// Secret authenticates the context tokens that clients carry. It is never printed.
	Secret [32]byte

	extra string
}

// IsZero says whether there is no cluster yet.
func (s Settings) IsZero() bool { return s == Settings{} }

// Ring are the settings that placement depends on.
func (s Settings) Ring() ring.Config {
	return ring.Config{Partitions: int(s.Partitions), Replicas: int(s.Replicas)}
}

// String shows the settings without the secret.
func (s Settings) String() string {
	if s.IsZero() {
		return "no cluster"
	}
	return fmt.Sprintf("cluster %x (partitions %d, replicas %d, hash version %d)",
		s.Cluster, s.Partitions, s.Replicas, s.HashVersion)
}

// GoString is String, so that %#v does not show the secret either.
func (s Settings) GoString() string { return s.String() }

// Map is the cluster map. Members are sorted by ID, unique. The zero Map is that of a node without a cluster.
type Map struct {
	Settings Settings
	Members  []Member
	// Buckets is what is known of buckets, nil if that is nothing. Placement does not depend on it.
	Buckets bucket.Registry
	// Required are the [Permanent] features that have been used. The set only grows.
	Required Features
}

// NewCluster is the map of a brand-new cluster: its first member is active and holds every partition. A zero Version
// of self becomes the first of its boot.
func NewCluster(s Settings, self Member) (Map, error) {
	if err := s.Validate(); err != nil {
		return Map{}, err
	}
	self.State = Active
	self.Settled = FullBits(int(s.Partitions))
	if self.Version == 0 {
		self.Version = FirstVersion(self.Boot)
	}
	if err := self.Validate(); err != nil {
		return Map{}, err
	}
	return Map{Settings: s}.With(self), nil
}

// FirstVersion is the first Version that a member writes after its store's given start.
func FirstVersion(boot uint64) uint64 { return boot<<32 | 1 }

// Epoch is the highest epoch that any member ever raised. Placement stamps depend on it, so requests that set out below
// an epoch are refused above it: who has heard from every member that it is above an epoch knows that none are left.
func (m Map) Epoch() (epoch uint64) {
	for _, r := range m.Members {
		epoch = max(epoch, r.Epoch)
	}
	return epoch
}

// Prepared returns the prepared incarnations of all members that are not removed.
func (m Map) Prepared() (all bucket.Prepared) {
	for i := range m.Members {
		if m.Members[i].State != Removed {
			all = append(all, m.Members[i].Prepared...)
		}
	}
	return all
}

// Member is the record of id.
func (m Map) Member(id ring.NodeID) (Member, bool) {
	if i, ok := m.index(id); ok {
		return m.Members[i], true
	}
	return Member{}, false
}

func (m Map) index(id ring.NodeID) (int, bool) {
	return slices.BinarySearchFunc(m.Members, id, func(r Member, id ring.NodeID) int { return r.ID.Compare(id) })
}

// With is the map with r in place of the record of the same ID. It does not merge: the caller answers for r being a
// step forward.
func (m Map) With(r Member) Map {
	r = r.normal()
	i, ok := m.index(r.ID)
	members := make([]Member, 0, len(m.Members)+1)
	members = append(members, m.Members[:i]...)
	members = append(members, r)
	if ok {
		i++
	}
	m.Members = append(members, m.Members[i:]...)
	return m
}

// CheckName is ErrNameTaken if a member other than id, not removed, is called name.
func (m Map) CheckName(name string, id ring.NodeID) error {
	if r, taken := m.Holder(name, id); taken {
		return fmt.Errorf("%w: %q is the %v member %v at %s: choose another name",
			ErrNameTaken, name, r.State, r.ID, r.RPC)
	}
	return nil
}

// Holder is the member other than id, not removed, that is called name.
func (m Map) Holder(name string, id ring.NodeID) (Member, bool) {
	i := slices.IndexFunc(m.Members, func(r Member) bool {
		return r.Name == name && r.ID != id && r.State != Removed
	})
	if i < 0 {
		return Member{}, false
	}
	return m.Members[i], true
}

// Hash is the XXH64 of the map's encoding.
func (m Map) Hash() uint64 {
	d := xxhash.New()
	m.encode(func(part []byte) { _, _ = d.Write(part) }) // which never fails
	return d.Sum64()
}

// LayoutHash is a hash of what decides who owns which partition. Unlike [Map.Hash] it does not
// change with purges, restarts or buckets, so on an ordinary day all members have the same.
func (m Map) LayoutHash() uint64 {
	layout := Map{Settings: m.Settings, Members: make([]Member, len(m.Members))}
	for i, r := range m.Members {
		layout.Members[i] = Member{ID: r.ID, Zone: r.Zone, Weight: r.Weight, State: r.State, Settled: r.Settled, Filling: r.Filling, Successor: r.Successor}
	}
	return layout.Hash()
}

// AnnounceFilling sets Filling to the partitions that the member has to fill under a view, in a change to its own
// record. This withdraws the partitions of which it is no longer a target. "Why reads meet writes" in package ring
// explains why a member must announce a partition before it settles it.
func (r *Member) AnnounceFilling(v *ring.View) {
	partitions := v.ToFill(r.ID)
	if slices.ContainsFunc(partitions, func(p int) bool { return !r.Filling.Get(p) }) {
		r.FillingAt = r.Version + 1
	}
	r.Filling = Bits{}.With(partitions...)
}

// normal drops what a removed member has no use for.
func (r Member) normal() Member {
	if r.State == Removed {
		r.Settled, r.Starts, r.Saved = nil, nil, 0
	}
	return r
}

// Find is the member that an administrator means by nameOrID: an ID as ring.NodeID writes it, or a name. A removed
// member's name counts only if no other member has it. If no member is meant, or several are, the error is
// ErrUnknownMember and lists those there are.
func (m Map) Find(nameOrID string) (Member, error) {
	if id, err := ring.ParseNodeID(nameOrID); err == nil {
		if r, ok := m.Member(id); ok {
			return r, nil
		}
	}
	var present, removed []Member
	for _, r := range m.Members {
		switch {
		case r.Name != nameOrID:
		case r.State == Removed:
			removed = append(removed, r)
		default:
			present = append(present, r)
		}
	}
	if len(present) == 0 {
		present = removed
	}
	switch len(present) {
	case 1:
		return present[0], nil
	case 0:
		return Member{}, fmt.Errorf("%w: %q: there are %s", ErrUnknownMember, nameOrID, m.names())
	default:
		return Member{}, fmt.Errorf("%w: %q is the name of %s: give the ID", ErrUnknownMember, nameOrID, list(present))
	}
}

// names lists the members that are not removed.
func (m Map) names() string {
	var present []Member
	for _, r := range m.Members {
		if r.State != Removed {
			present = append(present, r)
		}
	}
	return list(present)
}

// maxListed bounds the members that an error lists.
const maxListed = 32

// list names members with their IDs and states.
func list(members []Member) string {
	if len(members) == 0 {
		return "none"
	}
	var b strings.Builder
	for i, r := range members {
		if i == maxListed {
			fmt.Fprintf(&b, " and %d more", len(members)-i)
			break
		}
		if i > 0 {
			b.WriteString(", ")
		}
		fmt.Fprintf(&b, "%s (%v, %v)", r.Name, r.ID, r.State)
	}
	return b.String()
}

// Lost lists, ascending, the partitions that no member has settled: none of those that are left holds them completely.
func (m Map) Lost() (partitions []int) {
	held := make(Bits, (m.Settings.Partitions+7)/8)
	for _, r := range m.Members {
		for i := range min(len(held), len(r.Settled)) {
			held[i] |= r.Settled[i]
		}
	}
	for p := range int(m.Settings.Partitions) {
		if !held.Get(p) {
			partitions = append(partitions, p)
		}
	}
	return partitions
}

// Force is the map in which the removal of a member is marked as one by force, if the member is removed and some partitions
// are [Map.Lost]; else the map is unchanged. It is no matter whose complete copy of those was the last: who removes a
// member by force gives up what nobody has.
func (m Map) Force(id ring.NodeID) Map {
	r, _ := m.Member(id)
	if r.State != Removed || r.Forced || len(m.Lost()) == 0 {
		return m
	}
	r.Forced = true
	return m.With(r)
}

// GivenUp says whether a removal was marked by [Map.Force]. Once it is so it stays so, in every map that comes after. Then
// members may begin again, with what is left, with partitions that are [Map.Lost].
func (m Map) GivenUp() bool {
	return slices.ContainsFunc(m.Members, func(r Member) bool { return r.Forced })
}

// Replace is the map in which dead is removed and successor has its slot, in a new epoch. If it is so already, the map is unchanged. It is
// ErrUnknownMember if the map lacks one of them, and ErrInvalid if dead has another successor, or if successor is dead itself, is no
// target, or has the slot of another member that is gone.
func (m Map) Replace(dead, successor ring.NodeID) (Map, error) {
	old, ok := m.Member(dead)
	if !ok {
		return Map{}, fmt.Errorf("%w: %v", ErrUnknownMember, dead)
	}
	next, ok := m.Member(successor)
	if !ok {
		return Map{}, fmt.Errorf("%w: %v", ErrUnknownMember, successor)
	}
	if dead == successor {
		return Map{}, fmt.Errorf("%w: %s (%v) cannot replace itself", ErrInvalid, old.Name, dead)
	}
	if old.Successor == successor {
		return m, nil
	}
	if !old.Successor.IsZero() {
		return Map{}, fmt.Errorf("%w: %s (%v) was replaced by %v already", ErrInvalid, old.Name, dead, old.Successor)
	}
	if next.State >= Leaving {
		return Map{}, fmt.Errorf("%w: %s (%v) is %v and cannot replace another", ErrInvalid, next.Name, successor, next.State)
	}
	if before, ok := m.predecessors()[successor]; ok {
		return Map{}, fmt.Errorf("%w: %s (%v) replaced %v already", ErrInvalid, next.Name, successor, before)
	}
	old.State, old.Successor, old.Epoch = Removed, successor, m.Epoch()+1
	old.LoseCopies()
	return m.With(old), nil
}

// predecessors are, by successor, the removed members that successors replaced. Where nodes that did not know of each other named
// one successor for several members, that of the lowest ID counts.
func (m Map) predecessors() map[ring.NodeID]ring.NodeID {
	before := map[ring.NodeID]ring.NodeID{}
	for _, r := range m.Members { // by ID
		if _, known := before[r.Successor]; !known && !r.Successor.IsZero() {
			before[r.Successor] = r.ID
		}
	}
	return before
}

// slot is what the ring ranks the member by that is not removed: zero, which means its ID, or the ID of the first in the
// line of those that replaced each other up to it. The walk back ends, and no two members have one slot: a member
// names one successor, and one that is not removed names none. So a line that ran in a circle could not lead out of it, and two
// that began with one member would be one.
func slot(id ring.NodeID, before map[ring.NodeID]ring.NodeID) (first ring.NodeID) {
	for {
		earlier, ok := before[id]
		if !ok {
			return first
		}
		first, id = earlier, earlier
	}
}

// View is the placement that the map stands for: joining and active members are targets, leaving ones are ranked but
// no targets, removed ones are left out. It is ErrSettings for a map without a cluster.
func (m Map) View() (*ring.View, error) { return m.ViewFrom(nil) }

// ViewFrom is View, computed from the view of an earlier map (or nil): placing the members anew, the expensive part,
// is skipped if nothing that placement depends on has changed, as when only settled bits did.
func (m Map) ViewFrom(prev *ring.View) (*ring.View, error) {
	if err := m.Settings.Validate(); err != nil {
		return nil, err
	}
	members := m.ringMembers()
	var r *ring.Ring
	if prev != nil && prev.Ring().Config() == m.Settings.Ring() && slices.Equal(prev.Ring().Members(), members) {
		r = prev.Ring()
	} else {
		var err error
		if r, err = ring.New(m.Settings.Ring(), members); err != nil {
			return nil, err
		}
	}
	v := ring.NextView(prev, r, m.Epoch(), func(id ring.NodeID) ring.Holdings {
		i, _ := m.index(id)
		member := &m.Members[i]
		return ring.Holdings{Settled: member.Settled, Filling: member.Filling, Announcement: member.FillingAt}
	})
	return v.WithDoubts(m.inDoubt(v)).WithLogLosses(m.logLosses(v)), nil
}

// SameRing says whether both maps place partitions alike, whatever their settled bits.
func (m Map) SameRing(o Map) bool {
	return m.Settings.Ring() == o.Settings.Ring() && slices.Equal(m.ringMembers(), o.ringMembers())
}

// ringMembers are the members that placement ranks, sorted by ID as the map is.
func (m Map) ringMembers() []ring.Member {
	before := m.predecessors()
	members := make([]ring.Member, 0, len(m.Members))
	for _, r := range m.Members {
		if r.State == Removed {
			continue
		}
		members = append(members, ring.Member{ID: r.ID, Zone: r.Zone, Weight: r.Weight, Draining: r.State == Leaving,
			Slot: slot(r.ID, before)})
	}
	return members
}
