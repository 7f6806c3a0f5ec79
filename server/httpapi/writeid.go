package httpapi

// This file derives the ID of a write from its idempotency key. Two writes with the same ID count
// as attempts at one operation.

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strconv"
	"time"

	"starling/coordinator"
	"starling/gossip/state"
	"starling/server/httpapi/internal/op"
	"starling/server/httpapi/internal/wire"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/object"
	"starling/store/version"
)

// chooseID returns the ID for write, which carries out w. With an idempotency key, every retry has
// the same ID on any node. Without one, a put or delete has a random ID. An increment or patch then
// has none: it is attempted only once and is not recorded for deduplication.
//
// An idempotency key belongs to its user, so that applications need not coordinate their keys. It
// ends with a rewind of its key, so that the events which the rewind has undone can be replayed.
// Only the retries of a call that began before the rewind keep their ID.
func (s *Server) chooseID(
	ctx context.Context, q *keyRequest, w *writeRequest, write *coordinator.Write,
) (id object.OpID) {
	if w.idempotencyKey == "" {
		if w.op == op.Put || w.op == op.Delete {
			_, _ = rand.Read(id[:]) // rand.Read never fails.
		}
		return id
	}

	idOf := func(key string) object.OpID { return conditionalOpID(write.If, q.keyedID(w, key)) }
	salt := q.cluster.RewindSalt(q.bucket.Name, w.key, math.MaxInt64)
	if q.caller.User == "" && salt == 0 {
		return idOf(w.idempotencyKey)
	}

	key, others := s.scopeKey(q, w, salt)
	for _, other := range others {
		ctx, cancel := context.WithTimeout(ctx, q.params.timeout)
		defer cancel()

		if other != key && s.opts.RemembersID(ctx, write, idOf(other)) {
			return idOf(other)
		}
	}
	return idOf(key)
}

// isKeyDurable reports whether a linearizable bucket must remember the idempotency key of w for
// half an hour. A key with an age was normally made for one call, and needs only the key's history.
func (w *writeRequest) isKeyDurable(h http.Header) bool {
	switch preference(h, "idempotency") {
	case "durable":
		return w.idempotencyKey != ""
	case "transient":
		return false
	}
	return w.idempotencyKey != "" && !w.hasAge
}

// chooseIDs returns the ID and the token of a transaction, each of which may be zero. The token
// does not depend on the operations, so that their change is detected instead of applied.
func (t *transaction) chooseIDs() (id, token object.OpID) {
	q, key := t.q, t.call.idempotencyKey
	if key == "" {
		return id, token
	}

	scope := []string{"transaction", q.caller.User, t.ops[0].stored, key}
	if t.call.isKeyDurable(q.r.Header) {
		scope = append(scope, t.rewindSalts()...)
		token = hashParts(scope...)
	}

	for i := range t.ops {
		o := &t.ops[i]
		own := conditionalOpID(t.request.Operations[i].If, o.batch.q.keyedID(&o.write, key))
		scope = append(scope, string(o.doc.Op), o.stored, string(own[:]))
	}
	return hashParts(scope...), token
}

// rewindSalts identifies the rewinds that had undone writes to the transaction's keys when it
// began.
func (t *transaction) rewindSalts() (salts []string) {
	beganMS := int64(math.MaxInt64)
	if t.call.age > 0 {
		beganMS = t.s.opts.Now().Add(-t.call.age).UnixMilli()
	}

	for i := range t.ops {
		o := &t.ops[i]
		if salt := t.q.cluster.RewindSalt(o.batch.q.bucket.Name, o.key, beganMS); salt != 0 {
			salts = append(salts, strconv.FormatUint(salt, 16))
		}
	}

	slices.Sort(salts)
	return slices.Compact(salts)
}

func hashParts(parts ...string) object.OpID {
	sum := sha256.Sum256(appendParts(nil, parts...))
	return object.OpID(sum[:])
}

// scopeKey binds the idempotency key of w to its user and its rewinds, of which salt covers all.
// Around an upgrade or a rewind, an earlier attempt may have had one of the others instead.
func (s *Server) scopeKey(q *keyRequest, w *writeRequest, salt uint64) (key string, others []string) {
	keyWith := func(salt uint64) string {
		if q.caller.User == "" && salt == 0 {
			return w.idempotencyKey
		}

		// No header contains a zero byte, so a client cannot send a scoped key as its own.
		return string(binary.BigEndian.AppendUint64(appendParts([]byte{0}, q.caller.User, w.idempotencyKey), salt))
	}

	isFirstAttempt := w.hasAge && w.age == 0
	isMixed := !isFirstAttempt && s.opts.HasMixedIDs != nil && s.opts.HasMixedIDs()
	isScoped := q.cluster.CheckFeatures(state.ScopedIDs) == nil

	switch {
	case !isScoped && isMixed:
		return w.idempotencyKey, []string{keyWith(salt)}
	case !isScoped:
		return w.idempotencyKey, nil
	case salt == 0 && isMixed:
		return keyWith(0), []string{w.idempotencyKey}
	case salt == 0:
		return keyWith(0), nil
	}

	began := s.opts.Now().Add(-w.age)
	saltAt := func(d time.Duration) uint64 {
		return q.cluster.RewindSalt(q.bucket.Name, w.key, began.Add(d).UnixMilli())
	}

	// A first attempt follows all rewinds that this node knows of, whatever the clocks say.
	if w.age > 0 {
		salt = saltAt(0)
	}

	for _, other := range [...]uint64{saltAt(-state.RewindSpread), saltAt(state.RewindSpread)} {
		if other != salt {
			others = append(others, keyWith(other))
		}
	}
	return keyWith(salt), others
}

// keyedID returns the ID that w has under an idempotency key.
func (q *keyRequest) keyedID(w *writeRequest, idempotencyKey string) object.OpID {
	content := w.content
	switch w.op {
	case op.Add:
		content.Value = fmt.Append(nil, w.delta)
		if w.bounds.IsSet() {
			content.Value = append(content.Value, wire.MustJSON(w.bounds)...)
		}
		return operationID(q.scopeToCluster(idempotencyKey), q.bucket.Name, w.key, nil, &content, w.expiry.expiryID())
	case op.Patch:
		content.ContentType = "patch" // A put with the same body must have a different ID.
	case op.Delete:
		content.Tombstone = true
	}

	id := operationID(idempotencyKey, q.bucket.Name, w.key, w.context, &content, w.expiry.expiryID())
	switch q.bucket.Mode {
	case datatype.Map: // The owners can detect that the key was used for a different request.
		return datatype.KeyedID(q.scopeToCluster(idempotencyKey), id)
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
