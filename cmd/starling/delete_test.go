package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"

	"starling/client"
	"starling/cmd/internal/cli"
	"starling/cmd/internal/clitest"
)

// deletePrefix handles at most 500 keys in one request, and stops at a key that n.refuse rejects.
func (n *bucketNode) deletePrefix(w http.ResponseWriter, r *http.Request) {
	n.mu.Lock()
	defer n.mu.Unlock()

	q := r.URL.Query()
	doc := client.DeletedKeysDocument{ScanProgress: client.ScanProgress{Complete: true}}
	for _, key := range slices.Sorted(maps.Keys(n.values)) {
		isBefore := !q.Has("before") || key < q.Get("before")
		if key <= max(q.Get("after"), q.Get("cursor")) || !isBefore || !strings.HasPrefix(key, q.Get("prefix")) {
			continue
		}

		if doc.Count == 500 || n.putStatus != nil && n.putStatus(key) != 0 {
			doc.Complete = false
			if doc.Count == 0 {
				clitest.WriteProblem(w, n.putStatus(key), "disk-full", "")
				return
			}
			break
		}

		doc.Count, doc.Cursor = doc.Count+1, key
		if q.Get("confirm") == "b" {
			delete(n.values, key)
		} else if doc.Count <= client.MaxDryRunKeys {
			doc.Keys = append(doc.Keys, client.KeyDocument{Key: key})
		}
	}
	_ = json.NewEncoder(w).Encode(doc)
}

func TestDeletePrefix(t *testing.T) {
	n := newBucketNode()
	n.values = map[string][]string{"j": {"stays"}, "l": {"stays"}}
	for i := range 1100 {
		n.values[fmt.Sprintf("k%04d", i)] = []string{"v"}
	}

	c := n.cli(t)
	c.run("delete", "b", "--prefix", "k").want(t, cli.ExitUsage, "--yes")
	c.run("delete", "b", "--prefix", "", "--yes").want(t, cli.ExitUsage, "bucket drop")
	c.run("delete", "b", "--prefix", "k", "--before", "", "--yes").want(t, cli.ExitUsage, "--before is empty")
	c.run("delete", "b", "j", "--prefix", "k", "--yes").want(t, cli.ExitUsage)
	c.run("delete", "b", "j", "--dry-run").want(t, cli.ExitUsage, "can only be used with --prefix")
	c.run("delete", "b", "--prefix", "k", "--after", "k1089", "--dry-run").want(t, cli.ExitDone, "would delete 10 keys")
	c.run("delete", "b", "--prefix", "k", "--before", "k0007", "--dry-run").
		want(t, cli.ExitDone, "would delete 7 keys")
	c.run("delete", "b", "--prefix", "k", "--dry-run").
		want(t, cli.ExitDone, "k0000\n", "k0009\nwould delete 1100 keys, of which 10 are shown")
	if len(n.values) != 1102 {
		t.Fatalf("%d keys remain after the dry runs, want 1102", len(n.values))
	}

	n.putStatus = func(key string) int { return map[string]int{"k1050": http.StatusInsufficientStorage}[key] }
	c.run("delete", "b", "--prefix", "k", "--yes").
		want(t, cli.ExitFailed, "at least 1050 keys", "run the command again")
	n.putStatus = nil
	c.run("delete", "b", "--prefix", "k", "--yes", "--json").want(t, cli.ExitDone, `"count": 50,`, `"complete": true`)
	if got := fmt.Sprint(n.values); got != "map[j:[stays] l:[stays]]" {
		t.Errorf("left: %.200s", got)
	}
}
