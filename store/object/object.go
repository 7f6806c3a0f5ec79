package object

import (
	"cmp"
	"math"
	"slices"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/protobuf/encoding/protowire"

	"starling/store/version"
)

// Ref identifies an object by its partition, bucket and key.
type Ref struct {
	Partition   uint32
	Bucket, Key string
}

// Compare orders keys as the store does: by partition, then by bucket, then by key.
func (r Ref) Compare(other Ref) int {
	return cmp.Or(cmp.Compare(r.Partition, other.Partition),
		cmp.Compare(r.Bucket, other.Bucket), cmp.Compare(r.Key, other.Key))
}

// OpID identifies a put across all of its retries. The zero OpID means that the put has no ID, and
// never matches another put.
type OpID [16]byte

// IsZero reports whether id is the zero OpID.
func (id OpID) IsZero() bool { return id == OpID{} }

// OpPrefixBytes is the number of leading bytes that an OpID shares with the IDs of its rewrites.
const OpPrefixBytes = 12

// ForRewrite returns a new ID under which the value of the put id can be written a second time. The
// caller supplies a random ID to make the result unique. With the same ID, the [Replaced] record of
// the first version would remove the second. Puts and merges treat the two IDs as unrelated, but
// [OpID.IsSamePut] matches them, so that reads return the value only once.
func (id OpID) ForRewrite(random OpID) OpID {
	copy(random[:], id[:OpPrefixBytes])
	if random == id {
		random[len(random)-1] ^= 1
	}
	return random
}

// IsSamePut reports whether id and other identify the same put, either directly or through
// [OpID.ForRewrite]. It is false if either is zero.
func (id OpID) IsSamePut(other OpID) bool {
	return !id.IsZero() && !other.IsZero() && [OpPrefixBytes]byte(id[:]) == [OpPrefixBytes]byte(other[:])
}

// Attempt records whether a put may have been sent more than once. If the outcome of a put is
// unknown, the coordinator or client resends it to another replica, and both replicas may assign it
// a dot.
type Attempt uint8

// The values of [Attempt].
const (
	AttemptOnly  Attempt = iota // the put is never retried
	AttemptFirst                // the first attempt, which may be retried
	AttemptRetry                // possibly a retry of an earlier attempt
)

// Field is one item of user metadata.
type Field struct{ Name, Value string }

// Sibling is one value of a key that no other value has superseded.
type Sibling struct {
	// Dot uniquely identifies the write among all writes to the key.
	Dot version.Dot
	// Op identifies the put that created the sibling. It is zero if unknown.
	Op OpID
	// Attempt records whether that put may have other attempts. See [Replaced].
	Attempt Attempt
	// Tombstone marks a delete or, if ExpiresMS is set, an expired value whose content was dropped.
	Tombstone bool
	// IsExpiryDefault is true if ExpiresMS came from the bucket's TTL. Once the bucket has no TTL,
	// an edit removes such an expiry. Redis commands treat the key as having no expiry.
	IsExpiryDefault bool
	// Rank orders the sibling after the values that its writer had seen. It is 0 if no put to the
	// key may have had several attempts. Floor is the highest rank that this attempt at a blind
	// write has superseded, or 0. [Object.Update] sets both; see basis.go.
	Rank, Floor uint64 `rpc:"-"`
	// Basis is an optional input of [Object.Update]. It is never stored.
	Basis *Basis `rpc:"-"`
	// ContentType and Meta are stored on behalf of the client. Meta is sorted by name and has at
	// most [MaxFields] items.
	ContentType string
	Meta        []Field
	// Value must not be modified, because in a decoded object it aliases the input buffer.
	Value []byte
	// ModifiedMS is the time of the write on the coordinator's clock, in Unix milliseconds.
	ModifiedMS int64
	// ExpiresMS is the time at which the value expires, in Unix milliseconds, or 0 if it never
	// expires.
	ExpiresMS int64
}

// Expired reports whether the sibling has expired at nowMS, in Unix milliseconds.
func (s Sibling) Expired(nowMS int64) bool { return s.ExpiresMS != 0 && s.ExpiresMS <= nowMS }

