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

// Source: "Creating and configuring a bucket" in docs/build/buckets.md.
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

func TestOnlyAMajorityChoosesModesAndIndexes(t *testing.T) {
	withCluster(t, 3, func(c *Cluster) {
		c.updateBucket(1, "b", `"conflicts":"map"`)
		c.split(3)
		if !c.updateBucket(1, "b", `"indexes":{"email":["/email"]}`) {
			c.t.Error("the majority has refused an index")
		}
		c.wantRejected(c.request(3, "PATCH", "/v1/buckets/b?confirm=b", `{"indexes":{"name":["/name"]}}`))
		c.wantRejected(c.request(3, "PATCH", "/v1/buckets/new?confirm=new", `{"conflicts":"counter"}`))

		c.rejoin()
		c.wantProperties("b", `"indexes":{"email":["/email"]}`)
	})
}

// Each node receives a request at the same moment, which may add an index or choose the mode.
func TestSimultaneousIndexesAndModesHoldOrAreRefused(t *testing.T) {
	withCluster(t, 3, func(c *Cluster) {
		for step := range 8 {
			indexed, typed := fmt.Sprint("indexed", step), fmt.Sprint("typed", step)
			c.updateBucket(1, indexed, `"conflicts":"map"`)

			var requests sync.WaitGroup
			var hasMode [3]bool
			modes := [3]string{`"conflicts":"map"`, `"conflicts":"counter"`, `"conflicts":"redis"`}
			for i := range 3 {
				requests.Go(func() {
					if !c.updateBucket(i+1, indexed, fmt.Sprintf(`"indexes":{"i%d":["/f%[1]d"]}`, i)) {
						c.t.Errorf("%s: n%d has refused its index", indexed, i+1)
					}
				})
				requests.Go(func() { hasMode[i] = c.updateBucket(i+1, typed, modes[i]) })
				time.Sleep(time.Duration(step) * maxDelay / 4)
			}
			requests.Wait()

			c.wantProperties(indexed, `"/f0"`, `"/f1"`, `"/f2"`)
			for i, mode := range modes {
				if hasMode[i] {
					c.wantProperties(typed, mode)
				}
			}
		}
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
