package sim

import (
	"bufio"
	"fmt"
	"net"
	"strconv"
	"strings"
	"testing"
	"time"

	"starling/server/resp/resptest"
)

// redisConn is a connection to a node's Redis port.
type redisConn struct {
	net.Conn
	t  testing.TB
	in *bufio.Reader
}

func (c *Cluster) connectRedis(i int) *redisConn {
	conn, err := c.DialRedis(i)
	if err != nil {
		c.t.Fatal(err)
	}
	return &redisConn{conn, c.t, bufio.NewReader(conn)}
}

// send sends n commands without waiting for their replies. In command, %d stands for the command's
// index.
func (r *redisConn) send(n int, command string) {
	var raw []byte
	for i := range n {
		args := strings.Split(strings.ReplaceAll(command, "%d", strconv.Itoa(i)), " ")
		raw = fmt.Appendf(raw, "*%d\r\n", len(args))
		for _, arg := range args {
			raw = fmt.Appendf(raw, "$%d\r\n%s\r\n", len(arg), arg)
		}
	}
	go func() { _, _ = r.Write(raw) }() // A failure shows in the replies.
}

// pipeline sends n commands together, and checks the first line of each reply.
func (r *redisConn) pipeline(n int, command, want string) {
	r.t.Helper()
	r.send(n, command)
	for i := range n {
		line, err := resptest.ReadReply(r.in, func(e resptest.Element) string { return e.Line })
		if line != want {
			r.t.Fatalf("%.30s, command %d: got %q, %v; want %q", command, i, line, err, want)
		}
	}
}

var smallRequestBudget = []string{fewPartitions, "STARLING_MEMORY_LIMIT=1GiB", "STARLING_MAX_INFLIGHT_BYTES=1MiB"}

// After many small values, a node starts more commands together than it has memory for if their
// values are large. Each of these commands would succeed without the pipeline.
func TestPipelineOfUnexpectedlyLargeValues(t *testing.T) {
	withCluster(t, 2, func(c *Cluster) {
		c.declare("redis", `{"conflicts":"redis"}`)
		r := c.connectRedis(1)
		defer r.Close()
		r.pipeline(64, "HSET %d f "+strings.Repeat("v", 40_000), ":1")
		for _, step := range [][2]string{{"HGET %d f", "$40000"}, {"HINCRBY %d n 1", ":1"}} {
			r.pipeline(300, "GET absent%d", "$-1")
			r.pipeline(64, step[0], step[1])
		}
	}, smallRequestBudget...)
}

// The replies that pipelines hold for slow clients must leave memory for other requests.
func TestUnreadPipelinesLeaveMemoryForOtherRequests(t *testing.T) {
	withCluster(t, 1, func(c *Cluster) {
		c.declare("redis", `{"conflicts":"redis"}`)
		r := c.connectRedis(1)
		defer r.Close()

		r.pipeline(128, "SET %d "+strings.Repeat("v", 3000), "+OK")
		r.pipeline(1, "SET large "+strings.Repeat("v", 20_000), "+OK")
		for range 16 {
			slow := c.connectRedis(1)
			defer slow.Close()
			for range 20 {
				slow.send(128, "GET %d")
				time.Sleep(10 * time.Millisecond)
			}
		}

		if a := c.request(1, "PUT", "/v1/buckets/b/keys/k", "v"); a.Status != 204 {
			c.t.Errorf("put: %d %s", a.Status, a.Body)
		}
		r.pipeline(1, "GET large", "$20000")
	}, smallRequestBudget...)
}
