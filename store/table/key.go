package table

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/json/jsontext"
	"slices"
	"strings"

	"starling/store/document"
)

// Delimiter is the partition delimiter of every table.
const Delimiter = "/"

// Limits on the value of a key attribute.
const (
	MaxPartitionKeyBytes = 2048
	MaxSortKeyBytes      = 1024
)

// maxPlainBytes is the length above which a key has a hash in place of the end of its partition
// key. Partition keys have no order, and the item has the whole value.
const maxPlainBytes = 200

// MaxKeyBytes is the maximum length of the key of an item.
const MaxKeyBytes = maxPlainBytes + len(Delimiter) + MaxSortKeyBytes

// A KeyAttribute is an attribute in the key of a table or an index.
type KeyAttribute struct {
	Name     string
	Type     Type
	MaxBytes int
	// Index is the name of the index, or "" for the table's own key.
	Index string
}

// Check returns an error unless v may be the value of a. It accepts a missing value in an index.
func (a KeyAttribute) Check(v Value) error {
	const notValid = "One or more parameter values are not valid. "

	kind := "string"
	if a.Type == Binary {
		kind = "binary"
	}

	switch isOwn := a.Index == ""; {
	case !v.Exists() && !isOwn:
	case !v.Exists():
		return asMismatch(BadParameterf("Missing the key %s in the item", a.Name))
	case v.Type != a.Type && isOwn:
		return asMismatch(BadParameterf("Type mismatch for key %s expected: %s actual: %s", a.Name, a.Type, v.Type))
	case v.Type != a.Type:
		return asMismatch(BadParameterf("Type mismatch for Index Key %s Expected: %s Actual: %s IndexName: %s",
			a.Name, a.Type, v.Type, a.Index))
	case v.Text == "" && isOwn:
		return Invalidf(notValid+"The AttributeValue for a key attribute cannot contain an empty %s value. Key: %s",
			kind, a.Name)
	case v.Text == "":
		return Invalidf(notValid+"A value specified for a secondary index key is not supported. The AttributeValue "+
			"for a key attribute cannot contain an empty %s value. IndexName: %s, IndexKey: %s", kind, a.Index, a.Name)
	case len(v.Text) > a.MaxBytes:
		return BadParameterf("Size of the key attribute %s has exceeded the maximum size limit of %d bytes",
			a.Name, a.MaxBytes)
	}
	return nil
}

// A Key lists the attributes of the key of a table or an index, in the order of their significance.
type Key struct {
	Attributes []KeyAttribute
	// NumPartition is the number of leading attributes that form the partition key.
	NumPartition int
}

// Equal reports whether both keys have the same attributes.
func (k Key) Equal(other Key) bool {
	return k.NumPartition == other.NumPartition && slices.Equal(k.Attributes, other.Attributes)
}

// Has reports whether the named attribute belongs to k.
func (k Key) Has(name string) bool {
	return slices.ContainsFunc(k.Attributes, func(a KeyAttribute) bool { return a.Name == name })
}

// Check returns the first error of [KeyAttribute.Check] for the attributes of item.
func (k Key) Check(item Item) error {
	for _, a := range k.Attributes {
		if err := a.Check(item[a.Name]); err != nil {
			return err
		}
	}
	return nil
}

// Covers reports whether item has all attributes of k, with their types.
func (k Key) Covers(item Item) bool {
	return !slices.ContainsFunc(k.Attributes, func(a KeyAttribute) bool { return item[a.Name].Type != a.Type })
}

// Admits reports whether an index with the key k holds a stored item. An item that is older than
// the index can have a key attribute that is empty or too long.
func (k Key) Admits(stored []byte) bool {
	doc, _ := document.Parse(stored) // A stored item is valid.
	for i, field := range k.Fields() {
		// A term is longer than its value, so only an item with a long term needs to be decoded.
		switch term := doc.AttributeTerm(field); {
		case term == "":
			return false
		case len(term) > k.Attributes[i].MaxBytes:
			item, _ := ParseItem(stored)
			return k.Covers(item) && k.Check(item) == nil
		}
	}
	return true
}

// Fields returns the fields of the secondary index that has the key k.
func (k Key) Fields() (fields []document.Pointer) {
	for _, a := range k.Attributes {
		fields = append(fields, document.AttributePointer(a.Type[0], a.Name))
	}
	return fields
}

// ErrKeyMismatch means that the key of a request has other attributes than the table's key.
var ErrKeyMismatch = asMismatch(Invalidf("The provided key element does not match the schema"))

// asMismatch returns err with [InvalidError.IsKeyMismatch] set.
func asMismatch(err error) error { return &InvalidError{Message: err.Error(), IsKeyMismatch: true} }

// KeyOf returns the bucket's key for a request's key, which must have only the key attributes.
func (s *Schema) KeyOf(key Item) (string, error) {
	if len(key) != len(s.Key.Attributes) || !s.Key.Covers(key) {
		return "", ErrKeyMismatch
	}
	return s.KeyOfItem(key)
}

// KeyOfItem returns the bucket's key for an item. Its error is for users.
func (s *Schema) KeyOfItem(item Item) (string, error) {
	if err := s.Key.Check(item); err != nil {
		return "", err
	}

	key := EncodePartitionKey(item[s.Key.Attributes[0].Name])
	if len(s.Key.Attributes) > 1 {
		key += Delimiter + EncodeSortKey(item[s.Key.Attributes[1].Name])
	}
	return key, nil
}

var delimiterEscaper = strings.NewReplacer("%", "%25", Delimiter, "%2F")

// EncodePartitionKey returns the part of a key that precedes the delimiter.
func EncodePartitionKey(v Value) string {
	var text string
	if v.Type == Binary {
		text = base64.RawURLEncoding.EncodeToString([]byte(v.Text))
	} else {
		text = delimiterEscaper.Replace(v.Text)
	}
	if len(text) <= maxPlainBytes {
		return text
	}

	// No escape is "%#", so this form differs from every short key.
	sum := sha256.Sum256([]byte(text))
	hash := "%#" + base64.RawURLEncoding.EncodeToString(sum[:])
	return strings.ToValidUTF8(text[:maxPlainBytes-len(hash)], "") + hash
}

// EncodeSortKey returns the part of a key that follows the delimiter.
func EncodeSortKey(v Value) string {
	if v.Type == Number {
		return sortableNumber(v.Text)
	}
	return v.Text
}

// CheckStored returns an error for users unless value is an item that belongs under key. It accepts
// an item that does not fit an index, because the item may be older than the index.
func (s *Schema) CheckStored(key string, value []byte) error {
	item, err := ParseItem(value)
	if err == nil {
		err = item.CheckLimits()
	}
	if err != nil {
		return err
	}

	switch own, err := s.KeyOfItem(item); {
	case err != nil:
		return err
	case own != key:
		return Invalidf("the item belongs under the key %q", own)
	case !jsontext.Value(value).IsValid():
		// The value is stored as it is, and an index would read {"S":"a","S":null} as missing.
		return Invalidf("an object in the item has two members with the same name")
	}
	return nil
}
