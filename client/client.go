package client

import (
	"context"
	"net/http"
	"slices"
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
	cancel     context.CancelFunc
	configured []*endpoint
	routes     atomic.Pointer[routes]
	rotation   atomic.Uint64
	ring       refresher
	cluster    clusterID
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
		h = newHTTPClient(o.TLS)
	}
	c.http.Store(h)
	_, c.traced = h.Transport.(*http.Transport)
	c.traced = c.traced || h.Transport == nil

	if err := c.loadCredentials(); err != nil {
		return nil, err
	}

	c.routes.Store(&routes{all: all})
	c.ctx, c.cancel = context.WithCancel(context.Background())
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

// Close stops the background ring refresh and waits for it to finish. It also closes idle
// connections, unless the caller supplied Options.HTTPClient. Calls in progress continue, and later
// calls fail with [ErrClosed]. Close may be called more than once. A client that is used until the
// process exits need not be closed.
func (c *Client) Close() {
	c.ring.mu.Lock()
	c.ring.closed = true
	c.ring.mu.Unlock()

	c.cancel()
	c.ring.wg.Wait()
	if c.opts.HTTPClient == nil {
		c.http.Load().CloseIdleConnections()
	}
}

// now returns the monotonic time elapsed since the client was created.
func (c *Client) now() time.Duration { return time.Since(c.start) }
