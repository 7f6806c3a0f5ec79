package ring

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"math/bits"
	"slices"
	"sort"

	"github.com/cespare/xxhash/v2"
)

// Limits on the arguments of [New].
const (
	MaxPartitions = 65536
	MaxReplicas   = 7
	MaxWeight     = 10000
	MaxMembers    = 1024
)

// Errors returned by [Config.Validate] and [New]. They are wrapped with details.
var (
	ErrConfig = errors.New("ring: invalid configuration")
	ErrMember = errors.New("ring: invalid member")
)

// Config holds the placement settings, which are fixed when the cluster is created.
type Config struct {
	// Partitions is Q, the number of equal parts of the hash ring. It must be a power of two from 1
	// to MaxPartitions.
	Partitions int
	// Replicas is N, the number of nodes that store each partition. It must be from 1 to
	// MaxReplicas.
	Replicas int
}

// Validate returns an error wrapping [ErrConfig] if a setting is out of range.
func (c Config) Validate() error {
	switch {
	case c.Partitions < 1 || c.Partitions > MaxPartitions || bits.OnesCount(uint(c.Partitions)) != 1:
		return fmt.Errorf("%w: partitions must be a power of two from 1 to %[3]d, got %[2]d",
			ErrConfig, c.Partitions, MaxPartitions)
	case c.Replicas < 1 || c.Replicas > MaxReplicas:
		return fmt.Errorf("%w: replicas must be from 1 to %[3]d, got %[2]d", ErrConfig, c.Replicas, MaxReplicas)
	}
	return nil
}

// partitionsPerMember is the minimum ratio of partitions to members at which the load bounds are
// guaranteed.
const partitionsPerMember = 12

// MaxBalancedMembers returns the largest cluster size at which load stays even and a join moves
// little more data than necessary. A ring accepts up to MaxMembers members, but both properties
// degrade beyond this size.
func (c Config) MaxBalancedMembers() int {
	return min(max(c.Partitions/partitionsPerMember, c.Replicas), MaxMembers)
}

// PartitionsFor returns the smallest partition count that keeps load even across the given number
// of members, for any N. members must be from 1 to MaxMembers.
func PartitionsFor(members int) int { return 1 << bits.Len(uint(partitionsPerMember*members-1)) }

// Member holds the attributes of a node that affect placement.
type Member struct {
	ID NodeID
	// Zone is the node's failure domain. Replicas are placed in different zones if there are
	// enough. The empty zone means that the domain is unknown; see invariant 3.
	Zone string
	// Weight is the node's relative share of the data, from 1 to MaxWeight. A typical node has
	// weight 100.
	Weight uint32
	// Draining marks a node that is leaving. It stays in the preference lists because it may still
	// hold data, but it is never a target.
	Draining bool
	// Slot, if non-zero, is hashed instead of ID to rank the member. A member that takes over the
	// slot, zone and weight of a removed member becomes a target of exactly that member's
	// partitions, and nothing else moves.
	Slot NodeID
}

// slot returns the value that is hashed to rank the member: Slot if it is set, and otherwise ID.
func (m Member) slot() NodeID {
	if m.Slot.IsZero() {
		return m.ID
	}
	return m.Slot
}

// Ring is the placement of all partitions on a set of members. It is immutable and safe for
// concurrent use.
type Ring struct {
	cfg     Config
	members []Member // sorted by slot
	ids     []NodeID // IDs of members, in the same order
	byID    []uint16 // indexes into members, sorted by ID
	width   int      // targets per partition: min(N, non-draining members)
	order   []uint16 // Q preference lists of member indexes, each starting with the targets
	targets []NodeID // Q rows of width targets each
	load    []int    // number of partitions for which each member is a target
}

// New places the partitions on members. The result depends only on cfg and the set of members, not
// on their order or on any earlier ring. An empty member list yields a valid ring with no targets.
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
		r.ids[i] = m.ID
		r.byID[i] = uint16(i)
		if !m.Draining {
			r.width++
		}
	}

	slices.SortFunc(r.byID, func(a, b uint16) int { return r.ids[a].Compare(r.ids[b]) })
	r.width = min(r.width, cfg.Replicas)
	r.copyPlacement(place(cfg.Partitions, r.width, sorted))
	return r, nil
}

// copyPlacement copies the preference lists, targets and loads from a finished placer.
func (r *Ring) copyPlacement(p *placer) {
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
		return fmt.Errorf("%w: %d members exceed the limit of %d", ErrMember, len(members), MaxMembers)
	}

	ids := make(map[NodeID]bool, len(members))
	slots := make(map[NodeID]NodeID, len(members))
	for _, m := range members {
		switch other, taken := slots[m.slot()]; {
		case m.ID.IsZero():
			return fmt.Errorf("%w: node ID is zero", ErrMember)
		case m.Weight < 1 || m.Weight > MaxWeight:
			return fmt.Errorf("%w: %v has weight %d, must be from 1 to %d",
				ErrMember, m.ID, m.Weight, MaxWeight)
		case ids[m.ID]:
			return fmt.Errorf("%w: duplicate node ID %v", ErrMember, m.ID)
		case taken:
			return fmt.Errorf("%w: %v and %v have the same slot", ErrMember, other, m.ID)
		}
		ids[m.ID], slots[m.slot()] = true, m.ID
	}

	return nil
}

