package coordinator

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"starling/coordinator/admit"
	"starling/internal/rpc"
	"starling/internal/trace"
	"starling/store/object"
)

// The operations of a batch share network messages and nothing else. Each runs as if it had been
// sent alone, with its own quorum, placement hash, hints, operation ID and result. Requests that
// one batch sends to the same node at about the same time are combined into one message (see
// batchqueue.go). The receiver also handles each entry independently, but waits for all their syncs
// together.
//
// A message has a single response, so its entries wait for each other. To keep one slow entry from
// making the others miss their deadline, a node that coordinates forwarded puts times each one out
// shortly before the response is due.

// ErrBatchFull is returned for a get in a batch whose earlier gets have reached
// Options.BatchReadBytes. The key was not read, and can be requested in another batch.
var ErrBatchFull = errors.New("coordinator: the batch exceeded its read limit")

// BatchOp is one operation of a batch. Exactly one field must be set.
type BatchOp struct {
	Get *GetRequest
	Put *Write
}

// BatchResult is the result of one [BatchOp]. If Err is nil, Get or Put holds the result that the
// operation would have returned on its own. Otherwise Err is [ErrBatchFull] or an error of
// [Coordinator.Get] or [Coordinator.Put].
type BatchResult struct {
	Get GetResult
	Put PutResult
	Err error
}

// EntryResult is the result of one entry of a batched message.
type EntryResult[T any] struct {
	Value T // valid only if Err is nil
	Err   error
}

const (
	// maxBatchOps limits the batch operations that a node runs concurrently. Further operations
	// wait. The limit applies separately to the node's own operations and to forwarded ones, so
	// that two saturated nodes that forward to each other cannot deadlock.
	maxBatchOps = 2048
	// maxOpsPerBatch limits the concurrent operations of a single batch.
	maxOpsPerBatch = 256
	// maxGetsPerBatch limits the concurrent gets of a single batch. Gets that start after
	// Options.BatchReadBytes have been read are rejected, so a batch holds at most that many bytes
	// plus maxGetsPerBatch objects.
	maxGetsPerBatch = 64
	// MaxBatchReadBytes is the default of Options.BatchReadBytes.
	MaxBatchReadBytes = 16 << 20
	// maxReplyBytes limits the reply to a batched read. The reply ends with the object that reaches
	// the limit.
	maxReplyBytes = 1 << 20
	// forwardMargin is how long before the deadline of a batched message its forwarded puts time
	// out. It is capped at a quarter of the remaining time.
	forwardMargin = 50 * time.Millisecond
)

// batches holds the state that all batches on a node share.
type batches struct {
	own, forwarded chan struct{} // semaphores for running operations
	metrics        *batchMetrics
}

func newBatches(m *batchMetrics) batches {
	return batches{own: make(chan struct{}, maxBatchOps), forwarded: make(chan struct{}, maxBatchOps), metrics: m}
}

// Batch executes gets and puts on arbitrary keys concurrently. It returns when all have finished,
// with the results in the order of ops. A batch is not atomic and its operations are unordered, so
// two puts to one key are concurrent writes. ctx must have a deadline, which applies to every
// operation.
func (c *Coordinator) Batch(ctx context.Context, ops []BatchOp) []BatchResult {
	trace.From(ctx).SetInt("operations", len(ops))
	ctx = trace.With(ctx, nil) // Tracing each operation would create thousands of spans.
	results := make([]BatchResult, len(ops))
	c.batches.metrics.operations[batchOwn].Add(float64(len(ops)))
	reads := &batchReader{c: c, slots: make(chan struct{}, maxGetsPerBatch), rows: c.opts.Admission.Hold()}
	defer reads.rows.Release()
	c.runBatch(ctx, c.batches.own, len(ops), func(ctx context.Context, i int, err error) {
		r := &results[i]
		switch op := ops[i]; {
		case err != nil:
			r.Err = err
		case op.Get != nil:
			r.Get, r.Err = reads.get(ctx, *op.Get)
		case op.Put != nil:
			r.Put, r.Err = c.Put(ctx, *op.Put)
		default:
			r.Err = fmt.Errorf("%w: batch operation is neither a get nor a put", rpc.ErrInvalid)
		}
	})
	return results
}

// batchReader limits the concurrency and the total size of one batch's gets.
type batchReader struct {
	c     *Coordinator
	slots chan struct{} // semaphore for running gets
	bytes atomic.Int64  // read so far
	rows  admit.Hold    // accounts for the memory of the results until the batch ends
}

func (r *batchReader) get(ctx context.Context, req GetRequest) (GetResult, error) {
	// This does not block indefinitely, because the running gets return when ctx is done.
	r.slots <- struct{}{}
	defer func() { <-r.slots }()
	if r.bytes.Load() >= r.c.opts.BatchReadBytes {
		return GetResult{}, ErrBatchFull
	}
	res, err := r.c.Get(ctx, req)
	r.bytes.Add(int64(res.Object.Size()))
	r.rows.Add(res.Object.Size())
	return res, err
}

