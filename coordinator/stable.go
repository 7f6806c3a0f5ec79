package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"starling/internal/rpc"
	"starling/ring"
	"starling/store"
	"starling/store/datatype"
	"starling/store/object"
	"starling/store/replica"
)

// GetStable returns a state of a key that no later strict quorum read can undo, even after crashes,
// ring changes and the loss of one replica. It reads a majority of the owners, counts only objects
// that are on disk, and writes the result back to the replicas that lack it. This is the read of
// Attiya, Bar-Noy and Dolev, "Sharing Memory Robustly in Message-Passing Systems" (1995). In a
// linearizable bucket, an ordinary read already has this property.
//
// If the node via is a replica of the key, the result includes its object, and GetStable fails if
// that node does not respond. via may be zero.
//
// bucket is the stored name of a bucket with a change feed, because other buckets may acknowledge
// writes that are not on disk. ctx must have a deadline. GetStable returns the same errors as
// [Coordinator.Get].
func (c *Coordinator) GetStable(ctx context.Context, bucket, key string, via ring.NodeID) (GetResult, error) {
	consistency := Consistency{Level: LevelQuorum, Strict: true}.WithBucketDefaults(c.properties(bucket))
	return c.Get(ctx, GetRequest{
		Bucket:      bucket,
		Key:         key,
		Consistency: consistency,
		stable:      true,
		via:         via,
	})
}

// mergeLinger is how long MergeStable waits for the remaining replicas once a quorum has the
// object.
const mergeLinger = 250 * time.Millisecond

// MergeStable merges an object from another cluster into the replicas of a key. It returns nil once
// every later call of GetStable includes the object. It stores no hints, so anti-entropy must
// repair the replicas that it does not reach.
//
// v must have been this node's view before the object was read. If the key's placement hash has
// changed since then, the error wraps [replica.ErrStaleRing], and the caller must read the object
// again. bucket and ctx are as for GetStable. MergeStable returns [replica.ErrGone],
// [rpc.ErrNotReady] or a [*QuorumError].
func (c *Coordinator) MergeStable(ctx context.Context, v *ring.View, bucket, key string, o object.Object) error {
	ref := object.Ref{
		Partition: uint32(ring.Partition(bucket, key, v.Ring().Config().Partitions)),
		Bucket:    bucket,
		Key:       key,
	}

	pl, err := c.replica.Check(ref, v.Placement(int(ref.Partition)).Hash)
	if err != nil {
		return err
	}

	fail := &QuorumError{Op: "put", Required: max(1, ring.Majority(len(pl.Owners))) + pl.ExtraAcks()}
	targets := slices.DeleteFunc(pl.AppendWriters(nil), func(id ring.NodeID) bool {
		isDown := !c.isUsable(id) && !c.isHalfOpen(id)
		if isDown {
			fail.Causes = append(fail.Causes, ReplicaError{id, errDown})
		}
		return isDown
	})

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	results, ok := c.replicateToAll(ctx, targets, ReplicateRequest{Ref: ref, PlacementHash: pl.Hash, Object: o}, 0)
	if !ok {
		return rpc.ErrNotReady
	}

	var linger <-chan time.Time
	for range targets {
		select {
		case r := <-results:
			if r.Err != nil {
				fail.Causes = append(fail.Causes, r)
			} else if fail.Received++; fail.Received == fail.Required {
				linger = time.After(mergeLinger)
			}
			continue
		case <-linger:
		case <-ctx.Done():
			fail.Timeout = true
		}
		break
	}

	if fail.Received < fail.Required {
		return fail
	}
	return nil
}

// replicateToAll sends req to the targets concurrently, and returns a channel that receives one
// result for each. ok is false if the coordinator has stopped. ownBytes is as for replicateTo.
func (c *Coordinator) replicateToAll(
	ctx context.Context, targets []ring.NodeID, req ReplicateRequest, ownBytes int64,
) (_ <-chan ReplicaError, ok bool) {
	if !c.tasks.start(len(targets)) {
		return nil, false
	}

	results := make(chan ReplicaError, len(targets))
	for _, id := range targets {
		c.tasks.spawn(func() {
			defer c.tasks.done(1)
			results <- ReplicaError{id, c.replicateTo(ctx, id, req, ownBytes)}
		})
	}
	return results, true
}

