package sim

import (
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	api "starling/client"
	"starling/client/admin"
	"starling/internal/certs"
	"starling/internal/certs/certstest"
	"starling/internal/skiptest"
	"starling/internal/waittest"
)

// checkAdvertised returns nil if every node lists all members as alive, with addresses that start
// with prefix(i) for the member i.
func (c *Cluster) checkAdvertised(prefix func(i int) string) error {
	for i := 1; i <= c.size(); i++ {
		var doc admin.Cluster
		if err := c.getJSON(i, "/v1/cluster", &doc); err != nil {
			return err
		}

		for _, m := range doc.Members {
			want := prefix(int(m.Name[1] - '0'))
			if !m.Alive || !strings.HasPrefix(m.RPC, want) ||
				!strings.HasPrefix(m.Gossip, want) || !strings.HasPrefix(m.HTTP, want) {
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
		summary := getDocument[admin.Health](c, 1, "/v1/health").Findings[0].Summary
		if !strings.Contains(summary, "start the missing nodes, or correct the join list (host2:4701: ") ||
			strings.Contains(summary, "\n") {
			t.Errorf("the finding is %q", summary)
		}
	})
}

// awaitRecovery waits for at most a minute until all nodes advertise their machines' addresses, and
// a write reaches three owners through each node.
func (c *Cluster) awaitRecovery() {
	c.t.Helper()
	waittest.NoError(c.t, "all nodes are back in service", func() error {
		for i := 1; i <= c.size(); i++ {
			if a := c.request(i, "PUT", "/v1/buckets/b/keys/k?consistency=all&sloppy=false", "v"); a.Status != 204 {
				return fmt.Errorf("n%d: %v", i, a)
			}
		}
		return c.checkAdvertised(func(i int) string { return must(c.net.lookup(c.t.Context(), hostName(i)))[0] + ":" })
	}, waittest.Within(time.Minute), waittest.Every(time.Second))
}

func TestRunningNodesFollowTheirAddresses(t *testing.T) {
	skiptest.Slow(t)

	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 3, Networks: 1})
		defer c.StopAll()

		for _, f := range []struct {
			nodes        []int
			disconnected time.Duration
		}{
			{[]int{3}, 0},
			{[]int{3}, 0},
			{[]int{1, 2}, time.Second},
			{[]int{1, 2, 3}, time.Second},
			{[]int{2}, 2 * time.Minute},
		} {
			var moves sync.WaitGroup
			for _, i := range f.nodes {
				moves.Go(func() { c.move(i, f.disconnected) })
			}
			moves.Wait()
			c.awaitRecovery()
		}

		time.Sleep(time.Minute)
		for i := 1; i <= 3; i++ {
			c.wantFindings(i)
		}
	})
}

// The first node has no peer to choose a network by, and picks one that later nodes cannot reach.
func TestSoleMemberChangesToTheNetworkOfItsPeers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{Networks: 2, Firewalled: true})
		defer c.StopAll()
		c.Add("STARLING_JOIN=", "STARLING_BOOTSTRAP=true")
		c.Add()
		c.await("both nodes advertise the second network", func() error {
			return c.checkAdvertised(func(int) string { return "10.2." })
		})
	})
}

func TestConfiguredAddressIsKeptAndReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 2, Networks: 1})
		defer c.StopAll()

		settings := []string{
			"STARLING_ADVERTISE_RPC=10.1.0.3:4701",
			"STARLING_ADVERTISE_GOSSIP=10.1.0.3:4702",
			"STARLING_ADVERTISE_HTTP=203.0.113.9:4700",
		}

		c.Add(settings...)
		time.Sleep(time.Minute)
		c.wantFindings(1) // The HTTP address never was the machine's own, as with NAT.

		c.move(3, 0)
		time.Sleep(time.Minute)
		c.wantFindings(1, "AddressLost n3")

		f := getDocument[admin.Health](c, 3, "/v1/health").Findings[0]
		if !strings.HasSuffix(f.Summary, ": advertise_rpc=10.1.0.3:4701, advertise_gossip=10.1.0.3:4702.") {
			t.Errorf("n3 reports %+v", f)
		}

		c.Stop(3)
		c.Start(3, settings...) // The node has never seen the address on its machine.
		time.Sleep(time.Minute)
		c.wantFindings(1, "AddressLost n3")
		c.wantFindings(3, "AddressLost n3")

		c.move(3, 0) // back to the first address
		time.Sleep(time.Minute)
		c.wantFindings(1)
	})
}

