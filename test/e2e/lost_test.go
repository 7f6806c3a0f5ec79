package e2e

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"starling/client/admin"
	"starling/internal/waittest"
)

// partitionOf returns the partition of a key, according to node i.
func (c *cluster) partitionOf(i int, key string) int {
	c.t.Helper()
	var doc struct{ Partition int }
	if err := json.Unmarshal(c.do(200, "GET", i, "/v1/ring/b/"+key, "").body, &doc); err != nil {
		c.t.Fatal(err)
	}
	return doc.Partition
}

// putAll reads each key and overwrites it with a distinct value. Every write must succeed.
func (c *cluster) putAll(i int, names []string, value string) {
	c.t.Helper()
	for _, key := range names {
		a, err := c.try("GET", i, keys+key, "")
		if err != nil || a.StatusCode != 200 && a.StatusCode != 404 {
			c.t.Fatalf("before a put of %s at n%d: %v, %s", key, i, err, a.text())
		}
		c.do(204, "PUT", i, keys+key, value+key, "X-Starling-Context", a.context())
	}
}

// wantAll checks that each of the nodes returns the values that putAll wrote.
func (c *cluster) wantAll(names []string, value string, nodes ...int) {
	c.t.Helper()
	for _, i := range nodes {
		for _, key := range names {
			if a := c.do(200, "GET", i, keys+key, ""); string(a.body) != value+key {
				c.t.Errorf("%s at n%d: %.100q, want %s", key, i, a.body, value+key)
			}
		}
	}
}

func names(prefix string, n int) (list []string) {
	for k := range n {
		list = append(list, fmt.Sprintf("%s-%d", prefix, k))
	}
	return list
}

// partitionsLostWith returns the partitions that would be lost with a member, as listed by the
// rejection of its removal.
func (c *cluster) partitionsLostWith(i int, node string) []int {
	c.t.Helper()
	waittest.Eventually(c.t, node+" is seen down", func() bool { return !c.membersAt(i)[node].Alive })
	var doc struct {
		Lost []int `json:"lost_partitions"`
	}

	a := c.do(409, "POST", i, "/v1/cluster/remove", `{"node":"`+node+`"}`, "Content-Type", "application/json")
	if err := json.Unmarshal(a.body, &doc); err != nil || len(doc.Lost) == 0 {
		c.t.Fatalf("removing %s reports no lost partitions: %v, %s", node, err, a.body)
	}
	return doc.Lost
}

// A node is lost permanently in a cluster with one replica per key. After its forced removal, its
// partitions are empty and serve requests again.
func TestPartitionsServeRequestsAfterForcedRemoval(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, "STARLING_REPLICAS=1", "STARLING_PARTITIONS=64")
	c.awaitInSync(1)
	all := names("key", 60)
	c.putAll(1, all, "before ")
	c.run("kill", "2")

	lost := c.partitionsLostWith(1, "n2")
	lostKeys, kept := all[:0:0], all[:0:0]
	for _, key := range all {
		if slices.Contains(lost, c.partitionOf(1, key)) {
			lostKeys = append(lostKeys, key)
		} else {
			kept = append(kept, key)
		}
	}

	if len(lostKeys) == 0 || len(kept) == 0 {
		t.Fatalf("vacuous test: %d keys are lost and %d are kept", len(lostKeys), len(kept))
	}

	c.do(503, "PUT", 1, keys+lostKeys[0]+"?sloppy=false", "refused")
	c.starling(5, 1, "cluster", "remove", "n2", "--yes")
	c.starling(0, 1, "cluster", "remove", "n2", "--force", "--yes")

	for _, i := range []int{1, 3} {
		c.awaitInSync(i)
		for _, key := range lostKeys {
			c.do(404, "GET", i, keys+key, "")
		}
	}
	c.wantAll(kept, "before ", 1, 3)

	c.putAll(3, all, "after ")
	c.wantAll(all, "after ", 1, 3)

	// This removal loses no further data.
	c.starling(0, 3, "cluster", "remove", "n2", "--force", "--yes")
	c.wantAll(all, "after ", 1, 3)
}

// The only owner of many partitions is lost while two other nodes are bootstrapping. Those nodes
// hold part of the data. All of that data becomes readable again, but only once both nodes are up.
func TestCopiesOnLearnersSurviveLossOfOnlyOwner(t *testing.T) {
	simulate(
		t,
		1,
		[]string{"STARLING_REPLICAS=2", "STARLING_PARTITIONS=16", "STARLING_TRANSFER_BYTES_PER_SECOND=64KiB"},
		func(t *testing.T, c *cluster) {
			// The small keys come first in each partition's snapshot.
			small, big := names("a", 64), names("big", 96)
			c.putAll(1, small, "before ")
			c.putAll(1, big, strings.Repeat("x", 64<<10)) // These values take a minute to transfer.
			for n := 2; n <= 3; n++ {
				c.sim.Join()
				waittest.Eventually(c.t, "the node to join", func() bool {
					a, err := c.try("GET", n, "/v1/cluster", "")
					return err == nil && a.StatusCode == 200 && len(c.membersAt(1)) == n &&
						len(c.membersAt(2)) == n && len(c.membersAt(n)) == n
				}, waittest.Reason(func() string { return fmt.Sprint(c.membersAt(1)) }))
			}

			var copied []string
			waittest.Eventually(c.t, "both learners have copied some keys", func() bool {
				at2, at3 := c.keysCopiedBy("n2", small), c.keysCopiedBy("n3", small)
				copied = slices.Concat(at2, at3)
				return len(at2) > 0 && len(at3) > 0
			}, waittest.Every(time.Second))

			c.run("kill", "1")
			c.run("kill", "3")
			lost := c.partitionsLostWith(2, "n1")

			i := slices.IndexFunc(copied, func(key string) bool { return slices.Contains(lost, c.partitionOf(2, key)) })
			if i < 0 {
				t.Fatalf("vacuous test: no key is in the partitions %v", lost)
			}

			c.do(202, "POST", 2, "/v1/cluster/remove", `{"node":"n1","force":true}`, "Content-Type", "application/json")
			c.do(503, "PUT", 2, keys+copied[i]+"?sloppy=false", "n3 is not there, and may know more")
			if n := c.membersAt(2)["n2"].Pending; n < len(lost) {
				t.Errorf("n2 marked partitions in sync without n3: %d are pending, %d were lost", n, len(lost))
			}

			c.runWith([]string{"STARLING_TRANSFER_BYTES_PER_SECOND=64MiB"}, "start", "3")
			c.awaitInSync(2)
			c.awaitInSync(3)
			c.wantAll(copied, "before ", 2, 3)

			all := append(small, big...)
			c.putAll(3, all, "after ")
			c.wantAll(all, "after ", 2, 3)
			if log := c.logOf(2) + c.logOf(3); !strings.Contains(log, "recreated partitions that lost all owners") {
				t.Error("no log reports that the partitions restarted empty")
			}
		},
	)
}

// keysCopiedBy returns the keys in names that a node stores as a pending replica.
func (c *cluster) keysCopiedBy(node string, names []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(key string) bool {
		var doc admin.Explanation
		if err := json.Unmarshal(c.do(200, "GET", 1, "/v1/explain/b/"+key, "").body, &doc); err != nil {
			c.t.Fatal(err)
		}

		return !slices.ContainsFunc(doc.Replicas, func(r admin.ExplainedReplica) bool {
			return r.Node == node && r.Role == "pending" && r.Hash != ""
		})
	})
}
