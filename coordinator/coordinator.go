package coordinator

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"starling/coordinator/admit"
	"starling/coordinator/peers"
	"starling/internal/rpc"
	"starling/internal/trace"
	"starling/internal/workers"
	"starling/ring"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/object"
	"starling/store/replica"
)

// Options configures a [Coordinator].
type Options struct {
	// Replica stores this node's data and provides the current view of the ring.
	Replica *replica.Replica
	// Peers sends requests to the other members.
	Peers      rpc.Caller
	Membership peers.Membership
	// Hints enables hinted handoff for replicas that are down. Without it, all quorums are strict.
	Hints bool
	// HintDropped, unless nil, is called when a replica has missed a write to a
	// partition and no node keeps a hint for it. It must not block.
	HintDropped func(target ring.NodeID, partition uint32)
	// Transfer returns the bytes received and expected for the partitions that this node is
	// bootstrapping. LeaveBlocker describes what keeps this node from leaving the cluster, or
	// returns "". Both are used only for status reports, and may be nil.
	Transfer     func() (done, total int64)
	LeaveBlocker func() string
	// ReadRepair makes a get send the merged object to the owners that returned stale data.
	ReadRepair bool
	// HedgePerMille is the number of hedged requests allowed per 1000 gets. The default is 50.
	HedgePerMille int
	// SettleAt is the number of unsettled writes of a map or counter at which the older half is
	// settled. The default is [datatype.SettleAt]. Tests lower it.
	SettleAt int
	// HistoryLimit is [register.Proposal.HistoryLimit]. Only tests set it.
	HistoryLimit int
	// NextEpoch raises the epoch of the cluster map above the given value. It is called when a
	// register has run out of ballots. The default returns an error.
	NextEpoch func(above uint64) error
	// NewInterpreter returns the interpreter for all evaluations of one [datatype.Program]. The
	// proposer keeps their replies until it calls release. If NewInterpreter is nil, programs are
	// rejected.
	NewInterpreter func(ctx context.Context) (_ register.Interpreter, release func())
	// IsVerified reports whether this node has checked that its replica of a partition was not
	// rolled back, for example by restoring a disk snapshot. Until it has, the node's consensus
	// votes for the partition are marked as provisional. The default always returns true.
	IsVerified func(partition uint32) bool
	// MayLackLinkedWrites reports whether this site may have lost a write that another site still
	// holds, in the bucket with the given stored name. It must not block. The default always
	// returns false.
	MayLackLinkedWrites func(stored string) bool
	// MaxObjectBytes limits the size to which edits may grow a register, and the size of the
	// expired data that a key retains. Zero means no limit.
	MaxObjectBytes int
	// CheckQuota returns an error that wraps [store.ErrOverQuota] if the bucket with the given
	// stored name has reached its quota. It is called under a key's lock, so it must not block. The
	// default always returns nil.
	CheckQuota func(stored string) error
	// Admission tracks the memory used by the rows of in-flight operations. An operation that would
	// exceed the memory limit fails with rpc.ErrOverloaded before it writes anything. Admission may
	// be nil.
	Admission *admit.Controller
	// BatchReadBytes limits the total bytes returned by the gets and patches of one batch. Once it
	// is reached, the remaining ones fail with ErrBatchFull. The default is MaxBatchReadBytes.
	BatchReadBytes int64
	// Now returns the current time, which is used for timestamps and expiry. The default is
	// time.Now.
	Now func() time.Time
	// Clock reports whether Now can be trusted. If it is nil, Now is always trusted.
	Clock Clock
	// Tracer continues the traces of forwarded puts; it may be nil.
	Tracer *trace.Tracer
	// Logger defaults to slog.Default; Metrics may be nil.
	Logger  *slog.Logger
	Metrics prometheus.Registerer
	// PeerName returns a peer's label in metrics and logs. The default is its ID.
	PeerName func(ring.NodeID) string
}

