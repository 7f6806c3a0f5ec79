package sim

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"starling/client/admin"
	"starling/internal/skiptest"
	"starling/store/datatype"
)

// Each test in this file causes an anomaly from docs/reference/guarantees.md, and shows that the
// remedy on that page prevents or ends it.

// awaitBody waits until a read of the key k at node i succeeds, and checks its value.
func (c *Cluster) awaitBody(i int, query, want string) {
	c.t.Helper()
	c.await("a read to succeed", func() error {
		a := c.request(i, "GET", fixtureKeyPath+query, "")
		if a.Status == 0 || a.Status >= 500 {
			return fmt.Errorf("%d %s", a.Status, a.Body)
		}
		if string(a.Body) != want {
			c.t.Errorf("n%d reads %s, want %s", i, a.Body, want)
		}
		return nil
	})
}

// The large side of a partition increments a counter and renews its key. The small side then
// assigns the counter, and reads the key after its original expiry.
func TestStrictBucketMissesNoWriteOrRenewal(t *testing.T) {
	for _, tc := range []struct {
		isSloppy         bool
		assignment, read int
		merged           string
	}{
		{isSloppy: true, assignment: 200, read: 404, merged: `{"a":1,"n":13}`},
		{isSloppy: false, assignment: 503, read: 503, merged: `{"a":1,"n":10}`},
	} {
		t.Run(fmt.Sprint("sloppy=", tc.isSloppy), func(t *testing.T) {
			withCluster(t, 4, func(c *Cluster) {
				c.declare("b", fmt.Sprintf(`{"conflicts":"map","sloppy":%v}`, tc.isSloppy))
				owners, fallback := c.ownersOf("b", "k")
				small, large := owners[0], owners[1]
				c.awaitStatus(200, small, "PATCH", fixtureKeyPath+"?ttl=90s&consistency=all", `{"a":1}`)

				c.split(small, fallback)
				time.Sleep(time.Minute) // Each side now considers the other down.
				c.awaitStatus(200, large, "PATCH", fixtureKeyPath+"?ttl=1h",
					`[{"op":"increment","path":"/n","delta":10}]`)
				if a := c.request(small, "PATCH", fixtureKeyPath, `{"n":3}`); a.Status != tc.assignment {
					c.t.Errorf("the assignment returned %d %s, want %d", a.Status, a.Body, tc.assignment)
				}

				time.Sleep(time.Minute)
				c.awaitBody(large, strict, `{"a":1,"n":10}`)
				if a := c.request(small, "GET", fixtureKeyPath, ""); a.Status != tc.read {
					c.t.Errorf("the read returned %d %s, want %d", a.Status, a.Body, tc.read)
				}

				c.net.heal()
				c.awaitBody(small, "?consistency=all&sloppy=false", tc.merged)
			}, fewPartitions)
		})
	}
}

// An owner receives a SET just after it is cut off, and the other side then increments the key.
func TestLinearizablePrefixKeepsIncrementsAfterAnUncertainSet(t *testing.T) {
	withCluster(t, 3, func(c *Cluster) {
		c.declare("redis", `{"conflicts":"redis"}`)
		c.declare("exact", `{"conflicts":"linearizable"}`)

		for _, tc := range []struct{ bucket, key, want string }{{"redis", "k", "100"}, {"exact", "exact:k", "1"}} {
			owners, _ := c.ownersOf(tc.bucket, tc.key)
			c.redis(owners[0], "SET "+tc.key+" 0")

			c.split(owners[0])
			failure := c.redis(owners[0], "SET "+tc.key+" 100")
			time.Sleep(time.Minute) // Each side now considers the other down.
			if n := c.redis(owners[1], "INCR "+tc.key); n != "1" || failure == "OK" {
				c.t.Fatalf("%s: SET replied %s, and INCR replied %s", tc.key, failure, n)
			}

			c.reconnect()
			if got := c.redis(owners[0], "GET "+tc.key); got != tc.want {
				c.t.Errorf("%s is %s, want %s; SET replied %s", tc.key, got, tc.want, failure)
			}
		}
	}, fewPartitions, "STARLING_REDIS_PREFIXES=exact/exact:")
}

// slowRounds makes long waits in virtual time cheaper.
var slowRounds = []string{"STARLING_PARTITIONS=8", "STARLING_ANTIENTROPY_INTERVAL=2m", "STARLING_TOMBSTONES_MIN_AGE=2s"}

// awaitCleanupBlocked waits until n1 reports both RecordSpaceLow and a blocker of the purge, or
// neither. A blocker becomes the finding PurgeBlocked only after two hours.
func (c *Cluster) awaitCleanupBlocked(want bool) {
	c.t.Helper()
	c.poll(time.Minute, fmt.Sprint("blocked cleanup to be ", want), func() error {
		findings := getDocument[admin.Health](c, 1, "/v1/health").Findings
		blockers := getDocument[admin.Convergence](c, 1, "/v1/convergence").PurgeBlockers
		isLow := slices.ContainsFunc(findings, func(f admin.Finding) bool { return f.Name == "RecordSpaceLow" })
		if isLow != want || (len(blockers) > 0) != want {
			return fmt.Errorf("the findings are %+v, and the blockers %+v", findings, blockers)
		}
		return nil
	})
}

// wantCleanupOnlyAfter leaves a tombstone and idempotency records in the counter bucket b, and
// checks that they stay until remedy is called.
func (c *Cluster) wantCleanupOnlyAfter(remedy func()) {
	c.t.Helper()
	c.member(1).capacity.Store(20_000) // The records then use between half and all of their space.
	c.awaitStatus(200, 1, "POST", "/v1/buckets/b/keys/deleted/add", `{"delta":1}`)
	c.awaitStatus(204, 1, "DELETE", "/v1/buckets/b/keys/deleted", "")

	for i := range datatype.SettleAt {
		a := c.request(1, "POST", fixtureKeyPath+"/add", `{"delta":1}`, "Idempotency-Key", fmt.Sprint("edit-", i))
		if a.Status != 200 {
			c.t.Fatalf("add number %d returned %d %s, want 200", i, a.Status, a.Body)
		}
	}

	time.Sleep(datatype.DedupWindowMS * time.Millisecond)
	c.awaitCleanupBlocked(true)

	remedy()
	c.awaitCleanupBlocked(false)
	awaitPurge(&site{Cluster: c})
	c.awaitBody(1, "", fmt.Sprint(datatype.SettleAt))
}

func TestRemovingAMemberUnblocksCleanup(t *testing.T) {
	skiptest.Slow(t)

	withCluster(t, 3, func(c *Cluster) {
		c.declare("b", `{"conflicts":"counter"}`)
		c.Stop(3)
		c.wantCleanupOnlyAfter(func() { c.changeMember(1, "remove", 3) })
	}, slowRounds...)
}

func TestRemovingALinkUnblocksCleanup(t *testing.T) {
	o := Options{Nodes: 1, Settings: slowRounds}
	withSitesOf(t, o, o, func(t *testing.T, a, b *site) {
		a.declare("b", `{"conflicts":"counter"}`)
		b.declare("b", `{"conflicts":"counter"}`)
		linkSites(a, b, "b")

		b.Kill(1)
		a.wantCleanupOnlyAfter(func() { must(0, admin.New(a.api).RemoveLink(t.Context(), "b")) })
	})
}
