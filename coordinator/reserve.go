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

// An increment with an operation ID is applied by the node that reserves the ID first. The node
// sends a reservation request to the owners, and a quorum of them must confirm that no other node
// holds the ID. Each owner records the nodes that it has granted the ID to, so every later attempt,
// at any node, learns of the first. Package datatype explains why this is sufficient, and what
// happens if a node fails while it holds a reservation.

// MaxClosing is the maximum length of [ReserveRequest.Close].
const MaxClosing = 256

// ReserveRequest asks an owner to reserve an increment's operation ID for the sender.
type ReserveRequest struct {
	Ref           object.Ref
	PlacementHash uint64
	Op            datatype.Tag
	Claim         datatype.Claim
	// Close lists up to MaxClosing earlier operations that the owner must not grant to any other
	// node from now on.
	Close []datatype.Tag
}

// ReserveReply is the response to a [ReserveRequest].
type ReserveReply struct {
	// Applied is true if the increment has already been applied. Object is then the owner's replica
	// of the counter, which includes it.
	Applied bool
	Object  object.Object
	// Others lists the competing attempts that hold a reservation on this owner. Idle identifies
	// the owner's own most recent attempt that has not applied the increment and never will.
	Others []datatype.Claimant
	Idle   datatype.Claimant
	// Sole lists the operations in Close that only one node can have applied. Quiet lists those
	// that several nodes may have applied, and that have been closed long enough to be compacted.
	Sole, Quiet []datatype.Tag
}

const (
	// reserveTimeout is how long one reservation round waits for the owners.
	reserveTimeout = time.Second
	// reserveBackoff and maxReserveBackoff are the first and the longest delay before retrying a
	// reservation that another node holds.
	reserveBackoff, maxReserveBackoff = 5 * time.Millisecond, 200 * time.Millisecond
	// closeBatchSize is the maximum number of earlier operations that an increment lists in
	// [ReserveRequest.Close].
	closeBatchSize = 64
)

// HandleReserve handles a reservation request at an owner. It returns once the reservation is
// durable.
func (c *Coordinator) HandleReserve(_ context.Context, req ReserveRequest) (ReserveReply, error) {
	reply, wait, err := c.reserveLocal(req)
	if err == nil {
		err = wait()
	}
	return reply, err
}

// reserveLocal is like HandleReserve but does not wait for the sync. Calling wait does.
func (c *Coordinator) reserveLocal(req ReserveRequest) (reply ReserveReply, wait func() error, err error) {
	// Check for an attempt in progress before reading the replica. If an attempt finishes between
	// the two steps, its increment is then visible in the replica.
	reply.Idle = c.increments.idle(attemptID{req.Ref, req.Op}, req.Claim.By)
	err = c.replica.WithPlacement(req.Ref, req.PlacementHash, func() (err error) {
		if pl := c.replica.View().Placement(int(req.Ref.Partition)); !pl.IsWriter(c.self) {
			return replica.StaleRing(req.Ref.Partition)
		}
		wait, err = c.recordReservation(req, &reply)
		return err
	})
	return reply, wait, err
}

// recordReservation stores the reservation and fills in reply. It must run inside WithPlacement, so
// that the placement cannot change.
func (c *Coordinator) recordReservation(req ReserveRequest, reply *ReserveReply) (wait func() error, err error) {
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
			reply.Applied, reply.Object = true, o
		} else {
			next, reply.Others = r.Claim(req.Claim, nowMS)
		}
		if next.Equal(r) {
			return nil
		}
		return next.Append(nil)
	})
	if err = errors.Join(err, failed); err == nil && closed { // The operation may have been closed after the read above.
		reply.Object, err = c.replica.Get(req.Ref)
	}
	return wait, err
}

// attemptTracker tracks this node's attempts to apply increments.
type attemptTracker struct {
	generation uint64 // random, and different for each run of the process
	self       ring.NodeID

	mu     sync.Mutex
	last   uint64
	active map[attemptID]*incrementAttempt
}

type attemptID struct {
	ref object.Ref
	op  datatype.Tag
}

// incrementAttempt is an attempt in progress. A node has at most one per operation.
type incrementAttempt struct {
	id       attemptID
	number   uint64
	applying bool          // has won the reservation
	yielded  bool          // gave way to another node before winning the reservation
	done     chan struct{} // closed when the attempt ends
}

func newAttemptTracker(self ring.NodeID) attemptTracker {
	return attemptTracker{generation: rand.Uint64() | 1, self: self, active: map[attemptID]*incrementAttempt{}}
}

// begin starts an attempt, after waiting for any earlier attempt at the same operation to end.
func (t *attemptTracker) begin(ctx context.Context, id attemptID) (*incrementAttempt, error) {
	for {
		t.mu.Lock()
		before := t.active[id]
		if before == nil {
			t.last++
			begun := &incrementAttempt{id: id, number: t.last, done: make(chan struct{})}
			t.active[id] = begun
			t.mu.Unlock()
			return begun, nil
		}
		t.mu.Unlock()
		select {
		case <-before.done:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

func (t *attemptTracker) end(y *incrementAttempt) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.active, y.id)
	close(y.done)
}

// identity returns the ID under which other nodes see the attempt y.
func (t *attemptTracker) identity(y *incrementAttempt) datatype.Claimant {
	t.mu.Lock()
	defer t.mu.Unlock()
	return datatype.Claimant{Node: t.self, Generation: t.generation, Try: y.number}
}

// startApplying marks y as applying its increment, and returns true. If y has yielded to another
// node in the meantime, startApplying instead gives it a new number and returns false. The caller
// must then reserve the operation again.
func (t *attemptTracker) startApplying(y *incrementAttempt) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if y.yielded {
		t.last++
		y.number, y.yielded = t.last, false
		return false
	}
	y.applying = true
	return true
}

