package httpapi

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"unicode/utf8"

	"starling/antientropy"
	"starling/client"
	"starling/coordinator"
	"starling/coordinator/hint"
	"starling/gossip/state"
	"starling/gossip/topology"
	"starling/internal/rpc"
	"starling/ring"
	"starling/store"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/object"
	"starling/store/replica"
)

// Problem kinds for errors returned by the cluster.
var (
	kindInvalid       = &problemKind{400, "invalid-request", "The request is not valid", false}
	kindSiblings      = &problemKind{409, "too-many-siblings", "The key has too many siblings", false}
	kindObjectSize    = &problemKind{409, "siblings-too-large", "The key's siblings exceed the size limit", false}
	kindRepairRunning = &problemKind{409, "repair-running", "A repair is already running", true}
	kindFeatureOff    = &problemKind{409, "feature-off", "Not all members support this feature", false}
	// kindPrecondition is retryable because the obstacle to a change, such as a running transfer,
	// may be temporary.
	kindPrecondition = &problemKind{409, "precondition", "The cluster does not allow this change now", true}
	kindBatchFull    = &problemKind{413, "batch-answer-too-large", "The batch response is too large", false}
	kindInvalidValue = &problemKind{422, "value-does-not-fit", "The value is not valid for the bucket's mode", false}
	kindCounterRange = &problemKind{422, "counter-out-of-range", "The counter would overflow", false}
	kindMapChanged   = &problemKind{412, "map-changed", "The map has changed since it was read", false}
	kindMapFull      = &problemKind{413, "map-too-large", "The map would be too large", false}
	kindKeyReused    = &problemKind{
		422, "idempotency-key-reused", "The idempotency key belongs to a different request", false,
	}
	kindFutureTimestamp = &problemKind{409, "stamp-in-future", "The key has a value with a future timestamp", false}
	kindCounterBusy     = &problemKind{503, "counter-busy", "The key has too many unsettled writes", true}
	kindNotVisible      = &problemKind{
		412, "context-not-visible", "No reachable replica has caught up with the context", true,
	}
	kindHintsFull   = &problemKind{503, "hints-full", "Hint storage is full", true}
	kindGone        = &problemKind{503, "bucket-dropping", "The bucket is being dropped", true}
	kindDiskFull    = &problemKind{507, "disk-full", "A disk is full", true}
	kindOverloaded  = &problemKind{503, "overloaded", "The node is overloaded", true}
	kindStaleRing   = &problemKind{503, "ring-changing", "The placement of the key is changing", true}
	kindNotReady    = &problemKind{503, "not-ready", "The node is not ready to serve", true}
	kindUnreachable = &problemKind{503, "unreachable", "The replicas cannot be reached", true}
	kindUnknown     = &problemKind{503, "outcome-unknown", "The outcome is unknown", true}
	kindQuorum      = &problemKind{503, "quorum-not-reached", "Too few replicas responded", true}
	kindDeadline    = &problemKind{504, "deadline-exceeded", "The request timed out", true}
	kindCanceled    = &problemKind{503, "canceled", "The request was cancelled", true}
	kindCorrupt     = &problemKind{500, "replica-corrupt", "A replica's data is corrupt", true}
)

// errorMapping describes how an error is reported to the client.
type errorMapping struct {
	err    error
	kind   *problemKind
	detail string // what happened and what to do about it
	flags  int
}

// The flags of an errorMapping.
const (
	hideCause = 0
	// showCause appends the error's own text to the detail.
	showCause = 1 << 0
	// ambiguous means that a write that failed with the error may still have been applied.
	ambiguous = 1 << 1
)

// isAmbiguous reports whether a change that failed with err may still have been applied.
func isAmbiguous(err error) bool {
	row := findErrorMapping(err)
	return row == nil || row.flags&ambiguous != 0
}

