package coordinator

import (
	"context"
	"fmt"
	"time"

	"starling/coordinator/breaker"
	"starling/coordinator/settle"
	"starling/internal/trace"
	"starling/ring"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/datatype/redisvalue"
	"starling/store/datatype/register"
	"starling/store/object"
	"starling/store/version"
)

// Level is a named consistency level. The number of replicas that it requires can depend on how
// many owners the partition has; see [Consistency].
type Level uint8

// The consistency levels. LevelDefault is LevelQuorum.
const (
	LevelDefault Level = iota
	LevelOne
	LevelTwo
	LevelThree
	LevelQuorum
	LevelAll
	LevelAny
)

var (
	levelNames = [...]string{"quorum", "one", "two", "three", "quorum", "all", "any"}
	levelSizes = [...]ring.Size{ring.Majority, 1, 2, 3, ring.Majority, ring.All, 1}
)

// String returns the level's name in the API, which is "quorum" for LevelDefault.
func (l Level) String() string {
	if int(l) < len(levelNames) {
		return levelNames[l]
	}
	return fmt.Sprintf("level(%d)", uint8(l))
}

// ParseLevel is the inverse of [Level.String].
func ParseLevel(s string) (Level, error) {
	for l := LevelOne; l <= LevelAny; l++ {
		if levelNames[l] == s {
			return l, nil
		}
	}
	return 0, fmt.Errorf("coordinator: unknown consistency level %q: must be one, two, three, quorum, all or any", s)
}

// Consistency specifies how many replicas must respond to a request. A nonzero count, from 1 to N,
// overrides Level.
type Consistency struct {
	Level Level
	// R and W are the numbers of replicas that must respond to a read and acknowledge a write.
	R, W int
	// PR and PW are like R and W, but count only in-sync owners.
	PR, PW int
	// Strict forbids fallbacks (sloppy=false).
	Strict bool
	// Sloppy allows fallbacks even if the bucket forbids them by default
	// (sloppy=true). Only [Consistency.WithBucketDefaults] reads it.
	Sloppy bool `rpc:"-"`
	// needsConsensus is [datatype.Type.NeedsConsensus] of the bucket. If it is true, the other
	// fields are ignored. It is part of the request because the caller may learn of a new bucket
	// before the coordinator does.
	needsConsensus bool
}

// WithBucketDefaults returns c with the mode and defaults of a bucket applied. The bucket's level,
// R and W are used unless c specifies a level. The bucket's sloppy quorum setting is used unless c
// sets Strict or Sloppy, or specifies LevelAny, which always allows fallbacks.
func (c Consistency) WithBucketDefaults(p bucket.Properties) Consistency {
	if !p.IsSloppy() && !c.Sloppy && c.Level != LevelAny {
		c.Strict = true
	}

	c.needsConsensus = p.Mode.Type().NeedsConsensus()
	if c.Level != LevelDefault {
		return c
	}
	if c.R == 0 {
		c.R = int(p.R)
	}
	if c.W == 0 {
		c.W = int(p.W)
	}
	if p.Level != "" {
		if level, err := ParseLevel(p.Level); err == nil {
			c.Level = level
		}
	}

	return c
}

// NeedsConsensus reports whether the request goes through Paxos.
func (c Consistency) NeedsConsensus() bool { return c.needsConsensus }

// ReadDemand returns the demand of a strict read at this consistency.
func (c Consistency) ReadDemand() ring.Demand { return ring.Demand{Size: c.size(c.R), Owners: c.PR} }

// WriteDemand returns the demand of a write at this consistency.
func (c Consistency) WriteDemand() ring.Demand { return ring.Demand{Size: c.size(c.W), Owners: c.PW} }

// size returns count if it is positive, and otherwise the size of the level.
func (c Consistency) size(count int) ring.Size {
	if count > 0 {
		return ring.Size(count)
	}
	return levelSizes[c.Level]
}

