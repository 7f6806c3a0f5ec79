package main

import (
	"fmt"
	"net/http"
	"testing"
)

func TestDeletePrefix(t *testing.T) {
	n := newBucketNode()
	n.values = map[string][]string{"j": {"stays"}, "l": {"stays"}}
	for i := range 1100 {
		n.values[fmt.Sprintf("k%04d", i)] = []string{"v"}
	}
	c := n.cli(t)
	c.run("delete", "b", "--prefix", "k").want(t, exitUsage, "--yes")
	c.run("delete", "b", "--prefix", "", "--yes").want(t, exitUsage, "bucket drop")
	c.run("delete", "b", "j", "--prefix", "k", "--yes").want(t, exitUsage)
	c.run("delete", "b", "j", "--dry-run").want(t, exitUsage, "can only be used with --prefix")
	c.run("delete", "b", "--prefix", "k", "--after", "k1089", "--dry-run").want(t, exitDone, "would delete 10 keys")
	if n.batches != 0 {
		t.Fatalf("%d batches before anything was to be deleted", n.batches)
	}

	n.refuse = func(key string) int { return map[string]int{"k1050": http.StatusInsufficientStorage}[key] }
	c.run("delete", "b", "--prefix", "k", "--yes").want(t, exitFailed, "at least 1000 keys", "--after k0999", "k1050")
	n.refuse = nil
	c.run("delete", "b", "--prefix", "k", "--yes", "--json").want(t, exitDone, `"keys": 1,`, `"complete": true`)
	if got := fmt.Sprint(n.values); got != "map[j:[stays] l:[stays]]" {
		t.Errorf("left: %.200s", got)
	}
}
