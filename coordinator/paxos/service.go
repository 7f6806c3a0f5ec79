// Package paxos reads and changes the keys of linearizable buckets. Each key is a consensus
// register. Package register makes the decisions and has the proofs, and this package is its shell.
// It knows no kind of change, because each change brings its [register.Evaluator].
//
// A request passes through these files: call.go chooses an owner, queue.go collects the changes
// that wait there, propose.go proposes them, and poll.go runs one round. wait.go holds the changes
// that have met the intent of a transaction, and unfinished.go the keys whose proposals have
// failed. docs/design/linearizable.md describes the whole protocol.
//
// # Invariants
//
//  1. Each round runs among the key's replicas under a single placement hash. Fallbacks, hints and
//     read repair are not used.
//  2. A vote counts only once it is durable.
package paxos

import (
	"cmp"
	"context"
	"fmt"

	"github.com/prometheus/client_golang/prometheus"

	"starling/coordinator/route"
	"starling/internal/rpc"
	"starling/ring"
	"starling/store"
	"starling/store/datatype/register"
	"starling/store/object"
	"starling/store/replica"
)

// Options configures a [Service].
type Options struct {
	// Prepare sets the limits of a call, and completes its evaluator, before this node proposes it.
	// It may be called again for the same call. release, unless nil, is called when the call ends.
	Prepare func(context.Context, object.Ref, *register.Call) (release func(), _ error)
	// Unblock resolves the intent of holder on a key, unless that attempt is still running. It is
	// called repeatedly while changes wait for the intent.
	Unblock func(ctx context.Context, ref object.Ref, holder register.Attempt) error
	// NextEpoch raises the epoch of the cluster map above the given value.
	NextEpoch func(above uint64) error
	// HistoryLimit is [register.Proposal.HistoryLimit].
	HistoryLimit int
	// Combined counts the writes that share their proposal.
	Combined prometheus.Counter
}

// A Service proposes changes of registers, and votes on the proposals of other nodes.
type Service struct {
	*route.Router
	opts      Options
	proposals *proposalTable
	rounds    roundMetrics
	waits     prometheus.Counter
}

// New returns a service whose background work runs in the tasks of r.
func New(r *route.Router, o Options) *Service {
	reg := r.Options.Metrics
	s := &Service{Router: r, opts: o, proposals: newProposalTable()}
	s.rounds, s.waits = newRoundMetrics(reg), newWaitCounter(reg)
	return s
}

// A Request is one read or change of a register.
type Request struct {
	// Ref names the key. Decide sets its partition.
	Ref    object.Ref
	Change register.Change
	// Via, if it is an owner of the key, is the only node that may propose.
	Via ring.NodeID
	// IsFirstAttempt is true if the call has no known attempt with an unknown outcome. Window,
	// unless zero, ends when the sender may start such an attempt.
	IsFirstAttempt bool
	Window         route.Window
	// LacksResult, unless nil, reports whether the decision for a write that was applied lacks a
	// result that the caller needs. Decide then waits briefly for the attempts that it has left.
	LacksResult func(Decision) bool
}

// Decide executes a request. ctx must have a deadline. The error is a [*route.QuorumError], an
// error of package route or register, or the error of the change's evaluator.
func (s *Service) Decide(ctx context.Context, req Request) (Decision, error) {
	k := &registerCall{
		Change:         req.Change,
		s:              s,
		ref:            req.Ref,
		via:            req.Via,
		isFirstAttempt: req.IsFirstAttempt,
		window:         req.Window,
		lacksResult:    req.LacksResult,
		isPinned:       req.Change.Step != nil, // An intent's end must reach the changes that wait for it.
	}
	defer k.close()

	d, err := k.route(ctx)
	return d, cmp.Or(err, d.Err)
}

func opOf(change *register.Change) string {
	if change.Reads() {
		return "get"
	}
	return "put"
}

func (s *Service) handleVote(_ context.Context, req VoteRequest) (register.Reply, rpc.Hold, error) {
	reply, w, err := s.CastVote(req)
	if err != nil {
		return register.Reply{}, nil, err
	}
	hold, err := route.HoldUntilDurable(w)
	return reply, hold, err
}

// CastVote applies req to the local replica and returns this node's vote. The vote must not be
// counted until w is durable. The node votes only if its bucket registry lists the bucket as
// linearizable, because otherwise it would not notify the other replicas if it lost data.
func (s *Service) CastVote(req VoteRequest) (reply register.Reply, w object.WriteResult, err error) {
	if !s.Replica.Properties(req.Ref.Bucket).Mode.Type().NeedsConsensus() && !s.Replica.IsDropped(req.Ref.Bucket) {
		return reply, w, fmt.Errorf("%w: bucket %q is not linearizable on this node",
			replica.ErrStaleRing, req.Ref.Bucket)
	}
	if s.Replica.LostKeys().Has(req.Ref) {
		return reply, w, fmt.Errorf("%w: this replica may have lost its votes on the key", store.ErrCorrupt)
	}

	verified := s.Options.IsVerified(req.Ref.Partition) // This must be checked before the replica is read.
	w, err = s.Replica.MergeVote(req.Ref, req.PlacementHash, req.Merge, req.IsCleanup)
	reply = req.Reply(w)
	reply.Provisional = !verified
	return reply, w, err
}