// GetRequest is a read of one key.
type GetRequest struct {
	Bucket, Key string
	Consistency Consistency
	// Session, if set, requires a result at least as new as this causal context.
	Session version.Vector
	// WriteBack, if not nil, makes the result as durable as a write that was acknowledged at this
	// consistency. Set it if the caller skips a write when the key already has the value: a failed
	// write may have left that value on only one replica. In a linearizable bucket, every read is
	// that durable.
	WriteBack *Consistency
	// AllowPartial lets a sloppy read return fewer than R responses if all other owners are known
	// to be down; see [GetResult.IsPartial]. The read fails unless it finds a value.
	// The field has no effect with LevelAll, PR, Session or WriteBack, in a watch, in a
	// linearizable bucket, or while an owner of the key recovers from a lost log.
	AllowPartial bool
	// ForWatch makes Get write its result back, so that a later read at the same consistency cannot
	// return an older state, and set [GetResult.Sources].
	ForWatch bool

	bestEffort       bool // set by [Coordinator.readAvailable]
	checkWriteQuorum bool // asks Get to set GetResult.onWriteQuorum
	// atMost, unless it is 0, limits R.
	atMost ring.Size
	// lookup, unless nil, collects the replicas' records of an operation ID.
	lookup *recordLookup
	// writeCtx is the context of the sloppy write whose records the read looks up, or nil. It lasts
	// longer than the read's own context; see lookup.go.
	writeCtx context.Context
	// stable and via are set by [Coordinator.GetStable].
	stable bool
	via    ring.NodeID
}

// GetResult is the merged response of the replicas.
type GetResult struct {
	// Object holds all siblings and tombstones, and is zero if no replica has the key. Its vector
	// is the reader's new causal context. For a linearizable key, Object is
	// [register.Outcome.Value], Fence is its fencing token, and LastWrite is
	// [register.Outcome.LastWrite].
	Object           object.Object
	Fence, LastWrite register.Ballot
	// HasExpired is [register.Outcome.HasExpired]. It is set only for a linearizable key.
	HasExpired bool
	// Required and Received count replica responses. Hinted is how many of those received came from
	// hints on fallbacks.
	Required, Received, Hinted int
	// Sources lists the nodes whose responses make up Object. It is empty if they are not known.
	Sources []ring.NodeID

	// onWriteQuorum is true if the request set checkWriteQuorum and a write quorum of replicas, at
	// the same consistency, has exactly Object on disk.
	onWriteQuorum bool
	// hasOwnerMajority is true if a majority of the owners has responded.
	hasOwnerMajority bool
	// mustFailWrite is true if a sloppy write must not continue after this read has failed.
	mustFailWrite bool
	// mayBeFragment is true if a map or counter was read from hints, and from no owner that has a
	// full copy. A fallback may hold only the edits that it has applied itself.
	mayBeFragment bool
}

// IsPartial reports whether fewer than R replicas responded, or only hints that may hold a fragment
// of the value. Such a result may lack acknowledged writes.
func (r *GetResult) IsPartial() bool { return r.Received < r.Required || r.mayBeFragment }

// Write is one operation on one key. The bucket's data type determines how the operation is
// applied, and Consistency how many replicas must acknowledge it.
type Write struct {
	Bucket, Key string
	Consistency Consistency
	datatype.Mutation
	// If is the condition of a write to a linearizable bucket, which ignores the mutation's Context
	// and Scope. If the condition is not met, the write fails with a [*ConditionError].
	If register.Condition
	// WindowEnd, unless zero, is the time from which the sender may have completed the write
	// through another attempt. It must have a monotonic reading. The write is ordered no later than
	// that time, or fails with [object.ErrLateAttempt].
	WindowEnd time.Time
	// HasNewStamp is true if FirstSentMS is the time of this attempt, which is then the first of
	// its call. Kind does not show that if the caller has chosen the idempotency key.
	HasNewStamp bool
	// Token, unless zero, makes a linearizable bucket recognize the write for as long as
	// [transaction.TokenLifetime], however busy its key is. The write then costs as much as a
	// transaction of two keys. All writes with the same token must have the same ID.
	Token object.OpID

	// mayDecline lets an owner whose disk hangs return ErrDiskHangs.
	mayDecline bool
	// isForwardedAlone keeps a write of a batch out of the messages that carry other writes.
	isForwardedAlone bool
	// isPromptRetry marks a retry that this node has started within [route.ForwardWindow].
	isPromptRetry bool
	// resumesBlind marks a blind write that a ring change has interrupted; see write_blind.go.
	resumesBlind bool
	// isOverwrite marks a write that may omit its read; see write_overwrite.go.
	isOverwrite bool
}

