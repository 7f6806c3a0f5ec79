package sim

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"maps"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/cryptotest"
	"testing/synctest"

	"starling/client"
	"starling/client/admin"
	"starling/internal/skiptest"
)

// quickPurge makes a cluster purge a tombstone within a few seconds.
var quickPurge = []string{"STARLING_TOMBSTONES_MIN_AGE=2s", "STARLING_ANTIENTROPY_INTERVAL=1s"}

// A site is a cluster that other sites reach only through its proxy.
type site struct {
	*Cluster
	api   *client.Client
	admin *admin.Client
	// urls holds the proxy's URL for each initial node.
	urls []string
	// isDown makes the proxy reject all requests. sentBytes counts the bytes of its response
	// bodies.
	isDown    atomic.Bool
	sentBytes atomic.Int64
	// isSilent makes the proxy leave new requests unanswered.
	isSilent atomic.Bool
	// intercept, if set, is called with each complete response other than a feed, and returns the
	// body to send.
	intercept atomic.Pointer[func(op string, body []byte) []byte]

	mu      sync.Mutex
	cancels []context.CancelFunc // of the proxy's requests
}

// withSites runs a test on two sites of three nodes. Their numbers of partitions differ. settings
// apply to both.
func withSites(t *testing.T, test func(t *testing.T, a, b *site), settings ...string) {
	withSitesOf(t, Options{Nodes: 3, Settings: settings}, Options{Nodes: 3, Settings: settings}, test)
}

func withSitesOf(t *testing.T, first, second Options, test func(t *testing.T, a, b *site)) {
	skiptest.Slow(t)

	cryptotest.SetGlobalRandom(t, 1)
	synctest.Test(t, func(t *testing.T) {
		first.Seed = 1
		first.Settings = slices.Concat([]string{"STARLING_PARTITIONS=8"}, quickPurge, first.Settings)
		a, stopA := newSite(t, first)
		defer stopA()
		second.Beside = a.Cluster
		second.Settings = slices.Concat([]string{"STARLING_PARTITIONS=16"}, quickPurge, second.Settings)
		b, stopB := newSite(t, second)
		defer stopB()
		test(t, a, b)
	})
}

func newSite(t *testing.T, o Options) (s *site, stop func()) {
	s = &site{Cluster: New(t, o)}
	var endpoints []string
	var servers []*http.Server
	for i := 1; i <= o.Nodes; i++ {
		addr := net.JoinHostPort(clientIP, fmt.Sprint(8000+100*s.site+i))
		server := &http.Server{Handler: s.proxyTo(must(url.Parse(s.URL(i))))}
		listener := must(s.clientHost.listen(addr))
		go func() { _ = server.Serve(listener) }() // Serve ends with an error when it is closed.
		endpoints = append(endpoints, s.URL(i))
		s.urls = append(s.urls, "http://"+addr)
		servers = append(servers, server)
	}

	s.api = must(client.New(client.Options{Endpoints: endpoints, HTTPClient: s.http, DisableRing: true}))
	s.admin = admin.New(s.api)
	return s, func() {
		for _, server := range servers {
			_ = server.Close()
		}
		s.StopAll()
	}
}

func (s *site) proxyTo(target *url.URL) http.Handler {
	proxy := &httputil.ReverseProxy{
		Rewrite:      func(r *httputil.ProxyRequest) { r.SetURL(target) },
		Transport:    s.http.Transport,
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusBadGateway) },
		ErrorLog:     log.New(io.Discard, "", 0),
		ModifyResponse: func(resp *http.Response) error {
			// The proxy holds a mutex while it writes a body of unknown length. If a large write
			// blocks and the proxy's flush timer waits for that mutex, virtual time stops. Every
			// response but a feed therefore gets a length.
			if op := path.Base(resp.Request.URL.Path); op != "changes" {
				defer resp.Body.Close()
				body, err := io.ReadAll(resp.Body)
				if err != nil {
					return err
				}
				if intercept := s.intercept.Load(); intercept != nil {
					body = (*intercept)(op, body)
				}

				resp.Body = io.NopCloser(bytes.NewReader(body))
				resp.ContentLength = int64(len(body))
			}

			resp.Body = countingBody{resp.Body, &s.sentBytes}
			return nil
		},
	}

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		s.mu.Lock()
		s.cancels = append(s.cancels, cancel)
		s.mu.Unlock()
		if s.isSilent.Load() {
			_, _ = io.Copy(io.Discard, r.Body) // The server notices a closed connection only after the body.
			<-ctx.Done()
		}
		if s.isDown.Load() {
			cancel()
		}
		proxy.ServeHTTP(w, r.WithContext(ctx))
	})
}

type countingBody struct {
	io.ReadCloser
	bytes *atomic.Int64
}

func (b countingBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.bytes.Add(int64(n))
	return n, err
}

