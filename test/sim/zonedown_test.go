package sim

import (
	"errors"
	"slices"
	"testing"
	"time"

	"starling/client/admin"
)

// withLargeZone runs a test on four nodes. n3 and n4, which are half of the members, form zone c.
func withLargeZone(t *testing.T, test func(c *Cluster)) {
	withFeed(t, 1, func(c *Cluster) {
		for _, zone := range []string{"b", "c", "c"} {
			c.Add("STARLING_ZONE=" + zone)
		}

		c.rejoin()
		test(c)
	}, "STARLING_ZONE=a")
}

// A reader can start without a zone, and later receives the writes that only that zone accepted
// ("Starting" in docs/design/changes.md).
func TestFeedStartsWhileAZoneIsUnreachable(t *testing.T) {
	withLargeZone(t, func(c *Cluster) {
		c.putKey(1, "old", strict, "v")
		c.split(3, 4)
		time.Sleep(15 * time.Second)
		c.follow(3, "b", "since=now").wantEnd(503, "a majority of the owners of every key")

		r := c.follow(1, "b", "")
		c.putKey(3, "isolated", "?consistency=one", "v")
		time.Sleep(15 * time.Second)
		c.putKey(1, "new", strict, "v")
		r.awaitValues(map[string]string{"old": "v", "new": "v"})

		c.rejoin()
		r.awaitValues(map[string]string{"old": "v", "new": "v", "isolated": "v"})
	})
}

// The hints for a dead member do not keep its zone from being restarted ("Restarting nodes safely"
// in docs/operate/membership.md).
func TestZoneOfADeadMemberIsSafeToStop(t *testing.T) {
	withLargeZone(t, func(c *Cluster) {
		key := c.keyOwnedBy(func(owners []int) bool { return slices.Contains(owners, 4) })
		c.Kill(4)
		c.putKey(1, key, "", "v")
		c.await("n4 to be reported as down", func() error {
			isAlive := func(m admin.Member) bool { return m.Name == "n4" && m.Alive }
			if slices.ContainsFunc(getDocument[admin.Cluster](c, 1, "/v1/cluster").Members, isAlive) {
				return errors.New("n4 is alive")
			}
			return nil
		})

		s := getDocument[admin.Safety](c, 1, "/v1/cluster/safe-to-stop?zone=c&node=n3")
		if !s.Safe || !slices.Equal(s.Nodes, []string{"n3", "n4"}) {
			c.t.Errorf("got %+v, want n3 and n4 to be safe to stop", s)
		}
		if s := getDocument[admin.Safety](c, 1, "/v1/cluster/safe-to-stop?zone=b"); s.Safe {
			c.t.Errorf("a second zone is safe to stop: %+v", s)
		}
	})
}
