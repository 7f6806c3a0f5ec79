package coordinator

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"time"

	"starling/internal/rpc"
	"starling/ring"
	"starling/store/object"
	"starling/store/version"
)

// The bounds of a message that the operations of a batch share. It goes on the
// connections of single requests: a larger one would delay those behind it.
const (
	maxMessageEntries = 256
	maxMessageBytes   = 256 << 10 // an entry larger than that goes alone
	// messageLinger is how long entries wait for others to come, while an
	// earlier message to their node is under way.
	messageLinger = time.Millisecond
)

// batch is how the operations of one batch reach the other nodes: what is for one
// node is gathered.
type batch struct {
	c *Coordinator

	mu         sync.Mutex
	reads      map[ring.NodeID]*queue[ReadRequest, ReadReply]
	replicates map[ring.NodeID]*queue[ReplicateRequest, ReplicateReply]
	forwards   map[ring.NodeID]*queue[ForwardRequest, PutResult]
}

func newBatch(c *Coordinator) *batch {
	return &batch{
		c: c, reads: map[ring.NodeID]*queue[ReadRequest, ReadReply]{},
		replicates: map[ring.NodeID]*queue[ReplicateRequest, ReplicateReply]{},
		forwards:   map[ring.NodeID]*queue[ForwardRequest, PutResult]{},
	}
}

// batchKey is where the context of an operation has the batch that it is of.
type batchKey struct{}

func batchOf(ctx context.Context) *batch {
	b, _ := ctx.Value(batchKey{}).(*batch)
	return b
}

// withoutBatch is for what does not go along with a batch.
func withoutBatch(ctx context.Context) context.Context {
	return context.WithValue(ctx, batchKey{}, (*batch)(nil))
}

// sendRead asks a node for its copy, with others of the batch if the context has one.
func (c *Coordinator) sendRead(ctx context.Context, to ring.NodeID, req ReadRequest) (ReadReply, error) {
	b := batchOf(ctx)
	if b == nil {
		return readMethod.Call(ctx, c.opts.Peers, to, req)
	}
	l := queueOf(b, b.reads, to, carrier[ReadRequest, ReadReply]{opRead, opReadBatch, readMethod, readBatchMethod})
	return l.call(ctx, req, refBytes(req.Ref))
}

// sendReplicate is sendRead for a copy that is given.
func (c *Coordinator) sendReplicate(ctx context.Context, to ring.NodeID, req ReplicateRequest) (ReplicateReply, error) {
	b := batchOf(ctx)
	if b == nil {
		return replicateMethod.Call(ctx, c.opts.Peers, to, req)
	}
	l := queueOf(b, b.replicates, to, carrier[ReplicateRequest, ReplicateReply]{opReplicate, opReplicateBatch, replicateMethod, replicateBatchMethod})
	return l.call(ctx, req, refBytes(req.Ref)+req.Object.Size()+req.Base.Size())
}

// sendForward is sendRead for a put that another node coordinates.
func (c *Coordinator) sendForward(ctx context.Context, to ring.NodeID, req ForwardRequest) (PutResult, error) {
	b := batchOf(ctx)
	if b == nil {
		return forwardMethod.Call(ctx, c.opts.Peers, to, req)
	}
	l := queueOf(b, b.forwards, to, carrier[ForwardRequest, PutResult]{opForward, opForwardBatch, forwardMethod, forwardBatchMethod})
	bytes := refBytes(object.Ref{Bucket: req.Bucket, Key: req.Key}) + version.SizeVector(req.Context) + len(req.Sibling.Value)
	for _, f := range req.Sibling.Meta {
		bytes += len(f.Name) + len(f.Value)
	}
	return l.call(ctx, req, bytes)
}

// refBytes is about what a reference and the rest of an entry take.
func refBytes(r object.Ref) int { return len(r.Bucket) + len(r.Key) + 64 }