// PutResult describes a successful write.
type PutResult struct {
	// Context is the writer's new causal context. Basis describes the values that it covers, and
	// may be nil.
	Context version.Vector
	Basis   *object.Basis
	// Dot is the version of the write; zero when a delete found nothing.
	Dot version.Dot
	// ModifiedMS is the stored timestamp, in Unix milliseconds. For the retry of a superseded put,
	// it is the retry's time if the key no longer lists the put in [object.Object.Replaced].
	ModifiedMS int64
	// Acked is the number of replicas that acknowledged the write, Hinted is the number for which a
	// hint was stored instead, and Required is the size of the quorum.
	Acked, Hinted, Required int
	// Coordinator is the node that assigned the dot.
	Coordinator ring.NodeID
	// Replicas has one receipt for each replica of the key.
	Replicas []Receipt
	// Count is the counter's value on the coordinating replica after an increment.
	Count int64
	// Document is the map on the coordinating replica after a patch, as JSON.
	Document []byte
	// Edited is the result of an edit. If the edit changed nothing, all other fields may be zero.
	Edited redisvalue.Result
	// Fence is the fencing token of a value in a linearizable bucket; see [register.Outcome].
	Fence register.Ballot `rpc:"-"`
	// Reply is the result of a [datatype.Program].
	Reply []byte `rpc:"-"`

	// rank is the [object.Sibling.Rank] of the write. Only the node that assigned the dot knows it.
	rank uint64
}

// Receipt is the outcome of a write at one replica.
type Receipt struct {
	Node    ring.NodeID
	Outcome Outcome
	// Holder is the node that stores the hint for Node. It is zero unless Outcome is OutcomeHinted.
	Holder ring.NodeID
}

// Outcome is the status of a write at one replica.
type Outcome uint8

// The possible outcomes. OutcomeUnknown includes replicas that had not responded when the quorum
// was reached.
const (
	OutcomeUnknown Outcome = iota
	OutcomeAcked
	OutcomeFailed
	OutcomeHinted
)

// String returns the outcome's name in receipts.
func (o Outcome) String() string {
	switch o {
	case OutcomeAcked:
		return "acked"
	case OutcomeFailed:
		return "failed"
	case OutcomeHinted:
		return "hinted"
	default:
		return "unknown"
	}
}

// ReadRequest asks one replica for its version of an object.
type ReadRequest struct {
	Ref           object.Ref
	PlacementHash uint64
	// KnownHash, if not zero, is the hash of an object that the sender has. A replica whose object
	// has the same hash sets Unchanged instead of returning it.
	KnownHash uint64
	// WantHash asks for only the hash of the object, because the sender is fetching the object from
	// a nearer replica. The replica still returns an object that is absent or very small.
	WantHash bool
	// Hints asks the node to include its hints for the key, and allows it to respond even if it is
	// not a replica. A node with no data returns the zero object.
	Hints bool
	// Durable asks the replica to respond only once its object is on disk, and to fail if disk
	// damage may have replaced the object with an older one.
	Durable bool
	// Tags asks the node for its idempotency records of up to [settle.MaxBatch] tags.
	Tags []datatype.Tag
}

// ReadReply is the response to a [ReadRequest].
type ReadReply struct {
	Object    object.Object
	Unchanged bool
	// Hash, if not zero, is the [object.Object.Hash] that the replica returns in place of Object.
	Hash uint64
	// Unsynced is true if the replica's object may not be on disk yet.
	Unsynced bool
	// Records holds the records that the node has of the request's Tags.
	Records []settle.TaggedRecord
}

// ReplicateRequest asks a replica to merge an object into its own.
type ReplicateRequest struct {
	Ref           object.Ref
	PlacementHash uint64
	Object        object.Object
	// Base is the [object.WriteResult.Base] of the put that produced Object, or zero. It is only an
	// optimization that saves the replica a read.
	Base object.Object
	// WantConcurrent asks the replica to report values that Object does not supersede. Blind writes
	// set it.
	WantConcurrent bool
	// WantMissed asks the replica to report the writes of other nodes that Object has not seen.
	WantMissed bool
	// HintFor, if not zero, makes the receiver store Object as a hint for this node. The receiver
	// may be any member, but HintFor must be a replica under PlacementHash.
	HintFor ring.NodeID
}

// ReplicateReply confirms that a replica has stored an object durably.
type ReplicateReply struct {
	// Concurrent is the replica's merged object, without its values. It is set only if the request
	// had WantConcurrent and the replica holds values that the sent object does not supersede.
	// For WantMissed, it is the result of [datatype.Overwriter.Outline].
	Concurrent object.Object
}

