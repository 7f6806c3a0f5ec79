package diagnosis

import (
	"time"

	"starling/ring"
	"starling/server/health/traffic"
)

// Sample is a snapshot of the state of a node's components.
type Sample struct {
	// Boot is the number of times the node has started. Crashed reports whether the previous run
	// ended uncleanly.
	Boot    uint64
	Crashed bool
	Uptime  time.Duration
	Version string
	// Settings holds the settings that should be equal on all nodes, one NAME=VALUE per line.
	Settings string
	// Layout is the hash of the partition ownership in the node's cluster map.
	Layout uint64

	// LostAddresses lists the configured addresses that the node's machine no longer has, as
	// comma-separated SETTING=ADDRESS pairs.
	LostAddresses string

	// Sizes are in bytes. DiskFree and DiskTotal are -1 if unknown.
	DiskUsed, DiskFree, DiskTotal, DiskFloor int64
	DiskFull                                 bool
	// DiskNeeded is the free space at which a node with a full disk accepts new values again.
	DiskNeeded int64
	// LacksTransferSpace is true while the node receives no partitions because of its disk.
	LacksTransferSpace bool
	// InMemory is true if a reboot erases the data directory.
	InMemory bool
	// DiskError is a recent error of the file system that no repair has followed.
	DiskError string
	// Unrepaired is true while any damage awaits its inspection or its repair.
	Unrepaired bool
	// Damaged is the number of partitions that lost rows and have not been repaired yet.
	Damaged int
	// LostKeys counts the damaged keys that no replica could restore, and UnknownKeyPartitions the
	// partitions that may have lost keys whose names are unknown. LostKeyNames has the first names,
	// each quoted and after a space, or is empty if they are confidential.
	LostKeys, UnknownKeyPartitions int
	LostKeyNames                   string
	// SetAsidePartitions counts the partitions for which a read error hides other data.
	SetAsidePartitions int
	// ScrubAge is the time since the last complete scrub began, or 0 if there was none.
	// ScrubOverdue is how late the next scrub is, or 0 if the delay is still tolerated. ScrubError
	// is the error that kept the latest scrub from verifying a file.
	ScrubAge, ScrubOverdue time.Duration
	ScrubError             string

	// Descriptors is the number of open file descriptors, and Connections is how many of them are
	// client connections.
	Descriptors, DescriptorLimit int
	Connections, ConnectionLimit int

	// Hints is the number of hints stored for other nodes. HintBytes and HintLimitBytes describe
	// whichever limit is closer to being reached: the total limit or the per-target limit.
	Hints, HintBytes, HintLimitBytes int64
	// DroppedHints counts the writes coordinated by this node that an owner missed and no node
	// stored as a hint. They are counted until anti-entropy has repaired that owner.
	DroppedHints int64
	// UnsettledNotes is the number of notes in the map or counter that has the most, or 0 if no key
	// has unusually many. UnsettledBucket is that key's bucket, or empty if it is confidential.
	UnsettledNotes  int
	UnsettledBucket string
	// ExpiredPercent is the size of the largest key with expired data, relative to the size limit.
	ExpiredPercent int
	// RecordBytes is the size of the idempotency records that are overdue for deletion. Records
	// beyond RecordLimitBytes are dropped.
	RecordBytes, RecordLimitBytes int64
	// Quotas lists the quotas that are nearly used up. See [FullestQuotas].
	Quotas []Quota
	// PausedIndex is nil unless the build of an index lacks room.
	PausedIndex *PausedIndex
	// ComparisonOverdue is how long the most delayed comparison with another replica is overdue.
	ComparisonOverdue time.Duration
	PurgeBlocked      bool
	// PurgeSites names up to [MaxPurgeSites] other sites for which the purge waits.
	PurgeSites []string
	// TransferLimit is the transfer rate limit in bytes per second. If an operator has overridden
	// it, TransferLimitRemaining is the time until the override expires.
	TransferLimit          int64
	TransferLimitRemaining time.Duration
	// Repair is the ID of the last requested repair that has finished, and RepairedKeys is the
	// number of keys it sent.
	Repair, RepairedKeys uint64

	// Expiries lists the certificates and tokens that expire soon. See [MostUrgent].
	Expiries []Expiry
	// UncertifiedHost is the host of the node's advertised HTTP address if none of its certificates
	// is valid for that host.
	UncertifiedHost string
	// CertificateError is the error from reloading the certificate, and AuditError the error from
	// writing the audit log.
	CertificateError, AuditError string
	// AccessAge is the time since users and revocations were last synchronized if they are stale,
	// and otherwise 0.
	AccessAge time.Duration
	// LackRevocations names the members that have not confirmed a revocation that this node has
	// made.
	LackRevocations []string

	// BackupAge is the age of the last complete backup, or 0 if none is known. BackupMaxAge is 0 if
	// there is no backup schedule. BackupError is the error that prevents scheduled backups.
	BackupAge, BackupMaxAge time.Duration
	BackupError             string
	// BackupObstacle is the reason why a node without a schedule cannot take a backup, if any.
	BackupObstacle string
	// LacksBackupKey is true if the node refuses to take backups, because they would not be
	// encrypted.
	LacksBackupKey bool

	// Refusals lists the Redis commands that were refused recently.
	Refusals []Refusal

	// HeaviestBucket is the bucket that has recently put the most load on the node, and
	// HeaviestLoad is that load. The name is confidential, and must not appear in any text.
	HeaviestBucket string
	HeaviestLoad   uint64

	// Total holds the counters accumulated since the node started.
	Total Counters
}

