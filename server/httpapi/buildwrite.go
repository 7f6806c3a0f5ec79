package httpapi

import (
	"context"
	"time"

	"starling/coordinator"
	"starling/server/httpapi/internal/op"
	"starling/store/datatype"
	"starling/store/object"
)

// A writeRequest is a put, delete, increment or patch as the client has sent it. A single request
// and an operation of a batch are both parsed into one, so either can be a retry of the other.
type writeRequest struct {
	*keyOp
	idempotencyKey string
	// age is the value of the Idempotency-Age header, if hasAge is true.
	age    time.Duration
	hasAge bool
	expiry expiryRequest

	// content has the value, content type and metadata of a put, or the body of a patch.
	content object.Sibling
	// delta is the amount of an increment.
	delta  int64
	bounds datatype.Bounds
	// typed and minimal select the result of a patch; see [datatype.Patch].
	typed, minimal bool
}

// buildWrite returns the write that carries out w, which is part of the request q. It fails only
// if [Server.expiryOf] does.
func (s *Server) buildWrite(ctx context.Context, q *keyRequest, w *writeRequest) (_ coordinator.Write, err error) {
	var expires expiry
	if w.op != op.Delete {
		if expires, err = s.expiryOf(ctx, q, w.expiry, w.openedToken); err != nil {
			return coordinator.Write{}, err
		}
	}

	write := coordinator.Write{
		Bucket:      q.bucket.Stored,
		Key:         w.key,
		Consistency: q.consistency(),
		WindowEnd:   q.windowEnd,
		If:          w.condition,
		Mutation: datatype.Mutation{
			Op:      w.operation(expires),
			Context: w.context,
			Basis:   w.basis,
			Scope:   scopeOf(w.op, w.hasContext),
		},
	}

	if q.bucket.IsLinearizable() {
		write.If = w.registerCondition()
	}
	if write.Scope == datatype.SupersedeRead {
		allowReadBeforeWrite(&write.Consistency)
	}

	write.ID = s.chooseID(ctx, q, w, &write)
	if q.bucket.IsLinearizable() && w.isKeyDurable(q.r.Header) {
		write.Token = hashParts(q.bucket.Stored, string(write.ID[:]))
	}

	write.Kind, write.Age = w.attempt(q.start, q.bucket.IsLinearizable())
	write.FirstSentMS, write.HasNewStamp = q.firstSentMS, q.hasNewStamp
	write.IsHedge = q.isHedge
	return write, nil
}

func (w *writeRequest) operation(expires expiry) datatype.Op {
	switch w.op {
	case op.Delete:
		return &datatype.Delete{}
	case op.Add:
		return &datatype.Add{
			Delta:           w.delta,
			Bounds:          w.bounds,
			ExpiresMS:       expires.ms,
			IsExpiryDefault: expires.isDefault,
			IsExpiryInitial: expires.isInitial,
		}
	case op.Patch:
		return &datatype.Patch{
			Body:            w.content.Value,
			ExpiresMS:       expires.ms,
			IsExpiryDefault: expires.isDefault,
			IsExpiryInitial: expires.isInitial,
			Typed:           w.typed,
			Minimal:         w.minimal,
		}
	}

	sib := w.content
	sib.ExpiresMS, sib.IsExpiryDefault = expires.ms, expires.isDefault
	return datatype.Store(sib)
}

// scopeOf returns which versions a write supersedes, depending on whether the client sent a
// context.
func scopeOf(o op.Kind, hasContext bool) datatype.Scope {
	switch {
	case hasContext || o == op.Add:
		return datatype.SupersedeSeen
	case o == op.Delete:
		return datatype.SupersedeRead
	default:
		return datatype.SupersedeStored
	}
}

// allowReadBeforeWrite adjusts the consistency of a delete that first reads the values to delete.
// The level "any" does not apply to reads, so that read uses one replica.
func allowReadBeforeWrite(c *coordinator.Consistency) {
	if c.Level == coordinator.LevelAny && c.R == 0 {
		c.R = 1
	}
}

// attempt reports whether a write that arrived at the given time may be a retry, and how long ago
// its first attempt began. The age keeps a retried write without a context from overwriting values
// that were written after its first attempt.
func (w *writeRequest) attempt(arrived time.Time, isLinearizable bool) (kind object.Attempt, age time.Duration) {
	switch {
	case w.idempotencyKey == "":
		return object.AttemptOnly, 0
	case w.op == op.Add && !isLinearizable: // The ID of a counter's increment says that it may be retried.
		return object.AttemptOnly, 0
	case w.op == op.Patch && !isLinearizable || w.hasAge && w.age == 0:
		return object.AttemptFirst, 0
	case !w.hasAge:
		return object.AttemptRetry, 0
	}
	return object.AttemptRetry, w.age + time.Since(arrived)
}
