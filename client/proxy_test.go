package client

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"starling/client/internal/bridge"
)

// throughProxy returns a client that is given only the endpoint proxy:1/prefix. If direct returns a
// response or an error, it replaces the result of a request to a member's own address.
func throughProxy(t *testing.T, f *fakeCluster, direct func(*http.Request) (*http.Response, error)) *Client {
	return newClient(t, Options{
		Endpoints: []string{"proxy:1/prefix/"},
		HTTPClient: &http.Client{Transport: roundTrip(func(r *http.Request) (*http.Response, error) {
			r = r.Clone(r.Context())
			var hasPrefix bool
			r.URL.Path, hasPrefix = strings.CutPrefix(r.URL.Path, "/prefix")
			if hasPrefix != (r.URL.Host == "proxy:1") {
				t.Errorf("request to %s with prefix: %v", r.URL.Host, hasPrefix)
			}
			if !hasPrefix {
				if resp, err := direct(r); resp != nil || err != nil {
					return resp, err
				}
			}

			return f.RoundTrip(r)
		})},
	})
}

func dropPackets(r *http.Request) (*http.Response, error) {
	<-r.Context().Done()
	return nil, r.Context().Err()
}

func TestClientStaysWithProxy(t *testing.T) {
	for name, direct := range map[string]func(*http.Request) (*http.Response, error){
		"dropped packets": dropPackets,
		"another server":  func(*http.Request) (*http.Response, error) { return reply(404, "text/html", ""), nil },
		"another cluster": func(*http.Request) (*http.Response, error) {
			b, err := json.Marshal(ringDocument{
				Partitions: 1,
				Hash:       ringHash,
				Members:    []ringMember{{ID: "other"}},
				Owners:     [][]uint16{{0}},
			})
			return reply(200, "application/json", string(b)), err
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newFakeCluster(5, 8, 3)
			c := throughProxy(t, f, direct)
			for i := range 100 {
				start := time.Now()
				put(t, c, fmt.Sprint(i))
				if got := f.takeRequestedHosts(); time.Since(start) > 0 || !slices.Equal(got, []string{"proxy:1"}) {
					t.Fatalf("%s: put %d took %v, and went to %v", name, i, time.Since(start), got)
				}
				time.Sleep(time.Second)
			}
		})
	}
}

func TestClientFollowsTheFirewall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var isOpen atomic.Bool
		f := newFakeCluster(5, 8, 3)
		c := throughProxy(t, f, func(r *http.Request) (*http.Response, error) {
			if isOpen.Load() {
				return nil, nil
			}
			return dropPackets(r)
		})
		c.opts.DisableHedging = true // A hedge could reach the proxy before the retry.

		warmUpRing(t, c, f)
		time.Sleep(2 * DefaultRingRefresh)
		isOpen.Store(true)
		warmUpRing(t, c, f)
		put(t, c, "k")
		if !slices.Equal(f.takeRequestedHosts(), []string{f.owner("k", 0)}) {
			t.Error("the client does not use a member that has become reachable")
		}

		isOpen.Store(false)
		start := time.Now()
		put(t, c, "k")
		if time.Since(start) != DefaultAttemptTimeout {
			t.Errorf("the client returned to the proxy after %v", time.Since(start))
		}
	})
}

func TestFallbacksAreUsedOnlyWhileEndpointsFail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(2, 1, 1)
		c := f.client(t, Options{Fallbacks: []string{"n1:1"}, DisableRing: true})
		defer c.Close()

		for _, want := range []string{"n0:1", "n0:1", "n1:1", "n0:1", "n0:1"} {
			f.down["n0:1"] = want != "n0:1"
			put(t, c, "k")
			if !slices.Equal(f.takeRequestedHosts(), []string{want}) {
				t.Fatalf("the request did not go to %s", want)
			}
			time.Sleep(maxSuspension)
		}
	})
}

func TestEndpointWithPath(t *testing.T) {
	var last atomic.Value
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		last.Store(r.RequestURI)
		_, _ = w.Write([]byte("{}"))
	}))
	defer srv.Close()

	endpoint := srv.URL + "/team%20a/db/"
	c := newClient(t, Options{Endpoints: []string{endpoint}, DisableRing: true})
	put(t, c, "a/../b")
	if last.Load() != "/team%20a/db/v1/buckets/b/keys/a%2F%2E%2E%2Fb" {
		t.Errorf("put: %s", last.Load())
	}

	for address, want := range map[string]string{endpoint: "/team%20a/db/v1/node", srv.URL: "/v1/node"} {
		_, err := bridge.Send(t.Context(), c, &bridge.Call{Path: "/v1/node", Address: &address})
		if err != nil || last.Load() != want {
			t.Errorf("node %s: %s, %v", address, last.Load(), err)
		}
	}
}
