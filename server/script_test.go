package server

import (
	"os"
	"strings"
	"testing"
)

// cluster.sh recognizes a leaving node by the text of /readyz, and does not wait for it to be
// ready.
func TestClusterScriptDetectsLeavingNode(t *testing.T) {
	script, err := os.ReadFile("../deploy/local/cluster.sh")
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(string(script), `"detail":"`+leavingCluster) {
		t.Errorf("cluster.sh does not look for %q", leavingCluster)
	}
}
