package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// fakeCluster is a transport that simulates the hosts n0:1, n1:1, and so on. Each host serves the
// ring and every key, and its requests are recorded.
type fakeCluster struct {
	mu      sync.Mutex
	ring    map[string]any
	etag    string
	down    map[string]bool
	keys    []string // hosts, in the order of key requests
	rings   int      // responses with the full ring
	matched int      // 304s
}

func newFakeCluster(nodes, partitions, replicas int) *fakeCluster {
	f := &fakeCluster{down: map[string]bool{}, etag: `"1"`}
	members := []map[string]any{}
	owners := make([][]int, partitions)

	for i := range nodes {
		members = append(members, map[string]any{
			"name":  fmt.Sprint("n", i),
			"http":  fmt.Sprintf("n%d:1", i),
			"alive": true,
			"state": "active",
		})
	}

	for p := range partitions {
		for i := range replicas {
			owners[p] = append(owners[p], (p+i)%nodes)
		}
	}

	f.ring = map[string]any{
		"partitions": partitions,
		"replicas":   replicas,
		"hash":       "xxh64",
		"members":    members,
		"owners":     owners,
	}

	return f
}

func (f *fakeCluster) setAlive(i int, alive bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.ring["members"].([]map[string]any)[i]["alive"] = alive
}

func (f *fakeCluster) RoundTrip(r *http.Request) (*http.Response, error) {
	f.mu.Lock()
	defer f.mu.Unlock()

	host := r.URL.Host
	if f.down[host] {
		return nil, &net.OpError{Op: "dial", Err: errors.New("refused")}
	}
	if r.URL.Path != "/v1/ring" {
		f.keys = append(f.keys, host)
		return okResponse(), nil
	}
	if r.Header.Get("If-None-Match") == f.etag {
		f.matched++
		return reply(304, "", ""), nil
	}

	f.rings++
	b, err := json.Marshal(f.ring)
	if err != nil {
		return nil, err
	}
	return reply(200, "application/json", string(b), "ETag", f.etag), nil
}

// takeRequestedHosts returns the hosts that have received a request for a key since the last call.
func (f *fakeCluster) takeRequestedHosts() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	hosts := f.keys
	f.keys = nil
	return hosts
}

func (f *fakeCluster) client(t *testing.T, o Options) *Client {
	t.Helper()
	o.HTTPClient = &http.Client{Transport: f}
	if o.Endpoints == nil {
		o.Endpoints = []string{"n0:1"}
	}
	return newClient(t, o)
}

// warmUpRing makes the first request, which starts the fetch of the ring.
func warmUpRing(t *testing.T, c *Client, f *fakeCluster) {
	t.Helper()
	put(t, c, "warm")
	synctest.Wait()
	f.matched = 0 // the client has confirmed the members' addresses
	f.takeRequestedHosts()
}

func put(t *testing.T, c *Client, key string) {
	t.Helper()
	if _, err := c.Put(context.Background(), "b", key, nil, nil); err != nil {
		t.Fatal(err)
	}
}

// owner returns the host of a key's ith owner.
func (f *fakeCluster) owner(key string, i int) string {
	const partitions, bits = 8, 3
	return fmt.Sprintf("n%d:1", (int(keyHash("b", key)>>(64-bits))+i)%5)
}

func TestRequestsGoToOwners(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(5, 8, 3)
		c := f.client(t, Options{})
		defer c.Close()

		warmUpRing(t, c, f)
		seen := map[string]bool{}
		for i := range 40 {
			key := fmt.Sprint("key", i)
			put(t, c, key)
			if got := f.takeRequestedHosts(); !slices.Equal(got, []string{f.owner(key, 0)}) {
				t.Fatalf("%s was put to %v, want its first owner %s", key, got, f.owner(key, 0))
			}
			seen[f.owner(key, 0)] = true
		}

		if len(seen) != 5 {
			t.Errorf("forty keys have the first owners %v", slices.Sorted(maps.Keys(seen)))
		}

		reads := map[string]int{}
		for range 30 {
			if _, err := c.Get(context.Background(), "b", "k", nil); err != nil {
				t.Fatal(err)
			}
			reads[f.takeRequestedHosts()[0]]++
		}

		want := map[string]int{f.owner("k", 0): 30}
		if !maps.Equal(reads, want) {
			t.Errorf("reads went to %v, want %v", reads, want)
		}
	})
}

