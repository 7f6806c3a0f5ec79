package diagnosis

import (
	"time"

	"starling/ring"
	"starling/server/health/traffic"
)

// Sample is what a node reads off its components at one moment.
type Sample struct {
	// Boot counts its starts. Crashed reports that the run before this one ended uncleanly.
	Boot    uint64
	Crashed bool
	Uptime  time.Duration
	Version string
	// Settings are those that should be the same at all nodes, one NAME=VALUE on each line.
	Settings string
	// Layout is the hash of who owns what, by its cluster map.
	Layout uint64

	// Sizes are in bytes. DiskFree and DiskTotal are -1 if unknown.
	DiskUsed, DiskFree, DiskTotal, DiskFloor int64
	DiskFull                                 bool
	// Damaged counts the partitions that lost rows and are not healed yet.
	Damaged int
	// LostKeys counts the damaged keys that no replica could restore, and UnnamedLosses the partitions
	// that may have lost keys whose names are unknown. LostKeyNames has the first names, each
	// quoted and after a space, or is empty if they are confidential.
	LostKeys, UnnamedLosses int
	LostKeyNames            string
	// ScrubAge is the time since its last complete scrub began, or 0 if there was none. ScrubOverdue
	// is how late the next one is, or 0 if the delay is still tolerated. ScrubError says why the
	// latest scrub could not verify a file.
	ScrubAge, ScrubOverdue time.Duration
	ScrubError             string

	// Descriptors and Connections count its open files, and the client connections among them.
	Descriptors, DescriptorLimit int
	Connections, ConnectionLimit int

	// Hints are the writes that it keeps for others. The sizes are those of the limit that is
	// nearest: that for all hints, or that for one target.
	Hints, HintBytes, HintLimitBytes int64
	// DroppedHints counts the writes that it coordinated, that another owner missed and
	// that no node keeps as a hint, until anti-entropy has repaired that owner.
	DroppedHints int64
	// OldestProof is how long the comparison of one of its copies with another is overdue.
	OldestProof  time.Duration
	PurgeBlocked bool
	// Pace limits its transfers, in bytes per second. If an operator has set it, PacedFor
	// is how much longer that lasts.
	Pace     int64
	PacedFor time.Duration
	// Repair numbers the last repair that was asked for and has ended; it shipped RepairedKeys.
	Repair, RepairedKeys uint64

	// CertificateLeft is how much remains of its certificate's CertificateLife; both are 0 without one.
	CertificateLeft, CertificateLife time.Duration
	// CertificateError and AuditError say why it cannot reload the one, or write the other.
	CertificateError, AuditError string
	// AccessAge is how old its knowledge of users and revocations is if that is stale, and otherwise 0.
	AccessAge time.Duration

	// BackupAge is that of the last complete backup, 0 if it knows of none, and BackupMaxAge 0 if
	// it has no schedule. BackupError says why it cannot keep that.
	BackupAge, BackupMaxAge time.Duration
	BackupError             string

	// Total is what it has counted since it started.
	Total Counters
}

// Counters count what happens at a node.
type Counters struct {
	Traffic traffic.Counts
	// Syncs counts the writes that waited for the disk, SlowSyncs those that waited over
	// 100 ms, and DiskHangs the disk operations that took seconds.
	Syncs, SlowSyncs, DiskHangs uint64
	// Stalled is how long the store held up writes.
	Stalled     time.Duration
	Corruptions uint64
	// Freezes counts the times that the process stood still, and Frozen is their sum.
	Freezes uint64
	Frozen  time.Duration

	HintsDelivered uint64
	// Transferred changes whenever a transfer to the node makes progress.
	Transferred uint64
}

func (c *Counters) since(o *Counters) Counters {
	return Counters{
		Traffic: c.Traffic.Since(&o.Traffic),
		Syncs:   c.Syncs - o.Syncs, SlowSyncs: c.SlowSyncs - o.SlowSyncs, DiskHangs: c.DiskHangs - o.DiskHangs,
		Stalled: c.Stalled - o.Stalled, Corruptions: c.Corruptions - o.Corruptions,
		Freezes: c.Freezes - o.Freezes, Frozen: c.Frozen - o.Frozen,
		HintsDelivered: c.HintsDelivered - o.HintsDelivered,
		Transferred:    c.Transferred - o.Transferred,
	}
}

// Report is what a node tells the others.
type Report struct {
	ID ring.NodeID
	Sample
	// Recent is what it has counted during the last Span, some twenty seconds.
	Recent Counters
	Span   time.Duration
	// DamageAge, PanicAge and LayoutAge say how long ago Total.Corruptions, the count of
	// panics, and Layout last changed.
	DamageAge, PanicAge, LayoutAge time.Duration
	// ClockOffset is how far its clock is ahead of the median of the members that it reaches.
	ClockOffset time.Duration
	// Links are those of its links that something is wrong with.
	Links []Link
	// Onsets say since when it has had each of its findings.
	Onsets []Onset
	// Actions are the latest changes that operators made through it, oldest first.
	Actions []Action
}

// Link is how a peer looks from a node.
type Link struct {
	Peer  ring.NodeID
	State LinkState
	// Delay is the median of the last three round trips if that is slow, and otherwise 0.
	Delay time.Duration
	// NoGossip reports that the peer answers requests, but not the failure detector.
	NoGossip bool
	// Crashes counts the peer's recent crashes if they are many, and is otherwise 0.
	Crashes int
}

// LinkState says whether a peer answers, and if not, what is known of the reason. A higher
// state tells more. Nodes exchange these numbers.
type LinkState uint8

// The states of a link.
const (
	Reached   LinkState = iota
	Silent              // nothing comes back
	Refused             // nothing listens at its address
	Calling             // it cannot be reached, but its own requests keep coming
	Starting            // it answers that it is not ready
	Stopped             // it announced that it was stopping
	Outdated            // it announced that its data directory is an older copy
	Usurped             // another node answers at its address
	Rejecting           // it does not accept this node's certificate
	Untrusted           // its certificate is not accepted
)

// Ended reports whether the peer's process is known not to run.
func (s LinkState) Ended() bool { return s == Refused || s >= Stopped && s <= Usurped }

// Onset says how long a finding has lasted.
type Onset struct {
	Name, Subject string
	Age           time.Duration
}

// Action is a change that an operator made.
type Action struct {
	// Number counts the actions of one start of a node, from 1.
	Number uint64
	Age    time.Duration
	Text   string
}

// MaxLostKeyNamesBytes bounds [Sample].LostKeyNames.
const MaxLostKeyNamesBytes = 2048
