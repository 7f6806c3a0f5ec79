package redisvalue

import (
	"cmp"

	"starling/store/object"
	"starling/store/version"
)

// A timestamp orders writes by time in Unix milliseconds, and then by dot.
type timestamp struct {
	ms  int64
	dot version.Dot
}

func (ts timestamp) compare(t timestamp) int {
	return cmp.Or(cmp.Compare(ts.ms, t.ms), ts.dot.Compare(t.dot))
}

// next returns the timestamp for a write that must be ordered after ts.
func (ts timestamp) next(dot version.Dot, nowMS int64) timestamp {
	t := timestamp{max(ts.ms, nowMS), dot}
	if t.compare(ts) <= 0 {
		t.ms++
	}
	return t
}

// state is the CRDT state of one key.
type state struct {
	floor       timestamp
	generations []generation // oldest first; all were created at or after floor
	// blocks holds the encodings of still older generations, all of which have ended. See block.go.
	blocks [][]byte
}

// A generation is the state of a key from one creation until it is replaced or deleted.
type generation struct {
	created   timestamp
	kind      Kind
	expiresMS int64 // 0 means never
	expirySet timestamp
	seen      version.Vector // covers the dots of all entries, including removed ones
	entries   []entry        // sorted by byField
	// isExpiryDefault changes only together with expiresMS and expirySet.
	isExpiryDefault bool
	// follows covers the writes that the creating replica had seen, if it had earlier generations.
	// The key was absent in spite of those writes, so none of them is a renewal. It never changes.
	follows version.Vector
	// lapsedMS, unless zero, is a time after created. The generation does not renew others that had
	// expired by then, because the replica that set its expiry knew that it was too late for them.
	lapsedMS int64
	// isEnded is true if a later generation follows the write that set the expiry. The generation
	// then counts as expired on every clock. isEnded is derived by markEnded, and is not stored.
	isEnded bool
}

// An entry is either a value of a field, or the sum of one actor's increments of that field.
type entry struct {
	name      string
	written   timestamp
	value     []byte
	isCounter bool // true if sum is valid, false if value is
	sum       int64
}

// isPlainString reports whether g holds the value of a SET without any increments.
func (g *generation) isPlainString() bool {
	return g.kind == String && len(g.entries) == 1 && !g.entries[0].isCounter
}

func (g *generation) isRestored() bool { return g.created == restoredGeneration(g.kind) }

func byField(a, b entry) int {
	return cmp.Or(cmp.Compare(a.name, b.name), a.written.compare(b.written))
}

func byCreation(a, b generation) int { return a.created.compare(b.created) }

// newest returns the timestamp that a write must exceed to replace all of st.
func (st state) newest() timestamp {
	if len(st.generations) == 0 {
		return st.floor
	}
	return st.generations[len(st.generations)-1].created
}

// stateOf returns the state of an object, with all renewals applied. Only the bytes of values share
// memory with o.
func stateOf(o object.Object) state {
	c := joinSiblings(o)
	c.spreadRenewals()
	c.markEnded()
	return c
}

func joinSiblings(o object.Object) (c state) {
	if len(o.Siblings) == 1 {
		return siblingState(&o.Siblings[0])
	}

	for i := range o.Siblings {
		c = join(c, siblingState(&o.Siblings[i]))
	}
	return c
}

func siblingState(s *object.Sibling) state {
	at := timestamp{s.ModifiedMS, s.Dot}
	switch {
	case s.Tombstone && s.ExpiresMS != 0:
		// This tombstone replaces an expired value. It still supersedes older generations, but not
		// the value's own generation, whose expiry another replica may have extended.
		return state{floor: timestamp{ms: s.ModifiedMS}}
	case s.Tombstone:
		return state{floor: at}
	case isEncoded(s):
		if c, ok := decode(s.Value); ok {
			return c
		}
	}

	return state{
		floor: at,
		generations: []generation{{
			created:         at,
			kind:            String,
			expiresMS:       s.ExpiresMS,
			isExpiryDefault: s.IsExpiryDefault,
			expirySet:       at,
			seen:            version.Vector{s.Dot},
			entries:         []entry{{written: at, value: s.Value}},
		}},
	}
}

