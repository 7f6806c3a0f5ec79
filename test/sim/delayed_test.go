package sim

import (
	"bufio"
	"fmt"
	"slices"
	"testing"
	"time"

	"starling/server/resp/resptest"
)

// shortTimeout makes a slow link delay some forwarded writes beyond their deadline, but never for
// long enough to close the connection.
const shortTimeout = "STARLING_DEFAULT_TIMEOUT=400ms"

// withSlowLink runs requests while the link from one node to another is slow, and then waits until
// everything that was sent has arrived.
func (c *Cluster) withSlowLink(from, to int, requests func()) {
	c.net.add(linkFaults{slow: 1}, link{ip(from), ip(to)})
	requests()
	c.net.heal()
	time.Sleep(time.Second)
}

// redis sends one command to node i, and returns the reply without its type, or "(nil)".
func (c *Cluster) redis(i int, command string) string {
	c.t.Helper()
	conn, err := c.DialRedis(i)
	if err != nil {
		c.t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()

	_, _ = fmt.Fprintf(conn, "%s\r\n", command)
	reply, err := resptest.ReadReply(bufio.NewReader(conn), func(e resptest.Element) string {
		switch {
		case e.Line == "$-1":
			return "(nil)"
		case e.Text != nil:
			return string(e.Text)
		}
		return e.Line[1:]
	})
	if err != nil {
		c.t.Fatal(err)
	}

	return reply
}

// ownersOf returns the owners of a key in ring order, and the first node that is not among them.
func (c *Cluster) ownersOf(bucket, key string) (owners []int, other int) {
	var ring struct{ Owners []string }
	if err := c.getJSON(1, "/v1/ring/"+bucket+"/"+key, &ring); err != nil {
		c.t.Fatal(err)
	}

	for _, name := range ring.Owners {
		owners = append(owners, int(name[1]-'0'))
	}

	for other = 1; slices.Contains(owners, other); other++ {
	}
	return owners, other
}

// A forwarded write is slow to reach an owner. If another owner acknowledged it first, it would
// undo the client's next write when it arrives.
func TestDelayedForwardDoesNotUndoRedisWrite(t *testing.T) {
	withCluster(t, 3, func(c *Cluster) {
		c.awaitStatus(200, 1, "PUT", "/v1/buckets/redis", `{"conflicts":"redis"}`)
		for i, tc := range slices.Repeat([]struct{ setup, late, next, read, want string }{
			{"SET %s old", "DEL %s", "SET %s new", "GET %s", "new"},
			{"SET %s old", "SET %s late XX", "SET %s new", "GET %s", "new"},
			{"SET %s old", "EXPIRE %s 100", "SET %s new", "TTL %s", "-1"},
			{"SADD %s a", "SREM %s a", "SADD %s a", "SCARD %s", "1"},
		}, 5) {
			key := fmt.Sprint("k", i)
			owners, _ := c.ownersOf("redis", key)
			do := func(node int, command string) string { return c.redis(node, fmt.Sprintf(command, key)) }
			do(owners[1], tc.setup)
			var replies []string
			c.withSlowLink(owners[1], owners[0], func() {
				replies = []string{do(owners[1], tc.late), do(owners[2], tc.next)}
			})

			acknowledged := !slices.ContainsFunc(replies, func(r string) bool {
				return r != "OK" && r != "0" && r != "1"
			})

			if got := do(owners[1], tc.read); acknowledged && got != tc.want {
				t.Errorf("%q and then %q replied %q, but %q replies %s", tc.late, tc.next, replies, tc.read, got)
			}
		}
	}, shortTimeout)
}

func TestDelayedForwardDoesNotUndoLWWDelete(t *testing.T) {
	withCluster(t, 5, func(c *Cluster) {
		c.awaitStatus(200, 1, "PUT", "/v1/buckets/b", `{"conflicts":"lww"}`)
		for i := range 30 {
			key := fmt.Sprint("/v1/buckets/b/keys/", i, "?sloppy=false")
			owners, other := c.ownersOf("b", fmt.Sprint(i))

			// The slow owner must not learn of the other attempt first.
			c.net.cut(link{ip(owners[1]), ip(owners[0])}, link{ip(owners[2]), ip(owners[0])})
			acknowledged := false
			c.withSlowLink(other, owners[0], func() {
				acknowledged = c.request(other, "PUT", key, "v").Status == 204 &&
					c.request(owners[1], "DELETE", key, "").Status == 204
				time.Sleep(slowDelay)
			})

			if a := c.request(other, "GET", key+"&consistency=all", ""); acknowledged && a.Status != 404 {
				t.Errorf("key %d after a put and a delete: %d %s", i, a.Status, a.Body)
			}
		}
	}, shortTimeout)
}
