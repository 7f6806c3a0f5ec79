package client

import (
	"context"
	"encoding/base64"
	"fmt"
	"iter"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"
)

// Page sizes for key listings. Each page may seek in every partition, so the client requests the
// server's maximum. The first page with values is smaller, because many callers need no more.
const (
	keysPageSize           = 1000
	keysWithValuesPageSize = 100
)

// KeysOptions configures [Client.Keys] and [Client.Page]. Nil or the zero value lists all keys at
// quorum consistency.
type KeysOptions struct {
	// Level and R set how many owners of each partition are read. Fallback nodes are never queried.
	Level Level
	R     int
	// Timeout is the server-side timeout for each page. Zero selects the server's default.
	Timeout time.Duration
	// Prefix restricts the listing to keys that start with it. If it includes the bucket's
	// [BucketProperties.PartitionDelimiter], only one partition is read.
	Prefix string
	// After and Before, unless empty, are the exclusive lower and upper bounds in byte order, even
	// with Reverse. They are whole keys, and must start with Prefix.
	After, Before string
	// Reverse lists the keys in descending order.
	Reverse bool
	// Cursor continues a listing with the same options after the page whose [Page.Next] it is, in
	// either direction. With AllowPartial, it is an opaque token instead of a key.
	Cursor string
	// Limit is the maximum number of keys to return. Zero means no limit. A listing with a Prefix
	// and a Limit of up to 100 is hedged like a get.
	Limit int
	// Values requests that [Key.Value] be set.
	Values bool
	// Fields, unless empty, holds up to 32 JSON Pointers, and implies Values. Each value is reduced
	// to a JSON object with only these fields, and so is each sibling that a resolver receives.
	// Such a value cannot be written back; see [ChosenFieldsContext].
	Fields []string
	// Where holds up to 8 conditions that a value must all satisfy. If one sibling satisfies them,
	// all siblings are returned. A value that is not a JSON object is never selected.
	Where []Condition
	// AllowPartial returns what the reachable owners have if too few of them respond, instead of
	// failing. See [Key.Partial]. A partition without any reachable owner still causes an error.
	AllowPartial bool
	// OnPartial, if not nil, is called once before the keys of the first partial page. Unlike
	// [Key.Partial], it also reports a partial page that no key follows.
	OnPartial func()
	// Resolve overrides [Options.Resolve]. Use [KeepSiblings] to receive siblings without merging
	// them.
	Resolve Resolver
	// Typed returns the values of a "map" bucket in their typed form; see [TypedMap]. It has no
	// effect in other buckets.
	Typed bool
}

func (o *KeysOptions) hasValues() bool { return o.Values || len(o.Fields) > 0 }

// cursor returns the bound that advances as the listing proceeds.
func (o *KeysOptions) cursor() *string {
	if o.Reverse {
		return &o.Before
	}
	return &o.After
}

// Key is one entry of a listing, a scan or a query.
type Key struct {
	Name string
	// Value is nil unless values were requested.
	Value *Value
	// Partial reports whether the page of this key, or an earlier page, was read from too few
	// owners. The result may then lack acknowledged writes. A cursor carries the mark on.
	Partial bool
}

// Keys returns an iterator over the keys of a bucket in byte order. It fetches pages as the
// iteration proceeds, so keys that are written or deleted concurrently may or may not appear. A key
// that exists throughout appears exactly once. If the order does not matter, [Client.Scan] reads a
// large bucket much faster.
//
// Iteration stops at the first error, which is an [*Error], or wraps [ErrInvalid] or the resolver's
// error. To resume, call Keys again with the last key as [KeysOptions.After], or as Before with
// Reverse. The exception is a [*SiblingsError] for a key that has siblings and no resolver. It is
// yielded together with the key's name, and the caller may continue to iterate.
func (c *Client) Keys(ctx context.Context, bucket string, o *KeysOptions) iter.Seq2[Key, error] {
	return func(yield func(Key, error) bool) { c.listKeys(ctx, bucket, orZero(o), yield) }
}

// Page is a part of a listing or a query.
type Page struct {
	Keys []Key
	// Next is empty at the end. Otherwise, pass it as [KeysOptions.Cursor] or [QueryOptions.Cursor]
	// to get the next page, at any node. For a query it is encrypted, so an application can pass it
	// to its users.
	Next string
	// Partial is as in [Key]. It is set even if the page is empty.
	Partial bool
}

var errPageNeedsLimit = fmt.Errorf("%w: a page needs a Limit of at least 1", ErrInvalid)

// Page returns the first [KeysOptions.Limit] keys of a listing, and a cursor for the rest. The
// limit is required, and only the last page has fewer keys. Page fails with the first error that
// [Client.Keys] would yield.
func (c *Client) Page(ctx context.Context, bucket string, o *KeysOptions) (_ *Page, err error) {
	if o == nil || o.Limit < 1 {
		return nil, errPageNeedsLimit
	}

	var keys []Key
	next, isPartial := c.listKeys(ctx, bucket, *o, func(key Key, keyErr error) bool {
		keys, err = append(keys, key), keyErr
		return err == nil
	})
	if err != nil {
		return nil, err
	}

	return &Page{Keys: keys, Next: next, Partial: isPartial}, nil
}

