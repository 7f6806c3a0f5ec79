package client

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const (
	maxBackoff = 2 * time.Second
	// maxProblemBytes limits the body size of an error response.
	maxProblemBytes = 64 << 10
	// deadlineSlack is how long an attempt waits beyond the server-side timeout, so that the server
	// has time to report the outcome of the request.
	deadlineSlack = 500 * time.Millisecond
)

// response is an HTTP response whose body has been read in full.
type response struct {
	status     int
	header     http.Header
	body       []byte
	connClosed bool // The server closed the connection after this response.
	repeated   bool // An earlier attempt of the same request may have been applied.
	// isStale is set if the reads in a batch of writes should be repeated at another endpoint.
	isStale bool
	// generation is the generation of the credential files with which the request was sent.
	generation uint64
	attempt    *attempt
}

// outcome is the result of one attempt: either a response that completes the call, or an error.
type outcome struct {
	resp *response
	err  error
	// maybeApplied is set if a write may have taken effect.
	maybeApplied bool
	// retryable is set if another attempt may succeed.
	retryable bool
	// minDelay is the minimum delay before the next attempt, on any endpoint.
	minDelay time.Duration
	// failover is set if the failure may be specific to this endpoint. If another endpoint is
	// available, the retry goes there without a delay.
	failover bool
	// noResponse is set if no response was received.
	noResponse bool
	// refused is set if the attempt missed its window, and should be resent with a longer one.
	refused bool
	// lacksQuorum is set if the response had headerNoQuorum.
	lacksQuorum bool
}

// isResult reports whether the attempt has succeeded, or has found that the key has no value.
func (o *outcome) isResult() bool { return o.err == nil || errors.Is(o.err, ErrNotFound) }

// do sends a request and retries it until an attempt gives a final result, ctx ends, the call times
// out, or the attempts are used up.
func (c *Client) do(ctx context.Context, k *call) (*response, error) {
	if c.ctx.Err() != nil && ctx.Value(cleanupKey{}) == nil {
		return nil, ErrClosed
	}
	if err := cmp.Or(k.checkHeader(), checkContext(k.header.Get(headerContext))); err != nil {
		return nil, err
	}

	k.requireModeOf(ctx)

	if _, ok := ctx.Deadline(); !ok {
		timeout := max(c.opts.Timeout, k.timeout+deadlineSlack) + time.Duration(c.maxAttempts(k))*k.wait
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}

	c.maybeRefreshRing()
	k.isUpload = !k.isQuery && len(k.body) > c.hedgedBytes()
	if k.operations > 0 && k.wait == 0 {
		c.budget.calls.Add(1)
	}

	a, err := c.sendWithRetries(ctx, k)
	if c.ctx.Err() != nil { // The call has outlasted Close.
		c.closeIdleConnections()
	}
	return a, err
}

