package route

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"strings"

	"starling/coordinator/peers"
	"starling/internal/rpc"
	"starling/internal/trace"
	"starling/ring"
	"starling/store"
	"starling/store/datatype"
	"starling/store/datatype/redisvalue"
	"starling/store/index"
	"starling/store/object"
	"starling/store/replica"
)

// Errors that a coordinator returns in addition to the errors of package rpc. Package httpapi maps
// each to an HTTP status.
var (
	// ErrNotVisible is returned if no reachable replica has the writes that the session context
	// covers.
	ErrNotVisible = errors.New("coordinator: the session context is not yet visible")
	// ErrTooFewOwners is returned if the request needs more responses than the partition has
	// owners. Nothing was written. Add nodes or use a lower consistency level.
	ErrTooFewOwners = errors.New("coordinator: the partition has too few owners")
	// ErrContended is returned if competing requests for a register won every round until the
	// deadline.
	ErrContended = errors.New("coordinator: too much contention on the key")
	// ErrInDoubt is returned if the latest write to a key may have been lost together with its
	// owners.
	ErrInDoubt = errors.New("coordinator: the key may have lost its latest write")
	// ErrDiskHangs rejects a request that another node can serve sooner. Nothing was written.
	ErrDiskHangs = errors.New("coordinator: the node's disk does not respond")
	// ErrDown is the error recorded for a replica that was skipped because it is not usable.
	ErrDown = fmt.Errorf("%w: node is marked as down", rpc.ErrUnreachable)
	// ErrAbandoned ends an attempt at an owner that has become silent.
	ErrAbandoned = fmt.Errorf("%w: the owner did not respond in time", rpc.ErrUnknown)
	// ErrNoMemory rejects an operation whose row would exceed the memory limit.
	ErrNoMemory = fmt.Errorf("%w: other requests have exhausted the coordinator's memory budget", rpc.ErrOverloaded)
	// ErrUpdatePanicked is the error of [Router.LogPanic].
	ErrUpdatePanicked = errors.New("coordinator: internal error while computing the write; see the node's log")
)

// QuorumError is returned if too few replicas responded successfully to a request.
type QuorumError struct {
	// Op is "get", "put" or "list", or "write-back" if a get failed to satisfy
	// GetRequest.WriteBack.
	Op string
	// Required and Received count successful responses.
	Required, Received int
	// MaybeApplied is true if some replica may have stored the write despite the error.
	MaybeApplied bool
	// Timeout is true if the deadline passed, and false if failures made the quorum impossible.
	Timeout bool
	// FoundNoValue is true if a partial read has failed only because it has found no value.
	FoundNoValue bool
	// Causes holds the errors received from individual replicas.
	Causes []ReplicaError
}

// WithVotes sets e.Required and e.Received, and returns e.
func (e *QuorumError) WithVotes(votes ring.Progress) *QuorumError {
	e.Required, e.Received = votes.Required, votes.Received
	return e
}

// ReplicaError is the error of one replica.
type ReplicaError struct {
	Node ring.NodeID
	Err  error
}

// Error implements error.
func (e ReplicaError) Error() string { return fmt.Sprintf("%s: %v", e.Node, e.Err) }

// Unwrap returns the replica's error.
func (e ReplicaError) Unwrap() error { return e.Err }

