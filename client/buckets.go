package client

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"
)

// bucketTimeout is the longest that a node takes over a change of a bucket; see
// the HTTP interface.
const bucketTimeout = 6 * time.Second

// Bucket is what a cluster knows of a bucket.
type Bucket struct {
	Name string
	// Declared: somebody gave it properties. If not they are the defaults.
	Declared bool
	// Incarnation is raised by each drop.
	Incarnation uint64
	Properties  BucketProperties
	// Pending are, after a change, the names of the members that have not
	// confirmed it: they learn of it later.
	Pending []string
	// Usage is set by [Client.CountBuckets], if the caller may list all keys of the bucket.
	Usage *BucketUsage
}

// BucketUsage is what a bucket holds. Replicas count once, deleted and expired keys not at all.
type BucketUsage struct {
	Keys int64 `json:"keys"`
	// Bytes is the size of the keys and their values, siblings included, before compression.
	Bytes int64 `json:"bytes"`
	// Estimated says that the numbers were extrapolated from some partitions.
	Estimated bool `json:"estimated"`
}

// BucketProperties are what a bucket differs in. The zero value of each is the
// default.
type BucketProperties struct {
	// Conflicts says what becomes of concurrent writes of one key: "siblings",
	// "lww", "max", "min", "union", "json-merge", "counter", "redis" or "linearizable".
	Conflicts string
	// Consistency is that of requests that name none. R and W, 1 up to the
	// replicas of a key, win over it.
	Consistency Level
	R, W        int
	// Sloppy says whether fallback nodes may stand in for owners that are down,
	// for requests that do not choose for themselves. Nil selects the default:
	// false for "redis" and "linearizable", and true otherwise. In a response it
	// is the value in force.
	Sloppy *bool
	// TTL is how long a value is kept that is put without a time of its own.
	TTL time.Duration
	// MaxSiblings and MaxValueBytes bound what a put may bring a key to.
	MaxSiblings   int
	MaxValueBytes int64
}

// bucketDocument is a bucket as the HTTP interface has it.
type bucketDocument struct {
	Name        string             `json:"name"`
	Declared    bool               `json:"declared"`
	Incarnation uint64             `json:"incarnation"`
	Properties  propertiesDocument `json:"properties"`
	Pending     []string           `json:"pending,omitempty"`
	Usage       *BucketUsage       `json:"usage,omitempty"`
}

// propertiesDocument has null for what is the default of the node that serves a
// request.
type propertiesDocument struct {
	Conflicts     string  `json:"conflicts,omitempty"`
	Consistency   Level   `json:"consistency,omitempty"`
	R             *int    `json:"r"`
	W             *int    `json:"w"`
	Sloppy        *bool   `json:"sloppy"`
	TTL           *string `json:"ttl"`
	MaxSiblings   *int    `json:"max_siblings"`
	MaxValueBytes *int64  `json:"max_value_bytes"`
}

// UnmarshalJSON reads a bucket as the HTTP interface has it.
func (b *Bucket) UnmarshalJSON(text []byte) (err error) {
	var doc bucketDocument
	if err := json.Unmarshal(text, &doc); err != nil {
		return err
	}
	d := &doc.Properties
	*b = Bucket{Name: doc.Name, Declared: doc.Declared, Incarnation: doc.Incarnation, Pending: doc.Pending, Usage: doc.Usage, Properties: BucketProperties{
		Conflicts: d.Conflicts, Consistency: d.Consistency, R: orZero(d.R), W: orZero(d.W), Sloppy: d.Sloppy,
		MaxSiblings: orZero(d.MaxSiblings), MaxValueBytes: orZero(d.MaxValueBytes),
	}}
	if d.TTL != nil {
		if b.Properties.TTL, err = time.ParseDuration(*d.TTL); err != nil {
			return fmt.Errorf("client: ttl of bucket %s: %w", doc.Name, err)
		}
	}
	return nil
}

// MarshalJSON writes a bucket as the HTTP interface has it.
func (b Bucket) MarshalJSON() ([]byte, error) {
	return json.Marshal(bucketDocument{Name: b.Name, Declared: b.Declared, Incarnation: b.Incarnation,
		Properties: b.Properties.document(), Pending: b.Pending, Usage: b.Usage})
}

