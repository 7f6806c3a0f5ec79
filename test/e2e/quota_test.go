package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"starling/client"
	"starling/client/admin"
	"starling/internal/waittest"
)

var quotaEnv = []string{"STARLING_PARTITIONS=16"}

// With quotaEnvWithoutRepair, an owner never receives the writes that it has missed.
var quotaEnvWithoutRepair = []string{"STARLING_PARTITIONS=16", "STARLING_HINTS_ENABLED=false",
	"STARLING_ANTIENTROPY_ENABLED=false", "STARLING_READ_REPAIR_ENABLED=false"}

var kilobyte = strings.Repeat("x", 1000)

func keyPath(bucket string, key any) string { return fmt.Sprint("/v1/buckets/", bucket, "/keys/", key) }

func getDocument[T any](c *cluster, path string) (doc T) {
	c.t.Helper()
	noError(c.t, json.Unmarshal(c.do(http.StatusOK, "GET", 1, path, "").body, &doc))
	return doc
}

// bucketAt returns the document of a bucket at node i.
func (c *cluster) bucketAt(i int, bucket, query string) (b client.Bucket) {
	c.t.Helper()
	noError(c.t, json.Unmarshal(c.do(200, "GET", i, "/v1/buckets/"+bucket+query, "").body, &b))
	return b
}

// awaitUse waits until each of the nodes, or all of them, reports a use that isWanted accepts.
func (c *cluster) awaitUse(bucket string, isWanted func(used int64) bool, nodes ...int) {
	c.t.Helper()
	if len(nodes) == 0 {
		nodes = c.others(nil)
	}

	for _, i := range nodes {
		waittest.NoError(c.t, fmt.Sprintf("the use of %s at n%d", bucket, i), func() error {
			if q := c.bucketAt(i, bucket, "").Quota; q == nil || q.Counting || !isWanted(q.UsedBytes) {
				return fmt.Errorf("the quota is %+v", q)
			}
			return nil
		})
	}
}

// overQuota returns the number of writes that top shows as refused by a quota.
func (c *cluster) overQuota() int { return int(getDocument[admin.Top](c, "/v1/top").Total.OverQuota) }

// awaitOverQuota waits until top shows n refused writes. A response can precede its record.
func (c *cluster) awaitOverQuota(n int) {
	c.t.Helper()
	waittest.NoError(c.t, "top to count the refused writes", func() error {
		if got := c.overQuota(); got != n {
			return fmt.Errorf("top shows %d refused writes, want %d", got, n)
		}
		return nil
	})
}

// awaitExactUse waits until the use and the bookkeeping add up to the result of an exact count at
// all nodes, and returns the use.
func (c *cluster) awaitExactUse(bucket string) (used int64) {
	c.t.Helper()
	for _, i := range c.others(nil) {
		waittest.NoError(c.t, fmt.Sprintf("the use of %s at n%d", bucket, i), func() error {
			q, want := c.bucketAt(i, bucket, "").Quota, c.bucketAt(1, bucket, "?count=exact").Usage.Bytes
			if q == nil || q.Counting || q.UsedBytes+q.BookkeepingBytes != want {
				return fmt.Errorf("the quota is %+v, but the count is %d", q, want)
			}
			used = q.UsedBytes
			return nil
		})
	}
	return used
}

func (c *cluster) setQuota(bucket string, maxBytes any) {
	c.t.Helper()
	c.do(200, "PATCH", 1, "/v1/buckets/"+bucket+"?confirm="+bucket, fmt.Sprintf(`{"max_bytes":%v}`, maxBytes))
}

// exceedQuota gives a bucket with data a quota that no delete can free.
func (c *cluster) exceedQuota(bucket string) {
	c.t.Helper()
	c.setQuota(bucket, 1)
	c.awaitUse(bucket, func(used int64) bool { return used > 0 })
}

// wantOverQuota sends a write, which must be rejected because of a quota.
func (c *cluster) wantOverQuota(method string, i int, path, body string, header ...string) problem {
	c.t.Helper()
	return c.wantQuotaProblem(method+" "+path, c.do(422, method, i, path, body, header...))
}

