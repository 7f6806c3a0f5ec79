package client

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"net/http"
	"slices"
	"time"
)

// indexPollInterval is how often [Client.WaitForIndex] requests the status of the index.
const indexPollInterval = 200 * time.Millisecond

// QueryOptions configures a query of a secondary index; see [BucketProperties.Indexes]. Nil or the
// zero value selects every document in the index at quorum consistency.
type QueryOptions struct {
	// Equal holds the values of the index's leading fields. The first may be the result of [AnyOf].
	// A field that holds an array or a set matches if one of its members does.
	//
	// Each value is encoded with [EncodeJSON], and must become a string, a number, a boolean or
	// null. Numbers are compared exactly, so use an integer type or [json.Number] for a 64-bit ID.
	Equal []any
	// GT or GTE, and LT or LTE, bound the first field that Equal does not fix. Each is a number or
	// a string, or nil for no bound. A range contains only values of the type of its bounds.
	GT, GTE, LT, LTE any
	// Prefix, unless empty, requires that the same field is a string that starts with Prefix. It
	// cannot be combined with bounds.
	Prefix string
	// Reverse returns the documents in descending order.
	Reverse bool
	// Limit is the maximum number of documents to return in total. Zero means no limit.
	Limit int
	// PageSize is the maximum number of documents in a response, up to 1,000. Zero selects 100. A
	// request for up to 100 documents is hedged like a get.
	PageSize int
	// Cursor continues a query after the page whose [Page.Next] it is. Equal, the bounds, Prefix,
	// Reverse and Where must not change.
	Cursor string
	// KeysOnly leaves [Key.Value] nil. It cannot be combined with Fields.
	KeysOnly bool

	// The remaining fields are as in [KeysOptions].
	Fields       []string
	Where        []Condition
	AllowPartial bool
	OnPartial    func()
	Level        Level
	R            int
	Timeout      time.Duration
	Resolve      Resolver
	Typed        bool
}

// Alternatives holds the values of which the first field of an index must have one; see [AnyOf].
type Alternatives []any

// AnyOf returns a first element for [QueryOptions.Equal] that matches any of up to 200 values. The
// results are merged in the order of the remaining fields. Without values, it matches nothing, and
// no request is sent.
func AnyOf[T any](values ...T) Alternatives {
	alternatives := make(Alternatives, len(values))
	for i, value := range values {
		alternatives[i] = value
	}
	return alternatives
}

// Query returns an iterator over the documents that an index selects, in the order of the fields
// that [QueryOptions.Equal] does not fix, and then of their keys. A document that matches and does
// not change appears exactly once. A query is not linearizable in any bucket, so it cannot prove
// that a value is unique.
//
// Errors are as for [Client.Keys]. While the index is being built, a request is retried until its
// deadline, and then fails with [ErrIndexNotReady].
func (c *Client) Query(ctx context.Context, bucket, index string, o *QueryOptions) iter.Seq2[Key, error] {
	return func(yield func(Key, error) bool) {
		q := c.newQuery(bucket, index, o)
		for doc, err := range q.fetchPages(ctx) {
			if err != nil {
				yield(Key{}, err)
				return
			}
			if !q.decoder.yieldKeys(doc.Keys, doc.Partial, yield) {
				return
			}
		}
	}
}

// QueryPages is like [Client.Query], but yields each response as a page with its cursor. A page may
// be short or empty although the query is not complete. Iteration stops at the first error, which
// may be a [*SiblingsError].
func (c *Client) QueryPages(ctx context.Context, bucket, index string, o *QueryOptions) iter.Seq2[*Page, error] {
	return func(yield func(*Page, error) bool) {
		q := c.newQuery(bucket, index, o)
		for doc, err := range q.fetchPages(ctx) {
			var keys []Key
			if err == nil {
				keys, err = q.decoder.decodeKeys(doc.Keys, doc.Partial)
			}
			if err != nil {
				yield(nil, err)
				return
			}

			if !yield(&Page{Keys: keys, Next: doc.Cursor, Partial: doc.Partial}, nil) {
				return
			}
		}
	}
}

// QueryPage returns the first [QueryOptions.Limit] documents of a query, and a cursor for the rest.
// The limit is required, and only the last page has fewer documents. QueryPage fails with the first
// error that [Client.QueryPages] would yield.
func (c *Client) QueryPage(ctx context.Context, bucket, index string, o *QueryOptions) (*Page, error) {
	if o == nil || o.Limit < 1 {
		return nil, errPageNeedsLimit
	}

	filled := &Page{}
	for page, err := range c.QueryPages(ctx, bucket, index, o) {
		if err != nil {
			return nil, err
		}
		page.Keys = append(filled.Keys, page.Keys...)
		filled = page
	}
	return filled, nil
}

