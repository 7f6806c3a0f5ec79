package e2e

import (
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"starling/internal/skiptest"
	"starling/internal/waittest"
)

// fastPurgeSettings make nodes purge deleted keys as soon as that is safe. An owner that missed a
// write receives it only through hints and anti-entropy.
var fastPurgeSettings = []string{
	"STARLING_READ_REPAIR_ENABLED=false",
	"STARLING_ANTIENTROPY_INTERVAL=" + purgeInterval.String(), "STARLING_TOMBSTONES_MIN_AGE=0s",
}

const purgeInterval = 500 * time.Millisecond

// replicaState is the state of a key on one node.
type replicaState struct {
	Node, Role, Hash, Error string
	Hinted                  bool // The state describes a hint, not a replica.
	Vector                  map[string]uint64
	Siblings                []replicaValue
	Hints                   int
	HeldFor                 []struct{ Node string } `json:"held_for"`
}

// replicaValue is a value of a key that a node holds.
type replicaValue struct {
	Deleted bool
	Bytes   int64
}

// replicaStates returns every node's state of a key of bucket b, as reported by node at.
func (c *cluster) replicaStates(at int, key string) []replicaState {
	c.t.Helper()
	a := c.do(200, "GET", at, "/v1/explain/b/"+key, "")
	var e struct{ Replicas []replicaState }
	if err := json.Unmarshal(a.body, &e); err != nil {
		c.t.Fatalf("explain: %v in %s", err, a.body)
	}
	return e.Replicas
}

// wantNoTrace checks that each of the nodes returns 404, and that no remaining node has a row or a
// hint for the key.
func (c *cluster) wantNoTrace(key string, lost ...int) {
	c.t.Helper()
	live := c.others(lost)
	for _, i := range live {
		c.doKey(404, "GET", i, key, "", "")
	}

	queried := 0
	for _, h := range c.replicaStates(live[0], key) {
		if h.Error != "" {
			continue
		}
		queried++
		if h.Hash != "" || len(h.Vector) > 0 || len(h.Siblings) > 0 || h.Hints > 0 {
			c.t.Errorf("%s left a trace at %s: %+v", key, h.Node, h)
		}
	}

	if queried != len(live) {
		c.t.Errorf("%s: %d nodes reported their state, want %d", key, queried, len(live))
	}
}

// deleteAll deletes keys of bucket b through the nodes in turn.
func (c *cluster) deleteAll(nodes []int, names []string) {
	c.t.Helper()
	for n, key := range names {
		at := nodes[n%len(nodes)]
		seen := c.doKey(200, "GET", at, key, "", "")
		c.doKey(204, "DELETE", at, key, "", "", "X-Starling-Context", seen.context())
	}
}

// hintHolder returns the node that holds the most hints for the keys, and the keys of those hints.
func (c *cluster) hintHolder(at int, names []string) (holder int, hinted []string) {
	c.t.Helper()
	of := make(map[string][]string)
	for _, key := range names {
		for _, h := range c.replicaStates(at, key) {
			if h.Hints > 0 {
				of[h.Node] = append(of[h.Node], key)
			}
		}
	}

	for name, keys := range of {
		if len(keys) > len(hinted) {
			hinted = keys
			if _, err := fmt.Sscanf(name, "n%d", &holder); err != nil {
				c.t.Fatalf("node %q: %v", name, err)
			}
		}
	}

	return holder, hinted
}

// awaitRounds waits until the failure detector marks a node as down, and then for two full
// anti-entropy intervals. A purge would have been attempted by then, unless that node blocks it.
func (c *cluster) awaitRounds(at, lost int) {
	c.t.Helper()
	name := fmt.Sprint("n", lost)
	waittest.Eventually(c.t, name+" to be marked as down", func() bool { return !c.membersAt(at)[name].Alive })

	const rounds = 2 * purgeInterval
	since := time.Now()
	var v convergence
	var err error

	waittest.Eventually(c.t, "another full comparison", func() bool {
		v, err = c.convergence(at)
		until := time.Since(since) - rounds
		return err == nil && !slices.ContainsFunc(v.Pairs, func(p pair) bool {
			return p.A != name && p.B != name && (p.Proven == nil || *p.Proven > until.Seconds())
		})
	}, waittest.Reason(func() string { return fmt.Sprintf("%v, %v", v.Oldest, err) }))
}