// setReachable connects the sites, or disconnects them and ends the requests between them.
func setReachable(isReachable bool, sites ...*site) {
	for _, s := range sites {
		s.isDown.Store(!isReachable)
		s.mu.Lock()
		if !isReachable {
			for _, cancel := range s.cancels {
				cancel()
			}
			s.cancels = nil
		}
		s.mu.Unlock()
	}
}

// setIntercept replaces the function that sees the site's responses.
func (s *site) setIntercept(f func(op string, body []byte) []byte) { s.intercept.Store(&f) }

// tryLink invites at a and accepts at b.
func tryLink(a, b *site, bucket string) error {
	invitation, err := a.admin.InviteLink(a.t.Context(), bucket, &admin.InviteOptions{URLs: a.urls})
	if err == nil {
		o := &admin.AcceptOptions{URLs: b.urls, AddCounters: true}
		_, err = b.admin.AcceptLink(a.t.Context(), bucket, invitation, o)
	}
	return err
}

// linkSites links a bucket, and waits until both sites have copied it.
func linkSites(a, b *site, bucket string) {
	a.t.Helper()
	if err := tryLink(a, b, bucket); err != nil {
		a.t.Fatal(err)
	}
	a.awaitLink(bucket, admin.LinkFollowing)
	b.awaitLink(bucket, admin.LinkFollowing)
}

// awaitLink waits until the link of a bucket has the given state, and returns it.
func (s *site) awaitLink(bucket string, state admin.LinkState) (found admin.Link) {
	s.t.Helper()
	s.await(fmt.Sprint("the link to be ", state), func() error {
		links, err := s.admin.Links(s.t.Context())
		for _, found = range links {
			if found.Bucket == bucket && found.State == state {
				return nil
			}
		}
		return fmt.Errorf("the links are %+v (error: %v)", links, err)
	})

	return found
}

// values returns the sorted values of a key of bucket b, separated by spaces.
func (s *site) values(key string) (string, error) {
	a := s.request(1, "GET", "/v1/buckets/b/keys/"+key, "")
	switch a.Status {
	case http.StatusNotFound:
		return "", nil
	case http.StatusOK:
		return strings.TrimSpace(string(a.Body)), nil
	}

	var doc struct{ Siblings []struct{ Value string } }
	if a.Status != http.StatusMultipleChoices || json.Unmarshal(a.Body, &doc) != nil {
		return "", fmt.Errorf("%d %s", a.Status, a.Body)
	}

	var values []string
	for _, sibling := range doc.Siblings {
		values = append(values, sibling.Value)
	}

	slices.Sort(values)
	return strings.Join(values, " "), nil
}

// awaitValues waits until the sites have the given keys in bucket b. An empty value means that the
// key is absent.
func awaitValues(want map[string]string, sites ...*site) {
	for _, s := range sites {
		s.t.Helper()
		for _, key := range slices.Sorted(maps.Keys(want)) {
			s.await("the sites to converge", func() error {
				if got, err := s.values(key); err != nil || got != want[key] {
					return fmt.Errorf("%s has %s=%.40q (error: %v), want %.40q", s.ip(1), key, got, err, want[key])
				}
				return nil
			})
		}
	}
}

// wantValues is like awaitValues, but does not wait.
func wantValues(want map[string]string, sites ...*site) {
	for _, s := range sites {
		s.t.Helper()
		for key, value := range want {
			if got, err := s.values(key); err != nil || got != value {
				s.t.Fatalf("%s has %s=%.40q (error: %v), want %.40q", s.ip(1), key, got, err, value)
			}
		}
	}
}

func (s *site) deleteKey(key string) {
	s.t.Helper()
	s.awaitStatus(204, 1, "DELETE", "/v1/buckets/b/keys/"+key, "")
}

func (s *site) convergence() (doc admin.Convergence, err error) {
	err = s.getJSON(1, "/v1/convergence?pairs=false", &doc)
	return doc, err
}

// awaitPurge waits until the sites have no tombstones.
func awaitPurge(sites ...*site) {
	sites[0].t.Helper()
	sites[0].await("the tombstones to be purged", func() error {
		for _, s := range sites {
			if doc, err := s.convergence(); err != nil || doc.Tombstones > 0 {
				return fmt.Errorf("%s has %d tombstones, and the blockers %v (error: %v)",
					s.ip(1), doc.Tombstones, doc.PurgeBlockers, err)
			}
		}
		return nil
	})
}

// awaitBlocker waits until the site's purge is blocked for a reason that contains text.
func (s *site) awaitBlocker(text string) {
	s.t.Helper()
	s.await("the purge to be blocked", func() error {
		doc, err := s.convergence()
		if doc.Tombstones == 0 || !strings.Contains(fmt.Sprint(doc.PurgeBlockers), text) {
			return fmt.Errorf("%d tombstones, and the blockers %v (error: %v), want %q",
				doc.Tombstones, doc.PurgeBlockers, err, text)
		}
		return nil
	})
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Fatalf("got the error %v, want one with %q", err, text)
	}
}
