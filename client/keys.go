package client

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"net/url"
	"strconv"
	"time"
)

// Page sizes for key listings. Without values, the client requests the server's maximum. With
// values, it requests fewer keys to keep each attempt short.
const (
	keysPageSize           = 1000
	keysWithValuesPageSize = 100
)

// KeysOptions configures [Client.Keys]. Nil or the zero value lists all keys at quorum consistency.
type KeysOptions struct {
	// Level and R set how many owners of each partition are read. Fallback nodes are never queried.
	Level Level
	R     int
	// Timeout is the server-side timeout for each page. Zero selects the server's default.
	Timeout time.Duration
	// Prefix restricts the listing to keys that start with it. After restricts it to keys that sort
	// after it in byte order. Each is limited to 1024 bytes.
	Prefix, After string
	// Limit is the maximum number of keys to return. Zero means no limit.
	Limit int
	// Values requests that [Key.Value] be set.
	Values bool
	// Resolve overrides [Options.Resolve]. Use [KeepSiblings] to receive siblings without merging
	// them.
	Resolve Resolver
	// Typed returns the values of a "map" bucket in their typed form; see [TypedMap]. It has no
	// effect in other buckets.
	Typed bool
}

// Key is one entry of a key listing.
type Key struct {
	Name string
	// Value is nil unless [KeysOptions.Values] is set.
	Value *Value
}

// Keys returns an iterator over the keys of a bucket in byte order. It fetches pages as the
// iteration proceeds, so keys that are written or deleted concurrently may or may not appear. A key
// that exists throughout appears exactly once.
//
// Iteration stops at the first error, which is an [*Error], or wraps [ErrInvalid] or the resolver's
// error. To resume, call Keys again with [KeysOptions.After] set to the last key. The exception is
// a [*SiblingsError] for a key that has siblings and no resolver. It is yielded together with the
// key's name, and the caller may continue to iterate.
func (c *Client) Keys(ctx context.Context, bucket string, o *KeysOptions) iter.Seq2[Key, error] {
	return func(yield func(Key, error) bool) {
		want := KeysOptions{}
		if o != nil {
			want = *o
		}
		if want.Resolve == nil {
			want.Resolve = c.opts.Resolve
		}

		for left := want.Limit; ; {
			page, err := c.fetchKeysPage(ctx, bucket, &want, left)
			if err != nil {
				yield(Key{}, err)
				return
			}

			for i := range page.Keys {
				key, err := page.Keys[i].key(want.Values, want.Resolve)
				if err != nil {
					key.Value = nil
					err = fmt.Errorf("client: list keys of %s: key %q: %w", bucket, key.Name, err)
				}
				if !yield(key, err) || err != nil && !errors.As(err, new(*SiblingsError)) {
					return
				}
			}

			left -= len(page.Keys)
			if page.Complete || want.Limit > 0 && left <= 0 {
				return
			}
		}
	}
}

// fetchKeysPage fetches the next page and advances o.After to its end. If o.Limit is set, it
// fetches at most left keys.
func (c *Client) fetchKeysPage(ctx context.Context, bucket string, o *KeysOptions, left int) (*KeysDocument, error) {
	limit := keysPageSize
	if o.Values {
		limit = keysWithValuesPageSize
	}
	if o.Limit > 0 {
		limit = min(limit, left)
	}

	k, err := newKeysCall(bucket, o, limit)
	if err != nil {
		return nil, err
	}

	k.downloadCtx = ctx // On a slow network, a page may take longer than Options.Timeout.
	page, err := callJSON[KeysDocument](ctx, c, k)
	if err != nil || page.Complete {
		return page, err
	}
	if err := advanceCursor(&o.After, page.Next, page.NextBase64); err != nil {
		return nil, fmt.Errorf("client: list keys of %s: %w", bucket, err)
	}
	return page, nil
}

// advanceCursor sets *after to the cursor of a response, which is either text or encoded in base64.
// It fails if the cursor does not advance, because the caller would then never finish.
func advanceCursor(after *string, text, encoded string) error {
	next, err := decodeTextOrBase64(text, encoded)
	switch {
	case err != nil:
		return fmt.Errorf("decode cursor: %w", err)
	case next <= *after:
		return fmt.Errorf("cursor did not advance: after=%q, next=%q", *after, next)
	}

	*after = next
	return nil
}

func newKeysCall(bucket string, o *KeysOptions, limit int) (*call, error) {
	if err := checkBucket(bucket); err != nil {
		return nil, err
	}
	if o.Limit < 0 || len(o.Prefix) > MaxKeyBytes || len(o.After) > MaxKeyBytes {
		return nil, fmt.Errorf(
			"%w: Limit is %d, Prefix is %d bytes and After is %d bytes; Limit must not be negative, "+
				"and Prefix and After must not exceed %d bytes",
			ErrInvalid, o.Limit, len(o.Prefix), len(o.After), MaxKeyBytes)
	}

	path := "/v1/buckets/" + bucket + "/keys"
	k := &call{
		op:           "keys",
		accessesKeys: true,
		method:       http.MethodGet,
		path:         path,
		rawPath:      path,
	}

	if err := k.setParams(Consistency{Level: o.Level, R: o.R}, o.Timeout, 0); err != nil {
		return nil, err
	}

	q := url.Values{"limit": {strconv.Itoa(limit)}}
	if o.Prefix != "" {
		q.Set("prefix", o.Prefix)
	}
	if o.After != "" {
		q.Set("after", o.After)
	}
	if o.Values {
		q.Set("values", "true")
	}
	if o.Typed {
		q.Set("typed", "true")
	}

	if k.query != "" {
		k.query += "&"
	}

	k.query += q.Encode()
	return k, nil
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

	v := k.Value
	v.Data = s.Data
	v.ContentType = s.ContentType
	v.Meta = s.Meta
	v.Modified = s.Modified
	v.Expires = s.Expires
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
