package link

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
)

func probeThrough(t *testing.T, proxy *url.URL, target, cas string) error {
	clients := clientCache{proxy: http.ProxyURL(proxy)}
	defer clients.retain(nil)

	transport := clients.get(cas, func(ctx context.Context, addr string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", addr)
	})
	return (&peer{url: target, transport: transport}).probe(t.Context())
}

// Some sites reach other networks only through a proxy (compare apache/couchdb#1080).
func TestPeerUsesTheOutboundProxy(t *testing.T) {
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Host != "east.invalid" {
			w.WriteHeader(http.StatusBadGateway)
		}
	}))
	defer proxy.Close()

	via := &url.URL{Scheme: "http", Host: proxy.Listener.Addr().String(), User: url.UserPassword("u", "secret")}
	if err := probeThrough(t, via, "http://east.invalid", ""); err != nil {
		t.Error(err)
	}

	err := probeThrough(t, via, "http://typo.invalid", "")
	if err == nil || !strings.Contains(err.Error(), "(through the proxy "+via.Host+")") {
		t.Errorf("an address that the proxy cannot reach: got the error %v", err)
	}
}

// A load balancer may be older than the nodes behind it (compare apache/couchdb#1475).
func TestPeerNamesTheTLSVersionThatItNeeds(t *testing.T) {
	balancer := httptest.NewUnstartedServer(http.NotFoundHandler())
	balancer.TLS = &tls.Config{MaxVersion: tls.VersionTLS12}
	balancer.StartTLS()
	defer balancer.Close()

	err := probeThrough(t, nil, balancer.URL, string(balancer.Certificate().Raw))
	if err == nil || !strings.Contains(err.Error(), "needs TLS 1.3") {
		t.Errorf("got the error %v", err)
	}
}
