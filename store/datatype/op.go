package datatype

import (
	"fmt"
	"time"

	"starling/store/datatype/crdt"
	"starling/store/datatype/register"
	"starling/store/object"
	"starling/store/version"
)

// An Op is what a write does to a key: a [*Put], [*Delete], [*Add] or [*Edit]. It must not be
// modified once it has been submitted.
type Op interface {
	// sibling returns the parts of the stored sibling that the client chooses.
	sibling() object.Sibling
	// defaultMode returns the mode that applies the operation in an undeclared bucket.
	defaultMode() Mode
}

// Put stores a value.
type Put struct {
	Value       []byte
	ContentType string
	Meta        []object.Field
	// ExpiresMS is when the value expires, in Unix milliseconds. Zero means never.
	ExpiresMS int64
}

// Delete deletes a key.
type Delete struct{}

// Add increments a counter. Only mode [Counter] supports it.
//
// An Add with an [Attempt.ID] counts once, provided that every attempt ends within [KnownForMS] of
// the start of the first. It needs a majority of the owners. An Add without an ID counts each time,
// so it is never retried.
type Add struct {
	Delta int64
	// ExpiresMS is when the counter expires, in Unix milliseconds. Zero means never.
	ExpiresMS int64
}

// Edit is a Redis command whose effect depends on what the key holds. Only the modes [Redis] and
// [Linearizable] support it.
type Edit crdt.Edit

func (p *Put) sibling() object.Sibling {
	return object.Sibling{Value: p.Value, ContentType: p.ContentType, Meta: p.Meta, ExpiresMS: p.ExpiresMS}
}
func (*Delete) sibling() object.Sibling { return object.Sibling{Tombstone: true} }
func (a *Add) sibling() object.Sibling  { return object.Sibling{ExpiresMS: a.ExpiresMS} }
func (*Edit) sibling() object.Sibling   { return object.Sibling{} }

func (*Put) defaultMode() Mode    { return Siblings }
func (*Delete) defaultMode() Mode { return Siblings }
func (*Add) defaultMode() Mode    { return Counter }
func (*Edit) defaultMode() Mode   { return Redis }

// Store returns the operation that stores a copy of s: a [*Delete] if s is a tombstone, and a
// [*Put] otherwise.
func Store(s object.Sibling) Op {
	if s.Tombstone {
		return &Delete{}
	}
	return &Put{Value: s.Value, ContentType: s.ContentType, Meta: s.Meta, ExpiresMS: s.ExpiresMS}
}

func unsupported(op Op) error {
	return fmt.Errorf("%w: the operation needs conflicts=%s", ErrUnfit, op.defaultMode())
}

// Scope says which of a key's values a put or delete supersedes.
type Scope uint8

const (
	// SupersedeSeen supersedes the values that the writer's context covers.
	SupersedeSeen Scope = iota
	// SupersedeStored is for a writer that gave no context. In mode [Siblings] the write supersedes
	// what the replicas hold. The other modes resolve the conflict by their own rules.
	SupersedeStored
	// SupersedeRead supersedes what a read at the same consistency level returns.
	SupersedeRead
)

// Attempt identifies a write across retries.
type Attempt struct {
	// ID is the same in all attempts at one write, so that replicas apply the write once. A [*Put]
	// or [*Delete] must have one.
	ID object.OpID
	// Run indicates whether there may be other attempts.
	Run object.Attempt
	// Age is how long ago the first attempt began, if Run is [object.AttemptRetry]. Zero means
	// unknown.
	Age time.Duration
}

// A Mutation is an operation together with what its writer has seen.
type Mutation struct {
	Op Op
	Attempt
	// Context is the version vector that the writer has seen. It may be empty.
	Context version.Vector
	Scope   Scope
}

// Sibling returns the value or tombstone as the client gave it, without a dot or a timestamp.
func (m Mutation) Sibling() object.Sibling {
	s := m.Op.sibling()
	s.Op, s.Attempt = m.ID, m.Run
	return s
}

// Deletes reports whether the operation is a [*Delete].
func (m Mutation) Deletes() bool {
	_, ok := m.Op.(*Delete)
	return ok
}

// NeedsID reports whether the mutation is invalid without an [Attempt.ID].
func (m Mutation) NeedsID() bool { return m.Op.defaultMode() == Siblings }

// Change returns the mutation as a conditional change of a linearizable register. The error wraps
// [ErrUnfit] if registers do not support the operation.
func (m Mutation) Change(condition register.Condition) (register.Change, error) {
	change := register.Change{Value: m.Sibling(), Age: m.Age, If: condition}
	switch op := m.Op.(type) {
	case *Add:
		return register.Change{}, unsupported(op)
	case *Edit:
		change.Edit = (*crdt.Edit)(op)
	}
	return change, nil
}

// Result returns what the writer has seen once the mutation is stored in o under a dot, and for an
// [*Add] the count at nowMS, in Unix milliseconds.
func (m Mutation) Result(o object.Object, dot version.Dot, nowMS int64) (seen version.Vector, count int64) {
	if _, ok := m.Op.(*Add); ok {
		count, _ = Count(o, nowMS) // It was in range when it was written.
	}
	return Reply(o, m.Context, dot, m.Op.sibling().Value), count
}