// restart kills a node and starts it again. It waits for the node's ports, because cluster.sh only
// watches the process's command line, which disappears shortly before the ports close.
func (c *cluster) restart(i int) {
	c.t.Helper()
	c.run("kill", fmt.Sprint(i))
	waittest.Eventually(c.t, "the ports of a killed node to be closed", func() bool {
		for port := range 3 {
			conn, err := net.Dial("tcp", fmt.Sprintf("127.0.0.1:%d", c.base+10*i+port))
			if err == nil {
				_ = conn.Close()
				return false
			}
		}
		return true
	})
	c.run("start", fmt.Sprint(i))
}

// A delete that an owner missed is stored as a hint. Nothing is purged while the hint's holder is
// down, even once every owner has the tombstone, because the holder might have older values.
func TestPurgeWaitsForHintHolder(t *testing.T) {
	simulate(t, 5, fastPurgeSettings, func(t *testing.T, c *cluster) {
		some, owners := c.keysWithSameOwners(12)
		down := owners[0]
		c.fill(c.others(nil), some, func(string) string { return "doomed" })
		live := c.others([]int{down})
		c.awaitConvergence(live[0], nil)
		c.run("kill", fmt.Sprint(down))
		c.deleteAll(c.others(owners), some)

		holder, hinted := c.hintHolder(owners[1], some)
		if holder == 0 || slices.Contains(owners, holder) {
			t.Fatalf("n%d keeps hints of %v", holder, hinted)
		}

		c.run("kill", fmt.Sprint(holder))
		at := owners[1]
		copies := int64(len(some) * len(owners))
		var v convergence
		var err error

		names := func(node int) bool {
			return slices.ContainsFunc(v.Blockers, func(b blocker) bool {
				return b.Node == fmt.Sprint("n", node) && b.Reason != ""
			})
		}

		waittest.Eventually(c.t, "both nodes that are down are named", func() bool {
			v, err = c.convergence(at)
			return err == nil && names(down) && names(holder)
		}, waittest.Reason(func() string { return fmt.Sprintf("%+v, %v", v.Blockers, err) }))

		c.run("start", fmt.Sprint(down))
		c.awaitRounds(at, holder)
		waittest.Eventually(c.t,
			"every owner to have every tombstone, and the hint holder to block the purge", func() bool {
				v, err = c.convergence(at)
				return err == nil && v.Tombstones == copies &&
					!slices.Contains(v.Unreachable, fmt.Sprint("n", down)) && names(holder)
			},
			waittest.Reason(func() string {
				return fmt.Sprintf("%+v %d tombstones, %v", v.Blockers, v.Tombstones, err)
			}))

		for _, key := range some {
			c.doKey(404, "GET", at, key, "", "")
		}

		c.run("start", fmt.Sprint(holder))
		c.awaitConvergence(at, func(v convergence) bool { return v.Tombstones == 0 && v.Hints == 0 })
		if n := c.metric(holder, "starling_hint_deliveries_total", "delivered"); n < float64(len(hinted)) {
			t.Errorf("n%d delivered %v hints, want at least %d", holder, n, len(hinted))
		}

		for _, key := range some {
			c.wantNoTrace(key)
		}

		c.fill(c.others(nil), some, func(key string) string { return "again " + key })
		for _, key := range some {
			c.wantAtOwners(key, "again "+key, owners...)
		}
	})
}

