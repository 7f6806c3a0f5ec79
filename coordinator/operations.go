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

// MaxOperations is the maximum number of records in an [OperationsPage].
const MaxOperations = 4096

// operationsPageBytes is the total size of the records at which a page ends early.
const operationsPageBytes = 1 << 20

// pageTimeout limits the delivery of one page of records.
const pageTimeout = 10 * time.Second

// OperationsRequest asks an owner for the idempotency records in the given
// partitions. If After is not zero, the first partition resumes after that record.
type OperationsRequest struct {
	Partitions []ring.PartitionVersion
	After      object.Record // Record is not set
	// AllowsGaps asks for the remaining records even if the owner has set others aside.
	AllowsGaps bool
}

// OperationsPage is the response to an [OperationsRequest].
type OperationsPage struct {
	// Operations holds up to MaxOperations records, in the order of the requested partitions.
	Operations []object.Record
	// Done is the number of leading partitions that this page completes.
	Done uint32
}

// HandleOperations returns a page of this node's idempotency records. It returns
// [replica.ErrStaleRing] if this node has a different placement hash for the first partition, and
// [store.ErrCorrupt] if it cannot read all records of that partition.
func (c *Coordinator) HandleOperations(ctx context.Context, req OperationsRequest) (OperationsPage, error) {
	var page sizedPage
	for i, p := range req.Partitions {
		next, err := c.extendPage(page, p, req)
		if err != nil && i == 0 {
			return OperationsPage{}, err
		}
		if err != nil {
			break // The next request begins with this partition.
		}

		if page = next; int(page.Done) == i {
			break // The page is full.
		}
		req.After = object.Record{}
	}

	return page.OperationsPage, ctx.Err()
}

// A sizedPage is a page together with the total size of its records.
type sizedPage struct {
	OperationsPage
	bytes int
}

// extendPage returns page with as many records of the partition p as fit.
func (c *Coordinator) extendPage(page sizedPage, p ring.PartitionVersion, req OperationsRequest) (sizedPage, error) {
	// Records may be restored or set aside during the scan, so check before and after it.
	checkComplete := func() error {
		if req.AllowsGaps {
			return nil
		}
		return c.replica.Records().CheckComplete(p.Partition)
	}

	pl, err := c.replica.Placement(p.Partition)
	if err == nil && pl.Hash != p.PlacementHash {
		err = replica.StaleRingError(p.Partition)
	}
	if err == nil {
		err = checkComplete()
	}
	if err != nil {
		return page, err
	}

	for op, err := range c.replica.Records().Scan(p.Partition, req.After) {
		if err != nil {
			return page, err
		}
		if len(page.Operations) == MaxOperations || page.bytes >= operationsPageBytes {
			return page, checkComplete()
		}

		page.Operations = append(page.Operations, op)
		page.bytes += len(op.Value)
	}

	page.Done++
	return page, checkComplete()
}

// ImportOperations copies an owner's idempotency records for the given partitions, and returns once
// they are durable. A node that bootstraps must copy the owner's objects first, because a record
// counts only if the object includes its winning run. ImportOperations returns the partitions that
// were imported, which excludes those whose placement hash differs between the two nodes, and those
// whose records the owner cannot all read.
func (c *Coordinator) ImportOperations(
	ctx context.Context, from ring.NodeID, partitions []ring.PartitionVersion,
) (imported []ring.PartitionVersion, err error) {
	req := OperationsRequest{Partitions: partitions}
	for len(req.Partitions) > 0 {
		callCtx, cancel := context.WithTimeout(ctx, pageTimeout)
		page, err := operationsMethod.Call(callCtx, c.opts.Peers, from, req)
		cancel()

		isUnreadable := errors.Is(err, store.ErrCorrupt)
		if err == nil {
			err = c.mergeOperations(req.Partitions, page)
		}
		if isUnreadable || errors.Is(err, replica.ErrStaleRing) {
			req = OperationsRequest{Partitions: req.Partitions[1:]}
			continue
		}
		if err != nil {
			return imported, err
		}

		imported = append(imported, req.Partitions[:page.Done]...)
		req = OperationsRequest{Partitions: req.Partitions[page.Done:]}
		n := len(page.Operations)
		if n > 0 && len(req.Partitions) > 0 && page.Operations[n-1].Ref.Partition == req.Partitions[0].Partition {
			req.After = page.Operations[n-1]
			req.After.Value = nil
		}
	}

	return imported, nil
}

