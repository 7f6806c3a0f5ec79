package topology

import (
	"errors"

	"starling/gossip/state"
	"starling/ring"
)

// ErrChange means that the requested change cannot be made. It is wrapped with the reason and the
// affected member.
var ErrChange = errors.New("topology: impossible change")

// Change is a set of membership changes that are planned together. Planning the zero Change shows
// the transfers that are still outstanding.
type Change struct {
	// Leave lists members that hand off their data and then leave the cluster.
	Leave []ring.NodeID
	// Remove lists members that are permanently gone, along with their data.
	Remove []ring.NodeID
	// Replace assigns the ring slots of permanently failed members to other members.
	Replace []Replacement
	// Join lists members to add.
	Join []NewMember
	// Weights and Zones assign new weights and zones to existing members.
	Weights map[ring.NodeID]uint32
	Zones   map[ring.NodeID]string
}

// Replacement removes Dead and gives its ring slot to Successor.
type Replacement struct {
	Dead ring.NodeID
	// Successor names an existing member or describes a new one. For an existing member, Zone and
	// Weight must be unset. For a new member, they default to the values of Dead.
	Successor NewMember
}

// NewMember describes a member that has not joined yet.
type NewMember struct {
	// ID is zero until the member's store has been created. A plan then uses [PlaceholderID].
	ID   ring.NodeID
	Name string
	Zone string
	// Weight is the member's relative share of the data (see [ring.Member]). Zero means 100.
	Weight uint32
}

// Facts is runtime information that is not in the cluster map. Any of the functions may be nil.
type Facts struct {
	// Bytes estimates the size of one replica of a partition. If it is nil, all byte counts are 0.
	Bytes func(partition int) int64
	// Disks holds the reports of the members that responded. If it is nil, disks are not planned.
	Disks map[ring.NodeID]Disk
	// Alive reports whether a member is up and can be reached. If it is nil, all members are
	// assumed to be alive. Members that a change adds are always assumed to be alive.
	Alive func(ring.NodeID) bool
	// Impaired lists members that are alive but that [SafeToStop] does not count towards a quorum.
	Impaired []ring.NodeID
	// MayBeRunning lists members that are not alive, but are not known to have exited.
	MayBeRunning []ring.NodeID
	// BytesPerSecond is the transfer rate of an idle member, and BusyBytesPerSecond is the rate of
	// a member whose clients leave no capacity free. Zero means unknown.
	BytesPerSecond, BusyBytesPerSecond int64
	// HintTargets lists, for each member that has responded, the nodes for which it holds hints.
	HintTargets map[ring.NodeID][]ring.NodeID
}

// Plan describes the data that a change would move, and the cluster's fault tolerance before and
// after the change.
type Plan struct {
	// Nodes lists the existing and new members, sorted by name and then ID. Members removed by
	// earlier changes are omitted.
	Nodes []NodePlan
	// Partitions is the number of partitions that need a new replica, Replicas is the number of new
	// replicas, and Bytes is their total size. All three include transfers still outstanding from
	// earlier changes.
	Partitions int
	Replicas   int
	Bytes      int64
	// Seconds estimates how long the busiest sender or receiver needs at Facts.BytesPerSecond, and
	// BusySeconds how long it needs at Facts.BusyBytesPerSecond. Transfers that wait for a down
	// member are excluded. Each is 0 if its rate is unknown or no data moves.
	Seconds, BusySeconds float64
	// ToleranceBefore is the current fault tolerance. ToleranceAfter is the fault tolerance once
	// all possible transfers have finished.
	ToleranceBefore, ToleranceAfter FaultTolerance
	// Lost, AtRisk and Unreachable are as in [RemovalImpact], for all members that the change
	// removes.
	Lost, AtRisk, Unreachable []int
	// InDoubt lists, in ascending order, the partitions that the change puts in doubt until an
	// administrator accepts the loss. BlockedBuckets is the number of linearizable buckets, whose
	// keys in these partitions are unavailable until then. It is 0 if InDoubt is empty.
	InDoubt        []int
	BlockedBuckets int
	// Shortage names the members that lack space because of this change, as a sentence without a
	// final period. It is empty if there are none. Earlier changes do not count, because this
	// change may be part of their remedy.
	Shortage string
	// Objections are the reasons to reject the change unless it is forced, as sentences without a
	// final period. Data loss is not among them, because that check needs the peers' latest maps.
	Objections []string
	// Warnings are human-readable messages that an operator should consider before making the
	// change.
	Warnings []string
}

// NodePlan is one member's part in a [Plan].
type NodePlan struct {
	ID   ring.NodeID
	Name string
	// State is the member's state after the change.
	State state.Lifecycle
	// Down is true if the member is currently unreachable.
	Down bool
	// PartitionsBefore and PartitionsAfter are the number of partitions for which the member is a
	// target, before and after the change.
	PartitionsBefore, PartitionsAfter int
	// ReplicasIn is the number of replicas that the member must receive. ReplicasOut is the number
	// of in-sync replicas that it will no longer hold.
	ReplicasIn, ReplicasOut int
	// BytesIn and BytesOut are the total sizes of those two groups of replicas.
	BytesIn, BytesOut int64
	// BytesSent is the expected amount of data that the member sends. Each new replica is copied
	// from one live owner, which is in the same zone if possible.
	BytesSent int64
	// Disk is nil if the member departs or has not reported its disk.
	Disk *DiskPlan
}

// FaultTolerance is the number of additional members, and of whole zones, that can fail at once in
// the worst case while every partition can still be read and written at quorum without hints. When
// no data is moving, this means that a majority of each partition's owners remains. Both fields are
// -1 if some partition already has no quorum.
type FaultTolerance struct{ Nodes, Zones int }

// RemovalImpact lists the partitions that are endangered by permanently removing members. Each list
// is in ascending order, and a partition appears in at most one list.
type RemovalImpact struct {
	// Lost lists the partitions that lose their last in-sync replica. Their data is lost, except
	// for anything in hints and partial replicas.
	Lost []int
	// AtRisk lists the partitions that lose an in-sync replica and keep fewer than a majority of N.
	// Writes acknowledged only by the removed members are lost, and one more failure may lose the
	// remaining data.
	AtRisk []int
	// Unreachable lists the other partitions that lose an in-sync replica and whose remaining
	// in-sync replicas are all on members that are down.
	Unreachable []int
}

// Safety is the result of [SafeToStop].
type Safety struct {
	Safe bool
	// Reasons explains why stopping the members is unsafe. If Safe is true, it contains only
	// [KindDown] notes.
	Reasons []Reason
}

// The kinds of a [Reason].
const (
	// KindQuorum means that some partitions would lose their read or write quorum.
	KindQuorum = "quorum"
	// KindHints means that the member holds hints that the remaining members need.
	KindHints = "hints"
	// KindTransfer means that the member is sending or receiving partition data.
	KindTransfer = "transfer"
	// KindUnknown means that information needed for the decision is unavailable.
	KindUnknown = "unknown"
	// KindDown means that the member is already down or removed. It does not make stopping the
	// member unsafe.
	KindDown = "down"
)

// Reason is one reason against stopping a member.
type Reason struct {
	Kind string
	// Partitions is the number of affected partitions, or 0 if the reason does not concern
	// partitions.
	Partitions int
	// Detail is a human-readable explanation.
	Detail string
}
