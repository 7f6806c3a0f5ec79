package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"starling/antientropy"
	"starling/ring"
	"starling/store/object"
)

// Pauses between two attempts to heal what could not be healed.
const (
	healPause    = time.Second
	maxHealPause = time.Minute
)

// errLastCopy: nobody could fill a partition again if this node dropped it.
var errLastCopy = errors.New("no other node holds the partition: what cannot be read of it is lost, " +
	"unless a backup of this node's directory has it; all else is served")

// healing is how the attempts to heal went. It belongs to the bootstrapper.
type healing struct {
	pause time.Duration // before the next attempt; 0: the last went well
	next  time.Time     // when that may begin
	told  string        // the last failure, which is logged once
}

// damaged is told by the store of damage. The bootstrapper looks for it at its start, too.
func (n *Node) damaged() {
	if f := n.healer.Load(); f != nil {
		f.Kick()
	}
}

// healAll heals the partitions that lost rows and gives those that are not
// healed yet, which must not be filled before, and those that are, whose copy
// was dropped. It runs in the bootstrapper, between two rounds: a transfer that began
// before the partition was dropped must not settle it.
func (n *Node) healAll(ctx context.Context) (unhealed, dropped []uint32) {
	groups := n.store.Damaged()
	if time.Now().Before(n.healing.next) {
		return slices.Concat(groups...), nil
	}
	var failure error
	again := false
	for _, group := range groups {
		if err := n.heal(ctx, group); err != nil {
			unhealed = append(unhealed, group...)
			failure = errors.Join(failure, err)
			again = again || !errors.Is(err, errLastCopy) // another owner comes with a new view
			continue
		}
		dropped = append(dropped, group...)
	}
	if pause := n.healing.rest(again, time.Now()); pause > 0 {
		time.AfterFunc(pause, n.bootstrapper.Kick)
	}
	told := fmt.Sprint(failure)
	if failure != nil && ctx.Err() == nil && n.healing.told != told {
		n.log.Error("damaged partitions are not healed yet", "partitions", len(unhealed), "err", failure)
	}
	n.healing.told = told
	return unhealed, dropped
}

// rest gives the pause before the next attempt, if there has to be one.
func (h *healing) rest(again bool, now time.Time) time.Duration {
	if !again {
		h.pause, h.next = 0, time.Time{}
		return 0
	}
	h.pause = min(max(healPause, 2*h.pause), maxHealPause)
	h.next = now.Add(h.pause)
	return h.pause
}

// heal brings back partitions that lost rows with the same damage. The node gives
// up its vote in them, gives the other owners what can still be read, in case that
// some write is here alone, and drops the rest, with the damaged parts of files. It
// is then a pending owner that holds nothing, and is filled like one that has just
// joined.
//
// A write that comes between the first step and the last may be dropped again:
// it counts as that of a pending node, on which no quorum relies, and the pull
// of the whole partition begins after the last step.
func (n *Node) heal(ctx context.Context, group []uint32) error {
	v := n.copies.View()
	if v == nil {
		return errors.New("the node has no ring yet")
	}
	var partitions []int
	for _, p := range group {
		if _, exists := v.At(p); !exists { // a store that cannot read which partitions it has names all there could be
			break
		}
		partitions = append(partitions, int(p))
		if len(n.otherOwners(v, int(p))) == 0 {
			return fmt.Errorf("partition %d: %w", p, errLastCopy)
		}
	}
	if len(partitions) > 0 {
		n.log.Warn("healing damaged partitions: this node has no vote in them until they are filled again", "partitions", len(partitions), "first", group[0])
		if err := n.unsettle(partitions...); err != nil {
			return err
		}
		owners, err := n.confirmedOwners(ctx, partitions)
		if err != nil {
			return err
		}
		if err := n.salvage(ctx, owners); err != nil {
			return err
		}
	}
	if err := n.copies.DropDamaged(group); err != nil || len(n.copies.Buckets().Linearizable()) == 0 {
		return err
	}
	// The votes that it cast as a pending node are gone too, so their rounds must end.
	return n.nextEpoch(n.copies.View().Epoch())
}

// otherOwners are the owners of a partition but for this node.
func (n *Node) otherOwners(v *ring.View, partition int) []ring.NodeID {
	return slices.DeleteFunc(slices.Clone(v.Placement(partition).Owners), func(id ring.NodeID) bool { return id == n.id })
}

// confirmedOwners are the owners of each partition that know that they are, and that
// this node is none any more; it is an error if there is none. Without that, two
// nodes that lost rows at the same time could each drop what the other relies on.
func (n *Node) confirmedOwners(ctx context.Context, partitions []int) (map[int][]ring.NodeID, error) {
	asked := make(map[ring.NodeID][]int)
	for _, p := range partitions {
		for _, id := range n.otherOwners(n.copies.View(), p) {
			asked[id] = append(asked[id], p)
		}
	}
	owners := make(map[int][]ring.NodeID)
	var errs []error
	for id, parts := range asked {
		agreed, err := n.confirmPlacement(ctx, id, parts)
		errs = append(errs, err)
		for _, c := range agreed {
			owners[int(c.Partition)] = append(owners[int(c.Partition)], id)
		}
	}
	for _, p := range partitions {
		if len(owners[p]) == 0 {
			return nil, errors.Join(append(errs, fmt.Errorf("partition %d: no other owner has confirmed yet that it is one", p))...)
		}
	}
	return owners, nil
}

// confirmPlacement tells a member of this node's map, and asks it for which
// partitions it goes by the same placement.
func (n *Node) confirmPlacement(ctx context.Context, id ring.NodeID, partitions []int) ([]ring.Claim, error) {
	ctx, cancel := context.WithTimeout(ctx, peerCheckTimeout)
	defer cancel()
	if err := (members{n}).Refresh(ctx, id); err != nil {
		return nil, err
	}
	v := n.copies.View() // which may have changed
	claims := make([]ring.Claim, len(partitions))
	for i, p := range partitions {
		claims[i] = ring.Claim{Partition: uint32(p), Stamp: v.Placement(p).Stamp}
	}
	return antientropy.ConfirmMethod.Call(ctx, n.transport, id, claims)
}

// salvage sends what can be read of damaged partitions to owners of theirs. Those
// that are down get it from the others.
func (n *Node) salvage(ctx context.Context, owners map[int][]ring.NodeID) error {
	sent := 0
	for p, others := range owners {
		for ref := range n.store.Readable(uint32(p)) {
			for _, id := range others {
				ok, err := n.coord.Hand(ctx, id, ref, n.readForSalvage)
				if err != nil {
					return fmt.Errorf("giving %s what is left: %w", n.peerName(id), err)
				}
				if !ok {
					break
				}
				sent++
			}
		}
	}
	n.log.Info("gave the other owners what can be read of damaged partitions", "partitions", len(owners), "copies", sent)
	return nil
}

// readForSalvage reads a key; one that cannot be read is absent.
func (n *Node) readForSalvage(ref object.Ref) object.Object {
	o, err := n.copies.Get(ref)
	if err != nil {
		return object.Object{}
	}
	return o
}
