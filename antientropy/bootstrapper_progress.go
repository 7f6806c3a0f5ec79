package antientropy

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"starling/ring"
	"starling/store/object"
)

// Progress describes a node's current bootstrap. It is zero if no partition is pending.
type Progress struct {
	// InSync is the number of partitions that this bootstrap has finished.
	InSync int
	// BytesDone and BytesTotal are estimates of object bytes. BytesTotal grows as the owners report
	// the sizes of their partitions.
	BytesDone, BytesTotal int64
}

// Progress returns the progress of the current bootstrap.
func (bs *Bootstrapper) Progress() Progress { return bs.tracker.progress() }

// partitionProgress is the bootstrap state of one partition. It outlives a round, so that an
// interrupted transfer can resume. Except for the atomic fields, it is used by one goroutine at a
// time: by the handover stage while the partition is in [bootstrapTracker.copied], and otherwise by
// the copy stage.
type partitionProgress struct {
	// startedAt is when a round decided whether to stream a snapshot. Until then it is zero.
	startedAt time.Time
	// streamed is set once the snapshot has been received or skipped. Until then, the field after
	// holds the last key received.
	streamed bool
	after    object.Ref
	// isStale is true if the local data is not a recent snapshot, and so may lack many writes.
	isStale bool
	// isBlocked is true if the partition failed its last [BootstrapperOptions.CheckOldRows].
	isBlocked bool
	// caughtUp is the set of owners from which this node has fetched all missing data. It is valid
	// only while the partition's placement hash equals placementHash.
	placementHash uint64
	caughtUp      map[ring.NodeID]bool
	// comparison is the latest unfinished comparison under placementHash.
	comparison comparisonProgress
	// size is the partition's size in bytes as reported by an owner, and is valid once hasSize is
	// set. received is the number of bytes that this node has so far.
	hasSize        atomic.Bool
	size, received atomic.Int64
}

// comparisonProgress is the point at which a comparison with an owner resumes. A large partition
// takes several rounds to compare, and the leaves in which the owner lacks writes differ every
// time.
type comparisonProgress struct {
	owner ring.NodeID
	// passes counts the finished passes, and after is the last key that the current pass has
	// covered.
	passes int
	after  KeyPosition
}

// setPlacement discards the comparisons that were made under a different placement hash.
func (p *partitionProgress) setPlacement(hash uint64) {
	if p.placementHash != hash || p.caughtUp == nil {
		p.placementHash = hash
		p.caughtUp = map[ring.NodeID]bool{}
		p.comparison = comparisonProgress{}
	}
}

// bootstrapTracker tracks all pending partitions, starting when the first one becomes pending. It
// is safe for concurrent use.
type bootstrapTracker struct {
	mu    sync.Mutex
	parts map[uint32]*partitionProgress
	// copied lists the partitions that await their handover, in the order in which they were
	// copied.
	copied []int
	// done is the number of partitions marked in sync during this bootstrap.
	done      int
	doneBytes int64
}

// setPending replaces the set of pending partitions, and keeps the progress of those that remain.
func (t *bootstrapTracker) setPending(pending []int) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if len(pending) == 0 { // The bootstrap has ended.
		t.done, t.doneBytes = 0, 0
	}

	remaining := make(map[uint32]*partitionProgress, len(pending))
	for _, p := range pending {
		remaining[uint32(p)] = t.parts[uint32(p)]
		if remaining[uint32(p)] == nil {
			remaining[uint32(p)] = &partitionProgress{}
		}
	}

	t.parts = remaining
	t.pruneCopied()
}

// pruneCopied removes the partitions that are no longer pending from t.copied. The caller must hold
// mu.
func (t *bootstrapTracker) pruneCopied() {
	t.copied = slices.DeleteFunc(t.copied, func(p int) bool { return t.parts[uint32(p)] == nil })
}

// needsCopy reports whether a partition is pending and belongs to the copy stage.
func (t *bootstrapTracker) needsCopy(partition uint32) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.parts[partition] != nil && !slices.Contains(t.copied, int(partition))
}

// recordCopied passes a partition to the handover stage.
func (t *bootstrapTracker) recordCopied(partition uint32) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.copied = append(t.copied, int(partition))
}

