package index

import (
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"

	"starling/store/datatype"
	"starling/store/datatype/jsontree"
	"starling/store/object"
	"starling/store/strictjson"
)

// Limits on the indexes of a bucket.
const (
	MaxIndexes = 8
	MaxFields  = 3
	// MaxSetBytes limits the text of a [Set], because every node holds and exchanges the sets of
	// all buckets.
	MaxSetBytes = 1024
)

// Fields lists the fields of an index, in the order by which its entries are sorted.
type Fields []Pointer

// ParseFields parses 1 to [MaxFields] JSON Pointers. Its error is for users.
func ParseFields(pointers []string) (Fields, error) { return parsePointers(pointers, MaxFields) }

// Pointers is the inverse of [ParseFields].
func (f Fields) Pointers() []string {
	pointers := make([]string, len(f))
	for i := range f {
		pointers[i] = f[i].text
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
		b = jsontree.AppendString(b, f[i].text)
	}
	return string(b) + "]"
}

// A tuple holds one term for each field of an index.
type tuple [MaxFields]Term

// tuples iterates over the whole terms of each entry of doc, in ascending or descending order. Only
// the first field that holds an array is expanded, because a product of arrays would be too large.
// A later array counts as missing.
func (f Fields) tuples(doc Document, isReverse bool) iter.Seq[tuple] {
	return func(yield func(tuple) bool) {
		var t tuple
		var members []Term
		expanded := 0

		for i, p := range f {
			terms, isArray := doc.terms(p)
			switch {
			case len(terms) == 0 && i == 0:
				return
			case len(terms) == 0, isArray && members != nil:
				terms = []Term{missing}
			case isArray:
				members, expanded = terms, i
			}
			t[i] = terms[0]
		}

		if members == nil {
			members = []Term{t[0]}
		}
		if isReverse {
			slices.Reverse(members)
		}

		for _, t[expanded] = range members {
			if !yield(t) {
				return
			}
		}
	}
}

// bytes returns the size of the entry of t, as [MaxEntryBytes] counts it.
func (t *tuple) bytes(key string) int64 {
	size := len(key) + EntryOverhead
	for _, term := range t {
		size += len(term.cut())
	}
	return int64(size)
}

// joinTerms returns terms as they are stored in an entry.
func joinTerms(terms []Term) (joined string) {
	for _, t := range terms {
		joined += t.cut()
	}
	return joined
}

// Oversized takes the place of the terms in the only entry of a key whose entries would exceed
// [MaxEntryBytes]. Such a key is a candidate of every query. Oversized sorts after all terms.
//
// A client cannot write such a value, but a build can find one, and siblings can add up to one. Its
// entries could take hundreds of times its own size, and would have to fit in one batch.
const Oversized = "\xff"

// EntryBytes returns the size of the entries that the documents of a key would have without a
// limit.
func (f Fields) EntryBytes(key string, docs []Document) (size int64) {
	for _, doc := range docs {
		for t := range f.tuples(doc, false) {
			size += t.bytes(key)
		}
	}
	return size
}

// Entries returns the terms of each entry that the documents of a key have in an index on f, or
// only [Oversized]. The result is sorted, and has no duplicates.
func (f Fields) Entries(key string, docs []Document) (entries []string) {
	var size int64
	for _, doc := range docs {
		earlier := entries // Siblings are often alike, and an entry that they share counts once.

		for t := range f.tuples(doc, false) {
			terms := joinTerms(t[:len(f)])
			if _, isShared := slices.BinarySearch(earlier, terms); isShared {
				continue
			}

			if size += t.bytes(key); size > MaxEntryBytes {
				return []string{Oversized}
			}
			entries = append(entries, terms)
		}

		slices.Sort(entries)
	}

	return slices.Compact(entries)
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
}

// NewConfig returns the Config of an index on a bucket of the given mode.
func NewConfig(bucket string, mode datatype.Mode, fields Fields) Config {
	if mode == datatype.LWW { // A bucket can change between these modes, and keeps its entries.
		mode = datatype.Siblings
	}
	return Config{bucket, mode, fields.String()}
}

// ParseFields is the inverse of [Fields.String].
func (c Config) ParseFields() (Fields, error) {
	var pointers []string
	if err := strictjson.Unmarshal([]byte(c.Fields), &pointers); err != nil {
		return nil, err
	}
	return ParseFields(pointers)
}

// Documents returns the documents from which the entries of o are computed.
func (c Config) Documents(o object.Object) []Document {
	return ParseDocuments(datatype.StoredValues(c.Mode, o))
}

// MaxEntryBytes limits the entries to which a client's write may bring one value, in all indexes
// together. Each entry counts with its terms, the key and [EntryOverhead]. A replica holds the
// entries of a write in memory, and commits them in one batch.
const MaxEntryBytes = 1 << 20

// EntryOverhead is the approximate number of bytes that an entry takes besides its terms and key.
const EntryOverhead = 16

// MaxOversized is the number of [Oversized] keys up to which a replica serves an index. Each page
// of a query must read them all.
const MaxOversized = 32

// ErrTooManyEntries means that a write would exceed [MaxEntryBytes], and nothing was written. From
// a query, it means that an index has more than [MaxOversized] such keys.
var ErrTooManyEntries = errors.New("index: too many entries")
