package server

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"starling/store/storetest"
)

// A node stops even if its writes wait for space (docs/runbooks/DiskFull.md). In every other case
// it waits for all of its components.
func TestOnlyAFullDiskCutsTheShutdownShort(t *testing.T) {
	for _, c := range []struct{ isFull, isStopping bool }{{true, true}, {true, false}, {false, true}} {
		synctest.Test(t, func(t *testing.T) {
			s := storetest.Open(t)
			s.SetDiskFull(c.isFull)

			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			if c.isStopping {
				stop()
			}

			var parts sync.WaitGroup
			defer parts.Wait()
			parts.Go(func() { time.Sleep(time.Minute) })

			n := &Node{store: s.Store}
			if hasWaited := n.awaitParts(ctx, &parts); hasWaited == (c.isFull && c.isStopping) {
				t.Errorf("%+v: the node has waited for its components: %v", c, hasWaited)
			}
		})
	}
}
