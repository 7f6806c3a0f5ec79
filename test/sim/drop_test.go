package sim

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/cryptotest"
	"testing/synctest"
	"time"

	"starling/internal/skiptest"
	"starling/lab/clients"
)

const declareLinearizable = `{"conflicts":"linearizable"}`

func withCluster(t *testing.T, nodes int, test func(c *Cluster), settings ...string) {
	withClusterOf(t, Options{Nodes: nodes, Settings: settings}, test)
}

func withClusterOf(t *testing.T, o Options, test func(c *Cluster)) {
	o.Seed = 1
	cryptotest.SetGlobalRandom(t, o.Seed)
	synctest.Test(t, func(t *testing.T) {
		c := New(t, o)
		defer c.StopAll()
		test(c)
	})
}

// split cuts the links between the given nodes and all others.
func (c *Cluster) split(side ...int) {
	var links []link
	for _, a := range side {
		for b := 1; b <= c.size(); b++ {
			if !slices.Contains(side, b) {
				links = append(links, link{c.ip(a), c.ip(b)}, link{c.ip(b), c.ip(a)})
			}
		}
	}
	c.net.cut(links...)
}

// rejoin heals the network and waits until all nodes have exchanged maps.
func (c *Cluster) rejoin() {
	c.t.Helper()
	c.net.heal()
	c.await("the cluster has settled", c.checkInSync)

	for i := 1; i <= c.size(); i++ {
		c.await("a node reaches all others", func() error {
			a := c.request(i, "PUT", "/v1/buckets/probe?confirm=probe", `{"ttl":"1h"}`)
			if a.Status != http.StatusOK || strings.Contains(string(a.Body), "pending") {
				return fmt.Errorf("n%d: %s", i, a.Body)
			}
			return nil
		})
	}
}

func (c *Cluster) drop(i int, bucket string) clients.Response {
	return c.request(i, "DELETE", "/v1/buckets/"+bucket+"?confirm="+bucket, "")
}

// putAfterDrop makes a strict put. If a drop makes the bucket refuse it, putAfterDrop declares the
// bucket and repeats the put.
func (c *Cluster) putAfterDrop(i int, bucket, key string) clients.Response {
	path := "/v1/buckets/" + bucket + "/keys/" + key + strict
	if a := c.request(i, "PUT", path, "v"); a.Status != http.StatusUnprocessableEntity {
		return a
	}

	c.declareDefaults(i, bucket)
	return c.request(i, "PUT", path, "v")
}

func (c *Cluster) declareDefaults(i int, bucket string) {
	c.t.Helper()
	c.awaitStatus(200, i, "PUT", "/v1/buckets/"+bucket+"?confirm="+bucket, "{}")
}

// awaitStatus repeats a request until the response is not a 5xx, and checks its status.
func (c *Cluster) awaitStatus(want, i int, method, path, body string) {
	c.t.Helper()
	c.await("a node responds", func() error {
		a := c.request(i, method, path, body)
		if a.Status == 0 || a.Status >= 500 {
			return fmt.Errorf("%s %s at n%d: %d %s", method, path, i, a.Status, a.Body)
		}
		if a.Status != want {
			c.t.Fatalf("%s %s at n%d: %d %s, want %d", method, path, i, a.Status, a.Body, want)
		}
		return nil
	})
}

func (c *Cluster) wantRejected(a clients.Response) {
	c.t.Helper()
	if a.Status != http.StatusServiceUnavailable || a.IsInDoubt() {
		c.t.Fatalf("got %d %s, want a 503 that says that nothing changed", a.Status, a.Body)
	}
}

// With three replicas, each side of a 3|2 split lacks a majority for some partitions. With five,
// the larger side has a majority for all of them.
func TestDropBucketOnEachSideOfPartition(t *testing.T) {
	skiptest.Slow(t)

	for _, replicas := range []int{3, 5} {
		withCluster(t, 5, func(c *Cluster) {
			for _, wait := range []time.Duration{0, time.Minute} { // before and after the failure detector notices
				for _, at := range []int{1, 5} {
					bucket := fmt.Sprintf("b-%d-%v", at, wait)
					key := "/v1/buckets/" + bucket + "/keys/k"
					c.awaitStatus(204, 1, "PUT", key+"?consistency=all&sloppy=false", "old")
					c.split(4, 5)
					time.Sleep(wait)

					want := 200
					if a := c.drop(at, bucket); replicas == 3 || at == 5 {
						c.wantRejected(a)
					} else if want = 404; a.Status != 200 || !strings.Contains(string(a.Body), `["n4","n5"]`) {
						c.t.Fatalf("the majority's drop: %d %s", a.Status, a.Body)
					} else if a := c.request(5, "PUT", key+strict, "late"); a.Status/100 == 2 {
						c.t.Fatal("the minority acknowledged a strict write to the dropped bucket")
					}

					c.rejoin()
					for i := 1; i <= 5; i++ {
						c.awaitStatus(want, i, "GET", key+strict, "")
					}
				}
			}
		}, fmt.Sprint("STARLING_REPLICAS=", replicas))
	}
}

