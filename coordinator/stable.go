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
	"starling/store/object"
	"starling/store/replica"
)

// GetStable returns a state of a key that no later strict quorum read can undo, even after crashes, ring
// changes and the loss of one replica. It reads a majority of the owners, counts only objects that are on
// disk, and writes the result back to the replicas that lack it. This is the read of Attiya, Bar-Noy and
// Dolev, "Sharing Memory Robustly in Message-Passing Systems" (1995). In a linearizable bucket, an
// ordinary read already has this property.
//
// If the node via is a replica of the key, the result includes its object, and GetStable fails if that
// node does not respond. via may be zero.
//
// bucket is the stored name of a bucket with a change feed, because other buckets may acknowledge writes
// that are not on disk. ctx must have a deadline. GetStable returns the same errors as [Coordinator.Get].
func (c *Coordinator) GetStable(ctx context.Context, bucket, key string, via ring.NodeID) (GetResult, error) {
	consistency := Consistency{Level: LevelQuorum, Strict: true}.WithBucketDefaults(c.properties(bucket))
	return c.Get(ctx, GetRequest{Bucket: bucket, Key: key, Consistency: consistency, stable: true, via: via})
}

// mergeLinger is how long MergeStable waits for the remaining replicas once a quorum has the object.
const mergeLinger = 250 * time.Millisecond

