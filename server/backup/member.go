package backup

// This file implements the RPCs that a member serves for the node that runs a job.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"starling/internal/rpc"
	"starling/ring"
	"starling/store"
	"starling/store/merkle"
	"starling/store/replica"
)

// Handlers returns the RPC handlers that serve the jobs of other members.
func (s *Service) Handlers() []rpc.Handler {
	return []rpc.Handler{
		inventoryMethod.Handle(s.handleInventory), rootMethod.Handle(s.handleRoot),
		keysMethod.Handle(s.handleKeys), hintsMethod.Handle(s.handleHints),
		readMethod.Handle(s.handleRead), writeMethod.Handle(s.handleWrite), jobsMethod.Handle(s.handleJobs),
		holdMethod.Handle(s.handleHold), releaseMethod.Handle(s.handleRelease), renewMethod.Handle(s.handleRenew),
	}
}

func (s *Service) handleInventory(ctx context.Context, q inventoryRequest) (h holdings, err error) {
	v, rows := s.opts.Replica.View(), s.opts.Replica.Current()
	if q.Snapshot != 0 {
		k, err := s.snapshots.find(q.Snapshot)
		if err != nil {
			return h, err
		}
		v, rows = k.placements, k.View
	}
	if v == nil {
		return h, replica.ErrNoView
	}

	h.Hints, err = rows.HintPartitions()
	for p := range uint32(v.Ring().Config().Partitions) {
		if ctx.Err() != nil { // The job will retry, and its abandoned requests must not accumulate.
			return holdings{}, ctx.Err()
		}

		// If some hint cannot be read, report all partitions, so that the later request for that
		// hint fails.
		if err != nil {
			h.Hints = append(h.Hints, p)
		}
		if pl := v.Placement(int(p)); s.mayHaveKeys(rows, pl) && (q.Snapshot != 0 || s.hasPartition(pl)) {
			h.Rows = append(h.Rows, p)
		}
	}

	h.LostKeys, h.LostPartitions = s.lostKeys()
	// Check the epoch last, because a member that started leaving during the scan may already have
	// handed off its hints.
	if localEpoch := s.opts.Replica.View().Epoch(); localEpoch != q.Epoch && q.Snapshot == 0 {
		return holdings{}, fmt.Errorf("%w: local epoch is %d, request has %d",
			replica.ErrStaleRing, localEpoch, q.Epoch)
	}
	return h, nil
}

// mayHaveKeys reports whether this node is a replica of the partition or may still store keys of
// it, including tombstones. It reads only the Merkle root, which is cached. An inventory calls it
// before [Service.hasPartition], because searching the tables for an absent partition loads the
// large values of the neighboring partitions. Inventories must be fast, because they block all
// steps of a job, and a job takes a new inventory whenever it finds that a former owner has dropped
// a partition.
//
// Reads of the current rows must still call hasPartition. A drop deletes the rows before it resets
// the root, so a read that checked only the root could report dropped keys as absent.
func (s *Service) mayHaveKeys(rows store.View, pl ring.Placement) bool {
	if pl.IsReplica(s.opts.Replica.Self()) {
		return true
	}
	root, err := rows.Root(uint32(pl.Partition))
	return root.Keys > 0 || err != nil
}

// hasPartition reports whether this node is a replica of the partition or still stores rows for it.
func (s *Service) hasPartition(pl ring.Placement) bool {
	if pl.IsReplica(s.opts.Replica.Self()) {
		return true
	}
	held, err := s.opts.Replica.HasPartition(uint32(pl.Partition))
	return held || err != nil
}

// canReadHints, canReadRows and canReadHashes report whether the placement still allows a request
// for that kind of data.
func canReadHints(pl ring.Placement, hash uint64) bool { return pl.Hash == hash }

func (s *Service) canReadRows(pl ring.Placement, hash uint64) bool {
	return pl.Hash == hash && s.hasPartition(pl)
}

func (s *Service) canReadHashes(pl ring.Placement, layout uint64) bool {
	return pl.LayoutHash() == layout && s.hasPartition(pl)
}

