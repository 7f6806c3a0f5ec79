package client

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"time"
)

// Errors of leases, for errors.Is.
var (
	// ErrLocked says that somebody else holds the lease.
	ErrLocked = errors.New("client: the lease is held")
	// ErrLeaseLost says that a lease was broken, or could not be renewed in time.
	ErrLeaseLost = errors.New("client: the lease is lost")
	// ErrNoLease says that a key holds something else, or that its bucket is not linearizable.
	ErrNoLease = errors.New("client: the key is not a lease")
)

// DefaultLeaseTTL is the default of [LockOptions.TTL].
const DefaultLeaseTTL = 20 * time.Second

// LockOptions refine [Client.Lock]. Nil means the defaults.
type LockOptions struct {
	// Owner tells others who holds the lease. It need not be unique. Default: HOST:PID.
	Owner string
	// TTL is how long others must wait after the holder has vanished, at least a second. The lease
	// is renewed after a quarter of it, and given up for lost after three quarters. The rest is
	// for the holder to stop, and for the nodes' clocks to differ.
	TTL time.Duration
	// NoWait has Lock fail instead of waiting: with [ErrLocked] if the lease is held.
	NoWait bool
}

// Holder describes a lease that is held.
type Holder struct {
	Owner string `json:"owner"`
	Fence uint64 `json:"fence,string"`
	// Expires is by the clock of a node.
	Expires Time `json:"expires"`
}

// leaseDocument is the value of a lease's key. The ID tells two holders with one name apart.
type leaseDocument struct {
	Owner string `json:"owner"`
	ID    string `json:"id"`
}

// Lease is a lock that is renewed in the background until [Lease.Unlock]. It is safe for concurrent use.
type Lease struct {
	// Fence is higher than that of every earlier holder. A holder can be paused and go on after
	// its lease has ended, so what it protects must refuse lower numbers than it has seen.
	Fence uint64

	c           *Client
	bucket, key string
	value       []byte
	ttl         time.Duration
	ctx         context.Context
	end         context.CancelCauseFunc
	kept        chan struct{} // closed when the renewals have ended, which own what follows
	etag        string
	written     time.Time // before the last write that succeeded was sent
}

// Lock takes the lease on a key of a linearizable bucket. It waits, through failures of the cluster
// too, until ctx ends; waiters are served in no order. Once it has returned, ctx no longer matters.
// After an error the lease may have been taken all the same, and then expires unused.
func (c *Client) Lock(ctx context.Context, bucket, key string, o *LockOptions) (*Lease, error) {
	o = cmp.Or(o, &LockOptions{})
	l := &Lease{c: c, bucket: bucket, key: key, ttl: cmp.Or(o.TTL, DefaultLeaseTTL), kept: make(chan struct{})}
	if l.ttl < time.Second {
		return nil, fmt.Errorf("%w: the TTL of a lease is %v; it must be at least 1s", ErrInvalid, l.ttl)
	}
	host, _ := os.Hostname() // it is only a label
	l.value, _ = json.Marshal(leaseDocument{cmp.Or(o.Owner, fmt.Sprint(host, ":", os.Getpid())), newIdempotencyKey()})
	for err := l.acquire(ctx); err != nil; err = l.acquire(ctx) {
		if o.NoWait || !errors.Is(err, ErrLocked) && !transient(err) {
			return nil, err
		}
		if !l.pause(ctx) {
			return nil, fmt.Errorf("%w; last: %w", context.Cause(ctx), err)
		}
	}
	l.ctx, l.end = context.WithCancelCause(c.life)
	go l.keep()
	return l, nil
}

// transient reports whether a call that failed may succeed later.
func transient(err error) bool {
	if p, ok := errors.AsType[*Problem](err); ok {
		return p.Retryable || p.Status >= 500 || *p.MaybeApplied
	}
	return errors.As(err, new(*Error))
}

func (l *Lease) pause(ctx context.Context) bool {
	return sleep(ctx, rand.N(min(l.ttl/8, time.Second)))
}

// timeout leaves time to turn to other nodes when one hangs.
func (l *Lease) timeout() time.Duration { return min(l.ttl/8, 2*time.Second) }

// trusted is for how long after a write the holder counts on its lease.
func (l *Lease) trusted() time.Duration { return l.ttl / 4 * 3 }

func (l *Lease) acquire(ctx context.Context) error {
	var o PutOptions
	switch v, err := l.c.Get(ctx, l.bucket, l.key, &GetOptions{Timeout: l.timeout()}); {
	case errors.Is(err, ErrNotFound):
		o.IfNoneMatch = "*"
	case err != nil:
		return err
	case bytes.Equal(v.Data, l.value): // an earlier try has won after all
		o.IfMatch = v.ETag
	default:
		h, err := holderOf(v)
		if err != nil {
			return err
		}
		return fmt.Errorf("%w by %s", ErrLocked, h.Owner)
	}
	ctx, cancel := context.WithTimeout(ctx, l.trusted())
	defer cancel()
	w, err := l.write(ctx, o)
	if errors.Is(err, ErrConditionFailed) {
		return ErrLocked
	}
	if err == nil {
		l.Fence = w.Fence
	}
	return err
}

