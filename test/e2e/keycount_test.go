package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"starling/client"
	"starling/client/admin"
)

// goClient returns a client that talks to node 1. The caller closes it.
func (c *cluster) goClient() *client.Client {
	cl, err := client.New(client.Options{Endpoints: []string{c.url(1, "")}, HTTPClient: c.http, DisableRing: true})
	noError(c.t, err)
	return cl
}

func TestBucketKeyCounts(t *testing.T) {
	simulate(t, 4, nil, func(t *testing.T, c *cluster) {
		cl := c.goClient()
		defer cl.Close()

		write := func(method, bucket, key, query string, header ...string) {
			value := map[string]string{"PUT": "value"}[method]
			c.do(204, method, 1, "/v1/buckets/"+bucket+"/keys/"+key+"?consistency=all"+query, value, header...)
		}

		for i := range 40 {
			write("PUT", "undeclared", fmt.Sprintf("%05d", i), "")
		}

		write("PUT", "siblings", "%00", "")
		write("PUT", "siblings", "%00", "", "X-Starling-Context", "none", "Content-Type", "text/plain")
		write("PUT", "deleted", "k", "")
		write("DELETE", "deleted", "k", "")
		c.do(200, "PUT", 1, "/v1/buckets/lww", `{"conflicts":"lww"}`)
		write("DELETE", "lww", "absent", "") // leaves a tombstone
		write("PUT", "expired", "k", "&ttl=1ms")
		time.Sleep(time.Second)
		c.do(200, "PUT", 1, "/v1/buckets/empty?confirm=empty", "")
		write("PUT", "dropped", "old", "")
		c.do(204, "DELETE", 1, "/v1/buckets/dropped?confirm=dropped", "")
		write("PUT", "dropped", "k", "")

		for _, victim := range []string{"2", "3", "4"} {
			list, err := admin.New(cl).CountBuckets(t.Context(), false)
			got := ""
			for _, b := range list {
				u := b.Usage
				got += fmt.Sprintf("%s{%d %d %t}", b.Name, u.Keys, u.LiveBytes, u.Estimated)
				if (u.Bytes > u.LiveBytes) != (b.Name != "empty") {
					t.Errorf("bucket %s stores %d bytes, of which %d are live", b.Name, u.Bytes, u.LiveBytes)
				}
			}

			want := "deleted{0 0 false}dropped{1 6 false}empty{0 0 false}expired{0 0 false}" +
				"lww{0 0 false}siblings{1 11 false}undeclared{40 400 false}"
			if got != want {
				t.Errorf("before n%s dies: %s (%v), want %s", victim, got, err, want)
			}
			c.run("kill", victim)
		}

		c.do(503, "GET", 1, "/v1/buckets?count=exact", "") // It fails instead of undercounting.
		c.do(200, "GET", 1, "/v1/buckets", "")
	})
}

func TestCountsAvoidANodeThatIsCatchingUp(t *testing.T) {
	slowly := []string{"STARLING_HINTS_BYTES_PER_SECOND=64KiB", "STARLING_ANTIENTROPY_BYTES_PER_SECOND=64KiB"}
	simulate(t, 3, slowly, func(t *testing.T, c *cluster) {
		c.run("kill", "3")
		for i := range 100 {
			c.do(204, "PUT", 1, fmt.Sprint("/v1/buckets/b/keys/", i), strings.Repeat("v", 30_000))
		}

		c.run("start", "3")
		got := c.do(200, "GET", 3, "/v1/buckets?count=exact", "").body
		if !strings.Contains(string(got), `"keys":100,`) {
			t.Errorf("want 100 keys: %s", got)
		}
		if c.countHints([]int{1, 2}) == 0 {
			t.Error("n3 has caught up too soon for this test")
		}
	})
}

func TestEveryNodeFindsTheLargestPartitionKeys(t *testing.T) {
	simulate(t, 4, nil, func(t *testing.T, c *cluster) {
		c.do(200, "PUT", 1, "/v1/buckets/b", `{"conflicts":"lww","partition_delimiter":"/"}`)
		for device := range 12 {
			for i := range device + 1 {
				value := strings.Repeat("v", 1+9000/(1+device*device*device))
				c.do(204, "PUT", 1, fmt.Sprintf("/v1/buckets/b/keys/d%d/%d?consistency=all", device, i), value)
			}
		}

		for node := 1; node <= 4; node++ {
			body := string(c.do(200, "GET", node, "/v1/buckets/b?count=exact", "").body)
			if !strings.Contains(body, `"by_bytes":[{"key":"d1/","keys":2,`) ||
				!strings.Contains(body, `"by_keys":[{"key":"d11/","keys":12,`) || strings.Count(body, `"key"`) != 20 {
				t.Errorf("n%d reports %s, want two lists of 10, led by d1/ for bytes and d11/ for keys", node, body)
			}
		}
	})
}
