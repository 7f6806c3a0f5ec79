package backup

// This file selects the members that a job reads from and writes to, and handles their failures.

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"starling/internal/rpc"
	"starling/internal/words"
	"starling/ring"
	"starling/store/replica"
)

const (
	// callTimeout limits the duration of a request to a member.
	callTimeout = 20 * time.Second
	// A member that responds to inventory requests but fails maxFailures times in one step is
	// excluded for exclusionPeriod.
	maxFailures     = 3
	exclusionPeriod = time.Minute
	// inventoryRetryInterval is how long an inventory with missing members is reused before those
	// members are tried again.
	inventoryRetryInterval = 5 * time.Second
)

var errNoQuorum = errors.New("too few replicas are available")

// memberError is the error of a failed request to one member.
type memberError struct {
	id   ring.NodeID
	name string
	err  error
}

func (e *memberError) Error() string { return e.name + ": " + e.err.Error() }
func (e *memberError) Unwrap() error { return e.err }

// callMember sends a request to a member, which may be this node. Any error is a [*memberError].
func callMember[Q, A any](ctx context.Context, s *Service, m *rpc.Method[Q, A], id ring.NodeID, q Q) (a A, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	if id == s.opts.Replica.Self() {
		err = rpc.Dispatch(ctx, s.handlers, m.Endpoint, &q, &a)
	} else {
		a, err = m.Call(ctx, s.opts.Peers, id, q)
	}

	if err != nil {
		return a, &memberError{id, s.opts.PeerName(id), err}
	}
	return a, nil
}

// callMembers sends a request to each member concurrently. The responses and errors are in the
// order of ids.
func callMembers[Q, A any](
	ctx context.Context, s *Service, m *rpc.Method[Q, A], ids []ring.NodeID, request func(ring.NodeID) Q,
) ([]A, []error) {
	responses := make([]A, len(ids))
	errs := make([]error, len(ids))
	var wg sync.WaitGroup
	for i, id := range ids {
		q := request(id)
		wg.Go(func() { responses[i], errs[i] = callMember(ctx, s, m, id, q) })
	}

	wg.Wait()
	return responses, errs
}

// inventory is an immutable inventory of which members store hints and rows for each partition,
// under one ring view.
type inventory struct {
	view    *ring.View
	at      time.Time
	members map[ring.NodeID]holdings
	// missed maps each unavailable member to the reason why it is unavailable.
	missed map[ring.NodeID]error
	// snapshot is the ID of the snapshots that the inventory describes, or 0 for the current rows.
	snapshot uint64
}

// version returns the version of a partition for a request, given the hash that a read of the
// current rows needs. See [holdRequest].
func (i *inventory) version(partition uint32, hash func(ring.Placement) uint64) ring.PartitionVersion {
	pv := ring.PartitionVersion{Partition: partition}
	if i.snapshot == 0 {
		pv.PlacementHash = hash(i.view.Placement(int(partition)))
	}
	return pv
}

func placementHash(pl ring.Placement) uint64 { return pl.Hash }

// The kinds of location that may store a key, in the order in which they must be read. See
// invariant 1 in the package comment.
const (
	leavingHints = iota
	otherHints
	replicaRows // Owners are listed first.
	formerRows
)

// locations lists the members to read from for each kind of location.
type locations [formerRows + 1][]ring.NodeID

// locate returns the members that may store data of a partition. It returns errNoQuorum if so many
// owners are unavailable that a quorum write could exist only on them.
func (i *inventory) locate(partition uint32) (at locations, err error) {
	pl := i.view.Placement(int(partition))
	leaving := false
	for id := range i.members {
		leaving = leaving || i.view.IsDraining(id)
	}

	for id, h := range i.members {
		if _, hinted := slices.BinarySearch(h.Hints, partition); i.view.IsDraining(id) {
			at[leavingHints] = append(at[leavingHints], id)
		} else if hinted || leaving {
			at[otherHints] = append(at[otherHints], id)
		}
		if _, held := slices.BinarySearch(h.Rows, partition); held && !pl.IsReplica(id) {
			at[formerRows] = append(at[formerRows], id)
		}
	}

	at[replicaRows] = slices.DeleteFunc(pl.Replicas(), func(id ring.NodeID) bool { return i.missed[id] != nil })
	return at, i.require(partition, i.view.BackupQuorum(pl))
}

func (i *inventory) isAvailable(id ring.NodeID) bool { return i.missed[id] == nil }

// require returns errNoQuorum unless the available members meet a quorum of the partition.
func (i *inventory) require(partition uint32, q ring.Quorum) error {
	votes := q.Progress(i.isAvailable, 0)
	if votes.IsMet() {
		return nil
	}

	var missed []string
	for _, id := range q.Voters {
		if err := i.missed[id]; err != nil {
			missed = append(missed, err.Error())
		}
	}

	return fmt.Errorf("%w for partition %d: %d responded, %d required (%s)",
		errNoQuorum, partition, votes.Received, votes.Required, strings.Join(missed, "; "))
}

