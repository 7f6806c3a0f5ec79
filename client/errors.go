package client

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// Sentinel errors, for use with errors.Is.
var (
	// ErrNotFound indicates that the key has no value. The concrete error is a [*NotFoundError].
	ErrNotFound = errors.New("client: not found")
	// ErrConditionFailed indicates that the condition of a write was not met and that no attempt
	// was applied. The [*Problem] holds the current ETag.
	ErrConditionFailed = errors.New("client: write condition failed")
	// ErrCursorExpired indicates that a change feed cannot continue from its cursor without missing
	// changes (HTTP 410). The reader must start over without a cursor. The [*Problem] gives the
	// reason.
	ErrCursorExpired = errors.New("client: the cursor of the change feed has expired")
	// ErrIndexNotFound indicates that the bucket has no index with the given name.
	ErrIndexNotFound = errors.New("client: index not found")
	// ErrIndexNotReady indicates that too few owners had built the index by the call's deadline.
	// See [Client.WaitForIndex].
	ErrIndexNotReady = errors.New("client: index is not ready")
	// ErrQuotaExceeded indicates that a write would grow a bucket that has reached its quota. The
	// client does not retry it. An earlier attempt may have been applied; see [MaybeApplied] and
	// [BucketProperties.MaxBytes].
	ErrQuotaExceeded = errors.New("client: the bucket has reached its quota")
	// ErrUnreachable indicates that no attempt received a response.
	ErrUnreachable = errors.New("endpoint unreachable")
	// ErrInvalid indicates that the arguments of the call are invalid. Nothing was sent.
	ErrInvalid = errors.New("client: invalid argument")
	// ErrTooLarge indicates that the response exceeds Options.MaxResponseBytes.
	ErrTooLarge = errors.New("response too large")
	// ErrClosed indicates that the client has been closed.
	ErrClosed = errors.New("client: closed")
)

// NotFoundError is returned when a key has no value.
type NotFoundError struct {
	Bucket, Key string
	// Context is the causal context of the read, which may cover a deletion. Pass it to the put
	// that recreates the key. It is empty if the key never existed.
	Context string
	// ETag identifies this absence of a value, for use in [WatchOptions.ETag]. It is empty for an
	// operation of a batch.
	ETag string
	// Partial is true if a node of the previous release has responded without reaching R replicas.
	// An owner that is down may then hold a value. Other nodes fail such a read with status 503.
	Partial bool

	partialMode string // See [Value].
}

// Error implements error.
func (e *NotFoundError) Error() string {
	return fmt.Sprintf("client: %s/%q not found", e.Bucket, e.Key)
}

// Is reports whether target is [ErrNotFound].
func (e *NotFoundError) Is(target error) bool { return target == ErrNotFound }

// Error describes a call that failed after at least one attempt.
type Error struct {
	// Op names the call, for example "get", "safe-to-stop" or "create-bucket". For an operation
	// within a batch, it is the operation's kind.
	Op string
	// Bucket and Key are empty if the call does not address a key. If a whole batch failed, only
	// Bucket is set.
	Bucket, Key string
	// Attempts is the number of attempts that were made.
	Attempts int
	// MaybeApplied is true if any attempt of a write, membership change or bucket change may have
	// taken effect. If it is false, the call had no effect.
	MaybeApplied bool
	// Err describes the last response, and is a [*Problem] or [ErrTooLarge]. If no attempt received
	// a response, it wraps [ErrUnreachable] or the context's error.
	Err error
}

// Error implements error.
func (e *Error) Error() string {
	var b strings.Builder
	b.WriteString("client: " + e.Op)
	switch {
	case e.Bucket != "" && e.Key == "":
		b.WriteString(" " + e.Bucket)
	case e.Bucket != "":
		fmt.Fprintf(&b, " %s/%q", e.Bucket, e.Key)
	}

	if e.Attempts > 1 {
		fmt.Fprintf(&b, " after %d attempts", e.Attempts)
	}

	fmt.Fprintf(&b, ": %v", e.Err)
	p, isProblem := errors.AsType[*Problem](e.Err)
	reportsNotApplied := isProblem && strings.Contains(strings.ToLower(p.Detail), "nothing was ")
	switch {
	case isProblem && p.Revocation != nil: // The text says where it is in effect.
	case isProblem && p.Applied:
		b.WriteString(" (the write was applied; do not repeat it)")
	case e.MaybeApplied && e.Bucket == "":
		b.WriteString(" (the change may have been applied; it is safe to retry)")
	case e.MaybeApplied && reportsNotApplied: // The node's text describes only the last attempt.
		b.WriteString(" (but an earlier attempt may have been applied)")
	case e.MaybeApplied:
		b.WriteString(" (the write may have been applied)")
	case reportsNotApplied: // The node's text already states this.
	case e.Op == "put" || e.Op == "delete":
		b.WriteString(" (nothing was written)")
	case e.Op == "add":
		b.WriteString(" (nothing was added)")
	}

	return b.String()
}