func (c *Client) sendWithRetries(ctx context.Context, k *call) (*response, error) {
	fail := &Error{Op: k.op, Bucket: k.bucket, Key: k.key}
	rotation := c.rotationOf(k)

	var tried []*endpoint
	// An error response is more informative than a later connection failure, so it is kept.
	gotResponse := false
	// If a member's own address times out, a firewall may have closed all such addresses. Trying
	// them one by one would use up the call's time, so the configured endpoints come next.
	membersMayBeUnreachable := false

	for {
		if err := c.waitForTurn(ctx, k); err != nil {
			fail.Err = cmp.Or(fail.Err, err)
			break
		}

		e := c.pickEndpoint(k, rotation, tried, membersMayBeUnreachable)
		if k.needsSlot() && !c.slots.tryAcquire(e) {
			var err error
			if e, err = c.waitForSlot(ctx, k, rotation, tried, membersMayBeUnreachable); err != nil {
				fail.Err = errors.Join(err, fail.Err)
				break
			}
		}

		start := c.now()
		out := c.attemptWithHedges(ctx, k, e, rotation, tried)

		// The endpoint does not count as tried, so that the read can return to it as a last resort.
		isStale := out.isResult() && out.lacksQuorum && c.hasFresherEndpoint(k, rotation, tried)
		if isStale && !k.write {
			continue
		}

		// A failed condition proves that the earlier attempts were not applied either.
		fail.MaybeApplied = (fail.MaybeApplied || out.maybeApplied) && !errors.Is(out.err, ErrConditionFailed)
		if out.refused && k.refusals < maxRefusals && ctx.Err() == nil && !c.pastRetryDeadline(k) {
			k.refusals++
			continue
		}

		fail.Attempts++
		if out.err == nil && !c.waitForWindows(ctx, k) {
			fail.Err, fail.MaybeApplied = context.Cause(ctx), true
			break
		}
		if out.err == nil {
			out.resp.repeated, out.resp.isStale = fail.MaybeApplied, isStale
			return out.resp, nil
		}
		if errors.Is(out.err, ErrNotFound) {
			return nil, out.err
		}

		if k.onFailure != nil {
			k.onFailure(out, c.now()-start)
		}
		if k.rotation != nil {
			*k.rotation++ // A hung node would block for a whole wait, so start the next call elsewhere.
		}
		if !out.noResponse || !gotResponse {
			fail.Err = out.err
		}
		gotResponse = gotResponse || !out.noResponse
		membersMayBeUnreachable = e.advertised && isTimeout(out.err)
		tried = append(tried, e)

		safeToRetry := out.retryable && !out.refused && (!k.atMostOnce || !fail.MaybeApplied)
		if !safeToRetry || fail.Attempts >= c.maxAttempts(k) {
			break
		}
		if !c.waitToRetry(ctx, k, rotation, tried, out) || c.pastRetryDeadline(k) {
			break
		}
	}

	if cause := context.Cause(ctx); cause != nil && !errors.Is(fail.Err, cause) {
		fail.Err = fmt.Errorf("%w; last error: %w", cause, fail.Err)
	}
	return nil, fail
}

// waitForSlot waits until the next attempt of k may start, and returns its endpoint. The other
// arguments are those of [Client.pickEndpoint].
func (c *Client) waitForSlot(
	ctx context.Context, k *call, rotation uint64, tried []*endpoint, preferConfigured bool,
) (*endpoint, error) {
	e, err := c.slots.acquire(ctx, func() *endpoint { return c.pickEndpoint(k, rotation, tried, preferConfigured) })
	if err == nil && c.pastRetryDeadline(k) {
		c.slots.release(e)
		return nil, errors.New("the call has waited for a connection for too long to be recognized as a retry")
	}
	return e, err
}

// hasFresherEndpoint reports whether k should be repeated after a response from a node without a
// write quorum. It should if it has yet to try an endpoint that may have the client's writes.
func (c *Client) hasFresherEndpoint(k *call, rotation uint64, tried []*endpoint) bool {
	candidates, hash := c.routesFor(k)
	_, rank := candidates.pick(hash, rotation, tried, c.now())
	return rank < rankNoQuorum && k.accessesKeys && c.opts.Attempts != 1
}

// rotationOf returns the rotation for [routes.pick]. All calls for one key have the same, so that
// each of them sees the earlier ones even while the cluster is split.
func (c *Client) rotationOf(k *call) uint64 {
	if k.rotation != nil {
		return *k.rotation
	}
	if _, ok := c.routes.Load().locate(k); ok {
		return 0
	}
	return c.rotation.Add(1) - 1
}

// maxAttempts returns how many times k may be sent.
func (c *Client) maxAttempts(k *call) int {
	switch {
	case c.opts.Attempts > 0:
		return c.opts.Attempts
	case k.accessesKeys && k.wait == 0: // A watch reports its failures, and retries by itself.
		// A few attempts end within a second, before a proxy or the cluster has noticed a dead
		// node.
		return math.MaxInt
	}

	return DefaultAttempts
}

