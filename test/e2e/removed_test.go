package e2e

import (
	"net/http"
	"strings"
	"testing"

	"starling/internal/waittest"
)

// A removed member's metric series are deleted, and a successor with the same name does not inherit
// them. A failed member stays within the limit on series per peer.
func TestRemovedMembersLeaveNoSeries(t *testing.T) {
	simulate(t, 3, []string{"STARLING_PARTITIONS=16"}, func(t *testing.T, c *cluster) {
		exposes := func(text string) bool {
			return strings.Contains(string(c.do(http.StatusOK, "GET", 1, "/metrics", "").body), text)
		}

		lose := func() {
			c.run("kill", "3")
			waittest.Eventually(t, "an open breaker and a hint", func() bool {
				c.do(http.StatusNoContent, "PUT", 1, keys+"k", "v")
				return exposes(`starling_peer_breaker{peer="n3"} 2`) && exposes(`starling_hints_pending{peer="n3"} 1`)
			})
			c.checkSeriesPerPeer("n3")
			c.run("wipe", "3")
		}

		lose()
		c.run("replace", "3")
		c.awaitInSync(1)
		waittest.Eventually(t, "fresh series for the successor", func() bool {
			return exposes(`starling_peer_breaker{peer="n3"} 0`) && exposes(`starling_hints_pending{peer="n3"} 0`) &&
				exposes(`starling_hint_deliveries_total{peer="n3",result="delivered"} 0`)
		})

		lose()
		waittest.Eventually(t, "n3 to be removed", func() bool {
			r, err := c.try("POST", 1, "/v1/cluster/remove", `{"node":"n3"}`)
			return err == nil && r.StatusCode < 300
		})
		waittest.Eventually(t, "the series of n3 to be gone", func() bool { return !exposes(`"n3"`) })

		waittest.Eventually(t, "n3 to be gone from the list of hints", func() bool {
			return !strings.Contains(string(c.do(http.StatusOK, "GET", 1, "/v1/hints", "").body), `"n3"`)
		})
	})
}

// checkSeriesPerPeer checks the number of series on n1 that name a peer in any label. Prometheus
// stores each line as a series, and may store a native series for each histogram as well.
func (c *cluster) checkSeriesPerPeer(peer string) {
	c.t.Helper()
	page := string(c.do(http.StatusOK, "GET", 1, "/metrics", "").body)
	series := strings.Count(page, `="`+peer+`"`) + strings.Count(page, `="`+peer+`",le="+Inf"`)
	if series > 25 {
		c.t.Errorf("n1 exposes %d series for %s, want at most 25", series, peer)
	}
}
