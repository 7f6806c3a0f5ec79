package link

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"starling/client"
	"starling/internal/rpc"
	"starling/store/bucket"
)

// This file sends requests to other sites.

const (
	// dialTimeout limits connecting to the other site, and separately the TLS handshake.
	dialTimeout = 5 * time.Second
	// silenceTimeout is how long a request may go without sending or receiving a byte. It exceeds
	// the time between two heartbeats of a feed, and keysTimeout.
	silenceTimeout = 15 * time.Second
	// purgeTimeout replaces silenceTimeout for the requests of the purge, which wait for a new
	// epoch, and for those of a verification.
	purgeTimeout = 45 * time.Second
	// maxProblemBytes limits how much of an error response is read.
	maxProblemBytes = 16 << 10
)

// The types of the problems that a site responds with. Package httpapi defines them.
const (
	problemPaused   = "/problems/link-paused"
	problemConflict = "/problems/link-conflict"
)

// clientCache holds an HTTP client for each set of CAs that a link trusts.
type clientCache struct {
	// proxy selects the outbound proxy for a request.
	proxy func(*http.Request) (*url.URL, error)

	mu    sync.Mutex
	byCAs map[string]*http.Transport
}

// get returns the client for the given [bucket.Site.CAs].
func (c *clientCache) get(cas string, dial func(context.Context, string) (net.Conn, error)) *http.Transport {
	c.mu.Lock()
	defer c.mu.Unlock()

	if t := c.byCAs[cas]; t != nil {
		return t
	}

	t := &http.Transport{
		Proxy: c.proxy,
		DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(ctx, dialTimeout)
			defer cancel()
			return dial(ctx, addr)
		},
		TLSHandshakeTimeout: dialTimeout,
		IdleConnTimeout:     30 * time.Second,
		MaxIdleConnsPerHost: bucket.MaxLinkShards,
		DisableCompression:  true,
	}

	if cas != "" {
		// The system's CAs are trusted too, because the site may be behind a proxy with a public
		// certificate.
		roots, err := x509.SystemCertPool()
		if err != nil {
			roots = x509.NewCertPool()
		}

		certificates, _ := x509.ParseCertificates([]byte(cas)) // They were checked when the site was listed.
		for _, ca := range certificates {
			roots.AddCert(ca)
		}
		t.TLSClientConfig = &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS13}
	}

	if c.byCAs == nil {
		c.byCAs = map[string]*http.Transport{}
	}

	c.byCAs[cas] = t
	return t
}

// retain closes the clients that no link in the registry needs.
func (c *clientCache) retain(buckets bucket.Registry) {
	c.mu.Lock()
	defer c.mu.Unlock()

	usedCAs := map[string]bool{}
	for _, r := range pairedRecords(buckets) {
		for _, site := range r.Link.Peers() {
			usedCAs[site.CAs] = true
		}
	}

	maps.DeleteFunc(c.byCAs, func(cas string, t *http.Transport) bool {
		isUsed := usedCAs[cas]
		if !isUsed {
			t.CloseIdleConnections()
		}
		return !isUsed
	})
}

// A peer sends the requests of one link to one URL of another site.
type peer struct {
	record    bucket.Record
	site      bucket.Site
	url       string
	secret    string
	transport *http.Transport
	// maxMessageBytes limits a message of a response.
	maxMessageBytes int
	// requiresTLS is true if this node must not use a plain URL, which another site may have
	// admitted.
	requiresTLS bool
}

// peerOf returns the peer for another site of the link of r. endpoint selects one of its URLs, and
// may be any number that is not negative.
func (s *Service) peerOf(r bucket.Record, site bucket.Site, endpoint int) *peer {
	urls := strings.Fields(site.URLs)
	credential, _ := r.Link.Own().CredentialFor(site.ID)
	credential.To = site.ID // Even a credential that is not published yet must be for this site only.

	return &peer{
		record:          r,
		site:            site,
		url:             urls[(int(r.Link.ID>>48)+endpoint)%len(urls)],
		secret:          s.credential(&r.Link, credential),
		transport:       s.clients.get(site.CAs, s.opts.Dial),
		requiresTLS:     s.requiresTLS(),
		maxMessageBytes: objectSizeFactor*s.opts.MaxObjectBytes + FetchBytes,
	}
}

// tryEachURL calls send with a peer for each URL of the other site in turn, until a call succeeds
// or fails in a way that would be the same at every URL. If all calls fail, it prefers an error
// that says more than [ErrUnreachable].
func (s *Service) tryEachURL(
	ctx context.Context, r bucket.Record, site bucket.Site, send func(*peer) error,
) (failure error) {
	first := rand.N(maxURLs)
	for i := range len(strings.Fields(site.URLs)) {
		err := send(s.peerOf(r, site, first+i))
		if err == nil || errors.Is(err, ErrConflict) || errors.Is(err, ErrPaused) || ctx.Err() != nil {
			return err
		}
		if failure == nil || errors.Is(failure, ErrUnreachable) {
			failure = err
		}
	}

	return failure
}

