package coordinator

import (
	"cmp"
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
// happens if a node fails while it holds a reservation. Writes of maps use the same protocol.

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
	// Request is the [datatype.RequestOf] the applied operation, or 0 if it is unknown.
	Request uint64
	// Hash is the [object.Object.Hash] of the owner's replica.
	Hash uint64
	// Conflicts lists the competing attempts that hold a reservation on this owner. Idle identifies
	// the owner's own most recent attempt that has not applied the increment and never will.
	Conflicts []datatype.Claimant
	Idle      datatype.Claimant
	// AppliedOnce lists the operations in Close that only one node can have applied. Finished lists
	// those that several nodes may have applied, and that have been closed long enough to be
	// compacted.
	AppliedOnce, Finished []datatype.Tag
	// Unclaimed lists the operations in AppliedOnce for which this owner has recorded no claimant.
	Unclaimed []datatype.Tag
}

const (
	// reserveTimeout is how long one reservation round waits for the owners.
	reserveTimeout = time.Second
	// maxReserveTime limits an attempt's rounds and its read, whatever the request's timeout,
	// because the operation must be applied within datatype.ApplyWithinMS.
	maxReserveTime = 10 * time.Second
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
			return replica.StaleRingError(req.Ref.Partition)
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

	reply.Hash = o.Hash(req.Ref.Bucket, req.Ref.Key)
	nowMS := c.nowMS()
	ops := []uint64{uint64(req.Op)}
	lookup := datatype.OperationLookup(o, nowMS)
	for _, op := range req.Close {
		if _, remembered := lookup(op); remembered && op != req.Op {
			ops = append(ops, uint64(op))
		}
	}

	var updateErr error
	closed := false
	wait, err = c.replica.UpdateOperations(req.Ref, ops, func(i int, record []byte) []byte {
		r, err := datatype.DecodeRecord(record)
		if err != nil {
			updateErr = err
			return nil
		}

		next := r
		op := datatype.Tag(ops[i])
		request, remembered := lookup(op)
		request = cmp.Or(request, r.Request)

		if i > 0 {
			var closing datatype.DedupStatus
			next, closing = r.Close(nowMS)
			switch closing {
			case datatype.AppliedOnce:
				reply.AppliedOnce = append(reply.AppliedOnce, op)
				if len(r.Claimants) == 0 {
					reply.Unclaimed = append(reply.Unclaimed, op)
				}
			case datatype.Finished:
				reply.Finished = append(reply.Finished, op)
			}
			next.Request = request
		} else if closed = r.ClosedMS != 0; closed || remembered {
			reply.Applied = true
			reply.Object = o
			reply.Request = request
		} else {
			next, reply.Conflicts = r.Claim(req.Claim, nowMS)
		}

		if next.Equal(r) {
			return nil
		}
		return next.Append(nil)
	})

	// The operation may have been closed after the read above.
	if err = errors.Join(err, updateErr); err == nil && closed {
		reply.Object, err = c.replica.Get(req.Ref)
	}
	return wait, err
}

// closeOperation closes this node's record of an increment that it has just applied. A counter
// forgets its increments when it is deleted or expires, and without the closed record this node
// would then tell a retry that it had never applied the increment. A map needs no such step,
// because its tombstone keeps its log.
//
// The record is not synced, and a failure is not reported: the increment itself has been stored,
// and the next increment closes the record too.
func (c *Coordinator) closeOperation(ref object.Ref, pl ring.Placement, op object.OpID) {
	_ = c.replica.WithPlacement(ref, pl.Hash, func() error {
		_, err := c.replica.UpdateOperations(ref, []uint64{uint64(datatype.TagOf(op))},
			func(_ int, record []byte) []byte {
				r, err := datatype.DecodeRecord(record)
				if err != nil || r.ClosedMS != 0 {
					return nil
				}
				r, _ = r.Close(c.nowMS())
				return r.Append(nil)
			})

		return err
	})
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
			attempt := &incrementAttempt{id: id, number: t.last, done: make(chan struct{})}
			t.active[id] = attempt
			t.mu.Unlock()
			return attempt, nil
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
	return datatype.Claimant{Node: t.self, Generation: t.generation, Attempt: y.number}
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

	idle := datatype.Claimant{Node: t.self, Generation: t.generation, Attempt: t.last}
	switch y := t.active[id]; {
	case y == nil:
	case !y.applying && by.Before(idle):
		y.yielded = true
	default:
		idle.Node = ring.NodeID{}
		idle.Attempt = 0
	}

	return idle
}

