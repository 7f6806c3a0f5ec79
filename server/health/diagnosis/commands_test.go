package diagnosis

import (
	"strings"
	"testing"

	"starling/gossip/state"
)

// The printed command states the labels that determine the dead node's partitions.
func TestReplaceCommandHasZoneAndWeight(t *testing.T) {
	dead := &node{Member: state.Member{Name: "n3", Zone: "c", Weight: 50}}
	if command := new(evaluation).replaceCommand(dead); !strings.Contains(command, " --zone c --weight 50") {
		t.Errorf("the command is %q", command)
	}
}
