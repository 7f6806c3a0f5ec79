package link

import (
	"context"
	"encoding/binary"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"
	"golang.org/x/sync/semaphore"

	"starling/antientropy/gc"
	"starling/coordinator"
	"starling/coordinator/admit"
	"starling/coordinator/census"
	"starling/coordinator/feed"
	"starling/gossip/state"
	"starling/internal/certs"
	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/internal/throttle"
	"starling/ring"
	"starling/store/bucket"
	"starling/store/replica"
)

// Errors returned by a [Service]. They are wrapped with an explanation.
var (
	// ErrInvalid means that an argument or a request is malformed.
	ErrInvalid = errors.New("invalid")
	// ErrNotFound means that the bucket has no link.
	ErrNotFound = errors.New("not found")
	// ErrConflict means that the state of one of the two buckets does not allow the change.
	ErrConflict = errors.New("conflict")
	// ErrUnreachable means that the other site did not respond, or could not serve the request.
	ErrUnreachable = errors.New("the other site is unavailable")
	// ErrRejected means that a credential does not belong to the bucket's link.
	ErrRejected = errors.New("the link was rejected")
	// ErrPaused means that the link is paused at the site that received the request.
	ErrPaused = errors.New("the link is paused")
)

// Cluster provides the service with the cluster map.
type Cluster interface {
	// Map returns the current cluster map. It is never older than the view of the node's replica.
	Map() state.Map
	// Alive reports whether a member may be up.
	Alive(ring.NodeID) bool
	// ChangeBuckets applies a change to the bucket registry, and returns the members that have not
	// confirmed it.
	ChangeBuckets(
		context.Context, func(bucket.Registry) (bucket.Registry, error),
	) (known bucket.Registry, pending []ring.NodeID, err error)
}

// Options configures a [Service]. All fields but Certs, Dial and Proxy are required.
type Options struct {
	Replica     *replica.Replica
	Cluster     Cluster
	Peers       rpc.Caller
	Coordinator *coordinator.Coordinator
	Census      *census.Census
	Feeds       *feed.Service
	// Collector returns the node's collector, or nil if the node must not purge.
	Collector func() *gc.Collector
	// IsEmpty reports whether a bucket has no keys. If it returns true for a bucket whose link has
	// been recorded, no restore of another bucket's backup can write to that bucket afterwards.
	IsEmpty func(context.Context, bucket.Record) (bool, error)
	// IsVerified reports whether the node's data directory is known not to be a stale copy.
	IsVerified func() bool
	// Certs is nil if security is off.
	Certs *certs.Source
	// Dial connects to a host:port of another site. The default uses TCP.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
	// Proxy selects an outbound proxy, as in [http.Transport]. The default is none.
	Proxy func(*http.Request) (*url.URL, error)
	// BytesPerSecond limits the rate at which this node pulls. Pressure returns how far the links
	// must yield to this node's clients, from 0 to 1.
	BytesPerSecond int64
	Pressure       func() float64
	// MaxObjectBytes is the node's size limit for a key. MaxFetches limits the fetches that the
	// node sends at a time, and separately those that it serves. Each holds [FetchBytes] plus one
	// object.
	MaxObjectBytes, MaxFetches int
	// MaxStreams limits the change streams that the node serves to other sites at a time. Each
	// holds about [StreamBytes].
	MaxStreams int
	// Admission tracks the requests that wait for another site to send or receive data.
	Admission *admit.Controller
	// Now returns the cluster's agreed time.
	Now    func() time.Time
	Logger *slog.Logger
}

// FetchBytes is the memory that a fetch needs in addition to its largest object.
const FetchBytes = 2 * maxFetchBytes

// StreamBytes is the approximate memory that a change stream needs between its reads of objects.
const StreamBytes = 256 << 10

// MinStreams is the lowest useful value of [Options.MaxStreams]. It allows each other site one
// stream for each link, and leaves room for the streams of its verifications.
const MinStreams = (bucket.MaxSites - 1) * (MaxLinks + maxVerifySteps)

// maxSmallRequests limits the requests to pair or verify a link that a node serves at a time.
const maxSmallRequests = 8

