package coordinator

import (
	"context"
	"math"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"

	"starling/coordinator/route"
	"starling/coordinator/settle"
	"starling/internal/rpc"
	"starling/internal/trace"
	"starling/ring"
	"starling/store/codec"
	"starling/store/datatype"
	"starling/store/datatype/redisvalue"
	"starling/store/object"
	"starling/store/version"
)

// The RPC methods that nodes use for puts and gets.
var (
	readMethod = rpc.NewMethod(3, "read", rpc.Interactive,
		rpc.Message(codeReadRequest), rpc.Message(codeReadReply))
	replicateMethod = rpc.NewMethod(4, "replicate", rpc.Interactive,
		rpc.Message(codeReplicateRequest), rpc.Message(codeReplicateReply))
	forwardMethod = rpc.NewMethod(5, "forward", rpc.Interactive,
		rpc.Message(codeForwardRequest), rpc.Message(codePutResult))
	inspectMethod = rpc.NewMethod(8, "inspect", rpc.Interactive,
		rpc.Message((*codec.Codec).Ref), rpc.Message(codeInspectReply))
	statusMethod = rpc.NewMethod(9, "status", rpc.Interactive, rpc.None, rpc.Message(codeNodeStatus))

	// The response to a batch has results for a non-empty prefix of its entries, in order. The
	// remaining entries were not started, and may be sent again.
	readBatchMethod = rpc.NewMethod(20, "read_batch", rpc.Interactive,
		rpc.Message(codeReadBatch), rpc.Message(codeEntryResults(codeReadReply))).WithReplyCheck(checkResultCount)
	replicateBatchMethod = rpc.NewMethod(21, "replicate_batch", rpc.Interactive,
		rpc.Message(codeReplicateBatch), rpc.Message(codeEntryResults(codeReplicateReply))).
		WithReplyCheck(checkResultCount)
	forwardBatchMethod = rpc.NewMethod(22, "forward_batch", rpc.Interactive,
		rpc.Message(codeForwardBatch), rpc.Message(codeEntryResults(codePutResult))).WithReplyCheck(checkResultCount)
)

// Handlers returns the RPC handlers that serve other nodes' coordinators.
func (c *Coordinator) Handlers() []rpc.Handler {
	return append(slices.Concat(c.registers.Handlers(), c.Transactions.Handlers(), c.Settler.Handlers()),
		readMethod.Handle(c.HandleRead), replicateMethod.HandleHeld(c.handleReplicateAsync),
		forwardMethod.Handle(c.HandleForward),
		readBatchMethod.Handle(c.HandleReadBatch), replicateBatchMethod.Handle(c.HandleReplicateBatch),
		forwardBatchMethod.Handle(c.HandleForwardBatch),
	)
}

// DiagnosticHandlers returns the RPC handlers for the inspect and status methods.
func (c *Coordinator) DiagnosticHandlers() []rpc.Handler {
	status := func(ctx context.Context, _ struct{}) (NodeStatus, error) { return c.HandleStatus(ctx) }
	return []rpc.Handler{inspectMethod.Handle(c.HandleInspect), statusMethod.Handle(status)}
}

// maxBatch limits the entries of a received message. It is several times maxMessageEntries.
const maxBatch = 1024

func codeReadRequest(c *codec.Codec, q *ReadRequest) {
	route.CodePlacedRef(c, &q.Ref, &q.PlacementHash)
	c.Fixed(5, &q.KnownHash)
	c.Flag(6, &q.Hints)
	c.Flag(7, &q.Durable)
	codec.Packed(c, 8, &q.Tags, settle.MaxBatch)
	c.Flag(9, &q.WantHash)
}

func codeReadReply(c *codec.Codec, a *ReadReply) {
	c.Object(1, &a.Object)
	c.Flag(2, &a.Unchanged)
	c.Flag(3, &a.Unsynced)
	codec.List(c, 4, &a.Records, settle.MaxBatch, settle.CodeTaggedRecord)
	c.Fixed(5, &a.Hash)
}

