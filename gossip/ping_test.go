package gossip

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"

	"starling/internal/waittest"
)

// If UDP is blocked, a member stays alive through TCP, but Ping fails so that the operator can be
// warned.
func TestPingFailsWhenUDPIsBlocked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		nodes := cluster(t, net, 3)
		waittest.Eventually(t, "all alive", alive(nodes), waittest.Within(2*time.Second))

		a, b := nodes[0].g, nodes[1].self.ID
		if took, err := a.Ping(t.Context(), b); err != nil || took > time.Second {
			t.Errorf("with packets: %v, %v", took, err)
		}

		net.setLoss(1)
		var silent memberlist.NoPingResponseError
		if _, err := a.Ping(t.Context(), b); !errors.As(err, &silent) || !a.Alive(b) {
			t.Errorf("without packets: %v, alive %v", err, a.Alive(b))
		}

		net.setLoss(0)
		waittest.Eventually(t, "all alive", alive(nodes))
		leaveAll(nodes)
	})
}