// The dropping node is cut off at every point of the drop in turn, and sometimes also crashes.
// Whatever the outcome is, the strict writes that the majority acknowledges afterwards must
// survive.
func TestInterruptedDropKeepsLaterWrites(t *testing.T) {
	skiptest.Slow(t)

	withCluster(t, 3, func(c *Cluster) {
		seen := map[string]int{}
		for step := 0; seen["done"] < 4; step++ {
			bucket := fmt.Sprint("b", step)
			keys := "/v1/buckets/" + bucket + "/keys/"
			if step%2 == 1 {
				c.awaitStatus(200, 1, "PUT", "/v1/buckets/"+bucket, declareLinearizable)
			}

			c.awaitStatus(204, 2, "PUT", keys+"old"+strict, "v")
			time.AfterFunc(time.Duration(step)*maxDelay/4, func() { c.split(1) })
			a := c.drop(1, bucket)
			outcome := "refused"
			if a.Status/100 == 2 {
				outcome = "done"
			} else if a.IsInDoubt() {
				outcome = "unknown"
			}

			seen[outcome]++
			time.Sleep(time.Second)
			if step%3 == 0 {
				c.Kill(1)
			}

			later := c.putAfterDrop(2, bucket, "later")
			if later.Status != 204 {
				seen["suspended"]++
				if outcome == "done" || !strings.Contains(string(later.Body), "suspended") {
					c.t.Fatalf("step %d: a write after a drop that is %s: %s", step, outcome, later.Body)
				}
			}

			if later.Status != 204 && seen["suspended"]%2 == 0 { // a second drop lifts the suspension
				c.awaitStatus(200, 2, "DELETE", "/v1/buckets/"+bucket+"?confirm="+bucket, "")
				c.putAfterDrop(2, bucket, "probe")
				c.awaitStatus(204, 2, "PUT", keys+"later"+strict, "v")
				outcome, later.Status = "done", 204
			}

			c.net.heal()
			if step%3 == 0 {
				c.Start(1)
			}

			c.rejoin()
			c.putAfterDrop(3, bucket, "probe")
			c.awaitStatus(204, 3, "PUT", keys+"last"+strict, "v")
			if later.Status == 204 {
				c.awaitStatus(200, 1, "GET", keys+"later"+strict, "")
			}
			if want, known := map[string]int{"done": 404, "refused": 200}[outcome]; known {
				c.awaitStatus(want, 1, "GET", keys+"old"+strict, "")
			}
		}

		if seen["refused"] == 0 || seen["unknown"] == 0 || seen["suspended"] < 2 {
			c.t.Errorf("the cuts did not reach every phase: %v", seen)
		}
	})
}

// A member that is cut off cannot learn the mode, and acknowledges writes with w=1.
func TestLinearizableModeRequiresAllMembers(t *testing.T) {
	withCluster(t, 3, func(c *Cluster) {
		const bucket, key = "/v1/buckets/b", "/v1/buckets/b/keys/k"
		c.split(3)
		c.wantRejected(c.request(1, "PUT", bucket, declareLinearizable))
		c.awaitStatus(204, 3, "PUT", key+"?w=1", "v")
		c.net.heal()
		c.awaitStatus(409, 1, "PUT", bucket, declareLinearizable)
		c.rejoin()
		c.awaitStatus(200, 1, "GET", key+"?consistency=all", "")
	})
}

// Only a fallback has the write, so no listing shows it.
func TestLinearizableModeRejectedWhileHintsExist(t *testing.T) {
	withKeyFixture(t, func(s *keyFixture) {
		holder := 1
		for slices.Contains(s.owners, holder) {
			holder++
		}

		s.split(holder)
		s.awaitStatus(204, holder, "PUT", fixtureKeyPath+"?consistency=any", "v")
		s.net.heal()
		s.awaitStatus(409, holder, "PUT", "/v1/buckets/b", declareLinearizable)

		s.await("the hint is delivered", func() error {
			if a := s.request(holder, "GET", fixtureKeyPath+strict, ""); a.Status != http.StatusOK {
				return fmt.Errorf("%d %s", a.Status, a.Body)
			}
			return nil
		})
	})
}

// A write that races with the declaration lands in the linearizable bucket, or prevents the
// declaration.
func TestWriteDuringModeChangeIsNotLost(t *testing.T) {
	withCluster(t, 3, func(c *Cluster) {
		seen := map[int]int{}
		for step := 0; seen[200] < 20; step++ {
			bucket := fmt.Sprint("/v1/buckets/b", step)
			declared := make(chan int, 2)
			for i := range 1 + step%2 { // applications may declare the same bucket at once
				go func() { declared <- c.request(1+i, "PUT", bucket, declareLinearizable).Status }()
			}

			time.Sleep(time.Duration(step) * maxDelay / 4)
			if a := c.request(3, "PUT", bucket+"/keys/k?w=1", "v"); a.Status != 204 {
				c.t.Fatalf("step %d: %d %s", step, a.Status, a.Body)
			}

			for range 1 + step%2 {
				seen[<-declared]++
			}
			c.awaitStatus(200, 1, "GET", bucket+"/keys/k?consistency=all", "")
		}

		if len(seen) != 2 || seen[409] == 0 {
			c.t.Errorf("the declarations got these statuses: %v, want some 200 and some 409", seen)
		}
	})
}

