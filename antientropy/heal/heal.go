package heal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"starling/antientropy"
	"starling/internal/backoff"
	"starling/internal/rpc"
	"starling/ring"
	"starling/store"
	"starling/store/bucket"
	"starling/store/codec"
	"starling/store/object"
	"starling/store/replica"
)

var healBackoff = backoff.Exponential{First: time.Second, Max: 30 * time.Second}

// rereadBackoff spaces the attempts to read keys that were lost to read errors.
var rereadBackoff = backoff.Exponential{First: time.Second, Max: 10 * time.Second}

const (
	// salvageTimeout bounds one request to another replica, which may have to search damaged
	// tables.
	salvageTimeout = 30 * time.Second
	// fenceTimeout is the timeout for exchanging cluster maps with one replica.
	fenceTimeout = 2 * time.Second
	// namesPerPage is the maximum number of keys in a namesPage.
	namesPerPage = 4096
)

// HealerOptions configures a [Healer]. All fields are required.
type HealerOptions struct {
	Replica  *replica.Replica
	Peers    rpc.Caller
	Liveness antientropy.Liveness
	// Damage receives a value whenever the store finds new damage; see [store.Options.OnDamage].
	Damage <-chan struct{}
	// HasJoined reports whether the node has contacted its cluster since it started.
	HasJoined func() bool
	// NextEpoch publishes and installs an epoch that exceeds the argument above.
	NextEpoch func(above uint64) error
	// ReadRecords returns another replica's idempotency records of a partition.
	ReadRecords func(ctx context.Context, from ring.NodeID, partition uint32) ([]object.Record, error)
	// HandOver is [antientropy.Reclaimer.HandOver].
	HandOver func(ctx context.Context, partition ring.PartitionVersion, owners []ring.NodeID) error
	PeerName func(ring.NodeID) string
	Logger   *slog.Logger
}

// A Healer repairs corrupt sstables without taking the node out of service. This is safe because
// reading a corrupt key returns an error, which does not count toward a quorum. The Healer fetches
// only the unreadable keys, from all other replicas. A replica serves every key that it can read,
// even if it has corrupt tables too, so a key is recovered as long as one replica can read it.
type Healer struct {
	opts HealerOptions
	// repairing serializes repairs with changes to the list of lost keys.
	repairing sync.Mutex
	// accepts counts the requests to accept a loss. It changes only while repairing is held.
	accepts atomic.Uint64
	// inherited is signaled by InheritLosses, so that Run logs the newly recorded lost keys.
	inherited chan struct{}
}

// NewHealer returns a healer. Register its [Healer.Handlers], and keep [Healer.Run] running.
func NewHealer(o HealerOptions) *Healer { return &Healer{opts: o, inherited: make(chan struct{}, 1)} }

// LostData describes the data that could not be recovered from any replica.
type LostData struct {
	Keys []object.Ref
	// UnknownKeyPartitions lists the partitions in which the lost keys, if any, could not be
	// identified.
	UnknownKeyPartitions []uint32
	// SetAsidePartitions lists the partitions for which [store.LostKeys.HasSetAsideRows] is true.
	SetAsidePartitions []uint32
}

// Partitions lists the affected partitions in ascending order.
func (l LostData) Partitions() []uint32 {
	partitions := slices.Concat(l.UnknownKeyPartitions, l.SetAsidePartitions)
	for _, ref := range l.Keys {
		partitions = append(partitions, ref.Partition)
	}
	slices.Sort(partitions)
	return slices.Compact(partitions)
}

