//go:build clients

package e2e

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"starling/client/admin"
	"starling/internal/sleep"
	"starling/internal/waittest"
	"starling/ring"
)

// fakeNodes are servers that look like the members of a cluster. The value of every key is the name
// of the node that responds.
type fakeNodes struct {
	servers map[string]*httptest.Server
	ring    admin.Ring
	// latency delays the requests for keys, which requests counts.
	latency, requests atomic.Int64
	// isolated holds the names of the nodes that have no write quorum, and frozen the names of
	// those that never respond.
	isolated, frozen sync.Map
	// isLinearizable makes the nodes report the hedge policy of a linearizable bucket.
	isLinearizable atomic.Bool
	// intercept, unless nil, is called before a node responds to a request for a key.
	intercept atomic.Pointer[func(name string, r *http.Request)]
}

// startFakeNodes starts the named nodes. The first letter of a name is the node's zone. The nodes
// of zone x belong to another cluster, and those of zone d are down. Those of zone s respond, but
// are reported as down, as if they were on the other side of a split.
func startFakeNodes(t *testing.T, names ...string) *fakeNodes {
	f := &fakeNodes{servers: map[string]*httptest.Server{}}
	f.ring = admin.Ring{Partitions: 64, Hash: "xxh64", Owners: make([][]uint16, 64)}

	for i, name := range names {
		server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			f.serve(name, w, r)
		}))
		t.Cleanup(server.Close)
		f.servers[name] = server

		f.ring.Members = append(f.ring.Members, admin.RingMember{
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

	if _, isFrozen := f.frozen.Load(name); isFrozen {
		<-r.Context().Done()
		return
	}

	cluster := map[bool]string{false: "east", true: "west"}[name[0] == 'x']
	w.Header().Set("X-Starling-Cluster", cluster)
	w.Header().Set("X-Starling-Context", "c")
	w.Header().Set("Starling-Time", fmt.Sprint(time.Now().UnixMilli()))
	if f.isLinearizable.Load() && r.Header.Get("Starling-Attempt") != "" {
		w.Header().Set("Starling-Hedge", "sequential")
	}
	if _, isIsolated := f.isolated.Load(name); isIsolated {
		w.Header().Set("Starling-No-Quorum", "true")
	}

	switch wanted := r.Header.Get("X-Starling-Cluster"); {
	case wanted != "" && wanted != cluster:
		w.WriteHeader(http.StatusMisdirectedRequest)
	case r.URL.Path == "/v1/ring":
		_ = json.NewEncoder(w).Encode(f.ring)
	case strings.Contains(r.URL.Path, "/keys/"):
		f.requests.Add(1)
		if intercept := f.intercept.Load(); intercept != nil {
			(*intercept)(name, r)
		}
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
					t.Fatalf("the client's %v returned %v, want no error", call["op"], got)
				}
				return fmt.Sprint(got["value"])
			})
		})
	}
}