// Count returns the number of documents that a query selects. The number is exact unless
// [IndexCount.Estimated] is true. Count ignores the options that order, page or shape the results.
func (c *Client) Count(ctx context.Context, bucket, index string, o *QueryOptions) (*IndexCount, error) {
	q := c.newQuery(bucket, index, o)
	body, err := q.opts.countBody()
	if err != nil {
		return nil, err
	}

	k, err := q.newCall("count", body)
	if err != nil {
		return nil, err
	}
	if q.opts.matchesNothing() {
		return &IndexCount{}, nil
	}

	k.operations = 1
	return callJSON[IndexCount](ctx, c, k)
}

// Indexes returns the indexes of a bucket, sorted by name, and how far the members have built them.
func (c *Client) Indexes(ctx context.Context, bucket string) ([]IndexStatus, error) {
	if err := checkBucket(bucket); err != nil {
		return nil, err
	}

	k := &call{op: "indexes", method: http.MethodGet, path: "/v1/buckets/" + bucket + "/indexes"}
	doc, err := callJSON[IndexesDocument](ctx, c, k)
	if err != nil {
		return nil, err
	}
	return doc.Indexes, nil
}

// WaitForIndex returns once an index is [IndexStatus.Ready]. If ctx ends first, the error matches
// [ErrIndexNotReady] and reports the progress. If the bucket has no such index, the error matches
// [ErrIndexNotFound].
func (c *Client) WaitForIndex(ctx context.Context, bucket, index string) error {
	var last IndexStatus
	for {
		indexes, err := c.Indexes(ctx, bucket)
		switch i := slices.IndexFunc(indexes, func(s IndexStatus) bool { return s.Name == index }); {
		case err != nil && ctx.Err() == nil:
			return err
		case err != nil: // The end of ctx has interrupted the request, and is reported below.
		case i < 0:
			return fmt.Errorf("%w: bucket %s has no index %s", ErrIndexNotFound, bucket, index)
		case indexes[i].Ready:
			return nil
		default:
			last = indexes[i]
		}

		if !sleep(ctx, indexPollInterval) {
			return fmt.Errorf("%w: %s of bucket %s is %s: %w",
				ErrIndexNotReady, index, bucket, describeProgress(last), context.Cause(ctx))
		}
	}
}

// describeProgress also names the nodes that are not ready, because an index that is fully built
// may be waiting for unreachable nodes.
func describeProgress(s IndexStatus) string {
	text := fmt.Sprintf("%.0f%% built", 100*s.Progress)
	for _, n := range s.Nodes {
		if n.State != IndexReady {
			text += fmt.Sprintf("; %s is %s", n.Node, n.State)
		}
		if n.Reason != "" {
			text += ", because " + n.Reason
		}
	}
	return text
}

// A query holds the state of one iteration or count.
type query struct {
	c             *Client
	bucket, index string
	opts          QueryOptions
	decoder       *keyDecoder
}

func (c *Client) newQuery(bucket, index string, o *QueryOptions) *query {
	q := &query{c: c, bucket: bucket, index: index, opts: orZero(o)}
	q.decoder = c.newKeyDecoder("query "+index+" of "+bucket, &KeysOptions{
		Values:    !q.opts.KeysOnly,
		Fields:    q.opts.Fields,
		OnPartial: q.opts.OnPartial,
		Resolve:   q.opts.Resolve,
	})
	return q
}

// fetchPages yields responses until the query is complete, has reached its limit, or fails.
func (q *query) fetchPages(ctx context.Context) iter.Seq2[*QueryDocument, error] {
	return func(yield func(*QueryDocument, error) bool) {
		body, err := q.opts.queryBody()
		if err != nil {
			yield(nil, err)
			return
		}

		for left := q.opts.Limit; ; {
			// A cursor points after a whole response, so no response may exceed the limit.
			if q.opts.Limit > 0 {
				body.Limit = min(body.Limit, left)
			}

			doc, err := q.fetchPage(ctx, body)
			if !yield(doc, err) || err != nil {
				return
			}

			body.Cursor = doc.Cursor
			left -= len(doc.Keys)
			if doc.Complete || q.opts.Limit > 0 && left <= 0 {
				return
			}
		}
	}
}

