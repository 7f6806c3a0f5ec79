package redisvalue

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"starling/store/object"
	"starling/store/version"
)

// Errors returned by [Edit.Apply]. The caller must not store anything after an error.
var (
	ErrWrongKind  = errors.New("redisvalue: the key holds another kind of value")
	ErrNotInteger = errors.New("redisvalue: the value is not a 64-bit integer")
	ErrOverflow   = errors.New("redisvalue: the count would overflow")
	// ErrUnchanged means that the edit has no effect. The accompanying result is valid.
	ErrUnchanged = errors.New("redisvalue: nothing to change")
)

// Verb is the operation that an [Edit] performs.
type Verb uint8

// The supported operations. "Returns" refers to [Result.N]. The numeric values are part of the wire
// format.
const (
	Assign    Verb = iota // replaces the key with the string Value; returns 1
	Delete                // deletes the key; returns 1 if it existed
	Expire                // sets the expiry; returns 1 if the key exists
	Increment             // adds Delta to the field Name ("" for a string); returns the new count
	Add                   // sets Fields; returns how many are new
	Remove                // removes Fields; returns how many existed
)

// MaxVerb and MaxKind are the highest valid values of [Verb] and [Kind].
const MaxVerb, MaxKind = Remove, Hash

// Condition is a set of preconditions. If any is not met, the edit does nothing and returns 0.
type Condition uint8

// The conditions. They refer to [Value.RequestedExpiryMS]. The numbers are part of the wire format.
const (
	IfExists     Condition = 1 << iota
	IfExpiring             // the key has an expiry
	IfPersistent           // the key has no expiry
	IfLater                // the edit's expiry is later than the key's
	IfEarlier              // the edit's expiry is earlier than the key's
	IfAbsent
)

// MaxFields limits the number of fields in a set or hash, and so the memory needed to read it. Only
// a merge of concurrent additions can exceed it.
const MaxFields = 1 << 16

var errTooManyFields = fmt.Errorf("%w: a set or hash may have at most %d fields", object.ErrTooLarge, MaxFields)

// Edit is a change whose effect depends on the key's current value.
type Edit struct {
	Verb Verb
	// Kind is the kind of value that the key must hold if it exists. None allows any kind, and is
	// invalid for Increment, Add and Remove.
	Kind Kind
	If   Condition
	// ExpiresMS is the expiry for Assign, for Expire, and for a key that the edit creates, in Unix
	// milliseconds. Zero means never. If KeepExpiry is set, Assign preserves the expiry of an
	// existing key. IsExpiryDefault is true if ExpiresMS comes from the bucket's default TTL. Such
	// an edit also renews the default expiry of an existing key, even if KeepExpiry is set. A write
	// without any expiry removes a default expiry, because the bucket no longer has a TTL.
	ExpiresMS       int64
	KeepExpiry      bool
	IsExpiryDefault bool
	// Fetch requests the previous value in [Result.Old].
	Fetch bool

	Value  []byte
	Name   string
	Delta  int64
	Fields []Field // If a name occurs twice, the last one wins.
}

// Result is the reply to an edit.
type Result struct {
	// N depends on the [Verb].
	N int64
	// Existed is true if the key existed before the edit. Old is its previous string value.
	Existed bool
	Old     []byte
}

// Repeatable reports whether another replica may retry an edit whose outcome is unknown. A retried
// increment would count twice, the first attempt of an addition could survive a later removal, and
// a retried fetch could return the value that its first attempt wrote.
func (e *Edit) Repeatable() bool {
	return e.Verb == Expire || e.Verb != Increment && e.Verb != Add && !e.Fetch
}

// AlwaysDeletes reports whether the edit is a delete without conditions.
func (e *Edit) AlwaysDeletes() bool { return e.Verb == Delete && e.If == 0 }

// ChangesFields reports whether the edit adds, increments or removes fields of a set or hash.
func (e *Edit) ChangesFields() bool { return e.Verb == Remove || e.CanGrow() }

// CanGrow reports whether the edit can increase the size of a set or hash.
func (e *Edit) CanGrow() bool { return e.Verb == Add || e.Verb == Increment && e.Kind == Hash }

