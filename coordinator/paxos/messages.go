package paxos

import (
	"math"
	"time"

	"starling/coordinator/route"
	"starling/internal/rpc"
	"starling/internal/trace"
	"starling/ring"
	"starling/store/codec"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/object"
)

// The RPC methods of this package.
var (
	ProposeMethod = rpc.NewMethod(70, "propose", rpc.Interactive,
		rpc.Message(codeProposeRequest), rpc.Message(codeDecision))
	VoteMethod = rpc.NewMethod(71, "vote", rpc.Interactive,
		rpc.Message(codeVoteRequest), rpc.Message(codeVoteReply))
)

// Handlers returns the RPC handlers that serve other nodes.
func (s *Service) Handlers() []rpc.Handler {
	return []rpc.Handler{ProposeMethod.Handle(s.HandlePropose), VoteMethod.HandleHeld(s.handleVote)}
}

// Decision is the outcome of a change to a register, with the nodes that agreed on it.
type Decision struct {
	register.Outcome
	// Err is the error of a change whose proposal was chosen. Unlike an error of the request, it
	// also covers the earlier attempts, except for [store.ErrOverQuota].
	Err      error
	Proposer ring.NodeID
	// Voters are the quorum of the last round.
	Voters []ring.NodeID
}

// ProposeRequest asks an owner to propose a change.
type ProposeRequest struct {
	Ref           object.Ref
	PlacementHash uint64
	// Kind takes the place of the change's evaluator.
	Change register.Change
	Kind   datatype.ChangeKind
	// WindowEndMS is 0 unless this is a first attempt. It and AfterWindow then encode an
	// [route.Window], in the same way as in a forwarded put.
	WindowEndMS int64
	AfterWindow time.Duration
	// IsPinned forbids the receiver to redirect the change before it has tried to propose it.
	IsPinned bool
	// MayDecline is true if the sender can try another owner when the receiver's disk hangs.
	MayDecline bool
	Trace      trace.Parent
}

// VoteRequest asks one replica for its vote.
type VoteRequest struct {
	Ref           object.Ref
	PlacementHash uint64
	register.Request
	// IsCleanup is true if the round only finishes transactions in a suspended bucket.
	IsCleanup bool
}

func codeProposeRequest(c *codec.Codec, q *ProposeRequest) {
	route.CodePlacedRef(c, &q.Ref, &q.PlacementHash)
	codec.Optional(c, 5, &q.Change.If.Match, codeMatch)
	codec.Optional(c, 6, &q.Change.If.NoneMatch, codeMatch)
	codec.Pointer(c, 7, &q.Kind.Edit, route.CodeEdit)
	route.CodeSibling(c, &q.Change.Value)
	codec.Number(c, 16, &q.Change.Value.Attempt, uint64(object.AttemptRetry))
	codec.Number(c, 17, &q.AfterWindow, math.MaxInt64) // nanoseconds
	codec.Optional(c, 18, &q.Trace, trace.CodeParent)
	c.Bytes(19, &q.Kind.Code, math.MaxInt)
	c.Flag(20, &q.Change.Value.IsExpiryDefault)
	c.Signed(21, &q.WindowEndMS)
	c.Flag(22, &q.MayDecline)
	codec.Packed(c, 23, &q.Change.Inherited, register.MaxVersions)
	c.Signed(24, &q.Change.StampMS)
	c.Flag(25, &q.Change.IsEstimated)
	c.Flag(26, &q.IsPinned)
	c.Flag(27, &q.Change.IgnoresQuota)
	codec.Pointer(c, 28, &q.Change.Step, codeStep)
}

func codeStep(c *codec.Codec, s *register.Step) {
	codec.Number(c, 1, &s.Action, uint64(register.Forget))
	codec.Optional(c, 2, &s.Attempt, register.CodeAttempt)
	c.Flag(3, &s.IsCheck)
	c.Flag(4, &s.WantsValue)
	c.Flag(5, &s.HoldsNothing)
	codec.Number(c, 6, &s.Version, math.MaxUint64)
	c.Bytes(7, &s.Suffix, math.MaxInt)
	codec.List(c, 8, &s.Intents, register.MaxTransactionKeys, register.CodeIntentRef)
	c.Flag(9, &s.HasCopies)
	codec.Packed(c, 10, &s.Finished, math.MaxUint16)
	c.Flag(11, &s.OmitsBytes)
}

func codeProgress(c *codec.Codec, p *register.Progress) {
	codec.Number(c, 1, &p.Status, uint64(register.Premature))
	codec.Number(c, 2, &p.Intent, math.MaxUint64)
	codec.List(c, 3, &p.Intents, register.MaxTransactionKeys, register.CodeIntentRef)
	codec.Number(c, 4, &p.Epoch, math.MaxUint64)
	c.Signed(5, &p.BarrierMS)
	c.Flag(6, &p.HadCopies)
}

func codeMatch(c *codec.Codec, m *register.Match) {
	c.Flag(1, &m.Any)
	codec.Packed(c, 2, &m.Versions, register.MaxVersions)
}

func codeDecision(c *codec.Codec, d *Decision) {
	c.Flag(1, &d.Rejected)
	codec.Number(c, 2, &d.Version, math.MaxUint64)
	codec.Number(c, 3, &d.Fence, math.MaxUint64)
	codec.Number(c, 4, &d.ModifiedMS, math.MaxUint64)
	c.Object(5, &d.Value)
	c.ID(6, &d.Proposer)
	codec.List(c, 7, &d.Voters, codec.MaxReplicas, func(c *codec.Codec, id *ring.NodeID) { c.ID(1, id) })
	c.Signed(8, &d.Edited.N)
	c.Flag(9, &d.Edited.Existed)
	c.Bytes(10, &d.Edited.Old, math.MaxInt)
	codec.Number(c, 11, &d.LastWrite, math.MaxUint64)
	c.Bytes(12, &d.Reply, math.MaxInt)
	c.Flag(13, &d.HasExpired)
	rpc.CodeError(c, 14, &d.Err)
	codec.Pointer(c, 15, &d.Progress, codeProgress)
}

func codeVoteRequest(c *codec.Codec, q *VoteRequest) {
	route.CodePlacedRef(c, &q.Ref, &q.PlacementHash)
	c.Object(5, &q.Merge)
	c.Flag(6, &q.Fetch)
	codec.Number(c, 7, &q.Have, math.MaxUint64)
	c.Flag(8, &q.IsCleanup)
}

func codeVoteReply(c *codec.Codec, a *register.Reply) {
	codec.Number(c, 1, &a.Promised, math.MaxUint64)
	codec.Number(c, 2, &a.Accepted, math.MaxUint64)
	c.Flag(3, &a.Changed)
	c.Object(4, &a.Object)
	c.Flag(5, &a.Provisional)
}
