package diagnosis

import (
	"time"

	"starling/client/admin"
)

// Kind describes a type of finding. Every kind with an Alert also has a runbook.
type Kind struct {
	Name string
	// Severity is the initial severity of findings of this kind.
	Severity admin.Severity
	// Alert is the summary of the Prometheus alert, or "" if this kind raises no alert. SUBJECT
	// is a placeholder for the finding's subject.
	Alert string
	// For is how long a finding must last before its alert fires. A [admin.Planned] finding that
	// lasts this long is overdue and becomes a warning.
	For time.Duration
}

// Runbook returns the repository path of the kind's runbook, or "" if it has none.
func (k *Kind) Runbook() string {
	if k.Alert == "" {
		return ""
	}
	return "docs/runbooks/" + k.Name + ".md"
}

// Kinds lists all kinds of findings, with causes before their symptoms. Findings of equal severity
// are sorted in this order.
var Kinds = []*Kind{
	nodeIsolated, partitionsWithoutQuorum, handoverStuck,
	keysInDoubt, writesLost, keysLost, writesRejected, requestErrors,
	addressLost, certificateRejected, dataDirectoryOutdated, dataDirectoryLost,
	zoneDown, nodeDown, nodeStopped, nodeRestarting, nodeNotReady,
	diskFull, corruptionDetected, fileDescriptorsLow, processPauses, diskSlow, writeStalls, nodeSlow,
	peerUnreachable, gossipBlocked, clockSkew, diskSpaceLow, transferLacksSpace, hintsDropped, hintSpaceLow,
	quotaSpaceLow, indexBuildPaused, editsUnsettled, recordSpaceLow, expiredDataLarge,
	requestsRejected, requestsSlow, manySiblings, handlerPanic,
	ringDisagreement, transferStalled, hintsNotDelivered, convergenceStale, scrubOverdue,
	linkDown, linkLagging, linkPaused, purgeBlocked, backupKeyMissing, backupFailing, backupOverdue,
	certificateExpiring, credentialExpiring, certificateMismatch,
	certificateUnusable, auditFailing, revocationPending, insecure, accessStale,
	dataMoving, linkCopying, linkWaiting, linkAlone, requestsQueued, redisCommandsRefused, fewReplicas,
	unsafeSettings,
	zoneLayoutUnsafe, versionsDiffer, settingsDiffer, connectionsLimited, transfersThrottled, backupImpossible,
}

// Findings that affect clients.
var (
	nodeIsolated            = &Kind{"NodeIsolated", admin.Critical, "SUBJECT reaches no other member", time.Minute}
	partitionsWithoutQuorum = &Kind{
		"PartitionsWithoutQuorum", admin.Critical, "Partitions have no majority of their owners", time.Minute,
	}
	handoverStuck = &Kind{
		"HandoverStuck", admin.Critical, "Partitions in their final handover have no quorum", time.Minute,
	}
	writesLost = &Kind{
		"WritesLost", admin.Critical, "Acknowledged writes may be lost because most owners lost their log", 0,
	}
	keysLost = &Kind{
		"KeysLost", admin.Critical, "SUBJECT has damaged keys that no replica could restore", 0,
	}
	keysInDoubt = &Kind{
		"KeysInDoubt",
		admin.Critical,
		"Keys may lack their latest write because their owners were lost",
		time.Minute,
	}
	writesRejected = &Kind{
		"WritesRefused",
		admin.Critical,
		"Full disks leave partitions without a majority that can write",
		time.Minute,
	}
	requestErrors = &Kind{
		"RequestErrors", admin.Critical, "More than 1 % of the requests fail", 2 * time.Minute,
	}
	requestsRejected = &Kind{
		"RequestsRefused", admin.Warning, "SUBJECT is overloaded and rejects requests", 5 * time.Minute,
	}
	requestsSlow = &Kind{
		"RequestsSlow", admin.Warning, "More than 1 % of the requests take over half a second", 5 * time.Minute,
	}
	quotaSpaceLow = &Kind{
		"QuotaSpaceLow", admin.Warning, "More than 80 % of the quota of SUBJECT is used", time.Minute,
	}
	indexBuildPaused = &Kind{
		"IndexBuildPaused", admin.Warning, "The build of SUBJECT has paused for lack of room", time.Minute,
	}
	requestsQueued = &Kind{Name: "RequestsQueued", Severity: admin.Note}
	manySiblings   = &Kind{
		"SiblingsMany", admin.Warning, "More than 1 % of the reads find over 20 siblings", 15 * time.Minute,
	}
)

