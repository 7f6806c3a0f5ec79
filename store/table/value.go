package table

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"starling/store/document"
)

// Limits on an item.
const (
	MaxItemBytes = 400 << 10
	// MaxJSONBytes limits the stored form, which can be nine times as large, or more if numbers
	// have large exponents.
	MaxJSONBytes = 4 << 20
	// MaxDepth limits how many maps and lists can enclose each other, including the item.
	MaxDepth = 32

	maxAttributeNameBytes = 1<<16 - 1
)

// A Type is the type of a [Value], as the API names it.
type Type string

// The types.
const (
	String    Type = "S"
	Number    Type = "N"
	Binary    Type = "B"
	Bool      Type = "BOOL"
	Null      Type = "NULL"
	StringSet Type = "SS"
	NumberSet Type = "NS"
	BinarySet Type = "BS"
	List      Type = "L"
	Map       Type = "M"
)

// Types lists all types.
var Types = []Type{String, Number, Binary, Bool, Null, StringSet, NumberSet, BinarySet, List, Map}

// IsScalar reports whether values of type t have an order, and so can be keys.
func (t Type) IsScalar() bool { return t == String || t == Number || t == Binary }

// IsSet reports whether t is the type of a set.
func (t Type) IsSet() bool { return t == StringSet || t == NumberSet || t == BinarySet }

// Member returns the type of the members of a set of type t.
func (t Type) Member() Type { return t[:1] }

// A Value is the value of an attribute. The zero Value stands for a missing attribute.
type Value struct {
	Type Type
	// Text holds a string, the bytes of a binary value, a number as [ParseNumber] formats it, or
	// "true" or "false".
	Text string
	// Set holds the texts of a set's members, sorted by their bytes. It is never empty.
	Set  []string
	List []Value
	Map  Item

	// needsNoEscapes is true for a string whose JSON had no escapes. The encoder then copies Text
	// without scanning it.
	needsNoEscapes bool
}

// An Item holds attributes by their names.
type Item map[string]Value

// Exists reports whether v is not the zero Value.
func (v Value) Exists() bool { return v.Type != "" }

// Equal reports whether v and w are the same value.
func (v Value) Equal(w Value) bool {
	return v.Type == w.Type && v.Text == w.Text && slices.Equal(v.Set, w.Set) &&
		slices.EqualFunc(v.List, w.List, Value.Equal) && v.Map.Equal(w.Map)
}

// Equal reports whether both items have the same attributes.
func (item Item) Equal(other Item) bool { return maps.EqualFunc(item, other, Value.Equal) }

// Compare orders two scalars of the same type. It returns false for any other values.
func (v Value) Compare(w Value) (order int, ok bool) {
	switch {
	case v.Type != w.Type || !v.Type.IsScalar():
		return 0, false
	case v.Type == Number:
		return decimalOf(v.Text).Compare(decimalOf(w.Text)), true
	}
	return strings.Compare(v.Text, w.Text), true
}

// Term returns the form in which an index holds a scalar.
func (v Value) Term() document.Term {
	if v.Type == Number {
		return document.NumberTerm(v.Text)
	}
	return document.StringTerm(v.Text)
}

// Clone returns a copy of item whose maps and lists may be modified.
func (item Item) Clone() Item {
	clone := make(Item, len(item))
	for name, v := range item {
		clone[name] = v.clone()
	}
	return clone
}

func (v Value) clone() Value {
	switch v.Type {
	case Map:
		v.Map = v.Map.Clone()
	case List:
		v.List = slices.Clone(v.List)
		for i := range v.List {
			v.List[i] = v.List[i].clone()
		}
	}
	return v
}

// Size returns the size of an item, as DynamoDB counts it for its limits and capacity units.
func (item Item) Size() (size int) {
	for name, v := range item {
		size += len(name) + v.Size()
	}
	return size
}

// containerBytes is the size of an empty map or list. Each element adds one byte to its own size.
const containerBytes = 3

// Size returns the number of bytes that v adds to [Item.Size], without its name.
func (v Value) Size() (size int) {
	switch v.Type {
	case String, Binary:
		return len(v.Text)
	case Number:
		return numberSize(v.Text)
	case Map:
		return containerBytes + len(v.Map) + v.Map.Size()
	case List:
		for _, element := range v.List {
			size += element.Size()
		}
		return containerBytes + len(v.List) + size
	case Bool, Null:
		return 1
	}

	for _, member := range v.Set {
		size += Value{Type: v.Type.Member(), Text: member}.Size()
	}
	return size
}

// ErrTooLarge is the error for an item above [MaxItemBytes].
var ErrTooLarge = Invalidf("Item size has exceeded the maximum allowed size")

var errTooDeep = Invalidf("Nesting Levels have exceeded supported limits: " +
	"Attributes in the item have nested levels beyond supported limit")

// CheckLimits returns an error if item is too large or too deep, or if [CheckAttributeName] rejects
// a name in it.
func (item Item) CheckLimits() error {
	if item.Size() > MaxItemBytes {
		return ErrTooLarge
	}
	return Value{Type: Map, Map: item}.checkElements(0)
}

// checkElements checks the names and the nesting of a value that depth maps and lists enclose.
func (v Value) checkElements(depth int) error {
	if depth >= MaxDepth && (v.Type == Map || v.Type == List) {
		return errTooDeep
	}

	for _, element := range v.List {
		if err := element.checkElements(depth + 1); err != nil {
			return err
		}
	}
	for name, element := range v.Map {
		err := element.checkElements(depth + 1)
		if name != "" || depth == 0 { // The API reference does not forbid an empty key in a map.
			err = cmp.Or(CheckAttributeName(name), err)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// CheckAttributeName returns an error for users if name is empty or too long.
func CheckAttributeName(name string) error {
	switch {
	case name == "":
		return BadParameterf("Empty attribute name")
	case len(name) > maxAttributeNameBytes:
		return BadParameterf("Attribute name is too large, must be less than %d bytes", maxAttributeNameBytes+1)
	}
	return nil
}

// NewSet returns the set with the given members, which it sorts. Its error is for users.
func NewSet(t Type, members []string) (Value, error) {
	switch {
	case len(members) > 0:
	case t == BinarySet:
		return Value{}, BadParameterf("Binary sets should not be empty")
	case t == NumberSet:
		return Value{}, BadParameterf("An number set  may not be empty")
	default:
		return Value{}, BadParameterf("An string set  may not be empty")
	}

	sorted := slices.Compact(slices.Sorted(slices.Values(members)))
	switch {
	case len(sorted) == len(members):
		return Value{Type: t, Set: sorted}, nil
	case t == StringSet:
		return Value{}, BadParameterf("Input collection [%.1000s] contains duplicates.", strings.Join(members, ", "))
	}
	return Value{}, BadParameterf("Input collection of type %s contains duplicates.", t)
}

// CheckJSONSize returns an error if the JSON of an item exceeds [MaxJSONBytes], or the limit of its
// bucket. That limit is 0 if the bucket has none.
func CheckJSONSize(text []byte, bucketLimit int) error {
	if limit := min(cmp.Or(bucketLimit, MaxJSONBytes), MaxJSONBytes); len(text) > limit {
		return Invalidf("The JSON of the item has %d bytes, but the table's bucket accepts at most %d",
			len(text), limit)
	}
	return nil
}