// Apply returns the sibling that replaces all siblings of o, with the given new dot and the time
// nowMS in Unix milliseconds. Neither the sibling nor the result shares memory with o.
func (e *Edit) Apply(o object.Object, dot version.Dot, nowMS int64) (s object.Sibling, res Result, err error) {
	c := stateOf(o)
	old := c.read(nowMS)
	res.Existed = old.Kind != None
	if res.Existed && e.Kind != None && e.Kind != old.Kind {
		return s, res, ErrWrongKind
	}
	if e.Fetch {
		res.Old = bytes.Clone(old.Bytes)
	}
	if !e.applies(old) {
		return s, res, ErrUnchanged
	}

	res.N = 1
	at := c.newest().next(dot, nowMS)
	c.keepOnly(old.Kind, nowMS)

	isRenewal := old.IsExpiryDefault && (e.IsExpiryDefault || e.ExpiresMS == 0 && e.Verb != Expire)
	if isRenewal {
		c.setExpiry(e, at, nowMS)
	}

	switch e.Verb {
	case Assign:
		s = object.Sibling{
			Dot:             dot,
			ModifiedMS:      at.ms,
			ExpiresMS:       e.ExpiresMS,
			IsExpiryDefault: e.IsExpiryDefault,
			Value:           e.Value,
		}

		if e.KeepExpiry && res.Existed && !isRenewal {
			s.ExpiresMS = old.ExpiresMS
			s.IsExpiryDefault = old.IsExpiryDefault
		}
		return s, res, nil
	case Delete:
		return object.Sibling{Dot: dot, ModifiedMS: at.ms, Tombstone: true}, res, nil
	case Expire:
		c.setExpiry(e, at, nowMS)
	case Increment:
		if res.N, err = e.count(old); err != nil {
			return s, res, err
		}
		c.openGeneration(e, o.Vector, at, nowMS).increment(e.Name, e.Delta, at)
	case Add:
		l := c.openGeneration(e, o.Vector, at, nowMS)
		fields := e.byName()
		res.N = int64(len(fields) - c.remove(e.Kind, fields, nowMS))
		l.add(sortFields(slices.Clone(e.Fields)), at)
	case Remove:
		res.N = int64(c.remove(e.Kind, e.byName(), nowMS))
		if res.N == 0 {
			return s, res, ErrUnchanged
		}
	}

	if len(old.Fields)+len(e.Fields) >= MaxFields && len(c.read(nowMS).Fields) > max(MaxFields, len(old.Fields)) {
		return s, res, errTooManyFields
	}
	return c.sibling(dot, nowMS), res, nil
}

// applies reports whether the edit's conditions hold, and the key either exists or can be created
// by the edit.
func (e *Edit) applies(old Value) bool {
	if old.Kind == None {
		return e.If&^IfAbsent == 0 && (e.Verb == Assign || e.Verb == Increment || e.Verb == Add)
	}

	oldMS := old.RequestedExpiryMS()
	if e.Verb == Expire && e.ExpiresMS == 0 { // PERSIST also removes a default expiry.
		oldMS = old.ExpiresMS
	}

	satisfied := IfExists | IfExpiring
	if oldMS == 0 {
		satisfied = IfExists | IfPersistent
	}

	switch compareExpiryTimes(e.ExpiresMS, oldMS) {
	case +1:
		satisfied |= IfLater
	case -1:
		satisfied |= IfEarlier
	}

	return e.If&^satisfied == 0
}

// count returns the value of the field after the increment.
func (e *Edit) count(old Value) (int64, error) {
	value, ok := old.Field(e.Name)
	if old.Kind == String {
		value = old.Bytes
	} else if !ok {
		return e.Delta, nil
	}

	n, ok := ParseInt(value)
	switch {
	case !ok:
		return 0, ErrNotInteger
	case (n+e.Delta > n) != (e.Delta > 0):
		return 0, ErrOverflow
	}
	return n + e.Delta, nil
}

func (e *Edit) byName() map[string][]byte {
	fields := make(map[string][]byte, len(e.Fields))
	for _, f := range e.Fields {
		fields[f.Name] = f.Value
	}
	return fields
}

