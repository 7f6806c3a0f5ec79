package e2e

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"starling/internal/waittest"
)

// bucketSettings let both hints and anti-entropy repair a replica that missed a write.
var bucketSettings = []string{"STARLING_ANTIENTROPY_INTERVAL=1s", "STARLING_TOMBSTONES_MIN_AGE=0s"}

// A bucket is dropped while a node is down. From that node's first response after its restart, no
// old key is readable through any node at any consistency level. A new bucket with the same name is
// empty and usable. Once the old keys are deleted, anti-entropy has nothing to repair.
func TestABucketDroppedWhileANodeIsDown(t *testing.T) {
	simulate(t, 5, bucketSettings, func(t *testing.T, c *cluster) {
		const down = 2
		live := c.others([]int{down})
		var all []string
		for k := range 120 {
			all = append(all, fmt.Sprint("key-", k))
		}

		c.fill(c.others(nil), all, func(string) string { return "old" }) // keys of bucket b
		c.awaitConvergence(1, nil)
		c.run("kill", fmt.Sprint(down))

		// While the node is down, write some keys to create hints, and delete others to create
		// tombstones that must not be purged before it returns.
		for n, key := range all[:60] {
			c.doWithRetries(204, "PUT", live[n%len(live)], key, "", "old and new")
		}

		c.deleteAll(live, all[len(all)-20:])
		waittest.Eventually(t, "a node to hold hints", func() bool { return c.countHints(live) > 0 })
		var pending struct{ Pending []string }
		a := c.do(200, "DELETE", live[0], "/v1/buckets/b?confirm=b", "")

		err := json.Unmarshal(a.body, &pending)
		if err != nil || !slices.Equal(pending.Pending, []string{fmt.Sprint("n", down)}) {
			t.Fatalf("pending %s: %v", a.body, err)
		}

		for n, key := range all { // on the nodes that know about the drop
			c.wantAbsent(live[n%len(live)], key, "one", "quorum")
		}

		// Reuse the bucket's name before the node returns.
		const used = 50
		for n, key := range all[:used] {
			c.doWithRetries(204, "PUT", live[n%len(live)], key, "", "again")
		}

		started := make(chan error, 1)
		go func() {
			_, err := c.script(nil, "start", fmt.Sprint(down))
			started <- err
		}()

		for responses := 0; responses < 150; { // starting with the first response
			key := all[used+responses%(len(all)-used)]
			a, err := c.try("GET", down, keys+key+"?consistency=one", "")
			switch {
			case err != nil || a.StatusCode == 503:
				time.Sleep(time.Millisecond)
			case a.StatusCode != 404:
				t.Fatalf("%s at n%d, which has just come back: %s", key, down, a.text())
			default:
				responses++
			}
		}

		if err := <-started; err != nil {
			t.Fatal(err)
		}

		for n, key := range all[used:] {
			c.wantAbsent(1+n%c.n, key, "one", "quorum", "all")
			c.wantAbsent(down, key, "one", "quorum", "all")
		}

		c.awaitConvergence(1, func(v convergence) bool { return v.Hints == 0 })
		for i := range c.n {
			waittest.Eventually(t, "the old keys are deleted", func() bool {
				return c.metric(i+1, "starling_bucket_drop_partitions") == 0
			})
		}

		if c.metric(down, "starling_bucket_rows_dropped_total") == 0 {
			t.Errorf("n%d deleted nothing", down)
		}

		c.awaitConvergence(1, func(v convergence) bool { return v.Tombstones == 0 && len(v.Blockers) == 0 })
		for n, key := range all {
			at := 1 + n%c.n
			if n < used {
				if a := c.doWithRetries(200, "GET", at, key, "?consistency=all", ""); string(a.body) != "again" {
					t.Errorf("%s at n%d: %s", key, at, a.text())
				}
				continue
			}
			c.wantAbsent(at, key, "one", "quorum", "all")
		}

		if e := c.explain("b", all[used]); strings.Contains(e, `"dot"`) {
			t.Errorf("%s left a trace: %s", all[used], e)
		}

		// Declare the bucket again on the node that was down, and query another node.
		c.do(200, "PUT", down, "/v1/buckets/b?confirm=b", `{"consistency":"all","ttl":"1h"}`)
		a = c.do(200, "GET", live[0], "/v1/buckets/b", "")

		var b struct {
			Declared    bool
			Incarnation int
			Properties  struct{ Consistency, TTL string }
		}

		if err := json.Unmarshal(a.body, &b); err != nil || !b.Declared || b.Incarnation != 1 ||
			b.Properties.Consistency != "all" || b.Properties.TTL != "1h" {
			t.Errorf("the bucket is %s: %v", a.body, err)
		}
		if a := c.doWithRetries(204, "PUT", live[1], "last", "", "v"); !strings.Contains(
			a.Header.Get("X-Starling-Replicas"), "required=3",
		) {
			t.Errorf("a write was acknowledged by %s", a.Header.Get("X-Starling-Replicas"))
		}

		c.awaitConvergence(1, nil)
		previous := c.countRepairedKeys()
		since := time.Now()
		c.awaitConvergence(1, func(v convergence) bool { // Wait for another full comparison.
			return v.Oldest != nil && *v.Oldest < time.Since(since).Seconds()
		})

		if now := c.countRepairedKeys(); now != previous {
			t.Errorf("%v objects were sent between equal replicas", now-previous)
		}
	})
}

// doWithRetries sends a request and checks its status. It retries failures that had no effect and
// were caused by a node that was briefly starved of CPU time.
func (c *cluster) doWithRetries(want int, method string, i int, key, query, body string) (a response) {
	c.t.Helper()
	var err error
	waittest.Eventually(c.t, method+" "+key+" to be answered", func() bool {
		a, err = c.try(method, i, keys+key+query, body)
		return err != nil || a.StatusCode != 503 || strings.Contains(string(a.body), `"maybe_applied":true`)
	})

	if err != nil || a.StatusCode != want {
		c.t.Fatalf("%s %s%s at n%d: %v, %s; want %d\n%s",
			method, key, query, i, err, a.text(), want, c.explain("b", key))
	}
	return a
}

// wantAbsent checks that a key of bucket b is absent at each of the consistency levels.
func (c *cluster) wantAbsent(at int, key string, levels ...string) {
	c.t.Helper()
	for _, level := range levels {
		c.doWithRetries(404, "GET", at, key, "?consistency="+level, "")
	}
}

// countHints returns the total number of hints on the given nodes.
func (c *cluster) countHints(nodes []int) (n int64) {
	c.t.Helper()
	for _, i := range nodes {
		var doc struct{ Hints int64 }
		if err := json.Unmarshal(c.do(200, "GET", i, "/v1/hints", "").body, &doc); err != nil {
			c.t.Fatal(err)
		}
		n += doc.Hints
	}

	return n
}