// runBatch calls do for each of n operations, with a context that makes them share messages. It
// runs at most maxOpsPerBatch at a time, and each holds one of slots while it runs. If an operation
// cannot be started, do receives the reason in err.
func (c *Coordinator) runBatch(ctx context.Context, slots chan struct{}, n int, do func(ctx context.Context, i int, err error)) {
	if n > 1 {
		ctx = context.WithValue(ctx, batchKey{}, newBatch(c))
	}
	var next atomic.Int64
	var wg sync.WaitGroup
	defer wg.Wait()
	for range min(n, c.opts.Admission.Parallelism(maxOpsPerBatch)) {
		wg.Go(func() {
			for i := int(next.Add(1)) - 1; i < n; i = int(next.Add(1)) - 1 {
				select {
				case slots <- struct{}{}:
					do(ctx, i, nil)
					<-slots
				case <-ctx.Done():
					do(ctx, i, fmt.Errorf("%w: %d batch operations are already in progress", rpc.ErrOverloaded, cap(slots)))
				}
			}
		})
	}
}

// HandleReadBatch reads keys from this node's replica in order. It stops early if the reply reaches
// maxReplyBytes or ctx ends, but always handles the first request.
func (c *Coordinator) HandleReadBatch(ctx context.Context, reqs []ReadRequest) ([]EntryResult[ReadReply], error) {
	answers := make([]EntryResult[ReadReply], 0, len(reqs))
	bytes := 0
	for i, req := range reqs {
		if i > 0 && (bytes >= maxReplyBytes || ctx.Err() != nil) {
			break
		}
		reply, err := c.HandleRead(ctx, req)
		bytes += reply.Object.Size()
		answers = append(answers, EntryResult[ReadReply]{reply, err})
	}
	return answers, nil
}

// HandleReplicateBatch merges each object as HandleReplicate does. It returns when all successful
// merges are durable.
func (c *Coordinator) HandleReplicateBatch(ctx context.Context, reqs []ReplicateRequest) ([]EntryResult[ReplicateReply], error) {
	answers := make([]EntryResult[ReplicateReply], 0, len(reqs))
	written := make([]object.WriteResult, 0, len(reqs))
	for i, req := range reqs {
		if i > 0 && ctx.Err() != nil {
			break
		}
		w, err := c.receive(req)
		written, answers = append(written, w), append(answers, EntryResult[ReplicateReply]{Err: err})
	}
	for i := range answers {
		if answers[i].Err == nil {
			answers[i].Value, answers[i].Err = c.replyTo(reqs[i], written[i]), waitDurable(written[i])
		}
	}
	return answers, nil
}

// HandleForwardBatch coordinates writes that another node has forwarded. They run as a batch, so
// their replica requests also share messages.
func (c *Coordinator) HandleForwardBatch(ctx context.Context, reqs []ForwardRequest) ([]EntryResult[PutResult], error) {
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, deadline.Add(-min(forwardMargin, time.Until(deadline)/4)))
		defer cancel()
	}
	answers := make([]EntryResult[PutResult], len(reqs))
	c.batches.metrics.operations[batchForwarded].Add(float64(len(reqs)))
	c.runBatch(ctx, c.batches.forwarded, len(reqs), func(ctx context.Context, i int, err error) {
		if err == nil {
			answers[i].Value, err = c.HandleForward(ctx, reqs[i])
		}
		answers[i].Err = err
	})
	return answers, nil
}

// Origins of batch operations, used as a metric label.
const (
	batchOwn = iota
	batchForwarded
	numBatchOrigins
)

var batchOriginNames = [numBatchOrigins]string{"client", "forwarded"}

type batchMetrics struct {
	operations [numBatchOrigins]prometheus.Counter
	entries    prometheus.Histogram
}

func newBatchMetrics(reg prometheus.Registerer) (*batchMetrics, error) {
	operations := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "starling_batch_operations_total",
		Help: "Operations received in batches, from clients or forwarded by other nodes."}, []string{"from"})
	m := &batchMetrics{entries: prometheus.NewHistogram(prometheus.HistogramOpts{Name: "starling_batch_message_entries",
		Help:                        "Number of requests per message sent to another node on behalf of a batch.",
		Buckets:                     prometheus.ExponentialBuckets(1, 2, 9),
		NativeHistogramBucketFactor: 1.1, NativeHistogramMaxBucketNumber: 100, NativeHistogramMinResetDuration: time.Hour})}
	for o := range numBatchOrigins {
		m.operations[o] = operations.WithLabelValues(batchOriginNames[o])
	}
	if reg == nil {
		return m, nil
	}
	for _, c := range []prometheus.Collector{operations, m.entries} {
		if err := reg.Register(c); err != nil {
			return nil, err
		}
	}
	return m, nil
}
