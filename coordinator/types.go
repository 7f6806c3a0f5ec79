package coordinator

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"starling/coordinator/breaker"
	"starling/internal/trace"
	"starling/ring"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/datatype/crdt"
	"starling/store/datatype/register"
	"starling/store/object"
	"starling/store/version"
)

// Level is a named consistency level. The numbers it stands for depend on how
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

var levelNames = [...]string{"quorum", "one", "two", "three", "quorum", "all", "any"}

// String is the level's name in the API ("quorum" for LevelDefault).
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
	return 0, fmt.Errorf("coordinator: unknown consistency level %q: one, two, three, quorum, all or any", s)
}

// Consistency says how many replicas a request must hear from. A number that
// is not zero (1..N) wins over the level.
type Consistency struct {
	Level Level
	// R and W are the replicas that must answer a read or acknowledge a write.
	R, W int
	// PR and PW are the same, counting settled owners alone.
	PR, PW int
	// Strict forbids fallbacks (sloppy=false).
	Strict bool
	// Sloppy allows fallbacks even if the bucket forbids them by default
	// (sloppy=true). Only [Consistency.In] reads it.
	Sloppy bool `rpc:"-"`
	// linearizable is the mode of the bucket, under which nothing else counts. It comes with
	// the request, because a caller may know of a new bucket before the coordinator does.
	linearizable bool
}

