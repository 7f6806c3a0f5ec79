package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"starling/internal/backoff"
	"starling/internal/rpc"
	"starling/ring"
	"starling/store"
	"starling/store/bucket"
	"starling/store/object"
	"starling/store/replica"
)

// A node repairs damaged tables in place, and keeps its votes while it does: a key that it cannot
// read answers with an error, which counts in no quorum. It fetches only those keys, from all other
// replicas, which serve whatever they can read even if they are damaged themselves. So a key is
// recovered if any replica has a good copy, however many replicas of its partition are damaged.

var healBackoff = backoff.Exponential{First: time.Second, Max: 30 * time.Second}

const (
	// salvageTimeout bounds one request to another replica, which may have to search damaged tables.
	salvageTimeout = 30 * time.Second
	// namesPerPage is the most keys in a namesPage.
	namesPerPage = 4096
)

// healer is the state of a node's repairs.
type healer struct {
	kick chan struct{}
	// repairing keeps a repair and the acceptance of lost keys apart.
	repairing sync.Mutex
}

// lostData is what could not be recovered from any replica.
type lostData struct {
	keys []object.Ref
	// unnamed are partitions that may have lost keys whose names are unknown.
	unnamed []uint32
}

// partitions lists the affected partitions in ascending order.
func (l lostData) partitions() []uint32 {
	partitions := slices.Clone(l.unnamed)
	for _, ref := range l.keys {
		partitions = append(partitions, ref.Partition)
	}
	slices.Sort(partitions)
	return slices.Compact(partitions)
}

// damaged wakes the healer. The store calls it when it finds damage.
func (n *Node) damaged() {
	select {
	case n.healer.kick <- struct{}{}:
	default:
	}
}