// rateClass determines how far the links slow down while clients are delayed.
var rateClass = throttle.Class{BusyShare: 0.2, Floor: 0.05}

// Service manages the links of a cluster, pulls the shards that are assigned to this node, and
// serves the requests of other sites. Create it with [New], and keep [Service.Run] running. It is
// safe for concurrent use.
type Service struct {
	opts     Options
	progress progressTable
	clients  clientCache
	merges   mergeCounts
	claims   keyClaims
	limiter  *throttle.Limiter
	// crashBoot is the store's Identity.CrashBoot.
	crashBoot uint64
	// polls counts how often this node has polled the pullers in the background.
	polls atomic.Int64
	// peerPressure holds the pressure that the nodes of other sites have reported.
	peerPressure throttle.Peak
	// imports and exports limit the fetches that this node sends and serves. They are separate,
	// because two sites would otherwise wait for each other. requestBytes limits the size of the
	// proposals that this node handles.
	imports               *semaphore.Weighted
	exports, requestBytes *sharedLimit
	// versionReads limits the change streams and pullers that read whole objects to learn their
	// versions. Its holders never wait for the other site. It allows at least two, so that a key
	// whose reads time out does not hold up all links.
	versionReads *semaphore.Weighted
	// smallRequests is separate from streams, so that a node with no stream left can still renew a
	// link.
	streams, smallRequests *admit.Pool
	verifications          *semaphore.Weighted
	metrics                metrics
}

// New creates a Service, and loads the cursors that the node has saved.
func New(o Options) *Service {
	if o.Proxy == nil {
		o.Proxy = http.ProxyURL(nil)
	}
	if o.Dial == nil {
		o.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", addr)
		}
	}

	s := &Service{
		opts:          o,
		clients:       clientCache{proxy: o.Proxy},
		imports:       semaphore.NewWeighted(int64(o.MaxFetches)),
		exports:       newSharedLimit(int64(o.MaxFetches), o.Admission),
		requestBytes:  newSharedLimit(maxRequestBytes, o.Admission),
		verifications: semaphore.NewWeighted(maxVerifySteps),
		metrics:       newMetrics(),
		versionReads:  semaphore.NewWeighted(int64(max(2, o.MaxFetches))),
		streams:       admit.NewPool(o.MaxStreams),
		smallRequests: admit.NewPool(maxSmallRequests),
	}

	s.opts.Dial = s.metrics.countBytes(o.Dial)
	s.limiter = throttle.NewLimiter(rateClass, throttle.Fixed(o.BytesPerSecond), func() float64 {
		return max(o.Pressure(), s.peerPressure.Value())
	})

	s.loadProgress()
	s.crashBoot = o.Replica.Meta().Identity().CrashBoot
	return s
}

// Close closes the connections to other sites. It must be called after Run, the purge and all
// requests have ended, because each of them may open another connection.
func (s *Service) Close() { s.clients.retain(nil) }

// Handlers returns the handlers for the requests of other members.
func (s *Service) Handlers() []rpc.Handler {
	return []rpc.Handler{
		progressMethod.Handle(func(context.Context, struct{}) ([]progress, error) {
			return s.progress.all(), nil
		}),
		stoppedMethod.Handle(s.awaitStopped),
	}
}

// assignInterval is the time between two checks of which shards this node should pull.
const assignInterval = time.Second

// An assignment is a shard that this node should pull from one site. Its puller is replaced when
// any field changes.
type assignment struct {
	record bucket.Record
	site   uint64
	shard  int
	// basis is the value of [progress.Basis] that a cursor must have.
	basis uint64
	// siteFailures is the result of failuresOf. A new failure needs a new stream, because the
	// frames of an older stream may have been sent before the failure.
	siteFailures uint64
}

// listShard is the shard of an assignment to follow a site's list. Its record has only a name.
const listShard = -1

func (a *assignment) shardID() shardID { return shardID{a.record.Link.ID, a.site, a.shard} }

