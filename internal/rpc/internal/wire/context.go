package wire

import (
	"context"
	"sync"
	"time"
)

// requestContext is the context passed to a request handler. Most handlers never wait on their
// context, so the underlying context, with its timer and channel, is created lazily when Done is
// first called or a child context is derived.
type requestContext struct {
	deadline time.Time // zero if there is no deadline
	sentAt   time.Time

	mu       sync.Mutex
	delegate context.Context // created lazily by materialize
	stop     context.CancelFunc
	canceled bool
}

// Deadline implements context.Context.
func (c *requestContext) Deadline() (time.Time, bool) { return c.deadline, !c.deadline.IsZero() }

// Done implements context.Context.
func (c *requestContext) Done() <-chan struct{} { return c.materialize().Done() }

// Value implements context.Context. The context package calls Value to find the underlying
// cancelable context and register child contexts with it.
func (c *requestContext) Value(key any) any {
	if key == (sentAtKey{}) {
		return &c.sentAt
	}
	return c.materialize().Value(key)
}

type sentAtKey struct{}

// SentAt returns the earliest time at which the request that ctx belongs to could have been sent.
// For any other context it returns the current time.
func SentAt(ctx context.Context) time.Time {
	if at, ok := ctx.Value(sentAtKey{}).(*time.Time); ok {
		return *at
	}
	return time.Now()
}

// Err implements context.Context.
func (c *requestContext) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()

	switch {
	case c.delegate != nil:
		return c.delegate.Err()
	case c.canceled:
		return context.Canceled
	case c.expired():
		return context.DeadlineExceeded
	default:
		return nil
	}
}

func (c *requestContext) expired() bool {
	return !c.deadline.IsZero() && !time.Now().Before(c.deadline)
}

func (c *requestContext) materialize() context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.delegate == nil {
		if c.deadline.IsZero() {
			c.delegate, c.stop = context.WithCancel(context.Background())
		} else {
			c.delegate, c.stop = context.WithDeadline(context.Background(), c.deadline)
		}
		if c.canceled {
			c.stop()
		}
	}

	return c.delegate
}

// cancel cancels the context.
func (c *requestContext) cancel() {
	c.mu.Lock()
	c.canceled = true
	stop := c.stop
	c.mu.Unlock()
	if stop != nil {
		stop()
	}
}