// carrier is how requests of one kind are sent, one and many.
type carrier[Q, A any] struct {
	op, batchOp int
	one         *rpc.Method[Q, A]
	many        *rpc.Method[[]Q, []Answer[A]]
}

// send sends one message. A peer that is too old to know it gets the entries one by
// one, all at once.
func (k *carrier[Q, A]) send(ctx context.Context, peers rpc.Caller, to ring.NodeID, reqs []Q) ([]Answer[A], error) {
	answers, err := k.many.Call(ctx, peers, to, reqs)
	if !errors.Is(err, rpc.ErrMethod) {
		return answers, err
	}
	answers = make([]Answer[A], len(reqs))
	var wg sync.WaitGroup
	for i, q := range reqs {
		wg.Go(func() { answers[i].Value, answers[i].Err = k.one.Call(ctx, peers, to, q) })
	}
	wg.Wait()
	return answers, nil
}

// queue gathers the requests of one kind to one node. The first sets out almost
// at once; those that come while it is under way wait for it, or for
// messageLinger, or until they fill a message.
type queue[Q, A any] struct {
	c       *Coordinator
	to      ring.NodeID
	carrier carrier[Q, A]

	mu       sync.Mutex
	waiting  []*entry[Q, A]
	bytes    int         // of waiting
	drivers  int         // goroutines that send what waits
	starting bool        // one of them has not looked at it yet
	linger   *time.Timer // nil: not set
}

// entry is one request of a queue.
type entry[Q, A any] struct {
	ctx   context.Context
	req   Q
	bytes int
	done  chan Answer[A] // of one, sent once
}

func queueOf[Q, A any](b *batch, queues map[ring.NodeID]*queue[Q, A], to ring.NodeID, with carrier[Q, A]) *queue[Q, A] {
	b.mu.Lock()
	defer b.mu.Unlock()
	l := queues[to]
	if l == nil {
		l = &queue[Q, A]{c: b.c, to: to, carrier: with}
		queues[to] = l
	}
	return l
}

// call has a request sent with others, and waits for its answer.
func (l *queue[Q, A]) call(ctx context.Context, req Q, bytes int) (A, error) {
	e := &entry[Q, A]{ctx: ctx, req: req, bytes: bytes, done: make(chan Answer[A], 1)}
	l.add(e)
	select {
	case a := <-e.done:
		return a.Value, a.Err
	case <-ctx.Done():
	}
	var none A
	if l.withdraw(e) {
		return none, fmt.Errorf("coordinator: not sent: %w", ctx.Err())
	}
	select {
	case a := <-e.done:
		return a.Value, a.Err
	default:
		return none, fmt.Errorf("%w: %w", rpc.ErrUnknown, ctx.Err())
	}
}

func (l *queue[Q, A]) add(e *entry[Q, A]) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.waiting = append(l.waiting, e)
	l.bytes += e.bytes
	l.urge()
}

// withdraw takes an entry back, unless it has been sent.
func (l *queue[Q, A]) withdraw(e *entry[Q, A]) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, w := range l.waiting {
		if w == e {
			l.waiting = append(l.waiting[:i:i], l.waiting[i+1:]...)
			l.bytes -= e.bytes
			return true
		}
	}
	return false
}

// urge sees to it that what waits is sent. The lock is held.
func (l *queue[Q, A]) urge() {
	full := l.bytes >= maxMessageBytes || len(l.waiting) >= maxMessageEntries
	switch {
	case len(l.waiting) == 0 || l.starting:
	case l.drivers == 0 || full:
		l.start()
	case l.linger == nil:
		l.linger = time.AfterFunc(messageLinger, l.lingered)
	}
}

// start has a driver send what waits. The lock is held.
func (l *queue[Q, A]) start() {
	if !l.c.tasks.start(1) {
		for _, e := range l.waiting {
			e.done <- Answer[A]{Err: rpc.ErrNotReady}
		}
		l.waiting, l.bytes = nil, 0
		return
	}
	l.drivers++
	l.starting = true
	go l.drive()
}

