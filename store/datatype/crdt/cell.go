package crdt

import (
	"cmp"
	"slices"

	"starling/store/object"
	"starling/store/version"
)

// stamp orders writes: by time, Unix milliseconds, and then by dot.
type stamp struct {
	ms  int64
	dot version.Dot
}

func (s stamp) compare(t stamp) int { return cmp.Or(cmp.Compare(s.ms, t.ms), s.dot.Compare(t.dot)) }

// next stamps a write that must come after s.
func (s stamp) next(dot version.Dot, nowMS int64) stamp {
	t := stamp{max(s.ms, nowMS), dot}
	if t.compare(s) <= 0 {
		t.ms++
	}
	return t
}

// cell is the state of one key.
type cell struct {
	floor stamp
	lives []life // oldest first; none was born below the floor
}

// life is a key from its creation on.
type life struct {
	born      stamp
	kind      Kind
	expiresMS int64 // 0: never
	expirySet stamp
	seen      version.Vector // covers all entries, also those that were removed
	entries   []entry        // sorted by byField
}

// entry is a value of a field, or all that one actor has added to it.
type entry struct {
	name    string
	written stamp
	value   []byte
	counts  bool // it has a sum, not a value
	sum     int64
}

func byField(a, b entry) int {
	return cmp.Or(cmp.Compare(a.name, b.name), a.written.compare(b.written))
}

func byBirth(a, b life) int { return a.born.compare(b.born) }

func (l *life) expired(nowMS int64) bool { return l.expiresMS != 0 && l.expiresMS <= nowMS }

// newest is the stamp that a write must exceed to replace all of c.
func (c cell) newest() stamp {
	if len(c.lives) == 0 {
		return c.floor
	}
	return c.lives[len(c.lives)-1].born
}

// of joins the siblings of an object. The result shares only the bytes of values with it.
func of(o object.Object) (c cell) {
	for i := range o.Siblings {
		c = join(c, ofSibling(&o.Siblings[i]))
	}
	return c
}

func ofSibling(s *object.Sibling) cell {
	at := stamp{s.ModifiedMS, s.Dot}
	switch {
	case s.Tombstone && s.ExpiresMS != 0:
		// The store has dropped an expired value. Its floor stands, but it must not end
		// its own life, which another replica may have extended.
		return cell{floor: stamp{ms: s.ModifiedMS}}
	case s.Tombstone:
		return cell{floor: at}
	case s.ContentType == encodedType:
		if c, ok := decode(s.Value); ok {
			return c
		}
	}
	return cell{floor: at, lives: []life{{
		born: at, kind: String, expiresMS: s.ExpiresMS, expirySet: at,
		seen: version.Vector{s.Dot}, entries: []entry{{written: at, value: s.Value}},
	}}}
}

// sibling is the inverse of ofSibling.
func (c cell) sibling(dot version.Dot, nowMS int64) object.Sibling {
	// The time is the floor's, since that is all that remains when the store drops the value.
	// An empty cell expires at once, so that its key is purged.
	s := object.Sibling{Dot: dot, ModifiedMS: c.floor.ms, ExpiresMS: nowMS, ContentType: encodedType, Value: c.encode()}
	for _, l := range c.lives {
		if len(l.entries) > 0 {
			s.ExpiresMS = later(s.ExpiresMS, l.expiresMS)
		}
	}
	return s
}

// later is the later of two expiries, where 0 is never.
func later(aMS, bMS int64) int64 {
	if aMS == 0 || bMS == 0 {
		return 0
	}
	return max(aMS, bMS)
}

// join is the least cell that knows all that a or b knows.
func join(a, b cell) cell {
	c := cell{floor: a.floor}
	if b.floor.compare(a.floor) > 0 {
		c.floor = b.floor
	}
	for _, l := range slices.Concat(a.lives, b.lives) {
		if i, both := slices.BinarySearchFunc(c.lives, l, byBirth); both {
			c.lives[i] = joinLives(c.lives[i], l)
		} else if l.born.compare(c.floor) >= 0 {
			c.lives = slices.Insert(c.lives, i, l)
		}
	}
	return c
}

// joinLives joins two copies of one life. An entry that one has seen and lacks was removed.
func joinLives(a, b life) life {
	l := a
	if b.expirySet.compare(a.expirySet) > 0 {
		l = b
	}
	l.seen, l.entries = version.Merge(a.seen, b.seen), nil
	for _, e := range a.entries {
		if _, both := slices.BinarySearchFunc(b.entries, e, byField); both || !b.seen.Covers(e.written.dot) {
			l.entries = append(l.entries, e)
		}
	}
	for _, e := range b.entries {
		if !a.seen.Covers(e.written.dot) {
			l.entries = append(l.entries, e)
		}
	}
	slices.SortFunc(l.entries, byField)
	return l
}

// plain returns the sibling of an object that holds the value of one SET and nothing else,
// as most do; otherwise nil.
func plain(o object.Object) *object.Sibling {
	if len(o.Siblings) == 1 {
		if s := &o.Siblings[0]; !s.Tombstone && s.ContentType != encodedType {
			return s
		}
	}
	return nil
}

func newest(o object.Object) stamp {
	if s := plain(o); s != nil {
		return stamp{s.ModifiedMS, s.Dot}
	}
	return of(o).newest()
}

// Replace stamps s, a value or a tombstone that has its dot, so that it replaces all of o.
// A document that passes [Check] becomes its set or hash. nowMS is in Unix milliseconds.
func Replace(o object.Object, s object.Sibling, nowMS int64) object.Sibling {
	at := newest(o).next(s.Dot, nowMS)
	s.ModifiedMS = at.ms
	if kind, fields, ok := parseDocument(s.ContentType, s.Value); ok {
		return withFields(s, kind, fields)
	}
	return s
}

// Replace is the sibling that replaces all of o with v, which is not absent.
func (v Value) Replace(o object.Object, dot version.Dot, nowMS int64) object.Sibling {
	s := Replace(o, object.Sibling{Dot: dot, ExpiresMS: v.ExpiresMS, Value: v.Bytes}, nowMS)
	if v.Kind == String {
		return s
	}
	return withFields(s, v.Kind, (&Edit{Fields: v.Fields}).byName())
}

// withFields makes a new set or hash of a sibling that has its stamp.
func withFields(s object.Sibling, kind Kind, fields map[string][]byte) object.Sibling {
	at := stamp{s.ModifiedMS, s.Dot}
	l := life{born: at, kind: kind, expiresMS: s.ExpiresMS, expirySet: at}
	l.add(fields, at)
	s.ContentType, s.Value = encodedType, cell{floor: at, lives: []life{l}}.encode()
	return s
}