// withRows calls read with the rows of a snapshot, or with the current rows if snapshot is 0. In
// that case, it returns [replica.ErrStaleRing] unless valid is true for every partition version
// both before and after the read.
func (s *Service) withRows(
	snapshot uint64, valid func(ring.Placement, uint64) bool, versions []ring.PartitionVersion,
	read func(store.View) error,
) error {
	if snapshot != 0 {
		k, err := s.snapshots.find(snapshot)
		if err != nil {
			return err
		}
		return read(k.View)
	}

	check := func() error {
		for _, c := range versions {
			if pl, err := s.opts.Replica.Placement(c.Partition); err != nil {
				return err
			} else if !valid(pl, c.PlacementHash) {
				return replica.StaleRingError(c.Partition)
			}
		}
		return nil
	}

	if err := check(); err != nil {
		return err
	}
	err := read(s.opts.Replica.Current())
	return errors.Join(err, check())
}

func (s *Service) handleRoot(_ context.Context, q rootRequest) (sum uint64, err error) {
	err = s.withRows(q.Snapshot, s.canReadHashes, []ring.PartitionVersion{q.Layout}, func(rows store.View) error {
		root, err := rows.Root(q.Layout.Partition)
		sum = root.Sum
		return err
	})
	return sum, err
}

func (s *Service) handleKeys(ctx context.Context, q keysRequest) (keysPage, error) {
	page := keysPage{Next: merkle.Leaves}
	size := 0
	add := func(l store.LeafHashes) bool {
		for _, d := range l.Keys {
			size += keyCost + len(d.Ref.Key)
		}

		l.Keys = slices.DeleteFunc(l.Keys, func(d store.KeyHash) bool {
			return len(q.Buckets) > 0 && !slices.Contains(q.Buckets, d.Ref.Bucket)
		})

		page.Leaves = append(page.Leaves, l)
		if size >= s.pageBytes || ctx.Err() != nil {
			page.Next = l.Leaf + 1
			return false
		}
		return true
	}

	versions := []ring.PartitionVersion{q.Layout}
	err := s.withRows(q.Snapshot, s.canReadHashes, versions, func(rows store.View) (err error) {
		page.ReadBytes, err = rows.KeyHashes(q.Layout.Partition, &q.Known, q.FirstLeaf, add)
		return err
	})

	return page, err
}

func (s *Service) handleHints(_ context.Context, q hintsRequest) (page hintsPage, err error) {
	limit := min(batchKeys, s.pageBytes/keyCost)
	err = s.withRows(q.Snapshot, canReadHints, []ring.PartitionVersion{q.Partition}, func(rows store.View) (err error) {
		page.Target, page.Refs, err = rows.HintedKeys(q.Partition.Partition, q.Target, q.After, limit)
		return err
	})

	return page, err
}

func (s *Service) handleRead(_ context.Context, q readRequest) (readPage, error) {
	valid, objects := s.canReadRows, store.View.Objects
	if q.Hints {
		valid, objects = canReadHints, store.View.MergedHints
	}

	page := readPage{Pressure: int(math.Ceil(min(s.opts.Pressure(), 1) * fullPressure))}
	size := 0
	err := s.withRows(q.Snapshot, valid, q.Partitions, func(rows store.View) error {
		for o, err := range objects(rows, q.Refs) {
			page.Objects = append(page.Objects, o)
			size += o.Size()
			if err != nil || size >= s.pageBytes {
				return err
			}
		}
		return nil
	})

	for i, o := range page.Objects {
		if !q.Hints && s.refusesLostKey(q.Refs[i], o) {
			page.Refused = append(page.Refused, uint32(i))
		}
		if !s.opts.Replica.IsDurable(q.Refs[i]) {
			page.Unsynced = append(page.Unsynced, uint32(i))
		}
	}

	for _, k := range q.Known {
		if k.Index < len(page.Objects) {
			page.Objects[k.Index] = page.Objects[k.Index].OmitValues(k.Vector)
		}
	}

	return page, err
}

func (s *Service) handleWrite(_ context.Context, q writeRequest) (_ struct{}, err error) {
	hashes := make(map[uint32]uint64, len(q.Partitions))
	for _, c := range q.Partitions {
		hashes[c.Partition] = c.PlacementHash
	}

	writes := make([]replica.Write, len(q.Entries))
	for i, e := range q.Entries {
		writes[i] = replica.Write{
			Write:         store.Write{Ref: e.Ref, Object: e.Object},
			PlacementHash: hashes[e.Ref.Partition],
		}
	}

	s.opts.Replica.Apply(writes)
	for i := range writes {
		if w := &writes[i]; w.Err != nil {
			err = cmp.Or(err, w.Err)
		} else {
			err = cmp.Or(err, w.Result.Wait())
		}
	}

	return struct{}{}, err
}
