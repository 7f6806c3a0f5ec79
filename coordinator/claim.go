package coordinator

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"starling/internal/backoff"
	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/internal/trace"
	"starling/ring"
	"starling/store/datatype"
	"starling/store/object"
	"starling/store/replica"
)

// An increment with an operation ID is counted by whoever claims it first: the
// node that is to count it asks the owners, a quorum of which must say that nobody
// else has it, and each of which remembers whom it said so to. So every later try,
// at whichever node, hears of the first one. See package datatype for why that is
// enough, and what becomes of a node that goes away in between.

// MaxClosing bounds the operations that a [ClaimRequest] is to close.
const MaxClosing = 256

// ClaimRequest asks an owner for an operation.
type ClaimRequest struct {
	Ref   object.Ref
	Stamp uint64
	Op    datatype.Tag
	Claim datatype.Claim
	// Close are earlier operations, MaxClosing at most, that nobody else may count
	// from now on.
	Close []datatype.Tag
}

// ClaimReply answers a [ClaimRequest].
type ClaimReply struct {
	// Counted: the operation is counted already, in Copy, which is the owner's.
	Counted bool
	Copy    object.Object
	// Others and Idle are as in [datatype.Answer].
	Others []datatype.Runner
	Idle   datatype.Runner
	// Sole and Quiet are those of the earlier operations of which that is so.
	Sole, Quiet []datatype.Tag
}

const (
	// claimTime bounds the wait for the owners' answers to one claim.
	claimTime = time.Second
	// claimPause is the first pause before an operation is claimed again that another
	// node is at, and maxClaimPause the longest.
	claimPause, maxClaimPause = 5 * time.Millisecond, 200 * time.Millisecond
	// closedAtOnce is how many earlier operations an increment tries to have closed.
	closedAtOnce = 64
)

// HandleClaim answers for this node as an owner.
func (c *Coordinator) HandleClaim(_ context.Context, req ClaimRequest) (ClaimReply, error) {
	reply, wait, err := c.claimed(req)
	if err == nil {
		err = wait()
	}
	return reply, err
}

// claimed is HandleClaim without the wait for the disk.
func (c *Coordinator) claimed(req ClaimRequest) (reply ClaimReply, wait func() error, err error) {
	// Before the copy is read: a try that ends in between is seen in the copy.
	reply.Idle = c.tries.idle(tryID{req.Ref, req.Op}, req.Claim.By)
	err = c.replica.WithPlacement(req.Ref, req.Stamp, func() (err error) {
		if pl := c.replica.View().Placement(int(req.Ref.Partition)); !pl.IsWriter(c.self) {
			return replica.StaleRing(req.Ref.Partition)
		}
		wait, err = c.record(req, &reply)
		return err
	})
	return reply, wait, err
}

// record notes a claim, under the gate, and fills in what this node knows.
func (c *Coordinator) record(req ClaimRequest, reply *ClaimReply) (wait func() error, err error) {
	o, err := c.replica.Get(req.Ref)
	if err != nil {
		return nil, err
	}
	nowMS := c.nowMS()
	ops, remembers := []uint64{uint64(req.Op)}, datatype.Remembers(o, nowMS)
	for _, op := range req.Close {
		if op != req.Op && remembers(op) {
			ops = append(ops, uint64(op))
		}
	}
	var failed error
	closed := false
	wait, err = c.replica.UpdateOperations(req.Ref, ops, func(i int, record []byte) []byte {
		r, err := datatype.DecodeRecord(record)
		if err != nil {
			failed = err
			return nil
		}
		next := r
		op := datatype.Tag(ops[i])
		if i > 0 {
			var closing datatype.Closing
			switch next, closing = r.Close(nowMS); closing {
			case datatype.Sole:
				reply.Sole = append(reply.Sole, op)
			case datatype.Quiet:
				reply.Quiet = append(reply.Quiet, op)
			}
		} else if closed = r.ClosedMS != 0; closed || remembers(op) {
			reply.Counted, reply.Copy = true, o
		} else {
			next, reply.Others = r.Claim(req.Claim, nowMS)
		}
		if next.Equal(r) {
			return nil
		}
		return next.Append(nil)
	})
	if err = errors.Join(err, failed); err == nil && closed { // perhaps since the copy was read
		reply.Copy, err = c.replica.Get(req.Ref)
	}
	return wait, err
}

