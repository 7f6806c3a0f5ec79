package main

import (
	"net/http"
	"strings"
	"testing"

	"starling/client"
	"starling/client/admin"
	"starling/cmd/internal/cli"
	"starling/cmd/internal/clitest"
)

// An operator who cleans up one site must learn beforehand what happens to the other.
func TestDestructiveCommandsNameTheOtherSite(t *testing.T) {
	f := newFakeNode(t)
	buckets := []client.Bucket{{Name: "carts", LinkedSites: []string{"north", "west"}}, {Name: "local"}}
	f.docs["/v1/buckets"] = admin.BucketsDocument{Buckets: buckets}
	f.docs["/v1/buckets/carts"] = buckets[0]
	f.respond = func(w http.ResponseWriter) { clitest.WriteProblem(w, http.StatusForbidden, "forbidden", "") }

	for line, isLinked := range map[string]bool{
		"delete carts --prefix a":         true,
		"delete local --prefix a":         false,
		"bucket drop carts":               true,
		"bucket drop local":               false,
		"restore /b --rewind":             true,
		"restore /b --bucket local=carts": true,
		"restore /b --bucket carts=local": false,
	} {
		for _, flag := range []string{"", " --yes", " --dry-run"} {
			got := newCLI(t, f.URL).run(strings.Fields(line + flag)...)
			if strings.Contains(got.err, "every linked site (carts is linked with north and west)") != isLinked {
				t.Errorf("%s%s returned %+v, want a warning about the other site: %v", line, flag, got, isLinked)
			}
			if flag == "" && (got.code != cli.ExitUsage || f.last.URL.Path != "/v1/buckets") {
				t.Errorf("%s without --yes: exit code %d after a request for %s", line, got.code, f.last.URL)
			}
		}
	}

	if got := newCLI(t, f.URL).run("import", "carts"); !strings.Contains(got.err, "other site") {
		t.Errorf("import: %+v", got)
	}
}

func TestConfirmationOfRemovalNamesBlockedKeys(t *testing.T) {
	const warning = `keys of 2 partitions will be unavailable until you run "starling cluster accept-loss"`

	f := newFakeNode(t)
	f.respond = func(w http.ResponseWriter) { clitest.WriteProblem(w, http.StatusForbidden, "forbidden", "") }

	for buckets := range 2 {
		f.docs["/v1/cluster/plan"] = admin.Plan{InDoubtPartitions: []int{1, 2}, BlockedBuckets: buckets}

		for _, line := range []string{"remove n2 n3", "remove n2 n3 --yes", "replace n2 --by n4 --yes"} {
			got := newCLI(t, f.URL).run(strings.Fields("cluster " + line)...)
			if strings.Contains(got.err, warning) != (buckets > 0) {
				t.Errorf("%s with %d blocked buckets returned %+v", line, buckets, got)
			}
		}
	}
}
