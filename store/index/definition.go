package index

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"starling/store/datatype"
	"starling/store/datatype/jsontree"
	"starling/store/document"
	"starling/store/strictjson"
)

// Limits on the indexes of a bucket.
const (
	MaxIndexes = 8
	MaxFields  = 3
	// MaxSetBytes limits the text of a [Set], because every node holds and exchanges the sets of
	// all buckets.
	MaxSetBytes = 1024

	// MaxAttributes replaces MaxFields in the index of a table, and MaxFieldsBytes limits the text
	// of any [Fields].
	MaxAttributes  = 8
	MaxFieldsBytes = 16 << 10
)

// Fields lists the fields of an index, in the order by which its entries are sorted.
type Fields []document.Pointer

// ParseFields parses 1 to [MaxFields] JSON Pointers. Its error is for users.
func ParseFields(pointers []string) (Fields, error) {
	return document.ParsePointers(pointers, MaxFields)
}

// areAttributes reports whether f belongs to the index of a table. Such an index holds only the
// items that have all its fields, and no field is a list.
func (f Fields) areAttributes() bool { return len(f) > 0 && f[0].IsAttribute() }

// Pointers is the inverse of [ParseFields].
func (f Fields) Pointers() []string {
	pointers := make([]string, len(f))
	for i := range f {
		pointers[i] = f[i].String()
	}
	return pointers
}

// String returns the pointers as a canonical JSON array.
func (f Fields) String() string {
	b := []byte{'['}
	for i := range f {
		if i > 0 {
			b = append(b, ',')
		}
		b = jsontree.AppendString(b, f[i].String())
	}
	return string(b) + "]"
}

// A Set holds the indexes of a bucket as canonical JSON, such as {"by_email":["/email"]}, so that
// two sets can be compared with ==. The empty set is "".
type Set string

// NewSet returns the set of the given indexes, by name. The caller must have validated the names.
// Its error is for users.
func NewSet(indexes map[string]Fields) (Set, error) {
	if len(indexes) == 0 {
		return "", nil
	}

	var members []string
	for _, name := range slices.Sorted(maps.Keys(indexes)) {
		members = append(members, string(jsontree.AppendString(nil, name))+":"+indexes[name].String())
	}

	text := "{" + strings.Join(members, ",") + "}"
	if len(indexes) > MaxIndexes || len(text) > MaxSetBytes {
		return "", fmt.Errorf(
			"a bucket can have %d indexes, whose JSON can have %d bytes, but these are %d with %d bytes",
			MaxIndexes, MaxSetBytes, len(indexes), len(text))
	}
	return Set(text), nil
}

// Indexes is the inverse of [NewSet]. It omits what is malformed, and never returns nil.
func (s Set) Indexes() map[string]Fields {
	var pointers map[string][]string
	if s != "" {
		_ = strictjson.Unmarshal([]byte(s), &pointers)
	}

	indexes := make(map[string]Fields, len(pointers))
	for name := range pointers {
		if fields, err := ParseFields(pointers[name]); err == nil {
			indexes[name] = fields
		}
	}
	return indexes
}

// Validate returns an error unless [NewSet] can have returned s.
func (s Set) Validate() error {
	canonical, err := NewSet(s.Indexes())
	if err == nil && canonical != s {
		return errors.New("the definitions are malformed")
	}
	return err
}

// A Config identifies the entries of one index on every node. It lacks the name of the index, which
// does not affect the entries.
type Config struct {
	// Bucket is the stored name of the bucket.
	Bucket string
	// Mode is the argument for [datatype.StoredValues].
	Mode datatype.Mode
	// Fields is the result of [Fields.String].
	Fields string
	// IsLegacy is [Layout.IsLegacy].
	IsLegacy bool `json:"-"`
}

// NewConfig returns the Config of an index on a bucket of the given mode.
func NewConfig(bucket string, mode datatype.Mode, l Layout) Config {
	if mode == datatype.LWW { // A bucket can change between these modes, and keeps its entries.
		mode = datatype.Siblings
	}
	return Config{bucket, mode, l.Fields.String(), l.IsLegacy}
}

// Layout is the inverse of [NewConfig].
func (c Config) Layout() (Layout, error) {
	var pointers []string
	if err := strictjson.Unmarshal([]byte(c.Fields), &pointers); err != nil {
		return Layout{}, err
	}

	var attributes Fields
	for _, text := range pointers {
		if p, ok := document.ParseAttributePointer(text); ok {
			attributes = append(attributes, p)
		}
	}
	if n := len(attributes); n > 0 && n == len(pointers) && n <= MaxAttributes {
		return Layout{attributes, c.IsLegacy}, nil
	}

	fields, err := ParseFields(pointers)
	return Layout{fields, c.IsLegacy}, err
}

// Other returns the same index in the other layout.
func (c Config) Other() Config {
	c.IsLegacy = !c.IsLegacy
	return c
}
