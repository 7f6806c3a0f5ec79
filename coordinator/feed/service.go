package feed

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"golang.org/x/sync/semaphore"

	"starling/coordinator"
	"starling/coordinator/listing"
	"starling/gossip/state"
	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/ring"
	"starling/store"
	"starling/store/bucket"
	"starling/store/replica"
)

// Errors returned by [Service.Open] and [Stream.Next]. They are wrapped with an explanation.
var (
	// ErrDisabled means that the bucket has no change feed.
	ErrDisabled = errors.New("the bucket has no change feed")
	// ErrBadCursor means that a cursor is malformed, or was issued for another bucket or prefix.
	ErrBadCursor = errors.New("invalid cursor")
	// ErrExpired means that changes after the cursor may be missing, so the reader must start over.
	ErrExpired = errors.New("the cursor has expired")
	// ErrUnavailable means that this node cannot serve the feed now. The reader may retry with the
	// same cursor, preferably at another node.
	ErrUnavailable = errors.New("the change feed is unavailable")
)

// Cluster provides the service with the cluster map.
type Cluster interface {
	// Map returns the current cluster map. It is never older than the view of the node's replica.
	Map() state.Map
	// Refresh exchanges cluster maps with a member, and puts the result into effect.
	Refresh(ctx context.Context, id ring.NodeID) error
	// IsVerified reports whether the node's data directory is known not to be a stale copy.
	IsVerified() bool
}

// Options configures a [Service]. All fields but Metrics are required.
type Options struct {
	Replica *replica.Replica
	Cluster Cluster
	Peers   rpc.Caller
	// Get is [coordinator.Coordinator.GetStable], and List is [listing.Lister.List].
	Get  func(ctx context.Context, bucket, key string, via ring.NodeID) (coordinator.GetResult, error)
	List func(context.Context, listing.Request) (listing.Page, error)
	// Now returns the cluster's agreed time, or the Unix epoch while that is unknown.
	Now     func() time.Time
	Metrics prometheus.Registerer
}

// Service serves the change feeds of all buckets to this node's clients, and this node's journals
// to the streams on all nodes. Create it with [New], and keep [Service.Run] running. It is safe for
// concurrent use.
type Service struct {
	opts    Options
	stopped chan struct{} // closed when Run returns
	kick    chan struct{}

	redundancy atomic.Pointer[redundancy]
	// drainedAtMS is when this node was first seen to be leaving and to receive no writes, or 0.
	drainedAtMS atomic.Int64

	changes, expiredCursors prometheus.Counter

	mu      sync.Mutex
	streams map[*Stream]struct{}
	// activePolls, lastPollAt and leaveDeadline implement DelaysLeave.
	activePolls               int
	lastPollAt, leaveDeadline time.Time
}

// New creates a Service and registers its metrics.
func New(o Options) *Service {
	factory := promauto.With(o.Metrics)
	s := &Service{
		opts:    o,
		stopped: make(chan struct{}),
		kick:    make(chan struct{}, 1),
		streams: map[*Stream]struct{}{},
		changes: factory.NewCounter(prometheus.CounterOpts{
			Name: "starling_changes_delivered_total",
			Help: "Changed keys that the change streams on this node have delivered.",
		}),
		expiredCursors: factory.NewCounter(prometheus.CounterOpts{
			Name: "starling_changes_expired_cursors_total",
			Help: "Change streams that this node rejected or ended with status 410, " +
				"so that the reader had to start over.",
		}),
	}

	factory.NewGaugeFunc(
		prometheus.GaugeOpts{Name: "starling_changes_streams", Help: "Open change streams on this node."},
		func() float64 { n, _ := s.describeStreams(); return float64(n) },
	)

	factory.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "starling_changes_lag_seconds",
		Help: "Age of the oldest change that any stream on this node has read from a journal, " +
			"but has not delivered yet. Events in the buffers of a connection count as delivered.",
	},
		func() float64 { _, lag := s.describeStreams(); return lag.Seconds() })

	return s
}

// describeStreams returns the number of open streams and their greatest lag.
func (s *Service) describeStreams() (n int, maxLag time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for st := range s.streams {
		maxLag = max(maxLag, st.lag())
	}
	return len(s.streams), maxLag
}

// confirmInterval is the time between attempts to confirm a new feed.
const confirmInterval = 2 * time.Second

// Run confirms new feeds until ctx is done, so that a reader can later start while a member is
// down.
func (s *Service) Run(ctx context.Context) error {
	defer close(s.stopped)
	for {
		var retry <-chan time.Time
		if !s.confirmFeeds(ctx) {
			retry = time.After(confirmInterval)
		}

		select {
		case <-s.kick:
		case <-retry:
		case <-ctx.Done():
			return nil
		}
	}
}