// Unwrap returns e.Err.
func (e *Error) Unwrap() error { return e.Err }

// MaybeApplied reports whether the write may have taken effect even though Put, Delete, Add or
// Update returned err.
func MaybeApplied(err error) bool {
	var e *Error
	return errors.As(err, &e) && e.MaybeApplied
}

// Applied reports whether the write has certainly taken effect even though the call returned err.
// Only its result, such as the count of an increment, is lost. [MaybeApplied] is then true as well.
func Applied(err error) bool {
	p, ok := errors.AsType[*Problem](err)
	return ok && p.Applied
}

// Problem is an error response from the server, in the format of RFC 9457.
type Problem struct {
	// Type is a stable identifier of the kind of problem, for example "/problems/quorum".
	Type   string `json:"type"`
	Title  string `json:"title"`
	Status int    `json:"status" schema:"minimum: 400, maximum: 599"`
	// Detail says what happened and what to do.
	Detail string `json:"detail" schema:"minLength: 1"`
	// Retryable reports whether the same request, unchanged, may succeed later.
	Retryable bool `json:"retryable"`
	// For status 400, Parameter or Header names the invalid query parameter or header. Parameter
	// may also name the invalid field of a batch operation.
	Parameter string `json:"parameter,omitempty"`
	Header    string `json:"header,omitempty"`
	// MaybeApplied reports whether a failed write may have taken effect.
	//
	// It is never nil in errors returned by this package. If the server omitted it and the status
	// leaves the outcome unknown (500, 502 or 504), it is true.
	MaybeApplied *bool `json:"maybe_applied,omitempty"`
	// Applied is true if the write has certainly taken effect, and only its result is lost.
	Applied bool `json:"applied,omitempty"`
	// QuorumFailure is set only if the request failed to reach a quorum.
	*QuorumFailure
	// LostPartitions and AtRiskPartitions are set when a membership change is rejected. They list
	// the partitions that would be left with no in-sync replica, and with fewer than a quorum. Each
	// list is truncated to 1,000 entries.
	LostPartitions   []int `json:"lost_partitions,omitempty" schema:"items: {minimum: 0}"`
	AtRiskPartitions []int `json:"at_risk_partitions,omitempty" schema:"items: {minimum: 0}"`
	// ETag and Fence describe the current value, if there is one, when a write condition fails. A
	// key without a value has only an ETag.
	ETag  string `json:"etag,omitempty"`
	Fence uint64 `json:"fence,omitempty,string"`
	// Condition is set if a test or a bound has stopped a patch or an increment. After a retry, it
	// is nil if that condition holds again.
	Condition *FailedCondition `json:"condition,omitempty" schema:"additionalProperties: null"`
	// Failures lists the operations for which a transaction was refused, in their order.
	Failures []FailedOperation `json:"failures,omitempty"`
	// Revocation is set if a revocation is in effect on some members, but not yet on all.
	Revocation *IncompleteRevocation `json:"revocation,omitempty"`
	// RetryAfter is the delay requested by the Retry-After header, or 0 if there was none.
	RetryAfter time.Duration `json:"-"`
}

// IncompleteRevocation describes a revocation that some members have not confirmed.
type IncompleteRevocation struct {
	// Pending lists the members that have not confirmed the revocation. They may still accept what
	// was revoked.
	Pending []PendingMember `json:"pending"`
	// Sealed is the revocation in the form that POST /v1/revocations accepts.
	Sealed string `json:"sealed"`
	// Result is the response that the request would have had if all members had confirmed it.
	Result json.RawMessage `json:"result" schema:"type: object"`
}

// PendingMember is a member that may lack a revocation. HTTP is its host:port address.
type PendingMember struct {
	Name string `json:"name"`
	// HTTP is the member's address.
	HTTP string `json:"http"`
}

