package antientropy

import (
	"context"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"starling/ring"
)

const (
	// releaseBatch is the number of partitions that are released together. Batching limits the work
	// that must be repeated if the view changes during a release.
	releaseBatch = 128
	// releaseStreams is the number of partitions that are pushed to their owners concurrently
	// during a release. It matches the default concurrency of a [Reclaimer].
	releaseStreams = DefaultPartStreams
)

// releaseRound clears this node's in-sync bits for the partitions that have moved to other nodes.
// Every live owner, and at least a [ring.View.ReleaseQuorum], must first confirm the placement
// hash. Otherwise nodes with different cluster maps could each release a partition and leave it
// without an owner.
func (bs *Bootstrapper) releaseRound(ctx context.Context) (more bool, err error) {
	v, p := bs.opts.Replica.View(), emptyPlan()
	for _, part := range v.Outgoing(bs.opts.Replica.Self()) {
		pl := v.Placement(part)
		p.add(pl, v.ReleaseQuorum(pl))
	}

	err = bs.confirm(ctx, p)
	for partitions := range slices.Chunk(p.ready(), releaseBatch) {
		batch := bs.prepareRelease(ctx, v.Ring().Config(), p, partitions)
		if len(batch) == 0 {
			continue
		}

		if _, err := bs.opts.Membership.SetInSync(batch, false); err != nil {
			return false, err
		}
		bs.notifyWriters(ctx, batch)
	}

	return false, err
}

// prepareRelease pushes confirmed partitions to their owners where that is necessary, and returns
// the partitions that may be released.
func (bs *Bootstrapper) prepareRelease(
	ctx context.Context, cfg ring.Config, p *plan, partitions []uint32,
) (prepared []ring.PartitionVersion) {
	var mu sync.Mutex // guards prepared
	var streams errgroup.Group
	streams.SetLimit(releaseStreams)

	for _, part := range partitions {
		streams.Go(func() error {
			version, owners := p.version(part), p.confirmed[part]
			if cfg.MustPushBeforeRelease(len(owners)) && !bs.push(ctx, version, owners) {
				return nil
			}

			mu.Lock()
			defer mu.Unlock()
			prepared = append(prepared, version)
			return nil
		})
	}

	_ = streams.Wait() // The goroutines never return an error.
	return prepared
}

// push sends the owners any data of a partition that they lack, and reports whether it succeeded.
func (bs *Bootstrapper) push(ctx context.Context, version ring.PartitionVersion, owners []ring.NodeID) bool {
	if bs.opts.HandOver == nil {
		return false
	}

	err := bs.opts.HandOver(ctx, version, owners)
	if err != nil {
		bs.opts.Logger.Debug("failed to hand over partition", "partition", version.Partition, "err", err)
	}
	return err == nil
}