// reserveRound collects the owners' replies to one reservation request.
type reserveRound struct {
	replies []datatype.ClaimReply
	hashes  []uint64 // the ReserveReply.Hash of each answer
	granted int      // number of replies that granted the reservation
	counted *object.Object
	request uint64 // the ReserveReply.Request that came with counted
	closed  map[datatype.Tag]*closeVotes
	causes  []ReplicaError
}

// closeVotes holds the number of owners that listed an operation in [ReserveReply.AppliedOnce],
// [ReserveReply.Finished] and [ReserveReply.Unclaimed], in that order.
type closeVotes [3]int

// A reservation is the outcome of reserving an operation ID.
type reservation struct {
	datatype.ClaimOutcome
	// local is this node's replica of the key, and sameOwners is the number of owners that reported
	// an equal replica, including this node.
	local      object.Object
	sameOwners int
}

// ownersWith returns the number of owners whose replicas had the given hash.
func (r *reserveRound) ownersWith(pl ring.Placement, hash uint64) (n int) {
	for i, a := range r.replies {
		if r.hashes[i] == hash && ownerIndex(pl, a.From) >= 0 {
			n++
		}
	}
	return n
}

// reserveOperation blocks until this node has reserved the increment op or has found that it was
// already applied. The result run indicates which. On success, the caller must call end after
// applying the increment.
func (c *Coordinator) reserveOperation(
	ctx context.Context, ref object.Ref, pl ring.Placement, op object.OpID,
) (run reservation, end func(), err error) {
	y, err := c.increments.begin(ctx, attemptID{ref, datatype.TagOf(op)})
	if err != nil {
		return run, nil, err
	}

	end = func() { c.increments.end(y) }
	if run, err = c.reserveWithRetry(ctx, ref, pl, y, datatype.RequestOf(op)); err != nil {
		end()
		return run, nil, err
	}
	return run, end, nil
}