// wantQuotaProblem checks that a is the rejection of the described write by a quota.
func (c *cluster) wantQuotaProblem(write string, a response) problem {
	c.t.Helper()
	p := a.problem(c.t)
	if a.StatusCode != 422 || p.Type != "/problems/quota-exceeded" || p.MaybeApplied != nil && *p.MaybeApplied {
		c.t.Fatalf("%s fails with %+v", write, p)
	}
	return p
}

// wantSuccess sends a request, which must have a status of 2xx.
func (c *cluster) wantSuccess(method string, i int, path, body string, header ...string) response {
	c.t.Helper()
	a, err := c.try(method, i, path, body, header...)
	if err != nil || a.StatusCode/100 != 2 {
		c.t.Fatalf("%s %s at n%d: %v, %s", method, path, i, err, a.body)
	}
	return a
}

// putUntilRejected writes a kilobyte through the nodes in turn, one every pause, until a quota
// rejects it. It returns the number of keys written. It requires virtual time.
func (c *cluster) putUntilRejected(path func(n int) string, pause time.Duration) (n int) {
	c.t.Helper()
	for ; n < 2000; n++ {
		a, err := c.try("PUT", 1+n%c.n, path(n), kilobyte)
		if noError(c.t, err); a.StatusCode != http.StatusNoContent {
			// A second attempt might succeed at another owner, whose estimate is older.
			c.wantQuotaProblem("PUT "+path(n), a)
			return n
		}
		time.Sleep(pause)
	}

	c.t.Fatal("no write was rejected")
	return n
}

func TestQuotaRejectsOnlyGrowth(t *testing.T) {
	simulate(t, 4, quotaEnv, func(t *testing.T, c *cluster) {
		const medium, large, small = `{"a":"medium","b":[1,2]}`, `{"a":"a much larger value","b":[1,2]}`, `{"a":"s"}`

		for _, mode := range []string{"siblings", "lww", "map", "linearizable"} {
			c.declare(mode, `{"conflicts":"`+mode+`","indexes":{"by_b":["/b"]}}`)
			for i := 1; i <= c.n; i++ {
				c.wantSuccess("PUT", i, keyPath(mode, i), medium, "Idempotency-Key", "applied")
			}
			c.wantSuccess("PUT", 1, keyPath(mode, "kept"), medium)
			c.exceedQuota(mode)
			before := c.awaitExactUse(mode)

			// These requests pass through every node, so one of them is forwarded.
			for i := 1; i <= c.n; i++ {
				for _, id := range [][]string{nil, {"Idempotency-Key", "rejected"}} {
					c.wantOverQuota("PUT", i, keyPath(mode, "new"), "{}", id...)
					c.wantOverQuota("PUT", i, keyPath(mode, 1), large, id...)
					c.wantOverQuota("PUT", i, keyPath(mode, 1), `{"a":"","b":[1,2,3,4,5]}`, id...) // more entries
				}
				c.do(204, "DELETE", i, keyPath(mode, "absent"), "")
				c.do(404, "GET", i, keyPath(mode, "new"), "")
			}

			if after := c.awaitExactUse(mode); after != before {
				t.Errorf("%s: rejected writes have changed the size from %d to %d", mode, before, after)
			}

			for i := 1; i <= c.n; i++ {
				path := keyPath(mode, i)
				if a := c.do(200, "GET", i, path, ""); string(a.body) != medium {
					t.Errorf("%s: the value is %s", mode, a.body)
				}

				c.wantSuccess("PUT", i, path, small)
				c.wantSuccess("PUT", i%c.n+1, path, medium, "Idempotency-Key", "applied")
				c.do(204, "DELETE", i, path, "")
				c.wantOverQuota("PUT", i, path, small)
			}

			c.setQuota(mode, "null")
			c.wantSuccess("PUT", 2, keyPath(mode, "new"), "{}", "Idempotency-Key", "rejected")
		}
	})
}