// errorTable maps errors to problems. If an error matches several entries, the first one is used.
// Errors that match no entry are reported as kindInternal.
var errorTable = []errorMapping{
	{
		coordinator.ErrBatchFull,
		kindBatchFull,
		"The batch exceeded its read limit. This operation was not executed. Send it in another batch, " +
			"or as a separate request.",
		hideCause,
	},
	{rpc.ErrInvalid, kindInvalid, "The request is not valid.", showCause},
	{antientropy.ErrNoPartition, kindInvalid, "The request is not valid.", showCause},
	{
		antientropy.ErrRepairRunning,
		kindRepairRunning,
		"This node is still running an earlier repair. Wait for it to finish; /v1/repair shows its progress.",
		hideCause,
	},
	{topology.ErrChange, kindPrecondition, "This membership change is not possible.", showCause},
	{state.ErrUnknownMember, kindNoNode, "The member was not found.", showCause},
	{state.ErrInvalid, kindPrecondition, "This membership change is not possible.", showCause},
	{state.ErrTooManyMembers, kindPrecondition, "This membership change is not possible.", showCause},
	{state.ErrFeatureOff, kindFeatureOff, "Some members run an older release. Nothing changed.", showCause},
	{store.ErrInvalid, kindInvalid, "A replica rejected the write as invalid.", showCause},
	{object.ErrTooManySiblings, kindSiblings,
		"The key has reached its limit of siblings (concurrent values), so nothing was written. " +
			"To replace them all, read the key and write one value with the context from that read.",
		hideCause},
	{object.ErrTooLarge, kindObjectSize,
		"This value and the key's other siblings together exceed the size limit for a key, so nothing was written. " +
			"Read the key and write one value with the context from that read. " +
			"If expired data has filled the key, bring back the members and links that are down.",
		hideCause},
	{
		datatype.ErrModeMismatch,
		kindInvalidValue,
		"The write does not fit the bucket's mode or the key's current value, so nothing was written.",
		showCause,
	},
	{
		datatype.ErrMapFull,
		kindMapFull,
		"The map would exceed its size limit, so nothing was written. " +
			"Remove some fields, or split the map over several keys.",
		showCause,
	},
	{
		datatype.ErrMapChanged,
		kindMapChanged,
		"Another client has changed the map since you read it, and the map is too large for a PUT to be merged with " +
			"that change. Nothing was written. Send your change as a PATCH, or read the map again.",
		hideCause,
	},
	{
		datatype.ErrMapExpired,
		kindMapChanged,
		"The map has expired or has been purged since you read it, so a PUT with this context would store only the " +
			"fields that you changed. Nothing was written. Read the key again.",
		hideCause,
	},
	{coordinator.ErrDiskHangs, kindNotReady, "The node's disk does not respond. Try another node.", hideCause},
	{
		object.ErrLateAttempt,
		kindAttemptRefused,
		"The attempt was delayed beyond its window, and might have undone a later write. " +
			"Send it again with a longer window.",
		hideCause,
	},
	{
		datatype.ErrFolded,
		kindMapChanged,
		"The edits that you read can no longer be told from other edits, so this attempt changed nothing. " +
			"Subtract the amounts that you read from a counter. For other fields, read the key again.",
		showCause,
	},
	{
		datatype.ErrNoCopy,
		kindUnreachable,
		"This write has not found the data that it must remove or renew, and the owners that may have that data are " +
			"unreachable. Try again once they have returned. Increments and additions still succeed.",
		hideCause,
	},
	{
		datatype.ErrKeyReused,
		kindKeyReused,
		"A different write of this key has been applied with the same Idempotency-Key, so nothing was written. " +
			"Use a new Idempotency-Key for each write.",
		hideCause,
	},
	{
		datatype.ErrRange,
		kindCounterRange,
		"The counter would exceed the range of a 64-bit integer. Nothing was added.",
		showCause,
	},
	{
		datatype.ErrFuture,
		kindFutureTimestamp,
		"The key has a value whose timestamp is far in the future, so nothing was written. " +
			"Read the key, write with the context from that read, and check the nodes' clocks.",
		showCause,
	},
	{
		datatype.ErrBusy,
		kindCounterBusy,
		"This key has received too many writes with an Idempotency-Key while a majority of its owners was " +
			"unreachable, and has no room to remember more. Try again once an owner has returned.",
		hideCause,
	},
	{
		register.ErrForgotten,
		kindForgotten,
		"An earlier attempt of this write may have been applied, but the key has been written too often since then " +
			"to find out. This attempt changed nothing.",
		ambiguous,
	},
	{
		coordinator.ErrInDoubt,
		kindInDoubt,
		`Too many owners of the key have lost data, and the latest write may be gone. Unless the other owners can ` +
			`restore it, such keys are unavailable until an administrator runs "starling cluster accept-loss".`,
		hideCause,
	},
	{
		coordinator.ErrContended,
		kindContended,
		"The request timed out while competing with other requests for the same key. Try again.",
		hideCause,
	},
	{
		store.ErrDiskFull,
		kindDiskFull,
		"A replica's disk is full.",
		showCause, // The cause names the free space at which writes resume.
	},
	{
		store.ErrStalled,
		kindNotReady,
		"A replica accepts no writes while one of its tables is damaged or its compactions fail; " +
			"see that node's log for details. Try again.",
		hideCause,
	},
	{
		store.ErrHintsFull,
		kindHintsFull,
		"A replica is down, and its fallbacks have no space left for hints. Try again when it is back, " +
			"or with a lower consistency.",
		hideCause,
	},
	{
		store.ErrCorrupt,
		kindCorrupt,
		"A replica cannot read its data for this key; see that node's log for details. " +
			"Try again, because other replicas may be intact.",
		hideCause,
	},
	{coordinator.ErrNotVisible, kindNotVisible,
		"No reachable replica has all the writes that the context covers. " +
			"Try again later, or read without a context to get the values that are available.",
		hideCause},
	{
		replica.ErrGone,
		kindGone,
		"The bucket is being dropped, and this node has not received its new incarnation yet. Try again.",
		hideCause,
	},
	{
		bucket.ErrNoQuorum,
		kindQuorum,
		"Too many members are down or unreachable. Try again when they are back. " +
			"Remove a member only if it is permanently lost.",
		showCause,
	},
	{
		bucket.ErrUnconfirmed,
		kindUnknown,
		"This node has made the change, but lost contact with other members before they confirmed it.",
		showCause | ambiguous,
	},
	{
		bucket.ErrNotEmpty,
		kindMode,
		"Export the bucket and import the data into another bucket. " +
			"Drop it only if you do not need its keys. Nothing changed.",
		showCause,
	},
	{bucket.ErrInvalid, kindInvalid, "The bucket cannot be changed in this way.", showCause},
	{
		replica.ErrStaleRing,
		kindStaleRing,
		"The cluster membership is changing, and the nodes do not yet agree on which of them own the key. Try again.",
		hideCause,
	},
	{
		rpc.ErrNotReady,
		kindNotReady,
		"A node is not ready to serve the request. Try another node, or try again later.",
		showCause,
	},
	{
		hint.ErrNotRunning,
		kindNotReady,
		"The node has not joined the cluster yet, or is stopping. Try again later.",
		hideCause,
	},
	{
		antientropy.ErrNotRunning,
		kindNotReady,
		"The node has not joined the cluster yet, is stopping, or has anti-entropy disabled. Try another node.",
		hideCause,
	},
	{store.ErrClosed, kindNotReady, "The node is stopping. Try another node.", hideCause},
	{rpc.ErrOverloaded, kindOverloaded, "A node's request queue is full. Try again later.", hideCause},
	{
		rpc.ErrUnreachable,
		kindUnreachable,
		"No replica could be reached. Try another node, or try again later.",
		showCause,
	},
	{
		coordinator.ErrTooFewOwners,
		kindQuorum,
		"The key has fewer owners than the consistency level requires. Add nodes, or use a lower consistency level.",
		showCause,
	},
	{context.DeadlineExceeded, kindDeadline, "The request timed out before its outcome was known.", ambiguous},
	{rpc.ErrUnknown, kindUnknown, "The replica that coordinated the request did not report the outcome.", ambiguous},
	{context.Canceled, kindCanceled, "The client cancelled the request.", ambiguous},
}

