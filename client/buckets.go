package client

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"strings"
	"time"
	"unicode/utf8"
)

// declareTimeout is the longest that a node takes to create or change a bucket, as specified by the
// HTTP API. It includes 20 s in which the node checks existing keys against a new conflict mode.
const declareTimeout = 26 * time.Second

// Bucket describes a bucket and its properties.
type Bucket struct {
	Name string
	// Declared reports whether the bucket was created explicitly. An undeclared bucket has the
	// default properties.
	Declared bool
	// RefusesWrites reports that the bucket was declared and then dropped. It rejects writes until
	// it is declared or restored.
	RefusesWrites bool
	// Incarnation increases each time the bucket is dropped, becomes linearizable or changes its
	// partition delimiter.
	Incarnation uint64
	Properties  BucketProperties
	// Pending is set after a change. It names the members that have not confirmed the change and
	// will receive it later.
	Pending []string
	// Usage is set only by the methods of package admin that count buckets.
	Usage *BucketUsage
	// Quota is set by [Client.ShowBucket] and the listings of package admin, if a quota applies to
	// the bucket and the caller may list all of its keys.
	Quota *BucketQuota
	// LinkedSites names the other sites that the bucket is linked with. Writes and deletes also
	// reach them.
	LinkedSites []string
}

// BucketQuota says how much of a quota is used. Once UsedBytes reaches MaxBytes, writes that would
// grow the bucket fail with [ErrQuotaExceeded].
type BucketQuota struct {
	MaxBytes int64 `json:"max_bytes" schema:"format: int64, minimum: 1"`
	// UsedBytes is the size of the live keys, their values and their index entries, before
	// compression. It is about a second old.
	UsedBytes int64 `json:"used_bytes" schema:"format: int64, minimum: 0"`
	// IndexBytes is the part of UsedBytes that the index entries take.
	IndexBytes int64 `json:"index_bytes,omitempty" schema:"format: int64, minimum: 0"`
	// NeededBytes is the lowest quota at which the builds of all paused indexes start. It is zero
	// if no index waits for the quota.
	NeededBytes int64 `json:"needed_bytes,omitempty" schema:"format: int64, minimum: 1"`
	// BookkeepingBytes is the size of all else that one replica stores, such as tombstones, expired
	// values and records of retries. It does not count towards the quota.
	BookkeepingBytes int64 `json:"bookkeeping_bytes,omitempty" schema:"format: int64, minimum: 0"`
	// MaxBookkeepingBytes is the separate limit on BookkeepingBytes.
	MaxBookkeepingBytes int64 `json:"max_bookkeeping_bytes,omitempty" schema:"format: int64, minimum: 0"`
	// Shared is true for an undeclared bucket. The numbers then describe all undeclared buckets
	// together.
	Shared bool `json:"shared,omitempty"`
	// Counting is true while the node reads the data that is older than the quota. UsedBytes may
	// then be too low.
	Counting bool `json:"counting,omitempty"`
}

// BucketUsage is the amount of data in one replica of a bucket, before compression.
type BucketUsage struct {
	// Keys is the number of keys that are neither deleted nor expired.
	Keys int64 `json:"keys"`
	// Bytes is the size of what the bucket stores. Besides the live data, it includes losing and
	// expired values, tombstones, metadata, indexes, histories, the idempotency records of edits,
	// and the journal of the change feed.
	Bytes int64 `json:"bytes"`
	// LiveBytes is the size of the keys and values that reads return, siblings included.
	LiveBytes int64 `json:"live_bytes"`
	// Estimated reports whether the numbers were extrapolated from a sample.
	Estimated bool `json:"estimated"`
	// Largest is set if an admin has counted a bucket with a partition delimiter exactly, and the
	// bucket stores data.
	Largest *LargestPartitionKeys `json:"largest_partition_keys,omitempty"`
}

// LargestPartitionKeys lists the ten largest partition keys of a bucket by each measure, in
// descending order.
type LargestPartitionKeys struct {
	ByBytes []PartitionKeyUsage `json:"by_bytes"`
	ByKeys  []PartitionKeyUsage `json:"by_keys"`
}

// PartitionKeyUsage is the amount of data in one replica of a partition key, before compression.
type PartitionKeyUsage struct {
	// Key is the partition key followed by the delimiter, or a whole key that lacks the delimiter.
	// KeyEncoding is "base64" if it is not valid UTF-8.
	Key         string `json:"key"`
	KeyEncoding string `json:"key_encoding,omitempty" schema:"enum: [base64]"`
	// Keys is the number of keys that are neither deleted nor expired. Bytes is what their rows
	// store, without idempotency records and the journal.
	Keys  int64 `json:"keys" schema:"minimum: 0"`
	Bytes int64 `json:"bytes" schema:"minimum: 0"`
}