// reserveWithRetry repeats reservation rounds until this node wins the operation or finds it
// already applied.
func (c *Coordinator) reserveWithRetry(
	ctx context.Context, ref object.Ref, pl ring.Placement, y *incrementAttempt, request uint64,
) (run reservation, err error) {
	o, err := c.replica.Get(ref)
	if err != nil {
		return run, err
	}

	req := ReserveRequest{
		Ref:           ref,
		PlacementHash: pl.Hash,
		Op:            y.id.op,
		Close:         datatype.TrackedOperations(o, closeBatchSize, c.nowMS()),
	}

	need := ring.Majority(len(pl.Owners)) + pl.ExtraAcks()
	isUnavailable := func(id [16]byte) bool { return !pl.IsWriter(id) || !c.isUsable(id) }
	for waits := 0; ; {
		req.Claim.By = c.increments.identity(y)
		r, err := c.runReserveRound(ctx, pl, req, need)
		if err != nil {
			return run, err
		}
		if r.request != 0 && r.request != request {
			return run, datatype.ErrKeyReused
		}
		if r.counted != nil {
			run.Counted = r.counted
			return run, nil
		}

		next, step := req.Claim.Next(r.replies, need, isUnavailable)
		if step == datatype.Proceed && c.increments.startApplying(y) {
			run.InDoubt = len(next.InDoubt) > 0
			run.local, run.sameOwners = o, r.ownersWith(pl, o.Hash(ref.Bucket, ref.Key))
			c.addPrunable(ctx, ref, pl, &run.ClaimOutcome, r.closed, need)
			return run, ctx.Err()
		}

		req.Claim = next
		if len(r.replies) < need || ctx.Err() != nil {
			return run, &QuorumError{
				Op:       "put",
				Required: need,
				Received: r.granted,
				Timeout:  ctx.Err() != nil,
				Causes:   r.causes,
			}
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
// increment either, and the other replicas should not reserve the ID for it. The record is synced
// while the other replicas respond. It must be durable before this node's reply counts, because the
// increment is replicated before its own sync. A power failure could otherwise leave the increment
// on another owner, and the record on less than a quorum.
func (c *Coordinator) runReserveRound(
	ctx context.Context, pl ring.Placement, req ReserveRequest, need int,
) (reserveRound, error) {
	type event struct {
		from  ring.NodeID
		reply ReserveReply
		err   error
	}

	r := reserveRound{closed: map[datatype.Tag]*closeVotes{}}
	own, waitForOwn, err := c.reserveLocal(req)
	if err != nil {
		return r, err
	}

	r.add(c.self, own)
	replicas := pl.AppendWriters(nil)
	replicas = slices.DeleteFunc(replicas, func(id ring.NodeID) bool {
		isUnavailable := !c.isUsable(id) && !c.isHalfOpen(id)
		if isUnavailable {
			r.causes = append(r.causes, ReplicaError{id, errDown})
		}
		return isUnavailable || id == c.self
	})
	if !c.tasks.start(len(replicas) + 1) {
		return r, rpc.ErrNotReady
	}

	// Another goroutine waits for the sync, so that a stalled disk cannot hold the request past its
	// deadline.
	synced := make(chan error, 1)
	c.tasks.spawn(func() {
		defer c.tasks.done(1)
		synced <- waitForOwn()
	})

	// The calls outlive ctx, because replies that arrive after the decision must still be received.
	deadline := time.Now().Add(reserveTimeout)
	if d, ok := ctx.Deadline(); ok && d.Before(deadline) {
		deadline = d
	}

	events := make(chan event, len(replicas))
	for _, id := range replicas {
		span := trace.From(ctx).Call("claim", id)
		d := &dispatch[ReserveRequest, ReserveReply]{
			method:        reserveMethod,
			ref:           req.Ref,
			placementHash: req.PlacementHash,
		}

		d.req, d.deadline = req, deadline
		d.onDone = func(reply ReserveReply, err error) {
			defer c.tasks.done(1)
			endSpan(span, err)
			events <- event{id, reply, err}
		}
		d.start(c, id, opReserve)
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

	select {
	case err = <-synced:
		return r, err
	case <-ctx.Done():
	}

	if r.granted >= need { // Only the local sync is missing.
		r.granted--
		r.causes = append(r.causes, ReplicaError{c.self, ctx.Err()})
	}

	return r, &QuorumError{
		Op:       "put",
		Required: need,
		Received: r.granted,
		Timeout:  true,
		Causes:   r.causes,
	}
}

func (r *reserveRound) add(from ring.NodeID, reply ReserveReply) {
	r.replies = append(r.replies, datatype.ClaimReply{From: from, Others: reply.Conflicts, Idle: reply.Idle})
	r.hashes = append(r.hashes, reply.Hash)
	if len(reply.Conflicts) == 0 {
		r.granted++
	}
	if reply.Applied {
		r.counted = &reply.Object
		r.request = reply.Request
	}

	for i, ops := range [...][]datatype.Tag{reply.AppliedOnce, reply.Finished, reply.Unclaimed} {
		for _, op := range ops {
			if r.closed[op] == nil {
				r.closed[op] = new(closeVotes)
			}
			r.closed[op][i]++
		}
	}
}
