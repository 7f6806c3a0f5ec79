package e2e

import (
	"fmt"
	"net"
	"strings"
	"testing"

	"starling/internal/waittest"
)

// A node that resumes after a pause must discard the requests queued in its sockets. Their clients
// have since retried on other nodes and overwritten the values.
func TestPausedNodeDiscardsStaleRequests(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 5, handoffOnly...)
	some, owners := c.keysWithSameOwners(12)
	paused := owners[0]
	live := c.others(owners[:1])
	fresh := some[0]
	c.run("pause", fmt.Sprint(paused))

	for n, key := range some[1:] {
		idempotency := []string{"Idempotency-Key", "of " + key}
		if n%2 == 0 {
			c.putWithoutWaiting(paused, key, "superseded", idempotency)
		}
		// A request to another node may still be forwarded to the paused node.
		at := live[n%len(live)]
		c.put(at, key, "?timeout=20s", "superseded", idempotency...)
		seen := c.doKey(200, "GET", at, key, "", "")
		c.doKey(204, "PUT", at, key, "", "current", "X-Starling-Context", seen.context())
	}

	// The paused node has missed this drop when it receives the next drop request.
	const bucket, secret = "/v1/buckets/dropped", "/v1/buckets/dropped/keys/k"
	c.do(204, "PUT", live[0], secret, "older")
	c.do(200, "DELETE", live[0], bucket+"?confirm=dropped", "")
	c.do(204, "PUT", live[0], secret, "secret")
	dropped := make(chan response, 1)
	go func() {
		a, _ := c.try("DELETE", paused, bucket+"?confirm=dropped", "")
		dropped <- a
	}()

	c.run("resume", fmt.Sprint(paused))
	if a := <-dropped; a.Response == nil || a.StatusCode >= 300 {
		t.Errorf("the drop through n%d: %s", paused, a.text())
	}

	for i := range c.n {
		c.do(404, "GET", i+1, secret, "")
	}

	waittest.Eventually(c.t, "the node to accept puts again", func() bool {
		a, err := c.try("PUT", paused, keys+fresh, "fresh")
		return err == nil && a.StatusCode == 204
	}, waittest.Reason(func() string { return c.logOf(paused) }))

	if !strings.Contains(c.logOf(paused), "process was paused") {
		t.Errorf("n%d does not report its process pause", paused)
	}

	c.awaitNoHints()
	for _, key := range some[1:] {
		c.wantAtOwners(key, "current", owners...)
	}
}

// putWithoutWaiting sends a put and does not wait for the response.
func (c *cluster) putWithoutWaiting(node int, key, value string, header []string) {
	c.t.Helper()
	host := strings.TrimPrefix(c.url(node, ""), "http://")
	conn, err := net.Dial("tcp", host)
	if err != nil {
		c.t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()

	_, err = fmt.Fprintf(conn, "PUT %s HTTP/1.1\r\nHost: %s\r\n%s: %s\r\nContent-Length: %d\r\n\r\n%s",
		keys+key, host, header[0], header[1], len(value), value)
	if err != nil {
		c.t.Fatal(err)
	}
}