func codeReplicateRequest(c *codec.Codec, q *ReplicateRequest) {
	route.CodePlacedRef(c, &q.Ref, &q.PlacementHash)
	c.Object(5, &q.Object)
	c.ID(6, &q.HintFor)
	c.Flag(7, &q.WantConcurrent)
	c.Object(8, &q.Base)
	c.Flag(9, &q.WantMissed)
}

func codeReplicateReply(c *codec.Codec, a *ReplicateReply) { c.Object(1, &a.Concurrent) }

// codeForwardRequest encodes or decodes a ForwardRequest, with the sibling's fields inline.
func codeForwardRequest(c *codec.Codec, q *ForwardRequest) {
	s := &q.Sibling
	c.Text(2, &q.Bucket, codec.MaxName)
	c.Text(3, &q.Key, codec.MaxName)
	c.Fixed(4, &q.PlacementHash)
	codec.Optional(c, 5, &q.Consistency, codeConsistency)
	c.Vector(6, &q.Context)
	c.Flag(7, &q.SupersedeRead)
	route.CodeSibling(c, s)
	c.Flag(16, &q.Add)
	c.Signed(17, &q.Delta)
	c.Flag(18, &q.SupersedeStored)
	codec.Number(c, 19, &s.Attempt, uint64(object.AttemptRetry))
	codec.Number(c, 20, &q.Age, math.MaxInt64) // nanoseconds
	codec.Optional(c, 21, &q.Trace, trace.CodeParent)
	codec.Pointer(c, 22, &q.Edit, route.CodeEdit)
	c.Flag(23, &q.HasWindow)
	c.Flag(24, &q.Patch)
	c.Flag(25, &q.Typed)
	c.Flag(26, &s.IsExpiryDefault)
	c.Flag(27, &q.ResumesBlind)
	codec.Number(c, 28, &q.AfterWindow, math.MaxInt64) // nanoseconds
	c.Flag(29, &q.MayDecline)
	c.Flag(30, &q.IsHedge)
	c.Flag(31, &q.Minimal)
	c.Flag(32, &q.IsOverwrite)
	codec.Pointer(c, 33, &q.Basis, codeBasis)
}

func codeBasis(c *codec.Codec, b *object.Basis) {
	codec.Number(c, 1, &b.Rank, math.MaxUint64)
	codec.Number(c, 2, &b.Floor, math.MaxUint64)

	codec.List(c, 3, &b.Puts, object.MaxBasisPuts, func(c *codec.Codec, r *object.Replaced) {
		c.ID(1, (*ring.NodeID)(&r.Op))
		codec.Number(c, 2, &r.ModifiedMS, math.MaxUint64)
		c.Flag(3, &r.Retried)
		codec.Number(c, 4, &r.Rank, math.MaxUint64)
	})
}

func newForwardRequest(w Write, placementHash uint64) ForwardRequest {
	q := ForwardRequest{
		Bucket:          w.Bucket,
		Key:             w.Key,
		Consistency:     w.Consistency,
		Context:         w.Context,
		Basis:           w.Basis,
		Age:             w.Age,
		IsHedge:         w.IsHedge,
		Sibling:         w.Sibling(),
		PlacementHash:   placementHash,
		SupersedeRead:   w.Scope == datatype.SupersedeRead,
		SupersedeStored: w.Scope == datatype.SupersedeStored,
		ResumesBlind:    w.resumesBlind,
		MayDecline:      w.mayDecline,
		IsOverwrite:     w.isOverwrite,
	}

	switch op := w.Op.(type) {
	case *datatype.Add:
		q.Add, q.Delta = true, op.Delta
	case *datatype.Edit:
		q.Edit = (*redisvalue.Edit)(op)
	case *datatype.Patch:
		q.Patch, q.Typed, q.Minimal = true, op.Typed, op.Minimal
	}

	return q
}

