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

// The problems that come from the cluster.
var (
	kindInvalid    = kind{400, "invalid-request", "The request is not valid", false}
	kindSiblings   = kind{409, "too-many-siblings", "The key has too many siblings", false}
	kindObjectSize = kind{409, "siblings-too-large", "The key's siblings are too large together", false}
	kindRepairRuns = kind{409, "repair-running", "A repair is running", true}
	kindFeatureOff = kind{409, "feature-off", "Not all members have this feature", false}
	// A change of the members: what forbids it may end, as a transfer does.
	kindPrecondition = kind{409, "precondition", "The cluster does not allow this change now", true}
	kindBatchFull    = kind{413, "batch-answer-too-large", "The answer to the batch is too large", false}
	kindUnfit        = kind{422, "value-does-not-fit", "The value does not fit the bucket's mode", false}
	kindCount        = kind{422, "counter-out-of-range", "The counter would leave its range", false}
	kindFuture       = kind{409, "stamp-in-future", "The key has a value from the future", false}
	kindCounterBusy  = kind{503, "counter-busy", "The counter remembers too many increments", true}
	kindNotVisible   = kind{412, "context-not-visible", "No reachable replica has what the context saw", true}
	kindHintsFull    = kind{503, "hints-full", "No room left for hints", true}
	kindGone         = kind{503, "bucket-dropping", "The bucket is being dropped", true}
	kindDiskFull     = kind{507, "disk-full", "A disk is full", true}
	kindOverloaded   = kind{503, "overloaded", "The node is overloaded", true}
	kindStaleRing    = kind{503, "ring-changing", "The placement of the key is changing", true}
	kindNotReady     = kind{503, "not-ready", "The node is not ready to serve", true}
	kindUnreachable  = kind{503, "unreachable", "The replicas cannot be reached", true}
	kindUnknown      = kind{503, "outcome-unknown", "The outcome is unknown", true}
	kindQuorum       = kind{503, "quorum-not-reached", "Too few replicas answered", true}
	kindDeadline     = kind{504, "deadline-exceeded", "The deadline passed", true}
	kindCanceled     = kind{503, "canceled", "The request was cancelled", true}
	kindCorrupt      = kind{500, "replica-corrupt", "A replica cannot read its copy", true}
)

// errorRow says what a caller is told about an error.
type errorRow struct {
	err    error
	kind   *kind
	detail string // what happened and what to do; the error's own text is added where tell is set
	tell   bool
	// open: a write that failed so may have been applied all the same.
	open bool
}