func (p *BucketProperties) document() propertiesDocument {
	d := propertiesDocument{Conflicts: p.Conflicts, Consistency: p.Consistency, R: orNull(p.R), W: orNull(p.W), Sloppy: p.Sloppy,
		MaxSiblings: orNull(p.MaxSiblings), MaxValueBytes: orNull(p.MaxValueBytes)}
	if p.TTL != 0 {
		d.TTL = orNull(DurationText(p.TTL))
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

// DurationText is a duration without the units that are zero at its end: 1h, not
// 1h0m0s.
func DurationText(d time.Duration) string {
	text := d.String()
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}

// Buckets lists the buckets that were declared and those that were dropped once,
// by name. Others have the defaults, whatever is in them.
func (c *Client) Buckets(ctx context.Context) ([]Bucket, error) {
	doc, err := ask[BucketsDocument](ctx, c, &call{op: "buckets", method: http.MethodGet, path: "/v1/buckets"})
	if err != nil {
		return nil, err
	}
	return doc.Buckets, nil
}

// countTimeout is the longest that a node takes over a page of counts by default: its max_timeout.
const countTimeout = time.Minute

// CountBuckets is like [Client.Buckets], but adds every bucket that holds keys, and sets
// [Bucket.Usage]. Large buckets are estimated from a sample unless exact is set, which has the
// cluster read all their values. It needs one owner of every partition.
func (c *Client) CountBuckets(ctx context.Context, exact bool) (all []Bucket, _ error) {
	query, timeout := url.Values{"count": {"estimate"}}, countTimeout
	if exact {
		query.Set("count", "exact")
	}
	if deadline, ok := ctx.Deadline(); ok {
		timeout = time.Until(deadline)
	}
	for {
		doc, err := ask[BucketsDocument](ctx, c, &call{op: "buckets", method: http.MethodGet, path: "/v1/buckets", query: query.Encode(), timeout: timeout})
		if err != nil {
			return nil, err
		}
		if all = append(all, doc.Buckets...); doc.Next == "" {
			return all, nil
		}
		if doc.Next <= query.Get("after") {
			return nil, fmt.Errorf("%w: the page of buckets after %q continues at %q", errBadAnswer, query.Get("after"), doc.Next)
		}
		query.Set("after", doc.Next)
	}
}

// ShowBucket asks for the properties of a bucket, which every name has.
func (c *Client) ShowBucket(ctx context.Context, name string) (*Bucket, error) {
	if err := checkBucket(name); err != nil {
		return nil, err
	}
	return ask[Bucket](ctx, c, &call{op: "bucket", method: http.MethodGet, path: "/v1/buckets/" + name})
}

// CreateBucket declares a bucket, or gives a declared one other properties, all
// of them: what is zero is the default. That is in force at every member that is
// not pending when it returns. How a declared bucket resolves conflicts can only
// change between "siblings" and "lww"; else the answer is a [*Problem] of status
// 409. What was written before stays as it is. A bucket can only become
// "linearizable" while it is empty and every member responds.
func (c *Client) CreateBucket(ctx context.Context, name string, p BucketProperties) (*Bucket, error) {
	if err := checkBucket(name); err != nil {
		return nil, err
	}
	k := &call{op: "create-bucket", method: http.MethodPut, path: "/v1/buckets/" + name, write: true, timeout: bucketTimeout}
	var err error
	if k.body, err = json.Marshal(p.document()); err != nil { // strings and numbers cannot fail
		panic(err)
	}
	return ask[Bucket](ctx, c, k.confirm(name))
}

// DropBucket makes a bucket empty, with the defaults, for good: what was in it
// cannot be read any more when it returns, but at members that are cut off from
// all others. pending are the names of those that have not confirmed, being down
// for example; they learn of it when they are back. A bucket that is empty may be
// dropped too. A call that is repeated, because its answer was lost, drops what
// was written since the first as well.
//
// A drop needs a majority of the owners of every partition. Without one the error
// is a [*Problem] of status 503, and the drop never takes effect unless the
// problem's MaybeApplied says otherwise.
func (c *Client) DropBucket(ctx context.Context, name string) (pending []string, err error) {
	if err := checkBucket(name); err != nil {
		return nil, err
	}
	k := &call{op: "drop-bucket", method: http.MethodDelete, path: "/v1/buckets/" + name, write: true, timeout: bucketTimeout, header: make(http.Header)}
	a, err := c.do(ctx, k.confirm(name))
	if err != nil || a.status == http.StatusNoContent {
		return nil, err
	}
	var doc DroppedDocument
	if err := json.Unmarshal(a.body, &doc); err != nil {
		return nil, fmt.Errorf("client: %s: %w", k.op, err)
	}
	return doc.Pending, nil
}

// confirm adds the parameter that destructive routes require, and returns k.
func (k *call) confirm(name string) *call {
	k.query = url.Values{"confirm": {name}}.Encode()
	return k
}