// write is the inverse of [newForwardRequest].
func (q *ForwardRequest) write() Write {
	w := Write{Bucket: q.Bucket, Key: q.Key, Consistency: q.Consistency, resumesBlind: q.ResumesBlind}
	w.Attempt = datatype.Attempt{ID: q.Sibling.Op, Kind: q.Sibling.Attempt, Age: q.Age, IsHedge: q.IsHedge}
	w.Context, w.Basis = q.Context, q.Basis
	w.mayDecline, w.isOverwrite = q.MayDecline, q.IsOverwrite

	switch {
	case q.SupersedeStored:
		w.Scope = datatype.SupersedeStored
	case q.SupersedeRead:
		w.Scope = datatype.SupersedeRead
	}

	switch {
	case q.Edit != nil:
		w.Op = (*datatype.Edit)(q.Edit)
	case q.Patch:
		w.Op = &datatype.Patch{
			Body:            q.Sibling.Value,
			ExpiresMS:       q.Sibling.ExpiresMS,
			IsExpiryDefault: q.Sibling.IsExpiryDefault,
			Typed:           q.Typed,
			Minimal:         q.Minimal,
		}
	case q.Add:
		w.Op = &datatype.Add{Delta: q.Delta, ExpiresMS: q.Sibling.ExpiresMS, IsExpiryDefault: q.Sibling.IsExpiryDefault}
	default:
		w.Op = datatype.Store(q.Sibling)
	}

	return w
}

func codeConsistency(c *codec.Codec, x *Consistency) {
	codec.Number(c, 1, &x.Level, uint64(LevelAny))
	codec.Number(c, 2, &x.R, codec.MaxReplicas)
	codec.Number(c, 3, &x.W, codec.MaxReplicas)
	codec.Number(c, 4, &x.PR, codec.MaxReplicas)
	codec.Number(c, 5, &x.PW, codec.MaxReplicas)
	c.Flag(6, &x.Strict)
}

// codePutResult encodes or decodes the reply to a forwarded write.
func codePutResult(c *codec.Codec, a *PutResult) {
	c.Vector(1, &a.Context)
	c.Dot(2, &a.Dot)
	codec.Number(c, 3, &a.ModifiedMS, math.MaxUint64)
	codec.Number(c, 4, &a.Acked, codec.MaxReplicas)
	codec.Number(c, 5, &a.Hinted, codec.MaxReplicas)
	codec.Number(c, 6, &a.Required, codec.MaxReplicas)
	c.ID(7, &a.Coordinator)

	codec.List(c, 8, &a.Replicas, codec.MaxReplicas, func(c *codec.Codec, r *Receipt) {
		c.ID(1, &r.Node)
		codec.Number(c, 2, &r.Outcome, uint64(OutcomeHinted))
		c.ID(3, &r.Holder)
	})

	c.Signed(9, &a.Count)
	c.Signed(10, &a.Edited.N)
	c.Flag(11, &a.Edited.Existed)
	c.Bytes(12, &a.Edited.Old, math.MaxInt)
	c.Bytes(13, &a.Document, math.MaxInt)
	codec.Pointer(c, 14, &a.Basis, codeBasis)
}

// The entries of a batch are encoded like single requests, but each must have a key. Otherwise a
// small message of empty entries could cause a large allocation.

func codeReadBatch(c *codec.Codec, reqs *[]ReadRequest) {
	codec.List(c, 1, reqs, maxBatch, func(c *codec.Codec, q *ReadRequest) {
		codeReadRequest(c, q)
		requireKey(c, q.Ref.Key)
	})
}

func codeReplicateBatch(c *codec.Codec, reqs *[]ReplicateRequest) {
	codec.Reserve(c, *reqs, func(q *ReplicateRequest) int {
		return len(q.Ref.Bucket) + len(q.Ref.Key) + q.Object.Size() + q.Base.Size()
	})
	codec.List(c, 1, reqs, maxBatch, func(c *codec.Codec, q *ReplicateRequest) {
		codeReplicateRequest(c, q)
		requireKey(c, q.Ref.Key)
	})
}