// Config returns the ring's configuration.
func (r *Ring) Config() Config { return r.cfg }

// Members returns the members sorted by ID. The caller may modify the slice.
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

// Targets returns the nodes that should store partition p, which are the first min(N, non-draining
// members) nodes of its preference list. The caller must not modify the slice.
func (r *Ring) Targets(p int) []NodeID {
	return r.targets[p*r.width : (p+1)*r.width : (p+1)*r.width]
}

// Load returns the number of partitions for which id is a target, or 0 if id is not a member.
func (r *Ring) Load(id NodeID) int {
	if i, ok := r.index(id); ok {
		return r.load[i]
	}
	return 0
}

// row returns the preference list of partition p as indexes of members: first the targets, then all
// other members by rank, including draining members.
func (r *Ring) row(p int) []uint16 {
	n := len(r.members)
	return r.order[p*n : (p+1)*n]
}

// index returns the position of id in r.members.
func (r *Ring) index(id NodeID) (int, bool) {
	at, ok := sort.Find(len(r.byID), func(at int) int { return id.Compare(r.ids[r.byID[at]]) })
	if !ok {
		return 0, false
	}
	return int(r.byID[at]), true
}

// ErrNodeID is wrapped by the error returned for text that is not a valid node ID.
var ErrNodeID = errors.New("ring: malformed node ID")

// NodeID permanently identifies a node. It is the 16-byte UUID of the node's store, generated when
// the data directory is created. A node's name and addresses may change, but its NodeID stays with
// its data. The zero NodeID is not a valid ID.
type NodeID [16]byte

// String returns the ID as 32 lowercase hex digits.
func (id NodeID) String() string { return hex.EncodeToString(id[:]) }

// IsZero reports whether id is the zero NodeID.
func (id NodeID) IsZero() bool { return id == NodeID{} }

// Compare compares two IDs bytewise and returns -1, 0 or +1.
func (id NodeID) Compare(other NodeID) int { return bytes.Compare(id[:], other[:]) }

// MarshalText implements [encoding.TextMarshaler] using the format of String. It never fails.
func (id NodeID) MarshalText() ([]byte, error) { return hex.AppendEncode(nil, id[:]), nil }

// UnmarshalText implements [encoding.TextUnmarshaler] using [ParseNodeID]. It leaves id unchanged
// on error.
func (id *NodeID) UnmarshalText(text []byte) error {
	parsed, err := ParseNodeID(string(text))
	if err != nil {
		return err
	}
	*id = parsed
	return nil
}

// ParseNodeID parses exactly 32 hex digits in either case. For any other input, it returns an error
// wrapping [ErrNodeID].
func ParseNodeID(s string) (NodeID, error) {
	var id NodeID
	if len(s) != hex.EncodedLen(len(id)) {
		return NodeID{}, fmt.Errorf("%w: %d characters, want %d hex digits",
			ErrNodeID, len(s), hex.EncodedLen(len(id)))
	}
	if _, err := hex.Decode(id[:], []byte(s)); err != nil {
		return NodeID{}, fmt.Errorf("%w: %w", ErrNodeID, err)
	}
	return id, nil
}

// Hash returns the position of a key on the ring: the XXH64 (seed 0) of the bucket name, a zero
// byte and the key. The API rejects bucket names that contain a zero byte, so distinct (bucket,
// key) pairs never produce the same hash input.
//
// All nodes and all stored data depend on this function, so it must not change.
// testdata/hash.golden pins it.
func Hash(bucket, key string) uint64 {
	var d xxhash.Digest
	d.Reset()
	// Writes to a Digest never fail.
	_, _ = d.WriteString(bucket)
	_, _ = d.Write(separator[:])
	_, _ = d.WriteString(key)
	return d.Sum64()
}

var separator [1]byte

// Position returns the [Hash] of a key's [PartitionKey]. bucket is the bucket's stored name. Keys
// that are sorted by position are also sorted by partition, for any number of partitions.
func Position(bucket, key string) uint64 {
	key, _ = PartitionKey(bucket, key)
	return Hash(bucket, key)
}

// Partition returns the partition of a key, in the range [0, partitions), using the top bits of its
// [Position]. partitions must be a power of two, which [Config.Validate] checks.
func Partition(bucket, key string, partitions int) int {
	// Shifting by 64 (one partition) gives 0 in Go.
	return int(Position(bucket, key) >> (64 - bits.TrailingZeros(uint(partitions))))
}