// Run repairs corruption as the store reports it, until ctx is done.
func (h *Healer) Run(ctx context.Context) error {
	var retry, reread <-chan time.Time
	rereads := 0
	failures := 0
	lastFailure := ""
	logged := map[object.Ref]bool{}

	for {
		for _, ref := range h.LostKeys().Keys {
			if !logged[ref] {
				logged[ref] = true
				name, _, _ := bucket.ParseStoredName(ref.Bucket)
				h.opts.Logger.Error("a key was damaged on disk, and no replica has a copy that is known to be current",
					"bucket", name, "key", ref.Key)
			}
		}

		if named, _ := h.opts.Replica.LostKeys().List(); len(named) == 0 && !h.opts.Replica.LostKeys().HasRereadable() {
			reread, rereads = nil, 0
		} else if reread == nil {
			rereads++
			reread = time.After(rereadBackoff.Delay(rereads))
		}

		select {
		case <-ctx.Done():
			return nil
		case <-reread:
			reread = nil
			if err := h.rereadLostKeys(ctx); err != nil {
				h.opts.Logger.Debug("lost keys are still unreadable", "err", err)
			}
			if err := h.forgetDroppedKeys(); err != nil {
				h.opts.Logger.Debug("failed to forget the lost keys of dropped buckets", "err", err)
			}
			continue
		case <-h.opts.Damage:
		case <-h.inherited:
		case <-retry:
		}

		var failure error
		for _, group := range h.opts.Replica.Repairer().Damaged() {
			failure = errors.Join(failure, h.Heal(ctx, group))
		}
		if failure == nil {
			retry, failures, lastFailure = nil, 0, ""
			continue
		}

		if ctx.Err() == nil && failure.Error() != lastFailure {
			h.opts.Logger.Error("failed to repair damaged partitions; will retry", "err", failure)
		}

		failures++
		retry = time.After(healBackoff.Delay(failures))
		lastFailure = failure.Error()
	}
}

// rereadLostKeys restores the lost keys that the disk can read again.
func (h *Healer) rereadLostKeys(ctx context.Context) error {
	h.repairing.Lock()
	defer h.repairing.Unlock()
	return h.opts.Replica.Repairer().RereadLostKeys(ctx, h.opts.Replica.IsDropped)
}

// forgetDroppedKeys empties the list of lost keys, and deletes the damaged tables, if all of those
// keys belong to dropped buckets. Health does not report such keys, so accept-loss skips them.
func (h *Healer) forgetDroppedKeys() error {
	h.repairing.Lock()
	defer h.repairing.Unlock()

	if h.opts.Replica.LostKeys().HasRereadable() || len(h.LostKeys().Partitions()) > 0 {
		return nil
	}
	return h.opts.Replica.LostKeys().Accept()
}

// damagedPartition is the state of one partition during a repair.
type damagedPartition struct {
	ring.Placement
	// peers lists the other replicas. It is empty if the partition is no longer assigned to this
	// node.
	peers []ring.NodeID
	// quorum says which intact replicas must be read to observe every acknowledged write.
	quorum ring.Quorum
	// requestedNames is true if the corruption prevented this node from listing all keys, so that
	// it requested the key names from its peers.
	requestedNames bool
	unreadable     []object.Ref
	recovery       store.Recovery
}

// hasSource reports whether one of the given peers holds the whole partition. A pending node does
// not count. Until it has copied a key, it reports that key as absent or, if it was an owner in the
// past, returns the version that it had then.
func (p *damagedPartition) hasSource(peers []ring.NodeID) bool {
	return slices.ContainsFunc(peers, func(id ring.NodeID) bool { return !slices.Contains(p.Pending, id) })
}

