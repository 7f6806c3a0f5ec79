package resp

import (
	"errors"
	"fmt"
	"slices"

	"starling/coordinator"
	"starling/internal/rpc"
	"starling/store"
	"starling/store/datatype/crdt"
	"starling/store/object"
	"starling/store/replica"
)

// failure is an error reply. Clients act on its first word. Some take ERR in reply to a GET
// for a missing key, so a valid read never fails with that.
type failure struct {
	outcome outcome
	text    string
}

func (f *failure) Error() string { return f.text }

// outcomeOf is how a command, or its work on one key, has ended.
func outcomeOf(err error) outcome {
	if f, ok := errors.AsType[*failure](err); ok {
		return f.outcome
	}
	return done
}

func reject(format string, args ...any) *failure {
	return &failure{rejected, fmt.Sprintf(format, args...)}
}

func tryAgain(why string) *failure {
	return &failure{unavailable, "TRYAGAIN nothing was written: " + why}
}

func maybeApplied(why string) *failure {
	return &failure{uncertain, "UNCERTAIN the write may or may not have been applied: " + why}
}

// Clients match these by their text.
var (
	errSyntax     = reject("ERR syntax error")
	errNotInteger = reject("ERR value is not an integer or out of range")
	errOverflow   = reject("ERR increment or decrement would overflow")
	errWrongType  = reject("WRONGTYPE Operation against a key holding the wrong kind of value")
	errCursor     = reject("ERR invalid cursor")
)

func wrongArity(name string) *failure {
	return reject("ERR wrong number of arguments for '%s' command", name)
}

// notApplied are the errors after which a write is known to have had no effect.
var notApplied = []error{
	store.ErrDiskFull, store.ErrHintsFull, store.ErrCorrupt, store.ErrClosed, replica.ErrGone, replica.ErrStaleRing,
	rpc.ErrNotReady, rpc.ErrOverloaded, rpc.ErrUnreachable, coordinator.ErrTooFewOwners, coordinator.ErrContended, coordinator.ErrInDoubt,
}

// failureOf is the reply to a read or write that ended with err. It names causes by their
// sentinels, since the full text may have paths and addresses in it.
func failureOf(err error, write bool) *failure {
	why, open := "the replicas did not report an outcome", true
	if i := slices.IndexFunc(notApplied, func(e error) bool { return errors.Is(err, e) }); i >= 0 {
		why, open = notApplied[i].Error(), errors.Is(err, rpc.ErrUnknown)
	}
	switch q, isQuorum := errors.AsType[*coordinator.QuorumError](err); {
	case isQuorum:
		why, open = fmt.Sprintf("%d of %d required replicas answered (%s)", q.Received, q.Required, why), q.MaybeApplied
	case errors.Is(err, crdt.ErrWrongKind):
		return errWrongType
	case errors.Is(err, crdt.ErrNotInteger):
		return errNotInteger
	case errors.Is(err, crdt.ErrOverflow):
		return errOverflow
	case errors.Is(err, object.ErrTooLarge):
		return reject("ERR the key would exceed its size limit: spread the fields over several keys")
	}
	if write && open {
		return maybeApplied(why)
	}
	return tryAgain(why)
}
