package sim

import (
	"fmt"
	"strings"
	"testing"
)

// A leaving node keeps its hints while only one other member could take them, and names the member
// that it is waiting for.
func TestLeaveWaitsIfTooFewMembersCanTakeItsHints(t *testing.T) {
	withCluster(t, 3, func(c *Cluster) {
		awaitBlocker := func(text string) {
			c.await("n3 to wait for "+text, func() error {
				if blocker := fmt.Sprint(c.member(3).node.Ready()); !strings.Contains(blocker, text) {
					return fmt.Errorf("n3 reports %q", blocker)
				}
				return nil
			})
		}

		c.Kill(1)
		for i := range 60 {
			c.awaitStatus(204, 3, "PUT", fmt.Sprint("/v1/buckets/b/keys/k", i), strings.Repeat("x", 16<<10))
		}

		// A leave hands over its partitions only while their owners are up. The rate limit keeps
		// the hints on n3 until the partitions have been handed over.
		c.Start(1)
		c.changeMember(2, "leave", 3)
		awaitBlocker("hints to be delivered")
		c.Kill(1)
		awaitBlocker("hints to be delivered or handed off (cannot reach n1)")

		c.await("n3 to report that it cannot move its hints", func() error {
			if a := c.request(3, "GET", "/v1/hints", ""); !strings.Contains(string(a.Body), "need 2 other members") {
				return fmt.Errorf("%d %s", a.Status, a.Body)
			}
			return nil
		})

		awaitBlocker("cannot reach n1")
		c.Start(1)
		<-c.member(3).done
	}, fewPartitions, "STARLING_HINTS_BYTES_PER_SECOND=64KiB")
}