// listKeys passes the keys of a listing to yield. It returns a cursor if it reaches o.Limit before
// the end of the listing.
func (c *Client) listKeys(
	ctx context.Context, bucket string, o KeysOptions, yield func(Key, error) bool,
) (next string, isPartial bool) {
	// A key cannot carry the mark of a partial result, so such a listing uses the server's cursors.
	position := &o.Cursor
	if !o.AllowPartial {
		position = o.cursor()

		// A cursor may come from a user of the application, so it must not widen the range.
		if o.Cursor != "" && (*position == "" || o.Cursor < *position == o.Reverse) {
			*position = o.Cursor
		}
		o.Cursor = ""
	}

	decoder := c.newKeyDecoder("list keys of "+bucket, &o)
	size := keysPageSize
	if o.hasValues() {
		size = keysWithValuesPageSize
	}

	for left := o.Limit; ; size = keysPageSize {
		if o.Limit > 0 {
			size = min(size, left)
		}

		page, err := c.fetchKeysPage(ctx, bucket, &o, size)
		if err != nil {
			yield(Key{}, err)
			return "", decoder.isPartial
		}
		if !decoder.yieldKeys(page.Keys, page.Partial, yield) || page.Complete {
			return "", decoder.isPartial
		}

		if left -= len(page.Keys); o.Limit > 0 && left <= 0 {
			return *position, decoder.isPartial
		}
	}
}

// fetchKeysPage fetches the next page of up to limit keys, and advances the cursor of o.
func (c *Client) fetchKeysPage(ctx context.Context, bucket string, o *KeysOptions, limit int) (*KeysDocument, error) {
	k, err := newKeysCall(bucket, o, limit)
	if err != nil {
		return nil, err
	}

	k.downloadCtx = ctx // On a slow network, a page may take longer than Options.Timeout.
	page, err := callJSON[KeysDocument](ctx, c, k)
	if err != nil || page.Complete {
		return page, err
	}

	if o.AllowPartial {
		err = checkProgress(o.Cursor, page.Cursor, page.Complete)
		o.Cursor = page.Cursor
	} else {
		err = advanceCursor(o.cursor(), page.Next, page.NextBase64, o.Reverse)
	}
	if err != nil {
		return nil, fmt.Errorf("client: list keys of %s: %w", bucket, err)
	}
	return page, nil
}

// advanceCursor sets *bound to the cursor of a response, which is either text or encoded in base64.
// It fails if the cursor does not advance, because the caller would then never finish.
func advanceCursor(bound *string, text, encoded string, reverse bool) error {
	next, err := decodeTextOrBase64(text, encoded)
	switch {
	case err != nil:
		return fmt.Errorf("decode cursor: %w", err)
	case !reverse && next <= *bound:
		return fmt.Errorf("cursor did not advance: after=%q, next=%q", *bound, next)
	case reverse && (next == "" || *bound != "" && next >= *bound):
		return fmt.Errorf("cursor did not advance: before=%q, next=%q", *bound, next)
	}

	*bound = next
	return nil
}

func newKeysCall(bucket string, o *KeysOptions, limit int) (*call, error) {
	if err := checkBucket(bucket); err != nil {
		return nil, err
	}
	if o.Limit < 0 || max(len(o.Prefix), len(o.After), len(o.Before)) > MaxKeyBytes {
		return nil, fmt.Errorf(
			"%w: Limit is %d, and Prefix, After and Before have %d, %d and %d bytes; Limit must not be negative, "+
				"and the others must not exceed %d bytes",
			ErrInvalid, o.Limit, len(o.Prefix), len(o.After), len(o.Before), MaxKeyBytes)
	}

	path := "/v1/buckets/" + bucket + "/keys"
	k := &call{
		op:           "keys",
		accessesKeys: true,
		listedBucket: bucket,
		prefix:       o.Prefix,
		method:       http.MethodGet,
		path:         path,
		rawPath:      path,
	}
	if o.Prefix != "" && o.Limit > 0 && o.Limit <= maxHedgedListing {
		k.operations = 1
	}

	if err := k.setParams(Consistency{Level: o.Level, R: o.R}, o.Timeout, 0); err != nil {
		return nil, err
	}

	fields, where, err := encodeSelection(o.Fields, o.Where)
	if err != nil {
		return nil, err
	}

	q := url.Values{"limit": {strconv.Itoa(limit)}}
	if o.Reverse {
		q.Set("reverse", "true")
	}
	if o.Values {
		q.Set("values", "true")
	}
	if o.Typed {
		q.Set("typed", "true")
	}
	if o.AllowPartial {
		q.Set("partial", "true")
	}

	k.addQuery(q, map[string]string{
		"prefix": o.Prefix,
		"after":  o.After,
		"before": o.Before,
		"cursor": o.Cursor,
		"fields": string(fields),
		"where":  string(where),
	})
	return k, nil
}

// addQuery appends q to the call's query, and the optional parameters that are not empty.
func (k *call) addQuery(q url.Values, optional map[string]string) {
	for name, value := range optional {
		if value != "" {
			q.Set(name, value)
		}
	}
	k.query = strings.Trim(k.query+"&"+q.Encode(), "&")
}

// key decodes a key and, if values is set, its value. Siblings cause a *SiblingsError if resolve is
// nil.
func (d *KeyDocument) key(values bool, resolve Resolver) (k Key, err error) {
	if k.Name, err = decodeTextOrBase64(d.Key, d.KeyBase64); err != nil || !values {
		return k, err
	}

	k.Value = &Value{Context: d.Context}
	if len(d.Siblings) > 0 {
		if err := k.Value.setSiblings(d.Siblings); err != nil {
			return k, err
		}
		return k, k.Value.resolve(resolve)
	}

	s, err := d.sibling()
	if err != nil {
		return k, err
	}

	k.Value.setContent(s)
	k.Value.IsExpiryDefault = s.IsExpiryDefault
	return k, nil
}

// decodeTextOrBase64 decodes encoded from base64 if it is set, and returns text otherwise.
func decodeTextOrBase64(text, encoded string) (string, error) {
	if encoded == "" {
		return text, nil
	}
	b, err := base64.StdEncoding.DecodeString(encoded)
	return string(b), err
}
