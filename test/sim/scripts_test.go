package sim

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"starling/client/admin"
)

func (c *Cluster) wantRedis(node int, command, prefix string) {
	c.t.Helper()
	if got := c.redis(node, command); !strings.HasPrefix(got, prefix) {
		c.t.Errorf("%s at n%d: got %q, want %q", command, node, got, prefix)
	}
}

func TestLoadedScriptWorksAtEveryNode(t *testing.T) {
	withCluster(t, 4, func(c *Cluster) {
		c.declare("redis", `{"conflicts":"linearizable"}`)
		c.Stop(4)
		run := "EVALSHA " + c.redis(1, `SCRIPT LOAD "return redis.call('INCR', KEYS[1])"`) + " 1 k"
		c.Start(4)

		for i := 1; i <= 3; i++ {
			c.Kill(i)
			c.Start(i)
		}

		c.Stop(1) // n4 has missed the script, and must get it from a node that did not receive SCRIPT LOAD.
		time.Sleep(5 * time.Second)
		c.wantRedis(4, run, "1")
		c.wantRedis(2, "SCRIPT FLUSH", "UNCERTAIN")

		c.Start(1)
		time.Sleep(5 * time.Second)
		for i := 1; i <= 4; i++ { // One of the nodes is not an owner.
			c.wantRedis(i, run, fmt.Sprint(i+1))
		}
		c.wantRedis(2, "SCRIPT FLUSH", "OK")

		c.Kill(3)
		c.Start(3)
		time.Sleep(5 * time.Second)
		c.wantRedis(3, run, "NOSCRIPT")
	})
}

func TestRefusalIsReportedByOtherNodes(t *testing.T) {
	withCluster(t, 2, func(c *Cluster) {
		c.declare("redis", `{"conflicts":"redis"}`)
		c.wantRedis(1, "EVAL return 1 k", "REFUSED")
		time.Sleep(30 * time.Second)
		var health struct{ Findings []admin.Finding }
		err := c.getJSON(2, "/v1/health", &health)
		text := fmt.Sprint(health)
		if !strings.Contains(text, "EVAL (1)") || !strings.Contains(text, "conflicts=linearizable") {
			t.Errorf("got %s and %v, want the command and its remedy", text, err)
		}
	})
}

// With four nodes, one of them forwards each command to an owner.
func TestDefaultTTLDoesNotLengthenWindows(t *testing.T) {
	for _, mode := range []string{"redis", "linearizable"} {
		withCluster(t, 4, func(c *Cluster) {
			c.declare("redis", `{"conflicts":"`+mode+`","ttl":"1h"}`)
			for i := 1; i <= 4; i++ {
				for _, create := range []string{"INCR k", "SET k 1"} {
					c.redis(i, create)
					c.wantRedis(i%4+1, "PTTL k", "-1")
					c.wantRedis(i, "EXPIRE k 60 NX", "1")
					c.wantRedis(i, "EXPIRE k 60 NX", "0")
					c.wantRedis(i, "DEL k", "1")
				}
			}
		})
	}
}