// Source: "Dropping a bucket" in docs/build/buckets.md.
func TestDroppedBucketRefusesEveryWrite(t *testing.T) {
	withCluster(t, 3, func(c *Cluster) {
		const b = "/v1/buckets/b"
		c.awaitStatus(200, 1, "PUT", b, `{"conflicts":"map"}`)
		c.drop(1, "b")
		c.drop(2, "b") // A repeated drop does not end the refusal, and neither does a restart.
		c.Kill(3)
		c.Start(3)
		c.rejoin()

		for _, r := range [][3]string{
			{"PUT", "/keys/k", "v"},
			{"DELETE", "/keys/k", ""},
			{"PATCH", "/keys/k", `{"a":1}`},
			{"POST", "/keys/k/add", `{"delta":1}`},
			{"PATCH", "?confirm=b", `{"ttl":"1h"}`}, // It would declare the bucket with the wrong mode.
			{"DELETE", "/keys?prefix=k&confirm=b", ""},
			{"POST", "/batch", `{"operations":[{"op":"delete","key":"k"}]}`},
		} {
			body := string(c.request(3, r[0], b+r[1], r[2]).Body)
			if !strings.Contains(body, "/problems/bucket-dropped") || !strings.Contains(body, "bucket create b") {
				c.t.Errorf("the request %v returned %s, want bucket-dropped and advice to create the bucket", r, body)
			}
		}

		c.awaitStatus(404, 3, "GET", b+"/keys/k", "")
		c.declareDefaults(1, "b")
		c.awaitStatus(204, 3, "PUT", b+"/keys/k", "v")
	})
}

// A write that waits for a drop must not continue in the next incarnation.
func TestWriteDuringADropDoesNotRecreateTheBucket(t *testing.T) {
	withCluster(t, 3, func(c *Cluster) {
		for step := range 30 {
			name := fmt.Sprint("b", step)
			b := "/v1/buckets/" + name
			c.declareDefaults(1, name)

			var calls sync.WaitGroup
			calls.Go(func() { c.drop(1, name) })
			time.Sleep(time.Duration(step) * maxDelay / 4)
			calls.Go(func() { c.request(2, "PUT", b+"/keys/k", "v") })
			calls.Go(func() { c.request(3, "POST", b+"/batch", `{"operations":[{"op":"put","key":"k","value":"v"}]}`) })
			calls.Wait()

			c.awaitStatus(404, 1, "GET", b+"/keys/k?consistency=all", "")
		}
	})
}

// The purge that frees the name of an undeclared bucket must not end a refusal ("Dropping a bucket"
// in docs/design/buckets.md).
func TestRefusalOutlastsThePurgeOfOtherDrops(t *testing.T) {
	withCluster(t, 1, func(c *Cluster) {
		c.declareDefaults(1, "declared")
		for _, name := range []string{"declared", "plain"} {
			c.awaitStatus(204, 1, "PUT", "/v1/buckets/"+name+"/keys/k", "v")
			c.drop(1, name)
		}

		time.Sleep(time.Hour) // of virtual time

		body := string(c.request(1, "GET", "/v1/buckets/plain", "").Body)
		if !strings.Contains(body, `"incarnation":0`) {
			c.t.Errorf("the drop of the undeclared bucket was not purged: %s", body)
		}
		c.awaitStatus(422, 1, "PUT", "/v1/buckets/declared/keys/k", "v")
	})
}

// Each partition has only one owner in the zone of n3 and n4, so a drop succeeds without them.
func TestBucketIsNotCreatedAgainWhileItsOldWritesCanSucceed(t *testing.T) {
	withLargeZone(t, func(c *Cluster) {
		const declare = "/v1/buckets/b?confirm=b"
		c.declareDefaults(1, "b")
		c.split(3, 4)

		if a := c.drop(1, "b"); a.Status != 200 {
			t.Fatalf("the drop has returned %d %s", a.Status, a.Body)
		}
		c.wantRejected(c.request(1, "PUT", declare, "{}"))
		c.wantRejected(c.drop(1, "undeclared"))

		c.rejoin()
		c.split(4)
		c.awaitStatus(200, 1, "PUT", declare, `{"consistency":"one"}`)

		// One member is enough for the writes to this bucket.
		c.awaitStatus(200, 1, "DELETE", declare, "")
		c.wantRejected(c.request(1, "PUT", declare, "{}"))
	})
}
