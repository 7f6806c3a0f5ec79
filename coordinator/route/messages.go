package route

import (
	"math"

	"starling/internal/rpc"
	"starling/ring"
	"starling/store"
	"starling/store/codec"
	"starling/store/datatype"
	"starling/store/datatype/redisvalue"
	"starling/store/datatype/register"
	"starling/store/index"
	"starling/store/object"
	"starling/store/replica"
)

// This file has the error codes, and the parts of messages that several protocols share.

func init() {
	rpc.RegisterErrors(rpc.Retryable, map[uint64]error{
		1: replica.ErrStaleRing, 6: ErrNotVisible, 10: store.ErrDiskFull, 11: store.ErrCorrupt, 12: store.ErrClosed,
		20: store.ErrHintsFull, 21: ErrTooFewOwners, 26: datatype.ErrBusy, 50: ErrContended, 52: ErrInDoubt,
		43: object.ErrLateAttempt, 44: ErrDiskHangs, 47: store.ErrStalled, 63: store.ErrIndexNotReady,
		66: store.ErrSealed, 68: store.ErrSnapshotTooLarge,
	})

	rpc.RegisterErrors(rpc.Final, map[uint64]error{
		8:  object.ErrTooManySiblings,
		9:  object.ErrTooLarge,
		22: replica.ErrGone,
		23: datatype.ErrModeMismatch,
		24: datatype.ErrFuture,
		25: datatype.ErrRange,
		36: redisvalue.ErrWrongKind,
		37: redisvalue.ErrNotInteger,
		38: redisvalue.ErrOverflow,
		51: register.ErrForgotten,
		39: datatype.ErrMapFull,
		40: datatype.ErrKeyReused,
		41: datatype.ErrMapChanged,
		42: datatype.ErrFolded,
		60: datatype.ErrMapGone,
		61: register.ErrResultLost,
		62: register.ErrCallEnded,
		64: index.ErrTooManyEntries,
		65: store.ErrOverQuota,
		67: store.ErrTooMuchBookkeeping,
	})

	rpc.SendAs(rpc.ErrNotReady, replica.ErrNoView, replica.ErrLeaving)
	rpc.SendAs(rpc.ErrInvalid, store.ErrInvalid)
	rpc.RegisterDetail(5, codeQuorumError)
}

const (
	// maxTextBytes is looser than the limits on client requests.
	maxTextBytes = 64 << 10
	// maxCauses limits the causes encoded for a QuorumError. Further causes are omitted.
	maxCauses = 64
)

// CodePlacedRef encodes or decodes a key reference and the sender's placement hash.
func CodePlacedRef(c *codec.Codec, x *object.Ref, placementHash *uint64) {
	c.Ref(x)
	c.Fixed(4, placementHash)
}

// CodeSibling encodes or decodes a sibling as fields 8 to 15 of the enclosing message.
func CodeSibling(c *codec.Codec, s *object.Sibling) {
	c.ID(8, (*ring.NodeID)(&s.Op))
	c.Flag(9, &s.Tombstone)
	c.Text(10, &s.ContentType, maxTextBytes)
	codec.List(c, 11, &s.Meta, object.MaxFields, func(c *codec.Codec, f *object.Field) {
		c.Text(1, &f.Name, maxTextBytes)
		c.Text(2, &f.Value, maxTextBytes)
	})

	codec.Number(c, 12, &s.ModifiedMS, math.MaxUint64)
	codec.Number(c, 13, &s.ExpiresMS, math.MaxUint64)
	c.Dot(14, &s.Dot)
	c.Bytes(15, &s.Value, math.MaxInt)
}

// CodeEdit encodes or decodes a Redis command.
func CodeEdit(c *codec.Codec, e *redisvalue.Edit) {
	codec.Number(c, 1, &e.Verb, uint64(redisvalue.MaxVerb))
	codec.Number(c, 2, &e.Kind, uint64(redisvalue.MaxKind))
	codec.Number(c, 3, &e.If, math.MaxUint8)
	c.Signed(4, &e.ExpiresMS)
	c.Flag(5, &e.KeepExpiry)
	c.Flag(6, &e.Fetch)
	c.Bytes(7, &e.Value, math.MaxInt)
	c.Text(8, &e.Name, math.MaxInt)
	c.Signed(9, &e.Delta)
	codec.List(c, 10, &e.Fields, redisvalue.MaxFields, func(c *codec.Codec, f *redisvalue.Field) {
		c.Text(1, &f.Name, math.MaxInt)
		c.Bytes(2, &f.Value, math.MaxInt)
	})
	c.Flag(11, &e.IsExpiryDefault)
}

func codeQuorumError(c *codec.Codec, q *QuorumError) {
	c.Short(1, &q.Op)
	codec.Number(c, 2, &q.Required, codec.MaxReplicas)
	codec.Number(c, 3, &q.Received, codec.MaxReplicas)
	c.Flag(4, &q.MaybeApplied)
	c.Flag(5, &q.Timeout)
	causes := q.Causes[:min(len(q.Causes), maxCauses)]
	codec.List(c, 6, &causes, maxCauses, func(c *codec.Codec, x *ReplicaError) {
		c.ID(1, &x.Node)
		rpc.CodeCause(c, 2, &x.Err)
	})

	if c.Reading() {
		q.Causes = causes
	}
}