// pickEndpoint chooses the endpoint for the next attempt of k. If preferConfigured is set, it tries
// Options.Endpoints before the members' own addresses.
func (c *Client) pickEndpoint(k *call, rotation uint64, tried []*endpoint, preferConfigured bool) *endpoint {
	candidates, hash := c.routesFor(k)
	if k.pinned == nil && (preferConfigured || len(c.opts.Fallbacks) > 0) {
		given, rank := (&routes{all: c.configured}).pick(hash, rotation, tried, c.now())
		if rank.isFresh() && (rank != rankNoQuorum || !k.accessesKeys) {
			return given
		}
	}

	e, _ := candidates.pick(hash, rotation, tried, c.now())
	return e
}

// isTimeout reports whether an attempt failed because the network did not deliver a response in
// time.
func isTimeout(err error) bool {
	e, ok := errors.AsType[net.Error](err)
	return ok && e.Timeout()
}

// pastRetryDeadline reports whether it is too late to start another attempt of k.
func (c *Client) pastRetryDeadline(k *call) bool { return k.retryUntil != 0 && c.now() > k.retryUntil }

// routesFor returns the endpoints that k may be sent to, and the hash that selects its owners.
func (c *Client) routesFor(k *call) (_ *routes, hash uint64) {
	if k.pinned != nil {
		return &routes{all: []*endpoint{k.pinned}}, 0
	}

	r := c.routes.Load()
	if hash, ok := r.locate(k); ok {
		return r, hash
	}
	return &routes{near: r.near, all: r.all}, 0
}

// waitToRetry waits for the backoff delay before the next attempt. It returns false if ctx ends
// first, and returns false immediately if the deadline of ctx would expire during the delay.
func (c *Client) waitToRetry(ctx context.Context, k *call, rotation uint64, tried []*endpoint, out outcome) bool {
	if ctx.Err() != nil {
		return false
	}

	wait := c.backoff(len(tried))
	if out.failover {
		candidates, hash := c.routesFor(k)
		if _, rank := candidates.pick(hash, rotation, tried, c.now()); rank.isFresh() {
			return true
		}
	}

	wait = max(wait, out.minDelay)
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) <= wait {
		return false
	}
	return sleep(ctx, wait)
}

// backoff returns a random delay that grows with the number of failures, which must be at least 1.
func (c *Client) backoff(failures int) time.Duration {
	longest := min(c.opts.Backoff<<min(failures-1, 10), maxBackoff)
	return longest/2 + rand.N(longest/2+1)
}

// sleep waits for d. It returns false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()

	select {
	case <-t.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// runAttempt sends a request once to one endpoint, and stores the outcome in t.out. ctx is the
// context of the call.
func (c *Client) runAttempt(ctx context.Context, k *call, t *attempt) {
	defer t.finish()

	if k.downloadCtx != nil {
		defer context.AfterFunc(ctx, func() {
			if !t.hasResponse.Load() {
				t.cancel(context.Cause(ctx))
			}
		})()
	}
	if t.out = c.identify(ctx, k, t); t.out.err != nil {
		return
	}

	switch a, err := c.sendOrShare(k, t); {
	case errors.Is(err, ErrTooLarge):
		// The node is healthy and executed the request. Any other node would send an equally large
		// response.
		t.out = outcome{err: err, maybeApplied: k.write}
	case err != nil:
		t.out = c.classifyTransportError(ctx, k, t, err, !c.traced || t.wasShared || t.conn.Load() != nil)
	default:
		t.out = c.classifyResponse(k, t.endpoint, a)
		t.out.lacksQuorum = a.header[headerNoQuorum] != nil
	}

	if t.out.isResult() || t.out.refused {
		c.recordUpload(k, t.latency)
		if k.isShort() {
			c.latenciesOf(k).record(t.endpoint, t.latency)
		}
	}
}

// classifyTransportError returns the outcome of an attempt that received no response.
func (c *Client) classifyTransportError(ctx context.Context, k *call, t *attempt, err error, sent bool) outcome {
	var op *net.OpError
	if errors.As(err, &op) && op.Op == "dial" && !c.traced {
		sent = false
	}

	out := outcome{maybeApplied: k.write && sent, noResponse: true}
	cause := context.Cause(t.ctx)
	if ctx.Err() != nil || cause == errLostRace {
		// The client itself has ended the attempt, which is not the node's fault.
		out.err = err
		return out
	}

	if cause == context.DeadlineExceeded {
		c.discardDeadConnections(t)
		if errors.Is(err, context.Canceled) { // Not every transport returns the cause.
			err = cause
		}
	}

	e := t.endpoint
	suspension := e.recordFailure(c.now())
	if cause == errAbandoned {
		err = cause
		e.markSlow(c.now()) // A probe then ends the suspension as soon as the node responds.
	}

	c.opts.Logger.Debug("node unreachable; avoiding it temporarily",
		"node", e.url.Host, "for", suspension, "err", err)
	c.refreshRingSoon()
	if errors.As(err, new(*tls.CertificateVerificationError)) {
		c.reloadCredentials() // The node may have a certificate from a CA that was just added.
	}

	if !e.advertised && !e.hasRespondedSince(0) {
		err = withPortHint(err)
	}

	out.err = fmt.Errorf("%w: %w", ErrUnreachable, err)
	out.retryable, out.failover = true, true
	return out
}

// withPortHint explains the error of an endpoint that accepts connections, but has never responded.
func withPortHint(err error) error {
	if !errors.Is(err, syscall.ECONNRESET) && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
		return err
	}
	return fmt.Errorf("%w (check that this is the node's HTTP port, %s by default, and not its RPC or gossip port)",
		err, DefaultPort)
}

