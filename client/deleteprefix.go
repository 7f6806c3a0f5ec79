package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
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
	// After skips the keys up to and including this key. To resume after an error, set it to
	// [DeletedKeys.Next].
	After string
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
	// First holds the first [MaxDryRunKeys] keys that a dry run found, in byte order.
	First []string
	// Next is the key up to which the work is done. It is empty once the work is complete.
	Next string
}

// DeletedKeysDocument is the response to one request that deletes keys by prefix.
type DeletedKeysDocument struct {
	Bucket string `json:"bucket"`
	// Count is the number of keys that this request deleted, or that it found if DryRun is set.
	Count  int  `json:"count"`
	DryRun bool `json:"dry_run,omitempty"`
	// Keys holds the first [MaxDryRunKeys] keys that a dry run found.
	Keys []KeyDocument `json:"keys,omitempty"`
	// Next is the cursor to pass as the "after" parameter of the next request. NextBase64 replaces
	// it if the cursor is not valid UTF-8.
	Next       string `json:"next,omitempty"`
	NextBase64 string `json:"next_base64,omitempty"`
	// Complete reports whether no keys remain, in which case Next is empty.
	Complete bool `json:"complete"`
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

	for done := (DeletedKeys{Next: o.After}); ; {
		k, err := newDeletePrefixCall(bucket, prefix, done.Next, o)
		if err != nil {
			return done, err
		}

		doc, err := callJSON[DeletedKeysDocument](ctx, c, k)
		if err != nil {
			if e, ok := errors.AsType[*Error](err); ok && k.write && done.Next != o.After {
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
	for _, listed := range doc.Keys[:min(len(doc.Keys), MaxDryRunKeys-len(d.First))] {
		key, err := listed.key(false, nil)
		if err != nil {
			return err
		}
		d.First = append(d.First, key.Name)
	}

	if doc.Complete {
		d.Next = ""
		return nil
	}
	return advanceCursor(&d.Next, doc.Next, doc.NextBase64, false)
}

func newDeletePrefixCall(bucket, prefix, after string, o *DeletePrefixOptions) (*call, error) {
	if err := checkBucket(bucket); err != nil {
		return nil, err
	}
	if prefix == "" || len(prefix) > MaxKeyBytes || len(after) > MaxKeyBytes {
		return nil, fmt.Errorf(
			"%w: the prefix is %d bytes and After is %d bytes; the prefix must not be empty, "+
				"and neither may exceed %d bytes",
			ErrInvalid, len(prefix), len(after), MaxKeyBytes)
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

	if after != "" {
		q.Set("after", after)
	}

	k.query = strings.TrimPrefix(k.query+"&"+q.Encode(), "&")
	return k, nil
}