func (l *queue[Q, A]) lingered() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.linger = nil
	if len(l.waiting) > 0 && !l.starting {
		l.start()
	}
}

// drive sends messages until nothing waits.
func (l *queue[Q, A]) drive() {
	defer l.c.tasks.done(1)
	runtime.Gosched() // others of the batch that have something for this node add it
	for m := l.cut(); len(m) > 0; m = l.cut() {
		l.send(m)
	}
}

// cut takes the next message out; none ends the driver.
func (l *queue[Q, A]) cut() []*entry[Q, A] {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.starting = false
	n, bytes := 0, 0
	for n < min(len(l.waiting), maxMessageEntries) && (n == 0 || bytes+l.waiting[n].bytes <= maxMessageBytes) {
		bytes += l.waiting[n].bytes
		n++
	}
	m := l.waiting[:n:n]
	l.waiting = l.waiting[n:]
	l.bytes -= bytes
	if n == 0 {
		l.drivers--
	}
	if len(l.waiting) == 0 && l.linger != nil {
		l.linger.Stop()
		l.linger = nil
	}
	l.urge()
	return m
}

// again puts entries that were not begun before those that wait.
func (l *queue[Q, A]) again(left []*entry[Q, A]) {
	l.mu.Lock()
	defer l.mu.Unlock()
	left = slices.DeleteFunc(left, func(e *entry[Q, A]) bool { return e.ctx.Err() != nil }) // their callers have returned
	for _, e := range left {
		l.bytes += e.bytes
	}
	l.waiting = append(left, l.waiting...)
}

// send carries one message and hands its answers out.
func (l *queue[Q, A]) send(m []*entry[Q, A]) {
	answers, err := l.carry(m)
	if err == nil && len(answers) == 0 {
		err = fmt.Errorf("%w: no answer to any entry", rpc.ErrUnknown)
	}
	for i, e := range m {
		switch {
		case err != nil:
			e.done <- Answer[A]{Err: err}
		case i < len(answers):
			e.done <- answers[i]
		default:
			l.again(m[i:])
			return
		}
	}
}

// carry sends a message. Its outcome, and not that of each entry, is what the
// peer's health learns from.
func (l *queue[Q, A]) carry(m []*entry[Q, A]) (answers []Answer[A], err error) {
	k := &l.carrier
	l.c.batches.metrics.entries.Observe(float64(len(m)))
	if len(m) == 1 {
		var a A
		err = l.c.timedAs(m[0].ctx, l.to, k.op, func() error {
			a, err = k.one.Call(m[0].ctx, l.c.opts.Peers, l.to, m[0].req)
			return err
		})
		return []Answer[A]{{a, err}}, nil
	}
	ctx, cancel := messageContext(m, k.op == opForward)
	defer cancel()
	reqs := make([]Q, len(m))
	for i, e := range m {
		reqs[i] = e.req
	}
	err = l.c.timedAs(ctx, l.to, k.batchOp, func() error {
		answers, err = k.send(ctx, l.c.opts.Peers, l.to, reqs)
		return err
	})
	return answers, err
}

// messageContext returns the context for a message that carries the entries m. Its deadline is the
// latest of the entries' deadlines, or the earliest if useFirst is true. Forwarded writes need the
// earliest, because none of them may be applied after its own deadline; see [forwardWindow].
func messageContext[Q, A any](m []*entry[Q, A], useFirst bool) (context.Context, context.CancelFunc) {
	var end time.Time
	for _, e := range m {
		deadline, ok := e.ctx.Deadline()
		if !ok {
			return context.WithCancel(context.WithoutCancel(e.ctx))
		}
		if end.IsZero() || deadline.Before(end) == useFirst {
			end = deadline
		}
	}
	return context.WithDeadline(context.WithoutCancel(m[0].ctx), end)
}