// DeadAtMS returns the time from which the sibling is invisible to reads, in Unix milliseconds.
// This is the expiry time if there is one, the deletion time for a tombstone, and [math.MaxInt64]
// otherwise.
func (s *Sibling) DeadAtMS() int64 {
	switch {
	case s.ExpiresMS != 0:
		return s.ExpiresMS
	case s.Tombstone:
		return s.ModifiedMS
	}
	return math.MaxInt64
}

// contentSize returns the combined size in bytes of the value, content type and metadata, which is
// the space saved by dropping the value.
func (s *Sibling) contentSize() int {
	n := len(s.Value) + len(s.ContentType)
	for _, f := range s.Meta {
		n += f.size()
	}
	return n
}

// Object is a replica's complete state for one key: the dots that it has seen, and the values that
// have not been superseded. Siblings are sorted by dot, have distinct dots, and are all covered by
// Vector. The zero Object represents a key that was never written. An Object and everything that it
// references are immutable once shared.
type Object struct {
	Vector   version.Vector
	Siblings []Sibling
	// Replaced lists superseded puts that might arrive again under a different dot. A sibling
	// belongs to one of these puts only if [Replaced.Outranks] is false.
	Replaced []Replaced
}

// Entry pairs an object with its Ref.
type Entry struct {
	Ref    Ref
	Object Object
}

// A ListedEntry is an entry that may lack the content of its siblings.
type ListedEntry struct {
	Entry
	// OmittedBytes is the number of bytes by which the whole object is larger.
	OmittedBytes int
}

// Hint is an object that a store holds on behalf of another node that was unavailable when it was
// written.
type Hint struct {
	Target [16]byte // store UUID of the intended recipient
	Ref    Ref
	Object Object
}

// HintTotals is the number and total size of the hints that a store holds for one target node.
type HintTotals struct {
	Target       [16]byte
	Hints, Bytes int64
}

// WriteResult is the result of a write on one replica. The write is visible immediately, but may
// not be durable yet.
type WriteResult struct {
	// Object is the replica's object after the write.
	Object Object
	// Base, if not absent, is the object that the put replaced, without its values. It can allow
	// another replica to merge Object without first reading its own object.
	Base Object
	// Dot is the dot assigned to a put. It is zero for a merge.
	Dot version.Dot
	// Changed is true if the write modified the replica's object.
	Changed bool
	// Wait blocks until the write has reached the store's configured durability. It is never nil
	// and may be called at most once.
	Wait func() error
	// OnDurable, if non-nil, is an alternative to Wait that does not tie up a goroutine. It calls
	// the given function, possibly immediately, with the error that Wait would return. The function
	// must not block.
	OnDurable func(func(error))
}

// Absent reports whether o has no record of any write. An object that contains only tombstones is
// not absent.
func (o Object) Absent() bool { return len(o.Vector) == 0 && len(o.Siblings) == 0 }

// A register (a key of a linearizable bucket) stores its Paxos ballots as vector entries under
// these two reserved actors. See package register. The values are "accepted" and "promised" in
// ASCII.
const (
	AcceptedActor version.Actor = 0x6163636570746564
	PromisedActor version.Actor = 0x70726f6d69736564
)

// IsRegister reports whether o is a replica's state for a key of a linearizable bucket.
func (o Object) IsRegister() bool {
	return len(o.Vector) > 0 && o.Vector[len(o.Vector)-1].Actor == PromisedActor
}

// DeadAtMS returns the time from which no sibling of o is visible to reads, in Unix milliseconds.
// It is the latest [Sibling.DeadAtMS], and is never negative.
func (o Object) DeadAtMS() int64 {
	last := int64(0)
	for i := range o.Siblings {
		last = max(last, o.Siblings[i].DeadAtMS())
	}
	return last
}

// find returns the index at which the sibling with dot d is stored or would be inserted, and
// whether it exists.
func (o Object) find(d version.Dot) (int, bool) {
	return slices.BinarySearchFunc(o.Siblings, d, func(s Sibling, d version.Dot) int { return s.Dot.Compare(d) })
}

// Equal reports whether o and p have the same vector, sibling dots and replaced puts. Equal objects
// of the same key hold the same values, except for expired values that one of them has dropped.
func (o Object) Equal(p Object) bool {
	return o.Vector.Equal(p.Vector) && slices.Equal(o.Replaced, p.Replaced) &&
		slices.EqualFunc(o.Siblings, p.Siblings, func(s, t Sibling) bool { return s.Dot == t.Dot })
}

