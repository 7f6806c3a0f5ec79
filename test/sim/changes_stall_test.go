package sim

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"
)

// Both replicas of a delivered value are damaged, and repair restores the older value of the third
// owner.
func TestFeedDoesNotDeliverAKeyThatDamageHasRolledBack(t *testing.T) {
	withFeed(t, 3, func(c *Cluster) {
		c.putKey(1, "k", "?consistency=all", "old")
		r := c.follow(1, "b", "")
		r.catchUp()
		c.Stop(3)
		c.putKey(1, "k", strict, string(corruptibleValue(1)))
		r.catchUp()
		r.stop()

		for i := 1; i <= 2; i++ { // A restart moves the key into a table.
			c.Stop(i)
			c.Start(i)
			time.Sleep(15 * time.Second) // Compactions would read the damage too early.
			c.Stop(i)
			flipInPlace(t, c.member(i).disk, corruptibleValue(1)[512:544])
		}

		for i := 1; i <= 3; i++ {
			c.Start(i)
		}

		c.await("the older value to be restored", func() error {
			a := c.request(1, "GET", "/v1/buckets/b/keys/k?consistency=all", "")
			if !bytes.Equal(a.Body, []byte("old")) {
				return fmt.Errorf("%d %.200q", a.Status, a.Body)
			}
			return nil
		})

		r.connect(1)
		s := r.await("the key to be read", func(s feedState) bool {
			return s.checkpoint.Blocked != "" || s.values["k"] == "old"
		})
		if s.values["k"] == "old" || !strings.Contains(s.checkpoint.Blocked, "damaged") {
			t.Fatalf("the reader has %.20q and %+v", s.values["k"], s.checkpoint)
		}

		c.awaitStatus(200, 1, "POST", "/v1/cluster/accept-loss", "")
		r.wantEnd(410, "data loss was accepted")
		c.await("the feed to start again", func() error {
			r = c.follow(1, "b", "")
			if r.read().status != 0 {
				return errors.New(r.read().detail)
			}
			return nil
		})
		r.wantEvents("k=old")
	}, withoutRepair...)
}

// The node runs once with a clock that is two days ahead, so a timer fires long before its value
// expires.
func TestFeedPassesATimerThatAWrongClockHasFired(t *testing.T) {
	withFeed(t, 1, func(c *Cluster) {
		c.putKey(1, "k", "?ttl=24h", "v")
		r := c.takeCursor()
		for _, offset := range []time.Duration{48 * time.Hour, 0} {
			time.Sleep(5 * time.Second)
			c.Stop(1)
			c.SetClock(1, offset)
			c.Start(1)
			time.Sleep(5 * time.Second)
		}

		c.putKey(1, "next", "", "v")
		r.connect(1)
		r.wantEvents("k=v", "next=v")

		c.Stop(1)
		c.SetClock(1, 25*time.Hour)
		c.Start(1)
		r.connect(1)
		r.awaitValues(map[string]string{"next": "v"})
	})
}
