package backup

// This file tells keys that a fault has lost from keys that were deleted and purged. Neither has a
// row, but a default restore must bring back only the lost ones, and can do so only after their
// loss has been accepted.

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"starling/gossip/state"
	"starling/internal/words"
	"starling/ring"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/object"
)

// NameLostKeys narrows a loss that is about to be accepted. It returns the lost keys of the
// affected partitions, and the partitions in which it cannot name all lost keys. It does not query
// the members in skip.
func (s *Service) NameLostKeys(
	ctx context.Context, affected map[int]bool, skip []ring.NodeID,
) (keys []object.Ref, partitions []int) {
	v := s.opts.Replica.View()
	ids := s.members(func(id ring.NodeID) bool { return !slices.Contains(skip, id) })
	replies, errs := callMembers(ctx, s, inventoryMethod, ids, func(ring.NodeID) inventoryRequest {
		return inventoryRequest{Epoch: v.Epoch()}
	})
	if slices.ContainsFunc(errs, func(err error) bool { return err != nil }) {
		return nil, slices.Collect(maps.Keys(affected))
	}

	unnamed := maps.Clone(affected)
	for _, h := range replies {
		keys = append(keys, h.LostKeys...)
		for _, ref := range h.LostKeys {
			unnamed[int(ref.Partition)] = v.MayHaveLostWrites(int(ref.Partition))
		}
	}
	for _, h := range replies {
		for _, p := range h.LostPartitions {
			unnamed[int(p)] = true
		}
	}

	maps.DeleteFunc(unnamed, func(_ int, isUnnamed bool) bool { return !isUnnamed })
	return keys, slices.Collect(maps.Keys(unnamed))
}

// lossCheck returns a function that reports whether the cluster may have lost a key since the
// backup began, as far as the inventory v and the history of accepted losses show.
func (r *restoreRun) lossCheck(v *inventory) func(object.Ref) bool {
	accepted := r.opts.Membership.LossesAcceptedAfter(r.manifest.BeganEpoch)
	// The epoch never decreases, unless the whole cluster was started from an older copy of its
	// disks.
	isRolledBack := v.view.Epoch() < r.manifest.Epoch
	// A purge raises the epoch after it has seen the tombstone at every owner. In the epoch in
	// which the backup began, none of its values can have been purged yet.
	isBeforeAnyPurge := v.view.Epoch() <= r.manifest.BeganEpoch

	return func(ref object.Ref) bool {
		for _, h := range v.members {
			if slices.Contains(h.LostPartitions, ref.Partition) || slices.Contains(h.LostKeys, ref) {
				return true
			}
		}
		return isRolledBack || isBeforeAnyPurge || v.view.MayHaveLostWrites(int(ref.Partition)) ||
			slices.ContainsFunc(accepted, func(l state.AcceptedLoss) bool { return l.Covers(ref) })
	}
}

// refusesLostKey reports whether this node has lost a key, whose row is o, and cannot write it
// until the loss is accepted. A replica that may have lost a promise must not vote.
func (s *Service) refusesLostKey(ref object.Ref, o object.Object) bool {
	lost := s.opts.Replica.LostKeys()
	return lost.Has(ref) && (o.Absent() && lost.IsSealed(ref.Partition) ||
		s.opts.Replica.Properties(ref.Bucket).Mode.Type().NeedsConsensus())
}

// awaitsAcceptLoss reports whether no quorum can write a key until its loss is accepted.
func (i *inventory) awaitsAcceptLoss(ref object.Ref, mode datatype.Mode, refusedBy []ring.NodeID) bool {
	if mode.Type().NeedsConsensus() && i.view.MayHaveLostWrites(int(ref.Partition)) {
		return true
	}

	canWrite := func(id ring.NodeID) bool { return !slices.Contains(refusedBy, id) }
	return len(refusedBy) > 0 && !i.view.Placement(int(ref.Partition)).MajorityWrite().Progress(canWrite, 0).IsMet()
}

// noteBlockedKeys counts and names the keys that await accept-loss.
func (r *restoreRun) noteBlockedKeys(keys []savedKey, outcomes []outcome) {
	for i, k := range keys {
		if outcomes[i] == blocked && r.blockedKeys.Add(1) <= maxNamedLosses {
			r.addNote("The key %.200q of bucket %s is in doubt, and cannot be written.", k.key, k.dest.Name)
		}
	}
}

// blockedError returns an error if any key awaits accept-loss.
func (r *restoreRun) blockedError() error {
	n := r.blockedKeys.Load()
	if n == 0 {
		return nil
	}

	return fmt.Errorf(`the cluster refuses writes to %s in doubt: follow the steps of "starling doctor" up to `+
		`"starling cluster accept-loss", and then run the restore again`, words.Count(n, "key"))
}

// noteLostKeys names the keys that were restored only because the cluster may have lost them.
func (r *restoreRun) noteLostKeys(keys []savedKey, outcomes []outcome) {
	for i, k := range keys {
		if !k.mayBeLost || outcomes[i] != restored || r.shouldUndelete() {
			continue
		}

		r.addNote("The cluster has lost data since the backup, so the missing keys that this loss may cover " +
			"were restored. If one of them had been deleted on purpose, delete it again.")
		if name, _, _ := bucket.ParseStoredName(k.dest.saved); r.lostKeysRestored.Add(1) <= maxNamedLosses {
			r.addNote("The key %.200q of bucket %s was restored as lost.", k.key, name)
		} else {
			r.addNote("Only the first %s that were restored as lost are named.", words.Count(maxNamedLosses, "key"))
		}
	}
}
