package main

import (
	"strings"
	"testing"

	"starling/client/admin"
	"starling/cmd/internal/cli"
	"starling/cmd/internal/clitest"
	"starling/gossip/state"
)

// The feature teleportation exists only in tests.
var teleportation = state.DefineFeature(state.Definition{Number: 64, Name: "teleportation", Permanent: true})

func TestNoFeatures(t *testing.T) {
	f := newFakeNode(t)
	f.docs["/v1/cluster"] = admin.Cluster{ID: "c"}
	newCLI(t, f.URL).run("cluster", "features").want(t, cli.ExitDone, "No feature restricts")
}

func TestFeatures(t *testing.T) {
	f := newFakeNode(t)
	features := []admin.Feature{
		{Name: teleportation.String(), Permanent: true, Required: true},
		{Name: "alchemy", UnsupportedBy: []string{"n2", "n3"}},
		{Name: "telepathy", Permanent: true},
	}

	f.docs["/v1/cluster"] = admin.Cluster{ID: "c", Features: features}
	got := newCLI(t, f.URL).run("cluster", "features")
	clitest.Golden(t, "features.txt", got.out)
	if got.code != cli.ExitDone {
		t.Errorf("cluster features returned %+v, want success", got)
	}

	features[2].Required = true
	if got := newCLI(t, f.URL).run("cluster", "features"); got.code != cli.ExitPrecondition ||
		!strings.Contains(got.err, "does not support telepathy") {
		t.Errorf("with a feature of a later release: %+v", got)
	}
}
