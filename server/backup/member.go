package backup

// This file implements the RPCs that a member serves for the node that runs a job.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"

	"starling/internal/rpc"
	"starling/ring"
	"starling/store"
	"starling/store/merkle"
	"starling/store/object"
	"starling/store/replica"
)

// Handlers returns the RPC handlers that serve the jobs of other members.
func (s *Service) Handlers() []rpc.Handler {
	return []rpc.Handler{
		inventoryMethod.Handle(s.handleInventory), rootMethod.Handle(s.handleRoot),
		keysMethod.Handle(s.handleKeys), hintsMethod.Handle(s.handleHints),
		readMethod.Handle(s.handleRead), writeMethod.Handle(s.handleWrite), jobsMethod.Handle(s.handleJobs),
	}
}

func (s *Service) handleInventory(ctx context.Context, epoch uint64) (h holdings, err error) {
	v := s.opts.Replica.View()
	if v == nil {
		return h, replica.ErrNoView
	}

	h.Hints, err = s.opts.Replica.Hints().Partitions()
	for p := range uint32(v.Ring().Config().Partitions) {
		if ctx.Err() != nil { // The job will retry, and its abandoned requests must not accumulate.
			return holdings{}, ctx.Err()
		}

		// If some hint cannot be read, report all partitions, so that the later request for that
		// hint fails.
		if err != nil {
			h.Hints = append(h.Hints, p)
		}
		if pl := v.Placement(int(p)); s.mayHaveKeys(pl) && s.hasPartition(pl) {
			h.Rows = append(h.Rows, p)
		}
	}

	h.LostKeys, h.LostPartitions = s.lostKeys()
	// Check the epoch last, because a member that started leaving during the scan may already have
	// handed off its hints.
	if localEpoch := s.opts.Replica.View().Epoch(); localEpoch != epoch {
		return holdings{}, fmt.Errorf("%w: local epoch is %d, request has %d",
			replica.ErrStaleRing, localEpoch, epoch)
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
// Reads must still call hasPartition. A drop deletes the rows before it resets the root, so a read
// that checked only the root could report dropped keys as absent.
func (s *Service) mayHaveKeys(pl ring.Placement) bool {
	if pl.IsReplica(s.opts.Replica.Self()) {
		return true
	}
	root, err := s.opts.Replica.Root(uint32(pl.Partition))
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

// withPlacementCheck runs read. It returns [replica.ErrStaleRing] unless valid is true for every
// partition version both before and after the read.
func (s *Service) withPlacementCheck(
	valid func(ring.Placement, uint64) bool, versions []ring.PartitionVersion, read func() error,
) error {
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
	err := read()
	return errors.Join(err, check())
}

func (s *Service) handleRoot(_ context.Context, layout ring.PartitionVersion) (sum uint64, err error) {
	err = s.withPlacementCheck(s.canReadHashes, []ring.PartitionVersion{layout}, func() error {
		root, err := s.opts.Replica.Root(layout.Partition)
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

	err := s.withPlacementCheck(s.canReadHashes, []ring.PartitionVersion{q.Layout}, func() (err error) {
		page.ReadBytes, err = s.opts.Replica.KeyHashes(q.Layout.Partition, &q.Known, q.FirstLeaf, add)
		return err
	})

	return page, err
}

func (s *Service) handleHints(_ context.Context, q hintsRequest) (page hintsPage, err error) {
	err = s.withPlacementCheck(canReadHints, []ring.PartitionVersion{q.Partition}, func() error {
		for _, t := range s.opts.Replica.Hints().Totals() {
			after := object.Ref{Partition: q.Partition.Partition}
			if order := q.Target.Compare(t.Target); order > 0 || len(page.Refs) > 0 {
				continue
			} else if order == 0 {
				after = q.After
			}

			for h, err := range s.opts.Replica.Hints().Scan(t.Target, after) {
				if err != nil {
					return err
				}
				if h.Ref.Partition != q.Partition.Partition || len(page.Refs) == min(batchKeys, s.pageBytes/keyCost) {
					break
				}
				page.Target = t.Target
				page.Refs = append(page.Refs, h.Ref)
			}
		}

		return nil
	})

	return page, err
}

func (s *Service) handleRead(_ context.Context, q readRequest) (readPage, error) {
	valid, objects := s.canReadRows, s.opts.Replica.Objects(q.Refs)
	if q.Hints {
		valid, objects = canReadHints, s.mergedHints(q.Refs)
	}

	page := readPage{Pressure: int(math.Ceil(min(s.opts.Pressure(), 1) * fullPressure))}
	size := 0
	err := s.withPlacementCheck(valid, q.Partitions, func() error {
		for o, err := range objects {
			page.Objects = append(page.Objects, o)
			size += o.Size()
			if err != nil || size >= s.pageBytes {
				return err
			}
		}
		return nil
	})

	for i := range page.Objects {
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

// mergedHints returns an iterator that yields, for each key, the merge of all its hints.
func (s *Service) mergedHints(refs []object.Ref) iter.Seq2[object.Object, error] {
	return func(yield func(object.Object, error) bool) {
		for _, ref := range refs {
			var o object.Object
			hints, err := s.opts.Replica.Hints().ForKey(ref)
			for _, h := range hints {
				o = object.Merge(o, h.Object)
			}
			if !yield(o, err) {
				return
			}
		}
	}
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
