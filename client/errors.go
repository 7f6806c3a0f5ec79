package client

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// Sentinels of this package, for errors.Is.
var (
	// ErrNotFound: the key has no value. The error is a [*NotFoundError].
	ErrNotFound = errors.New("client: not found")
	// ErrConditionFailed: the condition of a write did not hold, and no attempt of it was
	// applied. The [*Problem] has the ETag of what is there.
	ErrConditionFailed = errors.New("client: the condition does not hold")
	// ErrUnreachable: no attempt got an answer from its endpoint.
	ErrUnreachable = errors.New("client: endpoint unreachable")
	// ErrInvalid: the arguments of the call are wrong; nothing was sent.
	ErrInvalid = errors.New("client: invalid argument")
	// ErrTooLarge: the answer is larger than Options.MaxAnswerBytes.
	ErrTooLarge = errors.New("client: answer too large")
	// ErrClosed: the client was closed.
	ErrClosed = errors.New("client: closed")
)

// NotFoundError is the absence of a key.
type NotFoundError struct {
	Bucket, Key string
	// Context is what the read has seen, a deletion for example; give it to
	// the put that writes the key anew. Empty where the key never was.
	Context string
}

// Error implements error.
func (e *NotFoundError) Error() string {
	return fmt.Sprintf("client: %s/%q not found", e.Bucket, e.Key)
}

// Is makes errors.Is(err, ErrNotFound) hold.
func (e *NotFoundError) Is(target error) bool { return target == ErrNotFound }

// Error is the failure of a call that was sent at least once.
type Error struct {
	// Op names the call, for example "get", "safe-to-stop" or "create-bucket"; that
	// of an operation of a batch is its kind.
	Op string
	// Bucket and Key are empty for a call that is about no key, Key alone for a
	// batch as a whole.
	Bucket, Key string
	// Attempts is how often the request was sent.
	Attempts int
	// MaybeApplied is set when an attempt of a write, or of a change of the
	// members or of a bucket, may have taken effect.
	// When it is not set, nothing has happened.
	MaybeApplied bool
	// Err is the last answer: a [*Problem], or [ErrTooLarge]. Where no attempt got
	// one it wraps [ErrUnreachable] or the context's error.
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
	p, answered := errors.AsType[*Problem](e.Err)
	saysNotApplied := answered && strings.Contains(strings.ToLower(p.Detail), "nothing was ")
	switch {
	case e.MaybeApplied && e.Bucket == "":
		b.WriteString(" (the change may have been made; asking again does no harm)")
	case e.MaybeApplied && saysNotApplied: // The node's text describes only the last attempt.
		b.WriteString(" (but an earlier attempt may have been applied)")
	case e.MaybeApplied:
		b.WriteString(" (the write may have been applied)")
	case saysNotApplied: // the node has said so
	case e.Op == "put" || e.Op == "delete":
		b.WriteString(" (nothing was written)")
	case e.Op == "add":
		b.WriteString(" (nothing was added)")
	}
	return b.String()
}

// Unwrap gives Err.
func (e *Error) Unwrap() error { return e.Err }

// MaybeApplied tells of an error from Put, Delete, Add or Update whether the write
// may have happened all the same.
func MaybeApplied(err error) bool {
	var e *Error
	return errors.As(err, &e) && e.MaybeApplied
}

// Problem is an error that the server answered (RFC 9457).
type Problem struct {
	// Type is the stable name, for example "/problems/quorum".
	Type   string `json:"type"`
	Title  string `json:"title"`
	Status int    `json:"status"`
	Detail string `json:"detail"`
	// Retryable: the same request, unchanged, may succeed later.
	Retryable bool `json:"retryable"`
	// Parameter or Header is what a 400 is about.
	Parameter string `json:"parameter,omitempty"`
	Header    string `json:"header,omitempty"`
	// MaybeApplied is what the server said of a write. In an error of this package
	// it is never nil: where the server said nothing and the status leaves the
	// outcome open (500, 502, 504), it is true.
	MaybeApplied *bool `json:"maybe_applied,omitempty"`
	// QuorumFailure is nil for other problems.
	*QuorumFailure
	// LostPartitions and AtRiskPartitions are those that a refused change of
	// the members would leave without a complete copy, or with fewer than a
	// quorum: the first thousand, where there are more.
	LostPartitions   []int `json:"lost_partitions,omitempty"`
	AtRiskPartitions []int `json:"at_risk_partitions,omitempty"`
	// ETag and Fence are those of the value that failed a condition, if there is one.
	ETag  string `json:"etag,omitempty"`
	Fence uint64 `json:"fence,omitempty,string"`
	// RetryAfter is how long the server asked to wait; 0 if it did not.
	RetryAfter time.Duration `json:"-"`
}

// QuorumFailure is what a failed quorum heard.
type QuorumFailure struct {
	// Required and Received count replicas.
	Required int `json:"required"`
	Received int `json:"received"`
	// Replicas are those that failed.
	Replicas []ReplicaError `json:"replicas"`
}

// ReplicaError is why one replica did not count.
type ReplicaError struct {
	Node  string `json:"node"`
	Error string `json:"error"`
}

// Error implements error.
func (p *Problem) Error() string {
	var b strings.Builder
	fmt.Fprintf(&b, "status %d", p.Status)
	title := p.Title
	if title == "" {
		title = http.StatusText(p.Status)
	}
	for _, s := range []string{title, p.Detail} {
		if s != "" {
			b.WriteString(": " + s)
		}
	}
	if p.QuorumFailure != nil {
		fmt.Fprintf(&b, " (%d of %d required replicas)", p.Received, p.Required)
	}
	return b.String()
}

// Is makes errors.Is(err, ErrConditionFailed) hold for that problem.
func (p *Problem) Is(target error) bool {
	return target == ErrConditionFailed && p.Type == "/problems/condition-failed"
}

// ProblemPrecondition is the type of the answer to a change of the members that
// the state of the cluster forbids. Nothing has changed.
const ProblemPrecondition = "/problems/precondition"

// problemAbsent is the type of a 404 that is about the key and not, as that of
// a server that is no Starling node, about the path.
const problemAbsent = "/problems/key-not-found"

// problem reads an error answer, of a Starling node or of whatever stands
// before it. now dates a Retry-After that is a date.
func (a *answer) problem(now time.Time) *Problem {
	p := &Problem{}
	said := strings.HasPrefix(a.header.Get("Content-Type"), "application/problem+json") && json.Unmarshal(a.body, p) == nil
	if !said {
		p = &Problem{}
	}
	p.Status, p.RetryAfter = a.status, retryAfter(a.header.Get("Retry-After"), now)
	p.complete(said)
	return p
}

// complete decides what the server left open; said: the problem is a node's own.
func (p *Problem) complete(said bool) {
	if p.MaybeApplied != nil {
		return
	}
	maybe := false
	switch p.Status {
	case http.StatusServiceUnavailable:
		// A node's own 503 says so where the outcome is open; any other
		// server's says nothing of the node behind it.
		maybe = !said
	case http.StatusInternalServerError, http.StatusBadGateway, http.StatusGatewayTimeout:
		maybe = true
	}
	p.MaybeApplied = &maybe
}

// retryAfter reads seconds or an HTTP date; 0 for neither and for the past.
func retryAfter(s string, now time.Time) time.Duration {
	if n, err := strconv.Atoi(s); err == nil && n > 0 {
		return time.Duration(min(n, 3600)) * time.Second
	}
	if t, err := http.ParseTime(s); err == nil && t.After(now) {
		return t.Sub(now)
	}
	return 0
}
