package coordinator

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"starling/coordinator/admit"
	"starling/internal/rpc"
	"starling/internal/trace"
	"starling/internal/workers"
	"starling/ring"
	"starling/store/object"
	"starling/store/replica"
)

// Membership knows the other members.
type Membership interface {
	// Alive is the failure detector's opinion; it may be wrong.
	Alive(id ring.NodeID) bool
	// Refresh exchanges cluster maps with a member. When it returns nil both
	// sides route by the merged map.
	Refresh(ctx context.Context, id ring.NodeID) error
}

// Options configures a [Coordinator].
type Options struct {
	// Replica is this node's copies, and says how keys are placed.
	Replica *replica.Replica
	// Peers carries requests to the other members.
	Peers      rpc.Caller
	Membership Membership
	// Hints: writes for replicas that are down are kept. Else quorums are strict.
	Hints bool
	// HintDropped, unless nil, is called when a replica has missed a write to a
	// partition and no node keeps a hint for it. It must not block.
	HintDropped func(target ring.NodeID, partition uint32)
	// Transfer is how many bytes of how many have come to this node of the
	// partitions that it is being filled with, LeaveWaits what its leaving
	// waits for, "" if nothing. Both are for those who ask how it is; each may
	// be nil.
	Transfer   func() (done, total int64)
	LeaveWaits func() string
	// ReadRepair sends merged objects to the stale owners that a get heard.
	ReadRepair bool
	// SlowAfter is how long a get waits at most for a node that it asked
	// before it asks one more; default 100 ms. A node that is known to be
	// quicker gets the 95th percentile of its answers.
	SlowAfter time.Duration
	// HedgePerMille is how many of 1000 gets may ask one node more because
	// another is slow; default 50.
	HedgePerMille int
	// RepairQueue bounds the repairs waiting (default 1024); beyond it they
	// are dropped and counted. RepairWorkers is how many run at once
	// (default 2).
	RepairQueue, RepairWorkers int
	// NextEpoch raises the epoch of the cluster map above the given one, when a register has used
	// up its ballots. Default: that is an error.
	NextEpoch func(above uint64) error
	// Verified reports whether this node's copy of a partition is known not to be an older one.
	// Until it is, the node's votes are provisional. Default: every copy is verified.
	Verified func(partition uint32) bool
	// MaxObjectBytes bounds what edits may grow a register to, and the previous values that an lww key
	// keeps; 0 is no bound.
	MaxObjectBytes int
	// Admission counts the rows that operations hold in memory. An operation that would exceed its
	// limit fails with rpc.ErrOverloaded before it writes anything. Admission may be nil.
	Admission *admit.Controller
	// BatchReadBytes is how much the gets of one batch may read before the rest fail with
	// ErrBatchFull; default MaxBatchReadBytes.
	BatchReadBytes int64
	// Now returns the time by which values are timestamped and expire; default time.Now.
	Now func() time.Time
	// Clock reports whether Now can be trusted. If it is nil, Now is always trusted.
	Clock Clock
	// Tracer continues the traces of forwarded puts; it may be nil.
	Tracer *trace.Tracer
	// Logger defaults to slog.Default; Metrics may be nil.
	Logger  *slog.Logger
	Metrics prometheus.Registerer
	// PeerName labels a peer in the metrics; default its ID.
	PeerName func(ring.NodeID) string
}

func (o Options) withDefaults() (Options, error) {
	if o.Replica == nil || o.Peers == nil || o.Membership == nil {
		return o, errors.New("coordinator: Replica, Peers and Membership must be set")
	}
	setDefault(&o.SlowAfter, 100*time.Millisecond)
	setDefault(&o.HedgePerMille, 50)
	setDefault(&o.RepairQueue, 1024)
	setDefault(&o.RepairWorkers, 2)
	setDefault(&o.BatchReadBytes, MaxBatchReadBytes)
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.NextEpoch == nil {
		o.NextEpoch = func(uint64) error { return errors.New("coordinator: the epoch cannot be raised") }
	}
	if o.Verified == nil {
		o.Verified = func(uint32) bool { return true }
	}
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	if o.PeerName == nil {
		o.PeerName = ring.NodeID.String
	}
	return o, nil
}

