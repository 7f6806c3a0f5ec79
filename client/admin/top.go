package admin

import (
	"context"
	"strconv"

	"starling/client/internal/bridge"
)

// MaxTopRows is the largest limit for [Client.Top].
const MaxTopRows = 64

// Top lists the busiest buckets, users, keys and partition keys of a cluster. With more than
// [MaxTopRows] names of one kind, the figures of a row may be too low. They are never too high.
type Top struct {
	// Seconds is the time that the figures cover, between 50 and 60.
	Seconds int `json:"seconds" schema:"minimum: 50, maximum: 60"`
	// Missing names the members that did not respond. The requests of their clients are left out.
	Missing []string `json:"missing"`
	Total   TopRow   `json:"total"`
	// Buckets and Users are ordered by load, and Keys by requests.
	Buckets []TopRow `json:"buckets"`
	Users   []TopRow `json:"users"`
	Keys    []TopRow `json:"keys"`
	// KeyMargin is the number of requests that the row of a key may lack. A key that does not stand
	// out by this margin may be omitted.
	KeyMargin uint64 `json:"key_margin" schema:"format: int64"`
	// PartitionKeys and PartitionKeyMargin are like Keys and KeyMargin, for the buckets that have a
	// partition delimiter. They include range reads. The key of a row ends with the delimiter,
	// unless the row is for a key that lacks the delimiter.
	PartitionKeys      []TopRow `json:"partition_keys"`
	PartitionKeyMargin uint64   `json:"partition_key_margin" schema:"format: int64"`
}

// TopRow describes the requests for a bucket, a user, a key or a partition key.
type TopRow struct {
	// Bucket is the bucket's name. It is empty for users. A caller without rights on the bucket
	// gets its alias.
	Bucket string `json:"bucket,omitempty"`
	// Alias is set for the buckets of a secure cluster. It begins with "#", and also replaces the
	// name in findings and metrics.
	Alias string `json:"alias,omitempty"`
	// User is empty for anonymous requests.
	User string `json:"user,omitempty"`
	// Key is set only for admins. KeyEncoding is "base64" if the key is not valid UTF-8.
	Key         string `json:"key,omitempty"`
	KeyEncoding string `json:"key_encoding,omitempty" schema:"enum: [base64]"`

	// LoadPercent is the row's share of all requests, weighted by their cost and their duration.
	LoadPercent float64 `json:"load_percent"`
	// Requests counts each operation of a batch and each key of a Redis command. It includes Writes
	// and Errors, which are server errors and rejections because of overload.
	Requests uint64 `json:"requests" schema:"format: int64"`
	Writes   uint64 `json:"writes" schema:"format: int64"`
	Errors   uint64 `json:"errors" schema:"format: int64"`
	// Slow is the number of Requests that are still waiting for a slow client.
	Slow uint64 `json:"slow" schema:"format: int64"`
	// OverQuota is the number of Writes that a bucket's quota has refused. They are not Errors.
	OverQuota uint64 `json:"over_quota,omitempty" schema:"format: int64"`
	// BytesIn and BytesOut are the sizes of the requests and the responses, without headers.
	BytesIn  uint64 `json:"bytes_in" schema:"format: int64"`
	BytesOut uint64 `json:"bytes_out" schema:"format: int64"`
	// P50MS and P99MS are percentiles of the latency, in milliseconds.
	P50MS float64 `json:"p50_ms"`
	P99MS float64 `json:"p99_ms"`
}

// Top returns the busiest buckets, users, keys and partition keys of the last minute, up to limit
// of each. A limit of 0 means 10.
func (c *Client) Top(ctx context.Context, limit int) (*Top, error) {
	request := &bridge.Call{Op: "top", Path: "/v1/top"}
	if limit != 0 {
		request.Query = "limit=" + strconv.Itoa(limit)
	}
	return callJSON[Top](ctx, c, request)
}