func TestDeadOwnerIsSkipped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(5, 8, 3)
		c := f.client(t, Options{})
		defer c.Close()

		warmUpRing(t, c, f)
		for i := range 3 {
			f.down[f.owner("k", i)] = true
		}

		put(t, c, "k") // served by the two remaining nodes, which are not owners
		if got := f.takeRequestedHosts(); len(got) != 1 || f.down[got[0]] {
			t.Errorf("asked %v, down are %v", got, f.down)
		}
	})
}

// The client skips an owner that the ring reports as dead, and uses it again once it is alive,
// although the ring's ETag has not changed.
func TestLivenessIsFollowed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(5, 8, 3)
		dead := f.owner("k", 0)
		index := int(dead[1] - '0')
		f.setAlive(index, false)
		c := f.client(t, Options{Endpoints: []string{f.owner("k", 1)}})
		defer c.Close()

		warmUpRing(t, c, f)
		put(t, c, "k")
		if got := f.takeRequestedHosts(); !slices.Equal(got, []string{f.owner("k", 1)}) {
			t.Errorf("with the first owner dead: %v", got)
		}

		f.setAlive(index, true)
		time.Sleep(DefaultRingRefresh + time.Second)
		put(t, c, "k")
		synctest.Wait()
		f.takeRequestedHosts()
		put(t, c, "k")
		if got := f.takeRequestedHosts(); !slices.Equal(got, []string{dead}) {
			t.Errorf("with the first owner back: %v", got)
		}
		if f.rings != 2 || f.matched != 1 { // the 304 confirms the owner's address
			t.Errorf("%d refreshes were answered 304 while an owner was dead", f.matched)
		}
	})
}

func TestRefreshIsLazyAndConditional(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(5, 8, 3)
		c := f.client(t, Options{})
		defer c.Close()

		warmUpRing(t, c, f)
		for range 10 {
			put(t, c, "k")
			synctest.Wait()
		}

		if f.rings != 1 || f.matched != 0 {
			t.Fatalf("after ten puts: %d rings, %d 304s", f.rings, f.matched)
		}

		time.Sleep(10 * DefaultRingRefresh)
		if f.matched != 0 {
			t.Error("an idle client refreshed its ring")
		}

		for range 10 {
			put(t, c, "k")
			synctest.Wait()
		}

		if f.rings != 1 || f.matched != 1 {
			t.Errorf("after a pause: %d rings, %d 304s", f.rings, f.matched)
		}

		f.takeRequestedHosts()
		put(t, c, "k")
		if got := f.takeRequestedHosts(); !slices.Equal(got, []string{f.owner("k", 0)}) {
			t.Errorf("after the 304: %v", got)
		}
	})
}

// After a node fails to respond, the client refreshes the ring within about a second, but not once
// per failure.
func TestFailuresRefreshTheRing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(5, 8, 3)
		c := f.client(t, Options{Endpoints: []string{"n0:1", "n1:1", "n2:1", "n3:1", "n4:1"}})
		defer c.Close()

		warmUpRing(t, c, f)
		dead := f.owner("k", 0)
		f.down[dead] = true
		f.setAlive(int(dead[1]-'0'), false)
		f.etag = `"2"`
		put(t, c, "k")
		time.Sleep(ringRetry)

		for range 10 {
			put(t, c, "k")
			synctest.Wait()
		}

		if f.rings != 2 {
			t.Errorf("%d rings were fetched", f.rings)
		}

		f.takeRequestedHosts()
		time.Sleep(time.Minute)
		f.down[dead] = false
		put(t, c, "k")
		if got := f.takeRequestedHosts(); slices.Contains(got, dead) {
			t.Errorf("asked %v; the ring says that %s is dead", got, dead)
		}
	})
}

