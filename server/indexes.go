package server

import (
	"context"
	"slices"
	"time"

	"starling/coordinator/listing"
	"starling/internal/certs"
	"starling/internal/sleep"
	"starling/internal/throttle"
	"starling/server/health/diagnosis"
	"starling/store"
	"starling/store/bucket"
	"starling/store/index"
)

// indexBuildClass limits the fraction of time spent building indexes, or counting buckets.
var indexBuildClass = throttle.Class{BusyShare: 0.25, Floor: 0.05}

// indexRetryDelay is the pause after a build has failed, for example on a full disk.
const indexRetryDelay = 5 * time.Second

// admissionInterval is the time between two checks of the indexes that wait for their quota.
const admissionInterval = 200 * time.Millisecond

// buildIndexes builds this node's secondary indexes whenever one is not ready, until ctx is done.
func (n *Node) buildIndexes(ctx context.Context) error {
	indexes := n.store.Indexes()
	return n.runBuilds(ctx, indexes.Build, indexes.Unbuilt(), "failed to build an index; will retry")
}

// admitIndexes starts the builds that fit into their quotas, until ctx is done.
func (n *Node) admitIndexes(ctx context.Context) error {
	for ctx.Err() == nil {
		pause := time.Hour
		if n.quotas.AdmitIndexes() {
			pause = admissionInterval
		}
		_ = sleep.OrWake(ctx, pause, n.newBuckets) // The loop checks ctx.
	}
	return nil
}

// retireIndexes deletes the indexes in the layout that the cluster has left, until ctx is done.
func (n *Node) retireIndexes(ctx context.Context) error {
	for range sleep.Ticks(ctx, indexRetryDelay) {
		for _, c := range n.store.Indexes().Superseded() {
			if n.isReadyEverywhere(ctx, c.Other()) {
				n.store.Indexes().Retire(c)
			}
		}
	}
	return nil
}

// isReadyEverywhere reports whether all other members respond that they serve an index.
func (n *Node) isReadyEverywhere(ctx context.Context, c index.Config) bool {
	members := n.coord.Health.OtherMembers()
	if slices.ContainsFunc(members, n.coord.Health.IsDown) {
		return false
	}

	ctx, cancel := context.WithTimeout(ctx, indexRetryDelay)
	defer cancel()

	serves := func(s store.IndexStatus) bool { return s.Fields == c.Fields && s.IsCurrent != c.IsLegacy && s.IsReady }
	return !slices.ContainsFunc(n.lister.IndexStatus(ctx, c.Bucket, members), func(m listing.MemberIndexes) bool {
		return !slices.ContainsFunc(m.Indexes, serves)
	})
}

// samplePausedIndexes reports the oldest index whose build lacks room. If security is on, it omits
// the names, which a reader of health reports may not be allowed to see.
func (n *Node) samplePausedIndexes(s *diagnosis.Sample) {
	paused := n.store.Indexes().Paused()
	if len(paused) == 0 {
		return
	}

	first := paused[0]
	s.PausedIndex = &diagnosis.PausedIndex{ExceedsQuota: first.Pause == store.PausedByQuota}
	for name, fields := range n.local.Properties(first.Bucket).ActiveIndexes() {
		if fields.String() == first.Fields && n.cfg.Security == certs.Off {
			s.PausedIndex.Name = max(s.PausedIndex.Name, name)
			s.PausedIndex.Bucket, _, _ = bucket.ParseStoredName(first.Bucket)
		}
	}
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