func TestQuotaAndEdits(t *testing.T) {
	simulate(t, 3, quotaEnv, func(t *testing.T, c *cluster) {
		for _, mode := range []string{"map", "linearizable"} {
			c.declare(mode, `{"conflicts":"`+mode+`"}`)
			path := keyPath(mode, "k")
			const increment = `[{"op":"increment","path":"/n","delta":1}]`

			c.wantSuccess("PUT", 1, path, `{"a":1,"b":2}`)
			c.wantSuccess("PATCH", 1, path, increment, "Idempotency-Key", "applied")
			c.exceedQuota(mode)

			c.wantOverQuota("PATCH", 2, path, `{"c":3}`)
			c.wantOverQuota("PATCH", 2, keyPath(mode, "new"), `{"c":3}`)
			c.wantSuccess("PATCH", 2, path, increment, "Idempotency-Key", "applied")
			c.wantSuccess("PATCH", 2, path, `{"a":null}`, "Idempotency-Key", "shrink")
			c.wantSuccess("PATCH", 2, path+"?ttl=1h", `{}`, "Idempotency-Key", "renew")

			if a := c.do(200, "GET", 3, path, ""); string(a.body) != `{"b":2,"n":1}` {
				t.Errorf("%s: the value is %s", mode, a.body)
			}
		}

		c.declare("counter", `{"conflicts":"counter"}`)
		k := count{c, "counter", "k"}
		k.add(1, 1, "applied", "")
		c.exceedQuota("counter")

		c.wantOverQuota("POST", 2, k.path()+"/add", `{"delta":9}`, "Idempotency-Key", "another digit")
		c.wantOverQuota("POST", 2, keyPath("counter", "new/add"), `{"delta":1}`)
		k.add(2, 1, "applied", "")
		k.add(2, 1, "the same size", "")
		k.want(3, 2)
		c.do(204, "DELETE", 3, k.path(), "")
	})
}

func TestQuotaLetsALeaseBeRenewed(t *testing.T) {
	simulate(t, 3, quotaEnv, func(_ *testing.T, c *cluster) {
		c.declare("locks", `{"conflicts":"linearizable"}`)
		held := c.wantSuccess("PUT", 1, keyPath("locks", "held?ttl=10s"), "owner", "If-None-Match", "*")
		c.exceedQuota("locks")

		for i := range 30 {
			held = c.wantSuccess("PUT", 1+i%3, keyPath("locks", "held?ttl=10s"), "owner",
				"If-Match", held.Header.Get("ETag"), "Idempotency-Key", fmt.Sprint(i))
		}

		c.do(412, "PUT", 2, keyPath("locks", "held?ttl=10s"), "a rival", "If-None-Match", "*")
		c.wantOverQuota("PUT", 2, keyPath("locks", "free?ttl=10s"), "owner", "If-None-Match", "*")
		c.do(204, "DELETE", 3, keyPath("locks", "held"), "", "If-Match", held.Header.Get("ETag"))
	})
}

func TestQuotaOnTheRedisPort(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"redis", "linearizable"} {
		t.Run(mode, func(t *testing.T) {
			simulate(t, 4, quotaEnv, func(t *testing.T, c *cluster) {
				c.declare("redis", `{"conflicts":"`+mode+`"}`)
				c.redis(1, "SET", "lock", "token")
				c.redis(1, "SET", "text", "value")
				c.redis(1, "HSET", "hash", "a", "1", "b", "2")
				c.redis(1, "SADD", "set", "a", "b")
				c.exceedQuota("redis")

				rejected := []string{
					"SET new v", "MSET new v", "INCR new", "SET text longer-value", "HSET hash c 3",
					"SADD set c",
				}
				accepted := []string{
					"GET text", "PEXPIRE lock 60000", "SET lock token PX 60000", "SET text v", "HDEL hash a",
					"SREM set a", "DEL text",
				}
				if mode == "linearizable" {
					rejected = append(rejected, "SETNX new v", "EVAL return(redis.call('SET',KEYS[1],'v')) 1 new")
					accepted = append(accepted, "EVAL return(redis.call('PEXPIRE',KEYS[1],9000)) 1 lock")
				}

				before := c.overQuota()
				for i := 1; i <= c.n; i++ {
					conn := c.dialRedis(i)
					for _, command := range rejected {
						if _, err := conn.Do(strings.Fields(command)...); !strings.Contains(fmt.Sprint(err), "OOM ") {
							t.Errorf("%s at n%d returns the error %v", command, i, err)
						}
					}
					conn.Close()
				}

				for n, command := range accepted {
					c.redis(1+n%c.n, strings.Fields(command)...)
				}
				c.awaitOverQuota(before + c.n*len(rejected))
			})
		})
	}
}