// Deleted keys are not resurrected when a member and its disk are lost, when an empty node joins,
// or when another node replaces the lost member. Keys purged before the loss leave no trace. Keys
// deleted later keep their tombstones, on the new owners too, because the lost member blocks
// purging until it is replaced.
func TestDeletedKeysStayDeletedAfterMemberLoss(t *testing.T) {
	skiptest.Slow(t)

	simulate(t, 5, fastPurgeSettings, func(t *testing.T, c *cluster) {
		var purged, late, kept []string
		for k := range 20 {
			purged = append(purged, fmt.Sprint("purged-", k))
			late = append(late, fmt.Sprint("late-", k))
			kept = append(kept, fmt.Sprint("kept-", k))
		}

		for _, names := range [][]string{purged, late, kept} {
			c.fill(c.others(nil), names, func(key string) string { return "value of " + key })
		}

		c.awaitConvergence(1, nil)
		c.deleteAll(c.others(nil), purged)
		c.awaitConvergence(1, func(v convergence) bool { return v.Tombstones == 0 && v.Hints == 0 })

		for _, key := range purged {
			c.wantNoTrace(key)
		}

		const lost = 2
		c.run("kill", fmt.Sprint(lost))
		c.deleteAll(c.others([]int{lost}), late)
		c.run("wipe", fmt.Sprint(lost))
		c.run("add")
		c.n = 6
		c.awaitRounds(c.n, lost)

		for _, key := range purged {
			c.wantNoTrace(key, lost)
		}

		owning := 0
		for _, key := range late {
			for _, i := range c.others([]int{lost}) {
				c.doKey(404, "GET", i, key, "", "")
			}

			for _, h := range c.replicaStates(c.n, key) {
				if h.Role != "owner" || h.Error != "" {
					continue
				}
				if h.Node == fmt.Sprint("n", c.n) {
					owning++
				}
				if h.Hash == "" || slices.ContainsFunc(h.Siblings, func(s replicaValue) bool { return !s.Deleted }) {
					t.Errorf("%s at its owner %s: %+v, want its tombstone", key, h.Node, h)
				}
			}
		}

		if owning == 0 {
			t.Errorf("n%d owns none of the deleted keys", c.n)
		}

		var v convergence
		var err error
		waittest.Eventually(c.t, "the lost member to be reported as the purge's blocker", func() bool {
			v, err = c.convergence(c.n)
			return err == nil && v.Tombstones > 0 &&
				slices.ContainsFunc(v.Blockers, func(b blocker) bool { return b.Node == fmt.Sprint("n", lost) })
		},
			waittest.Reason(func() string {
				return fmt.Sprintf("%+v %d tombstones, %v", v.Blockers, v.Tombstones, err)
			}))

		wantKept := func(nodes []int) {
			t.Helper()
			for _, key := range kept {
				for _, i := range nodes {
					if a := c.doKey(200, "GET", i, key, "", ""); string(a.body) != "value of "+key {
						t.Errorf("%s at n%d: %s", key, i, a.text())
					}
				}
			}
		}
		wantKept(c.others([]int{lost}))

		c.run("replace", fmt.Sprint(lost))
		c.awaitInSync(c.n)
		c.awaitConvergence(c.n, func(v convergence) bool { return v.Tombstones == 0 && v.Hints == 0 })

		for _, key := range slices.Concat(purged, late) {
			c.wantNoTrace(key)
		}
		wantKept(c.others(nil))

		recreated := late[:10]
		c.fill(c.others(nil), recreated, func(key string) string { return "again " + key })
		for _, key := range recreated {
			c.wantAtOwners(key, "again "+key, c.owners(c.n, "b", key)...)
		}
	})
}