// stabilize completes a get that has reached its quorum, and whose result res must not be undone by
// a later read. It adds the object of the replica via to res if that replica has not responded,
// sets res.sources, and writes the result back.
func (g *get) stabilize(ctx context.Context, res *GetResult, via ring.NodeID) error {
	var upToDate []ring.NodeID
	stale := g.core.Stale()
	for _, i := range g.core.Responders() {
		res.sources = append(res.sources, g.nodes[i])
		if !slices.Contains(stale, i) {
			upToDate = append(upToDate, g.nodes[i])
		}
	}

	if g.pl.IsWriter(via) && !slices.Contains(res.sources, via) {
		o, err := g.readDurable(ctx, via)
		if err != nil {
			return &QuorumError{
				Op:       "get",
				Required: res.Received + 1,
				Received: res.Received,
				Timeout:  isExpired(ctx),
				Causes:   []ReplicaError{{via, err}},
			}
		}

		g.via = via
		if merged := object.Merge(res.Object, o); !merged.Equal(res.Object) {
			res.Object, upToDate = merged, nil
		}
		if o.Equal(res.Object) {
			upToDate = append(upToDate, via)
		}
	}

	// Like a write, the write-back needs one more acknowledgement for each pending or outgoing
	// node.
	return g.writeBack(ctx, res.Object, upToDate, writeBackQuorum{required: g.needed + g.pl.ExtraAcks()})
}

// stablePatience is how long the disk must hang before stable reads no longer wait for it. A wait
// for a sync cannot be canceled, so each further read would leave a goroutine behind.
const stablePatience = time.Second