// classifyResponse returns the outcome of an attempt that received a response, including whether to
// retry.
func (c *Client) classifyResponse(k *call, e *endpoint, a *response) outcome {
	e.recordResponse()
	// Nodes never redirect. A redirect comes from a proxy, for example to its sign-in page.
	if a.status <= http.StatusMultipleChoices || a.status == http.StatusNotModified && k.wait > 0 {
		return outcome{resp: a}
	}

	p := a.problem(time.Now())
	if a.isAbsent(k, p) {
		return outcome{
			err: &NotFoundError{
				Bucket:      k.bucket,
				Key:         k.key,
				Context:     a.header.Get(headerContext),
				ETag:        a.header.Get("Etag"),
				Partial:     a.header.Get(headerPartialRead) != "",
				partialMode: a.header.Get(headerPartialRead),
			},
		}
	}

	c.budget.recordProblem(p, c.now())
	out := outcome{err: p, maybeApplied: k.write && (*p.MaybeApplied || k.accessesKeys && a.mayHideResend(p))}
	switch a.status {
	case http.StatusConflict:
		out.refused = p.Type == problemAttemptRefused
		out.retryable = out.refused
	case http.StatusUnauthorized:
		switch {
		case c.reloadCredentials() != a.generation:
			out.retryable = true
		case a.connClosed && c.opts.TLS != nil && c.authorization.Load() == nil && !k.reconnected.Swap(true):
			// The connection may have been opened before the client's certificate was renewed.
			c.http.Load().CloseIdleConnections()
			out.retryable = true
		}
	case http.StatusMisdirectedRequest:
		if e.advertised { // A node of another cluster has taken over a member's address.
			e.confirmed.Store(false)
			out.retryable, out.failover = true, true
		}
	case http.StatusTooManyRequests, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		out.retryable, out.minDelay = true, p.RetryAfter
		// If nothing was applied, retry on another node at once. It may be able to reach replicas
		// that this node cannot.
		out.failover = !*p.MaybeApplied
		if out.failover && p.QuorumFailure == nil && p.RetryAfter > 0 && !p.Is(ErrIndexNotReady) {
			// The rejection is caused by the state of this node, not by the key's replicas.
			e.suspendFor(c.now(), p.RetryAfter)
		}
	}

	return out
}

// isAbsent reports whether k treats the error response a, whose problem is p, as an absent key.
func (a *response) isAbsent(k *call, p *Problem) bool {
	if a.status == http.StatusServiceUnavailable {
		// The replicas that are down may have a value, but it would become a sibling of the put.
		return k.precedesPut && a.header.Get(headerPartialRead) == "siblings"
	}
	return a.status == http.StatusNotFound && (a.header[headerContext] != nil || p.Type == problemKeyNotFound)
}