func TestQuotaInABatch(t *testing.T) {
	simulate(t, 4, quotaEnv, func(t *testing.T, c *cluster) {
		c.declare("b", `{"conflicts":"siblings"}`)
		c.do(204, "PUT", 1, keyPath("b", "old"), "value")
		c.exceedQuota("b")

		before := c.overQuota()
		c.do(422, "PUT", 1, keyPath("b", "new"), "v")
		for i := 1; i <= c.n; i++ {
			a := c.do(200, "POST", i, "/v1/buckets/b/batch",
				`{"operations":[{"op":"put","key":"new","value":"v"},{"op":"put","key":"old","value":"v"}]}`,
				"Content-Type", "application/json")

			var doc struct{ Results []struct{ Status int } }
			noError(t, json.Unmarshal(a.body, &doc))
			if len(doc.Results) != 2 || doc.Results[0].Status != 422 || doc.Results[1].Status/100 != 2 {
				t.Errorf("the batch at n%d returns %s", i, a.body)
			}
		}
		c.awaitOverQuota(before + 1 + c.n)
	})
}

// The first attempt has reached only the other owners, so the coordinator must ask them.
func TestQuotaAcceptsARetryAtAnOwnerThatMissedTheWrite(t *testing.T) {
	simulate(t, 3, quotaEnvWithoutRepair, func(_ *testing.T, c *cluster) {
		modes := []string{"siblings", "lww", "map", "linearizable"}
		for _, mode := range modes {
			c.declare(mode, `{"conflicts":"`+mode+`","max_bytes":1}`)
		}

		c.run("stop", "3")
		for _, mode := range modes {
			c.wantSuccess("PUT", 1, keyPath(mode, "k"), `{"a":1}`, "Idempotency-Key", "applied")
		}
		c.run("start", "3")

		for _, mode := range modes {
			c.awaitUse(mode, func(used int64) bool { return used > 0 })
			c.wantOverQuota("PUT", 3, keyPath(mode, "new"), `{"a":1}`, "Idempotency-Key", "rejected")
			c.wantSuccess("PUT", 3, keyPath(mode, "k"), `{"a":1}`, "Idempotency-Key", "applied")
		}
	})
}

func TestQuotaAcceptsARenewalAtAnOwnerThatMissedTheValue(t *testing.T) {
	simulate(t, 3, quotaEnvWithoutRepair, func(_ *testing.T, c *cluster) {
		c.declare("b", `{"max_bytes":1}`)
		c.run("stop", "3")
		seen := c.wantSuccess("PUT", 1, keyPath("b", "k"), kilobyte).Header.Get("X-Starling-Context")
		c.run("start", "3")

		c.awaitUse("b", func(used int64) bool { return used > 0 })
		c.wantSuccess("PUT", 3, keyPath("b", "k?ttl=1h"), kilobyte, "X-Starling-Context", seen)
		c.wantOverQuota("PUT", 3, keyPath("b", "k"), kilobyte, "X-Starling-Context", seen)
	})
}

func TestQuotaAcceptsADeleteAtAnOwnerThatMissedTheKey(t *testing.T) {
	simulate(t, 3, quotaEnvWithoutRepair, func(_ *testing.T, c *cluster) {
		modes := []string{"siblings", "lww", "map", "redis", "linearizable"}
		headers := [][]string{nil, {"Idempotency-Key", "first", "Idempotency-Age", "0"}, {"Idempotency-Key", "retry"}}
		for _, mode := range modes {
			c.declare(mode, `{"conflicts":"`+mode+`"}`)
		}

		c.run("stop", "3")
		for _, mode := range modes {
			for key := range headers {
				c.wantSuccess("PUT", 1, keyPath(mode, key), `{"a":1}`)
			}
		}
		c.run("start", "3")

		for _, mode := range modes {
			c.exceedQuota(mode)
			for key, header := range headers {
				c.do(204, "DELETE", 3, keyPath(mode, key), "", header...)
				c.do(404, "GET", 1, keyPath(mode, key), "")
			}
		}
	})
}

