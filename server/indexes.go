package server

import (
	"context"
	"time"

	"starling/internal/sleep"
	"starling/internal/throttle"
)

// indexBuildClass limits the fraction of time spent building indexes, or counting buckets.
var indexBuildClass = throttle.Class{BusyShare: 0.25, Floor: 0.05}

// indexRetryDelay is the pause after a build has failed, for example on a full disk.
const indexRetryDelay = 5 * time.Second

// buildIndexes builds this node's secondary indexes whenever one is not ready, until ctx is done.
func (n *Node) buildIndexes(ctx context.Context) error {
	indexes := n.store.Indexes()
	return n.runBuilds(ctx, indexes.Build, indexes.Unbuilt(), "failed to build an index; will retry")
}

// runBuilds calls build whenever hasWork receives a value, until ctx is done. It throttles the
// steps of the build, and retries after a failure, which it logs with the given message.
func (n *Node) runBuilds(
	ctx context.Context, build func(onStep func() error) error, hasWork <-chan struct{}, failureMessage string,
) error {
	for lastErr := ""; ; {
		start := time.Now()
		err := build(func() error {
			err := sleep.For(ctx, indexBuildClass.PauseAfter(time.Since(start), n.pressure()))
			start = time.Now()
			return err
		})

		var retry <-chan time.Time
		if err == nil {
			lastErr = ""
		} else if retry = time.After(indexRetryDelay); ctx.Err() == nil && err.Error() != lastErr {
			lastErr = err.Error()
			n.log.Warn(failureMessage, "err", err)
		}

		select {
		case <-ctx.Done():
			return nil
		case <-hasWork:
		case <-retry:
		}
	}
}
