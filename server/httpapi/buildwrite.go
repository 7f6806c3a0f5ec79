package httpapi

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"strconv"
	"time"

	"starling/coordinator"
	"starling/server/httpapi/internal/op"
	"starling/server/httpapi/internal/wire"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/object"
	"starling/store/version"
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
		Bucket:      q.stored,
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

	// In a linearizable bucket, a context is a condition: the key must not have changed since it
	// was read. A write that would create a sibling in another bucket is therefore rejected.
	if w.hasContext && q.isLinearizable() {
		write.If = register.Unchanged(register.BallotsOf(w.context).Accepted)
	}
	if write.Scope == datatype.SupersedeRead {
		allowReadBeforeWrite(&write.Consistency)
	}

	if write.ID = q.writeID(w); !write.ID.IsZero() {
		write.ID = conditionalOpID(write.If, write.ID)
	}
	write.Kind, write.Age = w.attempt(q.start, q.isLinearizable())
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

// writeID returns the operation ID of w. With an idempotency key, every retry has the same ID on
// any node. Without one, a put or delete has a random ID. An increment or patch then has none: it
// is attempted only once and is not recorded for deduplication.
func (q *keyRequest) writeID(w *writeRequest) (id object.OpID) {
	if w.idempotencyKey == "" {
		if w.op == op.Put || w.op == op.Delete {
			_, _ = rand.Read(id[:]) // rand.Read never fails.
		}
		return id
	}

	content := w.content
	switch w.op {
	case op.Add:
		content.Value = fmt.Append(nil, w.delta)
		if w.bounds.IsSet() {
			content.Value = append(content.Value, wire.MustJSON(w.bounds)...)
		}
		return operationID(q.scopeToCluster(w.idempotencyKey), q.bucket, w.key, nil, &content, w.expiry.expiryID())
	case op.Patch:
		content.ContentType = "patch" // A put with the same body must have a different ID.
	case op.Delete:
		content.Tombstone = true
	}

	id = operationID(w.idempotencyKey, q.bucket, w.key, w.context, &content, w.expiry.expiryID())
	switch q.record.Properties.Mode {
	case datatype.Map: // The owners can detect that the key was used for a different request.
		return datatype.KeyedID(q.scopeToCluster(w.idempotencyKey), id)
	case datatype.Counter: // As for increments, a different request is a different operation.
		return datatype.KeyedID(q.scopeToCluster(string(id[:])), id)
	}
	return id
}

// scopeToCluster returns an idempotency key that no other cluster uses. A counter or map forgets an
// operation once its own cluster has proven that the operation cannot be applied again, so a linked
// cluster must never apply an operation with the same ID.
func (q *keyRequest) scopeToCluster(idempotencyKey string) string {
	return string(q.cluster.Settings.Cluster[:]) + idempotencyKey
}

// operationID hashes a write that has an idempotency key.
func operationID(
	idempotencyKey, bucket, key string, seen version.Vector, sib *object.Sibling, ttl time.Duration,
) object.OpID {
	head := appendParts(make([]byte, 0, 256), idempotencyKey, bucket, key)
	head = appendParts(head, string(version.AppendVector(make([]byte, 0, 64), seen)), sib.ContentType)
	head = append(head, byte(len(sib.Meta))) // at most client.MaxMetaFields
	for _, f := range sib.Meta {
		head = appendParts(head, f.Name, f.Value)
	}

	head = append(binary.BigEndian.AppendUint64(head, uint64(ttl)), 0)
	if sib.Tombstone {
		head[len(head)-1] = 1
	}

	h := sha256.New()
	h.Write(head)
	h.Write(sib.Value) // The value is last, so it needs no length prefix.
	return object.OpID(h.Sum(head[:0]))
}

// appendParts appends each part with a length prefix, so that different sequences of strings
// produce different bytes.
func appendParts(b []byte, parts ...string) []byte {
	for _, part := range parts {
		b = append(binary.BigEndian.AppendUint32(b, uint32(len(part))), part...)
	}
	return b
}

// conditionalOpID mixes the condition c into an operation ID, so that writes that differ only in
// their condition have different IDs.
func conditionalOpID(c register.Condition, op object.OpID) object.OpID {
	if !c.IsSet() {
		return op
	}

	b := append([]byte(nil), op[:]...)
	for _, m := range [...]register.Match{c.Match, c.NoneMatch} {
		b = append(strconv.AppendBool(b, m.Any), byte(len(m.Versions)))
		for _, v := range m.Versions {
			b = binary.BigEndian.AppendUint64(b, uint64(v))
		}
	}

	sum := sha256.Sum256(b)
	return object.OpID(sum[:])
}
