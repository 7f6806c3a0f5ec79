package datatype

// A Protocol names the steps by which the coordinator executes a write. Package coordinator has one
// file for each protocol.
type Protocol uint8

const (
	// Causal writes a value that replaces the versions which its context covers. If [Plan.Read] is
	// set, the context is first read from the replicas.
	Causal Protocol = iota
	// Blind writes a value without a context. It also replaces the older values that other replicas
	// report when they acknowledge it.
	Blind
	// ReadFirst makes the owner read the key, and merge the result into [Target.Object]. Every
	// write that copies the old value into the new one needs such a read, because an owner that has
	// missed a delete would otherwise bring the deleted value back.
	ReadFirst
	// Overwrite is like ReadFirst for a write that reads only to get a later timestamp. The owner
	// may omit the read, and then checks the order afterwards. The type must be an [Overwriter].
	Overwrite
	// Logged is like ReadFirst for a value with a log by which [Type.Apply] recognizes retries. If
	// the write is Repeatable, the coordinator sets [Target.Record] and [Target.Read], and later
	// settles the log.
	Logged
)

// ReadsAtOwner reports whether the node that applies the write also performs its read.
func (p Protocol) ReadsAtOwner() bool { return p >= ReadFirst }

// HasOneRound reports whether the owner only applies and replicates the write. It neither reads
// before, nor examines the replies for other values.
func (p Protocol) HasOneRound() bool { return p == Causal }

// ToleratesLateAttempts reports whether an attempt that is applied after its retry recognizes that
// retry. Its sender then need not wait for the end of the attempt's window.
func (p Protocol) ToleratesLateAttempts() bool { return p == Logged }

// SupersedesStored reports whether the write replaces the values that its replicas hold, instead of
// the values that a client or a read has seen. Two attempts may thus replace different values.
func (p Protocol) SupersedesStored() bool { return p == Blind }

// A Plan describes how the coordinator must execute a mutation. Protocol selects the steps, and the
// other fields are independent properties of the write.
type Plan struct {
	Protocol Protocol
	// Read selects the quorum of the read that precedes the write.
	Read PriorRead
	// SkipIfAbsent skips the write if the preceding read finds no value.
	SkipIfAbsent bool
	// FirstOwner routes the write to the first live owner, so that one lock serializes all writes
	// to the key. The write replaces every version that this owner has read. Logged writes need
	// that lock only to share their work, so each zone prefers its own first owner.
	FirstOwner bool
	// ObservedRemove means that the write has observed-remove semantics: it removes exactly the
	// data that its client has seen. The preceding read must therefore include everything that the
	// context covers, and [Type.Apply] must be able to tell an empty context ([SupersedeSeen]) from
	// a missing one ([SupersedeRead]).
	ObservedRemove bool
	// KeepsSiblings means that clients resolve concurrent values. Their contexts then carry an
	// [object.Basis], and may have gaps.
	KeepsSiblings bool
	// KeepsDuplicates means that a merge must never drop an attempt at the write, because the
	// attempt may hide concurrent values. Its floor is then [object.NeverDropped].
	KeepsDuplicates bool
	// Combinable means that the write's sibling includes the effect of the siblings that it
	// replaces, and that retries do not depend on [object.Sibling.Op]. Of several such writes in a
	// row, only the last sibling need be stored. It requires ClockUnderLock, and ReadFirst or
	// Logged.
	Combinable bool
	// Strict disables sloppy quorums, even if the request allows them.
	Strict bool
	// Fallback allows a node that does not own the key to store the write as a hint. Unless the
	// protocol is Logged, that node stores [Mutation.Sibling] without calling Apply.
	Fallback bool
	// Repeatable is true if the write is safe to retry after an attempt with an unknown outcome.
	Repeatable bool
	// ReportsChange is true if the reply says whether the write has changed the key. A retry would
	// report no change, so the write is not repeated merely because its owner is slow.
	ReportsChange bool
	// UsesClock is true if the write depends on the current time, and must therefore wait until the
	// node's clock has been validated.
	UsesClock bool
	// ClockUnderLock causes [Target.NowMS] to be read after the key's lock is acquired, so that a
	// value that expired while the write was blocked is treated as expired. By default the time is
	// read before locking, so that a stalled write does not get a later timestamp than the writes
	// that overtook it.
	ClockUnderLock bool
}

// IsSerial reports whether the writes with this plan rely on the lock of one owner for their order.
func (p Plan) IsSerial() bool { return p.FirstOwner && p.Protocol != Logged }

// ScopeOf returns the scope with which m is sent to its owner. That owner may not have received the
// bucket's mode yet, so the scope must not leave the choice to its type.
func (p Plan) ScopeOf(m Mutation) Scope {
	switch {
	case p.Protocol.SupersedesStored():
		return SupersedeStored
	case p.ObservedRemove && m.Scope != SupersedeSeen, m.Scope == SupersedeRead && m.Deletes():
		return SupersedeRead
	}
	return SupersedeSeen
}

// PriorRead specifies the read that the coordinator performs before a write.
type PriorRead uint8

const (
	// NoRead means that the write needs no read.
	NoRead PriorRead = iota
	// ReadQuorum means that the write fails without a read quorum.
	ReadQuorum
	// ReadAvailable is like ReadQuorum, but a sloppy write proceeds even if too few owners are up.
	// It is for writes that are ordered by timestamp, or merged with the values that they have
	// missed.
	ReadAvailable
	// ReadAtMostW is like ReadAvailable, but lowers the read quorum to the write quorum if that is
	// smaller.
	ReadAtMostW
)
