package client

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"
)

// SinceNow is the value of [ChangesOptions.Since] that skips the existing keys and all past
// changes.
const SinceNow = "now"

const (
	// feedOpenTime is the longest that a node takes to open a change feed.
	feedOpenTime = 3 * time.Second
	// feedIdleTimeout is how long the client waits for data before it reconnects. A node sends a
	// checkpoint at least every 5 s.
	feedIdleTimeout = 20 * time.Second
	// maxFeedQueryBytes is the length of the longest query that includes a cursor. A longer cursor
	// is sent in the body of a POST, because nginx rejects a request line above 8 KiB.
	maxFeedQueryBytes = 4 << 10
	// maxFeedFailures bounds the list of endpoints that have failed since the last healthy stream.
	maxFeedFailures = 256
	ndjsonType      = "application/x-ndjson"
)

// FeedEventType is the type of a [FeedEvent].
type FeedEventType string

// The types of events in a change feed.
const (
	// FeedPut reports the current value of a key.
	FeedPut FeedEventType = "put"
	// FeedDelete reports that a key was deleted or has expired. The reader may never have seen the
	// key.
	FeedDelete FeedEventType = "delete"
	// FeedSnapshotStart is the first event of a feed that starts without a cursor. The existing
	// keys follow as puts, mixed with the changes made during the snapshot. A mirror must discard
	// its keys.
	FeedSnapshotStart FeedEventType = "snapshot_start"
	// FeedSnapshotEnd reports that all existing keys have been delivered.
	FeedSnapshotEnd FeedEventType = "snapshot_end"
	// FeedCheckpoint carries a cursor that covers all earlier events.
	FeedCheckpoint FeedEventType = "checkpoint"
	// FeedError is the last event of a response.
	//
	// [Client.Changes] never yields it, and instead reconnects or yields an error.
	FeedError FeedEventType = "error"
)

// FeedEvent is an event of a bucket's change feed.
type FeedEvent struct {
	Type FeedEventType
	// Key, ETag and Context are set for [FeedPut] and [FeedDelete], and Value is set for [FeedPut].
	KeyChange
	// Expired is true for a [FeedDelete] whose key has expired. It is false if the key was deleted,
	// or if the cluster no longer knows the cause, for example because the key has been purged.
	Expired bool
	// Checkpoint is set for [FeedCheckpoint].
	Checkpoint *Checkpoint
}

// Checkpoint is a position in a change feed, together with the state of the feed at that position.
type Checkpoint struct {
	// Cursor resumes the feed after this checkpoint, on any node, as the parameter "since". It is
	// opaque, is safe in a URL, and is valid only with the same bucket and prefix.
	Cursor string `json:"cursor" schema:"pattern: '^[A-Za-z0-9_-]+$'"`
	// InSnapshot is true until all existing keys have been delivered.
	InSnapshot bool `json:"in_snapshot,omitempty"`
	// Through is a time before which every write that a strict quorum acknowledged has been
	// delivered. It is zero until the node knows such a time.
	Through Time `json:"through,omitzero"`
	// LagSeconds is the age of the oldest change that the node knows of and has not delivered,
	// or 0.
	LagSeconds float64 `json:"lag_seconds" schema:"minimum: 0"`
	// Unreachable names the members whose journals cannot be read now. A change that only they hold
	// is delayed.
	Unreachable []string `json:"unreachable,omitempty"`
	// Blocked is set while a changed key cannot be read, which delays the changes after it. It
	// describes the failure.
	Blocked string `json:"blocked,omitempty"`
}

// ChangesOptions configures [Client.Changes]. Nil selects all keys, starting with the existing
// ones.
type ChangesOptions struct {
	// Prefix restricts the feed to keys that start with it. It is limited to 1280 bytes.
	Prefix string
	// Since is the [Checkpoint.Cursor] to resume from, or [SinceNow]. If it is empty, the feed
	// starts with a snapshot of the existing keys.
	Since string
	// Resolve overrides [Options.Resolve]. Use [KeepSiblings] to receive siblings without merging
	// them.
	Resolve Resolver
	// Typed returns the values of a "map" bucket in their typed form; see [TypedMap].
	Typed bool
	// OnRetry, if set, is called with each error after which the client reconnects. Changes are
	// delayed, but not lost, until a later attempt succeeds.
	OnRetry func(error)
}