// A response is the body of a successful request. The caller must close it.
type response struct {
	peer *peer
	body io.Closer
	in   *bufio.Reader
	// ctx is canceled when watchdog fires.
	ctx      context.Context
	cancel   context.CancelCauseFunc
	watchdog *time.Timer
	timeout  time.Duration
}

// readerFunc implements [io.Reader] with a function.
type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(b []byte) (int, error) { return f(b) }

// open sends a request, and returns once the response has begun.
func (p *peer) open(ctx context.Context, op string, body []byte) (*response, error) {
	if err := checkURLs([]string{p.url}, p.requiresTLS); err != nil {
		return nil, fmt.Errorf("%w: %v", ErrUnreachable, err)
	}

	r := &response{peer: p, timeout: silenceTimeout}
	if op == opCheck || op == opFinish || op == opVerify {
		r.timeout = purgeTimeout
	}

	r.ctx, r.cancel = context.WithCancelCause(ctx)
	r.watchdog = time.AfterFunc(r.timeout, func() { r.cancel(fmt.Errorf("no response for %v", r.timeout)) })
	req, err := http.NewRequestWithContext(r.ctx, http.MethodPost,
		p.url+"/v1/links/"+p.record.Name+"/peer/"+op, bytes.NewReader(slices.Concat(requestPrefix, body)))
	if err != nil {
		r.close()
		return nil, err
	}

	// All operations can be repeated. The empty Idempotency-Key is not sent, but lets net/http
	// retry a request whose idle connection the server has closed.
	req.Header = http.Header{
		"Authorization":   {formatAuthorization(p.site.ID, p.record.Link.ID, p.secret)},
		"User-Agent":      {""},
		"Idempotency-Key": nil,
	}

	resp, err := p.transport.RoundTrip(req)
	if err != nil {
		defer r.close()
		return nil, r.transportError(err)
	}

	r.body = resp.Body
	r.in = bufio.NewReader(readerFunc(func(b []byte) (int, error) {
		r.watchdog.Reset(r.timeout)
		defer r.watchdog.Stop()
		return resp.Body.Read(b)
	}))

	if resp.StatusCode != http.StatusOK {
		defer r.close()
		return nil, r.problem(resp.StatusCode)
	}
	return r, nil
}

func (r *response) close() {
	r.watchdog.Stop()
	if r.body != nil {
		_ = r.body.Close() // Nothing more is read.
	}
	r.cancel(nil)
}

// transportError describes a failure of the connection.
func (r *response) transportError(err error) error {
	if cause := context.Cause(r.ctx); cause != nil {
		err = cause
	}
	if !errors.Is(err, context.Canceled) {
		r.peer.transport.CloseIdleConnections() // They have probably failed too, and each would cost a timeout.
	}
	return fmt.Errorf("%w: %w", ErrUnreachable, r.peer.explain(err))
}

// proxyHost returns the host of the outbound proxy, or "" if the peer connects directly. The whole
// URL of the proxy may contain a password.
func (p *peer) proxyHost() string {
	target, err := url.Parse(p.url)
	if err != nil {
		return ""
	}
	if proxy, _ := p.transport.Proxy(&http.Request{URL: target}); proxy != nil {
		return proxy.Host
	}
	return ""
}

// route describes where the peer sends its requests.
func (p *peer) route() string {
	if host := p.proxyHost(); host != "" {
		return p.url + " (through the proxy " + host + ")"
	}
	return p.url
}

// explain adds the route to a failure of the connection. It also gives the reason if other clients
// may be able to connect where a link cannot.
func (p *peer) explain(err error) error {
	var reason string
	switch text := err.Error(); { // Package tls does not export the alerts that it receives.
	case strings.Contains(text, "tls:") && strings.Contains(text, "protocol version"),
		strings.Contains(text, "tls: handshake failure"):
		reason = "; a link to a secure cluster needs TLS 1.3, so enable it in any load balancer at that address"
	case strings.Contains(text, "tls: certificate required"):
		reason = "; a link has no client certificate, so it needs a client port or load balancer that requires none"
	case errors.As(err, new(x509.UnknownAuthorityError)):
		reason = "; a link trusts the system's CAs, and those that the other site had when the link was added or " +
			"renewed, so renew the link, or add the CA to the system of every node"
	}

	return fmt.Errorf("%s: %w%s", p.route(), err, reason)
}

