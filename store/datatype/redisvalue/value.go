package redisvalue

import (
	"iter"
	"slices"
	"strconv"

	"starling/store/object"
)

// Kind is the type of a key's value.
type Kind uint8

// The kinds of value. A counter is a string of digits. The numbers are part of the storage format.
const (
	None Kind = iota
	String
	Set
	Hash
)

// String returns the name that the TYPE command reports.
func (k Kind) String() string { return [...]string{"none", "string", "set", "hash"}[k] }

// Field is a field of a hash or, without a value, a member of a set.
type Field struct {
	Name  string
	Value []byte
}

// Value is the result of reading a key. The zero Value represents an absent key.
type Value struct {
	Kind Kind
	// Bytes is a string's content.
	Bytes []byte
	// Fields holds the fields of a set or hash, sorted by name. There is at least one.
	Fields []Field
	// ModifiedMS is the time of the latest write to the value. ExpiresMS is when the key expires,
	// or 0 for never. Both are in Unix milliseconds.
	ModifiedMS, ExpiresMS int64
	// IsExpiryDefault is true if ExpiresMS comes from the bucket's default TTL.
	IsExpiryDefault bool
}

// RequestedExpiryMS returns the expiry time that a client has set, or 0 if no client has. Clients
// see only this time. A rate limiter that starts its window with EXPIRE NX, or after TTL has
// returned -1, would otherwise have a window as long as the bucket's default TTL.
func (v Value) RequestedExpiryMS() int64 {
	if v.IsExpiryDefault {
		return 0
	}
	return v.ExpiresMS
}

// Field looks up a field of a hash or a member of a set.
func (v Value) Field(name string) (value []byte, ok bool) {
	i, ok := slices.BinarySearchFunc(v.Fields, Field{Name: name}, compareNames)
	if !ok {
		return nil, false
	}
	return v.Fields[i].Value, true
}

// Read returns the value of o at nowMS, in Unix milliseconds. The result shares memory with o.
func Read(o object.Object, nowMS int64) Value {
	if s := singleSetSibling(o); s != nil && !s.Expired(nowMS) {
		return Value{
			Kind:            String,
			Bytes:           s.Value,
			ModifiedMS:      s.ModifiedMS,
			ExpiresMS:       s.ExpiresMS,
			IsExpiryDefault: s.IsExpiryDefault,
		}
	}

	return stateOf(o).read(nowMS)
}

// ExpiryTimes returns the expiry times that are encoded in the values of o, in Unix milliseconds.
// They can be earlier than the expiry times of the siblings. The result may contain 0 and
// duplicates.
func ExpiryTimes(o object.Object) (times []int64) {
	if singleSetSibling(o) == nil {
		for _, l := range stateOf(o).generations {
			if !l.isEnded {
				times = append(times, l.expiresMS)
			}
		}
	}
	return times
}

func (st state) read(nowMS int64) (v Value) {
	var entries []entry
	isSorted := true
	for _, l := range slices.Backward(st.generations) {
		switch {
		case len(l.entries) == 0 || l.expired(nowMS):
		case v.Kind == None:
			v.Kind = l.kind
			v.ExpiresMS = l.expiresMS
			v.IsExpiryDefault = l.isExpiryDefault
			entries = slices.Clip(l.entries)
		case v.Kind == l.kind:
			if object.LaterExpiry(v.ExpiresMS, l.expiresMS) != v.ExpiresMS {
				v.ExpiresMS = l.expiresMS
				v.IsExpiryDefault = l.isExpiryDefault
			}
			entries, isSorted = append(entries, l.entries...), false
		}
	}

	v.IsExpiryDefault = v.IsExpiryDefault && v.ExpiresMS != 0
	if !isSorted {
		slices.SortFunc(entries, byField)
	}

	v.Fields = slices.Grow(v.Fields, len(entries))
	for _, e := range entries {
		v.ModifiedMS = max(v.ModifiedMS, e.written.wallMS())
	}

	for field := range groupByField(entries) {
		v.Fields = append(v.Fields, Field{field[0].name, valueOf(field)})
	}

	if v.Kind == String {
		v.Bytes, v.Fields = v.Fields[0].Value, nil
	}
	return v
}

// groupByField iterates over the runs of sorted entries that have the same name.
func groupByField(entries []entry) iter.Seq[[]entry] {
	return func(yield func([]entry) bool) {
		first := 0
		for i, e := range entries {
			if i+1 < len(entries) && entries[i+1].name == e.name {
				continue
			}
			if !yield(entries[first : i+1]) {
				return
			}
			first = i + 1
		}
	}
}

var zero = []byte("0")

// valueOf returns the newest value among a field's entries, plus all increments if that value is a
// number. Sums wrap around, so one actor's sum may overflow as long as the total does not.
//
// Restored entries are older than all others, and never spoil a later write: a later value replaces
// restored increments, and later increments replace a restored value that is not a number.
func valueOf(entries []entry) []byte {
	value, valueIsRestored := zero, false
	var sum, restoredSum int64
	for _, e := range entries {
		switch {
		case !e.isCounter:
			value = e.value
			valueIsRestored = e.written.isRestored()
			restoredSum = 0
			continue
		case e.written.isRestored():
			restoredSum += e.sum
		default:
			sum += e.sum
		}

		if valueIsRestored {
			if _, ok := ParseInt(value); !ok {
				value = zero
			}
		}
	}

	sum += restoredSum
	if sum != 0 {
		if n, ok := ParseInt(value); ok {
			return strconv.AppendInt(nil, n+sum, 10)
		}
	}
	return value
}

// ParseInt reads a 64-bit integer as strictly as Redis does: no spaces, plus sign or
// leading zeros.
func ParseInt(b []byte) (n int64, ok bool) {
	var canonical [len("-9223372036854775808")]byte
	if len(b) > len(canonical) {
		return 0, false
	}
	n, err := strconv.ParseInt(string(b), 10, 64)
	return n, err == nil && string(strconv.AppendInt(canonical[:0], n, 10)) == string(b)
}