// ForwardRequest is the wire form of a [Write] that is forwarded to an owner. See
// [newForwardRequest] and [ForwardRequest.write].
type ForwardRequest struct {
	Bucket, Key string
	Consistency Consistency
	Context     version.Vector
	Basis       *object.Basis
	// SupersedeRead and SupersedeStored encode the [datatype.Scope].
	SupersedeRead, SupersedeStored bool
	Age                            time.Duration
	IsHedge                        bool
	// Sibling is [datatype.Mutation.Sibling].
	Sibling object.Sibling
	// Add and Delta encode a [datatype.Add], and Edit a [datatype.Edit].
	Add   bool
	Delta int64
	Edit  *redisvalue.Edit
	// Patch, Typed and Minimal encode a [datatype.Patch], whose body is the value of Sibling.
	Patch, Typed, Minimal bool

	PlacementHash uint64
	// HasWindow and AfterWindow encode [Write.WindowEnd] as the time from the end of the window to
	// the deadline of the call. The transport carries that deadline without relying on wall clocks.
	HasWindow   bool
	AfterWindow time.Duration
	// MayDecline is true if the sender can try another owner when the receiver's disk hangs.
	MayDecline bool
	// ResumesBlind is true if a ring change has interrupted the first attempt at a blind write. The
	// receiver then completes that attempt.
	ResumesBlind bool
	// IsOverwrite is true for a [datatype.Overwrite] that its client sends only once.
	IsOverwrite bool
	// Trace is zero unless the put is traced.
	Trace trace.Parent
}

// ObjectInfo describes the state of an object on one node, without the values.
type ObjectInfo struct {
	Vector version.Vector
	// Hash is the result of [object.Object.Hash], or 0 if the node has no data for the key.
	Hash     uint64
	Siblings []SiblingInfo
	// HeldBy is the coordinator of the transaction whose intent a register has, or zero. Commits is
	// the number of its commit records.
	HeldBy  ring.NodeID
	Commits int
}

// SiblingInfo describes a sibling without its value. Bytes is the length of the value and its
// history.
type SiblingInfo struct {
	Dot                   version.Dot
	Bytes                 int
	ModifiedMS, ExpiresMS int64
	Tombstone             bool
}

// HintInfo describes a hint that a node stores for the replica Target.
type HintInfo struct {
	Target ring.NodeID
	Object ObjectInfo
}

// InspectReply describes everything that a node stores for a key.
type InspectReply struct {
	Object ObjectInfo
	// Hints lists the node's hints for the key, sorted by target.
	Hints []HintInfo
	// Leaf is the index of the key's Merkle tree leaf. LeafSum and LeafKeys are that leaf's hash
	// sum and key count. All three are zero unless the node is a replica.
	Leaf              int
	LeafSum, LeafKeys uint64
}

// NodeStatus is the status that a member reports to other members.
type NodeStatus struct {
	// Hints and HintBytes are the number and size of the hints that the node stores.
	Hints, HintBytes int64
	// HintTargets lists the nodes that the hints are for, up to [ring.MaxMembers] of them.
	HintTargets []ring.NodeID
	// Draining is true if the node is shutting down.
	Draining bool
	// Pending is the number of partitions that the node has yet to bootstrap. It has received
	// TransferDone bytes of an estimated TransferTotal for them.
	Pending                     int
	TransferDone, TransferTotal int64
	// Leaving describes what keeps the node from leaving the cluster. It is empty if the node is
	// not leaving or is not blocked.
	Leaving string
}

// Role is a node's part in the placement of a key.
type Role uint8

// The roles. An outgoing node was an owner until the ring changed.
const (
	RoleOwner Role = iota
	RolePending
	RoleOutgoing
	RoleFallback
)

// String returns the role's name in the API.
func (r Role) String() string { return [...]string{"owner", "pending", "outgoing", "fallback"}[r] }

// Explanation describes what every replica and fallback stores for a key.
type Explanation struct {
	Partition int
	// Quorum says which replicas must accept a proposal for a linearizable key.
	Quorum ring.Quorum
	// Agree is true if all owners and pending nodes responded with the same object.
	Agree bool
	// Replicas lists all owners, pending nodes, outgoing nodes and fallbacks, in that order. Each
	// group is in ring order.
	Replicas []ExplainedReplica
}

// ExplainedReplica is one node's part of an [Explanation].
type ExplainedReplica struct {
	Node ring.NodeID
	Role Role
	// Reply is valid only if Err is nil.
	Reply InspectReply
	Err   error
}

// PeerStatus is the health of another member as observed by this node.
type PeerStatus struct {
	Node ring.NodeID
	// Usable is true if this node currently sends requests to the peer.
	Usable  bool
	Breaker breaker.State
	// InFlight is the number of outstanding calls to the peer.
	InFlight int
	// ReadP95 and WriteP95 are the peer's recent 95th percentile latencies, or 0 if unknown.
	ReadP95, WriteP95 time.Duration
}