// problem returns the error for a response with a status other than 200.
func (r *response) problem(status int) error {
	p := client.Problem{Detail: http.StatusText(status)}
	_ = json.NewDecoder(io.LimitReader(r.in, maxProblemBytes)).Decode(&p) // A proxy may respond in any format.
	detail := strings.TrimSuffix(p.Detail, ".")
	switch {
	case status == http.StatusUnauthorized:
		return fmt.Errorf(
			"%w by %s: the other site has removed this site or the link, is renewing it, has dropped the bucket, "+
				"or does not know of this site yet",
			ErrRejected, r.peer.url)
	case p.Type == problemPaused:
		return fmt.Errorf("%w at the other site", ErrPaused)
	case p.Type == problemConflict:
		return fmt.Errorf("%w: the other site responded: %s", ErrConflict, detail)
	}

	return fmt.Errorf("%w: %s responded with status %d: %s", ErrUnreachable, r.peer.route(), status, detail)
}

// receive reads the next message of a response.
func (r *response) receive[T any](encoding rpc.Encoding[T]) (message T, err error) {
	size, err := binary.ReadUvarint(r.in)
	if err != nil {
		return message, r.transportError(err)
	}
	if size > uint64(r.peer.maxMessageBytes) {
		return message, fmt.Errorf(
			"the other site sent %d bytes, but this node accepts at most %d: raise max_value_bytes at this site",
			size, r.peer.maxMessageBytes)
	}

	b := make([]byte, size)
	if _, err := io.ReadFull(r.in, b); err != nil {
		return message, r.transportError(err)
	}
	if message, err = encoding.Decode(b); err != nil {
		return message, fmt.Errorf(
			"cannot decode the response of the other site, which may run a newer release: %w",
			err)
	}

	return message, nil
}

// call sends a request whose response has one message.
func (p *peer) call[T any](ctx context.Context, op string, body []byte, encoding rpc.Encoding[T]) (reply T, err error) {
	r, err := p.open(ctx, op, body)
	if err != nil {
		return reply, err
	}
	defer r.close()

	if reply, err = r.receive(encoding); err == nil {
		_, _ = r.in.ReadByte() // The connection can be reused only once the end of the body has been read.
	}
	return reply, err
}

// checkReachable returns nil if at least one URL of a site leads to that site. A proxy
// may respond in place of the site, so any response counts unless it names a different cluster.
func (s *Service) checkReachable(ctx context.Context, r bucket.Record, site bucket.Site) error {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()

	errs := make([]error, len(strings.Fields(site.URLs)))
	var probes sync.WaitGroup
	for i := range errs {
		probes.Go(func() {
			errs[i] = s.peerOf(r, site, i).probe(ctx)
			if errs[i] == nil {
				cancel()
			}
		})
	}

	probes.Wait()
	if slices.Contains(errs, nil) {
		return nil
	}

	return fmt.Errorf(
		"%w: the inviting site cannot reach the accepting site (%v); "+
			"accept the invitation with URLs that lead to the accepting site",
		ErrConflict, errs[0])
}

func (p *peer) probe(ctx context.Context) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, p.url+"/healthz", nil)
	if err != nil {
		return err
	}

	req.Close = true // The link may never be added.
	resp, err := p.transport.RoundTrip(req)
	if err != nil {
		return p.explain(err)
	}

	_ = resp.Body.Close() // Only the header is needed.
	switch id := resp.Header.Get("X-Starling-Cluster"); {
	case id == "" && resp.StatusCode >= http.StatusBadRequest && p.proxyHost() != "" && req.URL.Scheme == "http":
		// Without a tunnel, an outbound proxy reports its own failure to connect as a response.
		return fmt.Errorf("%s responded with status %d", p.route(), resp.StatusCode)
	case id != "" && id != clusterName(p.site.Cluster):
		return fmt.Errorf("%s leads to another cluster", p.url)
	}
	return nil
}

// maxURLs limits the URLs of a site.
const maxURLs = 16

// checkURLs returns an error wrapping [ErrInvalid] unless a site can be reached at the given base
// URLs.
func checkURLs(urls []string, requireTLS bool) error {
	if len(urls) == 0 || len(urls) > maxURLs || len(strings.Join(urls, " ")) > bucket.MaxSiteURLBytes {
		return fmt.Errorf("%w: a site must have 1 to %d URLs with at most %d bytes in total",
			ErrInvalid, maxURLs, bucket.MaxSiteURLBytes)
	}

	for _, text := range urls {
		switch u, err := url.Parse(text); {
		case err != nil || u.Hostname() == "" ||
			u.Scheme != "http" && u.Scheme != "https" || text != u.Scheme+"://"+u.Host:
			return fmt.Errorf(
				"%w: each URL must consist of http:// or https://, a host, and optionally a port; "+
					"a link cannot use a path, so give the site a host name or a port of its own",
				ErrInvalid)
		case requireTLS && u.Scheme != "https":
			return fmt.Errorf(
				"%w: this cluster has security=require, so both sites must use https://, but one URL is %s",
				ErrInvalid, text)
		}
	}

	return nil
}