// errorTable is searched from the top: an error that wraps several is the
// first of them. What it does not list is kindInternal.
var errorTable = []errorRow{
	{coordinator.ErrBatchFull, &kindBatchFull, "The batch exceeded its read limit. Ask for this key in another batch, or alone.", false, false},
	{rpc.ErrInvalid, &kindInvalid, "The cluster cannot do what was asked.", true, false},
	{antientropy.ErrNoPartition, &kindInvalid, "The cluster cannot do what was asked.", true, false},
	{antientropy.ErrRepairRunning, &kindRepairRuns, "This node is still running an earlier repair. Wait for it: /v1/repair shows its progress.", false, false},
	{topology.ErrChange, &kindPrecondition, "This change of the members is not possible.", true, false},
	{state.ErrUnknownMember, &kindNoNode, "There is no such member.", true, false},
	{state.ErrInvalid, &kindPrecondition, "This change of the members is not possible.", true, false},
	{state.ErrTooManyMembers, &kindPrecondition, "This change of the members is not possible.", true, false},
	{state.ErrFeatureOff, &kindFeatureOff, "Some members run an older release. Nothing changed.", true, false},
	{store.ErrInvalid, &kindInvalid, "A replica cannot store this.", true, false},
	{object.ErrTooManySiblings, &kindSiblings,
		"The key has reached its limit of concurrent values, so nothing was written. Read it, and write one value with the context of that answer: that replaces them all.", false, false},
	{object.ErrTooLarge, &kindObjectSize,
		"This value and the key's other concurrent values together exceed the size limit of a key, so nothing was written. Read the key, and write one value with the context of that answer.", false, false},
	{datatype.ErrUnfit, &kindUnfit, "The value cannot be merged with others in this bucket, so nothing was written.", true, false},
	{datatype.ErrRange, &kindCount, "A counter holds 64-bit integers. Nothing was added.", true, false},
	{datatype.ErrFuture, &kindFuture, "A value of this key was written by a clock far ahead, so nothing was written. Read the key, write with the context of that answer, and check the clocks of the nodes.", true, false},
	{datatype.ErrBusy, &kindCounterBusy, "The counter has reached its limit of increments that a node which is gone may have counted. It forgets them once all nodes are up or removed: try again then.", false, false},
	{register.ErrForgotten, &kindForgotten, "An earlier try of this write may have been applied, but the key has been written too often since to tell. This try changed nothing.", false, true},
	{coordinator.ErrInDoubt, &kindInDoubt, `Too many owners of the key have lost data, and the latest write may be gone. Unless the other owners can restore it, such keys are unavailable until an administrator runs "starling cluster accept-loss".`, false, false},
	{coordinator.ErrContended, &kindContended, "Other requests for the key came first until the deadline. Try again.", false, false},
	{store.ErrDiskFull, &kindDiskFull, "A replica's disk is full, and accepts no new values until there is space again. Deleting values makes room.", false, false},
	{store.ErrHintsFull, &kindHintsFull, "A replica is down, and its fallbacks have no space left for hints. Try again when it is back, or with a lower consistency.", false, false},
	{store.ErrCorrupt, &kindCorrupt, "A replica cannot read its copy of the key; the node's log says more. Other replicas may still answer: try again.", false, false},
	{coordinator.ErrNotVisible, &kindNotVisible,
		"No replica that could be reached has everything that the given context has seen. Try again later, or read without a context to see what there is.", false, false},
	{replica.ErrGone, &kindGone, "The bucket is being dropped, and this node has not heard of its new incarnation yet. Nothing happened; try again.", false, false},
	{bucket.ErrNoQuorum, &kindQuorum, "Too many members are down or out of reach. Try again when they are back, or remove them.", true, false},
	{bucket.ErrUnconfirmed, &kindUnknown, "This node has made the change, but lost contact with other members before they confirmed it.", true, true},
	{bucket.ErrNotEmpty, &kindMode, "Drop the bucket first, or import its export into another. Nothing changed.", true, false},
	{bucket.ErrInvalid, &kindInvalid, "This change of the bucket is not possible.", true, false},
	{replica.ErrStaleRing, &kindStaleRing, "The members are changing, and the nodes do not agree yet on where the key belongs. Nothing happened; try again.", false, false},
	{rpc.ErrNotReady, &kindNotReady, "A node cannot take the request now. Nothing happened; try another node, or this one later.", true, false},
	{hint.ErrNotRunning, &kindNotReady, "The node has not joined the cluster yet, or is stopping. Nothing happened; try again later.", false, false},
	{antientropy.ErrNotRunning, &kindNotReady, "The node has not joined the cluster yet, is stopping, or has anti-entropy switched off. Nothing happened; try another node.", false, false},
	{store.ErrClosed, &kindNotReady, "The node is stopping. Try another node.", false, false},
	{rpc.ErrOverloaded, &kindOverloaded, "A queue is full. Nothing happened; try again later.", false, false},
	{rpc.ErrUnreachable, &kindUnreachable, "No replica could be reached. Nothing happened; try another node, or this one later.", true, false},
	{coordinator.ErrTooFewOwners, &kindQuorum, "The key has fewer owners than must answer. Nothing happened; more nodes, or a lower consistency, would help.", true, false},
	{context.DeadlineExceeded, &kindDeadline, "The deadline passed before the outcome was known.", false, true},
	{rpc.ErrUnknown, &kindUnknown, "The replica that coordinated the request did not report the outcome.", false, true},
	{context.Canceled, &kindCanceled, "The client cancelled the request.", false, true},
}

func rowOf(err error) *errorRow {
	for i := range errorTable {
		if errors.Is(err, errorTable[i].err) {
			return &errorTable[i]
		}
	}
	return nil
}

// problemOf tells what err means for a read or a write of a key. The log gets
// the errors that the caller is not shown.
func (s *Server) problemOf(err error, write bool, m state.Map) *problem {
	var q *coordinator.QuorumError
	if errors.As(err, &q) {
		return quorumProblem(q, write, m)
	}
	var pre *PreconditionError
	if errors.As(err, &pre) {
		return preconditionProblem(pre, m)
	}
	if found, ok := errors.AsType[*coordinator.ConditionError](err); ok {
		return conditionFailed(found)
	}
	row := rowOf(err)
	if row == nil {
		s.opts.Logger.Error("api: unexpected error", "err", err)
		row = &errorRow{kind: &kindInternal, detail: "This node failed while serving the request; its log says why.", open: true}
	}
	if row.kind.status == 500 && row.kind != &kindInternal {
		s.opts.Logger.Error("api: "+row.kind.slug, "err", err)
	}
	p := &problem{kind: row.kind, detail: row.detail}
	if row.tell {
		p.detail += " It said: " + named(m, plainText(err)) + "."
	}
	if row.kind.status < 500 {
		if row.open {
			p.maybeApplied = &write
		}
		return p
	}
	maybe := write && (row.open || errors.Is(err, rpc.ErrUnknown))
	p.maybeApplied = &maybe
	p.detail += outcome(write, maybe)
	return p
}

