package crdt

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"

	"starling/store/object"
	"starling/store/version"
)

// Errors of [Edit.Apply]. After one, nothing is to be stored.
var (
	ErrWrongKind  = errors.New("crdt: the key holds another kind of value")
	ErrNotInteger = errors.New("crdt: the value is not a 64-bit integer")
	ErrOverflow   = errors.New("crdt: the count would overflow")
	// ErrUnchanged comes with a valid result: the edit has nothing to do.
	ErrUnchanged = errors.New("crdt: nothing to change")
)

// Verb is what an [Edit] does.
type Verb uint8

// The verbs, and what each answers in [Result.N]. The numbers travel between nodes.
const (
	Assign    Verb = iota // replace the key with the string Value; 1
	Delete                // delete the key; 1 if it was there
	Expire                // set the expiry; 1 if the key is there
	Increment             // add Delta to the field Name, which is "" in a string; the new count
	Add                   // set Fields; how many are new
	Remove                // remove Fields; how many were there
)

// Condition is a set of requirements. An edit that misses one does nothing and answers 0.
type Condition uint8

// The conditions. The numbers travel between nodes.
const (
	IfExists     Condition = 1 << iota
	IfExpiring             // the key has an expiry
	IfPersistent           // it has none
	IfLater                // the edit's expiry is later than the key's
	IfEarlier              // it is earlier
	IfAbsent
)

// MaxFields bounds the fields of a set or hash, and so the memory that reading one takes. Only
// a merge of concurrent additions exceeds it.
const MaxFields = 1 << 16

// Edit is a change that depends on what a key holds.
type Edit struct {
	Verb Verb
	// Kind is what the key must hold, unless it is absent. None is anything, and is not for
	// Increment, Add and Remove.
	Kind Kind
	If   Condition
	// ExpiresMS is the expiry for Assign, Expire, and a key that the edit creates, in Unix
	// milliseconds; 0 is never. With KeepExpiry, Assign keeps that of an existing key.
	ExpiresMS  int64
	KeepExpiry bool
	// Fetch asks for [Result.Old].
	Fetch bool

	Value  []byte
	Name   string
	Delta  int64
	Fields []Field // of two with one name, the last counts
}

// Result is what an edit answers.
type Result struct {
	// N depends on the [Verb].
	N int64
	// Existed says whether the key was there before, and Old is the string that it held.
	Existed bool
	Old     []byte
}

// Repeatable reports whether another replica may apply an edit whose outcome is unknown. An
// increment would count twice, the first run of an addition could outlive a later removal,
// and a fetch could answer with what its first run left.
func (e *Edit) Repeatable() bool {
	return e.Verb == Expire || e.Verb != Increment && e.Verb != Add && !e.Fetch
}

// AlwaysDeletes reports whether the edit is a delete without conditions.
func (e *Edit) AlwaysDeletes() bool { return e.Verb == Delete && e.If == 0 }

// ChangesFields reports whether the edit adds, increments or removes fields of a set or hash.
func (e *Edit) ChangesFields() bool { return e.Verb == Remove || e.Grows() }

// Grows reports whether the edit can give a set or hash more content.
func (e *Edit) Grows() bool { return e.Verb == Add || e.Verb == Increment && e.Kind == Hash }

// Apply returns the sibling that replaces all those of o, under a new dot at nowMS, Unix
// milliseconds. Neither it nor the result shares memory with o.
func (e *Edit) Apply(o object.Object, dot version.Dot, nowMS int64) (s object.Sibling, res Result, err error) {
	c := of(o)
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
	switch e.Verb {
	case Assign:
		s = object.Sibling{Dot: dot, ModifiedMS: at.ms, ExpiresMS: e.ExpiresMS, Value: e.Value}
		if e.KeepExpiry && res.Existed {
			s.ExpiresMS = old.ExpiresMS
		}
		return s, res, nil
	case Delete:
		return object.Sibling{Dot: dot, ModifiedMS: at.ms, Tombstone: true}, res, nil
	case Expire:
		for i := range c.lives {
			c.lives[i].expire(e.ExpiresMS, at)
		}
	case Increment:
		if res.N, err = e.count(old); err != nil {
			return s, res, err
		}
		c.open(e, at, nowMS).increment(e.Name, e.Delta, at)
	case Add:
		l, fields := c.open(e, at, nowMS), e.byName()
		res.N = int64(len(fields) - c.remove(fields))
		l.add(fields, at)
	case Remove:
		if res.N = int64(c.remove(e.byName())); res.N == 0 {
			return s, res, ErrUnchanged
		}
	}
	if len(old.Fields)+len(e.Fields) >= MaxFields && len(c.read(nowMS).Fields) > max(MaxFields, len(old.Fields)) {
		return s, res, fmt.Errorf("%w: a set or hash has %d fields at most", object.ErrTooLarge, MaxFields)
	}
	return c.sibling(dot, nowMS), res, nil
}

