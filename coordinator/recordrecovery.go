package coordinator

import (
	"context"
	"slices"
	"sync"
	"time"

	"starling/internal/sleep"
	"starling/ring"
)

const (
	// recoveryInterval is the time between attempts to import the records that are still missing.
	recoveryInterval = time.Second
	// recoveryBatch is the number of partitions that are imported between two pauses, and
	// recoveryPauseFactor is the length of a pause as a multiple of the preceding work.
	recoveryBatch       = 32
	recoveryPauseFactor = 3
)

// A recordRecovery imports the other owners' idempotency records after an unclean start. Such a
// start cannot be told from a rollback to a snapshot of the disk, which loses the node's votes.
// Anti-entropy returns only the objects.
type recordRecovery struct {
	c *Coordinator

	mu sync.Mutex
	// imported is nil if no records are missing.
	imported map[ownedPartition]bool
}

type ownedPartition struct {
	owner     ring.NodeID
	partition int
}

// run imports records until none are missing or ctx ends.
func (r *recordRecovery) run(ctx context.Context) {
	for !r.importMissing(ctx) {
		if sleep.For(ctx, recoveryInterval) != nil {
			return
		}
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.imported = nil
}

// importMissing imports the missing records from the owners that are up, and reports whether none
// were missing.
func (r *recordRecovery) importMissing(ctx context.Context) (isDone bool) {
	v := r.c.replica.View()
	if v == nil {
		return false
	}

	missing := map[ring.NodeID][]ring.PartitionVersion{}
	for p := range v.Ring().Config().Partitions {
		pl := v.Placement(p)
		for _, owner := range r.missingOwners(pl) {
			missing[owner] = append(missing[owner], ring.PartitionVersion{Partition: uint32(p), PlacementHash: pl.Hash})
		}
	}

	for _, owner := range slices.DeleteFunc(r.c.peers.OtherMembers(), r.c.peers.IsDown) {
		if err := r.importFrom(ctx, owner, missing[owner]); err != nil {
			r.c.opts.Logger.Debug("coordinator: failed to import idempotency records",
				"peer", r.c.opts.PeerName(owner), "err", err)
		}
	}

	return len(missing) == 0
}

func (r *recordRecovery) importFrom(ctx context.Context, owner ring.NodeID, partitions []ring.PartitionVersion) error {
	for batch := range slices.Chunk(partitions, recoveryBatch) {
		began := time.Now()
		imported, err := r.c.ImportRecords(ctx, owner, batch)

		r.mu.Lock()
		for _, p := range imported {
			r.imported[ownedPartition{owner, int(p.Partition)}] = true
		}
		r.mu.Unlock()

		if err == nil {
			err = sleep.For(ctx, recoveryPauseFactor*time.Since(began))
		}
		if err != nil {
			return err
		}
	}

	return nil
}

// missingOwners returns the owners whose records of a partition this node has yet to import.
func (r *recordRecovery) missingOwners(pl ring.Placement) (owners []ring.NodeID) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.imported == nil || !pl.IsReplica(r.c.self) {
		return nil
	}

	for _, owner := range pl.Owners {
		if owner != r.c.self && !r.imported[ownedPartition{owner, pl.Partition}] {
			owners = append(owners, owner)
		}
	}
	return owners
}

// mayLackVotes reports whether this node may have lost a verdict of the partition, or the run that
// a verdict refers to.
func (r *recordRecovery) mayLackVotes(pl ring.Placement) bool {
	return r.c.opts.HasCrashed && (len(r.missingOwners(pl)) > 0 || !r.c.opts.IsVerified(uint32(pl.Partition)))
}
