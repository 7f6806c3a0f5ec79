package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"time"
)

// MaxDryRunKeys is the number of keys that a dry run of [Client.DeletePrefix] returns at most.
const MaxDryRunKeys = 10

// DeletePrefixOptions configures [Client.DeletePrefix]. Nil or the zero value deletes all keys with
// the prefix, at the bucket's consistency.
type DeletePrefixOptions struct {
	// Consistency applies to the listing that finds the keys, and to each delete.
	Consistency Consistency
	// Timeout is the server-side timeout of each request. Zero selects the server's default.
	Timeout time.Duration
	// After and Before, unless empty, restrict the deletion to the keys between them in byte order.
	// They are exclusive, and are whole keys that must start with the prefix.
	After, Before string
	// Cursor resumes an earlier call with the same prefix, bounds and DryRun; see [DeletedKeys].
	Cursor string
	// DryRun counts the keys without deleting them.
	DryRun bool
	// Progress, if set, is called after each request with the result so far.
	Progress func(DeletedKeys)
}

// DeletedKeys is the result of [Client.DeletePrefix].
type DeletedKeys struct {
	// Count is the number of keys that were deleted, or that a dry run found. It is too low if a
	// request failed after it had deleted keys, even if a retry then succeeded.
	Count int
	// Sample holds up to [MaxDryRunKeys] of the keys that a dry run found.
	Sample []string
	// ScanProgress has the cursor from which the work can be resumed after an error.
	ScanProgress
}

// DeletedKeysDocument is the response to one request that deletes keys by prefix.
type DeletedKeysDocument struct {
	Bucket string `json:"bucket"`
	// Count is the number of keys that this request deleted, or that it found if DryRun is set.
	Count  int  `json:"count"`
	DryRun bool `json:"dry_run,omitempty"`
	// Keys holds up to [MaxDryRunKeys] of the keys that a dry run found.
	Keys []KeyDocument `json:"keys,omitempty"`
	ScanProgress
}

// DeletePrefix deletes all keys of a bucket that start with prefix, which must have 1 to
// [MaxKeyBytes] bytes. The caller needs the list and delete permissions on the whole prefix. The
// nodes find and delete the keys, and DeletePrefix sends requests until they have finished or ctx
// ends. The deletion is not atomic, and a key that is written concurrently may survive.
//
// An error is an [*Error] or wraps [ErrInvalid]. The result then describes the work done so far. It
// is safe to call DeletePrefix again.
func (c *Client) DeletePrefix(ctx context.Context, bucket, prefix string, o *DeletePrefixOptions) (DeletedKeys, error) {
	if o == nil {
		o = &DeletePrefixOptions{}
	}

	for done := (DeletedKeys{ScanProgress: ScanProgress{Cursor: o.Cursor}}); ; {
		k, err := newDeletePrefixCall(bucket, prefix, done.Cursor, o)
		if err != nil {
			return done, err
		}

		doc, err := callJSON[DeletedKeysDocument](ctx, c, k)
		if err != nil {
			if e, ok := errors.AsType[*Error](err); ok && k.write && done.Cursor != o.Cursor {
				e.MaybeApplied = true // An earlier request has done part of the work.
			}
			return done, err
		}
		if err := done.add(doc); err != nil {
			return done, fmt.Errorf("client: delete keys of %s: %w", bucket, err)
		}
		if o.Progress != nil {
			o.Progress(done)
		}
		if doc.Complete {
			return done, nil
		}
	}
}

// add adds the result of one request to d.
func (d *DeletedKeys) add(doc *DeletedKeysDocument) error {
	d.Count += doc.Count
	for _, listed := range doc.Keys[:min(len(doc.Keys), MaxDryRunKeys-len(d.Sample))] {
		key, err := listed.key(false, nil)
		if err != nil {
			return err
		}
		d.Sample = append(d.Sample, key.Name)
	}

	return d.advance(doc.ScanProgress)
}

func newDeletePrefixCall(bucket, prefix, cursor string, o *DeletePrefixOptions) (*call, error) {
	if err := checkBucket(bucket); err != nil {
		return nil, err
	}
	if prefix == "" || max(len(prefix), len(o.After), len(o.Before)) > MaxKeyBytes {
		return nil, fmt.Errorf(
			"%w: the prefix, After and Before have %d, %d and %d bytes; the prefix must not be empty, "+
				"and none may exceed %d bytes",
			ErrInvalid, len(prefix), len(o.After), len(o.Before), MaxKeyBytes)
	}

	path := "/v1/buckets/" + bucket + "/keys"
	k := &call{
		op:           "delete by prefix",
		accessesKeys: true,
		listedBucket: bucket,
		prefix:       prefix,
		method:       http.MethodDelete,
		path:         path,
		rawPath:      path,
		write:        !o.DryRun,
	}

	if err := k.setParams(o.Consistency, o.Timeout, 0); err != nil {
		return nil, err
	}

	q := url.Values{"prefix": {prefix}}
	if o.DryRun {
		q.Set("dry_run", "true")
	} else {
		q.Set("confirm", bucket)
	}

	k.addQuery(q, map[string]string{"after": o.After, "before": o.Before, "cursor": cursor})
	return k, nil
}
