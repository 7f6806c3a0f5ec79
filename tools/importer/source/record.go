package source

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"slices"
	"time"
	"unicode/utf8"
)

// A Source is another store, or a dump of one.
type Source interface {
	// Read calls emit for each record, one call at a time, and returns its first error. The
	// record's memory is emit's to keep.
	Read(ctx context.Context, emit func(Record) error) error
}

// Bucket is where a record belongs.
type Bucket struct {
	// Origin names the part of the source, such as "database 3".
	Origin string
	// Name is proposed for it, and need not be valid.
	Name string
	// Mode is the value of the property "conflicts" that suits it.
	Mode string
}

// Record is one key or, with notes alone, something else that the source holds.
type Record struct {
	Bucket Bucket
	Key    string
	// Values are concurrent and distinct, the newest last. A counter has one, in decimal.
	// Without any, nothing is to be written.
	Values []Value
	// Expires is when the key ends. TTL is its lifetime where the source does not tell when
	// that began. At most one of them is set.
	Expires time.Time
	TTL     time.Duration
	Notes   []Note
}

// Value is a value with what is stored beside it. ContentType and Meta may be empty.
type Value struct {
	Data        []byte
	ContentType string
	Meta        map[string]string
}

// Outcome is the kind of a [Note].
type Outcome string

// The outcomes.
const (
	LeftOut  Outcome = "left out" // data that could not be carried
	Changed  Outcome = "changed"  // carried in another form, or without some of its behaviour
	Skipped  Outcome = "skipped"  // dead in the source, or not wanted
	Replaced Outcome = "replaced" // written over another value
)

// Note tells the operator something about a record.
type Note struct {
	Outcome Outcome `json:"outcome"`
	// Reason is one of a few fixed texts, by which notes are counted. Detail is about this record.
	Reason string `json:"reason"`
	Detail string `json:"detail,omitempty"`
}

// Note adds a note, unless the record has it already.
func (r *Record) Note(outcome Outcome, reason, detail string) {
	if n := (Note{outcome, reason, detail}); !slices.Contains(r.Notes, n) {
		r.Notes = append(r.Notes, n)
	}
}

// Drop replaces the values of a record, and what was noted of them, by the reason why it is not written.
func (r *Record) Drop(outcome Outcome, reason, detail string) {
	r.Values, r.Notes = nil, []Note{{outcome, reason, detail}}
}

// Reasons that both readers and the writer give.
const (
	TooLarge = "the value is too large"
	BadKey   = "a key must have 1 to 1024 bytes"
)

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

// jsonBinary is how bytes that are not text appear in JSON.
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

// interruptible is a reader that ends with a context, for long passes without a record.
type interruptible struct {
	ctx context.Context
	r   io.Reader
}

func (r interruptible) Read(b []byte) (int, error) {
	if err := context.Cause(r.ctx); err != nil {
		return 0, err
	}
	return r.r.Read(b)
}
