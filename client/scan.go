package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"net/url"
	"strconv"
	"time"
)

// MaxSegments is the largest number of segments into which a scan can be divided.
const MaxSegments = 65536

// ScanOptions configures [Client.Scan] and [Client.ScanPages]. Nil or the zero value scans the
// names of all keys at quorum consistency.
type ScanOptions struct {
	// Segments, unless 0, divides the bucket into that many parts, up to [MaxSegments]. Only the
	// part with the index Segment is scanned, which counts from 0. Workers that scan all segments
	// together receive each key once.
	Segment, Segments int
	// Cursor resumes a scan that had the same bucket, prefix and segment; see [ScanPage].
	Cursor string
	// PageSize is the maximum number of keys on a page, up to 1,000. Zero selects that maximum.
	PageSize int

	// The remaining fields are as in [KeysOptions].
	Level   Level
	R       int
	Timeout time.Duration
	Prefix  string
	Values  bool
	Resolve Resolver
	Typed   bool
}

// ScanPage is a part of a scan.
type ScanPage struct {
	// Keys may be empty although the scan is not complete.
	Keys []Key
	// ScanProgress has the cursor that resumes the scan after these keys, at any node.
	ScanProgress
}

// Scan returns an iterator over the keys of a bucket, in no particular order. It is the fastest way
// to read a large bucket. A key that exists throughout appears exactly once, even while members
// change. Keys that are written or deleted concurrently may or may not appear.
//
// Iteration stops at the first error, as for [Client.ScanPages], which can also resume a scan.
func (c *Client) Scan(ctx context.Context, bucket string, o *ScanOptions) iter.Seq2[Key, error] {
	return func(yield func(Key, error) bool) {
		for page, err := range c.ScanPages(ctx, bucket, o) {
			if err != nil {
				yield(Key{}, err)
				return
			}

			for _, key := range page.Keys {
				if !yield(key, nil) {
					return
				}
			}
		}
	}
}

// ScanPages is like [Client.Scan], but yields whole pages with their cursors. The last page is
// marked as complete.
//
// Iteration stops at the first error, which is an [*Error], or wraps [ErrInvalid] or the resolver's
// error. If values are requested without a resolver, a key with siblings causes a [*SiblingsError].
func (c *Client) ScanPages(ctx context.Context, bucket string, o *ScanOptions) iter.Seq2[*ScanPage, error] {
	return func(yield func(*ScanPage, error) bool) {
		for o := orZero(o); ; {
			page, err := c.fetchScanPage(ctx, bucket, &o)
			if err != nil {
				yield(nil, err)
				return
			}

			o.Cursor = page.Cursor
			if isComplete := page.Complete; !yield(page, nil) || isComplete {
				return
			}
		}
	}
}

func (c *Client) fetchScanPage(ctx context.Context, bucket string, o *ScanOptions) (*ScanPage, error) {
	k, err := newScanCall(bucket, o)
	if err != nil {
		return nil, err
	}

	k.downloadCtx = ctx // On a slow network, a page may take longer than Options.Timeout.
	doc, err := callJSON[ScanDocument](ctx, c, k)
	if err != nil {
		return nil, err
	}

	page := &ScanPage{Keys: make([]Key, len(doc.Keys)), ScanProgress: ScanProgress{Cursor: o.Cursor}}
	if err := page.advance(doc.ScanProgress); err != nil {
		return nil, fmt.Errorf("client: scan %s: %w", bucket, err)
	}

	resolve := o.Resolve
	if resolve == nil {
		resolve = c.opts.Resolve
	}

	for i := range doc.Keys {
		if page.Keys[i], err = doc.Keys[i].key(o.Values, resolve); err != nil {
			return nil, fmt.Errorf("client: scan %s: key %q: %w", bucket, page.Keys[i].Name, err)
		}
	}
	return page, nil
}

// advance replaces p with the progress in a response. It fails if the cursor has not changed,
// because the caller would then never finish.
func (p *ScanProgress) advance(next ScanProgress) error {
	if !next.Complete && (next.Cursor == "" || next.Cursor == p.Cursor) {
		return errors.New("cursor did not advance")
	}

	*p = next
	return nil
}

func newScanCall(bucket string, o *ScanOptions) (*call, error) {
	if o.Segments > MaxSegments || o.Segments < 0 || o.Segment < 0 || o.Segment >= max(o.Segments, 1) {
		return nil, fmt.Errorf("%w: Segment is %d and Segments is %d, want 0 <= Segment < Segments <= %d",
			ErrInvalid, o.Segment, o.Segments, MaxSegments)
	}
	if o.PageSize < 0 || o.PageSize > keysPageSize {
		return nil, fmt.Errorf("%w: PageSize is %d, want 0 to %d", ErrInvalid, o.PageSize, keysPageSize)
	}

	listing := KeysOptions{
		Level:   o.Level,
		R:       o.R,
		Timeout: o.Timeout,
		Prefix:  o.Prefix,
		Values:  o.Values,
		Typed:   o.Typed,
	}
	k, err := newKeysCall(bucket, &listing, cmp.Or(o.PageSize, keysPageSize))
	if err != nil {
		return nil, err
	}

	k.op = "scan"
	k.path = "/v1/buckets/" + bucket + "/scan"
	k.rawPath = k.path

	q := url.Values{}
	if o.Segments > 1 {
		q.Set("segment", strconv.Itoa(o.Segment))
		q.Set("segments", strconv.Itoa(o.Segments))
	}
	k.addQuery(q, map[string]string{"cursor": o.Cursor})
	return k, nil
}