// Changes follows the change feed of a bucket that has [BucketProperties.Changes]. Every key that
// changes is yielded at least once, with its current value or as deleted, and a key never goes back
// to an older state. Changes of one key in quick succession may be combined, and different keys
// arrive in no particular order.
//
// A checkpoint follows each group of changes, and at least every 5 s. To resume after a restart,
// save its cursor once all earlier events have been processed, and pass it in
// [ChangesOptions.Since].
//
// If a node fails, is cut off from its cluster, or sends nothing for 20 s, Changes resumes from the
// last checkpoint on another node. Any event after that checkpoint may then be yielded again.
// Changes keeps retrying while the cluster is unavailable. It ends by yielding an error: the cause
// of ctx, [ErrClosed], or an error that a retry cannot fix. If that error is [ErrCursorExpired],
// changes may have been missed, and the caller must start over without a cursor.
//
// A key that has siblings and no resolver is yielded as a [FeedPut] without a Value, together with
// a [*SiblingsError]. The caller may continue to iterate after that error.
func (c *Client) Changes(ctx context.Context, bucket string, o *ChangesOptions) iter.Seq2[FeedEvent, error] {
	o = cmp.Or(o, &ChangesOptions{})
	return func(yield func(FeedEvent, error) bool) {
		ctx, cancel := c.untilClosed(ctx)
		defer cancel()

		f := &feedReader{c: c, bucket: bucket, opts: *o, yield: yield}
		if f.opts.Resolve == nil {
			f.opts.Resolve = c.opts.Resolve
		}
		if err := f.run(ctx); err != nil {
			yield(FeedEvent{}, err)
		}
	}
}

// feedReader follows a change feed over successive connections.
type feedReader struct {
	c      *Client
	bucket string
	opts   ChangesOptions // Since is the cursor of the last checkpoint.
	yield  func(FeedEvent, error) bool
	// checkpointAt is the time of the last checkpoint, by [Client.now].
	checkpointAt time.Duration
}

// run reconnects until an error is final. It returns nil if the caller has stopped iterating.
func (f *feedReader) run(ctx context.Context) error {
	c := f.c
	if c.ctx.Err() != nil {
		return ErrClosed
	}

	var tried []*endpoint
	membersMayBeUnreachable := false // see [Client.sendWithRetries]
	reconnected := false             // see [call]
	for rotation := c.rotation.Add(1) - 1; ctx.Err() == nil; rotation++ {
		k, err := f.newCall()
		if err != nil {
			return err
		}

		k.requireModeOf(ctx)
		k.reconnected.Store(reconnected)
		c.maybeRefreshRing()
		e := c.pickEndpoint(k, rotation, tried, membersMayBeUnreachable)
		start := c.now()

		out := f.attempt(ctx, k, e)
		if out.err == nil {
			return nil
		}
		if ctx.Err() != nil {
			break
		}

		// A node may send a checkpoint and fail at once, so only a stream that lasted resets the
		// backoff.
		reconnected = k.reconnected.Load()
		if f.checkpointAt-start >= maxBackoff {
			tried, reconnected = nil, false
		}

		tried = append(tried[max(0, len(tried)-maxFeedFailures):], e)
		membersMayBeUnreachable = e.advertised && isTimeout(out.err)
		err = &Error{Op: k.op, Bucket: f.bucket, Attempts: 1, Err: out.err}
		if !out.retryable && !isTransient(out.err) {
			return err
		}
		if f.opts.OnRetry != nil {
			f.opts.OnRetry(err)
		}
		if !c.waitToRetry(ctx, k, rotation, tried, out) {
			<-ctx.Done() // The deadline is too close for another attempt.
		}
	}

	return context.Cause(ctx)
}

// newCall builds the request that resumes the feed.
func (f *feedReader) newCall() (*call, error) {
	if err := checkBucket(f.bucket); err != nil {
		return nil, err
	}

	o := &f.opts
	if len(o.Prefix) > MaxKeyBytes {
		return nil, fmt.Errorf("%w: Prefix is %d bytes long; the limit is %d",
			ErrInvalid, len(o.Prefix), MaxKeyBytes)
	}

	k := &call{
		op:     "changes",
		method: http.MethodGet,
		path:   "/v1/buckets/" + f.bucket + "/changes",
		header: http.Header{"Accept": {ndjsonType}},
	}

	if o.Prefix != "" {
		k.addParam("prefix=" + url.QueryEscape(o.Prefix))
	}
	if o.Typed {
		k.addParam("typed=true")
	}

	switch {
	case len(k.query)+len(o.Since) > maxFeedQueryBytes:
		k.method = http.MethodPost
		k.header.Set("Content-Type", "application/json")
		k.body, _ = json.Marshal(map[string]string{"since": o.Since}) // Marshaling strings cannot fail.
	case o.Since != "":
		k.addParam("since=" + url.QueryEscape(o.Since))
	}

	return k, nil
}

