package datatype

import (
	"fmt"
	"time"

	"starling/store/datatype/redisvalue"
	"starling/store/object"
	"starling/store/version"
)

// An Op is a write operation on a key: a [*Put], [*Delete], [*Add], [*Edit], [*Program],
// [*Patch] or [*ItemChange]. It must not be modified once it has been submitted.
type Op interface {
	// sibling returns a sibling in which only the client-supplied fields are set.
	sibling() object.Sibling
	// defaultMode returns the mode to use for this operation if the bucket has no configured mode.
	defaultMode() Mode
}

// Put stores a value.
type Put struct {
	Value       []byte
	ContentType string
	Meta        []object.Field
	// ExpiresMS is when the value expires, in Unix milliseconds. Zero means never.
	ExpiresMS int64
	// IsExpiryDefault sets [object.Sibling.IsExpiryDefault].
	IsExpiryDefault bool
	// IsItem is true if the caller has checked that Value is an item of the bucket's table.
	IsItem bool
}

// Delete deletes a key.
type Delete struct{}

// Add increments a counter. Only the modes [Counter] and [Linearizable] support it.
//
// In mode [Counter], an Add with an [Attempt.ID] counts once, provided that all retries finish
// within [DedupWindowMS] of the start of the first attempt. An Add without an ID is not idempotent,
// so it is never retried.
type Add struct {
	Delta int64
	// ExpiresMS is when the counter expires, in Unix milliseconds. Zero means never.
	ExpiresMS int64
	// IsExpiryDefault and IsExpiryInitial are as in [Patch].
	IsExpiryDefault, IsExpiryInitial bool
	// Only mode [Linearizable] supports bounds.
	Bounds
}

// Edit is a read-modify-write Redis command, such as INCR or SADD. Only the modes [Redis] and
// [Linearizable] support it.
type Edit redisvalue.Edit

// Program is a Redis script or transaction. Only mode [Linearizable] supports it.
type Program struct {
	// Code is the input of a [register.Interpreter]. It must not be empty.
	Code []byte
}

// Patch edits some fields of a JSON value. Only the modes [Map] and [Linearizable] support it.
//
// Like a put or delete, a Patch takes effect once if it has an [Attempt.ID] and its
// [Attempt.Kind] is not [object.AttemptOnly]. Otherwise it is never retried.
type Patch struct {
	// Body is a JSON Merge Patch (RFC 7396), or a JSON array of operations that are applied
	// atomically. The OpenAPI document defines the operations.
	Body []byte
	// ExpiresMS is when the map expires, in Unix milliseconds. Zero keeps the current expiry,
	// unless that came from the bucket's TTL.
	ExpiresMS int64
	// IsExpiryDefault is true if ExpiresMS comes from the bucket's TTL. It then does not replace an
	// expiry that a client has chosen.
	IsExpiryDefault bool
	// IsExpiryInitial is true if ExpiresMS applies only to a key that the patch creates. Only mode
	// [Linearizable] supports it.
	IsExpiryInitial bool
	// Typed requests the typed form in [Result.Document].
	Typed bool
	// Minimal requests an empty [Result]. It has no context either, because a write with that
	// context would remove fields that the client has not seen.
	Minimal bool
}

func (p *Patch) sibling() object.Sibling {
	return object.Sibling{Value: p.Body, ExpiresMS: p.ExpiresMS, IsExpiryDefault: p.IsExpiryDefault}
}

func (a *Add) sibling() object.Sibling {
	return object.Sibling{ExpiresMS: a.ExpiresMS, IsExpiryDefault: a.IsExpiryDefault}
}

func (p *Put) sibling() object.Sibling {
	return object.Sibling{
		Value:           p.Value,
		ContentType:     p.ContentType,
		Meta:            p.Meta,
		ExpiresMS:       p.ExpiresMS,
		IsExpiryDefault: p.IsExpiryDefault,
	}
}

