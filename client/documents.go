package client

import (
	"encoding/json"
	"time"
)

// This file defines the wire format of the HTTP API. Only programs that implement the API or call
// it directly need these types. The methods of [Client] use more convenient ones.

// Time is a timestamp that is encoded in RFC 3339 format, in UTC, always with milliseconds.
type Time struct{ time.Time }

// TimeFormat is the layout of a [Time], which must first be converted to UTC.
const TimeFormat = "2006-01-02T15:04:05.000Z"

// String formats t as it appears in JSON documents and HTTP headers.
func (t Time) String() string { return t.UTC().Format(TimeFormat) }

// MarshalJSON implements [encoding/json.Marshaler].
func (t Time) MarshalJSON() ([]byte, error) { return []byte(`"` + t.String() + `"`), nil }

// KeyName identifies a key in a JSON document.
type KeyName struct {
	Bucket string `json:"bucket"`
	// Key is in base64 if it is not valid UTF-8.
	Key string `json:"key"`
	// KeyEncoding is "base64" if the key is not valid UTF-8, and empty otherwise.
	KeyEncoding string `json:"key_encoding,omitempty" schema:"const: base64"`
}

// SiblingDocument is one stored value in a 300 response, a batch response or a key listing.
type SiblingDocument struct {
	// Dot is an opaque identifier of the write. It is empty if Value has only chosen fields.
	Dot         string `json:"dot,omitempty" schema:"Dot"`
	ContentType string `json:"content_type"`
	Modified    Time   `json:"modified"`
	// ExpiresAt is zero for a value without a TTL.
	ExpiresAt Time `json:"expires_at,omitzero"`
	// IsExpiryDefault is true if ExpiresAt came from the bucket's TTL.
	IsExpiryDefault bool `json:"default_expiry,omitempty"`
	// Meta holds the X-Starling-Meta-* headers, by lower-case name without the prefix.
	Meta map[string]string `json:"meta,omitempty"`
	// Encoding is the encoding of Value: "utf-8", or "base64" if the value is not valid UTF-8.
	Encoding string `json:"encoding" schema:"enum: [utf-8, base64]"`
	Value    string `json:"value"`
}

// SiblingsDocument is the body of a 300 response, which is sent for a key with two or more
// siblings.
type SiblingsDocument struct {
	// Context covers all siblings. A write with this context supersedes them.
	Context  string            `json:"context" schema:"Context"`
	Siblings []SiblingDocument `json:"siblings" schema:"minItems: 2"`
}

// CountDocument is the response to an increment.
type CountDocument struct {
	KeyName
	// Value is the value of the counter on the node that applied the increment. It may not yet
	// include increments applied on other replicas. It has up to 64 bits, which is more than a
	// double can represent exactly.
	Value int64  `json:"value"`
	Dot   string `json:"dot" schema:"Dot"`
	// Acked, Hinted and Required are the numbers of acknowledged, hinted and required replicas.
	Acked       int    `json:"acked" schema:"minimum: 0"`
	Hinted      int    `json:"hinted" schema:"minimum: 0"`
	Required    int    `json:"required" schema:"minimum: 0"`
	Coordinator string `json:"coordinator"`
}

// KeysDocument is a page of the keys of a bucket.
type KeysDocument struct {
	Bucket string        `json:"bucket"`
	Keys   []KeyDocument `json:"keys" schema:"maxItems: 1000"`
	// Next is the cursor to pass as the "after" parameter for the next page, or as "before" if the
	// listing is reversed. NextBase64 replaces it if the cursor is not valid UTF-8.
	Next       string `json:"next,omitempty"`
	NextBase64 string `json:"next_base64,omitempty"`
	// Complete reports whether this is the last page, in which case there is no Next.
	Complete bool `json:"complete"`
	// Cursor is set beside Next if the request allows a partial result or has a cursor. It is the
	// "cursor" parameter for the next page, replaces a changed bound, and carries Partial on to
	// that page.
	Cursor string `json:"cursor,omitempty"`
	// Partial reports whether this or an earlier page was read from too few owners.
	Partial bool `json:"partial,omitempty" schema:"IsPartial"`
}

