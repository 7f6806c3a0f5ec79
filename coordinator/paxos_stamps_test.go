package coordinator

import (
	"sync"
	"testing"
	"time"

	"starling/ring"
	"starling/store/object"
)

// A write with an idempotency key and no stamp gets a stamp that is a second ahead. A key that
// forgets such a write must not fail the retry of a call that has begun after all its writes.
func TestWritesWithoutStampsFailNoLaterRetry(t *testing.T) {
	withRegisters(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		c.Net.SetDelay(time.Millisecond)

		var clients sync.WaitGroup
		for range 100 {
			clients.Go(func() {
				for range 43 {
					req := registerIncrement()
					req.Kind = object.AttemptRetry
					if _, err := c.put(owners[0], req); err != nil {
						t.Error(err)
					}
				}
			})
		}
		clients.Wait()
		time.Sleep(500 * time.Millisecond)

		req := registerIncrement()
		req.Kind, req.Age = object.AttemptRetry, 50*time.Millisecond
		req.FirstSentMS = c.nodes[owners[0]].NowMS() - req.Age.Milliseconds()
		if _, err := c.put(owners[0], req); err != nil {
			t.Errorf("the retry has failed on a key that was idle since before its call: %v", err)
		}
	})
}
