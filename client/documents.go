package client

import "time"

// The types of this file are documents of the HTTP interface as they are sent. A
// program needs them only where it serves that interface, as a node does, or speaks
// it by itself: the methods of [Client] take and give more convenient ones.

// Time is a time in a document: RFC 3339, in UTC, always with milliseconds.
type Time struct{ time.Time }

const timeFormat = "2006-01-02T15:04:05.000Z"

// String is the time as documents and headers have it.
func (t Time) String() string { return t.UTC().Format(timeFormat) }

// MarshalJSON implements [encoding/json.Marshaler].
func (t Time) MarshalJSON() ([]byte, error) { return []byte(`"` + t.String() + `"`), nil }

// KeyName names a key.
type KeyName struct {
	Bucket string `json:"bucket"`
	Key    string `json:"key"`
	// KeyEncoding is "base64" where the key is not UTF-8, and else empty.
	KeyEncoding string `json:"key_encoding,omitempty"`
}

// SiblingDocument is a stored value: one of a 300, or in the answer to a batch or
// in a list of keys.
type SiblingDocument struct {
	// Dot identifies the write. Opaque.
	Dot         string `json:"dot"`
	ContentType string `json:"content_type"`
	Modified    Time   `json:"modified"`
	// ExpiresAt is zero for a value without a TTL.
	ExpiresAt Time              `json:"expires_at,omitzero"`
	Meta      map[string]string `json:"meta,omitempty"`
	// Encoding of Value is "utf-8", or "base64" where the bytes are not UTF-8.
	Encoding string `json:"encoding"`
	Value    string `json:"value"`
}

// SiblingsDocument is the body of a 300: a key with two or more values.
type SiblingsDocument struct {
	// Context supersedes all of them.
	Context  string            `json:"context"`
	Siblings []SiblingDocument `json:"siblings"`
}

// PreviousDocument is what lost against the newest value of a key, newest first.
type PreviousDocument struct {
	Context  string            `json:"context"`
	Previous []SiblingDocument `json:"previous"`
}

// CountDocument is the answer to an increment.
type CountDocument struct {
	KeyName
	// Value is what the counter is where the increment was taken.
	Value int64  `json:"value"`
	Dot   string `json:"dot"`
	// Acked, Hinted and Required count replicas.
	Acked       int    `json:"acked"`
	Hinted      int    `json:"hinted"`
	Required    int    `json:"required"`
	Coordinator string `json:"coordinator"`
}

// KeysDocument is a page of the keys of a bucket.
type KeysDocument struct {
	Bucket string        `json:"bucket"`
	Keys   []KeyDocument `json:"keys"`
	// Next is what to ask for with after; in NextBase64 where it is not UTF-8.
	Next       string `json:"next,omitempty"`
	NextBase64 string `json:"next_base64,omitempty"`
	// Complete: there are no more keys, and no Next.
	Complete bool `json:"complete"`
}

// KeyDocument is a key of a page: with its value, or its siblings where it has
// several, if these were asked for.
type KeyDocument struct {
	// Key is the key; KeyBase64 where that is not UTF-8.
	Key       string `json:"key,omitempty"`
	KeyBase64 string `json:"key_base64,omitempty"`
	Context   string `json:"context,omitempty"`
	*SiblingDocument
	Siblings []SiblingDocument `json:"siblings,omitempty"`
}

// BatchDocument is the body of a batch, of 1 up to [MaxBatch] operations. T is
// [OpDocument], or what defers the decoding of one.
type BatchDocument[T any] struct {
	Operations []T `json:"operations"`
}

// OpDocument is one operation of a batch. What is nil is not given; which fields
// an operation takes depends on Op. Of Key and KeyBase64, and of Value and
// ValueBase64, one is given: the latter for bytes that are not UTF-8.
type OpDocument struct {
	Op             OpKind            `json:"op"`
	Key            *string           `json:"key,omitempty"`
	KeyBase64      *string           `json:"key_base64,omitempty"`
	Value          *string           `json:"value,omitempty"`
	ValueBase64    *string           `json:"value_base64,omitempty"`
	ContentType    *string           `json:"content_type,omitempty"`
	Meta           map[string]string `json:"meta,omitempty"`
	TTL            *string           `json:"ttl,omitempty"` // as Go writes durations: 1h30m
	Context        *string           `json:"context,omitempty"`
	IdempotencyKey *string           `json:"idempotency_key,omitempty"`
	Replace        bool              `json:"replace,omitempty"`
	Delta          *int64            `json:"delta,omitempty"`
}

// ResultsDocument is the answer to a batch: the results in the order of the
// operations.
type ResultsDocument struct {
	Results []ResultDocument `json:"results"`
}

// ResultDocument is what became of one operation: what the headers and the body of
// the answer to it alone would say.
type ResultDocument struct {
	Status   int    `json:"status"`
	Context  string `json:"context,omitempty"`
	ETag     string `json:"etag,omitempty"`
	Replicas string `json:"replicas,omitempty"`
	// Coordinator did a write.
	Coordinator string `json:"coordinator,omitempty"`
	// SiblingDocument is the value of a 200, Siblings are those of a 300.
	*SiblingDocument
	Siblings []SiblingDocument `json:"siblings,omitempty"`
	Problem  *Problem          `json:"problem,omitempty"`
}

// BucketsDocument lists buckets by name.
type BucketsDocument struct {
	Buckets []Bucket `json:"buckets"`
	// Next is the name after which the next page begins, and empty on the last.
	Next string `json:"next,omitempty"`
}

// DroppedDocument names the members that have not confirmed that a bucket was
// dropped.
type DroppedDocument struct {
	Pending []string `json:"pending"`
}

// ReplayDocument counts the hints whose delivery was asked for.
type ReplayDocument struct {
	Pending int64 `json:"pending"`
}