func codeForwardBatch(c *codec.Codec, reqs *[]ForwardRequest) {
	codec.List(c, 1, reqs, maxBatch, func(c *codec.Codec, q *ForwardRequest) {
		codeForwardRequest(c, q)
		requireKey(c, q.Key)
	})
}

func requireKey(c *codec.Codec, key string) {
	if key == "" {
		c.FailMessage("entry without a key")
	}
}

// codeEntryResults returns the codec for a batch response. Each result has either an error or a
// value, which is omitted if empty.
func codeEntryResults[A any](value func(*codec.Codec, *A)) func(*codec.Codec, *[]EntryResult[A]) {
	codeEntry := func(c *codec.Codec, x *EntryResult[A]) {
		hasValue := x.Err == nil && codec.Optional(c, 1, &x.Value, value)
		rpc.CodeError(c, 2, &x.Err)
		if hasValue && x.Err != nil {
			c.Fail("batch result has both an error and a value")
		}
	}
	return func(c *codec.Codec, xs *[]EntryResult[A]) { codec.List(c, 1, xs, maxBatch, codeEntry) }
}

func checkResultCount[Q, A any](reqs []Q, replies []EntryResult[A]) error {
	if len(replies) == 0 || len(replies) > len(reqs) {
		return rpc.Malformed("%d results for %d entries", len(replies), len(reqs))
	}
	return nil
}

func codeInspectReply(c *codec.Codec, a *InspectReply) {
	codeObjectInfo(c, 1, &a.Object)
	codec.List(c, 2, &a.Hints, codec.MaxReplicas, codeHintInfo)
	codec.Number(c, 3, &a.Leaf, math.MaxUint16)
	c.Fixed(4, &a.LeafSum)
	codec.Number(c, 5, &a.LeafKeys, math.MaxUint64)
}

func codeHintInfo(c *codec.Codec, x *HintInfo) {
	c.ID(1, &x.Target)
	codeObjectInfo(c, 2, &x.Object)
}

// codeObjectInfo encodes or decodes x as field num, which is omitted if x is empty.
func codeObjectInfo(c *codec.Codec, num protowire.Number, x *ObjectInfo) {
	codec.Optional(c, num, x, func(c *codec.Codec, x *ObjectInfo) {
		c.Vector(1, &x.Vector)
		c.Fixed(2, &x.Hash)
		codec.List(c, 3, &x.Siblings, object.MaxSiblings, codeSiblingInfo)
		c.ID(4, &x.HeldBy)
		codec.Number(c, 5, &x.Commits, math.MaxInt32)
	})
}

// codeSiblingInfo encodes or decodes a SiblingInfo. The dot is a required field, because otherwise
// a small message of empty siblings could cause a large allocation.
func codeSiblingInfo(c *codec.Codec, x *SiblingInfo) {
	c.Dot(1, &x.Dot)
	codec.Number(c, 2, &x.Bytes, math.MaxInt32)
	codec.Number(c, 3, &x.ModifiedMS, math.MaxUint64)
	codec.Number(c, 4, &x.ExpiresMS, math.MaxUint64)
	c.Flag(5, &x.Tombstone)
	if x.Dot == (version.Dot{}) {
		c.FailMessage("sibling without a dot")
	}
}

func codeNodeStatus(c *codec.Codec, a *NodeStatus) {
	codec.Number(c, 1, &a.Hints, math.MaxInt64)
	codec.Number(c, 2, &a.HintBytes, math.MaxInt64)
	c.Flag(3, &a.Draining)
	codec.Count(c, 4, &a.Pending, ring.MaxPartitions)
	codec.Count(c, 5, &a.TransferDone, math.MaxInt64)
	codec.Count(c, 6, &a.TransferTotal, math.MaxInt64)
	c.Short(7, &a.Leaving)
	codec.List(c, 8, &a.HintTargets, ring.MaxMembers, func(c *codec.Codec, id *ring.NodeID) { c.ID(1, id) })
}
