package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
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
	Level        Level
	R            int
	Timeout      time.Duration
	Prefix       string
	Values       bool
	Fields       []string
	Where        []Condition
	AllowPartial bool
	OnPartial    func()
	Resolve      Resolver
	Typed        bool
}

// listing returns the options that a scan shares with a listing.
func (o *ScanOptions) listing() *KeysOptions {
	return &KeysOptions{
		Level:        o.Level,
		R:            o.R,
		Timeout:      o.Timeout,
		Prefix:       o.Prefix,
		Cursor:       o.Cursor,
		Values:       o.Values,
		Fields:       o.Fields,
		Where:        o.Where,
		AllowPartial: o.AllowPartial,
		OnPartial:    o.OnPartial,
		Resolve:      o.Resolve,
		Typed:        o.Typed,
	}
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
		o := orZero(o)
		decoder := c.newKeyDecoder("scan "+bucket, o.listing())

		for {
			page, err := c.fetchScanPage(ctx, bucket, &o, decoder)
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

func (c *Client) fetchScanPage(ctx context.Context, bucket string, o *ScanOptions, d *keyDecoder) (*ScanPage, error) {
	k, err := newScanCall(bucket, o)
	if err != nil {
		return nil, err
	}

	k.downloadCtx = ctx // On a slow network, a page may take longer than Options.Timeout.
	doc, err := callJSON[ScanDocument](ctx, c, k)
	if err != nil {
		return nil, err
	}

	page := &ScanPage{ScanProgress: ScanProgress{Cursor: o.Cursor}}
	if err := page.advance(doc.ScanProgress); err != nil {
		return nil, fmt.Errorf("client: scan %s: %w", bucket, err)
	}

	if page.Keys, err = d.decodeKeys(doc.Keys, doc.Partial); err != nil {
		return nil, err
	}
	return page, nil
}

// advance replaces p with the progress in a response, unless [checkProgress] fails.
func (p *ScanProgress) advance(next ScanProgress) error {
	if err := checkProgress(p.Cursor, next.Cursor, next.Complete); err != nil {
		return err
	}

	*p = next
	return nil
}

// checkProgress fails if a response repeats the opaque cursor of its request, because the caller
// would then never finish.
func checkProgress(cursor, next string, isComplete bool) error {
	if !isComplete && (next == "" || next == cursor) {
		return errors.New("cursor did not advance")
	}
	return nil
}

func checkPageSize(size int) error {
	if size < 0 || size > keysPageSize {
		return fmt.Errorf("%w: PageSize is %d, want 0 to %d", ErrInvalid, size, keysPageSize)
	}
	return nil
}

func newScanCall(bucket string, o *ScanOptions) (*call, error) {
	if o.Segments > MaxSegments || o.Segments < 0 || o.Segment < 0 || o.Segment >= max(o.Segments, 1) {
		return nil, fmt.Errorf("%w: Segment is %d and Segments is %d, want 0 <= Segment < Segments <= %d",
			ErrInvalid, o.Segment, o.Segments, MaxSegments)
	}
	if err := checkPageSize(o.PageSize); err != nil {
		return nil, err
	}

	k, err := newKeysCall(bucket, o.listing(), cmp.Or(o.PageSize, keysPageSize))
	if err != nil {
		return nil, err
	}

	k.op = "scan"
	k.path = "/v1/buckets/" + bucket + "/scan"
	k.rawPath = k.path

	if o.Segments > 1 {
		k.addParam(fmt.Sprintf("segment=%d&segments=%d", o.Segment, o.Segments))
	}
	return k, nil
}
