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

// Limits of a batched message. It uses the same connections as single requests, so a larger message
// would delay the requests queued after it.
const (
	maxMessageEntries = 256
	maxMessageBytes   = 256 << 10 // A larger entry is sent in a message of its own.
	// messageLinger is how long entries wait to be combined with others while an earlier message to
	// the same node is in flight.
	messageLinger = time.Millisecond
)

// batch holds the outgoing request queues of one batch, by request type and destination.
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

// batchKey is the context key for the batch that an operation belongs to.
type batchKey struct{}

func batchOf(ctx context.Context) *batch {
	b, _ := ctx.Value(batchKey{}).(*batch)
	return b
}

// withoutBatch returns a context whose requests are sent individually, even if ctx belongs to a
// batch.
func withoutBatch(ctx context.Context) context.Context {
	return context.WithValue(ctx, batchKey{}, (*batch)(nil))
}

// sendRead sends a read request to a node. If ctx belongs to a batch, the request may share a
// message with others.
func (c *Coordinator) sendRead(ctx context.Context, to ring.NodeID, req ReadRequest) (ReadReply, error) {
	b := batchOf(ctx)
	if b == nil {
		return readMethod.Call(ctx, c.opts.Peers, to, req)
	}
	l := queueOf(b, b.reads, to, methodPair[ReadRequest, ReadReply]{opRead, opReadBatch, readMethod, readBatchMethod})
	return l.call(ctx, req, refBytes(req.Ref))
}

// sendReplicate is like sendRead, for a replicate request.
func (c *Coordinator) sendReplicate(ctx context.Context, to ring.NodeID, req ReplicateRequest) (ReplicateReply, error) {
	b := batchOf(ctx)
	if b == nil {
		return replicateMethod.Call(ctx, c.opts.Peers, to, req)
	}
	l := queueOf(b, b.replicates, to, methodPair[ReplicateRequest, ReplicateReply]{opReplicate, opReplicateBatch, replicateMethod, replicateBatchMethod})
	return l.call(ctx, req, refBytes(req.Ref)+req.Object.Size()+req.Base.Size())
}

// sendForward is like sendRead, for a forwarded write.
func (c *Coordinator) sendForward(ctx context.Context, to ring.NodeID, req ForwardRequest) (PutResult, error) {
	b := batchOf(ctx)
	if b == nil {
		return forwardMethod.Call(ctx, c.opts.Peers, to, req)
	}
	l := queueOf(b, b.forwards, to, methodPair[ForwardRequest, PutResult]{opForward, opForwardBatch, forwardMethod, forwardBatchMethod})
	bytes := refBytes(object.Ref{Bucket: req.Bucket, Key: req.Key}) + version.SizeVector(req.Context) + len(req.Sibling.Value)
	for _, f := range req.Sibling.Meta {
		bytes += len(f.Name) + len(f.Value)
	}
	return l.call(ctx, req, bytes)
}

// refBytes estimates the encoded size of r plus the fixed overhead of an entry.
func refBytes(r object.Ref) int { return len(r.Bucket) + len(r.Key) + 64 }

// methodPair holds the single and the batched RPC method for one request type.
type methodPair[Q, A any] struct {
	op, batchOp int
	one         *rpc.Method[Q, A]
	many        *rpc.Method[[]Q, []EntryResult[A]]
}

// send sends reqs in one message. If the peer's version lacks the batched method, send falls back
// to parallel single requests.
func (k *methodPair[Q, A]) send(ctx context.Context, peers rpc.Caller, to ring.NodeID, reqs []Q) ([]EntryResult[A], error) {
	answers, err := k.many.Call(ctx, peers, to, reqs)
	if !errors.Is(err, rpc.ErrMethod) {
		return answers, err
	}
	answers = make([]EntryResult[A], len(reqs))
	var wg sync.WaitGroup
	for i, q := range reqs {
		wg.Go(func() { answers[i].Value, answers[i].Err = k.one.Call(ctx, peers, to, q) })
	}
	wg.Wait()
	return answers, nil
}

// queue combines requests of one type to one node. The first request is sent almost immediately.
// Requests that arrive while it is in flight wait until it completes, messageLinger passes, or they
// fill a message.
type queue[Q, A any] struct {
	c       *Coordinator
	to      ring.NodeID
	methods methodPair[Q, A]

	mu       sync.Mutex
	waiting  []*entry[Q, A]
	bytes    int         // total size of waiting
	senders  int         // number of goroutines running sendLoop
	starting bool        // a sender has been started but has not taken a message yet
	linger   *time.Timer // nil unless the timer is running
}

// entry is one queued request.
type entry[Q, A any] struct {
	ctx   context.Context
	req   Q
	bytes int
	done  chan EntryResult[A] // receives exactly one result; buffered
}