// BucketProperties are the settings of a bucket. The zero value of each field selects the default.
type BucketProperties struct {
	// Conflicts selects how concurrent writes to one key are resolved: "siblings", "lww", "map",
	// "counter", "redis" or "linearizable".
	Conflicts string
	// Consistency is the default level for requests that do not specify one. R and W override it,
	// and range from 1 to the replication factor.
	Consistency Level
	R, W        int
	// Sloppy controls whether fallback nodes may substitute for owners that are down, unless a
	// request specifies otherwise. Nil selects the default: false for "redis" and "linearizable",
	// and true for other modes. In a response it holds the effective value.
	Sloppy *bool
	// TTL is the default time to live for values that are written without one.
	TTL time.Duration
	// MaxSiblings and MaxValueBytes limit the number of siblings and the value size that a put may
	// produce.
	MaxSiblings   int
	MaxValueBytes int64
	// MaxBytes is the bucket's quota: the [BucketQuota.UsedBytes] at which writes
	// that would grow the bucket fail with [ErrQuotaExceeded]. Zero means no quota.
	MaxBytes int64
	// Changes is how long the nodes keep the journal of the bucket's change feed, from 1 s to 365
	// days. Zero means that the bucket has no feed. See [Client.Changes].
	Changes time.Duration
	// Multi is "batch" to let Redis clients run MULTI over several keys, as a batch that is atomic
	// only for each key. If it is empty, such transactions are refused.
	Multi string
	// PartitionDelimiter, unless empty, has 1 to 8 bytes of UTF-8. The bytes of a key before its
	// first occurrence are the key's partition key. Keys with the same partition key are stored
	// together, so listing them is cheap. Only an empty bucket can change this property, and only
	// while all members are up.
	PartitionDelimiter string
	// Indexes maps the name of each secondary index to its one to three JSON Pointers, such as
	// {"by_author": {"/author", "/created"}}. A bucket can have 8 indexes, unless its mode is
	// "counter" or "redis". In a declaration, a nil list drops that index, and the indexes that
	// are not named stay.
	Indexes map[string][]string
	// Table, unless nil, is the definition that makes the bucket a table of the DynamoDB API. A
	// declaration can create a table, but only that API changes one.
	Table json.RawMessage
}

// check rejects properties that encoding them as JSON would silently change.
func (p *BucketProperties) check() error {
	if !utf8.ValidString(p.PartitionDelimiter) {
		return fmt.Errorf("%w: the partition delimiter %q must be valid UTF-8", ErrInvalid, p.PartitionDelimiter)
	}
	return nil
}

// bucketDocument is the JSON representation of a bucket in the HTTP API.
type bucketDocument struct {
	Name          string             `json:"name"`
	Declared      bool               `json:"declared"`
	RefusesWrites bool               `json:"refuses_writes,omitempty"`
	Incarnation   uint64             `json:"incarnation"`
	Properties    propertiesDocument `json:"properties"`
	Pending       []string           `json:"pending,omitempty"`
	Usage         *BucketUsage       `json:"usage,omitempty"`
	Quota         *BucketQuota       `json:"quota,omitempty"`
	LinkedSites   []string           `json:"linked_sites,omitempty"`
}

// propertiesDocument is the JSON representation of BucketProperties. A null field selects the
// default of the node that serves a request.
type propertiesDocument struct {
	Conflicts     string  `json:"conflicts,omitempty"`
	Consistency   Level   `json:"consistency,omitempty"`
	R             *int    `json:"r"`
	W             *int    `json:"w"`
	Sloppy        *bool   `json:"sloppy"`
	TTL           *string `json:"ttl"`
	MaxSiblings   *int    `json:"max_siblings"`
	MaxValueBytes *int64  `json:"max_value_bytes"`
	// The remaining fields are omitted if they are unset, as in a node's responses.
	MaxBytes           int64   `json:"max_bytes,omitempty"`
	Changes            *string `json:"changes,omitempty"`
	Multi              string  `json:"multi,omitempty"`
	PartitionDelimiter string  `json:"partition_delimiter,omitempty"`

	Indexes map[string][]string `json:"indexes,omitempty"`
	Table   json.RawMessage     `json:"table,omitempty"`
}

// UnmarshalJSON decodes a bucket from its representation in the HTTP API.
func (b *Bucket) UnmarshalJSON(text []byte) (err error) {
	var doc bucketDocument
	if err := json.Unmarshal(text, &doc); err != nil {
		return err
	}

	d := &doc.Properties
	*b = Bucket{
		Name:          doc.Name,
		Declared:      doc.Declared,
		RefusesWrites: doc.RefusesWrites,
		Incarnation:   doc.Incarnation,
		Pending:       doc.Pending,
		Usage:         doc.Usage,
		Quota:         doc.Quota,
		LinkedSites:   doc.LinkedSites,
		Properties: BucketProperties{
			Conflicts:     d.Conflicts,
			Consistency:   d.Consistency,
			R:             orZero(d.R),
			W:             orZero(d.W),
			Sloppy:        d.Sloppy,
			MaxSiblings:   orZero(d.MaxSiblings),
			MaxValueBytes: orZero(d.MaxValueBytes),
			MaxBytes:      d.MaxBytes,
			Multi:         d.Multi,

			PartitionDelimiter: d.PartitionDelimiter,
			Indexes:            d.Indexes,
			Table:              d.Table,
		},
	}

	if d.TTL != nil {
		if b.Properties.TTL, err = time.ParseDuration(*d.TTL); err != nil {
			return fmt.Errorf("client: parse ttl of bucket %s: %w", doc.Name, err)
		}
	}
	if d.Changes != nil {
		if b.Properties.Changes, err = time.ParseDuration(*d.Changes); err != nil {
			return fmt.Errorf("client: parse changes of bucket %s: %w", doc.Name, err)
		}
	}

	return nil
}

