package server

import (
	"context"
	"time"

	"starling/internal/sleep"
	"starling/internal/throttle"
)

// indexBuildClass limits the fraction of time spent building indexes.
var indexBuildClass = throttle.Class{BusyShare: 0.25, Floor: 0.05}

// indexRetryDelay is the pause after a build has failed, for example on a full disk.
const indexRetryDelay = 5 * time.Second

// buildIndexes builds this node's secondary indexes whenever one is not ready, until ctx is done.
func (n *Node) buildIndexes(ctx context.Context) error {
	indexes := n.store.Indexes()

	for lastErr := ""; ; {
		start := time.Now()
		err := indexes.Build(func() error {
			err := sleep.For(ctx, indexBuildClass.PauseAfter(time.Since(start), n.pressure()))
			start = time.Now()
			return err
		})

		var retry <-chan time.Time
		if err == nil {
			lastErr = ""
		} else if retry = time.After(indexRetryDelay); ctx.Err() == nil && err.Error() != lastErr {
			lastErr = err.Error()
			n.log.Warn("failed to build an index; will retry", "err", err)
		}

		select {
		case <-ctx.Done():
			return nil
		case <-indexes.Unbuilt():
		case <-retry:
		}
	}
}