// nodesUsedBy returns the fake nodes that serve 40 keys.
func nodesUsedBy(call func(options, call fields) string, options fields) map[string]bool {
	used := map[string]bool{}
	for i := range 40 {
		used[call(options, fields{"op": "get", "key": fmt.Sprint("k", i)})] = true
	}
	return used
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

func TestClientsSendAKeyToItsFirstOwner(t *testing.T) {
	t.Parallel()
	forEachClient(t, func(t *testing.T, call func(options, call fields) string) {
		for _, stored := range []string{"b", "b@2", ring.WithDelimiter("b", "/")} {
			names := []string{"a1", "a2", "a3", "a4", "a5"}
			nodes := startFakeNodes(t, names...)
			if stored != "b" {
				delimiter := map[bool]string{true: "/"}[stored != "b@2"]
				b := admin.RingBucket{StoredName: stored, PartitionDelimiter: delimiter}
				nodes.ring.Buckets = map[string]admin.RingBucket{"b": b}
			}
			options := fields{"endpoints": nodes.urls("a1"), "hedging": false, "ring": true}

			// The hash treats the lengths up to 64 in different ways.
			waittest.Eventually(t, "the keys of "+stored+" to go to their first owners", func() bool {
				for length := range 80 {
					key := strings.Repeat("x", length) + "é/item"
					owner := names[nodes.ring.Owners[ring.Partition(stored, key, nodes.ring.Partitions)][0]]
					if call(options, fields{"op": "get", "key": key}) != owner {
						return false
					}
				}
				return true
			})
		}
	})
}

func TestClientsFollowTheMembersAndPreferTheirZone(t *testing.T) {
	t.Parallel()
	forEachClient(t, func(t *testing.T, call func(options, call fields) string) {
		nodes := startFakeNodes(t, "a1", "b1", "b2", "c1", "d1", "x1")
		options := fields{"endpoints": nodes.urls("a1"), "hedging": false, "ring": true, "zone": "b"}

		usedNodes := func() map[string]bool {
			used := nodesUsedBy(call, options)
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

// The source is "Nodes without a quorum" in the OpenAPI document.
func TestClientsUseANodeWithoutAQuorumLast(t *testing.T) {
	t.Parallel()
	forEachClient(t, func(t *testing.T, call func(options, call fields) string) {
		nodes := startFakeNodes(t, "a1", "b1", "b2")
		options := fields{"endpoints": nodes.urls("a1"), "hedging": false, "ring": true, "zone": "a"}
		isOnlyAtHome := func() bool {
			used := nodesUsedBy(call, options)
			return len(used) == 1 && used["a1"]
		}

		nodes.isolated.Store("a1", nil)
		waittest.Eventually(t, "the client to leave its only endpoint", func() bool {
			return !nodesUsedBy(call, options)["a1"]
		})

		nodes.isolated.Clear()
		waittest.Eventually(t, "the client to return to its zone", isOnlyAtHome)

		nodes.isolated.Store("a1", nil)
		if nodesUsedBy(call, options)["a1"] {
			t.Error("a read returned the data of the isolated node")
		}

		nodes.servers["b1"].Close()
		nodes.servers["b2"].Close()
		if !isOnlyAtHome() {
			t.Error("the isolated node was not used as the last resort")
		}
	})
}

// A client may be cut off together with a node. Its deadlines end before any attempt times out.
func TestClientsFallBackToANodeWithoutAQuorum(t *testing.T) {
	t.Parallel()
	for language, d := range startDrivers(t) {
		t.Run(language, func(t *testing.T) {
			t.Parallel()
			nodes := startFakeNodes(t, "a1", "b1", "b2")
			t.Cleanup(nodes.servers["b1"].CloseClientConnections)
			t.Cleanup(nodes.servers["b2"].CloseClientConnections)

			options := fields{"endpoints": nodes.urls("a1", "b1", "b2"), "timeout_ms": 800}
			get := func(i int) any {
				call := fields{"client": options, "bucket": "b", "op": "get", "key": fmt.Sprint("k", i)}
				return d.do(t.Context(), call)["value"]
			}
			for i := range 20 {
				get(i)
			}

			nodes.isolated.Store("a1", nil)
			nodes.frozen.Store("b1", nil)
			nodes.frozen.Store("b2", nil)
			waittest.Eventually(t, "the reads to go to the only node that responds", func() bool {
				return get(1) == "a1" && get(2) == "a1" && get(3) == "a1"
			})
		})
	}
}

func TestClientsReadTheirWritesWhileANodeIsIsolated(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, "LAB=1")
	c.do(http.StatusOK, "PUT", 1, "/v1/buckets/b", `{"conflicts":"lww"}`)
	endpoints := strings.Fields(c.run("endpoints"))
	drivers := startDrivers(t)

	// Each way of reading has its own client, so that it is the first to meet the isolated node.
	const keys = 30
	readers := map[string]func(key string) (call, want fields){
		"get": func(key string) (_, _ fields) { return fields{"op": "get", "key": key}, fields{"value": "new"} },
		"list": func(key string) (_, _ fields) {
			return fields{"op": "values", "prefix": key}, fields{"values": []any{"new"}}
		},
		"batch": func(key string) (_, _ fields) {
			ops := []any{fields{"op": "get", "key": key}, fields{"op": "put", "key": "other", "value": "v"}}
			return fields{"op": "batch", "ops": ops}, fields{"results": []any{fields{"value": "new"}, fields{}}}
		},
	}

	forEachKey := func(f func(key string)) {
		var calls sync.WaitGroup
		for i := range keys {
			calls.Go(func() { f(fmt.Sprintf("k%02d", i)) })
		}
		calls.Wait()
	}
	check := func(language string, client int, call, want fields) {
		call["client"] = fields{"endpoints": endpoints, "ring": true, "timeout_ms": 30_000 + client}
		call["bucket"] = "b"
		if got := drivers[language].do(t.Context(), call); !matchesResult(got, want) {
			t.Errorf("%s: %v: got %v, want %v", language, call, got, want)
		}
	}

	for language := range drivers {
		forEachKey(func(key string) {
			check(language, 0, fields{"op": "put", "key": language + key, "value": "old"}, fields{})
			for client := range len(readers) {
				check(language, 1+client, fields{"op": "get", "key": language + key}, fields{"value": "old"})
			}
		})
	}

	c.run("cut", "1", "3")
	c.run("cut", "2", "3")
	waittest.Eventually(t, "n3 to notice", func() bool {
		a, err := c.try("GET", 3, "/readyz?quorum=true", "")
		return err == nil && a.StatusCode == http.StatusServiceUnavailable
	})
	c.do(http.StatusOK, "GET", 3, "/readyz", "")
	c.do(http.StatusOK, "GET", 1, "/readyz?quorum=true", "")

	for language := range drivers {
		forEachKey(func(key string) {
			check(language, 0, fields{"op": "put", "key": language + key, "value": "new"}, fields{})
			check(language, 0, fields{"op": "get", "key": language + key}, fields{"value": "new"})
		})

		client := 0
		for _, reader := range readers {
			client++
			forEachKey(func(key string) {
				call, want := reader(language + key)
				check(language, client, call, want)
			})
		}
	}
}

// The source is "Limiting connections" in docs/build/clients.md.
func TestClientsLimitTheirConnections(t *testing.T) {
	t.Parallel()
	const limit, keys = 8, 90

	for language, d := range startDrivers(t) {
		t.Run(language, func(t *testing.T) {
			nodes := startFakeNodes(t, "a1", "a2", "a3")
			options := fields{
				"endpoints": nodes.urls("a1", "a2", "a3"), "max_connections": limit,
				"hedging": false, "sharing": false, "timeout_ms": 30_000, "attempt_timeout_ms": 10_000,
			}
			do := func(call fields) fields {
				call["client"], call["bucket"] = options, "b"
				return d.do(t.Context(), call)
			}
			get := func(i int) fields { return do(fields{"op": "get", "key": fmt.Sprint("k", i)}) }

			var elsewhere int64 // The number of keys that are not served by a1.
			for i := range keys {
				if get(i)["value"] != "a1" {
					elsewhere++
				}
			}

			var watches, running, frozen, done atomic.Int64
			thaw := make(chan struct{})
			intercept := func(name string, r *http.Request) {
				if r.URL.Query().Has("wait") {
					watches.Add(1)
					<-thaw
					return
				}

				defer running.Add(-1)
				if n := running.Add(1); n > limit {
					t.Errorf("%d requests are in flight", n)
				}
				if name == "a1" {
					frozen.Add(1)
					<-thaw
				}
			}
			nodes.intercept.Store(&intercept)

			var calls sync.WaitGroup
			defer calls.Wait()
			defer close(thaw)

			for i := range 2 * limit {
				calls.Go(func() { do(fields{"op": "watch", "key": "w", "handle": fmt.Sprint("w", i)}) })
			}
			waittest.Eventually(t, "all watches to be open", func() bool { return watches.Load() >= 2*limit })

			for i := range keys {
				calls.Go(func() {
					if got := get(i); got["error"] != nil {
						t.Errorf("the get of k%d returned %v, want no error", i, got)
					}
					done.Add(1)
				})
			}
			waittest.Eventually(t, "the calls for other nodes to end", func() bool { return done.Load() >= elsewhere })

			if n := frozen.Load(); n > limit/2 {
				t.Errorf("the frozen node holds %d connections", n)
			}
		})
	}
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
