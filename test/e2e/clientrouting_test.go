//go:build clients

package e2e

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"starling/client"
	"starling/internal/sleep"
	"starling/internal/waittest"
)

// fakeNodes are servers that look like the members of a cluster. The value of every key is the name
// of the node that responds.
type fakeNodes struct {
	servers map[string]*httptest.Server
	ring    client.Ring
	// latency delays the requests for keys, which requests counts.
	latency, requests atomic.Int64
}

// startFakeNodes starts the named nodes. The first letter of a name is the node's zone. The nodes
// of zone x belong to another cluster, and those of zone d are down. Those of zone s respond, but
// are reported as down, as if they were on the other side of a split.
func startFakeNodes(t *testing.T, names ...string) *fakeNodes {
	f := &fakeNodes{servers: map[string]*httptest.Server{}}
	f.ring = client.Ring{Partitions: 64, Hash: "xxh64", Owners: make([][]uint16, 64)}

	for i, name := range names {
		server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			f.serve(name, w, r)
		}))
		t.Cleanup(server.Close)
		f.servers[name] = server

		f.ring.Members = append(f.ring.Members, client.RingMember{
			ID: name, HTTP: server.Listener.Addr().String(), Zone: name[:1], State: "active", Alive: name[0] != 's',
		})
		for p := range f.ring.Owners {
			f.ring.Owners[p] = append(f.ring.Owners[p], uint16((p+i)%len(names)))
		}
	}

	for name, server := range f.servers {
		if server.Start(); name[0] == 'd' {
			server.Close()
		}
	}
	return f
}

func (f *fakeNodes) serve(name string, w http.ResponseWriter, r *http.Request) {
	_, _ = io.Copy(io.Discard, r.Body) // A client that has disconnected needs no response.

	cluster := map[bool]string{false: "east", true: "west"}[name[0] == 'x']
	w.Header().Set("X-Starling-Cluster", cluster)
	w.Header().Set("X-Starling-Context", "c")
	w.Header().Set("Starling-Time", fmt.Sprint(time.Now().UnixMilli()))

	switch wanted := r.Header.Get("X-Starling-Cluster"); {
	case wanted != "" && wanted != cluster:
		w.WriteHeader(http.StatusMisdirectedRequest)
	case r.URL.Path == "/v1/ring":
		_ = json.NewEncoder(w).Encode(f.ring)
	case strings.Contains(r.URL.Path, "/keys/"):
		f.requests.Add(1)
		_ = sleep.For(r.Context(), time.Duration(f.latency.Load()))
		fmt.Fprint(w, name)
	}
}

func (f *fakeNodes) urls(names ...string) (urls []string) {
	for _, name := range names {
		urls = append(urls, f.servers[name].URL)
	}
	return urls
}

// forEachClient runs a test for each client. call makes a call with a new set of options.
func forEachClient(t *testing.T, test func(t *testing.T, call func(options, call fields) string)) {
	for language, d := range startDrivers(t) {
		t.Run(language, func(t *testing.T) {
			test(t, func(options, call fields) string {
				call["client"], call["bucket"] = options, "b"
				got := d.do(t.Context(), call)
				if got["error"] != nil {
					t.Fatalf("%v: %v", call["op"], got)
				}
				return fmt.Sprint(got["value"])
			})
		})
	}
}

func TestClientsSendAKeyToOneNode(t *testing.T) {
	t.Parallel()
	forEachClient(t, func(t *testing.T, call func(options, call fields) string) {
		nodes := startFakeNodes(t, "a1", "a2", "a3")
		options := fields{"endpoints": nodes.urls("a1", "a2", "a3"), "hedging": false}

		keys := map[string]int{}
		for i := range 90 {
			get := func() string { return call(options, fields{"op": "get", "key": fmt.Sprint("k", i)}) }
			first, second := get(), get()
			if keys[first]++; first != second {
				t.Fatalf("the calls for k%d went to %s and %s", i, first, second)
			}
		}

		if min(keys["a1"], keys["a2"], keys["a3"]) < 8 {
			t.Errorf("the keys are spread unevenly: %v", keys)
		}
	})
}

func TestClientsFollowTheMembersAndPreferTheirZone(t *testing.T) {
	t.Parallel()
	forEachClient(t, func(t *testing.T, call func(options, call fields) string) {
		nodes := startFakeNodes(t, "a1", "b1", "b2", "c1", "d1", "x1")
		options := fields{"endpoints": nodes.urls("a1"), "hedging": false, "ring": true, "zone": "b"}

		// usedNodes returns the nodes that serve 40 keys.
		usedNodes := func() map[string]bool {
			used := map[string]bool{}
			for i := range 40 {
				used[call(options, fields{"op": "get", "key": fmt.Sprint("k", i)})] = true
			}
			if used["x1"] {
				t.Fatal("a call went to another cluster")
			}
			return used
		}

		waittest.Eventually(t, "all calls to stay in zone b", func() bool {
			used := usedNodes()
			return len(used) == 2 && used["b1"] && used["b2"]
		})

		nodes.servers["b1"].Close()
		nodes.servers["b2"].Close()
		waittest.Eventually(t, "calls to reach zone c", func() bool { return usedNodes()["c1"] })

		nodes.servers["a1"].Close()
		if used := usedNodes(); len(used) != 1 {
			t.Errorf("the calls went to %v", used)
		}
	})
}

func TestClientsDoNotMoveKeysAcrossASplit(t *testing.T) {
	t.Parallel()
	forEachClient(t, func(t *testing.T, call func(options, call fields) string) {
		nodes := startFakeNodes(t, "s1", "a1", "a2")
		options := fields{"endpoints": nodes.urls("a1"), "hedging": false, "ring": true, "zone": "s"}

		keys := map[string]int{}
		waittest.Eventually(t, "the client to use a discovered member", func() bool {
			for i := range 40 {
				keys[call(options, fields{"op": "get", "key": fmt.Sprint("k", i)})]++
			}
			return keys["a2"]+keys["s1"] >= 40
		})

		if keys["s1"] > 0 {
			t.Errorf("calls went to the other side: %v", keys)
		}
	})
}

// On a busy machine a call can be slow enough to be hedged, so one of many tries must not be.
func TestClientsHedgeNeitherAFirstCallNorASlowUpload(t *testing.T) {
	t.Parallel()
	forEachClient(t, func(t *testing.T, call func(options, call fields) string) {
		nodes := startFakeNodes(t, "a1", "a2", "a3")
		clients := 0
		newClient := func() fields {
			clients++ // A driver keeps one client for each set of options.
			return fields{"endpoints": nodes.urls("a1", "a2", "a3"), "timeout_ms": 20_000 + clients}
		}

		isSentOnce := func(options, slowCall fields) bool {
			nodes.requests.Store(0)
			nodes.latency.Store(int64(300 * time.Millisecond))
			defer nodes.latency.Store(0)

			call(options, slowCall)
			return nodes.requests.Load() == 1
		}

		waittest.Eventually(t, "a new client to send a slow get once", func() bool {
			return isSentOnce(newClient(), fields{"op": "get", "key": "k"})
		})

		waittest.Eventually(t, "a slow upload to be sent once, unless others were fast", func() bool {
			options := newClient()
			large := func() fields { return fields{"op": "put", "key": "k", "value": strings.Repeat("x", 20_000)} }
			call(options, fields{"op": "put", "key": "k", "value": "small"})
			if !isSentOnce(options, large()) {
				return false
			}

			call(options, large())
			return !isSentOnce(options, large())
		})
	})
}