// Heal repairs a group of partitions that are affected by the same corruption; see
// [store.Repairer.Damaged].
func (h *Healer) Heal(ctx context.Context, group []uint32) error {
	v := h.opts.Replica.View()
	if v == nil || !h.opts.HasJoined() {
		return errors.New("the node has not reached its cluster yet")
	}

	var parts []*damagedPartition
	for _, p := range group {
		pl, exists := v.LookupPlacement(p)
		if !exists {
			break // A store that cannot list its partitions reports every possible number.
		}
		part, err := h.findUnreadableKeys(ctx, v, pl)
		if err != nil {
			return fmt.Errorf("partition %d: %w", p, err)
		}
		parts = append(parts, part)
	}

	reached, err := h.fenceOldRequests(ctx, parts)
	if err != nil {
		return err
	}

	recoveries := make(map[uint32]store.Recovery)
	for _, part := range parts {
		p := uint32(part.Partition)
		if err := h.fetchFromReplicas(ctx, part, reached); err != nil {
			return fmt.Errorf("partition %d: %w", p, err)
		}
		if h.opts.Replica.View().Placement(part.Partition).LayoutHash() != part.LayoutHash() {
			return fmt.Errorf("partition %d: its replicas changed during the repair", p)
		}
		recoveries[p] = part.recovery
	}

	h.repairing.Lock()
	defer h.repairing.Unlock()
	return h.opts.Replica.Repairer().Repair(ctx, group, recoveries)
}

// findUnreadableKeys finds the keys of a partition that this node cannot read. If the corruption
// prevents it from listing all keys, it fetches the key names from the other replicas.
func (h *Healer) findUnreadableKeys(ctx context.Context, v *ring.View, pl ring.Placement) (*damagedPartition, error) {
	p := uint32(pl.Partition)
	part := &damagedPartition{
		Placement: pl,
		quorum:    v.RepairQuorum(pl),
		recovery: store.Recovery{
			Objects:    map[object.Ref]store.RecoveredObject{},
			Expendable: !pl.IsReplica(h.opts.Replica.Self()),
		},
	}

	if pl.IsReplica(h.opts.Replica.Self()) {
		part.peers = slices.DeleteFunc(pl.Replicas(), func(id ring.NodeID) bool {
			return id == h.opts.Replica.Self()
		})
	}

	var complete bool
	var err error
	if part.unreadable, complete, err = h.opts.Replica.Repairer().ScanDamage(ctx, p, nil); err != nil || complete {
		return part, err
	}

	var names []object.Ref
	var peerErr error
	var listed []ring.NodeID
	for _, id := range part.peers {
		remote, err := h.fetchNames(ctx, namesMethod, id, p)
		names = append(names, remote.Refs...)
		peerErr = errors.Join(peerErr, err)
		if remote.Complete {
			listed = append(listed, id)
		}
	}

	hasQuorum := part.quorum.IsMetBy(ring.In(listed))
	if peerErr != nil && !hasQuorum {
		return nil, peerErr
	}

	// Unless a read quorum listed all its keys, an acknowledged key may be missing from names.
	part.requestedNames = true
	part.recovery.HasUnknownKeys = !hasQuorum || part.quorum.InDoubt
	part.recovery.LacksSource = !part.hasSource(listed)
	part.unreadable, _, err = h.opts.Replica.Repairer().ScanDamage(ctx, p, names)
	return part, err
}

// fenceOldRequests increments the epoch and sends the new cluster map to the replicas needed for
// the repair, so that they reject all older requests. It returns the replicas that it reached.
//
// This matters because the corruption may have destroyed a Paxos promise. After fencing, the round
// that obtained the promise has either reached those replicas or failed.
func (h *Healer) fenceOldRequests(ctx context.Context, parts []*damagedPartition) (reached []ring.NodeID, err error) {
	var peers []ring.NodeID
	for _, part := range parts {
		if len(part.unreadable) > 0 || part.requestedNames ||
			h.opts.Replica.Records().IsDamaged(uint32(part.Partition)) {
			peers = append(peers, part.peers...)
		}
	}

	slices.SortFunc(peers, ring.NodeID.Compare)
	peers = slices.DeleteFunc(slices.Compact(peers), func(id ring.NodeID) bool {
		return !h.opts.Liveness.Alive(id)
	})
	if len(peers) == 0 {
		return nil, nil
	}

	if err := h.opts.NextEpoch(h.opts.Replica.View().Epoch()); err != nil {
		return nil, err
	}

	return slices.DeleteFunc(peers, func(id ring.NodeID) bool {
		ctx, cancel := context.WithTimeout(ctx, fenceTimeout)
		defer cancel()
		return h.opts.Liveness.Refresh(ctx, id) != nil
	}), nil
}