func (q *query) fetchPage(ctx context.Context, body *queryBody) (*QueryDocument, error) {
	k, err := q.newCall("query", body)
	if err != nil {
		return nil, err
	}
	if q.opts.matchesNothing() {
		return &QueryDocument{Complete: true}, nil
	}

	if q.opts.Typed {
		k.addParam("typed=true")
	}
	if body.Limit <= maxHedgedListing {
		k.operations = 1
	}

	k.downloadCtx = ctx // On a slow network, a page may take longer than Options.Timeout.
	doc, err := callJSON[QueryDocument](ctx, q.c, k)
	if err != nil {
		return nil, err
	}
	if err := checkProgress(body.Cursor, doc.Cursor, doc.Complete); err != nil {
		return nil, fmt.Errorf("client: %s: %w", q.decoder.operation, err)
	}
	return doc, nil
}

// newCall returns the call for op, which is "query" or "count". Both are reads, and use POST only
// because their options can be too long for a URL.
func (q *query) newCall(op string, body any) (*call, error) {
	if err := cmp.Or(checkBucket(q.bucket), checkName("index", q.index)); err != nil {
		return nil, err
	}

	indexes := "/v1/buckets/" + q.bucket + "/indexes/"
	k := &call{
		op:           op,
		accessesKeys: true,
		isQuery:      true,
		method:       http.MethodPost,
		path:         indexes + q.index + "/" + op,
		rawPath:      indexes + EscapeKey(q.index) + "/" + op,
	}
	k.body, _ = json.Marshal(body) // The values have been encoded already.
	return k, k.setParams(Consistency{Level: q.opts.Level, R: q.opts.R}, q.opts.Timeout, 0)
}

// countBody is the body of a count, and the part of a query's body that selects documents.
type countBody struct {
	Equal   []json.RawMessage `json:"equal,omitempty"`
	GT      json.RawMessage   `json:"gt,omitempty"`
	GTE     json.RawMessage   `json:"gte,omitempty"`
	LT      json.RawMessage   `json:"lt,omitempty"`
	LTE     json.RawMessage   `json:"lte,omitempty"`
	Prefix  string            `json:"prefix,omitempty"`
	Where   json.RawMessage   `json:"where,omitempty"`
	Partial bool              `json:"partial,omitempty"`
}

// queryBody is the body of a query.
type queryBody struct {
	countBody
	Reverse bool            `json:"reverse,omitempty"`
	Limit   int             `json:"limit"`
	Cursor  string          `json:"cursor,omitempty"`
	Values  bool            `json:"values"`
	Fields  json.RawMessage `json:"fields,omitempty"`
}

// matchesNothing reports whether the first field has no alternatives, which a node would reject.
func (o *QueryOptions) matchesNothing() bool {
	if len(o.Equal) == 0 {
		return false
	}
	alternatives, ok := o.Equal[0].(Alternatives)
	return ok && len(alternatives) == 0
}

func (o *QueryOptions) countBody() (body countBody, err error) {
	body = countBody{Equal: make([]json.RawMessage, len(o.Equal)), Prefix: o.Prefix, Partial: o.AllowPartial}
	for i, value := range o.Equal {
		if alternatives, ok := value.(Alternatives); ok && i == 0 {
			body.Equal[i], err = alternatives.encode()
		} else {
			body.Equal[i], err = encodeScalar(fmt.Sprintf("Equal[%d]", i), value)
		}
		if err != nil {
			return body, err
		}
	}

	for _, bound := range []struct {
		name  string
		value any
		text  *json.RawMessage
	}{{"GT", o.GT, &body.GT}, {"GTE", o.GTE, &body.GTE}, {"LT", o.LT, &body.LT}, {"LTE", o.LTE, &body.LTE}} {
		if bound.value == nil {
			continue
		}
		if *bound.text, err = encodeScalar(bound.name, bound.value); err != nil {
			return body, err
		}
	}

	_, body.Where, err = encodeSelection(nil, o.Where)
	return body, err
}

func (a Alternatives) encode() (_ json.RawMessage, err error) {
	values := make([]json.RawMessage, len(a))
	for i := range a {
		if values[i], err = encodeScalar(fmt.Sprintf("value %d of AnyOf", i), a[i]); err != nil {
			return nil, err
		}
	}
	return json.Marshal(values)
}

// queryBody returns the body of the first request.
func (o *QueryOptions) queryBody() (_ *queryBody, err error) {
	if err := checkPageSize(o.PageSize); err != nil {
		return nil, err
	}
	if o.Limit < 0 {
		return nil, fmt.Errorf("%w: Limit is %d; it must not be negative", ErrInvalid, o.Limit)
	}

	body := &queryBody{
		Reverse: o.Reverse,
		Limit:   cmp.Or(o.PageSize, keysWithValuesPageSize),
		Cursor:  o.Cursor,
		Values:  !o.KeysOnly,
	}
	if body.countBody, err = o.countBody(); err != nil {
		return nil, err
	}
	body.Fields, _, err = encodeSelection(o.Fields, nil)
	return body, err
}
