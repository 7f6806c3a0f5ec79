package heal

import (
	"context"
	"errors"
	"slices"

	"starling/internal/sleep"
	"starling/ring"
	"starling/store/object"
)

// errAccepted means that a list of lost keys may predate an acceptance of the loss.
var errAccepted = errors.New("a loss was accepted while its list of keys was being copied")

// InheritLosses copies an owner's list of unrecoverable keys for the given partitions and stores it
// durably. It is called when this node bootstraps the partitions from that owner. Without the list,
// this node would report the lost keys as absent.
//
// It returns the partitions that this node must not own yet, because it has failed to copy their
// lists, or for the reason given at [Healer.CheckOldRows].
func (h *Healer) InheritLosses(
	ctx context.Context, owner ring.NodeID, partitions []ring.PartitionVersion,
) (blocked []ring.PartitionVersion, err error) {
	return h.checkPartitionsWithLosses(ctx, owner, partitions, func(p ring.PartitionVersion) error {
		accepts := h.accepts.Load()
		names, err := h.fetchNames(ctx, lostNamesMethod, owner, p.Partition)
		if err == nil {
			err = h.recordLosses(p.Partition, names, accepts)
		}
		if err != nil || !names.IsSealed {
			return err
		}

		// The seal has been recorded, so no hint can create a row after this check.
		return h.offerRows(ctx, owner, p)
	})
}

// CheckOldRows returns each of the given partitions in which this node may have a row for a key
// that is sealed at owner. Such a row comes from a hint, or from the time when the node was last an
// owner. The node must not take over these partitions before the loss is accepted, because it would
// serve the row and copy it to the other owners.
func (h *Healer) CheckOldRows(
	ctx context.Context, owner ring.NodeID, partitions []ring.PartitionVersion,
) (blocked []ring.PartitionVersion, err error) {
	return h.checkPartitionsWithLosses(ctx, owner, partitions, func(p ring.PartitionVersion) error {
		page, err := lostNamesMethod.Call(ctx, h.opts.Peers, owner, object.Ref{Partition: p.Partition})
		if err != nil || !page.IsSealed {
			return err
		}
		return h.offerRows(ctx, owner, p)
	})
}

// checkPartitionsWithLosses calls check for each partition in which owner has lost keys, and
// returns the partitions for which check returned an error.
func (h *Healer) checkPartitionsWithLosses(
	ctx context.Context, owner ring.NodeID, partitions []ring.PartitionVersion, check func(ring.PartitionVersion) error,
) (blocked []ring.PartitionVersion, err error) {
	affected, err := h.LostPartitions(ctx, owner, false)
	if err != nil {
		return nil, err
	}

	for _, p := range partitions {
		if !slices.Contains(affected, p.Partition) {
			continue
		}
		if err := check(p); err != nil {
			h.opts.Logger.Debug("cannot take over a partition with lost keys yet", "partition", p.Partition, "err", err)
			blocked = append(blocked, p)
		}
	}

	return blocked, nil
}

// offerRows pushes the rows that the owner of a sealed partition lacks. It fails if one of them
// belongs to a lost key, because the owner rejects that row.
func (h *Healer) offerRows(ctx context.Context, owner ring.NodeID, p ring.PartitionVersion) error {
	if !slices.Contains(h.opts.Replica.View().Placement(int(p.Partition)).Owners, owner) {
		return nil // The partition has no owner, and is being recreated from old replicas.
	}

	// A row that a read error hides now may be restored after this node has become an owner.
	if err := h.opts.Replica.LostKeys().CheckDroppable(p.Partition); err != nil {
		return err
	}
	return h.opts.HandOver(ctx, p, []ring.NodeID{owner})
}

// recordLosses durably adds another replica's list of lost keys to this node's list. accepts is the
// value of h.accepts from before that list was requested.
func (h *Healer) recordLosses(partition uint32, names namesPage, accepts uint64) error {
	if len(names.Refs) == 0 && names.Complete {
		return nil
	}

	var unnamed, sealed []uint32
	if !names.Complete {
		unnamed = []uint32{partition}
	}
	if names.IsSealed {
		sealed = []uint32{partition}
	}

	h.repairing.Lock()
	defer h.repairing.Unlock()

	if h.accepts.Load() != accepts {
		return errAccepted
	}
	if err := h.opts.Replica.LostKeys().Add(names.Refs, unnamed, sealed...); err != nil {
		return err
	}

	sleep.Wake(h.inherited)
	return nil
}
