package antientropy

import (
	"math"
	"slices"

	"starling/store/capacity"
)

// This file limits transfers by disk space; see "Running out of space" in the package comment.

// A Disk describes the space that transfers to this node may use. Its methods must not block.
type Disk interface {
	// Room returns the bytes on disk that copies of partitions may still take. While it is
	// negative, the node only completes the partitions that it has nearly copied.
	Room() int64
	// IsNearlyFull reports whether the disk cannot even take the writes that such partitions lack.
	// All transfers to the node then pause.
	IsNearlyFull() bool
	// ReclaimSpace asks the store to free the space of deleted data soon.
	ReclaimSpace()
}

type unlimitedDisk struct{}

func (unlimitedDisk) Room() int64        { return math.MaxInt64 }
func (unlimitedDisk) IsNearlyFull() bool { return false }
func (unlimitedDisk) ReclaimSpace()      {}

func lacksSpace(d Disk) bool { return d.Room() < 0 }

// checkSpace reports whether the disk lacks room for copies. When a shortage begins, it asks the
// store for the space of the logs that the copies have filled, and of the replicas dropped so far.
func (bs *Bootstrapper) checkSpace() (isShort bool) {
	isShort = lacksSpace(bs.opts.Disk)
	if isShort && !bs.lackedSpace {
		bs.opts.Disk.ReclaimSpace()
	}

	bs.lackedSpace = isShort
	return isShort
}

// mayBeNearlyCopied reports whether the local replica of a pending partition is nearly complete. If
// no owner has reported the partition's size yet, any data is enough. The replica is measured,
// because a node that has restarted does not know what it has copied.
func (bs *Bootstrapper) mayBeNearlyCopied(partition uint32) bool {
	progress := bs.tracker.get(partition)
	held, err := bs.opts.Replica.PartitionBytes(partition)
	return progress != nil && err == nil && capacity.IsNearlyCopied(held, progress.size.Load())
}

// keepNearlyCopied restricts a round of the copy stage to the partitions that it may complete
// without room.
func (r *round) keepNearlyCopied() {
	r.limits.needsRoom = false
	r.keep(func(p *part) bool { return p.hasSize.Load() && r.f.mayBeNearlyCopied(p.Partition) })

	for _, p := range r.parts {
		if !p.streamed { // A comparison fetches the remainder of the snapshot.
			p.streamed, p.isStale = true, true
		}
	}
}

// keepFitting restricts a round of the copy stage to its first partitions: as many as are certain
// to fit, and at least one. The streams finish partitions in any order, so they could otherwise
// spend the last room on the beginnings of several partitions, or on later ones.
func (r *round) keepFitting() {
	budget := capacity.SafeTransferBytes(r.f.opts.Disk.Room())

	fitting := map[*part]bool{}
	isFirst := true
	for _, p := range r.parts {
		if p.isBlocked { // A blocked partition is copied already, so it must not count as first.
			fitting[p] = true
			continue
		}

		budget -= max(0, p.size.Load()-p.received.Load())
		if budget < 0 && !isFirst {
			r.isTruncated = true
			break
		}
		fitting[p], isFirst = true, false
	}

	r.keep(func(p *part) bool { return fitting[p] })
}

// keep removes the partitions that do not satisfy match from a round that has not started.
func (r *round) keep(match func(*part) bool) {
	isExcluded := func(p *part) bool { return !match(p) }

	r.parts = slices.DeleteFunc(r.parts, isExcluded)
	for source, waiting := range r.queue.waiting {
		r.queue.waiting[source] = slices.DeleteFunc(waiting, isExcluded)
	}
}