func findErrorMapping(err error) *errorMapping {
	for i := range errorTable {
		if errors.Is(err, errorTable[i].err) {
			return &errorTable[i]
		}
	}
	return nil
}

// problemOf converts err to a problem. write indicates whether the failed request was a write, and
// m is used to replace node IDs with names. Errors whose text is hidden from the client are logged.
func (s *Server) problemOf(err error, write bool, m state.Map) *problem {
	var q *coordinator.QuorumError
	if errors.As(err, &q) {
		return quorumProblem(q, write, m)
	}

	var precondition *PreconditionError
	if errors.As(err, &precondition) {
		return preconditionProblem(precondition, m)
	}

	if found, ok := errors.AsType[*coordinator.ConditionError](err); ok {
		return conditionFailed(found)
	}

	if errors.Is(err, bucket.ErrDropped) {
		return interruptedByDrop(err)
	}

	row := findErrorMapping(err)
	if row == nil {
		s.opts.Logger.Error("request failed with an unexpected error", "err", err)
		row = &errorMapping{kind: kindInternal, detail: internalProblem().detail}
	} else if row.kind.status == 500 {
		s.opts.Logger.Error("request failed: "+row.kind.slug, "err", err)
	}

	p := row.kind.new(row.detail)
	if row.flags&showCause != 0 {
		// The prefix only repeats the detail.
		cause := strings.TrimPrefix(errorText(err), errorText(datatype.ErrModeMismatch)+": ")
		p.detail += " Cause: " + replaceNodeIDs(m, cause) + "."
	}
	if row.kind.status < 500 {
		if isAmbiguous(err) {
			p.maybeApplied = &write
		}
		return p
	}

	maybeApplied := write && (isAmbiguous(err) || errors.Is(err, rpc.ErrUnknown))
	p.maybeApplied = &maybeApplied
	p.detail += writeOutcomeText(write, maybeApplied)
	return p
}