// ScanDocument is a page of a scan.
type ScanDocument struct {
	Bucket string        `json:"bucket"`
	Keys   []KeyDocument `json:"keys" schema:"maxItems: 1000"`
	ScanProgress
}

// ScanProgress describes how far a scan or a delete by prefix has come.
type ScanProgress struct {
	// Cursor is the "cursor" parameter of the next request. It is URL-safe.
	Cursor string `json:"cursor,omitempty"`
	// Progress is the share of the partitions that have been covered, from 0 to 1. A scan of a
	// segment counts only the segment's partitions.
	Progress float64 `json:"progress" schema:"minimum: 0, maximum: 1"`
	// Complete reports whether no keys remain, in which case there is no Cursor.
	Complete bool `json:"complete"`
	// Partial reports whether this or an earlier page of a scan was read from too few owners.
	Partial bool `json:"partial,omitempty" schema:"IsPartial"`
}

// KeyDocument is one entry of a key listing. If values were requested, it includes the key's value
// or siblings.
type KeyDocument struct {
	// Key holds the key if it is valid UTF-8. Otherwise KeyBase64 holds it.
	Key       string `json:"key,omitempty"`
	KeyBase64 string `json:"key_base64,omitempty"`
	Context   string `json:"context,omitempty" schema:"Context"`
	*SiblingDocument
	Siblings []SiblingDocument `json:"siblings,omitempty" schema:"minItems: 2"`
}

// FeedEventDocument is one event of a change feed. Type determines which fields are set.
type FeedEventDocument struct {
	Type FeedEventType `json:"type"`
	// KeyDocument describes the key of a put or a delete. A delete has no value.
	KeyDocument
	// ETag is the entity tag that a GET of the key returns in this state.
	ETag string `json:"etag,omitempty"`
	// Fence is the fencing token of a put in a linearizable bucket, as in the header
	// Starling-Fence.
	Fence uint64 `json:"fence,omitempty,string" schema:"pattern: '^[0-9]+$'"`
	// Expired is true in a delete whose key has expired. It is not set if the key was deleted, or
	// if the cause is no longer known, for example after the key was purged.
	Expired bool `json:"expired,omitempty"`
	*Checkpoint
	// Error is set in an event of type [FeedError].
	Error *Problem `json:"error,omitempty"`
}

// BatchDocument is the body of a batch request, with 1 to [MaxBatch] operations. T is [OpDocument],
// or a raw type that defers decoding.
type BatchDocument[T any] struct {
	Operations []T `json:"operations"`
}

// OpDocument is one operation of a batch request. Op determines which fields apply, and nil fields
// are omitted.
type OpDocument struct {
	Op  OpKind  `json:"op"`
	Key *string `json:"key,omitempty" schema:"minLength: 1, maxLength: 1280"`
	// KeyBase64 replaces Key for a key that is not valid UTF-8.
	KeyBase64 *string `json:"key_base64,omitempty"`
	Value     *string `json:"value,omitempty"`
	// ValueBase64 replaces Value for a value that is not valid UTF-8.
	ValueBase64 *string           `json:"value_base64,omitempty"`
	ContentType *string           `json:"content_type,omitempty" schema:"default: application/octet-stream"`
	Meta        map[string]string `json:"meta,omitempty"`
	TTL         *string           `json:"ttl,omitempty" schema:"Duration"` // In Go duration syntax, such as "1h30m".
	InitialTTL  *string           `json:"initial_ttl,omitempty" schema:"Duration"`
	ExpiresAt   *string           `json:"expires_at,omitempty" schema:"format: date-time"`
	// IsExpiryDefault is for copying a value. It makes ExpiresAt count as an expiry from the
	// bucket's time to live, which a later patch or add renews.
	IsExpiryDefault bool `json:"default_expiry,omitempty"`
	// Context is like the header X-Starling-Context: a token, or "none" for an empty context.
	Context *string `json:"context,omitempty" schema:"pattern: '^[A-Za-z0-9_~-]*$'"`
	// IfMatch is like the header If-Match. With "*", the key must exist.
	IfMatch *string `json:"if_match,omitempty"`
	// IfNoneMatch is like the header If-None-Match of a write.
	IfNoneMatch *string `json:"if_none_match,omitempty"`
	// IdempotencyKey is like the header Idempotency-Key. The batch's header Idempotency-Age applies
	// to all of its operations.
	IdempotencyKey *string `json:"idempotency_key,omitempty" schema:"pattern: '^[ -~]{1,255}$'"`
	// Delta is the amount to add to the counter.
	Delta *int64 `json:"delta,omitempty" schema:"format: int64"`
	// In a linearizable bucket, a negative Delta fails with 412 if the result would be lower than
	// Min, and a positive one if the result would be higher than Max.
	Min *int64 `json:"min,omitempty" schema:"format: int64"`
	Max *int64 `json:"max,omitempty" schema:"format: int64"`
	// Patch is the body of a PATCH request, which is a merge patch or a list of operations.
	Patch json.RawMessage `json:"patch,omitempty"`
}

