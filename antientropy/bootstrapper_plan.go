package antientropy

import (
	"context"
	"errors"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"starling/ring"
)

// A plan records which nodes must confirm each partition in a round, and which of them have done
// so.
type plan struct {
	quorums   map[uint32]ring.Quorum                  // the owners that must confirm each partition
	versions  map[ring.NodeID][]ring.PartitionVersion // partitions that each node must confirm
	confirmed map[uint32][]ring.NodeID                // owners that have confirmed each partition
	rejected  map[uint32]bool                         // partitions that a live node did not confirm
	hashes    map[uint32]uint64
	// competitors lists, for each partition, the other bootstrapping nodes that have yet to agree
	// that this node becomes an owner first.
	competitors map[uint32][]ring.NodeID
	// ownerless is the set of partitions without an owner. They are copied from the data that
	// remains on the other members.
	ownerless map[uint32]bool
}

func emptyPlan() *plan {
	return &plan{
		quorums:     map[uint32]ring.Quorum{},
		versions:    map[ring.NodeID][]ring.PartitionVersion{},
		confirmed:   map[uint32][]ring.NodeID{},
		rejected:    map[uint32]bool{},
		hashes:      map[uint32]uint64{},
		competitors: map[uint32][]ring.NodeID{},
		ownerless:   map[uint32]bool{},
	}
}

// newPlan returns a plan for the partitions that this node can finish bootstrapping next.
//
// If a partition has fewer than N owners, each new owner enlarges its quorums. The pending nodes
// therefore become owners one at a time, and all of them must agree on the order. A partition
// without any owner is recreated from the remaining data, but only after a forced removal.
func newPlan(v *ring.View, self ring.NodeID, forcedRemoval bool) *plan {
	p := emptyPlan()
	for _, part := range v.PendingFor(self) {
		pl := v.Placement(part)
		if !v.CanMarkInSync(self, part) || !v.IsBootstrapping(self, part) || v.BootstrapQuorum(pl).InDoubt {
			continue
		}

		switch {
		case len(pl.Owners) > 0:
			p.add(pl, v.BootstrapQuorum(pl))
		case forcedRemoval:
			p.addOwnerless(v, pl, self)
		default:
			continue // There is no owner that could confirm.
		}

		p.addCompetitors(pl, self)
	}

	return p
}

// addCompetitors requires a confirmation from each of [ring.Placement.Competitors].
func (p *plan) addCompetitors(pl ring.Placement, self ring.NodeID) {
	part := uint32(pl.Partition)
	p.competitors[part] = pl.Competitors(self)

	for _, id := range p.competitors[part] {
		p.versions[id] = append(p.versions[id], pl.PartitionVersion())
	}
}

// addOwnerless adds a partition that has no owner. It requests a confirmation from every member
// that is not pending, because any of them may hold an old replica. The pending members are added
// by addCompetitors.
func (p *plan) addOwnerless(v *ring.View, pl ring.Placement, self ring.NodeID) {
	p.add(pl, v.BootstrapQuorum(pl))
	p.ownerless[uint32(pl.Partition)] = true
	for _, m := range v.Ring().Members() {
		if m.ID != self && !slices.Contains(pl.Pending, m.ID) {
			p.versions[m.ID] = append(p.versions[m.ID], ring.PartitionVersion{
				Partition:     uint32(pl.Partition),
				PlacementHash: pl.Hash,
			})
		}
	}
}

// add requests a confirmation from each owner of a partition. q says which of them are enough.
func (p *plan) add(pl ring.Placement, q ring.Quorum) {
	part := uint32(pl.Partition)
	p.quorums[part] = q
	p.hashes[part] = pl.Hash
	for _, o := range pl.Owners {
		p.versions[o] = append(p.versions[o], ring.PartitionVersion{Partition: part, PlacementHash: pl.Hash})
	}
}

// version returns the version under which a partition was added.
func (p *plan) version(part uint32) ring.PartitionVersion {
	return ring.PartitionVersion{Partition: part, PlacementHash: p.hashes[part]}
}

// recordReply records a node's confirmations. Any partition missing from agreed counts as rejected.
func (p *plan) recordReply(id ring.NodeID, agreed []ring.PartitionVersion) {
	isAgreed := make(map[ring.PartitionVersion]bool, len(agreed))
	for _, c := range agreed {
		isAgreed[c] = true
	}

	for _, c := range p.versions[id] {
		if !isAgreed[c] {
			p.rejected[c.Partition] = true
			continue
		}

		competitor := slices.Index(p.competitors[c.Partition], id)
		if competitor >= 0 {
			p.competitors[c.Partition] = slices.Delete(p.competitors[c.Partition], competitor, competitor+1)
		}
		if competitor < 0 || p.ownerless[c.Partition] {
			p.confirmed[c.Partition] = append(p.confirmed[c.Partition], id)
		}
	}
}

// ready returns the partitions that have enough confirmations, in ascending order. A
// partition must be confirmed by every live owner, by its quorum, and by the nodes in
// p.competitors. If it has no owner, every live member must confirm it instead of the owners.
func (p *plan) ready() []uint32 {
	var ready []uint32
	for part, q := range p.quorums {
		hasQuorum := p.ownerless[part] || q.IsMetBy(ring.In(p.confirmed[part]))
		if hasQuorum && !p.rejected[part] && len(p.competitors[part]) == 0 {
			ready = append(ready, part)
		}
	}

	slices.Sort(ready)
	return ready
}

// confirm sends a request to each live node in p, concurrently, to confirm the placement of its
// partitions.
func (bs *Bootstrapper) confirm(ctx context.Context, p *plan) error {
	var mu sync.Mutex // guards errs and p
	var errs []error
	var calls errgroup.Group
	for owner, versions := range p.versions {
		if !bs.opts.Membership.Alive(owner) {
			continue
		}

		calls.Go(func() error {
			agreed, err := bs.confirmAt(ctx, owner, versions)

			mu.Lock()
			defer mu.Unlock()

			errs = append(errs, err)
			p.recordReply(owner, agreed)
			return nil
		})
	}

	_ = calls.Wait() // Errors are collected in errs.
	return errors.Join(errs...)
}

// confirmAt returns the versions that one node confirms. If that node has a different placement, as
// it usually does just after an announcement, confirmAt exchanges cluster maps and tries once more.
func (bs *Bootstrapper) confirmAt(
	ctx context.Context, id ring.NodeID, versions []ring.PartitionVersion,
) ([]ring.PartitionVersion, error) {
	ctx, cancel := context.WithTimeout(ctx, bs.opts.CallTimeout)
	defer cancel()

	agreed, err := ConfirmMethod.Call(ctx, bs.opts.Peers, id, versions)
	if err == nil && len(agreed) == len(versions) {
		return agreed, nil
	}

	if err := errors.Join(err, bs.opts.Membership.Refresh(ctx, id)); err != nil {
		return agreed, err
	}
	return ConfirmMethod.Call(ctx, bs.opts.Peers, id, versions)
}
