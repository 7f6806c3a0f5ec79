package client

import (
	"cmp"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"
)

// Defaults of [Options].
const (
	DefaultTimeout        = 10 * time.Second
	DefaultAttemptTimeout = 3 * time.Second
	DefaultAttempts       = 5
	DefaultBackoff        = 50 * time.Millisecond
	DefaultRingRefresh    = 30 * time.Second
	DefaultMaxConnections = 256
	// DefaultMaxResponseBytes fits 100 base64-encoded siblings of 1 MiB each, which is the largest
	// response from a cluster with default limits.
	DefaultMaxResponseBytes = 160 << 20
)

// DefaultPort is the port of an endpoint that has neither a port nor a scheme.
const DefaultPort = "4700"

// Options configure a [Client]. Only Endpoints is required.
type Options struct {
	// Endpoints lists the addresses of nodes or proxies, as "http://host:port", "https://host:port"
	// or "host[:port]". The last form uses https if TLS or credentials are set, and [DefaultPort]
	// by default. An address may end in a path, under which a proxy serves the API. One endpoint is
	// enough to discover the other nodes from the ring. With several, the client can start even if
	// one is down.
	Endpoints []string
	// Fallbacks lists further addresses, which are used only while Endpoints fail. It requires
	// DisableRing, because otherwise the ring provides them.
	Fallbacks []string
	// TLS holds the trusted CAs and an optional client certificate. If it is nil, https endpoints
	// are verified against the system's CAs. TLS and HTTPClient cannot both be set.
	TLS *tls.Config
	// CertsDir, if set, is used instead of TLS. It names a directory in the layout of [LoadTLS].
	// When one of its files changes, the client switches to the new files within a second.
	CertsDir string
	// Token, or User and Password if Token is empty, authenticate the client. Credentials are never
	// sent without TLS, so combining them with an http endpoint is an error.
	Token, User, Password string
	// TokenFile, if set, is used instead of Token. It names a regular file that contains a token.
	// When the file changes, the client switches to the new token within a second.
	TokenFile string
	// HTTPClient sends the requests. If it is nil, the client creates one that keeps connections
	// alive, speaks HTTP/1.1, honors the proxy variables of the environment, and does not follow
	// redirects.
	HTTPClient *http.Client
	// Timeout limits a whole call, including retries and backoff, if the caller's context has no
	// deadline. It does not interrupt a page of a listing that keeps arriving. The default is 10 s.
	Timeout time.Duration
	// AttemptTimeout limits a single attempt, so that an unresponsive node does not use up the time
	// of the whole call. It starts again whenever a part of the response arrives. The default is 3
	// s.
	AttemptTimeout time.Duration
	// Attempts is the maximum number of times that a request is sent. By default, reads and writes
	// of keys are retried until the call's deadline, and other requests are sent up to
	// [DefaultAttempts] times. Hedges do not count, nor do attempts that a node rejected for
	// arriving late. If Attempts is 1, no hedges are sent.
	Attempts int
	// Backoff is the maximum delay before the second attempt. It doubles with each further attempt,
	// up to 2 s. The actual delay is chosen at random between half of the maximum and the maximum.
	// The default is 50 ms.
	Backoff time.Duration
	// MaxConnections limits the reads and writes in flight, not counting watches, feeds and hedges.
	// Calls that share a request count once. Further calls wait, within their deadlines. If there
	// are several endpoints, each gets at most half. The default is 256, and the minimum is 2.
	MaxConnections int
	// MaxResponseBytes limits the size of a response body. A larger response fails with
	// [ErrTooLarge]. The default is 160 MiB.
	MaxResponseBytes int64
	// Resolve merges siblings into the single value that Get returns and Update passes to its
	// callback. If it is nil, reading a key with siblings fails with a [*SiblingsError].
	Resolve Resolver
	// DisableRing sends requests only to Endpoints. By default, the client fetches the ring and
	// sends each request to an owner of the key, which saves a network hop inside the cluster. It
	// uses a member's address only after the member has responded there, so a client that can reach
	// only a proxy stays with the proxy. It does not use an address for which the transport would
	// choose another forward proxy than for Endpoints.
	DisableRing bool
	// Zone is the zone in which the client runs. Its members are preferred. It has no effect with
	// DisableRing.
	Zone string
	// DisableSharing sends each call in a request of its own. By default, concurrent reads and
	// writes of small values share requests, unless HTTPClient is set.
	DisableSharing bool
	// DisableHedging makes each call wait for its attempt to fail before it sends another. By
	// default, a read or write of a key that takes unusually long is also sent to a second node,
	// and a write in a linearizable bucket leaves a node that does not respond to a probe.
	DisableHedging bool
	// RingRefresh is the age at which the cached ring is fetched again. The default is 30 s.
	RingRefresh time.Duration
	// Logger receives debug messages about unreachable nodes and failed ring refreshes, and a
	// warning if no member is in Zone. The default is [slog.Default].
	Logger *slog.Logger
}

