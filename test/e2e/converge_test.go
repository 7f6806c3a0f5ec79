package e2e

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"starling/internal/waittest"
)

// exchangeOnly holds settings under which only anti-entropy repairs an owner that missed a write.
var exchangeOnly = []string{
	"STARLING_READ_REPAIR_ENABLED=false", "STARLING_HINTS_ENABLED=false",
	"STARLING_ANTIENTROPY_INTERVAL=1s", "STARLING_TOMBSTONES_MIN_AGE=0s",
}

// convergence is the response of GET /v1/convergence.
type convergence struct {
	Converged         bool
	Oldest            *float64 `json:"oldest_proof_seconds"`
	Pairs             []pair
	Blockers          []blocker `json:"purge_blockers"`
	Unreachable       []string
	Tombstones, Hints int64
}

// pair is the comparison state of two owners of a partition.
type pair struct {
	Partition uint32
	A, B      string
	Proven    *float64 `json:"proven_seconds_ago"`
	Holds     bool
}

type blocker struct{ Node, Reason string }

func (c *cluster) convergence(i int) (v convergence, err error) {
	a, err := c.try("GET", i, "/v1/convergence", "")
	if err == nil && a.StatusCode != 200 {
		err = fmt.Errorf("status %d: %s", a.StatusCode, a.text())
	}
	if err == nil {
		err = json.Unmarshal(a.body, &v)
	}
	return v, err
}

// awaitConvergence waits until node i reports convergence and the optional condition holds.
func (c *cluster) awaitConvergence(i int, condition func(convergence) bool) convergence {
	c.t.Helper()
	var v convergence
	var err error
	waittest.Eventually(c.t, "convergence", func() bool {
		v, err = c.convergence(i)
		return err == nil && v.Converged && (condition == nil || condition(v))
	}, waittest.Reason(func() string {
		v.Pairs = slices.DeleteFunc(v.Pairs, func(p pair) bool { return p.Holds })
		v.Pairs = v.Pairs[:min(len(v.Pairs), 5)]
		return fmt.Sprintf("%+v, %v", v, err)
	}))

	return v
}

// fill writes keys in as few requests as possible, rotating through the nodes.
func (c *cluster) fill(nodes []int, names []string, value func(key string) string) {
	c.t.Helper()
	for n, node := range nodes {
		var puts []map[string]any
		for k := n; k < len(names); k += len(nodes) {
			puts = append(puts, map[string]any{"op": "put", "key": names[k], "value": value(names[k])})
		}
		c.mustBatch(204, node, "", puts)
	}
}

// mustBatch sends operations on keys of bucket b, and checks that each has the status want.
func (c *cluster) mustBatch(want float64, node int, query string, ops []map[string]any) (results []map[string]any) {
	c.t.Helper()
	for some := range slices.Chunk(ops, 1000) {
		for k, r := range c.batch(node, query, some...) {
			if r["status"] != want {
				c.t.Fatalf("%v at n%d: %v, want %v\n%s",
					some[k], node, r, want, c.explain("b", fmt.Sprint(some[k]["key"])))
			}
			results = append(results, r)
		}
	}

	return results
}

// wantValues checks that each of the nodes returns the expected value for every key.
func (c *cluster) wantValues(names []string, query string, value func(key string) string, nodes ...int) {
	c.t.Helper()
	var gets []map[string]any
	for _, key := range names {
		gets = append(gets, map[string]any{"op": "get", "key": key})
	}

	for _, i := range nodes {
		for k, r := range c.mustBatch(200, i, query, gets) {
			if r["value"] != value(names[k]) {
				c.t.Errorf("%s at n%d: %v, want %s", names[k], i, r, value(names[k]))
			}
		}
	}
}