// Counters holds a node's cumulative event counts.
type Counters struct {
	Traffic traffic.Counts
	// QueuedMicros is the total time that requests have waited for admission, in microseconds.
	QueuedMicros uint64
	// Syncs counts the writes that waited for the disk, SlowSyncs those that waited over
	// 100 ms, and DiskHangs the disk operations that took seconds.
	Syncs, SlowSyncs, DiskHangs uint64
	// Stalled is the total duration of write stalls in the store.
	Stalled     time.Duration
	Corruptions uint64
	// Pauses is the number of process pauses, and PauseTime is their total duration.
	Pauses    uint64
	PauseTime time.Duration

	HintsDelivered uint64
	// Transferred changes whenever a transfer to the node makes progress.
	Transferred uint64
}

func (c *Counters) since(o *Counters) Counters {
	return Counters{
		Traffic:        c.Traffic.Since(&o.Traffic),
		QueuedMicros:   c.QueuedMicros - o.QueuedMicros,
		Syncs:          c.Syncs - o.Syncs,
		SlowSyncs:      c.SlowSyncs - o.SlowSyncs,
		DiskHangs:      c.DiskHangs - o.DiskHangs,
		Stalled:        c.Stalled - o.Stalled,
		Corruptions:    c.Corruptions - o.Corruptions,
		Pauses:         c.Pauses - o.Pauses,
		PauseTime:      c.PauseTime - o.PauseTime,
		HintsDelivered: c.HintsDelivered - o.HintsDelivered,
		Transferred:    c.Transferred - o.Transferred,
	}
}

// Report is the health information that a node sends to its peers.
type Report struct {
	ID ring.NodeID
	Sample
	// Recent holds the counters for the last Span, which is about twenty seconds.
	Recent Counters
	Span   time.Duration
	// DamageAge, PanicAge and LayoutAge are the times since Total.Corruptions, the panic count and
	// Layout last changed.
	DamageAge, PanicAge, LayoutAge time.Duration
	// ClockOffset is how far the node's clock is ahead of the median of the members that it can
	// reach.
	ClockOffset time.Duration
	// Links lists the node's unhealthy links. Healthy links are omitted.
	Links []Link
	// Onsets holds the age of each of the node's current findings.
	Onsets []Onset
	// Actions lists the latest changes that operators made through this node, oldest first.
	Actions []Action
}

// Link describes a peer as observed by one node.
type Link struct {
	Peer  ring.NodeID
	State LinkState
	// Delay is the median of the last three round trips if that is slow, and otherwise 0.
	Delay time.Duration
	// NoGossip is true if the peer responds to RPCs but not to the failure detector's pings.
	NoGossip bool
	// Calling is true if the peer is not reachable, but a request with its ID has arrived recently.
	Calling bool
	// Crashes is the number of the peer's recent crashes if it crashes repeatedly, and otherwise 0.
	Crashes int
}

// LinkState describes whether a peer responds and, if not, why. Higher values are more specific.
// The values are part of the wire format.
type LinkState uint8

// The states of a link.
const (
	Reachable    LinkState = iota
	Unresponsive           // the peer does not respond
	Refused                // the connection is refused
	InboundOnly            // the peer is unreachable, but its own requests still arrive
	Starting               // the peer responds that it is not ready
	Stopped                // the peer announced its shutdown
	Outdated               // the peer announced that its data directory is stale
	WrongNode              // a different node responds at the peer's address
	Rejecting              // the peer rejects this node's certificate
	Untrusted              // this node rejects the peer's certificate
)

// Ended reports whether the peer's process no longer listens at its address.
func (s LinkState) Ended() bool { return s == Refused || s >= Stopped && s <= WrongNode }

// Onset records how long a finding has lasted.
type Onset struct {
	Name, Subject string
	Age           time.Duration
}

// Action is a change that an operator made.
type Action struct {
	// Number is the action's sequence number. It restarts at 1 when the node restarts.
	Number uint64
	Age    time.Duration
	Text   string
}

// MaxLostKeyNamesBytes bounds [Sample].LostKeyNames.
const MaxLostKeyNamesBytes = 2048
