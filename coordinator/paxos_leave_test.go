package coordinator

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"starling/ring"
)

// Admission no longer counts the value of a request that has returned.
func TestQueueDropsAChangeThatHasTimedOut(t *testing.T) {
	withRegisters(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		n := c.nodes[owners[0]]
		c.Net.SetDelay(time.Second)

		var first sync.WaitGroup
		defer first.Wait()
		first.Go(func() { _, _ = c.put(owners[0], registerIncrement()) })
		synctest.Wait()

		for range 100 {
			ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
			_, _ = n.Put(ctx, registerIncrement())
			cancel()
		}

		n.proposals.mu.Lock()
		defer n.proposals.mu.Unlock()
		if numQueued := len(n.proposals.queues[refOf("k")]); numQueued > 0 {
			t.Errorf("the queue holds %d changes whose requests have returned", numQueued)
		}
	})
}
