package main

import (
	"strings"
	"testing"

	"starling/client"
	"starling/gossip/state"
)

// The feature teleportation exists only in tests.
var teleportation = state.DefineFeature(state.Definition{Number: 64, Name: "teleportation", Permanent: true})

func TestNoFeatures(t *testing.T) {
	f := newFakeNode(t)
	f.docs["/v1/cluster"] = client.Cluster{ID: "c"}
	newCLI(t, f.URL).run("cluster", "features").want(t, exitDone, "No feature restricts")
}

func TestFeatures(t *testing.T) {
	f := newFakeNode(t)
	features := []client.Feature{
		{Name: teleportation.String(), Permanent: true, Required: true},
		{Name: "alchemy", UnsupportedBy: []string{"n2", "n3"}},
		{Name: "telepathy", Permanent: true},
	}

	f.docs["/v1/cluster"] = client.Cluster{ID: "c", Features: features}
	got := newCLI(t, f.URL).run("cluster", "features")
	golden(t, "features.txt", got.out)
	if got.code != exitDone {
		t.Errorf("%+v", got)
	}

	features[2].Required = true
	if got := newCLI(t, f.URL).run("cluster", "features"); got.code != exitPrecondition ||
		!strings.Contains(got.err, "does not support telepathy") {
		t.Errorf("with a feature of a later release: %+v", got)
	}
}
