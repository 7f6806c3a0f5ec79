package e2e

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"starling/internal/waittest"
)

// declare sets a bucket's properties, and waits until every node applies them.
func (c *cluster) declare(bucket, properties string) {
	c.t.Helper()
	c.do(200, "PUT", 1, "/v1/buckets/"+bucket, properties, "Content-Type", "application/json")
	for i := 1; i <= c.n; i++ {
		var last response
		waittest.Eventually(c.t, fmt.Sprintf("n%d to know of %s", i, bucket), func() bool {
			var doc struct{ Declared bool }
			var err error
			last, err = c.try("GET", i, "/v1/buckets/"+bucket, "")
			return err == nil && json.Unmarshal(last.body, &doc) == nil && doc.Declared
		}, waittest.Reason(func() string { return last.text() }))
	}
}

// doUntilApplied sends the same request, with the same idempotency key, to one node after another
// until it succeeds.
func (c *cluster) doUntilApplied(rng *rand.Rand, nodes []int, method, path, body, once string) error {
	deadline := time.Now().Add(time.Minute)
	for {
		at := nodes[rng.IntN(len(nodes))]
		a, err := c.try(method, at, path, body, "Idempotency-Key", once)
		switch {
		case err == nil && a.StatusCode/100 == 2:
			return nil
		case err == nil && a.StatusCode != 503 && a.StatusCode != 504: // A retry resolves the outcome of a 503 or 504.
			return fmt.Errorf("%s %s at n%d: %s", method, path, at, a.text())
		case time.Now().After(deadline):
			return fmt.Errorf("%s %s at n%d, after a minute: %v, %s", method, path, at, err, a.text())
		}
		time.Sleep(time.Duration(rng.IntN(50)) * time.Millisecond) // The client backs off before it retries.
	}
}

// counts returns the value of a counter as read through each node.
func (c *cluster) counts(nodes []int, query string) (counts []string) {
	c.t.Helper()
	for _, i := range nodes {
		a := c.doWithRetries(200, "GET", i, "counter", query, "")
		counts = append(counts, string(a.body))
	}
	return counts
}

// wantCount checks that each of the given nodes returns the expected value of a counter.
func (c *cluster) wantCount(nodes []int, query string, want int64) {
	c.t.Helper()
	for k, got := range c.counts(nodes, query) {
		if got != fmt.Sprint(want) {
			c.t.Errorf("n%d reads %s%s, want %d\n%s", nodes[k], got, query, want, c.explain("b", "counter"))
		}
	}
}

// 100 clients each increment a counter 100 times through random nodes. They retry on another node
// with the same Idempotency-Key after every failure, and sometimes after a success. An owner is
// killed and restarted during the run. Every node must count each increment once, even while the
// owner is down, and so must each owner's replica at the end.
func TestACounterIsExact(t *testing.T) {
	t.Parallel()
	const clients, adds, whileDown = 100, 100, 20
	c := startCluster(t, 5)
	c.declare("b", `{"conflicts":"counter"}`)
	owners := c.owners(1, "b", "counter")
	down := owners[0]
	live := c.others([]int{down})

	path := keys + "counter/add?timeout=3s"
	var added atomic.Int64
	run := func(nodes []int, from, to int) *sync.WaitGroup {
		var running sync.WaitGroup
		for w := range clients {
			running.Go(func() {
				rng := rand.New(rand.NewPCG(uint64(w), uint64(from)))
				for n := from; n < to; n++ {
					once := fmt.Sprint("client ", w, " add ", n)
					for range 1 + rng.IntN(10)/9 {
						if err := c.doUntilApplied(rng, nodes, "POST", path, `{"delta":1}`, once); err != nil {
							t.Error(err)
							return
						}
					}
					added.Add(1)
				}
			})
		}

		return &running
	}

	all := c.others(nil)
	running := run(all, 0, whileDown)
	waittest.Eventually(t, "a quarter of the first increments", func() bool {
		return added.Load() >= clients*whileDown/4 || t.Failed()
	})

	c.run("kill", fmt.Sprint(down))
	if added.Load() >= clients*whileDown {
		t.Fatal("all increments were done before an owner was killed")
	}

	running.Wait()
	c.wantCount(live, "?consistency=quorum", clients*whileDown)

	running = run(live, whileDown, adds)
	c.run("start", fmt.Sprint(down))
	running.Wait()
	if t.Failed() {
		return
	}
	c.wantCount(all, "?consistency=quorum", clients*adds)

	for _, i := range owners {
		c.wantAtOwners("counter", fmt.Sprint(clients*adds), i)
	}

	// The state kept to detect retries is bounded.
	for _, h := range c.replicaStates(1, "counter") {
		if limit := int64(8192 * 20); h.Role == "owner" && h.bytes() > limit {
			t.Errorf("%s holds %d bytes of a counter, want at most %d", h.Node, h.bytes(), limit)
		}
	}

	c.do(200, "POST", down, keys+"counter/add", `{"delta":-9999}`)
	c.wantCount(all, "?consistency=quorum", 1)
}

func (h replicaState) bytes() (n int64) {
	for _, s := range h.Siblings {
		n += s.Bytes
	}
	return n
}