func TestTombstonesHaveTheirOwnLimit(t *testing.T) {
	simulate(t, 1, quotaEnv, func(t *testing.T, c *cluster) {
		c.declare("b", `{"conflicts":"lww","max_bytes":10000}`)
		c.wantSuccess("PUT", 1, keyPath("b", "live"), "value")
		before := c.awaitExactUse("b")

		for n := 0; c.bucketAt(1, "b", "").Quota.BookkeepingBytes < 32<<20 && n < 20_000; n += 500 {
			var ops []map[string]string
			for i := range 500 {
				ops = append(ops, map[string]string{"op": "delete", "key": fmt.Sprint(kilobyte, n+i)})
			}

			body, _ := json.Marshal(map[string]any{"operations": ops})
			c.do(200, "POST", 1, "/v1/buckets/b/batch", string(body), "Content-Type", "application/json")
		}

		p := c.wantOverQuota("PUT", 1, keyPath("b", "new"), "value")
		if used := c.awaitExactUse("b"); used != before || !strings.Contains(p.Detail, "too many tombstones") {
			t.Errorf("the use has gone from %d to %d, and the detail is %q", before, used, p.Detail)
		}
		if got := c.metric(1, "starling_bucket_bookkeeping_used_ratio", `bucket="b"`); got < 1 {
			t.Errorf("the metric reports %v of the limit", got)
		}

		c.wantOverQuota("PUT", 1, keyPath("b", "live?ttl=1h"), "value", "Idempotency-Key", "renewal")
		c.wantOverQuota("DELETE", 1, keyPath("b", "absent"), "")
		c.do(204, "DELETE", 1, keyPath("b", "live"), "")
	})
}

func TestIndexWaitsUntilItFitsIntoTheQuota(t *testing.T) {
	simulate(t, 5, quotaEnv, func(t *testing.T, c *cluster) {
		c.declare("b", `{"conflicts":"lww","max_bytes":20000}`)
		for i := range 100 {
			c.wantSuccess("PUT", 1, keyPath("b", i), `{"tags":[1,2,3,4,5,6,7,8,9],"n":1}`)
		}

		const query = "/v1/buckets/b/indexes/%s/count"
		c.do(200, "PATCH", 1, "/v1/buckets/b?confirm=b", `{"indexes":{"by_n":["/n"],"by_tag":["/tags"]}}`)
		waittest.Eventually(t, "a finding", func() bool {
			return strings.Contains(string(c.do(200, "GET", 2, "/v1/health", "").body), "index by_tag of bucket b")
		})
		c.awaitExactUse("b")
		if q := c.bucketAt(1, "b", "").Quota; q.NeededBytes <= q.MaxBytes {
			t.Errorf("the paused index needs a quota of %d bytes, and has %d", q.NeededBytes, q.MaxBytes)
		}

		c.wantSuccess("PUT", 1, keyPath("b", "new"), `{"tags":[1]}`)
		c.do(200, "POST", 1, fmt.Sprintf(query, "by_n"), "")
		c.do(503, "POST", 1, fmt.Sprintf(query, "by_tag"), "")

		c.setQuota("b", 200_000)
		waittest.Eventually(t, "the build", func() bool {
			a, err := c.try("POST", 1, fmt.Sprintf(query, "by_tag"), "")
			return err == nil && strings.Contains(string(a.body), `"count":101`)
		})
		c.awaitExactUse("b")
	})
}

func TestQuotaWritesResumeByThemselves(t *testing.T) {
	simulate(t, 4, quotaEnv, func(t *testing.T, c *cluster) {
		const quota = 20_000
		c.declare("b", fmt.Sprintf(`{"max_bytes":%d}`, quota))
		hasRoom := func(used int64) bool { return used < quota/2 }
		fill := func(prefix, query string) int {
			path := func(n int) string { return keyPath("b", fmt.Sprint(prefix, n, query)) }
			return c.putUntilRejected(path, time.Second)
		}

		n := fill("deleted", "")
		waittest.Eventually(t, "a finding", func() bool {
			return strings.Contains(string(c.do(200, "GET", 2, "/v1/health", "").body), "Bucket b uses all")
		})
		if got := c.metric(2, "starling_bucket_quota_used_bytes", `bucket="b"`); got < quota {
			t.Errorf("the metric reports %v bytes", got)
		}

		for i := range n {
			c.do(204, "DELETE", 1, keyPath("b", fmt.Sprint("deleted", i)), "")
		}
		c.awaitUse("b", func(used int64) bool { return used == 0 })

		fill("expired", "?ttl=25s")
		c.awaitUse("b", hasRoom)

		fill("dropped", "")
		c.do(204, "DELETE", 1, "/v1/buckets/b?confirm=b", "")
		c.declare("b", fmt.Sprintf(`{"max_bytes":%d}`, quota))
		c.do(204, "PUT", 1, keyPath("b", "k"), kilobyte)
		c.awaitExactUse("b")
	})
}

