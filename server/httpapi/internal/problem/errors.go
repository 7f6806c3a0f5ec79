package problem

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf8"

	"starling/antientropy"
	"starling/client"
	"starling/coordinator"
	"starling/coordinator/hint"
	"starling/coordinator/route"
	"starling/gossip/state"
	"starling/gossip/topology"
	"starling/internal/rpc"
	"starling/ring"
	"starling/store"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/index"
	"starling/store/object"
	"starling/store/replica"
)

// errorMapping describes how an error is reported to the client.
type errorMapping struct {
	err    error
	kind   *Kind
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

// IsAmbiguous reports whether a change that failed with err may still have been applied.
func IsAmbiguous(err error) bool {
	row := findErrorMapping(err)
	return row == nil || row.flags&ambiguous != 0
}

// errorTable maps errors to problems. If an error matches several entries, the first one is used.
// Errors that match no entry are reported as KindInternal.
var errorTable = []errorMapping{
	{
		coordinator.ErrBatchFull,
		KindBatchFull,
		"The batch exceeded its read limit. This operation was not executed. Send it in another batch, " +
			"or as a separate request.",
		hideCause,
	},
	{rpc.ErrInvalid, KindInvalid, "The request is not valid.", showCause},
	{antientropy.ErrNoPartition, KindInvalid, "The request is not valid.", showCause},
	{
		antientropy.ErrRepairRunning,
		KindRepairRunning,
		"This node is still running an earlier repair. Wait for it to finish; /v1/repair shows its progress.",
		hideCause,
	},
	{topology.ErrChange, KindPrecondition, "This membership change is not possible.", showCause},
	{state.ErrUnknownMember, KindNoNode, "The member was not found.", showCause},
	{state.ErrInvalid, KindPrecondition, "This membership change is not possible.", showCause},
	{state.ErrTooManyMembers, KindPrecondition, "This membership change is not possible.", showCause},
	{state.ErrFeatureOff, KindFeatureOff, "Some members run an older release. Nothing changed.", showCause},
	{store.ErrInvalid, KindInvalid, "A replica rejected the write as invalid.", showCause},
	{object.ErrTooManySiblings, KindSiblings,
		"The key has reached its limit of siblings (concurrent values), so nothing was written. " +
			"To replace them all, read the key and write one value with the context from that read.",
		hideCause},
	{object.ErrTooLarge, KindObjectSize,
		"The key would exceed its size limit, so nothing was written. " +
			"If it has siblings, read the key and write one value with the context from that read. " +
			"If expired data has filled the key, bring back the members and links that are down.",
		showCause},
	{
		datatype.ErrModeMismatch,
		KindInvalidValue,
		"The write does not fit the bucket's mode or the key's current value, so nothing was written.",
		showCause,
	},
	{
		datatype.ErrMapFull,
		KindMapFull,
		"The map would exceed its size limit, so nothing was written. " +
			"Remove some fields, or split the map over several keys.",
		showCause,
	},
	{
		index.ErrTooManyEntries,
		KindEntries,
		"An indexed array of the value has too many members, so nothing was written. " +
			"Remove some, or split the array over several keys.",
		showCause,
	},
	{
		store.ErrTooMuchBookkeeping,
		KindOverQuota,
		"The bucket holds too many tombstones, expired values and records of retries, so nothing was written. " +
			"Deleting keys does not help. The purge removes them while all members and linked sites are up, " +
			"or an admin can raise the quota.",
		showCause,
	},
	{
		store.ErrOverQuota,
		KindOverQuota,
		"The write would grow a bucket that has reached its quota, so nothing was written. " +
			"Delete data, or ask an admin to raise the quota.",
		showCause,
	},
	{store.ErrIndexNotReady, KindIndexNotReady, "Too few owners have built the index. Try again later.", showCause},
	{
		datatype.ErrMapChanged,
		KindMapChanged,
		"Another client has changed the map since you read it, and the map is too large for a PUT to be merged with " +
			"that change. Nothing was written. Send your change as a PATCH, or read the map again.",
		hideCause,
	},
	{
		datatype.ErrMapGone,
		KindMapChanged,
		"The map was deleted or has expired since you read it, so a PUT with this context would store only the " +
			"fields that you changed. Nothing was written. Read the key again.",
		hideCause,
	},
	{route.ErrDiskHangs, KindNotReady, "The node's disk does not respond. Try another node.", hideCause},
	{
		object.ErrLateAttempt,
		KindAttemptRefused,
		"The attempt was delayed beyond its window, and might have undone a later write. " +
			"Send it again with a longer window.",
		hideCause,
	},
	{
		datatype.ErrFolded,
		KindMapChanged,
		"The edits that you read can no longer be told from other edits, so this attempt changed nothing. " +
			"Subtract the amounts that you read from a counter. For other fields, read the key again.",
		showCause,
	},
	{
		datatype.ErrNoCopy,
		KindUnreachable,
		"This write has not found the data that it must remove or renew, and the owners that may have that data are " +
			"unreachable. Try again once they have returned. Increments and additions still succeed.",
		hideCause,
	},
	{
		datatype.ErrKeyReused,
		KindKeyReused,
		"A different write has been applied with the same Idempotency-Key, so nothing was written. " +
			"Use a new Idempotency-Key for each write.",
		hideCause,
	},
	{
		datatype.ErrRange,
		KindCounterRange,
		"The sum would exceed the range of a 64-bit integer, or the digits of a decimal. Nothing was added.",
		showCause,
	},
	{
		datatype.ErrFuture,
		KindFutureTimestamp,
		"The key has a value whose timestamp is far in the future, so nothing was written. " +
			"Read the key, write with the context from that read, and check the nodes' clocks.",
		showCause,
	},
	{
		datatype.ErrBusy,
		KindCounterBusy,
		"This key has received too many writes with an Idempotency-Key while a majority of its owners was " +
			"unreachable, and has no room to remember more. Try again once an owner has returned.",
		hideCause,
	},
	{
		register.ErrForgotten,
		KindForgotten,
		"An earlier attempt of this write may have been applied, but the key has been written too often since then " +
			"to find out. This attempt changed nothing.",
		ambiguous,
	},
	{
		register.ErrResultLost,
		KindResultLost,
		"An earlier attempt of this write was applied, but the value that it left has since been replaced. " +
			"Do not repeat the write. Read the key for its current value.",
		ambiguous,
	},
	{
		coordinator.ErrUnresolved,
		KindResultLost,
		"The transaction was applied, but one of its keys did not respond in time, so its indexes may lag. " +
			"Do not repeat the transaction. Read the keys for their current values.",
		ambiguous,
	},
	{
		register.ErrCallEnded,
		KindKeyReused,
		"An earlier attempt with the same Idempotency-Key has failed without an effect, so nothing was written. " +
			"Use a new Idempotency-Key to try again.",
		hideCause,
	},
	{
		route.ErrInDoubt,
		KindInDoubt,
		`Too many owners of the key have lost data, and the latest write may be gone. Unless the other owners can ` +
			`restore it, such keys are unavailable until an administrator runs "starling cluster accept-loss".`,
		hideCause,
	},
	{
		route.ErrContended,
		KindContended,
		"The request timed out while competing with other requests for the same key. Try again.",
		hideCause,
	},
	{
		store.ErrDiskFull,
		KindDiskFull,
		"A replica's disk is full.",
		showCause, // The cause names the free space at which writes resume.
	},
	{
		store.ErrStalled,
		KindNotReady,
		"A replica accepts no writes while one of its tables is damaged or its compactions fail; " +
			"see that node's log for details. Try again.",
		hideCause,
	},
	{
		store.ErrHintsFull,
		KindHintsFull,
		"A replica is down, and its fallbacks have no space left for hints. Try again when it is back, " +
			"or with a lower consistency.",
		hideCause,
	},
	{store.ErrSealed, KindInDoubt, sealedKeyText, hideCause},
	{
		store.ErrCorrupt,
		KindCorrupt,
		"A replica cannot read its data for this key; see that node's log for details. " +
			"Try again, because other replicas may be intact.",
		hideCause,
	},
	{route.ErrNotVisible, KindNotVisible,
		"No reachable replica has all the writes that the context covers. " +
			"Try again later, or read without a context to get the values that are available.",
		hideCause},
	{
		replica.ErrGone,
		KindGone,
		"The bucket is being dropped, and this node has not received its new incarnation yet. Try again.",
		hideCause,
	},
	{
		bucket.ErrNoQuorum,
		KindQuorum,
		"Too many members are down or unreachable. Try again when they are back. " +
			"Remove a member only if it is permanently lost.",
		showCause,
	},
	{
		bucket.ErrUnconfirmed,
		KindUnknown,
		"This node has made the change, but lost contact with other members before they confirmed it.",
		showCause | ambiguous,
	},
	{
		bucket.ErrNotEmpty,
		KindMode,
		"Export the bucket and import the data into another bucket. " +
			"Drop it only if you do not need its keys. Nothing changed.",
		showCause,
	},
	{bucket.ErrInvalid, KindInvalid, "The bucket cannot be changed in this way.", showCause},
	{
		replica.ErrStaleRing,
		KindStaleRing,
		"The cluster membership is changing, and the nodes do not yet agree on which of them own the key. Try again.",
		hideCause,
	},
	{
		rpc.ErrNotReady,
		KindNotReady,
		"A node is not ready to serve the request. Try another node, or try again later.",
		showCause,
	},
	{
		hint.ErrNotRunning,
		KindNotReady,
		"The node has not joined the cluster yet, or is stopping. Try again later.",
		hideCause,
	},
	{
		antientropy.ErrNotRunning,
		KindNotReady,
		"The node has not joined the cluster yet, is stopping, or has anti-entropy disabled. Try another node.",
		hideCause,
	},
	{store.ErrClosed, KindNotReady, "The node is stopping. Try another node.", hideCause},
	{rpc.ErrOverloaded, KindOverloaded, "A node's request queue is full. Try again later.", hideCause},
	{
		rpc.ErrUnreachable,
		KindUnreachable,
		"No replica could be reached. Try another node, or try again later.",
		showCause,
	},
	{
		route.ErrTooFewOwners,
		KindQuorum,
		"The key has fewer owners than the consistency level requires. Add nodes, or use a lower consistency level.",
		showCause,
	},
	{context.DeadlineExceeded, KindDeadline, "The request timed out before its outcome was known.", ambiguous},
	{rpc.ErrUnknown, KindUnknown, "The replica that coordinated the request did not report the outcome.", ambiguous},
	{context.Canceled, KindCanceled, "The client cancelled the request.", ambiguous},
}

func findErrorMapping(err error) *errorMapping {
	for i := range errorTable {
		if errors.Is(err, errorTable[i].err) {
			return &errorTable[i]
		}
	}
	return nil
}

// Of converts err to a problem. write indicates whether the failed request was a write, and
// m is used to replace node IDs with names. Errors whose text is hidden from the client are logged.
func Of(err error, write bool, m state.Map, log *slog.Logger) *Problem {
	if q, ok := errors.AsType[*route.QuorumError](err); ok {
		return quorumProblem(q, write, m)
	}

	if found, ok := errors.AsType[*coordinator.ConditionError](err); ok {
		return ConditionFailed(found)
	}

	if errors.Is(err, bucket.ErrDropped) {
		return InterruptedByDrop(err)
	}

	row := findErrorMapping(err)
	if row == nil {
		log.Error("request failed with an unexpected error", "err", err)
		row = &errorMapping{kind: KindInternal, detail: Internal().Detail}
	} else if row.kind.Status == 500 {
		log.Error("request failed: "+row.kind.Slug, "err", err)
	}

	p := row.kind.New(row.detail)
	if row.flags&showCause != 0 {
		// These prefixes only repeat the detail.
		cause := strings.TrimPrefix(ErrorText(err), ErrorText(datatype.ErrModeMismatch)+": ")
		cause = strings.TrimPrefix(cause, ErrorText(store.ErrOverQuota)+": ")
		p.Detail += " Cause: " + ReplaceNodeIDs(m, cause) + "."
	}
	if row.kind.Status < 500 {
		if IsAmbiguous(err) {
			p.MaybeApplied = &write
		}
		return p
	}

	maybeApplied := write && (IsAmbiguous(err) || errors.Is(err, rpc.ErrUnknown))
	p.MaybeApplied = &maybeApplied
	p.Detail += WriteOutcomeText(write, maybeApplied)
	return p
}

// WriteOutcomeText returns a sentence that tells the client whether a failed write may have been
// applied, and what to do next. It returns "" for a read.
func WriteOutcomeText(write, maybeApplied bool) string {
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

const sealedKeyText = `Disk damage has destroyed the key, and no owner that responded has a copy. ` +
	`Start any owners that are down. If they have no copy either, and no disk becomes readable again, ` +
	`the key is unavailable until an administrator runs "starling cluster accept-loss".`

// quorumProblem converts a quorum failure to a problem. A lost key gives in-doubt. For other
// keys, the status is 504 if the deadline passed, 507 if every failed replica has a full disk, and
// 503 otherwise. Full hint storage and contention have their own problem kinds.
func quorumProblem(q *route.QuorumError, write bool, m state.Map) *Problem {
	k := KindQuorum
	switch {
	case route.IsKeyLost(q):
		k = KindInDoubt
	case q.Timeout, errors.Is(q, object.ErrLateAttempt):
		k = KindDeadline
	case allFailedWith(q.Causes, store.ErrDiskFull):
		k = KindDiskFull
	case errors.Is(q, store.ErrHintsFull):
		k = KindHintsFull
	case errors.Is(q, route.ErrContended):
		k = KindContended
	case errors.Is(q, store.ErrIndexNotReady):
		k = KindIndexNotReady
	case q.Op == "list" && errors.Is(q, index.ErrTooManyEntries):
		k = KindEntries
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

	if k == KindInDoubt {
		b.WriteString(sealedKeyText + " ")
	}

	fmt.Fprintf(&b, "%d of %d required replicas %s%s.", q.Received, q.Required, verb, when)
	for _, c := range q.Causes {
		r := client.ReplicaError{Node: NodeName(m, c.Node), Error: ReplaceNodeIDs(m, CauseText(c.Err))}
		report.Replicas = append(report.Replicas, r)
		fmt.Fprintf(&b, " %s: %s.", r.Node, r.Error)
	}

	b.WriteString(WriteOutcomeText(write, maybeApplied))
	switch {
	case k == KindInDoubt: // sealedKeyText has already named the next step.
	case allFailedWith(q.Causes, store.ErrCorrupt):
		b.WriteString(` If the error persists, run "starling doctor" to see whether the key was lost.`)
	case k == KindIndexNotReady:
		b.WriteString(` Try again when the build has finished; "starling bucket show" reports its progress.`)
	case k == KindEntries:
		b.WriteString(" Shorten the indexed arrays of such documents, or drop the index.")
	case q.FoundNoValue:
		b.WriteString(" The replicas that responded have no value for the key, but the others may have one. " +
			"Try again, or read with consistency=one if a stale result is acceptable.")
	case q.Op == "write-back":
		b.WriteString(" Try again when more replicas are available.")
	case !write && q.Received == 0:
		b.WriteString(" Try again when an owner is available.")
	case q.Op == "list":
		b.WriteString(" Try again, or set the option partial if a stale result is acceptable.")
	case !write:
		b.WriteString(" Try again. Outside linearizable buckets, " +
			"you can use a lower consistency level if a stale result is acceptable.")
	}

	return &Problem{
		Kind:          k,
		Detail:        b.String(),
		MaybeApplied:  &maybeApplied,
		quorum:        report,
		IsPartialRead: q.FoundNoValue,
	}
}

// allFailedWith reports whether there is at least one cause, and every cause wraps target.
func allFailedWith(causes []route.ReplicaError, target error) bool {
	for _, c := range causes {
		if !errors.Is(c.Err, target) {
			return false
		}
	}
	return len(causes) > 0
}

// CauseText returns the description of a replica's error that is safe to show to a client. Errors
// that are not in errorTable are reported only as "internal error".
func CauseText(err error) string {
	if errors.Is(err, store.ErrCorrupt) {
		return "data is damaged on disk" // The error's own text contains file paths.
	}

	row := findErrorMapping(err)
	if row == nil || row.kind.Status == 500 {
		return "internal error"
	}
	return ErrorText(err)
}

// Length limits for error text in a response. maxCauseBytes applies to each of several causes.
// MaxReasonBytes applies to a single error, which may include a list of members.
const (
	maxCauseBytes  = 200
	MaxReasonBytes = 4000
)

// ErrorText formats err for a client. It removes package name prefixes, joins the text into one
// line, and truncates it to maxCauseBytes.
func ErrorText(err error) string { return ErrorTextWithin(err, maxCauseBytes) }

// ErrorTextWithin is like [ErrorText], but truncates the text to maxBytes.
func ErrorTextWithin(err error, maxBytes int) string {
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

// ErrorSentence formats err as a sentence for a problem's detail. If the text starts with one of
// the sentinel errors, such as "not found: ", the prefix is removed, because it only repeats the
// problem's type.
func ErrorSentence(err error, sentinels ...error) string {
	text := ErrorTextWithin(err, MaxReasonBytes)
	for _, sentinel := range sentinels {
		text = strings.TrimPrefix(text, ErrorText(sentinel)+": ")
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

// ReplaceNodeIDs replaces each node ID in text with the member's name, if m has one.
func ReplaceNodeIDs(m state.Map, text string) string {
	return nodeIDText.ReplaceAllStringFunc(text, func(s string) string {
		id, err := ring.ParseNodeID(s)
		if err != nil {
			return s
		}
		return NodeName(m, id)
	})
}

// NodeName returns the member's name, or its ID if m has no name for it.
func NodeName(m state.Map, id ring.NodeID) string {
	if mem, ok := m.Member(id); ok && mem.Name != "" {
		return mem.Name
	}
	return id.String()
}

// ConditionFailed returns a 412 that reports the key's current version.
func ConditionFailed(found *coordinator.ConditionError) *Problem {
	p := &Problem{Kind: KindCondition}
	if found.Version != 0 {
		p.ETag, p.Fence = VersionTag(found.Version), found.Fence
	}

	switch f := found.Failed; {
	case f != nil:
		p.Detail = fmt.Sprintf("The condition %s was not met: %s. Nothing was written.", f.Kind, f.Reason)
		p.condition = &client.FailedCondition{Index: f.Index, Kind: f.Kind, Path: f.Path}
	case found.IsRepeated:
		p.Detail = "The condition was not met in an earlier attempt with this Idempotency-Key. Nothing was written. " +
			"Use a new Idempotency-Key to try again."
	case found.Version == 0:
		p.Detail = "The condition was not met: the key has no value. Nothing was written."
	default:
		p.Detail = "The condition was not met: the key exists, and its ETag is " + p.ETag + ". Nothing was written."
	}
	return p
}

// InterruptedByDrop converts [bucket.ErrDropped] for a write that began before the drop. A reader,
// a backup or a linked site may have received that write.
func InterruptedByDrop(err error) *Problem {
	return &Problem{
		Kind:         KindDropped,
		Detail:       "The " + err.Error() + ". The write may have been applied just before the drop.",
		MaybeApplied: new(true),
	}
}

// VersionTag returns the ETag for version v of a register.
func VersionTag(v register.Ballot) string { return `"` + strconv.FormatUint(uint64(v), 10) + `"` }