// applies reports whether the edit's conditions hold, and it has something to work on.
func (e *Edit) applies(old Value) bool {
	if old.Kind == None {
		return e.If&^IfAbsent == 0 && (e.Verb == Assign || e.Verb == Increment || e.Verb == Add)
	}
	holds := IfExists | IfExpiring
	if old.ExpiresMS == 0 {
		holds = IfExists | IfPersistent
	}
	switch cmp.Compare(cmp.Or(e.ExpiresMS, math.MaxInt64), cmp.Or(old.ExpiresMS, math.MaxInt64)) {
	case +1:
		holds |= IfLater
	case -1:
		holds |= IfEarlier
	}
	return e.If&^holds == 0
}

// count is what an increment brings its field to.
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

// keepOnly empties the lives that a reader does not see, so that no edit uncovers them.
func (c *cell) keepOnly(kind Kind, nowMS int64) {
	for i := range c.lives {
		if l := &c.lives[i]; l.kind != kind || l.expired(nowMS) {
			l.entries = nil
		}
	}
}

// open returns the life that takes the entries of an edit, and creates the key if it is absent.
func (c *cell) open(e *Edit, at stamp, nowMS int64) *life {
	for i, l := range slices.Backward(c.lives) {
		if len(l.entries) > 0 {
			return &c.lives[i]
		}
	}
	if len(c.lives) > 0 {
		last := &c.lives[len(c.lives)-1]
		if last.kind == e.Kind && !last.expired(nowMS) {
			// It was emptied field by field. Ending it would lose concurrent additions.
			last.expire(e.ExpiresMS, at)
			return last
		}
		// Just above the old lives, and so below one that another replica begins now.
		c.floor = last.born
		c.floor.dot.Seq++
	}
	c.lives = []life{{born: at, kind: e.Kind, expiresMS: e.ExpiresMS, expirySet: at}}
	return &c.lives[0]
}

// remove removes the fields with these names, and returns how many there were.
func (c *cell) remove(fields map[string][]byte) int {
	found := map[string]bool{}
	for i := range c.lives {
		c.lives[i].entries = slices.DeleteFunc(c.lives[i].entries, func(e entry) bool {
			_, named := fields[e.name]
			if named {
				found[e.name] = true
			}
			return named
		})
	}
	return len(found)
}

func (l *life) expire(expiresMS int64, at stamp) {
	l.expiresMS, l.expirySet = expiresMS, l.expirySet.next(at.dot, at.ms)
}

func (l *life) add(fields map[string][]byte, at stamp) {
	for name, value := range fields {
		l.entries = append(l.entries, entry{name: name, written: at, value: value})
	}
	l.wrote(at)
}

// increment replaces the actor's own sum, which no other actor adds to.
func (l *life) increment(name string, delta int64, at stamp) {
	own := func(e entry) bool { return e.counts && e.name == name && e.written.dot.Actor == at.dot.Actor }
	if i := slices.IndexFunc(l.entries, own); i >= 0 {
		l.entries[i].written = at
		l.entries[i].sum += delta
	} else {
		l.entries = append(l.entries, entry{name: name, written: at, counts: true, sum: delta})
	}
	l.wrote(at)
}

// wrote restores the invariants of a life that has new entries.
func (l *life) wrote(at stamp) {
	l.seen = l.seen.With(at.dot)
	slices.SortFunc(l.entries, byField)
}
