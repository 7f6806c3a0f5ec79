package client

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"time"
)

// updateRounds bounds how often Update reads anew.
const updateRounds = 4

// Update reads a key, hands the value to fn and writes what fn returns with
// the context of the read, so that the write supersedes all that was read.
// Siblings are merged by [Options.Resolve] first; without one they are a
// [*SiblingsError]. current is nil when the key has no value; fn must not keep
// or change it, and may be called again. An error of fn ends the update and is
// returned; nothing was written then.
//
// The new value keeps the content type, the metadata and the expiry time of the
// current one. Merged siblings expire with the last of them, unless the resolver
// sets [Sibling.Expires]. A value without an expiry time gets the bucket's default
// TTL, if there is one.
//
// In a linearizable bucket Update is a compare-and-swap: if the key has changed
// since the read it starts over, until ctx ends.
//
// In other buckets it is not. Two updates that
// run at once both succeed and leave two siblings, which the next read merges.
// Where the server refuses the write because the key has too many siblings
// (409), or the read because what it asks for is not yet visible (412),
// nothing has happened and Update starts over, a few times at most.
func (c *Client) Update(ctx context.Context, bucket, key string, fn func(current *Value) ([]byte, error)) (*Written, error) {
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, c.opts.Timeout)
		defer cancel()
	}
	for round := 1; ; round++ {
		w, err := c.updateOnce(ctx, bucket, key, fn)
		if errors.Is(err, ErrConditionFailed) && sleep(ctx, rand.N(c.opts.Backoff)) {
			continue
		}
		var p *Problem
		if err == nil || round >= updateRounds || MaybeApplied(err) || !errors.As(err, &p) {
			return w, err
		}
		if p.Status != http.StatusConflict && p.Status != http.StatusPreconditionFailed {
			return w, err
		}
	}
}

func (c *Client) updateOnce(ctx context.Context, bucket, key string, fn func(*Value) ([]byte, error)) (*Written, error) {
	put := &PutOptions{}
	current, err := c.Get(ctx, bucket, key, nil)
	var absent *NotFoundError
	switch {
	case errors.As(err, &absent):
		put.Context = absent.Context
	case err != nil:
		return nil, err
	default:
		put.Context, put.ContentType, put.Meta = current.Context, current.ContentType, current.Meta
		put.Expires = expiryOf(current)
	}
	data, err := fn(current)
	if err != nil {
		return nil, fmt.Errorf("client: update %s/%q: %w", bucket, key, err)
	}
	return c.Put(ctx, bucket, key, data, put)
}

// expiryOf returns the expiry time that an update of v keeps, or zero if there is none.
func expiryOf(v *Value) time.Time {
	if !v.Expires.IsZero() {
		return v.Expires
	}
	var last time.Time
	for _, s := range v.Siblings {
		if s.Expires.IsZero() {
			return time.Time{}
		}
		if s.Expires.After(last) {
			last = s.Expires
		}
	}
	return last
}
