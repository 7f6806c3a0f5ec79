package sim

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"starling/internal/skiptest"
)

// updateBucket sets a property, which is given as a JSON member, and reports whether it succeeded.
func (c *Cluster) updateBucket(i int, name, property string) bool {
	return c.request(i, "PATCH", "/v1/buckets/"+name+"?confirm="+name, "{"+property+"}").Status == 200
}

func (c *Cluster) wantProperties(name string, properties ...string) {
	c.t.Helper()
	for i := 1; i <= c.size(); i++ {
		body := string(c.request(i, "GET", "/v1/buckets/"+name, "").Body)
		for _, p := range properties {
			if !strings.Contains(body, p) {
				c.t.Errorf("n%d lacks %s: %s", i, p, body)
			}
		}
	}
}

// Source: "Creating and configuring a bucket" in docs/how-to/buckets.md.
func TestBucketUpdatesOnBothSidesOfASplitHold(t *testing.T) {
	withCluster(t, 3, func(c *Cluster) {
		c.updateBucket(1, "b", `"ttl":"1h"`)
		c.split(3)
		c.updateBucket(1, "b", `"ttl":null`)
		c.updateBucket(3, "b", `"w":1`)
		c.updateBucket(3, "b", `"conflicts":"lww"`)

		c.rejoin()
		c.wantProperties("b", `"ttl":null`, `"w":1`, `"conflicts":"lww"`)
	})
}

// The second update starts at every point of the first, which may start a new incarnation.
func TestSimultaneousBucketUpdatesHold(t *testing.T) {
	skiptest.Slow(t)

	withCluster(t, 3, func(c *Cluster) {
		for n, pair := range [][]string{
			{`"w":1`, `"ttl":"2h"`},
			{`"partition_delimiter":"/"`, `"ttl":"2h"`},
			{`"partition_delimiter":"/"`, `"conflicts":"linearizable"`},
		} {
			for step := range 60 {
				name := fmt.Sprint("b", n, "-", step)
				var isAccepted [2]bool

				var first sync.WaitGroup
				first.Go(func() { isAccepted[0] = c.updateBucket(1, name, pair[0]) })
				time.Sleep(time.Duration(step) * maxDelay / 8)
				isAccepted[1] = c.updateBucket(1+step%3, name, pair[1])
				first.Wait()

				if isAccepted == [2]bool{} {
					c.t.Errorf("%s: both updates were refused", name)
				}
				for i, property := range pair {
					if isAccepted[i] {
						c.wantProperties(name, property)
					}
				}
			}
		}
	})
}