// The overshoot is what clients write in two seconds. For one partition key, it is a single write.
func TestQuotaOvershoot(t *testing.T) {
	simulate(t, 5, quotaEnv, func(t *testing.T, c *cluster) {
		const quota, writeBytes, writesPerSecond = 100_000, 1200, 20

		for bucket, overshoot := range map[string]int64{"spread": 2 * writesPerSecond, "skewed": 1} {
			c.declare(bucket, fmt.Sprintf(`{"max_bytes":%d,"partition_delimiter":"/"}`, quota))
			path := func(n int) string {
				return keyPath(bucket, fmt.Sprintf(map[string]string{"spread": "%d/k", "skewed": "one/%d"}[bucket], n))
			}

			n := c.putUntilRejected(path, time.Second/writesPerSecond)
			for i := range 3 * writesPerSecond {
				_, _ = c.try("PUT", 1+i%c.n, path(n+i), kilobyte) // Some nodes may still accept it.
				time.Sleep(time.Second / writesPerSecond)
			}

			if used := c.awaitExactUse(bucket); used < quota || used > quota+overshoot*writeBytes {
				t.Errorf("bucket %s uses %d bytes", bucket, used)
			}
			for i := range 20 {
				c.wantOverQuota("PUT", 1+i%c.n, keyPath(bucket, fmt.Sprint("other", i, "/k")), "v")
			}
		}
	})
}

func TestQuotaUseSurvivesFaultsAndTransfers(t *testing.T) {
	simulate(t, 5, quotaEnv, func(t *testing.T, c *cluster) {
		c.declare("b", `{"sloppy":true}`)
		for i := range 100 {
			c.do(204, "PUT", 1, keyPath("b", i)+"?consistency=all", kilobyte)
		}
		c.exceedQuota("b")

		want := c.awaitExactUse("b")
		wantUnchanged := func(nodes ...int) {
			t.Helper()
			for range 6 {
				time.Sleep(500 * time.Millisecond) // The time is virtual.
				for _, i := range nodes {
					if got := c.bucketAt(i, "b", "").Quota.UsedBytes; got != want {
						t.Fatalf("n%d reports %d bytes, want %d", i, got, want)
					}
				}
			}
		}

		c.onEach("kill", 2, 3, 4, 5)
		wantUnchanged(1)

		c.onEach("start", 2, 3, 4, 5)
		c.awaitExactUse("b")

		c.run("add")
		c.n++
		wantUnchanged(1, 2, 3, 4, 5)
		c.awaitExactUse("b")

		// The new member receives its partitions, although the bucket is over its quota.
		waittest.Eventually(t, "n6 is ready", func() bool {
			a, err := c.try("GET", 6, "/readyz", "")
			return err == nil && a.StatusCode == http.StatusOK
		})
		wantUnchanged(1, 6)
	})
}

func TestQuotaDoesNotStopRepair(t *testing.T) {
	env := append([]string{"STARLING_HINTS_ENABLED=false", "STARLING_READ_REPAIR_ENABLED=false"}, quotaEnv...)

	simulate(t, 3, env, func(_ *testing.T, c *cluster) {
		c.declare("b", `{"max_bytes":1}`)
		c.run("stop", "3")
		c.do(204, "PUT", 1, keyPath("b", "k"), kilobyte)
		c.run("start", "3")

		c.awaitUse("b", func(used int64) bool { return used > 0 })
		c.do(202, "POST", 3, "/v1/repair", "")
		time.Sleep(30 * time.Second) // The time is virtual.

		c.onEach("stop", 1, 2)
		c.do(200, "GET", 3, keyPath("b", "k")+"?consistency=one", "")
	})
}

// A fallback accepts a write while no owner is reachable, and its hint is delivered.
func TestQuotaIsNotCheckedByAFallback(t *testing.T) {
	simulate(t, 5, quotaEnv, func(_ *testing.T, c *cluster) {
		c.declare("b", `{"conflicts":"map"}`)
		c.wantSuccess("PUT", 1, keyPath("b", "old"), `{"a":1}`)
		c.exceedQuota("b")

		owners := c.owners(1, "b", "new")
		fallback := c.others(owners)[0]
		c.wantOverQuota("PATCH", fallback, keyPath("b", "new"), `{"a":1}`)

		c.onEach("stop", owners...)
		c.wantSuccess("PATCH", fallback, keyPath("b", "new")+"?consistency=any", `{"a":1}`)
		c.onEach("start", owners...)

		c.awaitNoHints()
		c.do(200, "GET", owners[0], keyPath("b", "new")+"?consistency=all", "")
		c.awaitExactUse("b")
	})
}