// Findings about nodes and the links between them.
var (
	dataDirectoryOutdated = &Kind{
		"DataDirectoryOutdated",
		admin.Warning,
		"SUBJECT was started on an older copy of its data directory",
		time.Minute,
	}
	dataDirectoryLost = &Kind{
		"DataDirectoryLost",
		admin.Warning,
		"A node without the data of SUBJECT is running at its address",
		time.Minute,
	}
	addressLost = &Kind{
		"AddressLost", admin.Warning, "The machine of SUBJECT no longer has a configured address", time.Minute,
	}
	zoneDown    = &Kind{"ZoneDown", admin.Warning, "All nodes of SUBJECT are down", time.Minute}
	nodeDown    = &Kind{"NodeDown", admin.Warning, "SUBJECT is down", time.Minute}
	nodeStopped = &Kind{
		"NodeStopped", admin.Planned, "SUBJECT was stopped and has not come back", 5 * time.Minute,
	}
	nodeRestarting = &Kind{"NodeRestarting", admin.Warning, "SUBJECT keeps crashing", 0}
	nodeNotReady   = &Kind{
		"NodeNotReady", admin.Planned, "SUBJECT is running but is not ready to serve requests", 5 * time.Minute,
	}
	nodeSlow           = &Kind{"NodeSlow", admin.Warning, "SUBJECT responds slowly", 2 * time.Minute}
	processPauses      = &Kind{"ProcessPauses", admin.Warning, "The process of SUBJECT keeps freezing", time.Minute}
	fileDescriptorsLow = &Kind{
		"FileDescriptorsLow", admin.Warning, "SUBJECT is running out of file descriptors", time.Minute,
	}
	handlerPanic = &Kind{
		"HandlerPanic", admin.Warning, "SUBJECT had an internal error while serving a request", 0,
	}
	peerUnreachable = &Kind{
		"PeerUnreachable", admin.Warning, "Requests between running nodes are failing: SUBJECT", time.Minute,
	}
	gossipBlocked = &Kind{
		"GossipBlocked", admin.Warning, "Gossip between nodes is blocked: SUBJECT", 5 * time.Minute,
	}
	clockSkew = &Kind{
		"ClockSkew", admin.Warning, "The clock of SUBJECT is off by more than two seconds", 5 * time.Minute,
	}
	ringDisagreement = &Kind{
		"RingDisagreement", admin.Warning, "The nodes disagree on partition ownership", 2 * time.Minute,
	}
)

// Findings about disks.
var (
	diskFull           = &Kind{"DiskFull", admin.Warning, "The disk of SUBJECT is full", time.Minute}
	diskSpaceLow       = &Kind{"DiskSpaceLow", admin.Warning, "The disk of SUBJECT is nearly full", 10 * time.Minute}
	diskSlow           = &Kind{"DiskSlow", admin.Warning, "The disk of SUBJECT is slow", 5 * time.Minute}
	writeStalls        = &Kind{"WriteStalls", admin.Warning, "The store of SUBJECT stalls writes", 5 * time.Minute}
	corruptionDetected = &Kind{"CorruptionDetected", admin.Warning, "SUBJECT found damaged data on its disk", 0}
)

// Findings about background work.
var (
	hintsDropped = &Kind{
		"HintsDropped", admin.Warning, "SUBJECT dropped hints, and an owner lacks these writes", 2 * time.Minute,
	}
	hintSpaceLow = &Kind{
		"HintSpaceLow", admin.Warning, "More than 70 % of the hint space of SUBJECT is used", 5 * time.Minute,
	}
	editsUnsettled = &Kind{
		"EditsUnsettled", admin.Warning, "A map or counter on SUBJECT has too many unsettled edits", 0,
	}
	recordSpaceLow = &Kind{
		"RecordSpaceLow", admin.Warning, "SUBJECT is running out of space for idempotency records", time.Minute,
	}
	expiredDataLarge = &Kind{
		"ExpiredDataLarge", admin.Warning, "Expired data is filling a key on SUBJECT", 0,
	}
	hintsNotDelivered = &Kind{
		"HintsNotDelivered", admin.Warning, "The hints on SUBJECT are not being delivered", 5 * time.Minute,
	}
	transferLacksSpace = &Kind{
		"TransferLacksSpace", admin.Warning, "Transfers to SUBJECT are paused for lack of disk space", time.Minute,
	}
	transferStalled = &Kind{
		"TransferStalled",
		admin.Warning,
		"SUBJECT is waiting for partitions but is not receiving any data",
		5 * time.Minute,
	}
	convergenceStale = &Kind{
		"ConvergenceStale",
		admin.Warning,
		"Two replicas have not been verified as in sync for more than an hour",
		10 * time.Minute,
	}
	scrubOverdue = &Kind{
		"ScrubOverdue", admin.Warning, "SUBJECT has not verified the data on its disk in time", time.Hour,
	}
	purgeBlocked     = &Kind{"PurgeBlocked", admin.Warning, "Deleted keys have not been purged for two hours", 0}
	backupKeyMissing = &Kind{
		"BackupKeyMissing", admin.Critical, "SUBJECT refuses backups because it has no backup key", time.Minute,
	}
	backupFailing = &Kind{"BackupFailing", admin.Warning, "SUBJECT cannot run scheduled backups", 15 * time.Minute}
	backupOverdue = &Kind{
		"BackupOverdue", admin.Warning, "The last complete backup is older than backup_max_age", 5 * time.Minute,
	}
	dataMoving = &Kind{Name: "DataMoving", Severity: admin.Planned}
)

