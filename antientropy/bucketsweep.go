package antientropy

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"starling/internal/sleep"
	"starling/internal/throttle"
)

// deletionClass is the share of the time that the deletion of dropped buckets and expired values may take.
var deletionClass = throttle.Class{Busy: 0.25, Floor: 0.02}

// sweepAgain is the pause before keys that could not be deleted are tried again.
const sweepAgain = 10 * time.Second

// BucketRows is the part of [store.Store] that a [Sweeper] uses.
type BucketRows interface {
	// Buckets ranges over the stored names of the buckets with keys in a partition.
	Buckets(partition uint32) iter.Seq2[string, error]
	// DropBucket deletes the keys of one, batch by batch, and calls each after
	// every batch.
	DropBucket(partition uint32, stored string, each func(keys int) error) error
}

// SweeperOptions configures a [Sweeper]. All fields are required.
type SweeperOptions struct {
	Store BucketRows
	// Gone reports whether a stored bucket name belongs to a dropped bucket.
	Gone func(stored string) bool
	// Partitions returns the number of partitions, or 0 while it is unknown.
	Partitions func() int
	// Pressure returns the node's load from 0 to 1; see package throttle.
	Pressure func() float64
	Logger   *slog.Logger
	Metrics  prometheus.Registerer
}

// A Sweeper deletes the keys of dropped buckets. The replica rejects writes to such buckets, so one
// scan after each change of the buckets finds all their keys. Another scan at startup finishes a
// sweep that was interrupted.
type Sweeper struct {
	opts SweeperOptions

	kicks   chan struct{}
	dropped prometheus.Counter
	left    prometheus.Gauge

	mu       sync.Mutex
	deleting []string // the buckets of which keys are being deleted
}

// NewSweeper returns a sweeper. It fails only if the metrics cannot be registered.
func NewSweeper(o SweeperOptions) (*Sweeper, error) {
	s := &Sweeper{opts: o, kicks: make(chan struct{}, 1)}
	s.dropped = prometheus.NewCounter(prometheus.CounterOpts{
		Name: "starling_bucket_rows_dropped_total", Help: "Keys of dropped buckets that were deleted from the store.",
	})
	s.left = prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "starling_bucket_drop_partitions", Help: "Partitions that still have keys of dropped buckets.",
	})
	return s, errors.Join(o.Metrics.Register(s.dropped), o.Metrics.Register(s.left))
}

// Kick has the partitions looked through, again if that is under way.
func (s *Sweeper) Kick() {
	select {
	case s.kicks <- struct{}{}:
	default:
	}
}

// Run deletes what is to be deleted until ctx ends.
func (s *Sweeper) Run(ctx context.Context) error {
	var again <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-s.kicks:
		case <-again:
		}
		again = nil
		if err := s.sweep(ctx); err != nil && ctx.Err() == nil {
			s.opts.Logger.Warn("keys of dropped buckets are not deleted yet", "err", err)
			again = time.After(sweepAgain)
		}
	}
}

// sweep looks through all partitions, then deletes what it found.
func (s *Sweeper) sweep(ctx context.Context) error {
	var found []uint32
	var errs []error
	for p := range uint32(s.opts.Partitions()) {
		start := time.Now()
		names, err := s.goneIn(p)
		if errs = append(errs, err); len(names) > 0 {
			found = append(found, p)
		}
		if err := s.rest(ctx, time.Since(start)); err != nil {
			return err
		}
	}
	s.left.Set(float64(len(found)))
	start, keys := time.Now(), 0
	for _, p := range found {
		n, err := s.drop(ctx, p)
		keys += n
		if errs = append(errs, err); err == nil {
			s.left.Dec()
		}
	}
	if keys > 0 {
		s.opts.Logger.Info("deleted the keys of dropped buckets", "keys", keys, "partitions", len(found), "took", time.Since(start))
	}
	return errors.Join(errs...)
}

// goneIn lists the buckets that are gone and have keys in a partition.
func (s *Sweeper) goneIn(partition uint32) (names []string, err error) {
	for name, err := range s.opts.Store.Buckets(partition) {
		if err != nil {
			return names, err
		}
		if s.opts.Gone(name) {
			names = append(names, name)
		}
	}
	return names, nil
}

// drop deletes the keys of the buckets that are gone in a partition.
func (s *Sweeper) drop(ctx context.Context, partition uint32) (keys int, err error) {
	s.mu.Lock() // a bucket that is not gone any more is seen here or there
	names, err := s.goneIn(partition)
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
			err := s.rest(ctx, time.Since(start))
			start = time.Now()
			return err
		})
		if err != nil {
			return keys, err
		}
	}
	return keys, nil
}

// Deleting lists the stored names of the buckets of which keys are being deleted, or
// will be, whatever becomes of the buckets.
func (s *Sweeper) Deleting() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.deleting
}

func (s *Sweeper) rest(ctx context.Context, worked time.Duration) error {
	return sleep.For(ctx, deletionClass.Rest(worked, s.opts.Pressure()))
}