// MarshalJSON encodes a bucket in its representation in the HTTP API.
func (b Bucket) MarshalJSON() ([]byte, error) {
	return json.Marshal(bucketDocument{
		Name:          b.Name,
		Declared:      b.Declared,
		RefusesWrites: b.RefusesWrites,
		Incarnation:   b.Incarnation,
		Properties:    b.Properties.document(),
		Pending:       b.Pending,
		Usage:         b.Usage,
		Quota:         b.Quota,
		LinkedSites:   b.LinkedSites,
	})
}

func (p *BucketProperties) document() propertiesDocument {
	d := propertiesDocument{
		Conflicts:     p.Conflicts,
		Consistency:   p.Consistency,
		R:             orNull(p.R),
		W:             orNull(p.W),
		Sloppy:        p.Sloppy,
		MaxSiblings:   orNull(p.MaxSiblings),
		MaxValueBytes: orNull(p.MaxValueBytes),
		MaxBytes:      p.MaxBytes,
		Multi:         p.Multi,

		PartitionDelimiter: p.PartitionDelimiter,
		Indexes:            p.Indexes,
		Table:              p.Table,
	}

	if p.TTL != 0 {
		d.TTL = orNull(FormatDuration(p.TTL))
	}
	if p.Changes != 0 {
		d.Changes = orNull(FormatDuration(p.Changes))
	}
	return d
}

func orNull[T comparable](v T) *T {
	var zero T
	if v == zero {
		return nil
	}
	return &v
}

func orZero[T any](p *T) (v T) {
	if p != nil {
		v = *p
	}
	return v
}

// FormatDuration is like [time.Duration.String], but omits trailing zero units. For example, it
// returns "1h" instead of "1h0m0s".
func FormatDuration(d time.Duration) string {
	text := d.String()
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}

// ShowBucket returns the properties of a bucket. An undeclared bucket has the default properties,
// so any valid name succeeds.
func (c *Client) ShowBucket(ctx context.Context, name string) (*Bucket, error) {
	if err := checkBucket(name); err != nil {
		return nil, err
	}
	return callJSON[Bucket](ctx, c, &call{op: "bucket", method: http.MethodGet, path: "/v1/buckets/" + name})
}

// CreateBucket declares a bucket, or changes the properties of a declared bucket whose fields in p
// are not zero. The bucket keeps its other properties, so an application can call CreateBucket at
// every start. When it returns, the properties are in effect on every member that is not listed in
// [Bucket.Pending]. Existing data is not modified.
//
// The conflict mode of a declared bucket can change only from "siblings" to "lww". Any other change
// fails with a [*Problem] of status 409. A bucket can become "linearizable", or change its
// partition delimiter, only while it is empty and every member responds.
func (c *Client) CreateBucket(ctx context.Context, name string, p BucketProperties) (*Bucket, error) {
	b, err := c.declareBucket(ctx, "create-bucket", name, p, nil)
	if problem, ok := errors.AsType[*Problem](err); ok && problem.Type == "/problems/bucket-dropped" {
		p.Conflicts = "siblings" // The declaration of a dropped bucket must name the mode.
		return c.declareBucket(ctx, "create-bucket", name, p, nil)
	}
	return b, err
}

// UpdateBucket is like [Client.CreateBucket], but also resets the properties in reset to their
// defaults, whatever their value in p. Those have their names in the HTTP API, such as "ttl" or
// "max_siblings". Concurrent updates of different properties or indexes all take effect. If the
// bucket [Bucket.RefusesWrites], the update must name the conflict mode, or it fails with a
// [*Problem] of status 422.
func (c *Client) UpdateBucket(ctx context.Context, name string, p BucketProperties, reset ...string) (*Bucket, error) {
	return c.declareBucket(ctx, "update-bucket", name, p, reset)
}

func (c *Client) declareBucket(
	ctx context.Context, op, name string, p BucketProperties, reset []string,
) (*Bucket, error) {
	if err := cmp.Or(checkBucket(name), p.check()); err != nil {
		return nil, err
	}

	var values map[string]json.RawMessage
	encoded, _ := json.Marshal(p.document()) // Strings and numbers cause no error, here or below.
	_ = json.Unmarshal(encoded, &values)

	maps.DeleteFunc(values, func(_ string, value json.RawMessage) bool { return string(value) == "null" })
	for _, property := range reset {
		values[property] = nil
	}

	k := &call{op: op, method: http.MethodPatch, path: "/v1/buckets/" + name, write: true, timeout: declareTimeout}
	k.query = url.Values{"confirm": {name}}.Encode()
	k.body, _ = json.Marshal(values)

	defer c.ring.isStale.Store(true) // The bucket may have a new stored name.
	return callJSON[Bucket](ctx, c, k)
}