// fetchFromReplicas fetches a partition's unreadable keys and lost idempotency records from its
// other replicas.
func (h *Healer) fetchFromReplicas(ctx context.Context, part *damagedPartition, reached []ring.NodeID) error {
	// queryPeers calls query for each peer and reports whether a read quorum of voters returned
	// intact data. If there is no quorum and some peer did not respond, it returns an error,
	// because that peer may have an intact copy.
	failed := make(map[ring.NodeID]error)
	queryPeers := func(query func(context.Context, ring.NodeID) error) (confirmed bool, peerErr error) {
		var responded []ring.NodeID
		for _, id := range part.peers {
			err := failed[id]
			if !slices.Contains(reached, id) {
				err = rpc.ErrUnreachable
			}

			if err == nil {
				ctx, cancel := context.WithTimeout(ctx, salvageTimeout)
				err = query(ctx, id)
				cancel()
			}

			if err == nil {
				responded = append(responded, id)
			} else if !errors.Is(err, store.ErrCorrupt) {
				failed[id] = err
				peerErr = fmt.Errorf("waiting for %s: %w", h.opts.PeerName(id), err)
			}
		}

		if part.quorum.IsMetBy(ring.In(responded)) {
			return !part.quorum.InDoubt, nil
		}
		return false, peerErr
	}

	linearizable := append(h.opts.Replica.Buckets().Linearizable(), bucket.Tokens)
	for _, ref := range part.unreadable {
		c := store.RecoveredObject{Confirmed: true, WritesNeedQuorum: slices.Contains(linearizable, ref.Bucket)}
		if !h.opts.Replica.IsDropped(ref.Bucket) {
			var err error
			var readAt []ring.NodeID
			c.Confirmed, err = queryPeers(func(ctx context.Context, id ring.NodeID) error {
				o, err := salvageMethod.Call(ctx, h.opts.Peers, id, ref)
				if err == nil {
					c.Object, readAt = object.Merge(c.Object, o), append(readAt, id)
				}
				return err
			})
			if err != nil {
				return err
			}
			if !part.hasSource(readAt) {
				c.NeedsProof = !c.Object.Absent()
				part.recovery.LacksSource = part.recovery.LacksSource || c.Object.Absent()
			}
		}
		part.recovery.Objects[ref] = c
	}

	if !h.opts.Replica.Records().IsDamaged(uint32(part.Partition)) {
		return nil
	}

	confirmed, err := queryPeers(func(ctx context.Context, id ring.NodeID) error {
		records, err := h.fetchRecords(ctx, id, uint32(part.Partition))
		part.recovery.Records = append(part.recovery.Records, records...)
		return err
	})

	part.recovery.RecordsConfirmed = confirmed
	return err
}

// fetchRecords returns another replica's idempotency records of a partition. If that replica has
// lost data in the partition, it may have set records aside. fetchRecords then returns the
// remaining records with [store.ErrCorrupt], so that they do not count towards a quorum.
func (h *Healer) fetchRecords(ctx context.Context, id ring.NodeID, partition uint32) ([]object.Record, error) {
	// Records may be restored or set aside during the read, so check before and after it.
	before, err := h.LostPartitions(ctx, id, false)
	if err != nil {
		return nil, err
	}

	records, err := h.opts.ReadRecords(ctx, id, partition)
	if err != nil {
		return records, err
	}

	after, err := h.LostPartitions(ctx, id, false)
	if slices.Contains(before, partition) || slices.Contains(after, partition) {
		return records, store.ErrCorrupt
	}
	return records, err
}

