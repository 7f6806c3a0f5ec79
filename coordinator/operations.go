package coordinator

import (
	"context"
	"errors"
	"fmt"
	"time"

	"starling/internal/rpc"
	"starling/ring"
	"starling/store/datatype"
	"starling/store/object"
	"starling/store/replica"
)

// MaxOperations bounds the records of an [OperationsPage].
const MaxOperations = 4096

// OperationsRequest asks an owner for what it knows of the operations on the keys of
// some partitions: of the first behind one of them, unless that is the zero value.
type OperationsRequest struct {
	Partitions []ring.PartitionVersion
	After      object.Operation // without a record
}

// OperationsPage answers an [OperationsRequest].
type OperationsPage struct {
	// Operations are MaxOperations at most, in the order of the request.
	Operations []object.Operation
	// Done counts the leading partitions that are complete with this page.
	Done uint32
}

// HandleOperations answers for this node as an owner. It is [replica.ErrStaleRing] if the
// first partition is placed otherwise here.
func (c *Coordinator) HandleOperations(ctx context.Context, req OperationsRequest) (page OperationsPage, err error) {
	after := req.After
	for i, p := range req.Partitions {
		pl, err := c.replica.Placement(p.Partition)
		if err == nil && pl.Hash != p.PlacementHash {
			err = replica.StaleRing(p.Partition)
		}
		if err != nil && i > 0 {
			break
		}
		if err != nil {
			return page, err
		}
		for op, err := range c.replica.ScanOperations(p.Partition, after) {
			if err != nil {
				return OperationsPage{}, err
			}
			if len(page.Operations) == MaxOperations {
				return page, ctx.Err()
			}
			page.Operations = append(page.Operations, op)
		}
		page.Done++
		after = object.Operation{}
	}
	return page, ctx.Err()
}

// LearnOperations gets all that an owner knows of the operations in partitions that
// this node is to own, and returns when it is on disk. The owner's objects must be
// here: an operation that is closed is counted in them. learned are the partitions
// that both see under the same stamp.
func (c *Coordinator) LearnOperations(ctx context.Context, from ring.NodeID, partitions []ring.PartitionVersion) (learned []ring.PartitionVersion, err error) {
	req := OperationsRequest{Partitions: partitions}
	for len(req.Partitions) > 0 {
		page, err := operationsMethod.Call(ctx, c.opts.Peers, from, req)
		if err == nil {
			err = c.learn(req.Partitions, page)
		}
		if errors.Is(err, replica.ErrStaleRing) {
			req = OperationsRequest{Partitions: req.Partitions[1:]}
			continue
		}
		if err != nil {
			return learned, err
		}
		learned = append(learned, req.Partitions[:page.Done]...)
		req = OperationsRequest{Partitions: req.Partitions[page.Done:]}
		if n := len(page.Operations); n > 0 && len(req.Partitions) > 0 && page.Operations[n-1].Ref.Partition == req.Partitions[0].Partition {
			req.After = page.Operations[n-1]
			req.After.Record = nil
		}
	}
	return learned, nil
}

// ReadOperations returns all operation records that another replica has of a partition. It fails
// with [replica.ErrStaleRing] if the two nodes place the partition differently.
func (c *Coordinator) ReadOperations(ctx context.Context, from ring.NodeID, partition uint32) (ops []object.Operation, err error) {
	var after object.Operation
	for {
		claim := ring.PartitionVersion{Partition: partition, PlacementHash: c.replica.PlacementHash(partition)}
		page, err := operationsMethod.Call(ctx, c.opts.Peers, from, OperationsRequest{Partitions: []ring.PartitionVersion{claim}, After: after})
		if ops = append(ops, page.Operations...); err != nil || page.Done > 0 || len(page.Operations) == 0 {
			return ops, err
		}
		after = ops[len(ops)-1]
		after.Record = nil
	}
}

// learn merges the records of a page into this node's own.
func (c *Coordinator) learn(partitions []ring.PartitionVersion, page OperationsPage) error {
	if int(page.Done) > len(partitions) || page.Done == 0 && len(page.Operations) == 0 {
		return fmt.Errorf("%w: a page of operations that makes no progress", rpc.ErrInvalid)
	}
	wait := func() error { return nil }
	for _, op := range page.Operations {
		for len(partitions) > 0 && partitions[0].Partition != op.Ref.Partition { // both are in the same order
			partitions = partitions[1:]
		}
		theirs, err := datatype.DecodeRecord(op.Record)
		if len(partitions) == 0 {
			err = fmt.Errorf("partition %d was not asked for", op.Ref.Partition)
		}
		if err != nil {
			return fmt.Errorf("%w: a page of operations: %w", rpc.ErrInvalid, err)
		}
		err = c.replica.WithPlacement(op.Ref, partitions[0].PlacementHash, func() (err error) {
			wait, err = c.replica.UpdateOperations(op.Ref, []uint64{op.Tag}, func(_ int, record []byte) []byte {
				ours, err := datatype.DecodeRecord(record)
				if err != nil {
					return nil
				}
				return ours.Merge(theirs).Append(nil)
			})
			return err
		})
		if err != nil && !errors.Is(err, replica.ErrGone) {
			return err
		}
	}
	return wait() // for the last, and so for all before it
}

// pruneEvery is the time between two looks for records that may go.
const pruneEvery = datatype.KnownForMS / 6 * time.Millisecond

// pruneLoop deletes what is not worth knowing any more until ctx ends.
func (c *Coordinator) pruneLoop(ctx context.Context) {
	tick := time.NewTicker(pruneEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if err := c.prune(ctx); err != nil && ctx.Err() == nil {
			c.opts.Logger.Warn("coordinator: operations that nobody repeats any more are not deleted", "err", err)
		}
	}
}

func (c *Coordinator) prune(ctx context.Context) error {
	v := c.replica.View()
	if v == nil {
		return nil
	}
	for p := range uint32(v.Ring().Config().Partitions) {
		if err := errors.Join(ctx.Err(), c.replica.PruneOperations(p, c.stale)); err != nil {
			return err
		}
	}
	return nil
}

// stale says whether the record of an operation may go.
func (c *Coordinator) stale(ref object.Ref, op uint64, record []byte) bool {
	r, err := datatype.DecodeRecord(record)
	if err == nil && c.opts.Clock != nil {
		err = c.opts.Clock.Check()
	}
	nowMS := c.nowMS()
	if err != nil || c.replica.Gone(ref.Bucket) || !r.Stale(nowMS, false) {
		return c.replica.Gone(ref.Bucket)
	}
	o, err := c.replica.Get(ref)
	return err == nil && r.Stale(nowMS, datatype.Remembers(o, nowMS)(datatype.Tag(op)))
}
