package table

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"maps"
	"slices"
)

// This file converts values to and from the JSON of the API, in which items are stored too.

// JSONOptions are the options for all JSON that contains values. Of two attributes with the same
// name, the last counts.
var JSONOptions = jsontext.AllowDuplicateNames(true)

// ParseItem decodes an item. It returns nil for no bytes. The error can wrap an [*InvalidError].
func ParseItem(text []byte) (item Item, _ error) {
	if len(text) == 0 {
		return nil, nil
	}

	err := json.Unmarshal(text, &item, JSONOptions)
	return item, err
}

// UnmarshalJSONFrom implements [json.UnmarshalerFrom].
func (item *Item) UnmarshalJSONFrom(d *jsontext.Decoder) (err error) {
	if d.PeekKind() == 'n' {
		return d.SkipValue()
	}

	*item, err = (&reader{Decoder: d}).readMap(1)
	return err
}

// UnmarshalJSONFrom implements [json.UnmarshalerFrom].
func (v *Value) UnmarshalJSONFrom(d *jsontext.Decoder) (err error) {
	if d.PeekKind() == 'n' {
		return d.SkipValue()
	}

	*v, err = (&reader{Decoder: d}).readValue(1)
	return err
}

// A reader decodes one item or value.
type reader struct {
	*jsontext.Decoder
	numElements int
}

// countElement counts an element that adds at least one byte to [Item.Size]. An element takes far
// more memory than that, so the reader stops as soon as the input cannot fit into an item.
func (r *reader) countElement() error {
	if r.numElements++; r.numElements > MaxItemBytes {
		return ErrTooLarge
	}
	return nil
}

// readToken reads a token that must be of the given kind. 't' also stands for false.
func (r *reader) readToken(kind jsontext.Kind) (jsontext.Token, error) {
	t, err := r.ReadToken()
	if err == nil && t.Kind() != kind && (kind != 't' || t.Kind() != 'f') {
		err = Invalidf("Supplied AttributeValue is malformed at %.200s: found %v instead of %v",
			r.StackPointer(), t.Kind(), kind)
	}
	return t, err
}

// readMembers calls read for each member of an object, or each element of an array.
func (r *reader) readMembers(opener jsontext.Kind, read func(name string) error) error {
	if _, err := r.readToken(opener); err != nil {
		return err
	}

	for r.PeekKind() != '}' && r.PeekKind() != ']' {
		name := ""
		if opener == '{' {
			t, err := r.ReadToken()
			if err != nil {
				return err
			}
			name = t.String()
		}

		if err := read(name); err != nil {
			return err
		}
	}

	_, err := r.ReadToken()
	return err
}

func (r *reader) readMap(depth int) (Item, error) {
	item := Item{}
	return item, r.readMembers('{', func(name string) (err error) {
		item[name], err = r.readValue(depth)
		return cmp.Or(err, r.countElement())
	})
}

// readValue reads a value that depth maps and lists enclose.
func (r *reader) readValue(depth int) (v Value, _ error) {
	const advice = "must contain exactly one of the supported datatypes"

	err := r.readMembers('{', func(name string) (err error) {
		switch {
		case r.PeekKind() == 'n': // Some SDKs send the unused types as null.
			return r.SkipValue()
		case v.Exists():
			return Invalidf("Supplied AttributeValue has more than one datatypes set, " + advice)
		}

		v, err = r.readTyped(Type(name), depth)
		return err
	})

	if err == nil && !v.Exists() {
		err = Invalidf("Supplied AttributeValue is empty, " + advice)
	}
	return v, err
}

func (r *reader) readTyped(t Type, depth int) (v Value, err error) {
	switch v.Type = t; {
	case t.IsScalar():
		return r.readScalar(t)
	case t.IsSet():
		return r.readSet(t)
	case t == Bool, t == Null:
		return r.readFlag(t)
	case t != Map && t != List:
		return v, Invalidf("Supplied AttributeValue has the unknown datatype %.64q", t)
	case depth >= MaxDepth:
		return v, errTooDeep
	case t == Map:
		v.Map, err = r.readMap(depth + 1)
		return v, err
	}

	err = r.readMembers('[', func(string) error {
		element, err := r.readValue(depth + 1)
		v.List = append(v.List, element)
		return cmp.Or(err, r.countElement())
	})
	return v, err
}