// tries are this node's tries to count operations.
type tries struct {
	life uint64 // drawn anew by every process
	self ring.NodeID

	mu    sync.Mutex
	last  uint64
	under map[tryID]*try
}

type tryID struct {
	ref object.Ref
	op  datatype.Tag
}

// try is one that is under way, one at a time for each operation.
type try struct {
	id       tryID
	number   uint64
	counting bool          // it has the operation
	yielded  bool          // to another node, before it had it
	over     chan struct{} // closed when it is
}

func newTries(self ring.NodeID) tries {
	return tries{life: rand.Uint64() | 1, self: self, under: map[tryID]*try{}}
}

// begin waits for an earlier try at the same operation.
func (t *tries) begin(ctx context.Context, id tryID) (*try, error) {
	for {
		t.mu.Lock()
		before := t.under[id]
		if before == nil {
			t.last++
			begun := &try{id: id, number: t.last, over: make(chan struct{})}
			t.under[id] = begun
			t.mu.Unlock()
			return begun, nil
		}
		t.mu.Unlock()
		select {
		case <-before.over:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

func (t *tries) end(y *try) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.under, y.id)
	close(y.over)
}

// runner is what a try is known by.
func (t *tries) runner(y *try) datatype.Runner {
	t.mu.Lock()
	defer t.mu.Unlock()
	return datatype.Runner{Node: t.self, Life: t.life, Try: y.number}
}

// count has a try count its operation; if it has yielded in between it is another
// try from now on, which has to claim anew.
func (t *tries) count(y *try) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if y.yielded {
		t.last++
		y.number, y.yielded = t.last, false
		return false
	}
	y.counting = true
	return true
}

// idle is the latest try that counts nothing and will not: no Node if one may. One
// that has only begun yields to a claimant that goes before it.
func (t *tries) idle(id tryID, by datatype.Runner) datatype.Runner {
	t.mu.Lock()
	defer t.mu.Unlock()
	idle := datatype.Runner{Node: t.self, Life: t.life, Try: t.last}
	switch y := t.under[id]; {
	case y == nil:
	case !y.counting && by.Before(idle):
		y.yielded = true
	default:
		idle.Node, idle.Try = ring.NodeID{}, 0
	}
	return idle
}

// round is what the owners answered to one claim.
type round struct {
	answers []datatype.Answer
	granted int // of the answers
	counted *object.Object
	closed  map[datatype.Tag]*[2]int // by how many: sole, quiet
	causes  []ReplicaError
}

// claimOperation returns once this node may count an operation, and says how.
func (c *Coordinator) claimOperation(ctx context.Context, ref object.Ref, pl ring.Placement, op object.OpID) (run datatype.Run, end func(), err error) {
	y, err := c.tries.begin(ctx, tryID{ref, datatype.TagOf(op)})
	if err != nil {
		return run, nil, err
	}
	end = func() { c.tries.end(y) }
	if run, err = c.claimUntil(ctx, ref, pl, y); err != nil {
		end()
		return run, nil, err
	}
	return run, end, nil
}