func queueOf[Q, A any](b *batch, queues map[ring.NodeID]*queue[Q, A], to ring.NodeID, with methodPair[Q, A]) *queue[Q, A] {
	b.mu.Lock()
	defer b.mu.Unlock()
	l := queues[to]
	if l == nil {
		l = &queue[Q, A]{c: b.c, to: to, methods: with}
		queues[to] = l
	}
	return l
}

// call queues req and waits for its response.
func (l *queue[Q, A]) call(ctx context.Context, req Q, bytes int) (A, error) {
	e := &entry[Q, A]{ctx: ctx, req: req, bytes: bytes, done: make(chan EntryResult[A], 1)}
	l.add(e)
	select {
	case a := <-e.done:
		return a.Value, a.Err
	case <-ctx.Done():
	}
	var none A
	if l.withdraw(e) {
		return none, fmt.Errorf("coordinator: request was not sent: %w", ctx.Err())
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
	l.scheduleSend()
}

// withdraw removes e from the queue. It returns false if e has already been sent.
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

// scheduleSend starts a sender or the linger timer if the waiting entries need one. l.mu must be
// held.
func (l *queue[Q, A]) scheduleSend() {
	full := l.bytes >= maxMessageBytes || len(l.waiting) >= maxMessageEntries
	switch {
	case len(l.waiting) == 0 || l.starting:
	case l.senders == 0 || full:
		l.start()
	case l.linger == nil:
		l.linger = time.AfterFunc(messageLinger, l.onLingerExpired)
	}
}

// start starts a sender goroutine. l.mu must be held.
func (l *queue[Q, A]) start() {
	if !l.c.tasks.start(1) {
		for _, e := range l.waiting {
			e.done <- EntryResult[A]{Err: rpc.ErrNotReady}
		}
		l.waiting, l.bytes = nil, 0
		return
	}
	l.senders++
	l.starting = true
	go l.sendLoop()
}

func (l *queue[Q, A]) onLingerExpired() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.linger = nil
	if len(l.waiting) > 0 && !l.starting {
		l.start()
	}
}

// sendLoop sends messages until the queue is empty.
func (l *queue[Q, A]) sendLoop() {
	defer l.c.tasks.done(1)
	runtime.Gosched() // Let the batch's other operations queue their requests first.
	for m := l.nextMessage(); len(m) > 0; m = l.nextMessage() {
		l.send(m)
	}
}

// nextMessage dequeues the entries of the next message. If it returns none, the calling sender must
// exit.
func (l *queue[Q, A]) nextMessage() []*entry[Q, A] {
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
		l.senders--
	}
	if len(l.waiting) == 0 && l.linger != nil {
		l.linger.Stop()
		l.linger = nil
	}
	l.scheduleSend()
	return m
}

// requeue returns entries that the peer did not start to the front of the queue.
func (l *queue[Q, A]) requeue(left []*entry[Q, A]) {
	l.mu.Lock()
	defer l.mu.Unlock()
	left = slices.DeleteFunc(left, func(e *entry[Q, A]) bool { return e.ctx.Err() != nil }) // drop entries whose callers have already returned
	for _, e := range left {
		l.bytes += e.bytes
	}
	l.waiting = append(left, l.waiting...)
}

// send sends one message and distributes the results to its entries.
func (l *queue[Q, A]) send(m []*entry[Q, A]) {
	answers, err := l.roundTrip(m)
	if err == nil && len(answers) == 0 {
		err = fmt.Errorf("%w: batch response has no entries", rpc.ErrUnknown)
	}
	for i, e := range m {
		switch {
		case err != nil:
			e.done <- EntryResult[A]{Err: err}
		case i < len(answers):
			e.done <- answers[i]
		default:
			l.requeue(m[i:])
			return
		}
	}
}

// roundTrip sends a message and returns the response. The peer's health is updated once for the
// message, not for each entry.
func (l *queue[Q, A]) roundTrip(m []*entry[Q, A]) (answers []EntryResult[A], err error) {
	k := &l.methods
	l.c.batches.metrics.entries.Observe(float64(len(m)))
	if len(m) == 1 {
		var a A
		err = l.c.timedMessage(m[0].ctx, l.to, k.op, func() error {
			a, err = k.one.Call(m[0].ctx, l.c.opts.Peers, l.to, m[0].req)
			return err
		})
		return []EntryResult[A]{{a, err}}, nil
	}
	ctx, cancel := messageContext(m, k.op == opForward)
	defer cancel()
	reqs := make([]Q, len(m))
	for i, e := range m {
		reqs[i] = e.req
	}
	err = l.c.timedMessage(ctx, l.to, k.batchOp, func() error {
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