// A configured host name stays, but memberlist announces an IP address, which must follow the name.
func TestConfiguredNameFollowsItsAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 2, Networks: 1})
		defer c.StopAll()

		c.Add("STARLING_ADVERTISE_RPC=host3:4701", "STARLING_ADVERTISE_GOSSIP=host3:4702",
			"STARLING_ADVERTISE_HTTP=host3:4700")
		c.move(3, 0)
		time.Sleep(time.Minute)

		for range 30 {
			if err := c.checkAdvertised(func(i int) string { return map[int]string{3: "host3:"}[i] }); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
		}
	})
}

func TestSecureNodeFollowsItsAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &secureCluster{
			ca: certstest.New(t),
			Cluster: New(t, Options{
				Networks: 1,
				Settings: []string{
					"STARLING_JOIN=host1:4701,host2:4701,host3:4701",
					"STARLING_AUDIT_LOG=" + filepath.Join(t.TempDir(), "audit"),
				},
			}),
		}
		defer c.StopAll()

		c.ca.Make(certs.Client, admin.FirstAdmin)
		for i := 1; i <= 3; i++ {
			c.ca.Make(certs.Node, fmt.Sprint("n", i), hostName(i))
		}

		c.Join(c.settingsAt(1, certs.Require)...)
		transport := c.http.Transport.(*http.Transport).Clone()
		transport.TLSClientConfig = must(api.LoadTLS(c.dir(admin.FirstAdmin)))
		transport.TLSClientConfig.ServerName = hostName(1)

		root := must(api.New(api.Options{
			Endpoints:   []string{"https://" + ip(1) + ":4700"},
			HTTPClient:  &http.Client{Transport: transport},
			DisableRing: true,
		}))

		isHealthy := func() error {
			h, err := admin.New(root).Health(t.Context())
			if err == nil && (!h.Healthy || len(h.Nodes) != 3 || h.Nodes[2].HTTP != "host3:4700") {
				err = fmt.Errorf("%+v", h)
			}
			return err
		}

		time.Sleep(time.Minute)
		if err := isHealthy(); !strings.Contains(fmt.Sprint(err), "start the missing nodes") {
			t.Errorf("a node that cannot check credentials yet does not say why it waits: %v", err)
		}

		c.Join(c.settingsAt(2, certs.Require)...)
		c.Join(c.settingsAt(3, certs.Require)...)
		c.await("the cluster is healthy", isHealthy)
		c.move(3, 0)
		time.Sleep(time.Minute)
		if err := isHealthy(); err != nil {
			t.Error(err)
		}
	})
}

// n3 loses its configured address to a node of another cluster, and keeps running.
func TestRunningMemberIsNeverDeclaredLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 2, Networks: 1})
		defer c.StopAll()

		c.Add("STARLING_ADVERTISE_RPC=10.1.0.3:4701", "STARLING_ADVERTISE_GOSSIP=10.1.0.3:4702")
		c.move(3, 0)
		c.Join("STARLING_JOIN=")

		for range 90 {
			time.Sleep(time.Second)
			for i := 1; i <= 3; i++ {
				text := fmt.Sprint(getDocument[admin.Health](c, i, "/v1/health").Findings)
				if strings.Contains(text, "replace") || strings.Contains(text, "DataDirectoryLost") ||
					strings.Contains(text, "although requests do") {
					t.Fatalf("n%d finds %s", i, text)
				}
			}
		}

		if err := c.member(4).node.Ready(); !strings.Contains(fmt.Sprint(err), "this address belongs to member") {
			t.Errorf("the new node is not at the address of n3: %v", err)
		}
	})
}