// Kick must be called after the bucket registry has changed. It does not block.
func (s *Service) Kick() { sleep.Wake(s.kick) }

// confirmFeeds tries to confirm the feeds that are not confirmed yet, and reports whether all now
// are.
func (s *Service) confirmFeeds(ctx context.Context) bool {
	for _, record := range s.opts.Replica.Buckets() {
		if record.Feed == 0 {
			continue
		}

		page, _, err := s.opts.Replica.Journals().Read(store.JournalQuery{
			Bucket: record.StoredName(),
			ID:     record.Feed,
		})
		if err == nil && page.Confirmed {
			continue
		}

		m := s.opts.Cluster.Map()
		if !isConfirmed(m, s.describeJournals(ctx, memberIDs(m), record)) ||
			s.opts.Replica.Journals().Confirm(record.StoredName(), record.Feed) != nil {
			return false
		}
	}

	return true
}

// isConfirmed reports whether all members are known to keep a journal, given the replies of all
// members of m. That is the case if all of them have replied, or if a reply shows that the journal
// was confirmed earlier. A node that joins later learns about the feed from the member that admits
// it.
func isConfirmed(m state.Map, results []pollResult) bool {
	members := currentMembers(m)
	confirms := func(r pollResult) bool { return r.err == nil && r.Confirmed }
	if slices.ContainsFunc(results, confirms) {
		return true
	}

	isInconclusive := func(r pollResult) bool { return r.err != nil || r.Members != members }
	return len(results) > 0 && !slices.ContainsFunc(results, isInconclusive)
}

// memberIDs returns the IDs of the members that have not been removed, in the order of the map.
func memberIDs(m state.Map) (ids []ring.NodeID) {
	for i := range m.Members {
		if m.Members[i].State != state.Removed {
			ids = append(ids, m.Members[i].ID)
		}
	}
	return ids
}

// Now is the value of [Request.Since] that skips all past changes.
const Now = "now"

// Request selects the changes of a [Stream].
type Request struct {
	// Bucket is the bucket's name, not its stored name. Only keys that start with Prefix are
	// delivered.
	Bucket, Prefix string
	// Since is [Now], or the cursor of a [Checkpoint] for the same bucket and prefix. If it is
	// empty, the stream delivers all existing keys as well as the changes from now on.
	Since string
	// If Shards is not 0, the partitions are divided into that many ranges, and only the keys in
	// the range with the index Shard are delivered. A cursor does not record this, so a reader must
	// resume with the same two values.
	Shard, Shards int
	// Tombstones makes the snapshot deliver the existing keys that have no live value too.
	Tombstones bool
	// SharedReads, if not nil, lets many streams share the memory for their batches. The stream
	// holds one unit of the semaphore while it reads keys. The semaphore does not cover a batch
	// that has been returned, so the caller must drop its references to the values before it
	// blocks.
	SharedReads *semaphore.Weighted
}

// segment returns the partitions whose keys the request selects.
func (r *Request) segment() listing.Segment { return listing.Segment{Index: r.Shard, Count: r.Shards} }

// Open starts a stream. It contacts all members once, which takes at most a few seconds. The caller
// must close the stream, and limit the number of streams. Open returns one of this package's
// errors, [rpc.ErrNotReady] if the node has not joined its cluster yet, or the error of ctx.
func (s *Service) Open(ctx context.Context, req Request) (*Stream, error) {
	if s.opts.Replica.View() == nil {
		return nil, rpc.ErrNotReady
	}

	st := newStream(s, req)
	s.mu.Lock()
	s.streams[st] = struct{}{}
	s.mu.Unlock()

	if err := st.open(ctx); err != nil {
		st.Close()
		return nil, s.countError(err)
	}

	return st, nil
}

// countError updates the metrics for an error that ends a stream, and returns it.
func (s *Service) countError(err error) error {
	if errors.Is(err, ErrExpired) {
		s.expiredCursors.Inc()
	}
	return err
}

// checkFeed returns an error unless the bucket with the given record has the feed that issued a
// cursor. lastChange is the result of [state.Map.LastBucketChange].
func checkFeed(record bucket.Record, lastChange, feed uint64) error {
	switch {
	case record.Feed == feed:
		return nil
	case feed > lastChange:
		return errBehind
	case record.Feed == 0:
		return fmt.Errorf("%w: bucket %s was dropped, or its change feed was turned off",
			ErrExpired, record.Name)
	}

	return fmt.Errorf(
		"%w: the change feed of bucket %s has restarted, because it was turned off and on, "+
			"the bucket was recreated or changed its mode, or a data loss was accepted",
		ErrExpired, record.Name)
}
