package client

import (
	"container/list"
	"context"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Client is a client for one cluster. Create it with [New] and close it when it is no longer
// needed. It is safe for concurrent use.
type Client struct {
	opts Options
	// http is replaced when the files in Options.CertsDir change.
	http  atomic.Pointer[http.Client]
	files credentialFiles
	// authorization is the value of the Authorization header, or nil without credentials.
	authorization atomic.Pointer[string]
	// traced is set if the transport supports httptrace, which shows whether a request obtained a
	// connection and so may have been sent.
	traced     bool
	start      time.Time
	wallNow    func() time.Time // Tests replace it.
	ctx        context.Context  // Canceled by Close.
	cancel     context.CancelCauseFunc
	configured []*endpoint
	routes     atomic.Pointer[routes]
	rotation   atomic.Uint64
	ring       refresher
	cluster    clusterID

	clock          nodeClock // The clock of the endpoint that reported its time last.
	readLatencies  latencyHistory
	writeLatencies latencyHistory
	budget         hedgeBudget
	policies       hedgePolicies
	sharer         sharer
	slots          slots
	nextProbes     atomic.Int64 // When to look for due probes again, by [Client.now].
	// fastUploadBytes is the result of [Client.hedgedBytes], unless it is below the minimum.
	fastUploadBytes atomic.Int64

	// tasks counts the background work that Close waits for. closeMu keeps a task from starting
	// while ctx is being canceled.
	tasks   sync.WaitGroup
	closeMu sync.Mutex
	// cleanupCtx is for the calls that release leases. It outlasts ctx by up to closeGrace.
	cleanupCtx    context.Context
	cancelCleanup context.CancelFunc
}

// closeGrace is the longest time for which Close waits for leases to be released.
const closeGrace = 5 * time.Second

// cleanupKey is the context key that marks the calls that are allowed after Close.
type cleanupKey struct{}

// afterClose returns a copy of ctx whose calls are allowed after Close.
func afterClose(ctx context.Context) context.Context {
	return context.WithValue(ctx, cleanupKey{}, true)
}

// New validates the options and returns a client. It performs no network I/O. The first call starts
// fetching the ring in the background.
func New(o Options) (*Client, error) {
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}

	c := &Client{
		opts:    o,
		start:   time.Now(),
		wallNow: func() time.Time { return time.Now().Round(0) },
	}

	var all []*endpoint
	for _, s := range slices.Concat(o.Endpoints, o.Fallbacks) {
		u, err := o.Endpoint(s)
		if err != nil {
			return nil, err
		}
		all = append(all, &endpoint{url: *u})
	}
	c.configured = all[:len(o.Endpoints)]

	if header := o.Authorization(); header != "" {
		c.authorization.Store(&header)
	}

	h := o.HTTPClient
	if h == nil {
		h = newHTTPClient(o.TLS, o.MaxConnections)
	}
	c.http.Store(h)
	_, c.traced = h.Transport.(*http.Transport)
	c.traced = c.traced || h.Transport == nil

	if err := c.loadCredentials(); err != nil {
		return nil, err
	}

	c.routes.Store(&routes{all: all})
	c.slots = slots{
		hasChoice: func() bool { return c.routes.Load().countUsable() > 1 },
		free:      o.MaxConnections,
		held:      map[*endpoint]int{},
		queues:    map[*endpoint]*list.List{},
	}

	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	c.cleanupCtx, c.cancelCleanup = context.WithCancel(afterClose(context.Background()))
	return c, nil
}

// FromEnv returns a client with the options of [OptionsFromEnv].
func FromEnv() (*Client, error) {
	o, err := OptionsFromEnv()
	if err != nil {
		return nil, err
	}
	return New(o)
}

// Close ends the client's watches, feeds, waits for locks and background work. It cancels the
// contexts of the leases that are still held, and waits up to 1 s for their holders to stop, and up
// to 5 s in total for the releases. A lease is renewed until its holder calls [Lease.Unlock], even
// after Close has returned.
//
// Other calls in progress continue, and later calls fail with [ErrClosed]. Each connection is
// closed when it becomes idle, unless the caller supplied Options.HTTPClient. Close may be called
// more than once.
func (c *Client) Close() {
	c.closeMu.Lock()
	c.cancel(ErrClosed)
	c.closeMu.Unlock()

	defer time.AfterFunc(closeGrace, c.cancelCleanup).Stop()
	c.tasks.Wait()
	c.closeIdleConnections()
}

// beginTask reports whether the client is still open. If so, the caller must call c.tasks.Done.
func (c *Client) beginTask() bool {
	c.closeMu.Lock()
	defer c.closeMu.Unlock()

	if c.ctx.Err() != nil {
		return false
	}
	c.tasks.Add(1)
	return true
}

// untilClosed returns a copy of ctx that Close cancels with [ErrClosed].
func (c *Client) untilClosed(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(c.ctx, func() { cancel(ErrClosed) })
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

func (c *Client) closeIdleConnections() {
	if c.opts.HTTPClient == nil {
		c.http.Load().CloseIdleConnections()
	}
}

// now returns the monotonic time elapsed since the client was created.
func (c *Client) now() time.Duration { return time.Since(c.start) }
