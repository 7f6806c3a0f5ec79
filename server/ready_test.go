package server

import (
	"fmt"
	"testing"

	"starling/gossip/state"
	"starling/internal/waittest"
)

func TestReadinessForRollouts(t *testing.T) {
	t.Parallel()
	nodes := form(t, 2, "STARLING_PARTITIONS=4")
	nodes[0].shut()
	nodes[1].shut()
	p := launch(t, nodes[0].cfg.DataDir, "n1", "STARLING_READINESS=rollout")
	waittest.Eventually(t, "the node to load its map", func() bool { return p.local.View() != nil })
	wantAll(t, fmt.Sprint(p.Ready()), "has not reached another member")

	peer := launch(t, nodes[1].cfg.DataDir, "n2", "STARLING_JOIN="+p.RPCAddr())
	waittest.Eventually(t, "both are ready", func() bool { return p.ready() && peer.ready() })
	if status, text := p.request("PUT", "/v1/buckets/b/keys/k?consistency=one", "v"); status != 204 {
		t.Fatal(status, text)
	}

	peer.shut() // so that the leave cannot end
	if err := p.gossip.Load().AdvanceState(p.id, state.Leaving); err != nil {
		t.Fatal(err)
	}
	if err := p.Ready(); err != nil {
		t.Errorf("leaving, and alone again: %v", err)
	}
}