// keepOnly clears the unexpired generations that are not of the given kind. Reads already
// ignore them, and a later edit must not make them visible.
func (st *state) keepOnly(kind Kind, nowMS int64) {
	for i := range st.generations {
		if l := &st.generations[i]; l.kind != kind && !l.expired(nowMS) {
			l.entries = nil
		}
	}
}

// longestLived returns the visible generation that expires last, or nil if the key is absent. It
// returns a restored generation only if there is no other, because any SET or DEL ends it.
func (st *state) longestLived(nowMS int64) (best *generation) {
	for i, l := range slices.Backward(st.generations) {
		if len(l.entries) == 0 || l.expired(nowMS) {
			continue
		}

		if best == nil || !l.isRestored() && object.LaterExpiry(best.expiresMS, l.expiresMS) != best.expiresMS {
			best = &st.generations[i]
		}
	}
	return best
}

// openGeneration returns the generation to which e should add its entries. It starts a new
// generation if the key is absent. seen is the vector of the object that holds st.
func (st *state) openGeneration(e *Edit, seen version.Vector, at timestamp, nowMS int64) *generation {
	if l := st.longestLived(nowMS); l != nil {
		return l
	}

	var follows version.Vector
	if len(st.generations) > 0 {
		last := &st.generations[len(st.generations)-1]
		if last.kind == e.Kind && !last.expired(nowMS) {
			// The key is empty only because all its fields were removed. Reuse the generation,
			// because replacing it would discard concurrent additions.
			last.expire(e, at)
			last.lapsedMS = max(last.lapsedMS, at.ms)
			return last
		}

		// Raising the floor would also end a generation that another replica has renewed.
		follows = seen
	}

	st.generations = append(st.generations, generation{
		created:         at,
		kind:            e.Kind,
		expiresMS:       e.ExpiresMS,
		isExpiryDefault: e.IsExpiryDefault,
		expirySet:       at,
		follows:         follows,
	})

	return &st.generations[len(st.generations)-1]
}

// remove removes the fields with these names, and returns how many were visible. It includes the
// expired generations, so that a renewal does not bring back a removed or overwritten field.
func (st *state) remove(kind Kind, fields map[string][]byte, nowMS int64) int {
	st.removePacked(kind, fields)

	found := map[string]bool{}
	for i, l := range st.generations {
		if l.kind != kind {
			continue
		}

		st.generations[i].entries = slices.DeleteFunc(l.entries, func(e entry) bool {
			_, named := fields[e.name]
			if named && !l.expired(nowMS) {
				found[e.name] = true
			}
			return named
		})
	}

	return len(found)
}

func (g *generation) expire(e *Edit, at timestamp) {
	if e.IsExpiryDefault { // Within one millisecond, the old expiry could win; see compareExpiry.
		at.ms = max(at.ms, g.expirySet.ms+1)
	}

	g.expiresMS = e.ExpiresMS
	g.isExpiryDefault = e.IsExpiryDefault
	g.expirySet = g.expirySet.next(at.dot, at.ms)
}

func (g *generation) add(fields []Field, at timestamp) {
	g.entries = slices.Grow(g.entries, len(fields))
	for _, f := range fields {
		g.entries = append(g.entries, entry{name: f.Name, written: at, value: f.Value})
	}
	g.recordWrite(at)
}

// increment adds delta to the actor's own sum, which no other actor modifies.
func (g *generation) increment(name string, delta int64, at timestamp) {
	isOwn := func(e entry) bool { return e.isCounter && e.name == name && e.written.dot.Actor == at.dot.Actor }
	if i := slices.IndexFunc(g.entries, isOwn); i >= 0 {
		g.entries[i].written = at
		g.entries[i].sum += delta
	} else {
		g.entries = append(g.entries, entry{name: name, written: at, isCounter: true, sum: delta})
	}
	g.recordWrite(at)
}

// recordWrite restores the invariants of a generation after entries were added.
func (g *generation) recordWrite(at timestamp) {
	g.seen = g.seen.With(at.dot)
	slices.SortFunc(g.entries, byField)
}