// Each restart after a kill creates a new actor. Once every member is reachable, retired actors are
// pruned from a key's version vector, and the value is unchanged.
func TestRetiredActorsArePrunedFromVectors(t *testing.T) {
	const key, down, restarts, pruneLimit = "old", 3, 10, 8
	simulate(t, 3, append(slices.Clone(fastPurgeSettings), "STARLING_HINTS_ENABLED=false"),
		func(t *testing.T, c *cluster) {
			c.doKey(204, "PUT", 1, key, "?consistency=all", "first")
			// One member is down, so that nothing is purged until it is back.
			c.run("kill", fmt.Sprint(down))

			var old response
			value := ""
			for n := range restarts {
				at := 1 + n%2
				c.restart(at)
				value = fmt.Sprint("put ", n)
				waittest.Eventually(c.t, "a put through the node that was restarted", func() bool {
					old, _ = c.try("GET", at, keys+key, "")
					if old.Response == nil || old.StatusCode != 200 {
						return false
					}
					a, err := c.try("PUT", at, keys+key, value, "X-Starling-Context",
						old.context(), "Idempotency-Key", value)
					return err == nil && a.StatusCode == 204
				}, waittest.Reason(func() string { return c.explain("b", key) }))
			}

			entries := func() (all []int) {
				for _, h := range c.replicaStates(1, key) {
					if h.Error == "" {
						all = append(all, len(h.Vector))
					}
				}
				return all
			}

			if grown := entries(); len(grown) != 2 || slices.Min(grown) <= max(pruneLimit, restarts-1) {
				t.Fatalf("after %d restarts the vectors have %v entries", restarts, grown)
			}

			c.run("start", fmt.Sprint(down))
			var now []int
			writes := 0
			waittest.Eventually(c.t,
				"all three have a vector without retired actors, though the key is written all the time", func() bool {
					if seen, err := c.try("GET", 1, keys+key, ""); err == nil && seen.StatusCode == 200 {
						next := fmt.Sprint("write ", writes)
						a, err := c.try("PUT", 1+writes%3, keys+key, next, "X-Starling-Context", seen.context())
						if err == nil && a.StatusCode == 204 {
							value, writes = next, writes+1
						}
					}
					now = entries()
					return len(now) == 3 && slices.Min(now) > 0 && slices.Max(now) <= 3
				}, waittest.Reason(func() string { return fmt.Sprint(now, "\n", c.explain("b", key)) }))

			c.wantAtOwners(key, value, 1, 2, 3)
			// Older contexts still work, although they name pruned actors.
			c.doKey(204, "PUT", down, key, "?consistency=all", "last", "X-Starling-Context", old.context())
			seen := c.doKey(300, "GET", 1, key, "?consistency=all", "", "Accept", "application/json")
			if text := string(seen.body); !strings.Contains(text, value) || !strings.Contains(text, "last") {
				t.Errorf("a put that had not seen %q: %s", value, text)
			}
		})
}

// A data directory that is restored from an old copy lacks acknowledged writes. The node does not
// serve it, and logs what to do.
func TestStaleDataDirectoryIsRejected(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, fastPurgeSettings...)
	const node = 2
	data := filepath.Join(c.home, fmt.Sprint("n", node), "data")
	backup := filepath.Join(t.TempDir(), "backup")
	c.run("stop", fmt.Sprint(node))
	if err := os.CopyFS(backup, os.DirFS(data)); err != nil {
		t.Fatal(err)
	}

	c.run("start", fmt.Sprint(node))
	c.doKey(204, "PUT", node, "since", "?consistency=all", "acknowledged")
	c.run("kill", fmt.Sprint(node))
	if err := os.RemoveAll(data); err != nil {
		t.Fatal(err)
	}
	if err := os.CopyFS(data, os.DirFS(backup)); err != nil {
		t.Fatal(err)
	}

	for range 3 { // as a service manager does
		before := len(c.logOf(node))
		if out, err := c.script(nil, "start", fmt.Sprint(node)); err == nil || !strings.Contains(out, "has exited") {
			t.Errorf("the start of a restored directory: %v\n%s", err, out)
		}

		reported := c.logOf(node)[before:]
		for _, part := range []string{
			"stale data directory", "another copy has been in use", "start the node with an empty data directory",
		} {
			if !strings.Contains(reported, part) {
				t.Errorf("the log lacks %q:\n%s", part, tailOf(reported))
			}
		}
	}

	if a, err := c.try("GET", node, keys+"since", ""); err == nil {
		t.Errorf("it serves: %s", a.text())
	}
	c.doKey(200, "GET", 1, "since", "", "")
}