// writeOutcomeText returns a sentence that tells the client whether a failed write may have been
// applied, and what to do next. It returns "" for a read.
func writeOutcomeText(write, maybeApplied bool) string {
	switch {
	case !write:
		return ""
	case maybeApplied:
		return " The write may have been applied on some replicas, in which case it will reach the others. " +
			"Read the key to check, or retry with the same Idempotency-Key."
	default:
		return " Nothing was written."
	}
}

// quorumProblem converts a quorum failure to a problem. The status is 504 if the deadline passed,
// 507 if every failed replica has a full disk, and 503 otherwise. Full hint storage and contention
// have their own problem kinds.
func quorumProblem(q *coordinator.QuorumError, write bool, m state.Map) *problem {
	k := kindQuorum
	switch {
	case q.Timeout, errors.Is(q, object.ErrLateAttempt):
		k = kindDeadline
	case allFailedWith(q.Causes, store.ErrDiskFull):
		k = kindDiskFull
	case errors.Is(q, store.ErrHintsFull):
		k = kindHintsFull
	case errors.Is(q, coordinator.ErrContended):
		k = kindContended
	}

	maybeApplied := write && q.MaybeApplied
	report := &client.QuorumFailure{Required: q.Required, Received: q.Received, Replicas: []client.ReplicaError{}}
	var b strings.Builder

	verb, when := "responded to the read", ""
	switch {
	case q.Op == "write-back":
		verb = "stored the value that was read (write_back)"
	case write && q.Op != "get":
		verb = "acknowledged the write"
	}

	if q.Timeout {
		when = " before the deadline"
	}

	fmt.Fprintf(&b, "%d of %d required replicas %s%s.", q.Received, q.Required, verb, when)
	for _, c := range q.Causes {
		r := client.ReplicaError{Node: nodeName(m, c.Node), Error: replaceNodeIDs(m, causeText(c.Err))}
		report.Replicas = append(report.Replicas, r)
		fmt.Fprintf(&b, " %s: %s.", r.Node, r.Error)
	}

	b.WriteString(writeOutcomeText(write, maybeApplied))
	switch {
	case allFailedWith(q.Causes, store.ErrCorrupt):
		b.WriteString(` If the error persists, run "starling doctor" to see whether the key was lost.`)
	case q.Op == "write-back":
		b.WriteString(" Try again when more replicas are available.")
	case !write:
		b.WriteString(" Try again, or use a lower consistency level if a stale result is acceptable.")
	}

	return &problem{kind: k, detail: b.String(), maybeApplied: &maybeApplied, quorum: report}
}

