package sim

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	api "starling/client"
)

// checkAdvertised returns nil if every node lists all members as alive, with addresses that start
// with prefix(i) for the member i.
func (c *Cluster) checkAdvertised(prefix func(i int) string) error {
	for i := 1; i <= c.size(); i++ {
		var doc api.Cluster
		if err := c.getJSON(i, "/v1/cluster", &doc); err != nil {
			return err
		}
		for _, m := range doc.Members {
			want := prefix(int(m.Name[1] - '0'))
			if !m.Alive || !strings.HasPrefix(m.RPC, want) || !strings.HasPrefix(m.Gossip, want) || !strings.HasPrefix(m.HTTP, want) {
				return fmt.Errorf("n%d lists %+v, want addresses at %s", i, m, want)
			}
		}
	}
	return nil
}

// The first address of every name, and of every machine, is on a network that carries no traffic.
func TestNodesAdvertiseTheNetworkThatWorks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 3, Networks: 2, Firewalled: true})
		defer c.StopAll()
		onSecondNetwork := func() error { return c.checkAdvertised(func(int) string { return "10.2." }) }
		c.await("all nodes advertise the second network", onSecondNetwork)
		c.Stop(2)
		c.Start(2)
		c.await("a restarted node keeps to the second network", onSecondNetwork)
	})
}

func TestHealthSaysWhyNodesWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{Networks: 2})
		defer c.StopAll()
		c.Join("STARLING_JOIN=host1:4701,host2:4701,host3:4701")
		time.Sleep(time.Minute)
		summary := getDocument[api.Health](c, 1, "/v1/health").Findings[0].Summary
		if !strings.Contains(summary, "start the missing nodes, or correct the join list (host2:4701: ") || strings.Contains(summary, "\n") {
			t.Errorf("the finding is %q", summary)
		}
	})
}