func TestInvalidRingsAreRejected(t *testing.T) {
	for name, corrupt := range map[string]func(ring map[string]any){
		"another hash":                func(r map[string]any) { r["hash"] = "xxh3" },
		"no power of two":             func(r map[string]any) { r["partitions"] = 7 },
		"missing partitions":          func(r map[string]any) { r["owners"] = [][]int{{0}} },
		"an owner index out of range": func(r map[string]any) { r["owners"].([][]int)[7] = []int{5} },
		"a negative owner":            func(r map[string]any) { r["owners"].([][]int)[7] = []int{-1} },
		"no ring":                     func(r map[string]any) { clear(r) },
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newFakeCluster(5, 8, 3)
			corrupt(f.ring)
			c := f.client(t, Options{})
			defer c.Close()

			warmUpRing(t, c, f)
			if f.rings != 1 {
				t.Fatalf("%s: %d rings", name, f.rings)
			}

			for i := range 5 {
				put(t, c, fmt.Sprint(i))
			}

			if got := strings.Join(f.takeRequestedHosts(), " "); got != "n0:1 n0:1 n0:1 n0:1 n0:1" {
				t.Errorf("%s: requests went to %s", name, got)
			}
		})
	}
}

// The client tolerates members without a usable address and partitions without owners.
func TestRingWithGaps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(5, 1, 3)
		members := f.ring["members"].([]map[string]any)
		members[0]["http"], members[1]["http"], members[2]["http"] = "", "nowhere", ":4700"
		c := f.client(t, Options{Endpoints: []string{"n4:1"}})
		defer c.Close()

		warmUpRing(t, c, f)
		for i := range 16 {
			put(t, c, fmt.Sprint("key", i))
		}

		if got := f.takeRequestedHosts(); !slices.Contains(got, "n3:1") || !slices.Contains(got, "n4:1") {
			t.Errorf("asked %v", got)
		}
	})
}

func TestSinglePartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(3, 1, 1)
		c := f.client(t, Options{Endpoints: []string{"n2:1"}})
		defer c.Close()
		warmUpRing(t, c, f)
		put(t, c, "k")
		if got := f.takeRequestedHosts(); !slices.Equal(got, []string{"n0:1"}) {
			t.Errorf("asked %v", got)
		}
	})
}

func TestDisableRing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(5, 8, 3)
		c := f.client(t, Options{Endpoints: []string{"n0:1", "n1:1"}, DisableRing: true})
		defer c.Close()

		var rounds [2][]string
		for round := range rounds {
			for i := range 16 {
				put(t, c, fmt.Sprint("key", i))
				synctest.Wait()
			}
			rounds[round] = f.takeRequestedHosts()
		}

		if !slices.Equal(rounds[0], rounds[1]) {
			t.Errorf("the same keys went to %v, and then to %v", rounds[0], rounds[1])
		}

		hosts := slices.Compact(slices.Sorted(slices.Values(rounds[0])))
		if got := strings.Join(hosts, " "); f.rings != 0 || got != "n0:1 n1:1" {
			t.Errorf("%d rings, asked %s", f.rings, got)
		}
	})
}

// A refresh that is due is not postponed by further failures.
func TestFailuresDoNotStarveTheRefresh(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(5, 8, 3)
		c := f.client(t, Options{Endpoints: []string{"n0:1", "n1:1", "n2:1", "n3:1", "n4:1"}})
		defer c.Close()

		warmUpRing(t, c, f)
		f.etag = `"2"`
		for i := range 8 { // The failures are less than a second apart.
			host := fmt.Sprintf("n%d:1", i%5)
			f.down = map[string]bool{host: true}
			put(t, c, keyOwnedBy(f, host))
			synctest.Wait()
			time.Sleep(ringRetry * 3 / 4)
		}

		if f.rings < 2 {
			t.Errorf("%d rings were fetched", f.rings)
		}
	})
}

// keyOwnedBy finds a key whose first owner is the given host.
func keyOwnedBy(f *fakeCluster, host string) string {
	for i := 0; ; i++ {
		if key := fmt.Sprint(i); f.owner(key, 0) == host {
			return key
		}
	}
}

