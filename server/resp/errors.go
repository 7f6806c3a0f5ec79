package resp

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"starling/coordinator"
	"starling/coordinator/route"
	"starling/gossip/state"
	"starling/internal/rpc"
	"starling/store"
	"starling/store/datatype/redisvalue"
	"starling/store/datatype/register"
	"starling/store/object"
	"starling/store/replica"
)

// errorReply is a Redis error reply. Clients act on its first word. Some clients treat ERR in reply
// to GET as a missing key, so a valid read must never fail with ERR.
type errorReply struct {
	outcome outcome
	text    string
	// isOverload is true if a node lacked the resources for the command, and nothing was written.
	isOverload bool
	// abortsProgram is true if a script or transaction must stop and write nothing to the key.
	abortsProgram bool
	refusal       refusal
}

// refusing marks a new reply as a [refusal], and returns it.
func (r *errorReply) refusing(command, remedy string) *errorReply {
	r.refusal = refusal{command, remedy}
	return r
}

// remediedBy is like refusing for code that serves several commands. [refusalOf] adds the name.
func (r *errorReply) remediedBy(remedy string) *errorReply { return r.refusing("", remedy) }

// aborting sets abortsProgram in a new reply, and returns it.
func (r *errorReply) aborting() *errorReply {
	r.abortsProgram = true
	return r
}

func (r *errorReply) Error() string { return r.text }

// preventsQueuing reports whether Redis has the same error, and returns it instead of QUEUED.
func (r *errorReply) preventsQueuing() bool {
	word, _, _ := strings.Cut(r.text, " ")
	return word == "ERR" || word == "NOAUTH" || word == "NOPERM"
}

// outcomeOf returns the outcome of a command, or of its work on one key, that returned err.
func outcomeOf(err error) outcome {
	if f, ok := errors.AsType[*errorReply](err); ok {
		return f.outcome
	}
	return succeeded
}

func reject(format string, args ...any) *errorReply {
	return &errorReply{outcome: rejected, text: fmt.Sprintf(format, args...)}
}

// refuse returns the reply to a command that Redis would have run. It must not begin with ERR,
// which phpredis converts to false. A lock library would read that as "the key exists".
func refuse(format string, args ...any) *errorReply { return reject("REFUSED "+format, args...) }

// unavailableError returns the reply to a command that had no effect, and may succeed later. It
// must not begin with a word after which clients retry, such as Redis's TRYAGAIN. If that is the
// first reply to a pipeline, go-redis 9.24 sends all its commands again, even those that have
// succeeded.
func unavailableError(reason string) *errorReply {
	return &errorReply{outcome: unavailable, text: "UNAVAILABLE nothing was written: " + reason}
}

func maybeApplied(reason string) *errorReply {
	return &errorReply{outcome: uncertain, text: "UNCERTAIN the write may or may not have been applied: " + reason}
}

var errReplyLost = &errorReply{
	outcome: uncertain,
	text:    "APPLIED the write was applied, but its reply was lost with the node that executed it",
}

// Clients match these replies by their exact text, so it must not change.
var (
	errSyntax     = reject("ERR syntax error")
	errNotInteger = reject("ERR value is not an integer or out of range")
	errOverflow   = reject("ERR increment or decrement would overflow")
	errWrongType  = reject("WRONGTYPE Operation against a key holding the wrong kind of value")
	errCursor     = reject("ERR invalid cursor")
)

// errOverQuota begins with the word that Redis uses at its maxmemory, which clients recognize and
// do not retry.
var errOverQuota = reject("OOM command not allowed when the bucket has reached its quota: " +
	"delete keys, or ask an admin to raise max_bytes")

var errTooMuchBookkeeping = reject("OOM command not allowed when the bucket holds too many tombstones and " +
	"records of retries: wait for the purge, or ask an admin to raise max_bytes")

const largeValueRemedy = "Store smaller values, or raise max_value_bytes of the nodes and of the bucket."

func wrongArity(name string) *errorReply {
	return reject("ERR wrong number of arguments for '%s' command", name)
}

// notApplied are the errors after which a write is known to have had no effect.
var notApplied = []error{
	store.ErrDiskFull, store.ErrHintsFull, store.ErrCorrupt, store.ErrClosed, replica.ErrGone, replica.ErrStaleRing,
	store.ErrStalled, rpc.ErrNotReady, rpc.ErrOverloaded, rpc.ErrUnreachable,
	route.ErrTooFewOwners, route.ErrContended, route.ErrInDoubt, register.ErrCallEnded, state.ErrFeatureOff,
}

// errorReplyFor returns the reply for a read or write that failed with err. It uses the text of the
// sentinel error, because the full message may contain paths and addresses.
func errorReplyFor(err error, write bool) *errorReply {
	reason, ambiguous := "the replicas did not report an outcome", true
	if i := slices.IndexFunc(notApplied, func(e error) bool { return errors.Is(err, e) }); i >= 0 {
		reason = notApplied[i].Error()
		ambiguous = errors.Is(err, rpc.ErrUnknown)
	}

	switch q, isQuorum := errors.AsType[*route.QuorumError](err); {
	case isQuorum:
		reason = fmt.Sprintf("%d of %d required replicas responded (%s)", q.Received, q.Required, reason)
		ambiguous = q.MaybeApplied
	case errors.Is(err, register.ErrResultLost), errors.Is(err, coordinator.ErrUnresolved):
		return errReplyLost
	case errors.Is(err, redisvalue.ErrWrongKind):
		return errWrongType
	case errors.Is(err, redisvalue.ErrNotInteger):
		return errNotInteger
	case errors.Is(err, redisvalue.ErrOverflow):
		return errOverflow
	case errors.Is(err, store.ErrTooMuchBookkeeping):
		return errTooMuchBookkeeping
	case errors.Is(err, store.ErrOverQuota):
		return errOverQuota
	case errors.Is(err, object.ErrTooLarge):
		return refuse("the key would exceed its size limit: spread the fields over several keys, " +
			"or DEL the key if expired data has filled it").aborting().remediedBy(largeValueRemedy)
	}

	if write && ambiguous {
		return maybeApplied(reason)
	}

	if errors.Is(err, route.ErrInDoubt) || route.IsKeyLost(err) {
		reason = "the key may have lost its latest write, and is blocked until an admin runs " +
			"starling cluster accept-loss"
	} else if errors.Is(err, store.ErrCorrupt) {
		reason += "; if the error persists, run starling doctor to see whether a key was lost"
	}

	reply := unavailableError(reason)
	reply.isOverload = errors.Is(err, rpc.ErrOverloaded)
	return reply
}

// isOverload reports whether a command that has returned err had no effect, and may succeed if
// fewer commands run at the same time.
func isOverload(err error) bool {
	reply, ok := errors.AsType[*errorReply](err)
	return ok && (reply.isOverload || reply == errNoBytes)
}
