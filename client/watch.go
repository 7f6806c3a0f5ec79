package client

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"net/http"
	"time"
)

const (
	// DefaultWait is the default of [WatchOptions.Wait].
	DefaultWait = 30 * time.Second
	// MaxWait is the longest time for which a node holds a request. It is below the 60 s after
	// which nginx and many load balancers close a silent connection.
	MaxWait = 55 * time.Second
)

// ErrDecode indicates that [WatchJSON] has read a value that is not JSON of the expected form.
var ErrDecode = errors.New("client: cannot decode the value")

// unknownETag matches no state of any key.
const unknownETag = `"0"`

// errNoNewETag indicates that a wait ended with a state that cannot be told from the previous one.
var errNoNewETag = fmt.Errorf("%w: it has no new ETag; a proxy may have removed the ETag or If-None-Match header",
	errMalformedResponse)

// WatchOptions configures [Client.Watch]. Nil selects the defaults.
type WatchOptions struct {
	// Consistency, Timeout, Resolve and Typed apply to each read, as in [GetOptions].
	Consistency Consistency
	Timeout     time.Duration
	Resolve     Resolver
	Typed       bool
	// ETag, if set, identifies a state that the caller already knows, from a [KeyChange] or a
	// [Value]. The watch then starts with the first state that differs from it.
	ETag string
	// Wait is how long a node holds each request, from 1 ms to [MaxWait]. The default is 30 s. It
	// must be below the timeout of any proxy. A node that hangs is noticed only after this time.
	Wait time.Duration
	// OnRetry, if set, is called with each error after which the watch continues, for example while
	// no node is reachable. Changes are delayed, but not lost, until a later attempt succeeds.
	OnRetry func(error)
}

// KeyChange is a state of a watched key.
type KeyChange struct {
	Key string
	// Value is nil if the key has no value, because it was never written, was deleted or has
	// expired.
	Value *Value
	// ETag identifies the state, even if Value is nil. Pass it in [WatchOptions.ETag] to resume.
	ETag string
	// Context is the causal context of the read, even if Value is nil.
	Context string
}

// Watch yields the current state of a key, and then its new state after each change. Changes in
// quick succession may be combined, but the latest state is always delivered. Two consecutive
// states can have the same content, for example if the key was created and deleted in between.
//
// Watch moves to other nodes when one fails, and keeps retrying while the cluster is unavailable.
// It ends by yielding an error: the cause of ctx, [ErrClosed], or an error that a retry cannot fix,
// such as missing permissions. The exception is a [*SiblingsError] for a key that has siblings and
// no resolver. It is yielded together with the ETag, and the caller may continue to iterate.
func (c *Client) Watch(ctx context.Context, bucket, key string, o *WatchOptions) iter.Seq2[KeyChange, error] {
	o = cmp.Or(o, &WatchOptions{})
	return func(yield func(KeyChange, error) bool) {
		w := c.newKeyWatch(bucket, key, *o)
		etag := cmp.Or(o.ETag, unknownETag)

		for failures := 0; ; {
			change, err := w.next(ctx, etag)
			switch {
			case err == nil, errors.As(err, new(*SiblingsError)):
				failures = 0
				if change.ETag != "" {
					etag = change.ETag
					if !yield(change, err) {
						return
					}
				}
			case ctx.Err() != nil:
				yield(KeyChange{}, context.Cause(ctx))
				return
			case c.ctx.Err() != nil:
				yield(KeyChange{}, ErrClosed)
				return
			case isTransient(err) && !errors.Is(err, ErrTooLarge):
				if o.OnRetry != nil {
					o.OnRetry(err)
				}

				longest := min(c.opts.Backoff<<min(failures, 10), maxBackoff)
				failures++
				sleep(ctx, longest/2+rand.N(longest/2+1)) // If ctx ends, so does the next call.
			default:
				yield(KeyChange{}, err)
				return
			}
		}
	}
}