// idle returns this node's latest attempt that has not applied the operation and never will. The
// result has a zero Node if an attempt in progress may still apply it. An attempt that has not won
// its reservation yet yields if the competing attempt by has priority.
func (t *attemptTracker) idle(id attemptID, by datatype.Claimant) datatype.Claimant {
	t.mu.Lock()
	defer t.mu.Unlock()
	idle := datatype.Claimant{Node: t.self, Generation: t.generation, Try: t.last}
	switch y := t.active[id]; {
	case y == nil:
	case !y.applying && by.Before(idle):
		y.yielded = true
	default:
		idle.Node, idle.Try = ring.NodeID{}, 0
	}
	return idle
}

// reserveRound collects the owners' replies to one reservation request.
type reserveRound struct {
	answers []datatype.ClaimReply
	granted int // number of replies that granted the reservation
	counted *object.Object
	// closed holds, for each operation, the number of owners that listed it in ReserveReply.Sole
	// and in ReserveReply.Quiet.
	closed map[datatype.Tag]*[2]int
	causes []ReplicaError
}

// reserveOperation blocks until this node has reserved the increment op or has found that it was
// already applied. The result run indicates which. On success, the caller must call end after
// applying the increment.
func (c *Coordinator) reserveOperation(ctx context.Context, ref object.Ref, pl ring.Placement, op object.OpID) (run datatype.ClaimOutcome, end func(), err error) {
	y, err := c.increments.begin(ctx, attemptID{ref, datatype.TagOf(op)})
	if err != nil {
		return run, nil, err
	}
	end = func() { c.increments.end(y) }
	if run, err = c.reserveWithRetry(ctx, ref, pl, y); err != nil {
		end()
		return run, nil, err
	}
	return run, end, nil
}

// reserveWithRetry repeats reservation rounds until this node wins the operation or finds it
// already applied.
func (c *Coordinator) reserveWithRetry(ctx context.Context, ref object.Ref, pl ring.Placement, y *incrementAttempt) (run datatype.ClaimOutcome, err error) {
	o, err := c.replica.Get(ref)
	if err != nil {
		return run, err
	}
	req := ReserveRequest{Ref: ref, PlacementHash: pl.Hash, Op: y.id.op, Close: datatype.Remembered(o, closeBatchSize, c.nowMS())}
	need := ring.Majority(len(pl.Owners)) + pl.ExtraAcks()
	away := func(id [16]byte) bool { return !pl.IsWriter(id) || !c.usable(id) }
	for waits := 0; ; {
		req.Claim.By = c.increments.identity(y)
		r, err := c.runReserveRound(ctx, pl, req, need)
		if err != nil {
			return run, err
		}
		if r.counted != nil {
			return datatype.ClaimOutcome{Counted: r.counted}, nil
		}
		next, step := req.Claim.Next(r.answers, need, away)
		if step == datatype.Proceed && c.increments.startApplying(y) {
			run.Doubtful = len(next.Doubtful) > 0
			c.addPrunable(ctx, ref, pl, &run, r.closed, need)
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
		_ = sleep.For(ctx, backoff.Exponential{First: reserveBackoff, Max: maxReserveBackoff}.Delay(waits))
	}
}

// runReserveRound sends req to all replicas of the key, and returns once the outcome is decided or
// all have responded.
//
// This node records the reservation first. If it cannot write the record, it could not apply the
// increment either, and the other replicas should not reserve the ID for it. There is no need to
// wait for the local sync, because the record precedes the increment in the write-ahead log.
func (c *Coordinator) runReserveRound(ctx context.Context, pl ring.Placement, req ReserveRequest, need int) (reserveRound, error) {
	type event struct {
		from  ring.NodeID
		reply ReserveReply
		err   error
	}
	r := reserveRound{closed: map[datatype.Tag]*[2]int{}}
	own, _, err := c.reserveLocal(req)
	if err != nil {
		return r, err
	}
	r.add(c.self, own)
	replicas := pl.AppendWriters(nil)
	replicas = slices.DeleteFunc(replicas, func(id ring.NodeID) bool {
		away := !c.usable(id) && !c.isHalfOpen(id)
		if away {
			r.causes = append(r.causes, ReplicaError{id, errDown})
		}
		return away || id == c.self
	})
	if !c.tasks.start(len(replicas)) {
		return r, rpc.ErrNotReady
	}
	// The calls outlive ctx, because replies that arrive after the decision must still be received.
	deadline := time.Now().Add(reserveTimeout)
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
			reply, err := c.reserveAt(ctx, id, req)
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

func (r *reserveRound) add(from ring.NodeID, reply ReserveReply) {
	r.answers = append(r.answers, datatype.ClaimReply{From: from, Others: reply.Others, Idle: reply.Idle})
	if len(reply.Others) == 0 {
		r.granted++
	}
	if reply.Applied {
		r.counted = &reply.Object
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

// reserveAt sends a reservation request to another owner.
func (c *Coordinator) reserveAt(ctx context.Context, id ring.NodeID, req ReserveRequest) (reply ReserveReply, err error) {
	span := trace.From(ctx).Call("claim", id)
	defer func() { endSpan(span, err) }()
	err = c.callReplica(withoutBatch(ctx), id, opReserve, req.Ref, req.PlacementHash, func() (err error) {
		reply, err = reserveMethod.Call(ctx, c.opts.Peers, id, req)
		return err
	})
	return reply, err
}