// An operationsPush delivers a page of one partition's idempotency records to an owner.
type operationsPush struct {
	Partition ring.PartitionVersion
	Page      OperationsPage
}

// PushOperations copies this node's idempotency records of a partition to its owners, and returns
// once they are durable. A replica that leaves without a successor must call it after it has handed
// over its objects, because the remaining owners may have missed a ballot.
func (c *Coordinator) PushOperations(ctx context.Context, partition ring.PartitionVersion, owners []ring.NodeID) error {
	req := OperationsRequest{Partitions: []ring.PartitionVersion{partition}}

	for {
		page, err := c.HandleOperations(ctx, req)
		if err != nil || len(page.Operations) == 0 {
			return err
		}

		for _, owner := range owners {
			callCtx, cancel := context.WithTimeout(ctx, pageTimeout)
			_, err := pushOperationsMethod.Call(callCtx, c.opts.Peers, owner, operationsPush{partition, page})
			cancel()
			if err != nil {
				return err
			}
		}

		if page.Done > 0 {
			return nil
		}
		req.After = page.Operations[len(page.Operations)-1]
	}
}

func (c *Coordinator) handlePushOperations(_ context.Context, push operationsPush) (struct{}, error) {
	return struct{}{}, c.mergeOperations([]ring.PartitionVersion{push.Partition}, push.Page)
}

// ReadOperations returns the idempotency records of a partition that another replica can read. It
// returns [replica.ErrStaleRing] if the two nodes have different placement hashes for it.
func (c *Coordinator) ReadOperations(
	ctx context.Context, from ring.NodeID, partition uint32,
) (ops []object.Record, err error) {
	var after object.Record
	for {
		pv := ring.PartitionVersion{Partition: partition, PlacementHash: c.replica.PlacementHash(partition)}
		page, err := operationsMethod.Call(ctx, c.opts.Peers, from, OperationsRequest{
			Partitions: []ring.PartitionVersion{pv},
			After:      after,
			AllowsGaps: true,
		})

		ops = append(ops, page.Operations...)
		if err != nil || page.Done > 0 || len(page.Operations) == 0 {
			return ops, err
		}

		after = ops[len(ops)-1]
		after.Value = nil
	}
}

// mergeOperations merges the records of a page into this node's records, and waits until they are
// durable.
func (c *Coordinator) mergeOperations(partitions []ring.PartitionVersion, page OperationsPage) error {
	if int(page.Done) > len(partitions) || page.Done == 0 && len(page.Operations) == 0 {
		return fmt.Errorf("%w: page of idempotency records makes no progress", rpc.ErrInvalid)
	}

	var waits []func() error
	for _, op := range page.Operations {
		for len(partitions) > 0 && partitions[0].Partition != op.Ref.Partition { // both are in the same order
			partitions = partitions[1:]
		}

		remote, err := datatype.DecodeRecord(op.Value)
		if len(partitions) == 0 {
			err = fmt.Errorf("partition %d was not requested", op.Ref.Partition)
		}
		if err != nil {
			return fmt.Errorf("%w: page of idempotency records: %w", rpc.ErrInvalid, err)
		}

		err = c.replica.WithPlacement(op.Ref, partitions[0].PlacementHash, func() error {
			wait, err := c.replica.Records().Update(op.Ref, []uint64{op.Tag}, func(_ int, record []byte) []byte {
				local, err := datatype.DecodeRecord(record)
				if err != nil || len(record) > 0 && local.Includes(remote) {
					return nil
				}
				return local.Merge(remote).Append(nil)
			})
			if err == nil {
				waits = append(waits, wait)
			}
			return err
		})
		if err != nil && !errors.Is(err, replica.ErrGone) {
			return err
		}
		c.settler.requestScan(op.Ref.Partition)
	}

	for _, wait := range slices.Backward(waits) { // The latest write's sync covers the others.
		if err := wait(); err != nil {
			return err
		}
	}
	return nil
}
