package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

const (
	monthTTL   = 30 * 24 * time.Hour
	wrongClock = 40 * 24 * time.Hour
)

// restartWithClock restarts a node with a wall clock that is wrong by the given offset.
func (c *cluster) restartWithClock(i int, offset time.Duration) {
	c.run("stop", fmt.Sprint(i))
	c.runWith([]string{"STARLING_TEST_CLOCK_OFFSET=" + offset.String()}, "start", fmt.Sprint(i))
}

// timedBuckets are named after their modes. declareTimedBuckets gives each a key "old" with a TTL.
var timedBuckets = []string{"siblings", "lww", "linearizable"}

func (c *cluster) declareTimedBuckets() {
	for _, b := range timedBuckets {
		c.declare(b, `{"conflicts":"`+b+`"}`)
		c.do(204, "PUT", 1, "/v1/buckets/"+b+"/keys/old?ttl="+monthTTL.String(), strings.Repeat("v", 1000))
	}
}

func TestOneSkewedClockLosesNoData(t *testing.T) {
	for name, offset := range map[string]time.Duration{"ahead": wrongClock, "behind": -wrongClock} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 3, nil, func(t *testing.T, c *cluster) {
				c.declareTimedBuckets()
				c.declareRedis()
				const hashes = 12 // enough for the wrong node to be the first owner of some
				for h := range hashes {
					c.redis(1, "HSET", fmt.Sprint(h), "user", "ada")
					c.redis(1, "EXPIRE", fmt.Sprint(h), fmt.Sprint(int(monthTTL.Seconds())))
				}

				c.restartWithClock(3, offset)
				jump := func() { c.sim.SetClock(3, -2*offset) } // to the other side of the true time
				for _, before := range []func(){func() {}, jump} {
					before()
					for _, b := range timedBuckets {
						keys := "/v1/buckets/" + b + "/keys/"
						c.do(200, "GET", 3, keys+"old", "")
						c.do(204, "PUT", 3, keys+"new?ttl=1h", "through the wrong clock")
						header := c.do(200, "GET", 1, keys+"new", "").Header.Get("Starling-Expires-At")

						expires, err := time.Parse(time.RFC3339, header)
						if err != nil || (time.Until(expires)-time.Hour).Abs() > 2*time.Second {
							t.Errorf("%s: a value with a TTL of one hour expires at %s, and it is now %v",
								b, header, time.Now())
						}

						c.do(204, "PUT", 1, keys+"new", "later")
						if got := c.do(200, "GET", 3, keys+"new", "").body; string(got) != "later" {
							t.Errorf("%s: read %q after a later write", b, got)
						}
					}

					for h := range hashes {
						c.redis(3, "HSET", fmt.Sprint(h), "seen", "now")
					}

					c.redis(3, "SET", "session", "ada", "EX", "3600")
					if left := fmt.Sprint(c.redis(1, "TTL", "session")); left != "3600" {
						t.Errorf("a Redis key with a TTL of one hour has %s seconds left", left)
					}
					time.Sleep(time.Minute) // of virtual time, in which expired values are dropped
				}

				c.sim.SetClock(3, 0)
				c.restartWithClock(3, 0)
				for _, b := range timedBuckets {
					c.do(200, "GET", 3, "/v1/buckets/"+b+"/keys/old", "")
				}

				for h := range hashes {
					if fields := fmt.Sprint(c.redis(1, "HLEN", fmt.Sprint(h))); fields != "2" {
						t.Errorf("hash %d has %s fields, want 2", h, fields)
					}
				}
			})
		})
	}
}

// Three clocks that are all far ahead, by different amounts, must destroy nothing. Keys that do not
// depend on the time stay available.
func TestClocksWithoutAMajority(t *testing.T) {
	simulate(t, 3, []string{"STARLING_TOMBSTONES_MIN_AGE=1s"}, func(t *testing.T, c *cluster) {
		c.declareTimedBuckets()
		restartAll := func(step time.Duration) {
			for i := 1; i <= 3; i++ {
				c.run("stop", fmt.Sprint(i))
			}

			for i := 1; i <= 3; i++ {
				c.runWith(
					[]string{"STARLING_TEST_CLOCK_OFFSET=" + (time.Duration(i) * step).String()},
					"start",
					fmt.Sprint(i),
				)
			}
			time.Sleep(2 * time.Minute) // of virtual time, in which expired values are dropped and purged
		}

		restartAll(wrongClock)
		for i := 1; i <= 3; i++ {
			for _, b := range timedBuckets {
				keys := "/v1/buckets/" + b + "/keys/"
				if a := c.do(503, "GET", i, keys+"old", ""); !strings.Contains(a.text(), "synchronize the clocks") {
					t.Errorf("the error does not say what to do: %s", a.text())
				}
				c.do(503, "PUT", i, keys+"old", "x")
				c.do(503, "PUT", i, keys+"new?ttl=1h", "x")
			}

			c.do(204, "PUT", i, "/v1/buckets/siblings/keys/timeless", "x")
			c.do(200, "GET", i, "/v1/buckets/siblings/keys/timeless", "")
		}

		restartAll(0)
		for _, b := range timedBuckets {
			if got := c.do(200, "GET", 1, "/v1/buckets/"+b+"/keys/old", "").body; len(got) != 1000 {
				t.Errorf("%s: read %d bytes, want 1000", b, len(got))
			}
		}
	})
}