// metric sums a node's samples of a metric, counting only lines that contain all the given parts.
func (c *cluster) metric(i int, name string, parts ...string) (sum float64) {
	c.t.Helper()
	a := c.do(200, "GET", i, "/metrics", "")
	for line := range strings.Lines(string(a.body)) {
		if !strings.HasPrefix(line, name) ||
			slices.ContainsFunc(parts, func(p string) bool { return !strings.Contains(line, p) }) {
			continue
		}
		var v float64
		if _, err := fmt.Sscan(line[strings.LastIndexByte(line, ' ')+1:], &v); err != nil {
			c.t.Fatalf("metric line %q: %v", line, err)
		}
		sum += v
	}

	return sum
}

// A node receives exactly the writes that it missed, without read repair, hints or a manual repair.
// Nothing more is sent afterwards.
func TestAntiEntropySendsOnlyMissingKeys(t *testing.T) {
	simulate(t, 5, exchangeOnly, func(t *testing.T, c *cluster) {
		const down, changed = 2, 200
		var all []string
		for k := range 1000 {
			all = append(all, fmt.Sprint("key-", k))
		}

		c.fill(c.others(nil), all, func(string) string { return "old" })
		c.awaitConvergence(1, nil)
		var missed []string
		for _, key := range all {
			if len(missed) < changed && slices.Contains(c.owners(1, "b", key), down) {
				missed = append(missed, key)
			}
		}

		c.run("kill", fmt.Sprint(down))
		for _, key := range missed {
			at := c.others([]int{down})[len(key)%4]
			seen := c.doKey(200, "GET", at, key, "", "")
			c.doKey(204, "PUT", at, key, "", "new", "X-Starling-Context", seen.context())
		}

		waittest.Eventually(c.t, "status to name the node that is down", func() bool {
			v, err := c.convergence(1)
			return err == nil && !v.Converged && slices.Contains(v.Unreachable, fmt.Sprint("n", down))
		},
			waittest.Reason(func() string {
				v, err := c.convergence(1)
				return fmt.Sprintf("%+v %v", v.Unreachable, err)
			}))

		var before float64
		for _, i := range c.others([]int{down}) {
			before += c.metric(i, "starling_antientropy_shipped_keys_total")
		}

		c.run("start", fmt.Sprint(down))
		c.awaitConvergence(down, nil)
		for _, key := range missed {
			if a := c.doKey(200, "GET", down, key, "?consistency=one", ""); string(a.body) != "new" {
				t.Errorf("%s at n%d: %s", key, down, a.text())
			}
		}

		got := c.countRepairedKeys() - before
		// Each transfer is counted by the node that started it.
		if got != changed {
			t.Errorf("%v objects were shipped, want %d", got, changed)
		}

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

// A deleted key is purged only when no node can resurrect it. A node that is down blocks the purge
// and is reported as the cause.
func TestDeletesStayDeleted(t *testing.T) {
	t.Parallel()
	for name, hints := range map[string]string{"with hints": "true", "by exchange": "false"} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 5, append(slices.Clone(exchangeOnly), "STARLING_HINTS_ENABLED="+hints),
				func(t *testing.T, c *cluster) {
					some, owners := c.keysWithSameOwners(20)
					down := owners[1]
					live := c.others([]int{down})
					c.fill(c.others(nil), some, func(string) string { return "doomed" })
					c.awaitConvergence(live[0], nil)
					c.run("kill", fmt.Sprint(down))

					for n, key := range some {
						at := live[n%len(live)]
						seen := c.doKey(200, "GET", at, key, "", "")
						c.doKey(204, "DELETE", at, key, "", "", "X-Starling-Context", seen.context())
					}

					var v convergence
					var err error
					waittest.Eventually(c.t, "the purge's blocker to be reported", func() bool {
						v, err = c.convergence(live[0])
						return err == nil && v.Tombstones > 0 && slices.ContainsFunc(v.Blockers, func(b blocker) bool {
							return b.Node == fmt.Sprint("n", down) && b.Reason != ""
						})
					},
						waittest.Reason(func() string {
							return fmt.Sprintf("%+v %d tombstones, %v", v.Blockers, v.Tombstones, err)
						}))

					c.run("start", fmt.Sprint(down))
					c.awaitConvergence(live[0], func(v convergence) bool { return v.Tombstones == 0 })
					for n, key := range some {
						a := c.doKey(404, "GET", 1+n%c.n, key, "?consistency=all", "")
						e := c.explain("b", key)
						if strings.Contains(e, `"deleted": true`) || strings.Contains(e, "doomed") {
							t.Errorf("%s left a trace: %s\n%s", key, a.text(), e)
						}
					}

					// Keys that are written again stay readable.
					c.fill(c.others(nil), some, func(key string) string { return "again " + key })
					c.awaitConvergence(live[0], nil)

					for _, key := range some {
						c.wantAtOwners(key, "again "+key, owners...)
					}
				})
		})
	}
}