func setDefault[T comparable](v *T, d T) {
	var zero T
	if *v == zero {
		*v = d
	}
}

// Coordinator takes puts and gets for any key. Make it with [New], give its
// replica a view, and keep [Coordinator.Run] running.
type Coordinator struct {
	// repairBytes is the size of the objects that wait for read repair.
	repairBytes atomic.Int64

	opts    Options
	self    ring.NodeID
	replica *replica.Replica
	metrics *metrics

	peers       sync.Map      // ring.NodeID → *peer
	suspects    sync.Map      // the IDs of peers that may need a ping; see pingDue
	turn        atomic.Uint32 // rotates among equally good peers
	hedges      hedges
	draining    atomic.Bool
	asked       atomic.Uint64 // see Asked
	pulse       pulse
	repairs     chan repair
	batches     batches
	compactions compactions
	tries       tries
	turns       *turns
	tasks       tasks
}

// New makes a coordinator that answers [rpc.ErrNotReady] until it has a view.
func New(o Options) (*Coordinator, error) {
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}
	c := &Coordinator{opts: o, self: o.Replica.Self(), replica: o.Replica, repairs: make(chan repair, o.RepairQueue), hedges: newHedges(o.HedgePerMille), pulse: newPulse(), tries: newTries(o.Replica.Self()), turns: newTurns()}
	c.metrics, err = newMetrics(o.Metrics, peerCollector{c})
	if err != nil {
		return nil, fmt.Errorf("coordinator: metrics: %w", err)
	}
	batched, err := newBatchMetrics(o.Metrics)
	if err != nil {
		return nil, fmt.Errorf("coordinator: metrics: %w", err)
	}
	c.batches = newBatches(batched)
	return c, nil
}

// Run repairs stale replicas and pings peers that are down until ctx ends, then waits for every request
// that is still being carried out. Requests made after that are refused.
func (c *Coordinator) Run(ctx context.Context) error {
	c.tasks.pool.Open()
	defer c.tasks.pool.Close()
	var loops sync.WaitGroup
	for range c.opts.RepairWorkers {
		loops.Go(func() { c.repairLoop(ctx) })
	}
	loops.Go(func() { c.pulseLoop(ctx) })
	loops.Go(func() { c.pruneLoop(ctx) })
	<-ctx.Done()
	loops.Wait()
	c.tasks.closeAndWait()
	return nil
}

// Drain refuses to coordinate for other nodes from now on. Requests of this
// node's own clients, and copies, are still taken.
func (c *Coordinator) Drain() { c.draining.Store(true) }

// place finds a key's partition and replicas in the view in force.
func (c *Coordinator) place(bucket, key string) (object.Ref, ring.Placement, error) {
	v := c.replica.View()
	if v == nil {
		return object.Ref{}, ring.Placement{}, rpc.ErrNotReady
	}
	p := ring.Partition(bucket, key, v.Ring().Config().Partitions)
	return object.Ref{Partition: uint32(p), Bucket: bucket, Key: key}, v.Placement(p), nil
}

// required turns a level or a number into a count of replicas.
func required(number int, l Level, owners int) int {
	if number > 0 {
		return number
	}
	switch l {
	case LevelOne, LevelAny:
		return 1
	case LevelTwo:
		return 2
	case LevelThree:
		return 3
	case LevelAll:
		return max(1, owners)
	default:
		return ring.Majority(owners)
	}
}

// tasks counts goroutines that outlive the request that started them. Unlike
// a bare WaitGroup it refuses new ones once it is closed.
type tasks struct {
	pool workers.Pool

	mu     sync.Mutex
	closed bool
	wg     sync.WaitGroup
}

// start reports whether the caller may start n tasks, which it must report
// done.
func (t *tasks) start(n int) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return false
	}
	t.wg.Add(n)
	return true
}

// spawn is the go statement for the calls to replicas that every request makes.
func (t *tasks) spawn(f workers.Func) { t.pool.Go(f) }

func (t *tasks) done(n int) { t.wg.Add(-n) }

func (t *tasks) closeAndWait() {
	t.mu.Lock()
	t.closed = true
	t.mu.Unlock()
	t.wg.Wait()
}