// OptionsFromEnv returns the endpoints and credentials in the environment variables that the
// starling command also reads. STARLING_ENDPOINT is required, and holds addresses that are
// separated by commas. STARLING_CERTS_DIR, STARLING_TOKEN, STARLING_USER, STARLING_PASSWORD and
// STARLING_ZONE are optional.
func OptionsFromEnv() (Options, error) {
	o := Options{
		Endpoints: strings.Fields(strings.ReplaceAll(os.Getenv("STARLING_ENDPOINT"), ",", " ")),
		CertsDir:  os.Getenv("STARLING_CERTS_DIR"),
		Token:     strings.TrimSpace(os.Getenv("STARLING_TOKEN")),
		User:      os.Getenv("STARLING_USER"),
		Password:  os.Getenv("STARLING_PASSWORD"),
		Zone:      os.Getenv("STARLING_ZONE"),
	}
	if len(o.Endpoints) == 0 {
		return Options{}, errors.New(
			"client: STARLING_ENDPOINT is not set; set it to the address of a node, such as 127.0.0.1:4700")
	}

	return o, nil
}

// withDefaults validates the options and fills in the defaults.
func (o Options) withDefaults() (Options, error) {
	if len(o.Endpoints) == 0 {
		return o, errors.New("client: no endpoints given")
	}
	if len(o.Fallbacks) > 0 && !o.DisableRing {
		return o, errors.New("client: Options.Fallbacks requires Options.DisableRing")
	}
	if (o.TLS != nil || o.CertsDir != "") && o.HTTPClient != nil {
		return o, errors.New(
			"client: Options.TLS and Options.CertsDir have no effect on Options.HTTPClient: " +
				"configure that client's transport instead")
	}

	for _, d := range []struct {
		name  string
		value *time.Duration
		def   time.Duration
	}{
		{"Timeout", &o.Timeout, DefaultTimeout},
		{"AttemptTimeout", &o.AttemptTimeout, DefaultAttemptTimeout},
		{"Backoff", &o.Backoff, DefaultBackoff},
		{"RingRefresh", &o.RingRefresh, DefaultRingRefresh},
	} {
		if *d.value < 0 {
			return o, fmt.Errorf("client: Options.%s is %v; it must not be negative", d.name, *d.value)
		}
		if *d.value == 0 {
			*d.value = d.def
		}
	}

	if o.Attempts < 0 || o.MaxResponseBytes < 0 {
		return o, errors.New("client: Options.Attempts and Options.MaxResponseBytes must not be negative")
	}
	if o.MaxConnections = cmp.Or(o.MaxConnections, DefaultMaxConnections); o.MaxConnections < 2 {
		return o, fmt.Errorf("client: Options.MaxConnections is %d; it must be at least 2", o.MaxConnections)
	}
	if o.MaxResponseBytes == 0 {
		o.MaxResponseBytes = DefaultMaxResponseBytes
	}
	if o.Logger == nil {
		o.Logger = slog.Default()
	}

	return o, nil
}