// In returns c with a bucket's mode and defaults applied. The bucket's level, R
// and W apply unless c names a level. The bucket's sloppiness applies unless c
// sets Strict or Sloppy, or names LevelAny, which asks for fallbacks by definition.
func (c Consistency) In(p bucket.Properties) Consistency {
	if !p.IsSloppy() && !c.Sloppy && c.Level != LevelAny {
		c.Strict = true
	}
	if c.linearizable = p.Mode == datatype.Linearizable; c.Level != LevelDefault {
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

// GetRequest is a read of one key.
type GetRequest struct {
	Bucket, Key string
	Consistency Consistency
	// Session asks for nothing older than what this context has seen.
	Session version.Vector
	held    bool // asks for that of the result
}

// GetResult is the merged answer of the replicas that were heard.
type GetResult struct {
	// Object holds every sibling and tombstone; zero when no replica has the
	// key. Its vector is the context that the reader has now seen.
	// Of a register it is the [register.Outcome.Value], and Fence goes with it.
	Object object.Object
	Fence  register.Ballot
	// Required and Received are replica answers; Hinted of Received came
	// from the hints of fallbacks.
	Required, Received, Hinted int
	// held, if it was asked for: as many of them hold exactly Object as a put of the
	// same consistency needs.
	held bool
}

// Write is one operation on one key. The type of the key's bucket says how the
// operation is applied, and Consistency says how the replicas agree on it.
type Write struct {
	Bucket, Key string
	Consistency Consistency
	datatype.Mutation
	// If is the condition of a write to a linearizable bucket, where the mutation's
	// Context and Scope do not count. If the condition does not hold, the error is a
	// [*ConditionError].
	If register.Condition

	// staleAt, unless zero, is the time from which a forwarded put must be rejected; see [forwardWindow].
	staleAt time.Time
}

// PutResult says what became of a write that was done.
type PutResult struct {
	// Context is what the writer has seen now.
	Context version.Vector
	// Dot is the version of the write; zero when a delete found nothing.
	Dot version.Dot
	// ModifiedMS is the stored timestamp, Unix milliseconds.
	ModifiedMS int64
	// Acked, Hinted and Required count replicas.
	Acked, Hinted, Required int
	// Coordinator is the node whose copy minted the dot.
	Coordinator ring.NodeID
	// Replicas has one receipt for every replica that was asked.
	Replicas []Receipt
	// Count is what an increment brought the counter to at the coordinating
	// replica.
	Count int64
	// Edited is the answer to an edit. If that had nothing to do, all else may be zero.
	Edited crdt.Result
	// Fence is that of a value in a linearizable bucket; see [register.Outcome].
	Fence register.Ballot `rpc:"-"`
}

// Receipt is the outcome of a write at one replica.
type Receipt struct {
	Node    ring.NodeID
	Outcome Outcome
	// Holder keeps the hint for Node where the outcome is hinted; else zero.
	Holder ring.NodeID
}

// Outcome is what is known of a write at one replica.
type Outcome uint8

// The outcomes of one replica. OutcomeUnknown also stands for an answer that
// had not come when the quorum was complete.
const (
	OutcomeUnknown Outcome = iota
	OutcomeAcked
	OutcomeFailed
	OutcomeHinted
)

// String is the outcome's name in receipts.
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

// ReadRequest asks one replica for its copy of an object.
type ReadRequest struct {
	Ref   object.Ref
	Stamp uint64
	// Have, when not zero, is the hash of the copy that the asker holds: a
	// replica with the same one answers Same and sends no object.
	Have uint64
	// Hints asks a node that is no replica of the key for the merge of what
	// its hints hold of it; the zero object if none does.
	Hints bool
}

// ReadReply is a replica's copy of an object.
type ReadReply struct {
	Object object.Object
	Same   bool
}

// ReplicateRequest gives one replica an object to merge into its copy.
type ReplicateRequest struct {
	Ref    object.Ref
	Stamp  uint64
	Object object.Object
	// Base is [object.Written].Base of the put that made Object, or zero. It only saves a read.
	Base object.Object
	// Alone asks for what stands beside the object once it is merged.
	Alone bool
	// For, when not zero, is the replica that the receiver stands in for: the
	// object becomes a hint for it. The receiver may be any member; the
	// one it stands in for must be a replica under Stamp.
	For ring.NodeID
}

// ReplicateReply says that a replica's copy is durable.
type ReplicateReply struct {
	// Beside is the replica's object without the values, where it was asked for
	// and has values that the object which was sent does not replace. Else zero.
	Beside object.Object
}

// ForwardRequest hands a [Write] to an owner that coordinates it. It is the write's
// form on the wire: see [newForwardRequest] and [ForwardRequest.write].
type ForwardRequest struct {
	Bucket, Key string
	Consistency Consistency
	Context     version.Vector
	// SupersedeRead and SupersedeStored encode the [datatype.Scope].
	SupersedeRead, SupersedeStored bool
	Age                            time.Duration
	// Sibling is [datatype.Mutation.Sibling].
	Sibling object.Sibling
	// Add and Delta encode a [datatype.Add], and Edit a [datatype.Edit].
	Add   bool
	Delta int64
	Edit  *crdt.Edit

	Stamp uint64
	// MayBeRetried says that the sender tries elsewhere if it gets no response. The
	// owner must then assign the put its version within [forwardWindow], or reject it.
	MayBeRetried bool
	// Trace is zero unless the put is traced.
	Trace trace.Parent
}

// Copy describes what a node holds of a key, without the values.
type Copy struct {
	Vector version.Vector
	// Hash is that of [object.Object.Hash]; 0: nothing is held.
	Hash     uint64
	Siblings []SiblingInfo
}

// SiblingInfo is a sibling without its value, of which Bytes is the length.
type SiblingInfo struct {
	Dot                   version.Dot
	Bytes                 int
	ModifiedMS, ExpiresMS int64
	Tombstone             bool
}

// HintCopy is what a node holds of a key for another.
type HintCopy struct {
	For  ring.NodeID
	Copy Copy
}

// InspectReply is all that a node holds of a key.
type InspectReply struct {
	Copy Copy
	// Hints are those that the node keeps for others, ordered by whom for.
	Hints []HintCopy
	// Leaf is the number of the key's Merkle leaf, LeafSum and LeafKeys what
	// it holds. Meant for replicas; zero elsewhere.
	Leaf              int
	LeafSum, LeafKeys uint64
}

// NodeStatus is what a member says of itself to the others.
type NodeStatus struct {
	// Hints and HintBytes are those that it keeps for others.
	Hints, HintBytes int64
	// Draining: it is stopping.
	Draining bool
	// Pending counts the partitions that it is to own and does not hold yet.
	// TransferDone of about TransferTotal bytes have come for them.
	Pending                     int
	TransferDone, TransferTotal int64
	// Leaving is what it waits for before it can leave; "" if it does not leave
	// or waits for nothing.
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

// String is the role's name in the API.
func (r Role) String() string { return [...]string{"owner", "pending", "outgoing", "fallback"}[r] }

// Explanation is what every replica and fallback holds of a key.
type Explanation struct {
	Partition int
	// Agree: every owner and pending node answered, and all hold the same.
	Agree bool
	// Replicas are the owners, pending, outgoing and fallback nodes, each
	// in the order of the ring. All are asked.
	Replicas []ExplainedReplica
}

// ExplainedReplica is one node's part of an [Explanation].
type ExplainedReplica struct {
	Node ring.NodeID
	Role Role
	// Reply is meant where Err is nil.
	Reply InspectReply
	Err   error
}

// PeerStatus is how another member looks from this node.
type PeerStatus struct {
	Node ring.NodeID
	// Usable: requests go to it. Breaker is closed, half-open or open.
	Usable  bool
	Breaker breaker.State
	// InFlight counts the calls under way to it.
	InFlight int
	// ReadP95 and WriteP95 are its recent latencies; 0: not known.
	ReadP95, WriteP95 time.Duration
}

// Errors that a coordinator answers, beside those of package rpc. Package httpapi has the
// HTTP status of each.
var (
	// ErrNotVisible: no reachable replica has what the session context saw.
	ErrNotVisible = errors.New("coordinator: the session context is not yet visible")
	// ErrTooFewOwners: the partition has fewer owners than must answer.
	// Nothing happened; more nodes, or a lower consistency, would help.
	ErrTooFewOwners = errors.New("coordinator: the partition has too few owners")
)

// QuorumError says that a request did not hear from enough replicas.
type QuorumError struct {
	// Op is "get" or "put".
	Op string
	// Required and Received count replica answers.
	Required, Received int
	// MaybeApplied is set where a replica may hold the write after all.
	MaybeApplied bool
	// Timeout is set where the deadline ended the wait, rather than
	// failures that made the quorum impossible.
	Timeout bool
	// Causes are the replicas' own errors, those that came.
	Causes []ReplicaError
}

// ReplicaError is what one replica answered instead of an acknowledgement.
type ReplicaError struct {
	Node ring.NodeID
	Err  error
}

// Error implements error.
func (e ReplicaError) Error() string { return fmt.Sprintf("%s: %v", e.Node, e.Err) }

// Unwrap gives the replica's error.
func (e ReplicaError) Unwrap() error { return e.Err }

// Error implements error.
func (e *QuorumError) Error() string {
	var b strings.Builder
	fmt.Fprintf(&b, "coordinator: %s: %d of %d required replicas answered", e.Op, e.Received, e.Required)
	if e.Timeout {
		b.WriteString(" before the deadline")
	}
	for i, c := range e.Causes {
		if i == 0 {
			b.WriteString(" (")
		} else {
			b.WriteString("; ")
		}
		b.WriteString(c.Error())
	}
	if len(e.Causes) > 0 {
		b.WriteString(")")
	}
	return b.String()
}

// Unwrap gives the errors of all replicas.
func (e *QuorumError) Unwrap() []error {
	errs := make([]error, len(e.Causes))
	for i, c := range e.Causes {
		errs[i] = c
	}
	return errs
}

// Open is MaybeApplied, whatever the causes say.
func (e *QuorumError) MayHaveApplied() bool { return e.MaybeApplied }