// MergeStable merges an object from another cluster into the replicas of a key. It returns nil once every
// later call of GetStable includes the object. It stores no hints, so anti-entropy must repair the replicas
// that it does not reach.
//
// v must have been this node's view before the object was read. If the key's placement hash has changed
// since then, the error wraps [replica.ErrStaleRing], and the caller must read the object again. bucket and
// ctx are as for GetStable. MergeStable returns [replica.ErrGone], [rpc.ErrNotReady] or a [*QuorumError].
func (c *Coordinator) MergeStable(ctx context.Context, v *ring.View, bucket, key string, o object.Object) error {
	ref := object.Ref{Partition: uint32(ring.Partition(bucket, key, v.Ring().Config().Partitions)), Bucket: bucket, Key: key}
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

// replicateToAll sends req to the targets concurrently, and returns a channel that receives one result for
// each. ok is false if the coordinator has stopped. ownBytes is as for replicateTo.
func (c *Coordinator) replicateToAll(ctx context.Context, targets []ring.NodeID, req ReplicateRequest, ownBytes int64) (_ <-chan ReplicaError, ok bool) {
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

// stabilize completes a get that has reached its quorum, and whose result res must not be undone by a
// later read. It adds the object of the replica via to res if that replica has not responded, sets
// res.sources, and writes the result back.
func (g *get) stabilize(ctx context.Context, res *GetResult, via ring.NodeID) error {
	var upToDate []ring.NodeID
	stale := g.core.Stale()
	for _, i := range g.core.Responders() {
		if res.sources = append(res.sources, g.nodes[i]); !slices.Contains(stale, i) {
			upToDate = append(upToDate, g.nodes[i])
		}
	}
	if g.pl.IsWriter(via) && !slices.Contains(res.sources, via) {
		o, err := g.readDurable(ctx, via)
		if err != nil {
			return &QuorumError{Op: "get", Required: res.Received + 1, Received: res.Received, Timeout: isExpired(ctx), Causes: []ReplicaError{{via, err}}}
		}
		if merged := object.Merge(res.Object, o); !merged.Equal(res.Object) {
			res.Object, upToDate = merged, nil
		}
		if o.Equal(res.Object) {
			upToDate = append(upToDate, via)
		}
	}
	// Like a write, the write-back needs one more acknowledgement for each pending or outgoing node.
	return g.writeBack(ctx, res.Object, upToDate, g.needed+g.pl.ExtraAcks())
}

// waitStable waits until the object that this replica has just read may count towards a stable read. After
// disk damage, the replica may hold an older object than a change feed has already delivered. It then
// returns [store.ErrCorrupt] until an operator accepts the loss, which restarts the feed.
func (c *Coordinator) waitStable(ref object.Ref) error {
	if c.replica.IsLost(ref) {
		return fmt.Errorf("%w: this replica may have lost the key's latest write", store.ErrCorrupt)
	}
	return c.replica.WaitDurable(ref)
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

// writeBack is the synchronous form of read repair. It returns nil once the required number of
// replicas have o, or immediately if o is absent. upToDate lists the nodes that are known to have o.
func (g *get) writeBack(ctx context.Context, o object.Object, upToDate []ring.NodeID, required int) error {
	fail := &QuorumError{Op: "get", Required: required, Received: len(upToDate)}
	if fail.Received >= fail.Required || o.Absent() {
		return nil
	}
	// Any replica counts, because the disk of the stale owner may be slow or full.
	targets := slices.DeleteFunc(g.pl.AppendWriters(nil), func(id ring.NodeID) bool {
		if slices.Contains(upToDate, id) {
			return true
		}
		// A request to a node that is down could delay the outcome until the deadline.
		isDown := !g.c.isUsable(id) && !g.c.isHalfOpen(id) && !slices.Contains(g.core.Responders(), slices.Index(g.nodes, id))
		if isDown {
			fail.Causes = append(fail.Causes, ReplicaError{id, errDown})
		}
		return isDown
	})
	results, ok := g.c.replicateToAll(ctx, targets, ReplicateRequest{Ref: g.ref, PlacementHash: g.pl.Hash, Object: o}, g.rows.Bytes())
	if !ok {
		return rpc.ErrNotReady
	}
	for range targets {
		select {
		case r := <-results:
			if r.Err != nil {
				fail.Causes = append(fail.Causes, r)
			} else if fail.Received++; fail.Received == fail.Required {
				return nil
			}
		case <-ctx.Done():
			fail.Timeout = true
			return fail
		}
	}
	return fail
}

// storeOnWriteQuorum implements GetRequest.WriteBack for the result o. upToDate lists the replicas that
// are known to have o on disk.
func (g *get) storeOnWriteQuorum(ctx context.Context, cons Consistency, o object.Object, upToDate []ring.NodeID) error {
	err := g.writeBack(ctx, o, upToDate, writeQuorum(cons, g.pl))
	fail, ok := errors.AsType[*QuorumError](err)
	if !ok {
		return err
	}
	fail.Op = "write-back"
	// Unless the write-back timed out, each replica has either stored o or failed.
	failed, ownerAcks := fail.Causes, len(g.pl.Owners)
	for _, cause := range failed {
		if slices.Contains(g.pl.Owners, cause.Node) {
			ownerAcks--
		}
	}
	if !g.c.isSloppy(cons) || ownerAcks < cons.PW {
		return fail
	}
	// As in a sloppy write, each fallback can store a hint for one replica that has failed.
	v := g.c.replica.View()
	fallbacks := g.c.selectFallbacks(v, g.pl, true)
	if !g.pl.IsWriter(g.c.self) && v.Ring().Has(g.c.self) {
		fallbacks = append(fallbacks, g.c.self)
	}
	for _, id := range fallbacks {
		if len(failed) == 0 || fail.Timeout || errors.Is(fail, replica.ErrStaleRing) || errors.Is(fail, replica.ErrGone) {
			break
		}
		if err := g.storeHint(ctx, id, failed[0].Node, o); err != nil {
			fail.Causes, fail.Timeout = append(fail.Causes, ReplicaError{id, err}), isExpired(ctx)
			continue
		}
		g.c.metrics.hintsPlaced.Inc()
		failed = failed[1:]
		if fail.Received++; fail.Received == fail.Required {
			return nil
		}
	}
	return fail
}

// storeHint stores o on a fallback as a hint for the replica target. It returns within hintTimeout,
// even if the fallback is this node and its disk has stalled.
func (g *get) storeHint(ctx context.Context, fallback, target ring.NodeID, o object.Object) error {
	ctx, cancel := context.WithTimeout(ctx, hintTimeout)
	defer cancel()
	req := ReplicateRequest{Ref: g.ref, PlacementHash: g.pl.Hash, Object: o, HintFor: target}
	results, ok := g.c.replicateToAll(ctx, []ring.NodeID{fallback}, req, g.rows.Bytes())
	if !ok {
		return rpc.ErrNotReady
	}
	select {
	case r := <-results:
		return r.Err
	case <-ctx.Done():
		return ctx.Err()
	}
}