func (o Options) withDefaults() (Options, error) {
	if o.Replica == nil || o.Peers == nil || o.Membership == nil {
		return o, errors.New("coordinator: Replica, Peers and Membership must be set")
	}

	o.HedgePerMille = cmp.Or(o.HedgePerMille, 50)
	o.SettleAt = cmp.Or(o.SettleAt, datatype.SettleAt)
	o.BatchReadBytes = cmp.Or(o.BatchReadBytes, MaxBatchReadBytes)

	if o.Now == nil {
		o.Now = time.Now
	}
	if o.NextEpoch == nil {
		o.NextEpoch = func(uint64) error {
			return errors.New("coordinator: cannot raise the epoch: Options.NextEpoch is not set")
		}
	}
	if o.IsVerified == nil {
		o.IsVerified = func(uint32) bool { return true }
	}
	if o.MayLackLinkedWrites == nil {
		o.MayLackLinkedWrites = func(string) bool { return false }
	}
	if o.CheckQuota == nil {
		o.CheckQuota = func(string) error { return nil }
	}
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	if o.PeerName == nil {
		o.PeerName = ring.NodeID.String
	}

	return o, nil
}

// Coordinator executes puts and gets for any key. Create one with [New], give its replica a view,
// and keep [Coordinator.Run] running.
type Coordinator struct {
	// repairBytes is the total size of the objects queued for read repair.
	repairBytes atomic.Int64

	opts    Options
	self    ring.NodeID
	replica *replica.Replica
	metrics *metrics

	peers     *peers.Tracker
	draining  atomic.Bool
	pauses    pauseDetector
	repairs   chan repair
	batches   batches
	settler   *settler
	combiner  combiner
	recovery  *recordRecovery
	siteID    atomic.Uint64 // see site
	proposals *proposalTable
	tasks     workers.Group
}

// New creates a Coordinator. Requests fail with [rpc.ErrNotReady] until its replica has a view.
func New(o Options) (*Coordinator, error) {
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}

	c := &Coordinator{
		opts:      o,
		self:      o.Replica.Self(),
		replica:   o.Replica,
		metrics:   newMetrics(o.Metrics),
		repairs:   make(chan repair, maxQueuedRepairs),
		pauses:    newPauseDetector(),
		proposals: newProposalTable(),
	}

	c.peers = peers.New(peers.Options{
		Replica:       o.Replica,
		Peers:         o.Peers,
		Membership:    o.Membership,
		Tasks:         &c.tasks,
		Hints:         o.Hints,
		HedgePerMille: o.HedgePerMille,
		PeerName:      o.PeerName,
		Logger:        o.Logger,
		Metrics:       o.Metrics,
	})

	c.settler = newSettler(c)
	c.recovery = newRecordRecovery(c)
	c.batches = newBatches(c)
	return c, nil
}

// Run performs read repairs, settles maps and counters, and pings unavailable peers until ctx ends.
// It then waits for all requests in progress, and rejects new ones.
func (c *Coordinator) Run(ctx context.Context) error {
	c.tasks.Pool.Open()
	defer c.tasks.Pool.Close()

	var loops sync.WaitGroup
	for range repairWorkers {
		loops.Go(func() { c.repairLoop(ctx) })
	}
	loops.Go(func() { c.tickLoop(ctx) })
	loops.Go(func() { c.settler.run(ctx) })
	if c.recovery.isNeeded {
		loops.Go(func() { c.recovery.run(ctx) })
	}

	<-ctx.Done()
	loops.Wait()
	c.tasks.CloseAndWait()
	return nil
}

// A Node holds the parts of a coordinator that listings, watches and censuses share with it.
type Node struct {
	*Coordinator
	// Options has all defaults filled in. It must not be modified.
	Options *Options
	Replica *replica.Replica
	Health  *peers.Tracker
	// Tasks tracks the goroutines that [Coordinator.Run] waits for.
	Tasks *workers.Group
}

// Node returns the shared parts of c.
func (c *Coordinator) Node() Node { return Node{c, &c.opts, c.replica, c.peers, &c.tasks} }

// Drain makes the coordinator reject writes forwarded by other nodes. It continues to serve its own
// clients and to act as a replica.
func (c *Coordinator) Drain() { c.draining.Store(true) }

// Place looks up a key's partition and replicas in the current view. It returns
// [rpc.ErrNotReady] if the node has no view.
func (c *Coordinator) Place(bucket, key string) (object.Ref, ring.Placement, error) {
	v := c.replica.View()
	if v == nil {
		return object.Ref{}, ring.Placement{}, rpc.ErrNotReady
	}
	p := ring.Partition(bucket, key, v.Ring().Config().Partitions)
	return object.Ref{Partition: uint32(p), Bucket: bucket, Key: key}, v.Placement(p), nil
}