// Authorization returns the value of the Authorization header for the credentials in o, or "" if
// o has no token or password.
func (o Options) Authorization() string {
	switch {
	case o.Token != "":
		return "Bearer " + o.Token
	case o.User != "":
		return "Basic " + base64.StdEncoding.EncodeToString([]byte(o.User+":"+o.Password))
	}
	return ""
}

// Endpoint is like [ParseEndpoint], but defaults to https and rejects http if o has TLS settings or
// credentials.
func (o Options) Endpoint(s string) (*url.URL, error) {
	u, err := ParseEndpoint(s)
	switch {
	case err != nil || o.TLS == nil && o.CertsDir+o.TokenFile+o.Authorization() == "":
	case !strings.Contains(s, "://"):
		u.Scheme = "https"
	case u.Scheme != "https":
		return nil, fmt.Errorf(
			"client: endpoint %q is plain HTTP, but certificates or credentials are set: use https://%s",
			s, u.Host+u.EscapedPath())
	}

	return u, err
}

// ParseEndpoint parses an endpoint of the form "http://host:port", "https://host" or
// "host[:port]", optionally followed by a path. The last form has [DefaultPort] by default. The
// returned URL has only a scheme, a host and a path, which does not end in a slash.
func ParseEndpoint(s string) (*url.URL, error) {
	if strings.ContainsAny(s, "@?") { // The error does not quote s, which may contain a secret.
		return nil, errors.New("client: endpoint must not contain credentials or a query; use http://host:port")
	}

	text := strings.TrimSpace(s)
	if !strings.Contains(text, "://") {
		text = "http://" + text
	}

	u, err := url.Parse(text)
	switch {
	case err != nil:
		return nil, fmt.Errorf("client: endpoint %q: %w", s, err)
	case u.Scheme != "http" && u.Scheme != "https":
		return nil, fmt.Errorf("client: endpoint %q: the scheme must be http or https", s)
	case u.Hostname() == "":
		return nil, fmt.Errorf("client: endpoint %q has no host; use http://host:port", s)
	case u.Fragment != "":
		return nil, fmt.Errorf(
			"client: endpoint %q must not have a fragment; use http://host:port or http://host:port/path", s)
	}

	if u.Port() == "" && !strings.Contains(s, "://") {
		u.Host = net.JoinHostPort(u.Hostname(), DefaultPort)
	}

	return &url.URL{
		Scheme:  u.Scheme,
		Host:    u.Host,
		Path:    strings.TrimRight(u.Path, "/"),
		RawPath: strings.TrimRight(u.RawPath, "/"),
	}, nil
}

// newTransport returns the default transport. It keeps many idle connections, because a typical
// client is one of a few processes that each send many requests.
func newTransport(secure *tls.Config, maxConnections int) *http.Transport {
	const connectTimeout, handshakeTimeout = 2 * time.Second, 3 * time.Second
	plain := &net.Dialer{KeepAlive: 15 * time.Second}
	encrypted := &tls.Dialer{NetDialer: plain, Config: secure}

	return &http.Transport{
		Proxy:               http.ProxyFromEnvironment,
		DialContext:         limitDials(plain.DialContext, connectTimeout),
		DialTLSContext:      limitDials(encrypted.DialContext, handshakeTimeout),
		TLSClientConfig:     secure,
		TLSHandshakeTimeout: handshakeTimeout,
		MaxIdleConns:        maxConnections * 3 / 2,
		MaxIdleConnsPerHost: maxConnections,
		IdleConnTimeout:     90 * time.Second,
		// Values are opaque bytes, so requesting gzip would only waste CPU time.
		DisableCompression: true,
	}
}

func newHTTPClient(secure *tls.Config, maxConnections int) *http.Client {
	return &http.Client{
		Transport:     newTransport(secure, maxConnections),
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}