// Supersedes reports whether o records every sibling of p as superseded, so that none of them would
// survive a merge.
func (o Object) Supersedes(p Object) bool {
	for i := range p.Siblings {
		d := p.Siblings[i].Dot
		if _, kept := o.find(d); kept || !o.Vector.Covers(d) {
			return false
		}
	}
	return true
}

// ClearContent removes the value, content type and metadata of s. It keeps the fields that
// determine whether s survives a [Merge].
func (s *Sibling) ClearContent() {
	s.Value = nil
	s.ContentType = ""
	s.Meta = nil
}

// OmittedStateType is the content type of a listed tombstone whose state was not loaded.
// It is never stored.
const OmittedStateType = "\x00omitted"

// WithoutValues returns a copy of o without the siblings' values, content types and metadata.
func (o Object) WithoutValues() Object {
	siblings := slices.Clone(o.Siblings)
	for i := range siblings {
		siblings[i].ClearContent()
	}

	o.Siblings = siblings
	return o
}

// The content types of siblings that hold the state of a map or a counter (see package datatype).
// They end in the format version. Clients cannot store them, because their content types may not
// contain control characters.
const (
	MapStateType     = "\x00map2"
	CounterStateType = "\x00count2"
)

// GarbageFlag is set in the first byte of a state that holds expired or removed data, which only
// the purge may drop.
const GarbageFlag = 1

// HoldsState reports whether s holds the state of a map or a counter.
func (s Sibling) HoldsState() bool {
	return s.ContentType == MapStateType || s.ContentType == CounterStateType
}

// HasGarbage reports whether s holds a state that has [GarbageFlag] set.
func (s Sibling) HasGarbage() bool {
	return mayBeRenewed(s) && len(s.Value) > 0 && s.Value[0]&GarbageFlag != 0
}

// keepsExpired reports whether the expired values of o must be kept until the key is purged. An
// expired map still records which fields it removed and which requests it applied, and a late write
// or a retry would otherwise bring those back.
func (o Object) keepsExpired() bool { return slices.ContainsFunc(o.Siblings, mayBeRenewed) }

// RedisStateType is the content type of a sibling that holds the state of a Redis set, hash or
// counter (see package redisvalue). Like [MapStateType], it ends in the format version.
const RedisStateType = "\x00cells2"

// mayBeRenewed reports whether a concurrent write can extend the lifetime of s without holding a
// copy of it. That is true of maps, counters, and Redis sets and hashes.
func mayBeRenewed(s Sibling) bool { return s.HoldsState() || s.ContentType == RedisStateType }

// PendingType is the content type of a register's sibling while a transaction has left work on the
// key. Such a sibling is never dead, so its key is not purged. Its ModifiedMS is the time from
// which the work may have been abandoned. The register's state holds the attributes of the actual
// value.
const PendingType = "\x00pending"

// IsPending reports whether s has [PendingType].
func (s *Sibling) IsPending() bool { return s.ContentType == PendingType }

// IsPending reports whether o is a register whose sibling has [PendingType].
func (o Object) IsPending() bool { return len(o.Siblings) == 1 && o.Siblings[0].IsPending() }

// minDropBytes is the smallest content size at which dropping an expired value is worthwhile.
// Dropping rewrites the object, and the remaining tombstone and key take about this much space.
const minDropBytes = 128

// DropAtMS returns the time at which the expired values of o should be dropped, in Unix
// milliseconds. It returns [math.MaxInt64] if no value is large enough to be worth dropping, if a
// value never expires, or if o must keep its expired values until it is purged. A register
// has such a time too, but drops its value through consensus instead of [Object.DropExpired].
// For a pending register, it is the time at which its work is due.
func (o Object) DropAtMS() int64 {
	if o.IsPending() {
		return o.Siblings[0].ModifiedMS
	}

	for i := range o.Siblings {
		if s := &o.Siblings[i]; !s.Tombstone && s.contentSize() >= minDropBytes && !o.keepsExpired() {
			return o.DeadAtMS()
		}
	}
	return math.MaxInt64
}