// cluster gives a job access to the members. It is safe for concurrent use.
type cluster struct {
	*job
	// instant, unless it is nil, is the inventory of all steps. blamed counts the instants that
	// each member has made fail. Both change only while no step runs.
	instant *instant
	blamed  map[ring.NodeID]int

	sem chan struct{} // A lock that is held while taking an inventory. It guards the fields below.

	latest   *inventory
	excluded map[ring.NodeID]exclusion
	// The names of the members that were unavailable during a successful step.
	missed    map[string]bool
	maxMissed int
	losses    lossTracker
}

type exclusion struct {
	until time.Time
	cause error
}

func newCluster(j *job) *cluster {
	return &cluster{
		job:      j,
		blamed:   map[ring.NodeID]int{},
		sem:      make(chan struct{}, 1),
		excluded: map[ring.NodeID]exclusion{},
		missed:   map[string]bool{},
		losses:   newLossTracker(),
	}
}

func (c *cluster) lock() (unlock func()) {
	c.sem <- struct{}{}
	return func() { <-c.sem }
}

// newInventory returns an inventory of the current ring view that has no holdings yet, and the
// members to ask for theirs.
func (c *cluster) newInventory() (v *inventory, ids []ring.NodeID) {
	v = &inventory{view: c.opts.Replica.View(), members: map[ring.NodeID]holdings{}, missed: map[ring.NodeID]error{}}
	for _, m := range v.view.Ring().Members() {
		switch s := c.excluded[m.ID]; {
		case time.Now().Before(s.until):
			v.missed[m.ID] = s.cause
		case !c.opts.Membership.Alive(m.ID):
			v.missed[m.ID] = fmt.Errorf("%s is down", c.opts.PeerName(m.ID))
		default:
			ids = append(ids, m.ID)
		}
	}
	return v, ids
}

// takeInventory returns the inventory of c.instant, or one for the current ring view. It reuses the
// previous inventory if that is still valid.
func (c *cluster) takeInventory(ctx context.Context) (*inventory, error) {
	if c.instant != nil {
		return c.instant.inventory, nil
	}

	defer c.lock()()
	view := c.opts.Replica.View()
	if v := c.latest; v != nil && v.view == view && (len(v.missed) == 0 || time.Since(v.at) < inventoryRetryInterval) {
		return v, nil
	}

	v, ids := c.newInventory()
	responses, errs := callMembers(ctx, c.Service, inventoryMethod, ids, func(ring.NodeID) inventoryRequest {
		return inventoryRequest{Epoch: v.view.Epoch()}
	})

	for i, id := range ids {
		switch err := errs[i]; {
		case err == nil:
			v.members[id] = responses[i]
		case errors.Is(err, rpc.ErrUnreachable):
			v.missed[id] = err
		default:
			return nil, err
		}
	}

	v.at, c.latest = time.Now(), v
	c.losses.add(v)
	return v, nil
}

// step calls do with an inventory. If do fails because of a member, step retries it with a fresh
// inventory. An instant has only one, so a member that keeps failing causes a [lostInstantError].
func (c *cluster) step(ctx context.Context, do func(*inventory) error) error {
	failures := map[ring.NodeID]int{}
	return c.retry(ctx, func() error {
		v, err := c.takeInventory(ctx)
		if err == nil {
			err = do(v)
		}

		failed, _ := errors.AsType[*memberError](err)
		if failed != nil && errors.Is(failed, replica.ErrStaleRing) && c.instant == nil {
			c.refresh(ctx, failed.id)
			failed = nil
		}
		defer c.lock()()

		switch {
		case err == nil:
			c.maxMissed = max(c.maxMissed, len(v.missed))
			for id := range v.missed {
				c.missed[c.opts.PeerName(id)] = true
			}
			return nil
		case errors.Is(err, errNoQuorum):
			clear(c.excluded)
		case failed != nil:
			failures[failed.id]++
			if failures[failed.id] >= maxFailures && c.instant != nil {
				return &lostInstantError{failed}
			}
			if failures[failed.id] >= maxFailures {
				c.excluded[failed.id] = exclusion{time.Now().Add(exclusionPeriod), failed}
			}
		}

		c.latest = nil
		return err
	})
}

// refresh exchanges cluster maps with a member. It ignores errors, because the next request then
// fails and is retried.
func (c *cluster) refresh(ctx context.Context, id ring.NodeID) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if id != c.opts.Replica.Self() {
		_ = c.opts.Membership.Refresh(ctx, id)
	}
}

// missedNames returns the sorted names of the members that were unavailable during any step. It
// must be called after all steps have ended.
func (c *cluster) missedNames() []string { return slices.Sorted(maps.Keys(c.missed)) }

// noteMissed adds a note that names the unavailable members, if there were any, followed by
// consequence.
func (c *cluster) noteMissed(consequence string) {
	if len(c.missed) > 0 {
		c.addNote("Unavailable during part of the job: %s. %s", words.List(c.missedNames()), consequence)
	}
}
