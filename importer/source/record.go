package source

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"time"
	"unicode/utf8"

	"starling/client"
)

// A Source is another store, or a dump of one.
type Source interface {
	// Read calls emit sequentially for each record, and stops at the first error. emit may retain
	// the record.
	Read(ctx context.Context, emit func(Record) error) error
}

// Bucket describes the destination bucket of a record.
type Bucket struct {
	// Origin names the part of the source, such as "database 3".
	Origin string
	// Name is the proposed bucket name. It may be invalid.
	Name string
	// Mode is the value of the "conflicts" property that suits the data.
	Mode string
	// PartitionDelimiter separates the parts of a two-part key. It is empty for other keys.
	PartitionDelimiter string
	// Table is the encoded table.Definition if the values are the items of a table. The first
	// record of such a bucket has no key, so that a table without items is imported too.
	Table string
}

// Index describes a secondary index of the source, in the terms of the imported values.
type Index struct {
	// Name may be invalid, and Fields may hold more JSON Pointers than an index can have.
	Name   string
	Fields []string
}

// Record is one key of the source. A record with notes but no values can also describe other
// content of the source.
type Record struct {
	Bucket Bucket
	Key    string
	// Values holds distinct concurrent values, with the newest last. A counter has one value, in
	// decimal. If Values is empty, nothing is written.
	Values []Value
	// Expires is the key's expiry time. TTL is its lifetime, for sources that do not record when
	// the lifetime began. At most one of the two is set.
	Expires time.Time
	TTL     time.Duration
	Notes   []Note
	// Indexes lists the indexes that the bucket needs. Only a record without a key has any.
	Indexes []Index
}

// Value is a value and its metadata. ContentType and Meta may be empty.
type Value struct {
	Data        []byte
	ContentType string
	Meta        map[string]string
}

// Outcome is the kind of a [Note].
type Outcome string

// The possible outcomes of importing a key.
const (
	LeftOut  Outcome = "left out" // could not be imported
	Changed  Outcome = "changed"  // imported in another form, or without some of its behavior
	Skipped  Outcome = "skipped"  // deleted or expired in the source, or excluded by an option
	Replaced Outcome = "replaced" // overwrote a different value
)

// Note describes how a record was changed, or why it was not imported.
type Note struct {
	Outcome Outcome `json:"outcome"`
	// Reason is one of a few fixed strings, by which notes are grouped. Detail is specific to this
	// record.
	Reason string `json:"reason"`
	Detail string `json:"detail,omitempty"`
}

// Note adds a note, unless the record has it already.
func (r *Record) Note(outcome Outcome, reason, detail string) {
	if n := (Note{outcome, reason, detail}); !slices.Contains(r.Notes, n) {
		r.Notes = append(r.Notes, n)
	}
}

// Drop discards the record's values and notes, and adds a note with the reason why the record is
// not written.
func (r *Record) Drop(outcome Outcome, reason, detail string) {
	r.Values = nil
	r.Notes = []Note{{outcome, reason, detail}}
}

// Reasons that are used by both the sources and the importer.
const (
	TooLarge = "the value is too large"
	Expired  = "it has expired"
)

// BadKey is the reason for a key that is empty or too long.
var BadKey = fmt.Sprintf("a key must have 1 to %d bytes", client.MaxKeyBytes)

// jsonValue encodes v, which must be made of maps, slices, valid numbers and results of jsonText.
func jsonValue(v any) []Value {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	if err := e.Encode(v); err != nil {
		panic(err)
	}
	return []Value{{Data: bytes.TrimSuffix(b.Bytes(), []byte("\n")), ContentType: "application/json"}}
}

// jsonBinary is the JSON representation of bytes that are not valid UTF-8.
type jsonBinary struct {
	Base64 []byte `json:"base64"`
}

func jsonText(b []byte) any {
	if utf8.Valid(b) {
		return string(b)
	}
	return jsonBinary{b}
}

func jsonTexts(list [][]byte) []any {
	texts := make([]any, len(list))
	for i, b := range list {
		texts[i] = jsonText(b)
	}
	return texts
}

// interruptible is a reader that fails once its context is done. It makes long passes that emit no
// records cancelable.
type interruptible struct {
	ctx context.Context
	r   io.Reader
}

func (i interruptible) Read(b []byte) (int, error) {
	if err := context.Cause(i.ctx); err != nil {
		return 0, err
	}
	return i.r.Read(b)
}
