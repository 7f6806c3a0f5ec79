package client

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"time"
)

const (
	// DefaultWait is the default of [WatchOptions.Wait].
	DefaultWait = 30 * time.Second
	// MaxWait is the longest time for which a node holds a request. It is below the 60 s after
	// which nginx and many load balancers close a silent connection.
	MaxWait = 55 * time.Second

	// minProxyTimeout is the shortest time after which a failed wait is attributed to a proxy.
	minProxyTimeout = time.Second
	// shortWaitPeriod is how long a watch keeps a shortened wait. The period ends because the
	// failures may have had another cause.
	shortWaitPeriod = time.Hour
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
	// Wait is how long a node holds each request, from 1 ms to [MaxWait]. The default is 30 s. If a
	// proxy ends two requests in a row before that, the watch shortens its wait. A node that hangs
	// is noticed only after this time.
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
// If an endpoint moves to another cluster, Watch continues with the key's state there.
//
// Watch ends by yielding an error: the cause of ctx, [ErrClosed], or an error that a retry cannot
// fix, such as missing permissions. The exception is a [*SiblingsError] for a key that has siblings
// and no resolver. It is yielded together with the ETag, and the caller may continue to iterate.
func (c *Client) Watch(ctx context.Context, bucket, key string, o *WatchOptions) iter.Seq2[KeyChange, error] {
	o = cmp.Or(o, &WatchOptions{})
	return func(yield func(KeyChange, error) bool) {
		ctx, cancel := c.untilClosed(ctx)
		defer cancel()

		w := c.newKeyWatch(bucket, key, *o)
		etag := cmp.Or(o.ETag, unknownETag)

		for failures := 0; ; {
			change, err := w.next(ctx, etag)
			if isMisdirected(err) && w.followCluster() {
				etag = unknownETag // An ETag is meaningful only in its own cluster.
				continue
			}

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
			case isTransient(err) && !errors.Is(err, ErrTooLarge), isMisdirected(err) && w.hasMoved:
				if o.OnRetry != nil {
					o.OnRetry(err)
				}

				failures++
				sleep(ctx, c.backoff(failures)) // If ctx ends, so does the next call.
			default:
				yield(KeyChange{}, err)
				return
			}
		}
	}
}

// WatchJSON is like [Handle.Watch], but yields each state of the key as a new T. It decodes the
// JSON form of defaults, and then the key's value if there is one. Fields that the value lacks
// therefore have their defaults, and a deleted key yields the defaults again.
//
// If the value cannot be decoded, WatchJSON yields an error that wraps [ErrDecode]. The caller may
// continue to iterate, as after a [*SiblingsError]. Any other error ends the watch.
func WatchJSON[T any](ctx context.Context, h Handle, key string, defaults T, o *WatchOptions) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		var zero T
		base, err := json.Marshal(defaults)
		if err != nil {
			yield(zero, fmt.Errorf("%w: encode the defaults: %w", ErrInvalid, err))
			return
		}

		for change, err := range h.Watch(ctx, key, o) {
			var state T
			if err == nil {
				if err = decodeOver(base, change.Value, &state); err != nil {
					state = zero
					err = fmt.Errorf("%w: %s/%q: %w", ErrDecode, h.name, key, err)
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

	// cluster is the ID of the cluster that the watch reads from, or nil while it is unknown.
	cluster *string
	// hasMoved is set once the watch has followed a failover. Some endpoints may then still lead to
	// the previous cluster.
	hasMoved bool

	// cutAfter is the time after which the previous request was cut off, or 0 if it was not.
	cutAfter time.Duration
	// shortWait replaces opts.Wait until shortWaitUntil, by [Client.now].
	shortWait, shortWaitUntil time.Duration
}

func (c *Client) newKeyWatch(bucket, key string, o WatchOptions) *keyWatch {
	o.Wait = cmp.Or(o.Wait, DefaultWait)
	if o.Resolve == nil {
		o.Resolve = c.opts.Resolve
	}
	return &keyWatch{
		c:      c,
		bucket: bucket,
		key:    key,
		opts:   o,
	}
}

// isMisdirected reports whether a request has reached a node of another cluster.
func isMisdirected(err error) bool {
	p, ok := errors.AsType[*Problem](err)
	return ok && p.Status == http.StatusMisdirectedRequest
}

// followCluster reports whether the client has moved to another cluster, and if so moves the watch.
func (w *keyWatch) followCluster() bool {
	current := w.c.cluster.id.Load()
	if w.cluster == nil || *w.cluster == *current {
		return false
	}

	w.cluster, w.hasMoved = current, true
	return true
}

// recordFailure shortens the wait if two requests in a row were cut off, as they are by a proxy
// with a short timeout. A single failure is more likely the failure of a node.
func (w *keyWatch) recordFailure(out outcome, took time.Duration) {
	p, ok := errors.AsType[*Problem](out.err)
	isCutOff := out.noResponse || ok && p.Type == "" // Only a node's errors have a type.
	switch {
	case !isCutOff || took < minProxyTimeout:
	case w.cutAfter == 0:
		w.cutAfter = took
	default:
		w.shortWait = (max(w.cutAfter, took) / 2).Truncate(time.Millisecond)
		w.shortWaitUntil = w.c.now() + shortWaitPeriod
		w.cutAfter = 0
	}
}

// waitFrom returns how long a node should wait for a state other than etag.
func (w *keyWatch) waitFrom(etag string) time.Duration {
	switch {
	case etag == unknownETag:
		// The first request returns at once, so a node that hangs need not delay it for a whole
		// wait.
		return time.Millisecond
	case w.c.now() < w.shortWaitUntil:
		return w.shortWait
	}
	return w.opts.Wait
}

// send adds the wait to the read k, and sends it.
func (w *keyWatch) send(ctx context.Context, k *call, etag string) (*response, error) {
	query := k.query
	setWait := func() {
		k.query, k.wait = query, w.waitFrom(etag)
		k.addParam("wait=" + k.wait.String())
	}
	setWait()

	k.header.Set("If-None-Match", etag)
	k.rotation = &w.rotation
	k.cluster.id.Store(w.cluster)
	k.onFailure = func(out outcome, took time.Duration) {
		w.recordFailure(out, min(took, k.wait))
		setWait()
	}

	a, err := w.c.do(ctx, k)
	w.cluster = cmp.Or(k.cluster.id.Load(), w.c.cluster.id.Load())
	if err == nil && a.attempt.latency >= w.cutAfter {
		w.cutAfter = 0
	}
	return a, err
}

// next waits once for the key to have a state other than etag. It returns the zero KeyChange if the
// time is up first.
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

	a, err := w.send(ctx, k, etag)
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