// ResultsDocument is the response to a batch request. The results are in the order of the
// operations.
type ResultsDocument struct {
	Results []ResultDocument `json:"results"`
}

// ResultDocument is the result of one operation in a batch. It holds the information that the
// headers and body of a single-key response would carry.
type ResultDocument struct {
	Status   int    `json:"status" schema:"minimum: 200, maximum: 599"`
	Context  string `json:"context,omitempty" schema:"Context"`
	ETag     string `json:"etag,omitempty" schema:"pattern: '^(W/)?\"([0-9a-f]{16}|[0-9]+)\"$'"`
	Replicas string `json:"replicas,omitempty" schema:"pattern: '^acked=[0-9]+ hinted=[0-9]+ required=[0-9]+$'"`
	// Fence is the fencing token of a get or a put in a linearizable bucket, as in the header
	// Starling-Fence.
	Fence uint64 `json:"fence,omitempty,string" schema:"pattern: '^[0-9]+$'"`
	// PartialRead is the bucket's conflict mode if fewer than R replicas responded to a get, as in
	// the header Starling-Partial-Read.
	PartialRead string `json:"partial_read,omitempty"`
	// Coordinator is the node that coordinated a write.
	Coordinator string `json:"coordinator,omitempty"`
	// SiblingDocument holds the value for status 200.
	*SiblingDocument
	// Siblings holds the values for status 300.
	Siblings []SiblingDocument `json:"siblings,omitempty" schema:"minItems: 2"`
	Problem  *Problem          `json:"problem,omitempty"`
}

// TransactionOpDocument is one operation of a transaction. It has no idempotency key of its own.
type TransactionOpDocument struct {
	OpDocument
	// Bucket is the bucket of the key. The default is the bucket in the path of the request.
	Bucket *string `json:"bucket,omitempty"`
}

// TransactionResultsDocument is the response to a transaction that has succeeded.
type TransactionResultsDocument struct {
	// Results are in the order of the operations. A result has status 409 and the problem
	// result-lost if an earlier attempt has applied the operation, and its value is no longer
	// known.
	Results []ResultDocument `json:"results"`
	// Repeated is true if an earlier request with the same idempotency key has applied the
	// transaction, so that this request has changed nothing.
	Repeated bool `json:"repeated,omitempty"`
}

// FailedOperation is an operation for which a transaction was refused.
type FailedOperation struct {
	// Index counts the operations of the transaction from 0.
	Index int `json:"index" schema:"minimum: 0"`
	// Type and Detail describe the failure, as in the problem document of a single request.
	Type   string `json:"type"`
	Detail string `json:"detail"`
	// ETag and Fence describe the key's current value, if it has one and a condition has failed.
	ETag  string `json:"etag,omitempty"`
	Fence uint64 `json:"fence,omitempty,string"`
	// Condition is set if a test or a bound has failed.
	Condition *FailedCondition `json:"condition,omitempty" schema:"additionalProperties: null"`
}

// StreamedResult is one line of the response to a streamed batch.
type StreamedResult struct {
	// Index is the position of the operation in the batch, counted from 0.
	Index int `json:"index"`
	ResultDocument
}
