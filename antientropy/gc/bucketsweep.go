package gc

import (
	"cmp"
	"context"
	"iter"
	"log/slog"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"starling/internal/sleep"
	"starling/internal/throttle"
)

// deletionClass limits the fraction of time spent deleting dropped buckets and expired values.
var deletionClass = throttle.Class{BusyShare: 0.25, Floor: 0.02}

// sweepRetryDelay is the delay before a failed sweep is retried.
const sweepRetryDelay = 10 * time.Second

// BucketRows is the part of [store.Store] that a [Sweeper] uses.
type BucketRows interface {
	// Buckets iterates over the internal names of the buckets that have keys in a partition.
	Buckets(partition uint32) iter.Seq2[string, error]
	// DropBucket deletes a bucket's keys from a partition in batches. After every batch it passes
	// the number of deleted keys to the callback.
	DropBucket(partition uint32, stored string, each func(keys int) error) error
}

// SweeperOptions configures a [Sweeper]. All fields are required.
type SweeperOptions struct {
	Store BucketRows
	// IsDropped reports whether a stored bucket name belongs to a dropped bucket.
	IsDropped func(stored string) bool
	// Partitions returns the number of partitions, or 0 while it is unknown.
	Partitions func() int
	// Pressure returns the node's load from 0 to 1; see package throttle.
	Pressure func() float64
	Logger   *slog.Logger
	Metrics  prometheus.Registerer
}

// A Sweeper deletes the keys of dropped buckets. Writes to a dropped bucket are rejected, so one
// scan after each drop finds all of its keys. The Sweeper also scans at startup, to finish any
// deletion that was interrupted.
type Sweeper struct {
	opts SweeperOptions

	kicks     chan struct{}
	dropped   prometheus.Counter
	remaining prometheus.Gauge

	mu       sync.Mutex
	deleting []string // buckets whose keys are being deleted
}

// NewSweeper returns a sweeper and registers its metrics.
func NewSweeper(o SweeperOptions) *Sweeper {
	s := &Sweeper{opts: o, kicks: make(chan struct{}, 1)}
	factory := promauto.With(o.Metrics)
	s.dropped = factory.NewCounter(prometheus.CounterOpts{
		Name: "starling_bucket_rows_dropped_total",
		Help: "Keys of dropped buckets that were deleted from the store.",
	})
	s.remaining = factory.NewGauge(prometheus.GaugeOpts{
		Name: "starling_bucket_drop_partitions",
		Help: "Partitions that still have keys of dropped buckets.",
	})

	return s
}

// Kick schedules a scan of all partitions. If a scan is in progress, another one follows it.
func (s *Sweeper) Kick() { sleep.Wake(s.kicks) }

// Run deletes the keys of dropped buckets until ctx is done.
func (s *Sweeper) Run(ctx context.Context) error {
	var retry <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-s.kicks:
		case <-retry:
		}

		retry = nil
		if err := s.sweep(ctx); err != nil && ctx.Err() == nil {
			s.opts.Logger.Warn("failed to find or delete the keys of dropped buckets; will retry", "err", err)
			retry = time.After(sweepRetryDelay)
		}
	}
}

// sweep scans all partitions for dropped buckets, and then deletes their keys.
func (s *Sweeper) sweep(ctx context.Context) error {
	var found []uint32
	var firstErr error // One damaged table can fail every partition with the same error.
	for p := range uint32(s.opts.Partitions()) {
		start := time.Now()
		names, err := s.droppedIn(p)
		firstErr = cmp.Or(firstErr, err)
		if len(names) > 0 {
			found = append(found, p)
		}
		if err := s.throttle(ctx, time.Since(start)); err != nil {
			return err
		}
	}

	s.remaining.Set(float64(len(found)))
	start := time.Now()
	keys := 0
	for _, p := range found {
		n, err := s.drop(ctx, p)
		keys += n
		firstErr = cmp.Or(firstErr, err)
		if err == nil {
			s.remaining.Dec()
		}
	}

	if keys > 0 {
		s.opts.Logger.Info("deleted the keys of dropped buckets",
			"keys", keys, "partitions", len(found), "took", time.Since(start))
	}
	return firstErr
}

// droppedIn returns the dropped buckets that still have keys in a partition.
func (s *Sweeper) droppedIn(partition uint32) (names []string, err error) {
	for name, err := range s.opts.Store.Buckets(partition) {
		if err != nil {
			return names, err
		}
		if s.opts.IsDropped(name) {
			names = append(names, name)
		}
	}

	return names, nil
}

// drop deletes the keys of all dropped buckets from a partition.
func (s *Sweeper) drop(ctx context.Context, partition uint32) (keys int, err error) {
	// Hold the lock during the scan. If a bucket's record is purged concurrently, the bucket is
	// then either omitted by droppedIn or reported by Deleting.
	s.mu.Lock()
	names, err := s.droppedIn(partition)
	s.deleting = names
	s.mu.Unlock()
	if err != nil {
		return 0, err
	}

	defer func() {
		s.mu.Lock()
		s.deleting = nil
		s.mu.Unlock()
	}()

	for _, name := range names {
		start := time.Now()
		err := s.opts.Store.DropBucket(partition, name, func(n int) error {
			keys += n
			s.dropped.Add(float64(n))
			err := s.throttle(ctx, time.Since(start))
			start = time.Now()
			return err
		})
		if err != nil {
			return keys, err
		}
	}

	return keys, nil
}

// Deleting returns the stored names of the buckets whose keys are being deleted or are queued for
// deletion. Later changes to these buckets do not cancel the deletion.
func (s *Sweeper) Deleting() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.deleting
}

func (s *Sweeper) throttle(ctx context.Context, worked time.Duration) error {
	return sleep.For(ctx, deletionClass.PauseAfter(worked, s.opts.Pressure()))
}