// A write with a context supersedes the value that was read, through any node, although one node's
// clock is an hour behind. Blind writes are ordered by timestamp.
func TestLastWriteWinsWithAClockBehind(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 5)
	const behind = 2
	c.run("stop", fmt.Sprint(behind))
	c.runWith([]string{"STARLING_TEST_CLOCK_OFFSET=-1h"}, "start", fmt.Sprint(behind))
	c.declare("b", `{"conflicts":"lww"}`)

	for k := range 15 {
		key := fmt.Sprint("key-", k)
		for n := range 6 {
			reader, writer := 1+(k+n)%c.n, 1+(k+2*n)%c.n
			if n%2 == 1 {
				writer = behind
			}

			value := fmt.Sprintf("%s, write %d", key, n)
			seen, err := c.try("GET", reader, keys+key, "")
			if want := map[bool]int{true: 404, false: 200}[n == 0]; err != nil || seen.StatusCode != want {
				t.Fatalf("read %d of %s at n%d: %v, %s", n, key, reader, err, seen.text())
			}

			c.doKey(204, "PUT", writer, key, "", value, "X-Starling-Context", seen.context())
			for i := 1; i <= c.n; i++ {
				if a := c.doKey(200, "GET", i, key, "", ""); string(a.body) != value {
					t.Fatalf("%s, written through n%d, reads %q at n%d\n%s",
						value, writer, a.body, i, c.explain("b", key))
				}
			}
		}
	}

	raced := 0
	for k := range 30 {
		key := fmt.Sprint("raced-", k)
		values := []timestampedValue{
			{Value: "through a node with the right time"},
			{Value: "through the node that is behind"},
		}

		var writing sync.WaitGroup
		for w, at := range []int{1 + (k*2)%c.n, behind} {
			writing.Go(func() {
				a, err := c.try("PUT", at, keys+key, values[w].Value, "Prefer", "return=representation")
				if err != nil || json.Unmarshal(a.body, &values[w]) != nil || a.StatusCode != 200 {
					t.Errorf("a put of %s at n%d: %v, %s", key, at, err, a.text())
				}
			})
		}

		writing.Wait()
		if t.Failed() {
			return
		}

		slices.SortFunc(values, func(a, b timestampedValue) int { return strings.Compare(b.Modified, a.Modified) })
		if values[0].Modified == values[1].Modified {
			continue // The timestamps picked no winner.
		}

		raced++
		for i := 1; i <= c.n; i++ {
			a := c.doKey(200, "GET", i, key, "", "")
			if string(a.body) != values[0].Value {
				t.Errorf("n%d reads %s; the writes were %v\n%s", i, a.body, values, c.explain("b", key))
			}
		}
	}

	if raced < 10 {
		t.Errorf("only %d keys had a conclusive race", raced)
	}

	// The doctor command reports the problem and its cause.
	for _, wantText := range []string{"is 1 h 00 min behind the others", "test_clock_offset is -1h "} {
		if out := c.starling(4, 1, "doctor"); !strings.Contains(out, wantText) {
			t.Errorf("starling doctor does not say %q:\n%s", wantText, out)
		}
	}
}

// timestampedValue is a value and its modification time.
type timestampedValue struct{ Value, Modified string }

// Independent writers use all nodes, one of which is down for a while. Eventually a single-replica
// read through any node returns the merge of all writes under the bucket's mode.
func TestMergesUnderConcurrency(t *testing.T) {
	const writers, writes, keyCount, down = 10, 6, 3, 4
	simulate(t, 5, []string{"STARLING_ANTIENTROPY_INTERVAL=1s"}, func(t *testing.T, c *cluster) {
		c.declare("b", `{"conflicts":"map"}`)

		write := func(nodes []int, from, to int) *sync.WaitGroup {
			var running sync.WaitGroup
			for w := range writers {
				running.Go(func() {
					rng := rand.New(rand.NewPCG(uint64(w), uint64(from)))
					for i := range (to - from) * keyCount {
						field := fmt.Sprint(w, "-", from+i/keyCount)
						path := fmt.Sprint(keys, "key-", i%keyCount)
						err := c.doUntilApplied(rng, nodes, "PATCH", path, fmt.Sprintf(`{%q:1}`, field), field)
						if err != nil {
							t.Error(err)
							return
						}
					}
				})
			}

			return &running
		}

		all := c.others(nil)
		write(all, 0, 2).Wait()
		c.run("kill", fmt.Sprint(down))
		write(c.others([]int{down}), 2, 4).Wait()
		running := write(c.others([]int{down}), 4, 5)
		c.run("start", fmt.Sprint(down))
		running.Wait()
		write(all, 5, 6).Wait()
		c.awaitConvergence(1, func(v convergence) bool { return v.Hints == 0 })

		for k := range keyCount {
			key := fmt.Sprint("key-", k)
			for _, i := range all {
				var fields map[string]int
				a := c.doKey(200, "GET", i, key, "?consistency=one", "")
				if err := json.Unmarshal(a.body, &fields); err != nil || len(fields) != writers*writes {
					t.Errorf("%s at n%d: %s, want %d fields\n%s", key, i, a.body, writers*writes, c.explain("b", key))
				}
			}
		}
	})
}