// readString reads a raw value instead of a token, whose String method would scan the text again.
func (r *reader) readString() (Value, error) {
	quoted, err := r.ReadValue()
	switch {
	case err != nil:
		return Value{}, err
	case bytes.IndexByte(quoted, '\\') < 0:
		return Value{Type: String, Text: string(quoted[1 : len(quoted)-1]), needsNoEscapes: true}, nil
	}

	text, err := jsontext.AppendUnquote(nil, quoted)
	return Value{Type: String, Text: string(text)}, err
}

func (r *reader) readScalar(t Type) (Value, error) {
	if t == String && r.PeekKind() == '"' {
		return r.readString()
	}

	token, err := r.readToken('"')
	switch {
	case err != nil:
		return Value{}, err
	case t == Number:
		return ParseNumber(token.String())
	}

	decoded, err := base64.StdEncoding.DecodeString(token.String())
	if err != nil {
		return Value{}, Invalidf("Supplied AttributeValue has a binary value that is not valid: %v", err)
	}
	return Value{Type: t, Text: string(decoded)}, nil
}

func (r *reader) readSet(t Type) (Value, error) {
	var members []string
	err := r.readMembers('[', func(string) error {
		member, err := r.readScalar(t.Member())
		if members = append(members, member.Text); len(members) == 1 { // One member can be empty.
			return err
		}
		return cmp.Or(err, r.countElement())
	})
	if err != nil {
		return Value{}, err
	}
	return NewSet(t, members)
}

func (r *reader) readFlag(t Type) (Value, error) {
	token, err := r.readToken('t')
	switch {
	case err != nil:
		return Value{}, err
	case t == Null && !token.Bool():
		return Value{}, BadParameterf("Null attribute value types must have the value of true")
	}
	return Value{Type: t, Text: token.String()}, nil
}

// MarshalJSON implements [json.Marshaler].
func (item Item) MarshalJSON() ([]byte, error) { return item.JSON(), nil }

// MarshalJSON implements [json.Marshaler].
func (v Value) MarshalJSON() ([]byte, error) { return v.appendJSON(nil), nil }

// JSON returns the canonical encoding of item, in which the names are sorted.
func (item Item) JSON() []byte { return item.appendJSON(make([]byte, 0, 128)) }

func (item Item) appendJSON(dst []byte) []byte {
	dst = append(dst, '{')
	for _, name := range slices.Sorted(maps.Keys(item)) {
		dst = append(appendScalar(dst, String, name), ':')
		dst = append(item[name].appendJSON(dst), ',')
	}
	return closeJSON(dst, '}')
}

// closeJSON ends an object or array, each of whose members is followed by a comma.
func closeJSON(dst []byte, closer byte) []byte {
	return append(bytes.TrimSuffix(dst, []byte(",")), closer)
}

func (v Value) appendJSON(dst []byte) []byte {
	dst = append(append(append(dst, `{"`...), v.Type...), `":`...)

	switch {
	case v.needsNoEscapes:
		dst = append(append(append(slices.Grow(dst, len(v.Text)+64), '"'), v.Text...), '"')
	case v.Type.IsScalar():
		dst = appendScalar(dst, v.Type, v.Text)
	case v.Type == Map:
		dst = v.Map.appendJSON(dst)
	case v.Type == Bool, v.Type == Null:
		dst = append(dst, v.Text...)
	default:
		dst = append(dst, '[')
		for _, member := range v.Set {
			dst = append(appendScalar(dst, v.Type.Member(), member), ',')
		}
		for _, element := range v.List {
			dst = append(element.appendJSON(dst), ',')
		}
		dst = closeJSON(dst, ']')
	}

	return append(dst, '}')
}

func appendScalar(dst []byte, t Type, text string) []byte {
	if t == Binary {
		return append(base64.StdEncoding.AppendEncode(append(dst, '"'), []byte(text)), '"')
	}

	dst, _ = jsontext.AppendQuote(slices.Grow(dst, len(text)+64), text) // Every string is valid UTF-8.
	return dst
}