// fetchNames lists the keys that another replica has in a partition, and returns them as one page.
func (h *Healer) fetchNames(
	ctx context.Context, method *rpc.Method[object.Ref, namesPage], id ring.NodeID, partition uint32,
) (namesPage, error) {
	all := namesPage{Complete: true}
	for after := (object.Ref{Partition: partition}); ; after = all.Refs[len(all.Refs)-1] {
		callCtx, cancel := context.WithTimeout(ctx, salvageTimeout)
		page, err := method.Call(callCtx, h.opts.Peers, id, after)
		cancel()
		if err != nil {
			return namesPage{}, fmt.Errorf("waiting for %s: %w", h.opts.PeerName(id), err)
		}

		all.Refs = append(all.Refs, page.Refs...)
		all.Complete = all.Complete && page.Complete
		all.IsSealed = page.IsSealed
		if !page.More || len(page.Refs) == 0 {
			return all, nil
		}
	}
}

// namesPage lists keys of a partition. Its last key is the request for the next page.
type namesPage struct {
	Refs []object.Ref
	// Complete is false if corruption may have left keys out of the list. More is true if another
	// page may follow.
	Complete, More bool
	// IsSealed is [store.LostKeys.IsSealed]. It is set only in a list of lost keys.
	IsSealed bool
}

var (
	// salvageMethod reads a replica's copy of a key, even from a damaged partition.
	salvageMethod = rpc.NewMethod(80, "salvage", rpc.Bulk, rpc.Message((*codec.Codec).Ref),
		rpc.Message(func(c *codec.Codec, o *object.Object) { c.Object(1, o) }))
	// namesMethod lists the keys of a partition, starting after the given key. An empty key starts
	// at the beginning.
	namesMethod = rpc.NewMethod(81, "names", rpc.Bulk, rpc.Message((*codec.Codec).Ref), rpc.Message(codeNamesPage))
	// lostKeysMethod returns the partitions in which a member has unrecoverable keys. The request
	// is the accept flag of [Healer.LostPartitions].
	lostKeysMethod = rpc.NewMethod(82, "lost_keys", rpc.Bulk,
		rpc.Message(func(c *codec.Codec, accept *bool) { c.Flag(1, accept) }),
		rpc.Message(func(c *codec.Codec, partitions *[]uint32) {
			codec.Packed(c, 1, partitions, ring.MaxPartitions)
		}))
	// lostNamesMethod is like namesMethod, but lists only the keys that the member has lost.
	lostNamesMethod = rpc.NewMethod(84, "lost_names", rpc.Bulk,
		rpc.Message((*codec.Codec).Ref), rpc.Message(codeNamesPage))
)

func codeNamesPage(c *codec.Codec, page *namesPage) {
	codec.List(c, 1, &page.Refs, namesPerPage, (*codec.Codec).Ref)
	c.Flag(2, &page.Complete)
	c.Flag(3, &page.More)
	c.Flag(4, &page.IsSealed)
}

// Handlers returns the handlers for the requests of other members' healers.
func (h *Healer) Handlers() []rpc.Handler {
	return []rpc.Handler{
		salvageMethod.Handle(h.handleSalvage), namesMethod.Handle(h.handleNames),
		lostKeysMethod.Handle(h.handleLostKeys), lostNamesMethod.Handle(h.handleLostNames),
	}
}

// LostPartitions returns the partitions in which a member, which may be this node, has
// unrecoverable keys. If accept is true, the member also acknowledges the data loss, and treats
// those keys as absent from then on.
func (h *Healer) LostPartitions(ctx context.Context, member ring.NodeID, accept bool) ([]uint32, error) {
	if member == h.opts.Replica.Self() {
		return h.handleLostKeys(ctx, accept)
	}
	return lostKeysMethod.Call(ctx, h.opts.Peers, member, accept)
}

// withOwnershipCheck calls read, and returns an error if the partition was not assigned to this
// node for the whole duration of that call.
func (h *Healer) withOwnershipCheck(partition uint32, read func() error) error {
	return h.opts.Replica.RetryIfDropped(func() error {
		if pl, ok := h.opts.Replica.View().LookupPlacement(partition); !ok || !pl.IsReplica(h.opts.Replica.Self()) {
			return replica.StaleRingError(partition)
		}
		return read()
	})
}