// copyAgain returns a partition from the handover stage to the copy stage.
func (t *bootstrapTracker) copyAgain(partition uint32) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if i := slices.Index(t.copied, int(partition)); i >= 0 {
		t.parts[partition].isStale = true
		t.copied = slices.Delete(t.copied, i, i+1)
	}
}

// emptyTrustPeriod is how long a partition whose snapshot was empty is assumed to have few keys.
// Its handover can be deferred for a whole outage, during which clients may fill it.
const emptyTrustPeriod = time.Minute

// emptyPartitions returns the copied partitions that recently had no data.
func (t *bootstrapTracker) emptyPartitions() []int {
	t.mu.Lock()
	defer t.mu.Unlock()

	return slices.DeleteFunc(slices.Clone(t.copied), func(p int) bool {
		part := t.parts[uint32(p)]
		return part == nil || part.isStale || part.received.Load() > 0 || time.Since(part.startedAt) > emptyTrustPeriod
	})
}

// copiedPartitions returns the partitions that await their handover, the earliest first.
func (t *bootstrapTracker) copiedPartitions() []int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.copied)
}

// get returns the progress of a partition, or nil if it is no longer pending.
func (t *bootstrapTracker) get(partition uint32) *partitionProgress {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.parts[partition]
}

// recordInSync records that the given partitions have been marked in sync.
func (t *bootstrapTracker) recordInSync(versions []ring.PartitionVersion) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, c := range versions {
		part := t.parts[c.Partition]
		if part == nil {
			continue
		}
		t.done++
		t.doneBytes += part.size.Load()
		delete(t.parts, c.Partition)
	}
	t.pruneCopied()
}

func (t *bootstrapTracker) progress() Progress {
	t.mu.Lock()
	defer t.mu.Unlock()

	p := Progress{
		InSync:     t.done,
		BytesDone:  t.doneBytes,
		BytesTotal: t.doneBytes,
	}

	for _, part := range t.parts {
		size := part.size.Load()
		p.BytesDone += min(part.received.Load(), size)
		p.BytesTotal += size
	}

	return p
}

// bootstrapMetrics caches metric handles to avoid a label lookup for each page.
type bootstrapMetrics struct {
	streamed, fetched shippedMetrics
	interrupted       prometheus.Counter
}

func newBootstrapMetrics(f *Bootstrapper) *bootstrapMetrics {
	factory := promauto.With(f.opts.Metrics)
	received := factory.NewCounterVec(prometheus.CounterOpts{
		Name: "starling_transfer_received_total",
		Help: "Objects and bytes that this node received while bootstrapping partitions, by method (snapshot or key).",
	}, []string{"by", "unit"})

	m := &bootstrapMetrics{
		streamed: shippedMetrics{
			received.WithLabelValues("snapshot", "objects"), received.WithLabelValues("snapshot", "bytes"),
		},
		fetched: shippedMetrics{received.WithLabelValues("key", "objects"), received.WithLabelValues("key", "bytes")},
		interrupted: factory.NewCounter(prometheus.CounterOpts{
			Name: "starling_transfer_broken_total",
			Help: "Transfers of partitions to this node that were interrupted; they resume later.",
		}),
	}

	factory.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "starling_pending_partitions",
		Help: "Partitions that this node has yet to bootstrap.",
	}, func() float64 { return float64(len(f.pending())) })
	factory.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "starling_transfer_pace_bytes_per_second",
		Help: "Rate limit for receiving partitions, before throttling for delayed clients; " +
			"0 while transfers are paused.",
	}, func() float64 { return float64(f.opts.copyRate()) })

	gauge := func(name, help string, value func(Progress) float64) {
		factory.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, func() float64 {
			return value(f.Progress())
		})
	}
	gauge("starling_transfer_bytes", "Estimated bytes of the transfer in progress; 0 if there is none.",
		func(p Progress) float64 { return float64(p.BytesTotal) })
	gauge("starling_transfer_done_bytes", "Estimated bytes received so far in the transfer in progress.",
		func(p Progress) float64 { return float64(p.BytesDone) })
	gauge("starling_transfer_settled_partitions", "Partitions marked in sync since the transfer in progress began.",
		func(p Progress) float64 { return float64(p.InSync) })

	return m
}
