package ring

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"iter"
	"math/bits"
	"slices"
	"sort"

	"github.com/cespare/xxhash/v2"
)

// Bounds of what New takes.
const (
	MaxPartitions = 65536
	MaxReplicas   = 7
	MaxWeight     = 10000
	MaxMembers    = 1024
)

// Errors of Validate and New, wrapped with the reason.
var (
	ErrConfig = errors.New("ring: invalid configuration")
	ErrMember = errors.New("ring: invalid member")
)

// Config is what the whole cluster agreed on when it was created.
type Config struct {
	// Partitions is Q, the number of equal parts of the hash ring: a power of two, 1 to MaxPartitions.
	Partitions int
	// Replicas is N, the number of nodes a partition is kept on: 1 to MaxReplicas.
	Replicas int
}

// Validate is ErrConfig, wrapped with the reason, for values out of bounds.
func (c Config) Validate() error {
	switch {
	case c.Partitions < 1 || c.Partitions > MaxPartitions || bits.OnesCount(uint(c.Partitions)) != 1:
		return fmt.Errorf("%w: %d partitions: want a power of two from 1 to %d", ErrConfig, c.Partitions, MaxPartitions)
	case c.Replicas < 1 || c.Replicas > MaxReplicas:
		return fmt.Errorf("%w: %d replicas: want 1 to %d", ErrConfig, c.Replicas, MaxReplicas)
	}
	return nil
}

// partitionsPerMember is how many partitions a member needs for the bounds on its load to hold.
const partitionsPerMember = 12

// EvenUpTo is the number of members up to which loads are even and a join moves little more than it must. A ring takes
// more, up to MaxMembers, but gets worse at both.
func (c Config) EvenUpTo() int {
	return min(max(c.Partitions/partitionsPerMember, c.Replicas), MaxMembers)
}

// PartitionsFor is the least number of partitions that keeps loads even on 1 to MaxMembers members, whatever N is.
func PartitionsFor(members int) int { return 1 << bits.Len(uint(partitionsPerMember*members-1)) }

// Member is one node as placement sees it.
type Member struct {
	ID NodeID
	// Zone is the failure domain: replicas lie in different zones where there are enough. Nodes with equal zones, the
	// empty one included, fail together.
	Zone string
	// Weight is the node's relative share of the data, 100 for a normal node, 1 to MaxWeight.
	Weight uint32
	// Draining nodes are ranked, since they may still hold data, but are never targets.
	Draining bool
	// Slot is what the ring ranks the member by in place of its ID, unless it is zero. A member that takes the slot of
	// one that is gone, with the same zone and weight, is a target where that one was, and nothing else moves.
	Slot NodeID
}

// slot is what the member is ranked by.
func (m Member) slot() NodeID {
	if m.Slot.IsZero() {
		return m.ID
	}
	return m.Slot
}

// Ring is the placement of all partitions on a set of members. It is immutable and safe for concurrent use.
type Ring struct {
	cfg     Config
	members []Member // sorted by slot
	ids     []NodeID // of members
	byID    []uint16 // the indexes of members, sorted by ID
	width   int      // targets of every partition: min(N, members that are not draining)
	order   []uint16 // Q rows of all members' indexes in order: targets first
	targets []NodeID // Q rows of width
	load    []int    // targets of each member
}

// New places the partitions on the members. The result is a pure function of cfg and the member set: the order of
// members does not matter, nor does any earlier ring. No members at all is a valid ring without targets.
func New(cfg Config, members []Member) (*Ring, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if err := checkMembers(members); err != nil {
		return nil, err
	}
	sorted := slices.Clone(members)
	slices.SortFunc(sorted, func(a, b Member) int { return a.slot().Compare(b.slot()) })
	r := &Ring{cfg: cfg, members: sorted, ids: make([]NodeID, len(sorted)), byID: make([]uint16, len(sorted))}
	for i, m := range sorted {
		r.ids[i], r.byID[i] = m.ID, uint16(i)
		if !m.Draining {
			r.width++
		}
	}
	slices.SortFunc(r.byID, func(a, b uint16) int { return r.ids[a].Compare(r.ids[b]) })
	r.width = min(r.width, cfg.Replicas)
	r.fill(place(cfg.Partitions, r.width, sorted))
	return r, nil
}

// fill takes the orders, targets and loads from a placer that is done.
func (r *Ring) fill(p *placer) {
	r.load = p.load
	r.order = make([]uint16, 0, r.cfg.Partitions*len(r.members))
	r.targets = make([]NodeID, 0, r.cfg.Partitions*r.width)
	for partition, set := range p.targets {
		for _, c := range p.row(partition) {
			if slices.Contains(set, c.member) {
				r.order = append(r.order, c.member)
				r.targets = append(r.targets, r.ids[c.member])
			}
		}
		for _, c := range p.row(partition) {
			if !slices.Contains(set, c.member) {
				r.order = append(r.order, c.member)
			}
		}
	}
}

func checkMembers(members []Member) error {
	if len(members) > MaxMembers {
		return fmt.Errorf("%w: %d members, at most %d", ErrMember, len(members), MaxMembers)
	}
	ids, slots := make(map[NodeID]bool, len(members)), make(map[NodeID]NodeID, len(members))
	for _, m := range members {
		switch other, taken := slots[m.slot()]; {
		case m.ID.IsZero():
			return fmt.Errorf("%w: the zero node ID", ErrMember)
		case m.Weight < 1 || m.Weight > MaxWeight:
			return fmt.Errorf("%w: %v has weight %d: want 1 to %d", ErrMember, m.ID, m.Weight, MaxWeight)
		case ids[m.ID]:
			return fmt.Errorf("%w: %v is there twice", ErrMember, m.ID)
		case taken:
			return fmt.Errorf("%w: %v and %v have one slot", ErrMember, other, m.ID)
		}
		ids[m.ID], slots[m.slot()] = true, m.ID
	}
	return nil
}