// DropExpired replaces the values of o with tombstones if all siblings were dead before beforeMS,
// in Unix milliseconds. Otherwise it returns o unchanged, because a map bucket still
// reads an expired value together with the live ones. The tombstones keep the dots and all other
// fields that puts and merges depend on, so the result is Equal to o.
func (o Object) DropExpired(beforeMS int64) Object {
	if o.DeadAtMS() >= beforeMS || o.IsRegister() || o.keepsExpired() {
		return o
	}

	o.Siblings = slices.Clone(o.Siblings)
	for i := range o.Siblings {
		if s := &o.Siblings[i]; s.ExpiresMS != 0 {
			*s = Sibling{
				Dot:        s.Dot,
				Op:         s.Op,
				Attempt:    s.Attempt,
				Rank:       s.Rank,
				Floor:      s.Floor,
				Tombstone:  true,
				ModifiedMS: s.ModifiedMS,
				ExpiresMS:  s.ExpiresMS,
			}
		}
	}

	return o
}

// FindOp reports whether the put op has been applied to o, either as a sibling or as a replaced
// put. If it is a sibling, FindOp also returns its dot. The zero OpID is never found.
func (o Object) FindOp(op OpID) (d version.Dot, known bool) {
	if op.IsZero() {
		return version.Dot{}, false
	}

	for i := range o.Siblings {
		if o.Siblings[i].Op == op {
			return o.Siblings[i].Dot, true
		}
	}
	return version.Dot{}, o.isReplaced(op)
}

// Live returns the siblings that are visible at nowMS, in Unix milliseconds, sorted by dot. It
// omits tombstones and expired values. If a retried put has several dots, only the smallest is
// returned.
func (o Object) Live(nowMS int64) []Sibling {
	isVisible := func(i int) bool {
		s := &o.Siblings[i]
		return !s.Tombstone && !s.Expired(nowMS) && !isDuplicate(o.Siblings[:i], s, nowMS)
	}

	for i := range o.Siblings {
		if isVisible(i) {
			continue
		}

		out := slices.Clone(o.Siblings[:i])
		for j := i + 1; j < len(o.Siblings); j++ {
			if isVisible(j) {
				out = append(out, o.Siblings[j])
			}
		}
		return out
	}

	return o.Siblings
}

// isDuplicate reports whether one of the earlier siblings is a live value from the same put as s.
func isDuplicate(earlier []Sibling, s *Sibling, nowMS int64) bool {
	if s.Op.IsZero() {
		return false
	}

	for i := range earlier {
		if e := &earlier[i]; e.Op.IsSamePut(s.Op) && !e.Tombstone && !e.Expired(nowMS) {
			return true
		}
	}
	return false
}

// field is one decoded protobuf field. int holds a numeric value, and bytes holds a
// length-delimited value.
type field struct {
	num   protowire.Number
	int   uint64
	bytes []byte
}

// message describes the known fields of one protobuf message type.
type message struct {
	types    []protowire.Type   // wire types, indexed by field number
	repeated []protowire.Number // fields that may occur more than once
	// zero is the field that is encoded even when its value is zero, or 0 if there is none.
	zero protowire.Number
}

const unusedField protowire.Type = -1

var (
	objectFields = message{
		types: []protowire.Type{
			unusedField,
			objectVector:   protowire.BytesType,
			objectSibling:  protowire.BytesType,
			objectReplaced: protowire.BytesType,
		},
		repeated: []protowire.Number{objectSibling, objectReplaced},
	}
	siblingFields = message{
		types: []protowire.Type{
			unusedField,
			siblingActor:       protowire.Fixed64Type,
			siblingSeq:         protowire.VarintType,
			siblingOp:          protowire.BytesType,
			siblingTombstone:   protowire.VarintType,
			siblingContentType: protowire.BytesType,
			siblingMeta:        protowire.BytesType,
			siblingModified:    protowire.VarintType,
			siblingExpires:     protowire.VarintType,
			siblingValue:       protowire.BytesType,
			siblingAttempt:     protowire.VarintType,
			siblingDefaultTTL:  protowire.VarintType,
			retiredSince:       protowire.VarintType,
			siblingRank:        protowire.VarintType,
			siblingFloor:       protowire.VarintType,
			retiredHistory:     protowire.BytesType,
		},
		repeated: []protowire.Number{siblingMeta},
		zero:     siblingActor,
	}
	metaFields = message{
		types: []protowire.Type{unusedField, metaName: protowire.BytesType, metaValue: protowire.BytesType},
	}
	replacedFields = message{
		types: []protowire.Type{
			unusedField,
			replacedOp:       protowire.BytesType,
			replacedModified: protowire.VarintType,
			replacedRetried:  protowire.VarintType,
			replacedRank:     protowire.VarintType,
		},
	}
)