// Run pulls the shards that are assigned to this node, until ctx is done. The node must have a view
// of the ring.
func (s *Service) Run(ctx context.Context) error {
	var tasks sync.WaitGroup
	defer s.saveProgress()
	defer tasks.Wait()

	tasks.Go(func() { s.shareProgress(ctx) })
	running := map[assignment]context.CancelFunc{}
	for ; ctx.Err() == nil; _ = sleep.For(ctx, assignInterval) {
		m := s.opts.Cluster.Map()
		assigned := s.assignments(m)
		for a, stop := range running {
			if !slices.Contains(assigned, a) {
				stop()
				delete(running, a)
			}
		}

		for _, a := range assigned {
			if running[a] == nil {
				ctx, stop := context.WithCancel(ctx)
				running[a] = stop
				tasks.Go(func() { s.runAssignment(ctx, a) })
			}
		}
		s.clients.retain(m.Buckets)
	}

	return nil
}

// runAssignment works on an assignment until ctx is done.
func (s *Service) runAssignment(ctx context.Context, a assignment) {
	if a.shard == listShard {
		s.followList(ctx, a.record.Name, a.site)
		return
	}

	peer, _ := a.record.Link.Peer(a.site)
	(&puller{s: s, assignment: a, peer: peer, endpoint: a.shard}).run(ctx)
}

// assignments returns the shards that this node should pull.
func (s *Service) assignments(m state.Map) (own []assignment) {
	if !s.opts.IsVerified() {
		return nil
	}

	for _, r := range pairedRecords(m.Buckets) {
		for _, site := range r.Link.Peers() {
			for shard, id := range s.pullersOf(m, &r.Link, site.ID) {
				if id != s.opts.Replica.Self() {
					continue
				}

				if shard == 0 {
					own = append(own, assignment{record: bucket.Record{Name: r.Name}, site: site.ID, shard: listShard})
				}
				if !r.Link.IsPausedFor(site.ID) {
					own = append(own, assignment{r, site.ID, shard, basisOf(m, r), failuresOf(m, r)})
				}
			}
		}
	}

	return own
}

func pairedRecords(buckets bucket.Registry) (paired []bucket.Record) {
	for i := range buckets {
		if buckets[i].Link.IsPaired() {
			paired = append(paired, buckets[i])
		}
	}
	return paired
}

// pullersOf returns the member that should pull each shard of a link from a site. Members may
// disagree on this for a while, which only delays or repeats work. Until a puller fails, a shard
// has the same member for all sites; see keyClaims.
func (s *Service) pullersOf(m state.Map, l *bucket.Link, site uint64) []ring.NodeID {
	live := s.liveMembers(m)
	if len(live) == 0 {
		return nil
	}

	pullers := make([]ring.NodeID, l.Shards)
	for shard := range pullers {
		n := l.ID>>32 + uint64(shard) + s.progress.get(shardID{l.ID, site, shard}).Handovers
		pullers[shard] = live[n%uint64(len(live))]
	}
	return pullers
}

// liveMembers returns the active members that may be up, sorted by ID.
func (s *Service) liveMembers(m state.Map) (live []ring.NodeID) {
	for i := range m.Members {
		if r := &m.Members[i]; r.State == state.Active && s.opts.Cluster.Alive(r.ID) {
			live = append(live, r.ID)
		}
	}
	return live
}

// basisOf summarizes what a cursor of the bucket's link depends on: the number of shards, and the
// data that this site has lost. A lost replica may have been the last to hold an object that the
// cursor has passed. The bucket's feed restarts when an operator accepts the loss of damaged keys.
func basisOf(m state.Map, r bucket.Record) uint64 {
	b := binary.BigEndian.AppendUint64([]byte{r.Link.Shards}, r.Feed)
	return xxhash.Sum64(appendLosses(b, m))
}

// appendLosses appends a description of the replicas and logs that the members of m have lost.
func appendLosses(b []byte, m state.Map) []byte {
	for i := range m.Members {
		if member := &m.Members[i]; member.Losses.Lost != 0 || member.Losses.BehindAt != 0 || member.Forced {
			b = append(b, member.ID[:]...)
			b = binary.BigEndian.AppendUint64(
				binary.BigEndian.AppendUint64(b, member.Losses.Lost), member.Losses.BehindAt,
			)
		}
	}

	return b
}