// outcome says what became of the write, and what to do about it.
func outcome(write, maybe bool) string {
	switch {
	case !write:
		return ""
	case maybe:
		return " The write may have been applied at some replicas, and then it will reach the others: read the key, or repeat the write with the same Idempotency-Key."
	default:
		return " Nothing was written."
	}
}

// quorumProblem is a failed quorum: 504 if the deadline ended the wait, 507 if
// all the replicas that failed have a full disk, else 503, of a kind of its
// own where room for hints was missing.
func quorumProblem(q *coordinator.QuorumError, write bool, m state.Map) *problem {
	k := &kindQuorum
	switch {
	case q.Timeout:
		k = &kindDeadline
	case allFailedWith(q.Causes, store.ErrDiskFull):
		k = &kindDiskFull
	case errors.Is(q, store.ErrHintsFull):
		k = &kindHintsFull
	case errors.Is(q, coordinator.ErrContended):
		k = &kindContended
	}
	maybe := write && q.MaybeApplied
	report := &client.QuorumFailure{Required: q.Required, Received: q.Received, Replicas: []client.ReplicaError{}}
	var b strings.Builder
	verb, when := "answered the read", ""
	if write && q.Op != "get" {
		verb = "acknowledged the write"
	}
	if q.Timeout {
		when = " before the deadline"
	}
	fmt.Fprintf(&b, "%d of %d required replicas %s%s.", q.Received, q.Required, verb, when)
	for _, c := range q.Causes {
		r := client.ReplicaError{Node: nodeName(m, c.Node), Error: named(m, causeText(c.Err))}
		report.Replicas = append(report.Replicas, r)
		fmt.Fprintf(&b, " %s: %s.", r.Node, r.Error)
	}
	b.WriteString(outcome(write, maybe))
	switch {
	case allFailedWith(q.Causes, store.ErrCorrupt):
		b.WriteString(` If the error persists, run "starling doctor" to see whether the key was lost.`)
	case !write:
		b.WriteString(" Try again, or ask for a lower consistency.")
	}
	return &problem{kind: k, detail: b.String(), maybeApplied: &maybe, quorum: report}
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

// causeText is what a caller may know of a replica's error: the text of those
// that the table lists, and no more than that it failed of any other.
func causeText(err error) string {
	if errors.Is(err, store.ErrCorrupt) {
		return "data is damaged on disk" // The error's own text contains file paths.
	}
	row := rowOf(err)
	if row == nil || row.kind.status == 500 {
		return "internal error"
	}
	return plainText(err)
}

// Bounds of the text of an error in an answer: of one among several, and of
// the one that names members to choose among.
const (
	maxCauseBytes  = 200
	maxReasonBytes = 4000
)

// plainText is the text of an error without the package names that its parts
// begin with, cut to one line of maxCauseBytes.
func plainText(err error) string { return plainTextWithin(err, maxCauseBytes) }

func plainTextWithin(err error, maxBytes int) string {
	var lines []string
	for line := range strings.Lines(err.Error()) { // of errors that were joined
		if line = withoutPackages(strings.TrimSpace(line)); line != "" {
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

// withoutPackages is an error's text without the names that its parts begin with.
func withoutPackages(text string) string {
	parts := strings.Split(text, ": ")
	kept := parts[:0]
	for _, p := range parts {
		switch p {
		case "antientropy", "coordinator", "store", "replica", "object", "ring", "rpc", "wire", "state", "version", "hint", "topology", "gossip", "node", "api", "bucket", "datatype", "register", "backup":
		default:
			kept = append(kept, p)
		}
	}
	return strings.Join(kept, ": ")
}

// nodeIDText is how a node's ID stands in the text of an error.
var nodeIDText = regexp.MustCompile(`\b[0-9a-f]{32}\b`)

// named puts names in the place of the IDs of nodes that the map knows.
func named(m state.Map, text string) string {
	return nodeIDText.ReplaceAllStringFunc(text, func(s string) string {
		id, err := ring.ParseNodeID(s)
		if err != nil {
			return s
		}
		return nodeName(m, id)
	})
}

// nodeName is a member's name, or its ID where the map does not know it.
func nodeName(m state.Map, id ring.NodeID) string {
	if mem, ok := m.Member(id); ok && mem.Name != "" {
		return mem.Name
	}
	return id.String()
}