// attempt yields the events of one connection. The outcome has no error only if the caller has
// stopped iterating.
func (f *feedReader) attempt(ctx context.Context, k *call, e *endpoint) outcome {
	c := f.c
	t := c.newAttempt(ctx, e, c.opts.AttemptTimeout+feedOpenTime)
	defer t.finish()

	broken := func(err error) outcome {
		if t.ctx.Err() != nil {
			err = fmt.Errorf("%s stopped responding: %w", e.url.Host, os.ErrDeadlineExceeded)
		}
		return c.classifyTransportError(ctx, k, t, err, true)
	}

	generation := c.files.generation.Load()
	resp, err := c.roundTrip(c.newRequest(k, t))
	if err != nil {
		return broken(err)
	}
	defer func() { _ = resp.Body.Close() }()

	t.hasResponse.Store(true)
	e.recordQuorum(resp.Header)
	c.recordCluster(e, resp.Header)
	if resp.StatusCode >= http.StatusBadRequest {
		a, _ := c.readResponse(resp, generation) // It never fails for an error status.
		return c.classifyResponse(k, e, a)
	}
	if got := resp.Header.Get("Content-Type"); resp.StatusCode != http.StatusOK || !strings.HasPrefix(got, ndjsonType) {
		return outcome{
			err: fmt.Errorf("%w: status %d with content type %q is not a change feed",
				errMalformedResponse, resp.StatusCode, got),
		}
	}

	e.recordResponse()
	lines := bufio.NewReaderSize(&timedReader{resp.Body, t.timer}, 32<<10)
	for ctx.Err() == nil {
		line, err := readLine(lines, c.opts.MaxResponseBytes)
		switch {
		case errors.Is(err, ErrTooLarge):
			return outcome{err: err}
		case err != nil:
			return broken(fmt.Errorf("the stream from %s was cut off: %w", e.url.Host, err))
		}

		if out, more := f.deliver(line); !more {
			return out
		}
	}

	return outcome{err: ctx.Err()}
}

// deliver yields the event in line. If more is false, the attempt ends with the outcome.
func (f *feedReader) deliver(line []byte) (_ outcome, more bool) {
	var doc FeedEventDocument
	if err := json.Unmarshal(line, &doc); err != nil {
		return outcome{err: fmt.Errorf("%w: %w", errMalformedResponse, err)}, false
	}

	event := FeedEvent{Type: doc.Type, Expired: doc.Expired}
	switch doc.Type {
	case FeedPut, FeedDelete:
		var err error
		event.KeyChange, err = doc.keyChange(f.opts.Resolve)
		if _, ok := Siblings(err); ok {
			event.Value = nil
			return outcome{}, f.yield(event, fmt.Errorf("client: changes %s/%q: %w",
				f.bucket, event.Key, err))
		}
		if err != nil {
			return outcome{err: fmt.Errorf("key %q: %w", event.Key, err)}, false
		}
	case FeedCheckpoint:
		if doc.Checkpoint == nil || doc.Cursor == "" {
			return outcome{err: fmt.Errorf("%w: a checkpoint has no cursor", errMalformedResponse)}, false
		}
		event.Checkpoint = doc.Checkpoint
		f.opts.Since = doc.Cursor
		f.checkpointAt = f.c.now()
		f.c.maybeRefreshRing() // The stream may outlive every member that the client knows.
	case FeedError:
		p := cmp.Or(doc.Error, &Problem{Status: http.StatusInternalServerError})
		p.inferMaybeApplied(true)
		// Credentials that expired during the stream may have been replaced since it began. If they
		// have not, the next attempt fails with an error that is not retried.
		return outcome{err: p, retryable: p.Status == http.StatusUnauthorized, failover: true}, false
	case FeedSnapshotStart, FeedSnapshotEnd:
	default:
		return outcome{}, true // A later release may add types.
	}

	return outcome{}, f.yield(event, nil)
}

// keyChange decodes a put or a delete. Siblings cause a *SiblingsError if resolve is nil.
func (d *FeedEventDocument) keyChange(resolve Resolver) (KeyChange, error) {
	key, err := d.key(d.Type == FeedPut, resolve)
	if v := key.Value; v != nil {
		v.ETag, v.Fence = d.ETag, d.Fence
	}
	return KeyChange{Key: key.Name, Value: key.Value, ETag: d.ETag, Context: d.Context}, err
}

// timedReader runs a timer of feedIdleTimeout during each read. The timer is stopped between reads,
// because the time that the caller spends on an event says nothing about the connection.
type timedReader struct {
	io.Reader
	timer *time.Timer
}

// Read implements [io.Reader].
func (r *timedReader) Read(p []byte) (int, error) {
	r.timer.Reset(feedIdleTimeout)
	defer r.timer.Stop()
	return r.Reader.Read(p)
}

// readLine returns the next line of at most limit bytes. A last line without a newline is an error.
func readLine(r *bufio.Reader, limit int64) (line []byte, _ error) {
	for {
		part, err := r.ReadSlice('\n')
		line = append(line, part...)
		if int64(len(line)) > limit {
			return nil, fmt.Errorf("%w: an event has more than %d bytes", ErrTooLarge, limit)
		}
		if err != bufio.ErrBufferFull {
			return line, err
		}
	}
}
