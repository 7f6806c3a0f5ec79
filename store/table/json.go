package table

import (
	"bytes"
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
	return item, json.Unmarshal(text, &item, JSONOptions)
}

// UnmarshalJSONFrom implements [json.UnmarshalerFrom].
func (item *Item) UnmarshalJSONFrom(d *jsontext.Decoder) (err error) {
	if d.PeekKind() == 'n' {
		return d.SkipValue()
	}

	*item, err = readMap(d, 1)
	return err
}

// UnmarshalJSONFrom implements [json.UnmarshalerFrom].
func (v *Value) UnmarshalJSONFrom(d *jsontext.Decoder) (err error) {
	if d.PeekKind() == 'n' {
		return d.SkipValue()
	}

	*v, err = readValue(d, 1)
	return err
}

// readToken reads a token that must be of the given kind. 't' also stands for false.
func readToken(d *jsontext.Decoder, kind jsontext.Kind) (jsontext.Token, error) {
	t, err := d.ReadToken()
	if err == nil && t.Kind() != kind && (kind != 't' || t.Kind() != 'f') {
		err = Invalidf("Supplied AttributeValue is malformed at %.200s: found %v instead of %v",
			d.StackPointer(), t.Kind(), kind)
	}
	return t, err
}

// readMembers calls read for each member of an object, or each element of an array.
func readMembers(d *jsontext.Decoder, opener jsontext.Kind, read func(name string) error) error {
	if _, err := readToken(d, opener); err != nil {
		return err
	}

	for d.PeekKind() != '}' && d.PeekKind() != ']' {
		name := ""
		if opener == '{' {
			t, err := d.ReadToken()
			if err != nil {
				return err
			}
			name = t.String()
		}

		if err := read(name); err != nil {
			return err
		}
	}

	_, err := d.ReadToken()
	return err
}

func readMap(d *jsontext.Decoder, depth int) (Item, error) {
	item := Item{}
	return item, readMembers(d, '{', func(name string) (err error) {
		item[name], err = readValue(d, depth)
		return err
	})
}

// readValue reads a value that depth maps and lists enclose.
func readValue(d *jsontext.Decoder, depth int) (v Value, _ error) {
	const advice = "must contain exactly one of the supported datatypes"

	err := readMembers(d, '{', func(name string) (err error) {
		switch {
		case d.PeekKind() == 'n': // Some SDKs send the unused types as null.
			return d.SkipValue()
		case v.Exists():
			return Invalidf("Supplied AttributeValue has more than one datatypes set, " + advice)
		}

		v, err = readTyped(d, Type(name), depth)
		return err
	})

	if err == nil && !v.Exists() {
		err = Invalidf("Supplied AttributeValue is empty, " + advice)
	}
	return v, err
}

func readTyped(d *jsontext.Decoder, t Type, depth int) (v Value, err error) {
	switch v.Type = t; {
	case t.IsScalar():
		return readScalar(d, t)
	case t.IsSet():
		return readSet(d, t)
	case t == Bool, t == Null:
		return readFlag(d, t)
	case t != Map && t != List:
		return v, Invalidf("Supplied AttributeValue has the unknown datatype %.64q", t)
	case depth >= MaxDepth:
		return v, errTooDeep
	case t == Map:
		v.Map, err = readMap(d, depth+1)
		return v, err
	}

	err = readMembers(d, '[', func(string) error {
		if len(v.List) > MaxItemBytes/2 { // Fail before the list takes more memory.
			return ErrTooLarge
		}

		element, err := readValue(d, depth+1)
		v.List = append(v.List, element)
		return err
	})
	return v, err
}

func readScalar(d *jsontext.Decoder, t Type) (Value, error) {
	token, err := readToken(d, '"')
	switch {
	case err != nil:
		return Value{}, err
	case t == Number:
		return ParseNumber(token.String())
	case t == String:
		return Value{Type: t, Text: token.String()}, nil
	}

	decoded, err := base64.StdEncoding.DecodeString(token.String())
	if err != nil {
		return Value{}, Invalidf("Supplied AttributeValue has a binary value that is not valid: %v", err)
	}
	return Value{Type: t, Text: string(decoded)}, nil
}

func readSet(d *jsontext.Decoder, t Type) (Value, error) {
	var members []string
	err := readMembers(d, '[', func(string) error {
		member, err := readScalar(d, t.Member())
		members = append(members, member.Text)
		return err
	})
	if err != nil {
		return Value{}, err
	}
	return NewSet(t, members)
}

func readFlag(d *jsontext.Decoder, t Type) (Value, error) {
	token, err := readToken(d, 't')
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