// sibling is the inverse of siblingState.
func (st state) sibling(dot version.Dot, nowMS int64) object.Sibling {
	st.markEnded()
	st.pack()

	// Use the floor as the modification time, because only that time remains when the store drops
	// the value. An empty state expires immediately, so that its key is purged.
	s := object.Sibling{
		Dot:         dot,
		ModifiedMS:  st.floor.ms,
		ExpiresMS:   nowMS,
		ContentType: st.contentType(),
		Value:       st.encode(),
	}

	for _, l := range st.generations {
		if len(l.entries) > 0 && !l.isEnded {
			s.ExpiresMS = object.LaterExpiry(s.ExpiresMS, l.expiresMS)
		}
	}

	return s
}

// Join returns a sibling with the given dot that holds the merged state of all siblings of o. If o
// reads as absent at nowMS, in Unix milliseconds, the sibling expires at that time.
func Join(o object.Object, dot version.Dot, nowMS int64) object.Sibling {
	return stateOf(o).sibling(dot, nowMS)
}

// join returns the least upper bound of a and b.
func join(a, b state) state {
	c := state{floor: a.floor}
	if b.floor.compare(a.floor) > 0 {
		c.floor = b.floor
	}

	as, bs := a.unpacked(), b.unpacked()
	c.generations = make([]generation, 0, max(len(as), len(bs)))
	for len(as) > 0 || len(bs) > 0 {
		var l generation
		switch {
		case len(bs) == 0 || len(as) > 0 && byCreation(as[0], bs[0]) < 0:
			l, as = as[0], as[1:]
		case len(as) == 0 || byCreation(as[0], bs[0]) > 0:
			l, bs = bs[0], bs[1:]
		default:
			l, as, bs = joinGenerations(as[0], bs[0]), as[1:], bs[1:]
		}

		if l.created.compare(c.floor) >= 0 {
			c.generations = append(c.generations, l)
		}
	}

	return c
}

// joinGenerations merges two versions of the same generation. If one version has seen an entry but
// no longer contains it, the entry was removed and is omitted from the result.
func joinGenerations(a, b generation) generation {
	l := a
	if b.compareExpiry(&a) > 0 {
		l = b
	}

	l.lapsedMS = max(a.lapsedMS, b.lapsedMS)
	l.seen = version.Merge(a.seen, b.seen)
	l.entries = JoinObserved(Observed[entry]{a.entries, a.seen}, Observed[entry]{b.entries, b.seen},
		byField, func(e entry) version.Dot { return e.written.dot }, func(e, _ entry) entry { return e })
	return l
}

// singleSetSibling returns the only sibling of o if it is the value of a single SET, which is the
// common case. Otherwise it returns nil.
func singleSetSibling(o object.Object) *object.Sibling {
	if len(o.Siblings) == 1 {
		if s := &o.Siblings[0]; !s.Tombstone && !isEncoded(s) {
			return s
		}
	}
	return nil
}

func newest(o object.Object) timestamp {
	if s := singleSetSibling(o); s != nil {
		return timestamp{s.ModifiedMS, s.Dot}
	}
	return stateOf(o).newest()
}

// Replace returns s with a timestamp that supersedes every sibling of o. s must be a value or
// tombstone that already has a dot. A JSON document that passes [Check] is converted to a set or
// hash. nowMS is in Unix milliseconds.
func Replace(o object.Object, s object.Sibling, nowMS int64) object.Sibling {
	at := newest(o).next(s.Dot, nowMS)
	s.ModifiedMS = at.ms
	if kind, fields, ok := parseDocument(s.ContentType, s.Value); ok {
		return withFields(s, kind, fields)
	}
	return s
}

// Replace returns a sibling that overwrites o with the value v, which must not be absent.
func (v Value) Replace(o object.Object, dot version.Dot, nowMS int64) object.Sibling {
	s := Replace(o, object.Sibling{
		Dot:             dot,
		ExpiresMS:       v.ExpiresMS,
		IsExpiryDefault: v.IsExpiryDefault,
		Value:           v.Bytes,
	}, nowMS)

	if v.Kind == String {
		return s
	}
	return withFields(s, v.Kind, v.Fields)
}

// withFields turns a timestamped sibling into a new set or hash with the given fields, whose
// names must differ.
func withFields(s object.Sibling, kind Kind, fields []Field) object.Sibling {
	at := timestamp{s.ModifiedMS, s.Dot}
	l := generation{
		created:         at,
		kind:            kind,
		expiresMS:       s.ExpiresMS,
		isExpiryDefault: s.IsExpiryDefault,
		expirySet:       at,
	}

	l.add(fields, at)
	s.ContentType = object.RedisStateType
	s.Value = state{floor: at, generations: []generation{l}}.encode()
	return s
}
