package purge

import (
	"starling/ring"
	"starling/store/object"
	"starling/store/version"
)

// Action specifies how a key is purged.
type Action uint8

// The purge actions. They are performed only after the round has verified that no node holds an
// older version of the key.
const (
	// Delete removes the row of an object that has no live value.
	Delete Action = 1 + iota
	// Prune removes the entries of retired actors from a long version vector.
	Prune
	// Observe changes nothing. The round checks the key as for Prune, and collects the version
	// vectors of its owners; see [Round.Observed]. The key leaves the round after [Proving].
	Observe
)

// Key is a key that is to be purged.
type Key struct {
	Ref object.Ref
	// Hash is the hash of the object to delete. It is ignored for the other actions, because the
	// object may keep changing.
	Hash   uint64
	Action Action
	// Vector is the object's version vector. In a request that tells owners to prune, it holds only
	// the entries to remove. It may be empty only if Action is Observe.
	Vector version.Vector
}

// Partition identifies a partition and the nodes that it is assigned to. Layout is the result of
// [ring.Placement.LayoutHash]. It does not depend on the epoch, so that one purge leader can
// increment the epoch without aborting the rounds of the others.
type Partition struct {
	Number uint32
	Layout uint64
	// Actors requests the list of actors that may still write to the partition. It is set if there
	// are keys to prune.
	Actors bool
}

// Request lists the partitions and keys that a member must verify or purge.
type Request struct {
	// Epoch is the minimum epoch that the member must have installed. It is 0 in [Polling] and
	// [Verifying], and positive in all steps after [Bumping].
	Epoch uint64
	// Partitions is sorted by number, and includes the partition of every key.
	Partitions []Partition
	Keys       []Key
}

// Presence indicates whether a member stores any rows or hints for a partition.
type Presence uint8

// The possible replies about a partition.
const (
	// Unknown means that the member has a different placement or failed to read the partition.
	Unknown Presence = iota
	// HasData means that the member has rows or hints, and must be queried about each key.
	HasData
	// NoData means that the member has no rows and no hints in the partition.
	NoData
)

// State is a member's reply about one key.
type State uint8

// The states of a key at one member.
const (
	// Rejected means that the member has a different placement or failed to read the row.
	Rejected State = iota
	// Differs means that the member's version of the key prevents the purge. Either the member is
	// an owner with a different version, or it is a non-owner with a version that the purged object
	// does not supersede.
	Differs
	// Hinted means that the member holds a hint for the key.
	Hinted
	// TooRecent means that the key was deleted or expired too recently to be purged, according to
	// this owner's clock.
	TooRecent
	// Agreed means that this member allows the purge. It has no hint for the key. If it is an
	// owner, it stores exactly the purged object or, for Prune and Observe, a descendant of it.
	// Otherwise it stores only versions that the purged object supersedes.
	Agreed
)

// Verification is a member's reply to a [Request].
type Verification struct {
	// Epoch is the member's epoch at the time of the reply. Boot is its store's boot number, which
	// changes on every restart.
	Epoch, Boot uint64
	// Presence and HintWrites have one entry per partition. HintWrites counts the hints written
	// since boot, and is read after the keys are examined.
	Presence   []Presence
	HintWrites []uint64
	// States has one entry per key.
	States []State
	// Vectors has the member's version vector of each key whose action is Observe, in order.
	Vectors []version.Vector
	// Actors lists the actors that must not be pruned from version vectors. There are two kinds:
	//
	//   - Actors that may still write. The member reports them for each partition whose
	//     [Partition.Actors] flag is set in the request.
	//   - Actors that wrote a current sibling of a key that is being pruned. Only the key's owners
	//     report them.
	Actors []version.Actor
	// Links is the digest of the links to other clusters that the member knows of. It is read after
	// the placements are checked, and before Epoch.
	Links uint64
}

// View is the leader's view of the cluster. Members excludes removed members. Place returns a
// partition's placement, or false if the partition does not exist.
type View struct {
	Epoch   uint64
	Members []ring.NodeID
	Place   func(partition uint32) (ring.Placement, bool)
	// Links is the digest of the links by which the round's keys were selected. Every member must
	// report the same digest. Keep lists actors that other sites need. Only [New] uses these two
	// fields.
	Links uint64
	Keep  []version.Actor
}

// Step is a phase of a round. The steps run in the order of their values.
type Step uint8

// The steps of a round.
const (
	// Polling queries every member about whether it has data in the partitions.
	Polling Step = iota
	// Verifying queries the members that have data about each key.
	Verifying
	// Bumping raises the epoch.
	Bumping
	// Proving repeats the queries in the new epoch, to check that nothing has changed.
	Proving
	// Clearing deletes the keys from members that do not own them.
	Clearing
	// Purging deletes or prunes the keys at their owners.
	Purging
	// Done means that the round has ended.
	Done
)

// Call is a request that the caller must send to one member. If Step is Bumping, the caller must
// instead raise the epoch above Request.Epoch.
type Call struct {
	Step Step
	To   ring.NodeID
	// Request must not be modified.
	Request
}

// Blocker identifies a node that prevents a purge, and the reason.
type Blocker struct {
	Node   ring.NodeID
	Reason string
}

// Result is the outcome of a round.
type Result struct {
	// Stopped is true if no key could be purged because a required member failed. Bumped is true if
	// the epoch was raised.
	Stopped bool
	Bumped  bool
	// Purged and Pruned count the keys that every owner has deleted or pruned.
	Purged, Pruned int
	// Blockers has one entry per node, sorted by node ID.
	Blockers []Blocker
}

// Size returns the approximate encoded size of a key in bytes, including its names and vector.
func Size(ref object.Ref, v version.Vector) int {
	return len(ref.Bucket) + len(ref.Key) + version.SizeVector(v) + keyOverhead
}

// keyOverhead is the approximate encoded size of a key apart from its names and vector.
const keyOverhead = 32