// runHealer repairs what the store reports as damaged, until ctx ends.
func (n *Node) runHealer(ctx context.Context) error {
	var retry <-chan time.Time
	failures, lastFailure, logged := 0, "", map[object.Ref]bool{}
	for {
		for _, ref := range n.lostData().keys {
			if !logged[ref] {
				logged[ref] = true
				n.log.Error("a key was damaged on disk, and no replica has a copy that is known to be current", "bucket", bucketName(ref), "key", ref.Key)
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-n.healer.kick:
		case <-retry:
		}
		var failure error
		for _, group := range n.store.Damaged() {
			failure = errors.Join(failure, n.heal(ctx, group))
		}
		if failure == nil {
			retry, failures, lastFailure = nil, 0, ""
			continue
		}
		if ctx.Err() == nil && failure.Error() != lastFailure {
			n.log.Error("damaged partitions are not repaired yet", "err", failure)
		}
		failures++
		retry, lastFailure = time.After(healBackoff.Delay(failures)), failure.Error()
	}
}

// bucketName returns the name by which clients know the bucket of a key.
func bucketName(ref object.Ref) string {
	name, _, _ := bucket.Split(ref.Bucket)
	return name
}

// damagedPartition is one partition on its way through a repair.
type damagedPartition struct {
	ring.Placement
	// peers are the other replicas. There are none if this node only has an old copy.
	peers      []ring.NodeID
	unreadable []object.Ref
	recovery   store.Recovery
}

// heal repairs a group of partitions that share damage.
func (n *Node) heal(ctx context.Context, group []uint32) error {
	v := n.copies.View()
	if v == nil || !n.takesPart.Load() {
		return errors.New("the node has not reached its cluster yet")
	}
	var parts []*damagedPartition
	for _, p := range group {
		pl, exists := v.At(p)
		if !exists {
			break // a store that cannot read which partitions it has names all there could be
		}
		part, err := n.surveyDamage(ctx, pl)
		if err != nil {
			return fmt.Errorf("partition %d: %w", p, err)
		}
		parts = append(parts, part)
	}
	reached, err := n.fenceOldRequests(ctx, parts)
	if err != nil {
		return err
	}
	recoveries := make(map[uint32]store.Recovery)
	for _, part := range parts {
		p := uint32(part.Partition)
		if err := n.fetchCopies(ctx, part, reached); err != nil {
			return fmt.Errorf("partition %d: %w", p, err)
		}
		if n.copies.View().Placement(part.Partition).Layout() != part.Layout() {
			return fmt.Errorf("partition %d: its replicas changed during the repair", p)
		}
		recoveries[p] = part.recovery
	}
	n.healer.repairing.Lock()
	defer n.healer.repairing.Unlock()
	return n.store.Repair(ctx, group, recoveries)
}

// surveyDamage finds the keys of a partition that this node cannot read. If the damage hides some
// of their names, it takes the names from the other replicas.
func (n *Node) surveyDamage(ctx context.Context, pl ring.Placement) (*damagedPartition, error) {
	p := uint32(pl.Partition)
	part := &damagedPartition{Placement: pl, recovery: store.Recovery{Copies: map[object.Ref]store.Copy{}, Expendable: !pl.Keeps(n.id)}}
	if pl.Keeps(n.id) {
		part.peers = slices.DeleteFunc(pl.AppendWriters(nil), func(id ring.NodeID) bool { return id == n.id })
	}
	var complete bool
	var err error
	if part.unreadable, complete, err = n.store.Survey(ctx, p, nil); err != nil || complete {
		return part, err
	}
	var names []object.Ref
	var silent error
	completeOwners := 0
	for _, id := range part.peers {
		theirs, complete, err := n.fetchNames(ctx, id, p)
		if names, silent = append(names, theirs...), errors.Join(silent, err); complete && slices.Contains(pl.Owners, id) {
			completeOwners++
		}
	}
	if silent != nil && completeOwners < readQuorum(pl) {
		return nil, silent
	}
	part.recovery.Unnamed = completeOwners == 0
	part.unreadable, _, err = n.store.Survey(ctx, p, names)
	return part, err
}

// readQuorum is the smallest number of owners that includes one of every majority.
func readQuorum(pl ring.Placement) int {
	return max(1, len(pl.Owners)-ring.Majority(len(pl.Owners))+1)
}

// fenceOldRequests raises the epoch and exchanges maps with the replicas that a repair needs. It
// returns those that it reached. They reject all requests that began earlier, so a Paxos round in
// which this node made a promise that it can no longer read has either reached them or failed.
func (n *Node) fenceOldRequests(ctx context.Context, parts []*damagedPartition) (reached []ring.NodeID, err error) {
	var peers []ring.NodeID
	for _, part := range parts {
		if len(part.unreadable) > 0 || n.store.LostOperations(uint32(part.Partition)) {
			peers = append(peers, part.peers...)
		}
	}
	slices.SortFunc(peers, ring.NodeID.Compare)
	if peers = slices.DeleteFunc(slices.Compact(peers), func(id ring.NodeID) bool { return !(members{n}).Alive(id) }); len(peers) == 0 {
		return nil, nil
	}
	if err := n.nextEpoch(n.copies.View().Epoch()); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(peers, func(id ring.NodeID) bool {
		ctx, cancel := context.WithTimeout(ctx, peerCheckTimeout)
		defer cancel()
		return members{n}.Refresh(ctx, id) != nil
	}), nil
}

// fetchCopies gets the unreadable keys and the lost operation records of a partition from its other replicas.
func (n *Node) fetchCopies(ctx context.Context, part *damagedPartition, reached []ring.NodeID) error {
	// askPeers reports whether a read quorum of owners answered without damage. If not, and some
	// replica did not answer at all, it returns an error, because that replica may have a good copy.
	failed := make(map[ring.NodeID]error)
	askPeers := func(ask func(context.Context, ring.NodeID) error) (confirmed bool, silent error) {
		good := 0
		for _, id := range part.peers {
			err := failed[id]
			if !slices.Contains(reached, id) {
				err = rpc.ErrUnreachable
			}
			if err == nil {
				ctx, cancel := context.WithTimeout(ctx, salvageTimeout)
				err = ask(ctx, id)
				cancel()
			}
			if err == nil && slices.Contains(part.Owners, id) {
				good++
			} else if err != nil && !errors.Is(err, store.ErrCorrupt) {
				failed[id], silent = err, fmt.Errorf("waiting for %s: %w", n.peerName(id), err)
			}
		}
		if good >= readQuorum(part.Placement) {
			return true, nil
		}
		return false, silent
	}
	for _, ref := range part.unreadable {
		c := store.Copy{Confirmed: true}
		if !n.copies.Gone(ref.Bucket) {
			var err error
			c.Confirmed, err = askPeers(func(ctx context.Context, id ring.NodeID) error {
				o, err := salvageMethod.Call(ctx, n.transport, id, ref)
				if err == nil {
					c.Object = object.Merge(c.Object, o)
				}
				return err
			})
			if err != nil {
				return err
			}
		}
		part.recovery.Copies[ref] = c
	}
	if !n.store.LostOperations(uint32(part.Partition)) {
		return nil
	}
	_, err := askPeers(func(ctx context.Context, id ring.NodeID) error {
		ops, err := n.coord.ReadOperations(ctx, id, uint32(part.Partition))
		part.recovery.Operations = append(part.recovery.Operations, ops...)
		return err
	})
	return err
}

// fetchNames lists the keys that another replica has in a partition, and reports whether the
// replica could name them all.
func (n *Node) fetchNames(ctx context.Context, id ring.NodeID, partition uint32) (names []object.Ref, complete bool, err error) {
	complete = true
	for after := (object.Ref{Partition: partition}); ; after = names[len(names)-1] {
		callCtx, cancel := context.WithTimeout(ctx, salvageTimeout)
		page, err := namesMethod.Call(callCtx, n.transport, id, after)
		cancel()
		if err != nil {
			return nil, false, fmt.Errorf("waiting for %s: %w", n.peerName(id), err)
		}
		names, complete = append(names, page.Refs...), complete && page.Complete
		if !page.More || len(page.Refs) == 0 {
			return names, complete, nil
		}
	}
}

// namesPage lists keys of a partition in the order of [store.CompareRefs].
type namesPage struct {
	Refs []object.Ref
	// Complete says that no damage hides keys at the replica. More says that another page follows.
	Complete, More bool
}

var (
	// salvageMethod reads a replica's copy of a key, even from a damaged partition.
	salvageMethod = rpc.NewMethod(80, "salvage", rpc.Bulk, rpc.Message((*rpc.Codec).Ref),
		rpc.Message(func(c *rpc.Codec, o *object.Object) { c.Object(1, o) }))
	// namesMethod lists the keys of a partition that follow the given one, which may have no name.
	namesMethod = rpc.NewMethod(81, "names", rpc.Bulk, rpc.Message((*rpc.Codec).Ref), rpc.Message(codeNamesPage))
	// lostKeysMethod returns the partitions in which a member has lost keys. If the request is true,
	// the member also accepts the loss.
	lostKeysMethod = rpc.NewMethod(82, "lost_keys", rpc.Bulk, rpc.Message(func(c *rpc.Codec, accept *bool) { c.Flag(1, accept) }),
		rpc.Message(func(c *rpc.Codec, partitions *[]uint32) { rpc.Packed(c, 1, partitions, ring.MaxPartitions) }))
)

func codeNamesPage(c *rpc.Codec, page *namesPage) {
	rpc.List(c, 1, &page.Refs, namesPerPage, (*rpc.Codec).Ref)
	c.Flag(2, &page.Complete)
	c.Flag(3, &page.More)
}

func (n *Node) healHandlers() []rpc.Handler {
	return []rpc.Handler{salvageMethod.Handle(n.handleSalvage), namesMethod.Handle(n.handleNames), lostKeysMethod.Handle(n.handleLostKeys),
		scrubMethod.Handle(n.handleScrub)}
}

// whileKeeping runs read, and fails unless this node keeps the partition throughout.
func (n *Node) whileKeeping(partition uint32, read func() error) error {
	return n.copies.Undisturbed(func() error {
		if pl, ok := n.copies.View().At(partition); !ok || !pl.Keeps(n.id) {
			return replica.StaleRing(partition)
		}
		return read()
	})
}

func (n *Node) handleSalvage(_ context.Context, ref object.Ref) (o object.Object, err error) {
	err = n.whileKeeping(ref.Partition, func() error {
		o, err = n.store.Salvage(ref)
		return err
	})
	return o, err
}

func (n *Node) handleNames(ctx context.Context, after object.Ref) (page namesPage, err error) {
	err = n.whileKeeping(after.Partition, func() error {
		page.Refs, page.Complete, err = n.store.Names(ctx, after.Partition)
		return err
	})
	first, found := slices.BinarySearchFunc(page.Refs, after, store.CompareRefs)
	if found {
		first++
	}
	end := min(first+namesPerPage, len(page.Refs))
	page.Refs, page.More = page.Refs[first:end], end < len(page.Refs)
	return page, err
}

func (n *Node) handleLostKeys(_ context.Context, accept bool) ([]uint32, error) {
	if !accept {
		return n.lostData().partitions(), nil
	}
	n.healer.repairing.Lock()
	defer n.healer.repairing.Unlock()
	partitions := n.lostData().partitions()
	return partitions, n.store.AcceptLostKeys()
}

// lostData returns what this node could not recover, except for the keys of dropped buckets.
func (n *Node) lostData() (lost lostData) {
	lost.keys, lost.unnamed = n.store.LostKeys()
	lost.keys = slices.DeleteFunc(lost.keys, func(ref object.Ref) bool { return n.copies.Gone(ref.Bucket) })
	return lost
}
