package register

import (
	"math"
	"slices"

	"starling/store/codec"
	"starling/store/object"
)

// This file encodes what transactions add to the state of a register.

// A ledger holds that addition. Almost all registers have an empty one.
type ledger struct {
	// barrierMS is the highest stamp of the attempts that this anchor has barred from committing.
	barrierMS int64
	intent    *intent
	records   []commitRecord // oldest first
}

// isPending reports whether a transaction has left work on this key.
func (l *ledger) isPending() bool { return l.intent != nil || len(l.records) > 0 }

// dueMS returns the time from which the work of a pending key may have been abandoned.
func (l *ledger) dueMS() int64 {
	ms := int64(math.MaxInt64)
	if l.intent != nil {
		ms = l.intent.attempt.DueMS
	}
	for i := range l.records {
		ms = min(ms, l.records[i].ms)
	}
	return ms
}

// Pending describes the unfinished transactions of a register.
type Pending struct {
	// Holder is the attempt whose intent the register has, or nil.
	Holder *Attempt
	// Committed lists the attempts that have a commit record here, with enough fields for an
	// [Inquire], but without their Anchor. The DueMS of each is the time of its commit.
	Committed []Attempt
}

// PendingOf returns the unfinished transactions of a stored register, whose state may not have been
// chosen.
func PendingOf(o object.Object) (p Pending) {
	s, _ := stateOf(o)
	if s.intent != nil {
		p.Holder = &s.intent.attempt
	}

	for _, r := range s.records {
		r.attempt.DueMS = r.ms
		p.Committed = append(p.Committed, r.attempt)
	}
	return p
}

// encodeLedger returns the ledger of s as a message. It takes a copy of s, so that the state of an
// ordinary register does not escape to the heap.
func encodeLedger(s state) []byte {
	c := codec.Encoder(nil, slices.Grow)
	codeLedger(&c, &s)
	return c.Output()
}

// decodeLedger is the inverse of encodeLedger. s must have the stored sibling as its value.
func decodeLedger(s state, b []byte) (state, error) {
	isPending := s.value.IsPending()
	if isPending {
		s.value = object.Sibling{}
	}

	c := codec.Decoder(b)
	if codeLedger(&c, &s); c.End() != nil || s.isPending() != isPending {
		return state{}, ErrMalformed
	}
	return s, nil
}

func codeLedger(c *codec.Codec, s *state) {
	c.Signed(1, &s.barrierMS)
	codec.Pointer(c, 2, &s.intent, codeIntent)
	codec.List(c, 3, &s.records, maxRecordedIntents, func(c *codec.Codec, r *commitRecord) {
		codec.One(c, 1, &r.attempt, CodeAttempt)
		c.Signed(2, &r.ms)
		codec.List(c, 3, &r.intents, MaxTransactionKeys, CodeIntentRef)
	})

	if s.isPending() { // The stored sibling then has other attributes than the value.
		codec.One(c, 4, &s.value, codeAttributes)
	}
}

func codeIntent(c *codec.Codec, in *intent) {
	codec.One(c, 1, &in.attempt, CodeAttempt)
	codec.Number(c, 2, &in.replaced, math.MaxUint64)
	codec.One(c, 3, &in.value, codeAttributes)
	c.Bytes(4, &in.value.Value, math.MaxInt)

	e := &in.entry
	c.Fixed(5, &e.op)
	c.Signed(6, &e.stampMS)
	c.Flag(7, &e.isEstimated)
	codec.Number(c, 8, &e.effect, uint64(unchanged))
	codec.Number(c, 9, &e.version, math.MaxUint64)
	codec.Number(c, 10, &e.fence, math.MaxUint64)
	c.Signed(11, &e.ms)
	c.Bytes(12, &e.result, MaxResultBytes)
}

// codeAttributes codes all that a client can read of a sibling, except for its bytes.
func codeAttributes(c *codec.Codec, s *object.Sibling) {
	c.Flag(1, &s.Tombstone)
	c.Text(2, &s.ContentType, math.MaxInt)
	codec.List(c, 3, &s.Meta, object.MaxFields, func(c *codec.Codec, f *object.Field) {
		c.Text(1, &f.Name, math.MaxInt)
		c.Text(2, &f.Value, math.MaxInt)
	})
	c.Signed(4, &s.ModifiedMS)
	c.Signed(5, &s.ExpiresMS)
	c.Flag(6, &s.IsExpiryDefault)
}

// CodeAttempt encodes or decodes an attempt, for messages and for the stored state.
func CodeAttempt(c *codec.Codec, a *Attempt) {
	c.Fixed(1, &a.ID)
	c.ID(2, &a.Coordinator)
	codec.Optional(c, 3, &a.Anchor, CodeKey)
	codec.Number(c, 4, &a.Epoch, math.MaxUint64)
	c.Signed(5, &a.StampMS)
	c.Signed(6, &a.BeganMS)
	c.Fixed(7, &a.Call)
	c.Signed(8, &a.DueMS)
}

// CodeIntentRef encodes or decodes a reference to an intent, for messages and for the stored state.
func CodeIntentRef(c *codec.Codec, r *IntentRef) {
	CodeKey(c, &r.Key)
	codec.Number(c, 3, &r.Version, math.MaxUint64)
}

// CodeKey encodes or decodes a key, for messages and for the stored state.
func CodeKey(c *codec.Codec, k *Key) {
	c.Text(1, &k.Bucket, codec.MaxName)
	c.Text(2, &k.Name, codec.MaxName)
}