func (l *Lease) write(ctx context.Context, o PutOptions) (*Written, error) {
	o.TTL, o.Timeout, o.ContentType = l.ttl, l.timeout(), "application/json"
	began := time.Now()
	w, err := l.c.Put(ctx, l.bucket, l.key, l.value, &o)
	if err == nil {
		l.etag, l.written = w.ETag, began
	}
	return w, err
}

func (l *Lease) keep() {
	defer close(l.kept)
	for sleep(l.ctx, time.Until(l.written.Add(l.ttl/4))) {
		l.renew()
	}
}

// renew extends the lease, or ends it.
func (l *Lease) renew() {
	ctx, cancel := context.WithDeadline(l.ctx, l.written.Add(l.trusted()))
	defer cancel()
	for {
		err := whileFenced(l.Fence, l.etag, func(etag string) (*Written, error) { return l.write(ctx, PutOptions{IfMatch: etag}) })
		switch {
		case err == nil:
		case errors.Is(err, ErrLeaseLost):
			l.end(err)
		case transient(err) && l.pause(ctx):
			continue
		default:
			l.end(fmt.Errorf("%w: %w", ErrLeaseLost, err))
		}
		return
	}
}

// whileFenced makes a conditional write to the lease with a fencing number. The tag may be out of
// date, because renewals change it, even those that were never answered.
func whileFenced(fence uint64, etag string, write func(etag string) (*Written, error)) error {
	for {
		_, err := write(etag)
		p, ok := errors.AsType[*Problem](err)
		switch {
		case !ok || !p.Is(ErrConditionFailed):
			return err
		case p.Fence != fence:
			return fmt.Errorf("%w: it has expired or was broken", ErrLeaseLost)
		}
		etag = p.ETag
	}
}

// Context ends when the lease is lost, with [ErrLeaseLost] as its cause, when it is unlocked, and
// when the client is closed.
func (l *Lease) Context() context.Context { return l.ctx }

// Unlock gives the lease up. The error is [ErrLeaseLost] if it was not held any more. After any
// other, the lease ends when its TTL is over.
func (l *Lease) Unlock(ctx context.Context) error {
	l.end(nil)
	<-l.kept
	return l.c.deleteLease(ctx, l.bucket, l.key, l.Fence, l.etag)
}

// BreakLease ends the lease with this fencing number; the error is [ErrLeaseLost] if that has ended
// already. Its holder notices only at its next renewal, and another may have the lease before.
func (c *Client) BreakLease(ctx context.Context, bucket, key string, fence uint64) error {
	if fence == 0 {
		return fmt.Errorf("%w: no lease has the fencing number 0", ErrInvalid)
	}
	return c.deleteLease(ctx, bucket, key, fence, `"0"`) // which no value has, so the answer tells the tag
}

func (c *Client) deleteLease(ctx context.Context, bucket, key string, fence uint64, etag string) error {
	return whileFenced(fence, etag, func(etag string) (*Written, error) { return c.Delete(ctx, bucket, key, &DeleteOptions{IfMatch: etag}) })
}

// Holder tells who holds a lease, or who is the leader. The error is [ErrNotFound] if nobody does.
func (c *Client) Holder(ctx context.Context, bucket, key string) (*Holder, error) {
	v, err := c.Get(ctx, bucket, key, nil)
	if err != nil {
		return nil, err
	}
	return holderOf(v)
}

func holderOf(v *Value) (*Holder, error) {
	if v.Fence == 0 || v.Expires.IsZero() {
		return nil, fmt.Errorf("%w: that would have a TTL, in a bucket with conflicts=linearizable", ErrNoLease)
	}
	var doc leaseDocument
	if json.Unmarshal(v.Data, &doc) != nil || doc.Owner == "" { // another client's, such as SET NX
		doc.Owner = fmt.Sprintf("%.64s", v.Data)
	}
	return &Holder{Owner: doc.Owner, Fence: v.Fence, Expires: Time{v.Expires}}, nil
}

// Elect calls lead whenever this caller is the leader, which is whoever holds the lease on a key.
// lead must return soon after its context ends. If that is because the lease was lost, Elect stands
// again; otherwise it steps down and returns what lead did. Its other errors are those of [Client.Lock].
func (c *Client) Elect(ctx context.Context, bucket, key string, o *LockOptions, lead func(ctx context.Context, fence uint64) error) error {
	for {
		l, err := c.Lock(ctx, bucket, key, o)
		if err != nil {
			return err
		}
		if err := l.run(ctx, lead); !errors.Is(context.Cause(l.ctx), ErrLeaseLost) {
			return err
		}
	}
}

func (l *Lease) run(ctx context.Context, lead func(context.Context, uint64) error) error {
	defer func() { _ = l.Unlock(context.WithoutCancel(ctx)) }() // or else it expires
	term, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(l.ctx, func() { cancel(context.Cause(l.ctx)) })()
	return lead(term, l.Fence)
}