// newRequest builds the HTTP request for one attempt of k.
func (c *Client) newRequest(k *call, t *attempt) *http.Request {
	// The default transport speaks only HTTP/1.1, so only a write needs to know its connection.
	ctx := t.ctx
	if k.write || c.opts.HTTPClient != nil {
		ctx = t.tracedContext()
	}

	u := t.endpoint.resolve(k.path, k.rawPath, k.query)
	req := (&http.Request{
		Method:     k.method,
		URL:        u,
		Host:       u.Host,
		Header:     k.header.Clone(),
		Proto:      "HTTP/1.1",
		ProtoMajor: 1,
		ProtoMinor: 1,
	}).WithContext(ctx)
	if req.Header == nil {
		req.Header = http.Header{}
	}

	if k.method == http.MethodPut || k.body != nil {
		req.ContentLength = int64(len(k.body))
		req.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(k.body)), nil }
		req.Body, _ = req.GetBody()
		if len(k.body) == 0 {
			req.Body = http.NoBody
		}
	}

	c.bindToCluster(k)
	if id := k.cluster.get(); id != "" {
		req.Header.Set(headerCluster, id)
	}

	t.sentAt = c.now()
	if t.window > 0 {
		req.Header.Set(headerAttempt, c.openWindow(t))
	}

	// net/http silently resends requests that have this header, which would hide that the first
	// attempt may have been applied. It does not recognize the lower-case spelling.
	if key, ok := req.Header["Idempotency-Key"]; ok {
		delete(req.Header, "Idempotency-Key")
		req.Header[strings.ToLower("Idempotency-Key")] = key
	}

	if k.keyLifetime != "" {
		req.Header.Add("Prefer", k.keyLifetime)
	}

	// A caller-supplied idempotency key may be older than this call. For a conditional write, an
	// underestimated age is still safer than no age.
	if k.write && (k.freshKeys || t.began != 0 && (k.isConditional() || k.hasEdits)) {
		age := time.Duration(0)
		if t.began != 0 {
			age = max(t.sentAt-t.began, time.Millisecond)
		}
		req.Header.Set("Idempotency-Age", strconv.FormatInt(age.Milliseconds(), 10))
	}

	return req
}

// send performs one HTTP round trip and reads the entire response.
func (c *Client) send(k *call, t *attempt) (*response, error) {
	resp, generation, err := c.open(k, t)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()

	a, err := c.readResponse(resp, generation)
	a.attempt = t
	return a, err
}

// open sends a request, and waits for the headers of its response. The caller must close the body.
// generation identifies the credentials of the request.
func (c *Client) open(k *call, t *attempt) (_ *http.Response, generation uint64, _ error) {
	generation = c.files.generation.Load()
	resp, err := c.roundTrip(c.newRequest(k, t))
	if err != nil {
		return nil, 0, err
	}

	now := c.now()
	t.latency = now - t.sentAt
	t.hasResponse.Store(true)
	t.endpoint.respondedAt.Store(int64(now))
	t.endpoint.recordQuorum(resp.Header)
	c.recordClock(t, resp.Header)

	// A hedge that has reached another site must not move the client there.
	if k.pinned == nil && (!t.isHedge || resp.StatusCode != http.StatusMisdirectedRequest) {
		c.recordCluster(t.endpoint, resp.Header)
	}
	if k.write && k.accessesKeys {
		c.policies.record(k, resp)
	}

	resp.Body = &progressReader{resp.Body, t}
	return resp, generation, nil
}

// readResponse reads the body of resp. generation identifies the credentials of the request.
func (c *Client) readResponse(resp *http.Response, generation uint64) (_ *response, err error) {
	a := &response{status: resp.StatusCode, header: resp.Header, connClosed: resp.Close, generation: generation}
	limit := c.opts.MaxResponseBytes
	if a.status >= 400 {
		limit = maxProblemBytes
	}

	a.body, err = readBody(resp, limit)
	if err != nil && a.status >= 400 {
		// The status code is enough to report the error.
		return a, nil
	}
	return a, err
}
