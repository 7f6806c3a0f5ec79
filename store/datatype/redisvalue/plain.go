package redisvalue

import (
	"bytes"
	"slices"

	"starling/store/object"
	"starling/store/version"
)

// A register never merges its values, so it stores a set or hash as a document and not as a state.
// This file reads and edits such plain values.

// ReadPlain returns the value of a sibling that holds a string or a document, whether or not it has
// expired. The result shares memory with s.
func ReadPlain(s object.Sibling) Value {
	if s.Tombstone {
		return Value{}
	}

	v := Value{Kind: String, ModifiedMS: s.ModifiedMS, ExpiresMS: s.ExpiresMS, IsExpiryDefault: s.IsExpiryDefault}
	if kind, fields, ok := parseDocument(s.ContentType, s.Value); ok {
		v.Kind, v.Fields = kind, fields
	} else {
		v.Bytes = s.Value
	}
	return v
}

// A Cache holds the last few sets and hashes that a series of commands has read or written, so that
// each is parsed once. A nil Cache holds nothing. It is not safe for concurrent use.
type Cache struct {
	documents [4]cachedDocument
	next      int
}

type cachedDocument struct {
	contentType string
	body        []byte
	kind        Kind
	fields      []Field
}

// Read is like [ReadPlain]. The result must not be modified.
func (c *Cache) Read(s object.Sibling) Value {
	if c == nil || !IsDocument(s.ContentType) {
		return ReadPlain(s)
	}

	for _, d := range c.documents {
		if d.contentType == s.ContentType && bytes.Equal(d.body, s.Value) {
			return Value{d.kind, nil, d.fields, s.ModifiedMS, s.ExpiresMS, s.IsExpiryDefault}
		}
	}

	v := ReadPlain(s)
	c.Remember(s, v)
	return v
}

// Remember records that s holds the document of v.
func (c *Cache) Remember(s object.Sibling, v Value) {
	if c != nil && len(v.Fields) > 0 {
		c.documents[c.next] = cachedDocument{s.ContentType, s.Value, v.Kind, v.Fields}
		c.next = (c.next + 1) % len(c.documents)
	}
}

// ApplyPlain is like [Edit.Apply] for a plain value that has not expired. It does not modify old.
//
// Apply sees only the fields that the edit names, and one other field that stands for the rest.
// Apart from one copy of the list of fields, the cost therefore follows the size of the edit.
func (e *Edit) ApplyPlain(old Value, nowMS int64) (Value, Result, error) {
	part := old
	part.Fields = e.selectFields(old.Fields)

	var o object.Object
	if old.Kind != None {
		s := part.Replace(o, version.Dot{Actor: 1, Seq: 1}, old.ModifiedMS)
		o = object.Object{Vector: version.Vector{s.Dot}, Siblings: []object.Sibling{s}}
	}

	s, res, err := e.Apply(o, version.Dot{Actor: 1, Seq: 2}, nowMS)
	if err != nil {
		return Value{}, res, err
	}

	v := Read(object.Object{Siblings: []object.Sibling{s}}, nowMS)
	if v.Kind == old.Kind && len(part.Fields) < len(old.Fields) {
		v.Fields = replaceFields(old.Fields, part.Fields, v.Fields)
	}
	if len(v.Fields) > MaxFields {
		return Value{}, res, errTooManyFields
	}
	return v, res, nil
}

// selectFields returns those of the sorted fields that e names, and the first other one.
func (e *Edit) selectFields(fields []Field) (selected []Field) {
	for _, named := range sortFields(append(slices.Clone(e.Fields), Field{Name: e.Name})) {
		if i, ok := slices.BinarySearchFunc(fields, named, compareNames); ok {
			selected = append(selected, fields[i])
		}
	}

	other := 0
	for other < len(selected) && selected[other].Name == fields[other].Name {
		other++
	}
	if other < len(fields) {
		selected = slices.Insert(selected, other, fields[other])
	}
	return selected
}

// replaceFields returns fields without its subset removed, and with added. All lists are sorted.
func replaceFields(fields, removed, added []Field) []Field {
	result := make([]Field, 0, len(fields)-len(removed)+len(added))
	copyUpTo := func(f Field) {
		i, _ := slices.BinarySearchFunc(fields, f, compareNames)
		result, fields = append(result, fields[:i]...), fields[i:]
	}

	for len(removed)+len(added) > 0 {
		if len(added) == 0 || len(removed) > 0 && removed[0].Name <= added[0].Name {
			copyUpTo(removed[0])
			fields, removed = fields[1:], removed[1:]
		} else {
			copyUpTo(added[0])
			result, added = append(result, added[0]), added[1:]
		}
	}
	return append(result, fields...)
}
