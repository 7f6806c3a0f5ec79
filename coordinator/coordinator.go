package coordinator

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"starling/coordinator/paxos"
	"starling/coordinator/route"
	"starling/coordinator/settle"
	"starling/coordinator/transaction"
	"starling/gossip/state"
	"starling/ring"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/object"
)

// Options configures a [Coordinator].
type Options struct {
	route.Options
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
	// SettleAt is the number of unsettled writes of a map or counter at which the older half is
	// settled. The default is [datatype.SettleAt]. Tests lower it.
	SettleAt int
	// HistoryLimit is [register.Proposal.HistoryLimit]. Only tests set it.
	HistoryLimit int
	// NextEpoch raises the epoch of the cluster map above the given value. It is called when a
	// register has run out of ballots. The default returns an error.
	NextEpoch func(above uint64) error
	// Require returns nil once the cluster map requires the features, as the default always does.
	Require func(state.Features) error
	// NewInterpreter returns the interpreter for all evaluations of one [datatype.Program]. The
	// proposer keeps their replies until it calls release. If NewInterpreter is nil, programs are
	// rejected.
	NewInterpreter func(ctx context.Context) (_ register.Interpreter, release func())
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
	// BatchReadBytes limits the total bytes returned by the gets and patches of one batch. Once it
	// is reached, the remaining ones fail with ErrBatchFull. The default is MaxBatchReadBytes.
	BatchReadBytes int64
}

func (o Options) withDefaults() Options {
	o.SettleAt = cmp.Or(o.SettleAt, datatype.SettleAt)
	o.BatchReadBytes = cmp.Or(o.BatchReadBytes, MaxBatchReadBytes)

	if o.NextEpoch == nil {
		o.NextEpoch = func(uint64) error {
			return errors.New("coordinator: cannot raise the epoch: Options.NextEpoch is not set")
		}
	}
	if o.Require == nil {
		o.Require = func(state.Features) error { return nil }
	}
	if o.MayLackLinkedWrites == nil {
		o.MayLackLinkedWrites = func(string) bool { return false }
	}
	if o.CheckQuota == nil {
		o.CheckQuota = func(string) error { return nil }
	}

	return o
}

// Coordinator executes puts and gets for any key. Create one with [New], give its replica a view,
// and keep [Coordinator.Run] running.
type Coordinator struct {
	// repairBytes is the total size of the objects queued for read repair.
	repairBytes atomic.Int64

	*route.Router
	Settler      *settle.Settler
	Transactions *transaction.Service

	opts      Options
	metrics   *metrics
	registers *paxos.Service
	repairs   chan repair
	batches   batches
	combiner  combiner
}

// New creates a Coordinator. Requests fail with [rpc.ErrNotReady] until its replica has a view.
func New(o Options) (_ *Coordinator, err error) {
	c := &Coordinator{opts: o.withDefaults(), repairs: make(chan repair, maxQueuedRepairs)}
	if c.Router, err = route.New(&c.opts.Options); err != nil {
		return nil, err
	}

	c.metrics = newMetrics(o.Metrics)
	c.Transactions = transaction.New(c.Router, transaction.Options{
		Decide: c.decide,
		Enable: func() error { return c.opts.Require(state.Transactions) },
	})
	c.registers = c.newRegisters()
	c.batches = newBatches(c)
	c.Settler = settle.New(c.Router, settle.Options{
		SettleAt: c.opts.SettleAt,
		Read:     func(ref object.Ref, pl ring.Placement) (object.Object, error) { return c.read(ref, pl, false) },
		Fold:     c.fold,
	})
	return c, nil
}

// Run performs read repairs, settles maps and counters, and pings unavailable peers until ctx ends.
// It then waits for all requests in progress, and rejects new ones.
func (c *Coordinator) Run(ctx context.Context) error {
	c.Tasks.Pool.Open()
	defer c.Tasks.Pool.Close()

	var loops sync.WaitGroup
	for range repairWorkers {
		loops.Go(func() { c.repairLoop(ctx) })
	}
	loops.Go(func() { c.Router.Run(ctx) })
	loops.Go(func() { c.Settler.Run(ctx) })
	loops.Go(func() { c.Transactions.Run(ctx) })

	<-ctx.Done()
	loops.Wait()
	c.Tasks.CloseAndWait()
	return nil
}