// claimUntil claims an operation until it is this node's, or counted.
func (c *Coordinator) claimUntil(ctx context.Context, ref object.Ref, pl ring.Placement, y *try) (run datatype.Run, err error) {
	o, err := c.replica.Get(ref)
	if err != nil {
		return run, err
	}
	req := ClaimRequest{Ref: ref, Stamp: pl.Hash, Op: y.id.op, Close: datatype.Remembered(o, closedAtOnce, c.nowMS())}
	need := ring.Majority(len(pl.Owners)) + pl.ExtraAcks()
	away := func(id [16]byte) bool { return !pl.IsWriter(id) || !c.usable(id) }
	for waits := 0; ; {
		req.Claim.By = c.tries.runner(y)
		r, err := c.askOwners(ctx, pl, req, need)
		if err != nil {
			return run, err
		}
		if r.counted != nil {
			return datatype.Run{Counted: r.counted}, nil
		}
		next, step := req.Claim.Next(r.answers, need, away)
		if step == datatype.Go && c.tries.count(y) {
			run.Doubtful = len(next.Doubtful) > 0
			c.forgettable(ctx, ref, pl, &run, r.closed, need)
			return run, ctx.Err()
		}
		req.Claim = next
		if len(r.answers) < need || ctx.Err() != nil {
			return run, &QuorumError{Op: "put", Required: need, Received: r.granted, Timeout: ctx.Err() != nil, Causes: r.causes}
		}
		if step != datatype.Wait {
			continue
		}
		waits++
		// If ctx ends, the next round reports the timeout.
		_ = sleep.For(ctx, backoff.Exponential{First: claimPause, Max: maxClaimPause}.Delay(waits))
	}
}

// askOwners claims an operation from all who hold the key, and returns when it is
// decided, or all have answered. This node comes first: if it cannot write its record it
// could not count either, and the others are not to hear of it. That record needs no wait
// for the disk, as it is in the log before what is counted after it.
func (c *Coordinator) askOwners(ctx context.Context, pl ring.Placement, req ClaimRequest, need int) (round, error) {
	type event struct {
		from  ring.NodeID
		reply ClaimReply
		err   error
	}
	r := round{closed: map[datatype.Tag]*[2]int{}}
	own, _, err := c.claimed(req)
	if err != nil {
		return r, err
	}
	r.add(c.self, own)
	replicas := pl.AppendWriters(nil)
	replicas = slices.DeleteFunc(replicas, func(id ring.NodeID) bool {
		away := !c.usable(id) && !c.tried(id)
		if away {
			r.causes = append(r.causes, ReplicaError{id, errDown})
		}
		return away || id == c.self
	})
	if !c.tasks.start(len(replicas)) {
		return r, rpc.ErrNotReady
	}
	// An answer that comes after the decision still has to be taken off the wire.
	deadline := time.Now().Add(claimTime)
	if d, ok := ctx.Deadline(); ok && d.Before(deadline) {
		deadline = d
	}
	events := make(chan event, len(replicas))
	for _, id := range replicas {
		trace.From(ctx).Hold()
		go func() {
			defer c.tasks.done(1)
			defer trace.From(ctx).Release()
			ctx, cancel := context.WithDeadline(context.WithoutCancel(ctx), deadline)
			defer cancel()
			reply, err := c.claimFrom(ctx, id, req)
			events <- event{id, reply, err}
		}()
	}
	for range replicas {
		if r.counted != nil || r.granted >= need {
			break
		}
		if e := <-events; e.err != nil {
			r.causes = append(r.causes, ReplicaError{e.from, e.err})
		} else {
			r.add(e.from, e.reply)
		}
	}
	return r, nil
}

func (r *round) add(from ring.NodeID, reply ClaimReply) {
	r.answers = append(r.answers, datatype.Answer{From: from, Others: reply.Others, Idle: reply.Idle})
	if len(reply.Others) == 0 {
		r.granted++
	}
	if reply.Counted {
		r.counted = &reply.Copy
	}
	for i, ops := range [...][]datatype.Tag{reply.Sole, reply.Quiet} {
		for _, op := range ops {
			if r.closed[op] == nil {
				r.closed[op] = new([2]int)
			}
			r.closed[op][i]++
		}
	}
}

// claimFrom asks another owner.
func (c *Coordinator) claimFrom(ctx context.Context, id ring.NodeID, req ClaimRequest) (reply ClaimReply, err error) {
	span := trace.From(ctx).Call("claim", id)
	defer func() { endSpan(span, err) }()
	err = c.placed(withoutBatch(ctx), id, opClaim, req.Ref, req.Stamp, func() (err error) {
		reply, err = claimMethod.Call(ctx, c.opts.Peers, id, req)
		return err
	})
	return reply, err
}