// Config is the configuration the ring was made with.
func (r *Ring) Config() Config { return r.cfg }

// Members are the members sorted by ID. The caller may modify the slice.
func (r *Ring) Members() []Member {
	members := make([]Member, len(r.members))
	for at, i := range r.byID {
		members[at] = r.members[i]
	}
	return members
}

// Has reports whether id is a member.
func (r *Ring) Has(id NodeID) bool {
	_, ok := r.index(id)
	return ok
}

// Targets are the nodes that should keep partition p: the first min(N, members not draining) of Order(p). The caller
// must not modify the slice.
func (r *Ring) Targets(p int) []NodeID {
	return r.targets[p*r.width : (p+1)*r.width : (p+1)*r.width]
}

// Order walks all members for partition p: its targets, then the rest by rank, draining ones included.
func (r *Ring) Order(p int) iter.Seq[NodeID] {
	return func(yield func(NodeID) bool) {
		for _, i := range r.row(p) {
			if !yield(r.ids[i]) {
				return
			}
		}
	}
}

// Load is the number of partitions that id is a target of, 0 for a stranger.
func (r *Ring) Load(id NodeID) int {
	if i, ok := r.index(id); ok {
		return r.load[i]
	}
	return 0
}

func (r *Ring) row(p int) []uint16 {
	n := len(r.members)
	return r.order[p*n : (p+1)*n]
}

// index is the place of id in members.
func (r *Ring) index(id NodeID) (int, bool) {
	at, ok := sort.Find(len(r.byID), func(at int) int { return id.Compare(r.ids[r.byID[at]]) })
	if !ok {
		return 0, false
	}
	return int(r.byID[at]), true
}

// ErrNodeID is returned (wrapped) for text that is no node ID.
var ErrNodeID = errors.New("ring: malformed node ID")

// NodeID names a node for ever: it is the UUID of the node's store, 16 bytes minted with the data directory. Node names
// and addresses are labels that may change; a NodeID moves with the data. The zero NodeID names no node.
type NodeID [16]byte

// String is the ID as 32 lower-case hex digits.
func (id NodeID) String() string { return hex.EncodeToString(id[:]) }

// IsZero says whether the ID names no node.
func (id NodeID) IsZero() bool { return id == NodeID{} }

// Compare orders IDs by their bytes: -1, 0 or +1.
func (id NodeID) Compare(other NodeID) int { return bytes.Compare(id[:], other[:]) }

// MarshalText is String as bytes. It never fails.
func (id NodeID) MarshalText() ([]byte, error) { return hex.AppendEncode(nil, id[:]), nil }

// UnmarshalText is ParseNodeID into the receiver, which it leaves alone when the text is refused.
func (id *NodeID) UnmarshalText(text []byte) error {
	parsed, err := ParseNodeID(string(text))
	if err != nil {
		return err
	}
	*id = parsed
	return nil
}

// ParseNodeID reads what String writes: exactly 32 hex digits, of either case. Anything else is ErrNodeID.
func ParseNodeID(s string) (NodeID, error) {
	var id NodeID
	if len(s) != hex.EncodedLen(len(id)) {
		return NodeID{}, fmt.Errorf("%w: %d characters, want %d hex digits", ErrNodeID, len(s), hex.EncodedLen(len(id)))
	}
	if _, err := hex.Decode(id[:], []byte(s)); err != nil {
		return NodeID{}, fmt.Errorf("%w: %w", ErrNodeID, err)
	}
	return id, nil
}

// Hash is the position of a key on the ring: XXH64 with seed 0 of the bucket's bytes, one zero byte, the key's bytes.
// It is a wire format: every node and every stored partition depends on it, and testdata/hash.golden freezes it. A
// bucket name holds no zero byte (the API refuses one), so two different pairs never hash the same text.
func Hash(bucket, key string) uint64 {
	var d xxhash.Digest
	d.Reset()
	// A Digest's writes never fail.
	_, _ = d.WriteString(bucket)
	_, _ = d.Write(separator[:])
	_, _ = d.WriteString(key)
	return d.Sum64()
}

var separator [1]byte

// Partition is the partition a key lies in, 0 <= p < partitions: the top bits of Hash. partitions is a power of two, as
// Config.Validate demands.
func Partition(bucket, key string, partitions int) int {
	// Shifting by 64 (one partition) gives 0 in Go.
	return int(Hash(bucket, key) >> (64 - bits.TrailingZeros(uint(partitions))))
}

// Move is how the targets of one partition differ between two rings.
type Move struct {
	Partition int
	Gain      []NodeID // targets of the second ring only, in its order
	Lose      []NodeID // targets of the first ring only, in its order
}

// Diff lists the partitions, ascending, whose target sets differ from one ring to another. Rings of different
// partition counts have no partition in common: Diff of them is nil.
func Diff(from, to *Ring) []Move {
	if from.cfg.Partitions != to.cfg.Partitions {
		return nil
	}
	var moves []Move
	for p := range from.cfg.Partitions {
		gain := without(to.Targets(p), from.Targets(p))
		lose := without(from.Targets(p), to.Targets(p))
		if len(gain)+len(lose) > 0 {
			moves = append(moves, Move{Partition: p, Gain: gain, Lose: lose})
		}
	}
	return moves
}

// without is a minus b, nil if nothing is left.
func without(a, b []NodeID) []NodeID {
	var rest []NodeID
	for _, id := range a {
		if !slices.Contains(b, id) {
			rest = append(rest, id)
		}
	}
	return rest
}