// waitStable waits until the object that this replica has just read may count towards a stable
// read. After disk damage, the replica may hold an older object than a change feed has already
// delivered. It then returns [store.ErrCorrupt] until an operator accepts the loss, which restarts
// the feed. If the disk hangs, waitStable returns [ErrDiskHangs] or the error of ctx.
func (c *Coordinator) waitStable(ctx context.Context, ref object.Ref) error {
	if c.replica.LostKeys().Has(ref) {
		return fmt.Errorf("%w: this replica may have lost the key's latest write", store.ErrCorrupt)
	}

	switch {
	case c.replica.IsDurable(ref):
		return nil
	case c.disk.hasHung(stablePatience):
		return ErrDiskHangs
	case !c.tasks.start(1):
		return rpc.ErrNotReady
	}

	synced := make(chan error, 1)
	c.tasks.spawn(func() {
		defer c.tasks.done(1)
		synced <- c.replica.WaitDurable(ref)
	})

	select {
	case err := <-synced:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// readDurable returns the object that one replica has on disk.
func (g *get) readDurable(ctx context.Context, id ring.NodeID) (object.Object, error) {
	req := ReadRequest{Ref: g.ref, PlacementHash: g.pl.Hash, Durable: true}
	if id == g.c.self {
		reply, err := g.c.HandleRead(ctx, req)
		return reply.Object, err
	}
	reply, err := g.c.readAt(ctx, id, req)
	return reply.Object, err
}

// A writeBackQuorum describes the acknowledgements that a write-back needs.
type writeBackQuorum struct {
	// required is the total number of acknowledgements, including those for hints.
	required int
	// owners is the number of acknowledgements that must come from owners.
	owners int
	// fallbacks lists the nodes that can each store a hint for one replica that has failed. It is
	// empty for a strict quorum.
	fallbacks []ring.NodeID
}

// writeBack is the synchronous form of read repair. It returns nil once enough nodes have stored o
// to satisfy q, or immediately if o is absent. upToDate lists the nodes that are known to have o.
func (g *get) writeBack(ctx context.Context, o object.Object, upToDate []ring.NodeID, q writeBackQuorum) error {
	acks, ownerAcks := 0, 0
	countAck := func(id ring.NodeID) {
		acks++
		if slices.Contains(g.pl.Owners, id) {
			ownerAcks++
		}
	}

	hasQuorum := func() bool { return acks >= q.required && ownerAcks >= q.owners }
	for _, id := range upToDate {
		countAck(id)
	}

	if hasQuorum() || o.Absent() {
		return nil
	}

	req := ReplicateRequest{Ref: g.ref, PlacementHash: g.pl.Hash, Object: o}
	targets, needHints := g.selectWriteBackTargets(upToDate)
	fail := &QuorumError{Op: "get"}
	for _, id := range needHints {
		fail.Causes = append(fail.Causes, ReplicaError{id, errDown})
	}

	results, ok := g.c.replicateToAll(ctx, targets, req, g.rows.Bytes())
	if !ok {
		return rpc.ErrNotReady
	}

	var hintResult <-chan ReplicaError // nil unless a hint for needHints[0] is in flight
	for outstanding := len(targets); !hasQuorum() && !fail.Timeout && !errors.Is(fail, replica.ErrGone); {
		// Hints do not wait for the outstanding replicas, because a stalled disk would use up the
		// deadline.
		if hintResult == nil && len(needHints) > 0 && len(q.fallbacks) > 0 && g.canHintsHelp(q, fail) {
			req.HintFor = needHints[0]
			hintResult = g.startHint(ctx, q.fallbacks[0], req)
			q.fallbacks = q.fallbacks[1:]
		}

		if hintResult == nil && outstanding == 0 {
			break
		}

		select {
		case r := <-results:
			outstanding--
			if r.Err != nil {
				fail.Causes = append(fail.Causes, r)
				needHints = append(needHints, r.Node)
				continue
			}
			countAck(r.Node)
		case r := <-hintResult:
			hintResult = nil
			if r.Err != nil {
				fail.Causes = append(fail.Causes, r)
				continue
			}
			needHints = needHints[1:]
			countAck(r.Node)
		case <-ctx.Done():
			fail.Timeout = true
		}
	}

	switch {
	case acks < q.required:
		fail.Required, fail.Received = q.required, acks
	case ownerAcks < q.owners:
		fail.Required, fail.Received = q.owners, ownerAcks
	default:
		return nil
	}

	fail.Timeout = fail.Timeout || isExpired(ctx)
	return fail
}

// canHintsHelp reports whether hints can still satisfy q after the failures in fail. They cannot if
// too few owners remain, or if the key's placement has changed.
func (g *get) canHintsHelp(q writeBackQuorum, fail *QuorumError) bool {
	owners := len(g.pl.Owners)
	for _, cause := range fail.Causes {
		if slices.Contains(g.pl.Owners, cause.Node) {
			owners--
		}
	}
	return owners >= q.owners && !errors.Is(fail, replica.ErrStaleRing)
}

// selectWriteBackTargets divides the replicas that are not in upToDate into targets and nodes that
// are down. Every reachable replica is a target, because the disk of any one replica may be slow or
// full. A request to a node that is down could delay the outcome until the deadline.
func (g *get) selectWriteBackTargets(upToDate []ring.NodeID) (targets, down []ring.NodeID) {
	for _, id := range g.pl.AppendWriters(nil) {
		if slices.Contains(upToDate, id) {
			continue
		}
		hasResponded := id == g.via || slices.Contains(g.core.Responders(), slices.Index(g.nodes, id))
		if hasResponded || g.c.isUsable(id) || g.c.isHalfOpen(id) {
			targets = append(targets, id)
		} else {
			down = append(down, id)
		}
	}

	return targets, down
}

// storeOnWriteQuorum implements GetRequest.WriteBack for the result o. upToDate lists the replicas
// that are known to have o on disk.
func (g *get) storeOnWriteQuorum(ctx context.Context, cons Consistency, o object.Object, upToDate []ring.NodeID) error {
	q := writeBackQuorum{required: writeQuorum(cons, g.pl), owners: cons.PW}

	// An import must leave a map where strict reads find it.
	if g.c.properties(g.ref.Bucket).Mode == datatype.Map {
		cons.Strict = true
	}

	if g.c.isSloppy(cons) {
		v := g.c.replica.View()
		q.fallbacks = g.c.selectFallbacks(v, g.pl, true)
		if !g.pl.IsWriter(g.c.self) && v.Ring().Has(g.c.self) {
			q.fallbacks = append(q.fallbacks, g.c.self)
		}
	}

	err := g.writeBack(ctx, o, upToDate, q)
	if fail, ok := errors.AsType[*QuorumError](err); ok {
		fail.Op = "write-back"
	}
	return err
}

// startHint sends the hint req to a fallback. The first value on the returned channel is the
// result. It arrives within hintTimeout, even if the fallback is this node and its disk has
// stalled.
func (g *get) startHint(ctx context.Context, fallback ring.NodeID, req ReplicateRequest) <-chan ReplicaError {
	c, ownBytes := g.c, g.rows.Bytes()
	result := make(chan ReplicaError, 2)
	if !c.tasks.start(1) {
		result <- ReplicaError{fallback, rpc.ErrNotReady}
		return result
	}

	ctx, cancel := context.WithTimeout(ctx, hintTimeout)
	stop := context.AfterFunc(ctx, func() { result <- ReplicaError{fallback, ctx.Err()} })
	c.tasks.spawn(func() {
		defer c.tasks.done(1)
		defer cancel()
		defer stop()
		err := c.replicateTo(ctx, fallback, req, ownBytes)
		if err == nil {
			c.metrics.hintsPlaced.Inc()
		}
		result <- ReplicaError{fallback, err}
	})

	return result
}