// Findings about links to other clusters. Their subject is the ID of the link and the name of the
// other site.
var (
	linkDown = &Kind{
		"LinkDown", admin.Warning, "Link SUBJECT is not receiving the changes of the other site", 5 * time.Minute,
	}
	linkLagging = &Kind{
		"LinkLagging", admin.Warning, "Link SUBJECT is more than a minute behind the other site", 5 * time.Minute,
	}
	linkPaused  = &Kind{"LinkPaused", admin.Planned, "Link SUBJECT was paused and has not been resumed", time.Hour}
	linkCopying = &Kind{Name: "LinkCopying", Severity: admin.Planned}
	linkWaiting = &Kind{Name: "LinkWaiting", Severity: admin.Note}
	linkAlone   = &Kind{Name: "LinkAlone", Severity: admin.Note}

	linkNeedsRenewal     = &Kind{Name: "LinkNeedsRenewal", Severity: admin.Note}
	linkPropertiesDiffer = &Kind{Name: "LinkPropertiesDiffer", Severity: admin.Note}
)

// Findings about security.
var (
	certificateExpiring = &Kind{
		"CertificateExpiring", admin.Warning, "The certificate of SUBJECT is about to expire", time.Minute,
	}
	credentialExpiring = &Kind{
		"CredentialExpiring",
		admin.Warning,
		"A token or client certificate that SUBJECT uses is about to expire",
		time.Minute,
	}
	certificateMismatch = &Kind{
		"CertificateMismatch",
		admin.Warning,
		"The certificate of SUBJECT is not valid for its address",
		5 * time.Minute,
	}
	certificateRejected = &Kind{
		"CertificateRefused",
		admin.Warning,
		"SUBJECT is excluded from the cluster because a certificate was rejected",
		time.Minute,
	}
	certificateUnusable = &Kind{
		"CertificateUnusable", admin.Warning, "SUBJECT cannot use its new certificate files", 5 * time.Minute,
	}
	revocationPending = &Kind{
		"RevocationPending", admin.Warning, "SUBJECT has not confirmed a revocation", time.Minute,
	}
	auditFailing = &Kind{"AuditFailing", admin.Warning, "SUBJECT cannot write its audit log", time.Minute}
	insecure     = &Kind{Name: "Insecure", Severity: admin.Note}
	accessStale  = &Kind{Name: "AccessStale", Severity: admin.Note}
)

// Configuration advice.
var (
	redisCommandsRefused = &Kind{Name: "RedisCommandsRefused", Severity: admin.Note}
	fewReplicas          = &Kind{Name: "FewCopies", Severity: admin.Note}
	zoneLayoutUnsafe     = &Kind{Name: "ZoneLayoutUnsafe", Severity: admin.Note}
	unsafeSettings       = &Kind{Name: "UnsafeSettings", Severity: admin.Note}
	versionsDiffer       = &Kind{Name: "VersionsDiffer", Severity: admin.Note}
	settingsDiffer       = &Kind{Name: "SettingsDiffer", Severity: admin.Note}
	connectionsLimited   = &Kind{Name: "ConnectionsLimited", Severity: admin.Note}
	backupImpossible     = &Kind{Name: "BackupImpossible", Severity: admin.Note}
	transfersThrottled   = &Kind{Name: "TransfersThrottled", Severity: admin.Note}
)