// WatchJSON is like [Client.Watch], but yields each state of the key as a new T. It decodes the
// JSON form of defaults, and then the key's value if there is one. Fields that the value lacks
// therefore have their defaults, and a deleted key yields the defaults again.
//
// If the value cannot be decoded, WatchJSON yields an error that wraps [ErrDecode]. The caller may
// continue to iterate, as after a [*SiblingsError]. Any other error ends the watch.
func WatchJSON[T any](
	ctx context.Context, c *Client, bucket, key string, defaults T, o *WatchOptions,
) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		var zero T
		base, err := json.Marshal(defaults)
		if err != nil {
			yield(zero, fmt.Errorf("%w: encode the defaults: %w", ErrInvalid, err))
			return
		}

		for change, err := range c.Watch(ctx, bucket, key, o) {
			var state T
			if err == nil {
				if err = decodeOver(base, change.Value, &state); err != nil {
					state = zero
					err = fmt.Errorf("%w: %s/%q: %w", ErrDecode, bucket, key, err)
				}
			}
			if !yield(state, err) {
				return
			}
		}
	}
}

// decodeOver decodes base into target, and then v unless it is nil.
func decodeOver(base []byte, v *Value, target any) error {
	if err := json.Unmarshal(base, target); err != nil || v == nil {
		return err
	}
	return json.Unmarshal(v.Data, target)
}

// keyWatch sends the successive requests that wait for one key.
type keyWatch struct {
	c           *Client
	bucket, key string
	opts        WatchOptions
	// rotation keeps the requests on one node, which then needs to subscribe to the key only once.
	rotation uint64
}

func (c *Client) newKeyWatch(bucket, key string, o WatchOptions) *keyWatch {
	o.Wait = cmp.Or(o.Wait, DefaultWait)
	if o.Resolve == nil {
		o.Resolve = c.opts.Resolve
	}
	return &keyWatch{c, bucket, key, o, c.rotation.Add(1) - 1}
}

// next waits once for the key to have a state other than etag. It returns the zero KeyChange if the
// time is up first. Closing the client ends the wait.
func (w *keyWatch) next(ctx context.Context, etag string) (KeyChange, error) {
	o := &w.opts
	if o.Wait < time.Millisecond || o.Wait > MaxWait {
		return KeyChange{}, fmt.Errorf("%w: wait is %v; must be from 1ms to %v", ErrInvalid, o.Wait, MaxWait)
	}

	k, err := newGetCall("watch", w.bucket, w.key, &GetOptions{
		Consistency: o.Consistency,
		Timeout:     o.Timeout,
		Typed:       o.Typed,
	})
	if err != nil {
		return KeyChange{}, err
	}

	// The first request returns at once, so a node that hangs need not delay it for a whole wait.
	k.wait = o.Wait
	if etag == unknownETag {
		k.wait = time.Millisecond
	}

	k.addParam("wait=" + k.wait.String())
	k.header.Set("If-None-Match", etag)
	k.rotation = &w.rotation
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(w.c.ctx, cancel)()

	a, err := w.c.do(ctx, k)
	change := KeyChange{Key: w.key}
	switch absent, ok := errors.AsType[*NotFoundError](err); {
	case ok:
		change.ETag = absent.ETag
		change.Context = absent.Context
		err = nil
	case err != nil:
		return KeyChange{}, err
	case a.status == http.StatusNotModified:
		return KeyChange{}, nil
	default:
		change.ETag = a.header.Get("Etag")
		change.Context = a.header.Get(headerContext)
		if change.Value, err = a.value(o.Resolve); err != nil {
			change.Value = nil
		}
	}

	if change.ETag == "" || change.ETag == etag { // Waiting again would return at once, and spin.
		err = errNoNewETag
	}
	if err != nil {
		err = fmt.Errorf("client: watch %s/%q: %w", w.bucket, w.key, err)
	}
	return change, err
}