// Close cancels a hung refresh and waits for it. At most one refresh runs at a time.
func TestClose(t *testing.T) {
	const finalLog = time.Second
	synctest.Test(t, func(t *testing.T) {
		refreshes := 0
		c, err := New(Options{
			Endpoints: []string{"a:1"},
			HTTPClient: &http.Client{Transport: roundTrip(func(r *http.Request) (*http.Response, error) {
				if r.URL.Path == "/v1/ring" {
					refreshes++
					<-r.Context().Done()
					time.Sleep(finalLog)
					return nil, r.Context().Err()
				}
				return okResponse(), nil
			})},
		})
		if err != nil {
			t.Fatal(err)
		}

		for range 3 {
			put(t, c, "k")
			synctest.Wait()
		}

		start := time.Now()
		c.Close()
		c.Close()
		if got := time.Since(start); got != finalLog || refreshes != 1 {
			t.Errorf("closing took %v, there were %d refreshes", got, refreshes)
		}
		if _, err := c.Get(context.Background(), "b", "k", nil); !errors.Is(err, ErrClosed) {
			t.Errorf("after Close: %v", err)
		}
	})
}

func TestRoutingByPartitionKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const stored = "b~3!3a3a"
		f := newFakeCluster(5, 8, 1)
		c := f.client(t, Options{})
		warmUpRing(t, c, f)

		// Only the hosts matter here. The fake's responses are not valid documents.
		f.ring["buckets"] = map[string]ringBucket{"b": {StoredName: stored, PartitionDelimiter: "::"}}
		f.etag = `"2"`
		_, _ = c.CreateBucket(t.Context(), "b", BucketProperties{PartitionDelimiter: "::"})
		warmUpRing(t, c, f)

		for _, user := range []string{"ada", "a:b", "\xff", "bob", "eve"} {
			put(t, c, user)
			put(t, c, user+"::1::2")
			_, _ = c.Page(t.Context(), "b", &KeysOptions{Prefix: user + "::2026", Limit: 10})
			_, _ = c.DeletePrefix(t.Context(), "b", user+"::", nil)

			owner := fmt.Sprintf("n%d:1", keyHash(stored, user)>>61%5)
			if got := f.takeRequestedHosts(); !slices.Equal(got, slices.Repeat([]string{owner}, 4)) {
				t.Errorf("the requests for %q went to %v, want %s", user, got, owner)
			}
		}

		for range 5 {
			_, _ = c.Page(t.Context(), "b", &KeysOptions{Prefix: "ada:", Limit: 10})
		}
		if got := f.takeRequestedHosts(); len(slices.Compact(got)) != 5 {
			t.Errorf("listings of all partitions went to %v, want every node", got)
		}
	})
}

// NO_PROXY often names a cluster's host name, but not the addresses of its members. See
// elastic/elasticsearch-py#250 for the same fault in another client.
func TestMemberBehindAnotherForwardProxyIsNotUsed(t *testing.T) {
	proxy := func(r *http.Request) (*url.URL, error) {
		if r.URL.Hostname() == "outside" {
			return url.Parse("http://proxy:3128")
		}
		return nil, nil
	}
	c := newClient(t, Options{
		Endpoints:  []string{"cluster"},
		HTTPClient: &http.Client{Transport: &http.Transport{Proxy: proxy}},
	})

	members := []ringMember{{HTTP: "outside:1", Alive: true}, {HTTP: "inside:1", Alive: true}}
	c.installRing(&ringDocument{Partitions: 1, Members: members, Owners: [][]uint16{{0, 1}}}, "http")

	var hosts []string
	for _, e := range c.routes.Load().all {
		hosts = append(hosts, e.url.Host)
	}
	if want := []string{"cluster:4700", "inside:1"}; !slices.Equal(hosts, want) {
		t.Errorf("the endpoints are %v, want %v", hosts, want)
	}
}

func TestUnknownZoneIsReportedOnce(t *testing.T) {
	var log strings.Builder
	c := newClient(t, Options{Endpoints: []string{"n"}, Zone: "eu-1", Logger: slog.New(slog.NewTextHandler(&log, nil))})

	c.warnOfUnknownZone([]ringMember{{Zone: "eu-1"}})
	for range 2 {
		c.warnOfUnknownZone([]ringMember{{Zone: "b"}, {Zone: "a"}, {Zone: "b"}})
	}
	if got := log.String(); strings.Count(got, "\n") != 1 || !strings.Contains(got, `zone=eu-1 zones="[a b]"`) {
		t.Errorf("the log is %q, want one warning with the zones", got)
	}
}