// Error implements error.
func (e *QuorumError) Error() string {
	var b strings.Builder
	fmt.Fprintf(&b, "coordinator: %s: %d of %d required replicas responded", e.Op, e.Received, e.Required)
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

// Unwrap returns the errors of all replicas.
func (e *QuorumError) Unwrap() []error {
	errs := make([]error, len(e.Causes))
	for i, c := range e.Causes {
		errs[i] = c
	}
	return errs
}

// MayHaveApplied returns e.MaybeApplied, which overrides any classification of the causes.
func (e *QuorumError) MayHaveApplied() bool { return e.MaybeApplied }

// WithMaybeApplied marks err, the error of the last attempt, as possibly applied if maybeApplied is
// true. This preserves the fact that an earlier attempt may have reached a replica.
func WithMaybeApplied(err error, maybeApplied bool, self ring.NodeID) error {
	if !maybeApplied || errors.Is(err, replica.ErrGone) { // Dropping the bucket also removed any partial write.
		return err
	}
	if q, ok := errors.AsType[*QuorumError](err); ok {
		q.MaybeApplied = true
		return err
	}
	return &QuorumError{Op: "put", MaybeApplied: true, Causes: []ReplicaError{{Node: self, Err: err}}}
}

// MayHaveApplied reports whether a write that has failed with err may still take effect.
func MayHaveApplied(err error) bool {
	if q, ok := errors.AsType[*QuorumError](err); ok {
		return q.MaybeApplied
	}
	return isAmbiguous(err) || errors.Is(err, replica.ErrGone)
}

func isAmbiguous(err error) bool {
	return errors.Is(err, rpc.ErrUnknown) || errors.Is(err, context.DeadlineExceeded) ||
		errors.Is(err, context.Canceled)
}

// WithoutEffect converts err, which is the error of a step that cannot apply a client's write, so
// that it does not claim that the write may have been applied.
func WithoutEffect(err error, self ring.NodeID) error {
	if q, ok := errors.AsType[*QuorumError](err); ok {
		certain := *q
		certain.MaybeApplied = false
		return &certain
	}
	if isAmbiguous(err) {
		isTimeout := errors.Is(err, context.DeadlineExceeded)
		return &QuorumError{Op: "put", Timeout: isTimeout, Causes: []ReplicaError{{Node: self, Err: err}}}
	}
	return err
}

// ShouldTryNextOwner reports whether err is specific to one owner, as opposed to an error that
// every owner would return.
func ShouldTryNextOwner(err error) bool {
	if _, ok := errors.AsType[*QuorumError](err); ok {
		return false
	}
	return !slices.ContainsFunc(ownerIndependentErrors, func(e error) bool { return errors.Is(err, e) })
}

// IsKeyLost reports whether a request has failed because its key awaits accept-loss: an owner has
// returned [store.ErrSealed], and no replica has succeeded.
//
// The errors of the other owners do not matter. An owner seals a key only after they have failed to
// supply it, and they may since have gone down, or may not have finished their own repair. An
// owner that was down during accept-loss may still have a seal, so the error must not rule out that
// an owner that has not responded has the key.
func IsKeyLost(err error) bool {
	q, isQuorumErr := errors.AsType[*QuorumError](err)
	return (!isQuorumErr || q.Received == 0) && errors.Is(err, store.ErrSealed)
}

// IsLocalFault reports whether err is specific to one replica, such as a full or damaged disk, so
// that another owner may still accept the write.
func IsLocalFault(err error) bool {
	if _, isQuorumErr := errors.AsType[*QuorumError](err); err == nil || isQuorumErr {
		return false
	}

	notLocal := append(ownerIndependentErrors,
		replica.ErrStaleRing, rpc.ErrNotReady, rpc.ErrOverloaded, rpc.ErrUnreachable, rpc.ErrUnknown,
		context.DeadlineExceeded, context.Canceled)
	for _, e := range notLocal {
		if errors.Is(err, e) {
			return false
		}
	}

	return true
}

// ownerIndependentErrors are the errors that every owner would return for the same request.
var ownerIndependentErrors = []error{
	rpc.ErrInvalid, replica.ErrGone, object.ErrTooManySiblings, object.ErrTooLarge,
	datatype.ErrModeMismatch, datatype.ErrFuture, datatype.ErrRange,
	datatype.ErrBusy, datatype.ErrMapFull, index.ErrTooManyEntries, ErrNotVisible,
	datatype.ErrKeyReused, datatype.ErrMapChanged, datatype.ErrMapGone, datatype.ErrFolded,
	redisvalue.ErrWrongKind, redisvalue.ErrNotInteger, redisvalue.ErrOverflow,
	ErrContended, ErrInDoubt, object.ErrLateAttempt, store.ErrOverQuota,
}

// LogPanic logs the recovered value v of a panic in a write to ref, and returns the write's error.
func (r *Router) LogPanic(ref object.Ref, v any) error {
	r.Options.Logger.Error("coordinator: panic while computing a write",
		"bucket", ref.Bucket, "panic", fmt.Sprint(v), "stack", string(debug.Stack()))
	return ErrUpdatePanicked
}

// EndSpan ends s with a one-word status for err. The error text is never recorded, because it may
// contain a key.
func EndSpan(s *trace.Span, err error) {
	if s == nil {
		return
	}

	var q *QuorumError
	switch result := peers.ResultOf(err); {
	case errors.As(err, &q): // Check this first, because it wraps the errors of other nodes.
		s.End("no_quorum", true)
	case errors.Is(err, ErrDown):
		s.End("down", true)
	case errors.Is(err, store.ErrDiskFull):
		s.End("disk_full", true)
	case errors.Is(err, store.ErrHintsFull):
		s.End("hints_full", true)
	case errors.Is(err, store.ErrOverQuota):
		s.End("over_quota", true)
	case errors.Is(err, store.ErrCorrupt):
		s.End("damaged", true)
	default: // Cancellation is not a failure: the response was no longer needed.
		s.End(result.String(), result != peers.ResultOK && result != peers.ResultCanceled)
	}
}
