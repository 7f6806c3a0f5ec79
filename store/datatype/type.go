package datatype

import (
	"errors"
	"fmt"
	"slices"

	"starling/store/datatype/crdt"
	"starling/store/datatype/register"
	"starling/store/object"
	"starling/store/version"
)

// A Type defines how the keys of a bucket are written and read. Its methods must be pure functions
// of their arguments, and must not modify them. Times are in Unix milliseconds.
//
// A Type has no part in replication: replicas merge objects with [object.Merge] in every mode. So
// Read must give a sensible result for any set of concurrent siblings.
//
// To add a bucket mode, embed [Base], override what differs, and call [Register].
type Type interface {
	// Read returns what a reader sees of o. The result may share memory with o.
	Read(o object.Object, nowMS int64) View
	// Visible reports whether Read would return a value, given an object whose siblings may lack
	// their values. If that cannot be told without the values, certain is false.
	Visible(o object.Object, nowMS int64) (visible, certain bool)
	// MayExpire reports whether o may contain a value that expires, in which case the result of
	// Read depends on the clock. It must also work if o was loaded without its siblings' values.
	MayExpire(o object.Object) bool
	// Check returns an error that wraps [ErrUnfit] if a [*Put] may not store the value.
	Check(value []byte) error
	// MergesValues reports whether a stored value can differ from the value that was put.
	MergesValues() bool
	// Plan says how a mutation must be coordinated. The error wraps [ErrUnfit] if the type does
	// not support the operation.
	Plan(m Mutation) (Plan, error)
	// Apply computes the update of a key at the one replica that assigns the write its dot. It runs
	// under the key's lock, and only for mutations that Plan accepts. After an error nothing is
	// stored. [ErrUnchanged] comes with a valid [Update.Edited].
	Apply(m Mutation, at Target) (Update, error)
	// Restore returns the siblings that bring a key back to its state in a backup. They supersede
	// all that is stored. The caller assigns their dots and operation IDs.
	Restore(r Restoration) []object.Sibling
}

// A Plan tells the coordinator what a mutation needs from the replication protocol.
type Plan struct {
	// Read is the read that precedes the write. With FirstOwner, the result is merged into
	// [Target.Object]. Otherwise its version vector becomes the mutation's context.
	Read PriorRead
	// SkipIfAbsent means that nothing is written if that read finds no value.
	SkipIfAbsent bool
	// FirstOwner routes the write to the first owner that is up, so that one lock serializes the
	// writes of a key. Such a write supersedes everything that its coordinator has found.
	FirstOwner bool
	// Blind means that the write also supersedes the older values that it finds at other replicas.
	Blind bool
	// Claim means that a majority of the owners must record the attempt before it is applied. See
	// [Target.Claim].
	Claim bool
	// Strict forbids sloppy quorums, whatever the request says.
	Strict bool
	// Fallback means that a node other than an owner may store [Mutation.Sibling] in a hint, without
	// calling Apply.
	Fallback bool
	// Repeatable means that another attempt may follow one whose outcome is unknown.
	Repeatable bool
	// UsesClock means that the write must wait until its node knows the time.
	UsesClock bool
	// ClockUnderLock means that [Target.NowMS] is read under the key's lock, so that the write sees
	// a value as expired if it expired during the wait. Otherwise the time is read before the wait,
	// which keeps a stalled write from getting a later timestamp than the writes that overtook it.
	ClockUnderLock bool
}

// PriorRead is a kind of read before a write.
type PriorRead uint8

const (
	// NoRead means that the write needs no read.
	NoRead PriorRead = iota
	// ReadQuorum means that the write fails without a read quorum.
	ReadQuorum
	// ReadAvailable is like ReadQuorum, but a sloppy write proceeds with the owners that are up. It
	// suits writes that are ordered by their timestamps and do not depend on the old value.
	ReadAvailable
	// ReadToOrder is like ReadAvailable, and also reads no more replicas than the write needs. It
	// suits writes that return nothing of the old value.
	ReadToOrder
)

// A Target is the state to which a mutation is applied.
type Target struct {
	// Object is the replica's copy of the key.
	Object object.Object
	// Dot is the version of the write.
	Dot   version.Dot
	NowMS int64
	// MaxValueBytes and MaxSiblings are the limits of the bucket. Zero means no limit. The size of
	// the client's value has already been checked, so Apply need only check a value that it builds.
	MaxValueBytes uint64
	MaxSiblings   int
	// MaxObjectBytes is the size above which the store rejects an object. Zero means no limit.
	MaxObjectBytes int
	// Claim is the outcome of the claim, if the plan asked for one.
	Claim ClaimOutcome
}

// Sibling returns [Mutation.Sibling] with the target's dot and time.
func (at *Target) Sibling(m Mutation) object.Sibling {
	s := m.Sibling()
	s.Dot, s.ModifiedMS = at.Dot, at.NowMS
	return s
}