// A clock that is an hour off purges nothing early and loses nothing.
func TestConvergesWithClockSkew(t *testing.T) {
	simulate(t, 3, exchangeOnly, func(t *testing.T, c *cluster) {
		for i, offset := range map[int]string{1: "1h", 2: "-1h"} {
			c.run("stop", fmt.Sprint(i))
			c.runWith([]string{"STARLING_TEST_CLOCK_OFFSET=" + offset}, "start", fmt.Sprint(i))
		}

		c.awaitConvergence(3, nil) // All nodes can reach each other.
		var all []string
		for k := range 60 {
			all = append(all, fmt.Sprint("key-", k))
		}

		c.fill([]int{1, 2, 3}, all, func(key string) string { return "value of " + key })
		for n, key := range all[:30] {
			at := 1 + n%3
			seen := c.doKey(200, "GET", at, key, "", "")
			c.doKey(204, "DELETE", at, key, "", "", "X-Starling-Context", seen.context())
			if n%2 == 0 { // This write survives a concurrent delete.
				c.doKey(204, "PUT", 1+(n+1)%3, key, "", "value of "+key)
			}
		}

		// The two nodes have adopted the agreed time, so no tombstone lies in the future.
		c.awaitConvergence(3, func(v convergence) bool { return v.Tombstones == 0 })
		for n, key := range all {
			if n < 30 && n%2 == 1 {
				c.doKey(404, "GET", 1+n%3, key, "?consistency=all", "")
				continue
			}
			c.wantAtOwners(key, "value of "+key, 1, 2, 3)
		}
	})
}

// A node recovers the keys of a damaged table from the other owners.
func TestDamagedFileHeals(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, exchangeOnly...)
	var all []string
	for k := range 2000 {
		all = append(all, fmt.Sprint("key-", k))
	}

	c.fill([]int{1, 2, 3}, all, func(key string) string { return strings.Repeat(key, 20) })
	c.awaitConvergence(1, nil)
	c.run("stop", "2") // Stopping flushes the memtables.
	tables, err := filepath.Glob(filepath.Join(c.home, "n2", "data", "*", "*.sst"))
	if err != nil || len(tables) == 0 {
		tables, err = filepath.Glob(filepath.Join(c.home, "n2", "data", "*.sst"))
	}
	if err != nil || len(tables) == 0 {
		t.Fatalf("no tables to damage: %v", err)
	}

	corruptLargestFile(t, tables)
	c.run("start", "2")
	waittest.Eventually(c.t, "the damage is repaired", func() bool {
		for _, key := range all {
			_, _ = c.try("GET", 2, keys+key+"?consistency=one", "")
		}
		return strings.Contains(c.logOf(2), "repaired damaged tables")
	}, waittest.Reason(func() string { return tailOf(c.logOf(2)) }))

	c.awaitConvergence(1, nil)
	c.wantValues(all, "?consistency=one", func(key string) string { return strings.Repeat(key, 20) }, 1, 2, 3)
}