// FailedCondition names the operation because of which a patch or an increment changed nothing.
type FailedCondition struct {
	// Index counts the operations of the patch from 0.
	Index int `json:"index" schema:"minimum: 0"`
	// Kind is "test", "test-absent", "min" or "max".
	Kind string `json:"kind" schema:"enum: [test, test-absent, min, max]"`
	// Path is the operation's path. It is empty for an increment.
	Path string `json:"path"`
}

// QuorumFailure holds the details of a request that did not reach a quorum.
type QuorumFailure struct {
	// Required and Received are the numbers of required and successful replica responses.
	Required int `json:"required" schema:"minimum: 0"`
	Received int `json:"received" schema:"minimum: 0"`
	// Replicas lists the replicas that failed.
	Replicas []ReplicaError `json:"replicas"`
}

// ReplicaError explains why one replica did not count toward the quorum.
type ReplicaError struct {
	Node  string `json:"node"`
	Error string `json:"error"`
}

// Error returns the problem's detail, or its title if there is no detail, followed by the HTTP
// status.
func (p *Problem) Error() string {
	text := cmp.Or(p.Detail, p.Title, http.StatusText(p.Status), "request failed")
	if p.QuorumFailure != nil {
		return fmt.Sprintf("%s (HTTP %d, %d of %d required replicas)", text, p.Status, p.Received, p.Required)
	}
	return fmt.Sprintf("%s (HTTP %d)", text, p.Status)
}

// Is reports whether p is the problem that target stands for, which may be [ErrConditionFailed],
// [ErrCursorExpired], [ErrIndexNotFound], [ErrIndexNotReady] or [ErrQuotaExceeded].
func (p *Problem) Is(target error) bool {
	return target == ErrConditionFailed && p.Type == "/problems/condition-failed" ||
		target == ErrCursorExpired && p.Type == "/problems/cursor-expired" ||
		target == ErrIndexNotFound && p.Type == "/problems/index-not-found" ||
		target == ErrIndexNotReady && p.Type == "/problems/index-not-ready" ||
		target == ErrQuotaExceeded && p.Type == "/problems/quota-exceeded"
}

// problemKeyNotFound is the problem type for a missing key. It distinguishes that case from a 404
// for an unknown path, which a server other than Starling might send.
const problemKeyNotFound = "/problems/key-not-found"

// problem parses an error response from a Starling node or from a proxy in front of it. now is used
// to convert a Retry-After date into a delay.
func (a *response) problem(now time.Time) *Problem {
	p := &Problem{}
	fromNode := strings.HasPrefix(a.header.Get("Content-Type"), "application/problem+json") &&
		json.Unmarshal(a.body, p) == nil
	if !fromNode {
		p = &Problem{}
	}

	p.Status = a.status
	p.RetryAfter = parseRetryAfter(a.header.Get("Retry-After"), now)
	p.inferMaybeApplied(fromNode)
	return p
}

// mayHideResend reports whether a write may have been applied although a node has rejected it with
// p. A proxy may have sent the request to another node first. Only some rejections depend on the
// node, and a node marks the responses that pass no proxy.
func (a *response) mayHideResend(p *Problem) bool {
	dependsOnNode := p.Type == problemAttemptRefused || p.Is(ErrQuotaExceeded) ||
		p.Status >= http.StatusInternalServerError ||
		p.Status == http.StatusMisdirectedRequest || p.Status == http.StatusTooManyRequests
	return dependsOnNode && p.Type != "" && a.header.Get("Keep-Alive") != "direct"
}

// inferMaybeApplied sets p.MaybeApplied from the status if the server omitted it. fromNode reports
// whether the response was a problem document from a Starling node.
func (p *Problem) inferMaybeApplied(fromNode bool) {
	if p.MaybeApplied != nil {
		return
	}

	maybeApplied := false
	switch p.Status {
	case http.StatusServiceUnavailable:
		// A node sets maybe_applied on a 503 whenever the outcome is unknown. A 503 from a proxy
		// reveals nothing about what the node behind it did.
		maybeApplied = !fromNode
	case http.StatusInternalServerError, http.StatusBadGateway, http.StatusGatewayTimeout:
		maybeApplied = true
	}
	p.MaybeApplied = &maybeApplied
}

// parseRetryAfter parses a Retry-After header in seconds or as an HTTP date. It returns 0 for a
// malformed value or a date in the past.
func parseRetryAfter(s string, now time.Time) time.Duration {
	if n, err := strconv.Atoi(s); err == nil && n > 0 {
		return time.Duration(min(n, 3600)) * time.Second
	}
	if t, err := http.ParseTime(s); err == nil && t.After(now) {
		return t.Sub(now)
	}
	return 0
}