// CheckSize returns an error that wraps [object.ErrTooLarge] if a value exceeds the bucket's limit.
func (at *Target) CheckSize(value []byte) error {
	if at.MaxValueBytes > 0 && uint64(len(value)) > at.MaxValueBytes {
		return fmt.Errorf("%w: %d bytes together with what the key already holds, at most %d", object.ErrTooLarge, len(value), at.MaxValueBytes)
	}
	return nil
}

// An Update is the result of [Type.Apply].
type Update struct {
	// Sibling is stored, and replaces the siblings that Supersedes covers.
	Sibling    object.Sibling
	Supersedes version.Vector
	// Edited is the reply to an [*Edit].
	Edited crdt.Result
}

// ErrUnchanged is returned by [Type.Apply] if the mutation succeeds without changing the key.
var ErrUnchanged = crdt.ErrUnchanged

// Base is a [Type] that stores each put and delete as it is given, and shows all live siblings.
// Other types embed it.
type Base struct{}

// Read implements [Type].
func (Base) Read(o object.Object, nowMS int64) View {
	return View{Live: distinct(living(o.Siblings, nowMS))}
}

// Visible implements [Type]. A key is visible if any of its siblings is live.
func (Base) Visible(o object.Object, nowMS int64) (visible, certain bool) {
	return slices.ContainsFunc(o.Siblings, func(s object.Sibling) bool { return !dead(&s, nowMS) }), true
}

// MayExpire implements [Type]. It reports whether a value has a TTL.
func (Base) MayExpire(o object.Object) bool {
	return slices.ContainsFunc(o.Siblings, func(s object.Sibling) bool { return !s.Tombstone && s.ExpiresMS != 0 })
}

// Check implements [Type]. It accepts every value.
func (Base) Check([]byte) error { return nil }

// MergesValues implements [Type]. It returns true, which is the safe answer for any type.
func (Base) MergesValues() bool { return true }

// Plan implements [Type]. It accepts puts and deletes, at any owner or fallback.
func (Base) Plan(m Mutation) (Plan, error) {
	if m.Op.defaultMode() != Siblings {
		return Plan{}, unsupported(m.Op)
	}
	plan := Plan{Fallback: true, Repeatable: true, UsesClock: true}
	if m.Scope == SupersedeRead && len(m.Context) == 0 {
		plan.Read, plan.SkipIfAbsent = ReadQuorum, m.Deletes()
	}
	return plan, nil
}

// Apply implements [Type]. The write supersedes what its context covers.
func (Base) Apply(m Mutation, at Target) (Update, error) {
	s := at.Sibling(m)
	// Two attempts at one write may have been merged with different values, so neither may be
	// discarded as a duplicate of the other.
	s.Attempt = object.AttemptOnly
	return Update{Sibling: s, Supersedes: m.Context}, nil
}

// Restore implements [Type]. It restores the values that a reader saw, or a tombstone.
func (Base) Restore(r Restoration) []object.Sibling {
	if len(r.Live) == 0 {
		return []object.Sibling{{Tombstone: true, ModifiedMS: r.NowMS}}
	}
	return slices.Clone(r.Live)
}

// siblings is the type of mode [Siblings].
type siblings struct{ Base }

func (siblings) MergesValues() bool { return false }

func (t siblings) Plan(m Mutation) (Plan, error) {
	plan, err := t.Base.Plan(m)
	plan.UsesClock = false
	if m.Scope != SupersedeSeen && !m.Deletes() {
		// The replicas report what else they hold when they acknowledge, which saves the read.
		plan.Blind, plan.Read = true, NoRead
	}
	return plan, err
}

func (siblings) Apply(m Mutation, at Target) (Update, error) {
	u := Update{Sibling: at.Sibling(m), Supersedes: m.Context}
	if m.Scope == SupersedeStored {
		u.Supersedes = at.Object.Vector
	}
	if at.MaxSiblings > 0 {
		_, err := at.Object.Update(u.Supersedes, u.Sibling, object.Limits{Siblings: at.MaxSiblings})
		if errors.Is(err, object.ErrTooManySiblings) {
			return Update{}, err
		}
	}
	return u, nil
}

// linearizable is the type of mode [Linearizable]. It can only read: a register is written by the
// consensus protocol of package register, which takes its operations from [Mutation.Change].
type linearizable struct{ Base }

func (linearizable) Read(o object.Object, nowMS int64) View {
	return View{Live: living(register.VisibleValue(o).Siblings, nowMS)}
}

func (linearizable) MergesValues() bool { return false }

func (linearizable) Plan(Mutation) (Plan, error) {
	return Plan{}, fmt.Errorf("%w: a key of a linearizable bucket can only be written through consensus", ErrUnfit)
}