func (*Delete) sibling() object.Sibling  { return object.Sibling{Tombstone: true} }
func (*Program) sibling() object.Sibling { return object.Sibling{} }
func (*Edit) sibling() object.Sibling    { return object.Sibling{} }

func (*Patch) defaultMode() Mode   { return Map }
func (*Put) defaultMode() Mode     { return Siblings }
func (*Delete) defaultMode() Mode  { return Siblings }
func (*Add) defaultMode() Mode     { return Counter }
func (*Program) defaultMode() Mode { return Linearizable }
func (*Edit) defaultMode() Mode    { return Redis }

// Store returns the operation that stores a copy of s: a [*Delete] if s is a tombstone, and a
// [*Put] otherwise.
func Store(s object.Sibling) Op {
	if s.Tombstone {
		return &Delete{}
	}

	return &Put{
		Value:           s.Value,
		ContentType:     s.ContentType,
		Meta:            s.Meta,
		ExpiresMS:       s.ExpiresMS,
		IsExpiryDefault: s.IsExpiryDefault,
	}
}

func unsupported(op Op) error {
	return fmt.Errorf("%w: the operation needs conflicts=%s", ErrModeMismatch, op.defaultMode())
}

// Scope determines which of a key's existing values a put or delete replaces.
type Scope uint8

const (
	// SupersedeSeen replaces the values that are covered by the client's causal context.
	SupersedeSeen Scope = iota
	// SupersedeStored is used when the client sent no causal context. In mode [Siblings], the write
	// replaces all values stored on the replicas. The other modes apply their own conflict
	// resolution.
	SupersedeStored
	// SupersedeRead replaces the values that a read at the same consistency level would return.
	SupersedeRead
)

// Attempt identifies a write across retries.
type Attempt struct {
	// ID is the same in all attempts at one write, so that replicas apply the write once. A [*Put]
	// or [*Delete] must have one.
	ID object.OpID
	// Kind indicates whether this is the only attempt, the first of possibly several, or a retry.
	Kind object.Attempt
	// Age is how long ago the first attempt began, if Kind is [object.AttemptRetry]. Zero means
	// unknown.
	Age time.Duration
	// FirstSentMS, unless 0, is a Unix millisecond near the sending of the first attempt. Unlike a
	// time that is computed from Age, it is exactly the same in all attempts.
	FirstSentMS int64
	// IsHedge is true if the client has sent this attempt because another attempt is slow.
	IsHedge bool
}

// A Mutation is a write operation together with the client's causal context and retry information.
type Mutation struct {
	Op Op
	Attempt
	// Context is the version vector from the client's last read or write of the key. It may be
	// empty.
	Context version.Vector
	// Basis describes the values that Context covers in a [Siblings] bucket. It may be nil.
	Basis *object.Basis
	Scope Scope
}

// Sibling returns the value or tombstone as the client gave it, without a dot or a timestamp.
func (m Mutation) Sibling() object.Sibling {
	s := m.Op.sibling()
	s.Op, s.Attempt = m.ID, m.Kind
	return s
}

// Deletes reports whether the operation is a [*Delete].
func (m Mutation) Deletes() bool {
	_, ok := m.Op.(*Delete)
	return ok
}

// mayBeRetried reports whether the write may have other attempts.
func (m Mutation) mayBeRetried() bool {
	_, isIncrement := m.Op.(*Add)
	return !m.ID.IsZero() && (isIncrement || m.Kind != object.AttemptOnly)
}

// NeedsID reports whether the mutation is invalid without an [Attempt.ID].
func (m Mutation) NeedsID() bool { return m.Op.defaultMode() == Siblings }

// A Result describes a successful write to the client.
type Result struct {
	// Context is the client's new causal context.
	Context version.Vector
	// Count is the counter's value after an [*Add].
	Count int64
	// Document is the map after a [*Patch], as JSON.
	Document []byte
}

// ReturnsValue reports whether the result of m may contain the key's whole value, however small the
// mutation is.
func (m Mutation) ReturnsValue() bool {
	patch, isPatch := m.Op.(*Patch)
	return isPatch && !patch.Minimal
}