// allFailedWith reports whether there is at least one cause, and every cause wraps target.
func allFailedWith(causes []coordinator.ReplicaError, target error) bool {
	for _, c := range causes {
		if !errors.Is(c.Err, target) {
			return false
		}
	}
	return len(causes) > 0
}

// causeText returns the description of a replica's error that is safe to show to a client. Errors
// that are not in errorTable are reported only as "internal error".
func causeText(err error) string {
	if errors.Is(err, store.ErrCorrupt) {
		return "data is damaged on disk" // The error's own text contains file paths.
	}

	row := findErrorMapping(err)
	if row == nil || row.kind.status == 500 {
		return "internal error"
	}
	return errorText(err)
}

// Length limits for error text in a response. maxCauseBytes applies to each of several causes.
// maxReasonBytes applies to a single error, which may include a list of members.
const (
	maxCauseBytes  = 200
	maxReasonBytes = 4000
)

// errorText formats err for a client. It removes package name prefixes, joins the text into one
// line, and truncates it to maxCauseBytes.
func errorText(err error) string { return errorTextWithin(err, maxCauseBytes) }

func errorTextWithin(err error, maxBytes int) string {
	var lines []string
	for line := range strings.Lines(err.Error()) { // errors.Join produces one line per error.
		line = withoutPackages(strings.TrimSpace(line))
		if line != "" {
			lines = append(lines, line)
		}
	}

	text := strings.Map(func(r rune) rune {
		if r < ' ' || r == utf8.RuneError {
			return ' '
		}
		return r
	}, strings.Join(lines, "; "))
	if len(text) <= maxBytes {
		return text
	}

	cut := maxBytes
	for !utf8.RuneStart(text[cut]) {
		cut--
	}

	return text[:cut] + "…"
}

// errorSentence formats err as a sentence for a problem's detail. If the text starts with one of
// the sentinel errors, such as "not found: ", the prefix is removed, because it only repeats the
// problem's type.
func errorSentence(err error, sentinels ...error) string {
	text := errorTextWithin(err, maxReasonBytes)
	for _, sentinel := range sentinels {
		text = strings.TrimPrefix(text, errorText(sentinel)+": ")
	}

	// Capitalize ordinary words only, not names such as n1 or keep_seconds.
	if word, _, _ := strings.Cut(text, " "); word != "" && strings.Trim(word, "abcdefghijklmnopqrstuvwxyz") == "" {
		text = strings.ToUpper(text[:1]) + text[1:]
	}
	return text + "."
}

// withoutPackages removes package name prefixes, such as "store: ", from an error message.
func withoutPackages(text string) string {
	parts := strings.Split(text, ": ")
	kept := parts[:0]
	for _, p := range parts {
		switch p {
		case "antientropy", "coordinator", "store", "replica", "object", "ring", "rpc", "wire", "state",
			"version", "hint", "topology", "gossip", "node", "api", "bucket", "datatype", "register", "backup":
		default:
			kept = append(kept, p)
		}
	}

	return strings.Join(kept, ": ")
}

// nodeIDText matches a node ID in an error message.
var nodeIDText = regexp.MustCompile(`\b[0-9a-f]{32}\b`)

// replaceNodeIDs replaces each node ID in text with the member's name, if m has one.
func replaceNodeIDs(m state.Map, text string) string {
	return nodeIDText.ReplaceAllStringFunc(text, func(s string) string {
		id, err := ring.ParseNodeID(s)
		if err != nil {
			return s
		}
		return nodeName(m, id)
	})
}

// nodeName returns the member's name, or its ID if m has no name for it.
func nodeName(m state.Map, id ring.NodeID) string {
	if mem, ok := m.Member(id); ok && mem.Name != "" {
		return mem.Name
	}
	return id.String()
}
