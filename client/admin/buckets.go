package admin

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"starling/client"
	"starling/client/internal/bridge"
)

// BucketsDocument lists buckets, sorted by name.
type BucketsDocument struct {
	Buckets []client.Bucket `json:"buckets"`
	// Next is the bucket name after which the next page starts. It is empty on the last page.
	Next string `json:"next,omitempty"`
}

// DroppedDocument names the members that have not confirmed that a bucket was
// dropped.
type DroppedDocument struct {
	Pending []string `json:"pending"`
}

// Buckets lists the buckets that are declared or have been dropped, sorted by name. Other buckets
// are not listed even if they hold keys. They have the default properties.
func (c *Client) Buckets(ctx context.Context) ([]client.Bucket, error) {
	doc, err := callJSON[BucketsDocument](ctx, c, &bridge.Call{Op: "buckets", Path: "/v1/buckets"})
	if err != nil {
		return nil, err
	}
	return doc.Buckets, nil
}

// countTimeout is the longest that a node takes to count one page of buckets. It equals the default
// of the max_timeout setting.
const countTimeout = time.Minute

// CountBuckets is like [Client.Buckets], but also lists every bucket that stores data, and sets
// [client.Bucket.Usage]. The usage of large buckets is estimated from a sample unless exact is set,
// in which case the cluster reads all their values. At least one owner of every partition must be
// available.
func (c *Client) CountBuckets(ctx context.Context, exact bool) (all []client.Bucket, _ error) {
	query := url.Values{}
	for {
		doc, err := callJSON[BucketsDocument](ctx, c, newCountCall(ctx, "buckets", "/v1/buckets", query, exact))
		if err != nil {
			return nil, err
		}

		all = append(all, doc.Buckets...)
		if doc.Next == "" {
			return all, nil
		}
		if doc.Next <= query.Get("after") {
			return nil, fmt.Errorf("malformed response: bucket cursor did not advance: after=%q, next=%q",
				query.Get("after"), doc.Next)
		}
		query.Set("after", doc.Next)
	}
}

// CountBucket is like [Client.CountBuckets] for one bucket. The caller needs permission to list all
// of its keys.
func (c *Client) CountBucket(ctx context.Context, name string, exact bool) (*client.Bucket, error) {
	k := newCountCall(ctx, "bucket", "/v1/buckets/"+name, url.Values{}, exact)
	k.Bucket = &name
	return callJSON[client.Bucket](ctx, c, k)
}

// newCountCall adds the parameter count to query, and returns a call that may last as long as ctx.
func newCountCall(ctx context.Context, op, path string, query url.Values, exact bool) *bridge.Call {
	query.Set("count", "estimate")
	if exact {
		query.Set("count", "exact")
	}

	timeout := countTimeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = time.Until(deadline)
	}
	return &bridge.Call{Op: op, Path: path, Query: query.Encode(), Timeout: timeout}
}

// dropTimeout is the longest that a node takes to drop a bucket, as specified by the HTTP API.
const dropTimeout = 6 * time.Second

// DropBucket permanently deletes all keys in a bucket and resets its properties to the defaults.
// When it returns, the old data can no longer be read, except on members that are partitioned from
// all others. The result names the members that have not confirmed the drop, for example because
// they are down. They apply it when they return.
//
// If the bucket was declared, writes then fail with a [*client.Problem] of status 422 until it is
// declared or restored. That lasts for at least a week, unless the cluster reaches its limit of
// buckets.
//
// Dropping an empty bucket is allowed. If the request is retried because a response was lost, the
// retry also drops any data that was written after the first attempt.
//
// A drop requires a majority of the owners of every partition. Otherwise it fails with a
// [*client.Problem] of status 503, and never takes effect unless the problem's MaybeApplied field
// is true.
func (c *Client) DropBucket(ctx context.Context, name string) (pending []string, err error) {
	k := &bridge.Call{
		Op:      "drop-bucket",
		Bucket:  &name,
		Method:  http.MethodDelete,
		Path:    "/v1/buckets/" + name,
		Write:   true,
		Timeout: dropTimeout,
	}

	body, err := bridge.Send(ctx, c.client, confirm(name, k))
	if err != nil || len(body) == 0 { // The response has no body if all members have confirmed the drop.
		return nil, err
	}

	var doc DroppedDocument
	if err := json.Unmarshal(body, &doc); err != nil {
		return nil, fmt.Errorf("client: %s: %w", k.Op, err)
	}
	return doc.Pending, nil
}