func TestUndeclaredBucketsShareOneQuota(t *testing.T) {
	env := append([]string{"STARLING_UNDECLARED_MAX_BYTES=20000"}, quotaEnv...)

	simulate(t, 4, env, func(t *testing.T, c *cluster) {
		c.declare("declared", `{"conflicts":"siblings"}`)
		for i := range 30 {
			c.do(204, "PUT", 1, keyPath("declared", i), kilobyte)
		}

		n := c.putUntilRejected(func(n int) string { return keyPath(fmt.Sprint("invented", n), "k") }, time.Second)
		if n < 16 || n > 20 {
			t.Errorf("%d buckets took a kilobyte each", n)
		}

		c.awaitUse("another", func(used int64) bool { return used >= 20_000 })
		p := c.wantOverQuota("PUT", 1, keyPath("another", "k"), "v")
		if !strings.Contains(p.Detail, "undeclared_max_bytes") {
			t.Errorf("the detail is %q", p.Detail)
		}
		c.do(204, "PUT", 1, keyPath("declared", "k"), kilobyte)

		// A bucket stops counting once it is declared or dropped.
		c.do(200, "PUT", 1, "/v1/buckets/invented0?confirm=invented0", `{}`)
		c.do(204, "DELETE", 1, "/v1/buckets/invented1?confirm=invented1", "")
		c.awaitUse("another", func(used int64) bool { return used < 19_000 })
		c.do(204, "PUT", 1, keyPath("invented1", "k"), "v")
	})
}

func TestRestoreKeepsAndExceedsAQuota(t *testing.T) {
	withOperator(t, 4, func(t *testing.T, c *cluster, o *operator) {
		modes := []string{"siblings", "linearizable"}
		for _, mode := range modes {
			c.declare(mode, `{"conflicts":"`+mode+`"}`)
			for i := range 11 {
				c.wantSuccess("PUT", 1, keyPath(mode, i), "value")
			}
			c.exceedQuota(mode)
		}
		o.job(admin.JobCreate, admin.BackupRequest{})

		for _, mode := range modes {
			c.do(204, "DELETE", 1, "/v1/buckets/"+mode+"?confirm="+mode, "")
		}
		if job := o.job(admin.JobRestore, admin.BackupRequest{Buckets: modes}); job.Keys != 22 {
			t.Errorf("the summary is %+v", job)
		}

		// This restore begins when every node knows that the buckets are over their quotas.
		for _, mode := range modes {
			for i := range 10 {
				c.do(204, "DELETE", 1, keyPath(mode, i), "")
			}
			c.awaitUse(mode, func(used int64) bool { return 0 < used && used < 120 })
			c.wantOverQuota("PUT", 2, keyPath(mode, 0), "value")
		}
		if job := o.job(admin.JobRestore, admin.BackupRequest{Undelete: true}); job.Keys != 20 {
			t.Errorf("the summary is %+v", job)
		}
	})
}

func testConsoleShowsQuotas(b *browser) {
	c := startCluster(b.t, 1, "STARLING_UNDECLARED_MAX_BYTES=1MiB")
	c.declare("full", `{"max_bytes":2048}`)
	c.declare("low", `{"max_bytes":2560}`)
	c.declare("unlimited", `{"conflicts":"lww"}`)
	for _, bucket := range []string{"full", "low", "unlimited", "undeclared"} {
		c.do(204, "PUT", 1, keyPath(bucket, "k"), kilobyte+kilobyte)
	}
	c.awaitExactUse("full")

	b.visit(c.url(1, "/#/buckets"))
	b.waitFor("a full quota", text(".bucket-table", "KiB of 2.0 KiB"))
	b.waitFor("the shared quota", text(".bucket-table", "of 1.0 MiB"))
	b.inspect("bucket-quotas")

	b.visit("about:blank") // The page must stop polling before its node stops.
	b.wantNoConsoleErrors()
}
