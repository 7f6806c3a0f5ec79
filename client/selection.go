package client

import (
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
)

// This file holds what listings, scans and queries have in common: filters, chosen fields, and the
// decoding of their keys.

// A Condition compares a field of a JSON object with a value. An array or a set satisfies the
// condition if one of its members does.
type Condition struct {
	// Field is a JSON Pointer (RFC 6901), such as "/address/city". See [FieldPath]. It leads into
	// each object of a list, as in "/items/sku" or "/items/*/sku".
	Field string
	// Op is "=", "!=", "<", "<=", ">", ">=", "prefix" or "exists". "!=" is the negation of "=", so
	// it holds for a missing field. The four order operators hold only for fields that have the
	// type of Value. "prefix" takes a string, and "exists" takes true or false.
	Op string
	// Value is encoded like the values of [QueryOptions.Equal].
	Value any
}

// ChosenFieldsContext stands in [Value.Context] if the value has only chosen fields. The server
// sends no context for such a value, but a put with an empty context would replace the whole
// document. A call with ChosenFieldsContext fails with [ErrInvalid] instead.
const ChosenFieldsContext = "(chosen fields)"

// checkContext rejects [ChosenFieldsContext].
func checkContext(token string) error {
	if token == ChosenFieldsContext {
		return fmt.Errorf("%w: a value with chosen fields has no context, and cannot be written back; "+
			"get the whole value, or use Update or Patch", ErrInvalid)
	}
	return nil
}

// encodeScalar returns the JSON text of a value with which a field is compared. name says where the
// caller has passed the value.
func encodeScalar(name string, value any) (json.RawMessage, error) {
	text, err := encodeJSON(name, value)
	if err != nil {
		return nil, err
	}

	// The text does not reveal every slice or map: nil becomes null, and bytes become base64.
	_, isMarshaler := value.(json.Marshaler)
	_, isText := value.(encoding.TextMarshaler)
	kind := reflect.ValueOf(value).Kind()
	isCollection := !isMarshaler && !isText && (kind == reflect.Map || kind == reflect.Slice)
	if isCollection || text[0] == '{' || text[0] == '[' {
		return nil, fmt.Errorf("%w: %s has the type %T, but must be a string, a number, a boolean or nil",
			ErrInvalid, name, value)
	}
	return text, nil
}

// encodeSelection returns the JSON texts of chosen fields and of a filter. Each is nil if its list
// is empty.
func encodeSelection(fields []string, where []Condition) (fieldsText, whereText json.RawMessage, _ error) {
	conditions := make([][3]any, len(where))
	for i, c := range where {
		value, err := encodeScalar(fmt.Sprintf("Where[%d].Value", i), c.Value)
		if err != nil {
			return nil, nil, err
		}
		conditions[i] = [3]any{c.Field, c.Op, value}
	}

	if len(fields) > 0 {
		fieldsText, _ = json.Marshal(fields) // Strings and valid JSON cause no error, here or below.
	}
	if len(where) > 0 {
		whereText, _ = json.Marshal(conditions)
	}
	return fieldsText, whereText, nil
}

// A keyDecoder decodes the pages of one listing, scan or query.
type keyDecoder struct {
	operation       string // The beginning of each error message, such as "scan carts".
	hasValues       bool
	hasChosenFields bool
	resolve         Resolver
	onPartial       func()

	isPartial bool // Set from the first partial page on.
}

// newKeyDecoder returns a decoder for the pages that were requested with o.
func (c *Client) newKeyDecoder(operation string, o *KeysOptions) *keyDecoder {
	d := &keyDecoder{
		operation:       operation,
		hasValues:       o.hasValues(),
		hasChosenFields: len(o.Fields) > 0,
		resolve:         o.Resolve,
		onPartial:       o.OnPartial,
	}
	if d.resolve == nil {
		d.resolve = c.opts.Resolve
	}
	return d
}

// yieldKeys passes the keys of a page to yield, and reports whether the iteration continues. It
// does not after an error, unless that is a [*SiblingsError].
func (d *keyDecoder) yieldKeys(docs []KeyDocument, isPartial bool, yield func(Key, error) bool) bool {
	if isPartial && !d.isPartial {
		d.isPartial = true
		if d.onPartial != nil {
			d.onPartial()
		}
	}

	for i := range docs {
		if d.hasChosenFields {
			docs[i].Context = ChosenFieldsContext
		}

		key, err := docs[i].key(d.hasValues, d.resolve)
		key.Partial = d.isPartial
		if err != nil {
			key.Value = nil
			err = fmt.Errorf("client: %s: key %q: %w", d.operation, key.Name, err)
		}
		if !yield(key, err) || err != nil && !errors.As(err, new(*SiblingsError)) {
			return false
		}
	}

	return true
}

// decodeKeys returns the keys of a page, or the first error.
func (d *keyDecoder) decodeKeys(docs []KeyDocument, isPartial bool) (_ []Key, err error) {
	keys := make([]Key, 0, len(docs))
	d.yieldKeys(docs, isPartial, func(key Key, keyErr error) bool {
		keys, err = append(keys, key), keyErr
		return err == nil
	})
	return keys, err
}
