package gossip

import (
	"testing"
	"testing/synctest"
	"time"

	"starling/internal/waittest"
)

// Two newcomers copy the map and are then cut off from the founder. They learn of each other, but a
// purge by the founder would ask neither of them, so neither is admitted until the partition heals.
func TestNewcomerIsAdmittedByAnEstablishedMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		founder := newNode(t, net, 1)
		a := newNode(t, net, 2)
		b := newNode(t, net, 3)
		founder.found()
		if !founder.g.Admitted() {
			t.Fatal("the founder is not admitted")
		}

		net.split(hostOf(founder.self.RPC))
		for _, d := range []*node{a, b} {
			if err := d.save(founder.g.Map()); err != nil {
				t.Fatal(err)
			}
			d.start()
		}

		if _, err := a.g.Merge(b.g.Map()); err != nil {
			t.Fatal(err)
		}
		waittest.Eventually(t, "the newcomers know each other", agree([]*node{a, b}, 3))
		if err := a.g.Refresh(t.Context(), b.self.ID); err != nil {
			t.Fatal(err)
		}
		if a.g.Admitted() || b.g.Admitted() {
			t.Fatal("a newcomer is admitted although no established member knows of it")
		}

		net.split()
		waittest.Eventually(t, "both are admitted",
			func() bool { return a.g.Admitted() && b.g.Admitted() }, waittest.Within(5*time.Second))
		if saved := founder.saved(); len(saved.Members) != 3 {
			t.Fatalf("the founder has saved %d members, want 3", len(saved.Members))
		}
	})
}