// next decodes the field at the start of b and returns the remaining bytes. last is the number of
// the previous field.
func (m *message) next(last protowire.Number, b []byte) (f field, rest []byte, err error) {
	num, typ, n := protowire.ConsumeTag(b)
	if n < 0 || n != protowire.SizeTag(num) {
		return f, nil, malformed("invalid field tag")
	}

	f.num, rest = num, b[n:]
	known := int(num) < len(m.types)
	switch {
	case num < last:
		return f, nil, malformed("field %d is out of order after field %d", num, last)
	case known && m.types[num] != typ:
		return f, nil, malformed("field %d has unexpected wire type %d", num, typ)
	case known && num == last && !slices.Contains(m.repeated, num):
		return f, nil, malformed("duplicate field %d", num)
	}

	rest, err = f.consume(typ, rest)
	if err != nil {
		return f, nil, err
	}
	if known && num != m.zero && f.int == 0 && len(f.bytes) == 0 && !slices.Contains(m.repeated, num) {
		return f, nil, malformed("field %d is zero and must be omitted", num)
	}
	return f, rest, nil
}

// consume decodes a field's value from b and returns the remaining bytes.
func (f *field) consume(typ protowire.Type, b []byte) (rest []byte, err error) {
	n := -1
	switch typ {
	case protowire.VarintType:
		f.int, n = protowire.ConsumeVarint(b)
		if n > 0 && n != protowire.SizeVarint(f.int) {
			n = -1
		}
	case protowire.Fixed64Type:
		f.int, n = protowire.ConsumeFixed64(b)
	case protowire.Fixed32Type:
		_, n = protowire.ConsumeFixed32(b)
	case protowire.BytesType:
		f.bytes, n = protowire.ConsumeBytes(b)
		if n > 0 && n != protowire.SizeBytes(len(f.bytes)) {
			n = -1
		}
	}

	if n < 0 {
		return nil, malformed("field %d has an invalid value", f.num)
	}
	return b[n:], nil
}

// Hash returns the fingerprint that replicas compare. It is the XXH64 (seed 0) of the bucket, a
// zero byte, the key, a zero byte, the encoded vector, the siblings' dots and the IDs of the
// replaced puts. Values are not hashed, because a dot identifies its value. The hash is 0 only for
// an absent object. It is part of the wire format.
func (o Object) Hash(bucket, key string) uint64 {
	if o.Absent() {
		return 0
	}

	var d xxhash.Digest
	d.Reset()
	var stack [128]byte
	buf := append(append(stack[:0], bucket...), 0)
	_, _ = d.Write(buf) // writes to a Digest never fail
	_, _ = d.WriteString(key)

	buf = version.AppendVector(append(buf[:0], 0), o.Vector)
	for i := range o.Siblings {
		buf = version.AppendDot(buf, o.Siblings[i].Dot)
	}

	for i := range o.Replaced {
		buf = append(buf, o.Replaced[i].Op[:]...)
	}

	_, _ = d.Write(buf)
	if h := d.Sum64(); h != 0 {
		return h
	}
	return 1
}

// Digest summarizes one key, so that replicas can compare it without transferring the object.
type Digest struct {
	Ref Ref
	// Hash is the result of [Object.Hash], and Vector is the object's version vector.
	Hash   uint64
	Vector version.Vector
}

// Record is an idempotency record, which a store keeps for one operation on a key.
type Record struct {
	Ref Ref
	// Tag identifies the operation among all operations on the key.
	Tag uint64
	// Value is supplied by the caller and is opaque to the store.
	Value []byte
}

// LaterExpiry returns the later of two expiry times, where 0 means never.
func LaterExpiry(aMS, bMS int64) int64 {
	if aMS == 0 || bMS == 0 {
		return 0
	}
	return max(aMS, bMS)
}