func (h *Healer) handleSalvage(_ context.Context, ref object.Ref) (o object.Object, err error) {
	err = h.withOwnershipCheck(ref.Partition, func() error {
		o, err = h.opts.Replica.Repairer().Salvage(ref)
		return err
	})
	return o, err
}

func (h *Healer) handleNames(ctx context.Context, after object.Ref) (page namesPage, err error) {
	err = h.withOwnershipCheck(after.Partition, func() error {
		page.Refs, page.Complete, err = h.opts.Replica.Repairer().ListKeysAfter(ctx, after, namesPerPage)
		return err
	})

	page.More = len(page.Refs) == namesPerPage
	return page, err
}

// handleLostNames fails while a lost key of the partition may become readable again. A node that
// inherited that key could not reread it, and would report it as lost even after its return.
func (h *Healer) handleLostNames(_ context.Context, after object.Ref) (namesPage, error) {
	// A key may be restored or lost during the read, so check before and after it.
	rereadErr := h.opts.Replica.LostKeys().CheckDroppable(after.Partition)
	lost := h.LostKeys()
	rereadErr = cmp.Or(rereadErr, h.opts.Replica.LostKeys().CheckDroppable(after.Partition))

	all := namesPage{
		Refs:     slices.DeleteFunc(lost.Keys, func(ref object.Ref) bool { return ref.Partition != after.Partition }),
		Complete: !slices.Contains(lost.UnknownKeyPartitions, after.Partition),
		IsSealed: h.opts.Replica.LostKeys().IsSealed(after.Partition),
	}
	if rereadErr != nil && (len(all.Refs) > 0 || !all.Complete) {
		return namesPage{}, rereadErr
	}
	return all.after(after), nil
}

// after returns the page of at most namesPerPage keys that follows the given key. The receiver must
// hold the complete list, in the order of [store.CompareRefs].
func (page namesPage) after(after object.Ref) namesPage {
	first, found := slices.BinarySearchFunc(page.Refs, after, store.CompareRefs)
	if found {
		first++
	}
	end := min(first+namesPerPage, len(page.Refs))
	page.Refs, page.More = page.Refs[first:end], end < len(page.Refs)
	return page
}

func (h *Healer) handleLostKeys(ctx context.Context, accept bool) ([]uint32, error) {
	if !accept {
		return h.LostKeys().Partitions(), nil
	}

	// Accepting the loss deletes the kept tables, which may have become readable just now.
	err := h.rereadLostKeys(ctx)
	isUnfinished := ctx.Err() != nil || errors.Is(err, store.ErrDiskFull) || errors.Is(err, store.ErrStalled) ||
		errors.Is(err, store.ErrHintsFull)
	if err != nil && isUnfinished && !errors.Is(err, syscall.EIO) {
		return nil, fmt.Errorf("restoring lost keys that may be readable again: %w", err)
	}

	h.repairing.Lock()
	defer h.repairing.Unlock()

	h.accepts.Add(1)
	partitions := h.LostKeys().Partitions()
	return partitions, h.opts.Replica.LostKeys().Accept()
}

// LostKeys returns the keys that this node could not recover, excluding keys in dropped buckets.
func (h *Healer) LostKeys() (lost LostData) {
	lost.Keys, lost.UnknownKeyPartitions = h.opts.Replica.LostKeys().List()
	lost.Keys = slices.DeleteFunc(lost.Keys, func(ref object.Ref) bool {
		return h.opts.Replica.IsDropped(ref.Bucket)
	})

	if v := h.opts.Replica.View(); v != nil && h.opts.Replica.LostKeys().HasRereadable() {
		for p := range uint32(v.Ring().Config().Partitions) {
			if h.opts.Replica.LostKeys().HasSetAsideRows(p) {
				lost.SetAsidePartitions = append(lost.SetAsidePartitions, p)
			}
		}
	}
	return lost
}
