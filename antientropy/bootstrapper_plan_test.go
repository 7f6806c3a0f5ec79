package antientropy

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"testing"

	"starling/internal/rpc"
	"starling/ring"
	"starling/ring/ringtest"
	"starling/store/replica"
)

// shortView returns a view of three members with fewer than N owners. Only the first member, or the
// members that settled selects, are in sync.
func shortView(t *testing.T, members []ring.Member, settled ...ring.NodeID) *ring.View {
	t.Helper()
	r, err := ring.New(ring.Config{Partitions: partitions, Replicas: 3}, members)
	if err != nil {
		t.Fatal(err)
	}
	return ringtest.NewViewAtEpoch(r, 0, func(id ring.NodeID, _ int) bool { return slices.Contains(settled, id) })
}

func threeMembers() []ring.Member {
	var members []ring.Member
	for i := range byte(3) {
		members = append(members, ring.Member{ID: ring.NodeID{15: i + 1}, Weight: 100})
	}
	return members
}

// If each new owner enlarges the quorums, pending nodes become owners one at a time, and each waits
// for the others to agree.
func TestPendingNodesBootstrapSequentiallyWithFewOwners(t *testing.T) {
	members := threeMembers()
	owner, a, b := members[0].ID, members[1].ID, members[2].ID
	v := shortView(t, members, owner)
	for part := range partitions {
		pl := v.Placement(part)
		first, second := pl.Pending[0], pl.Pending[1]
		claim := ring.PartitionVersion{Partition: uint32(part), PlacementHash: pl.Hash}
		if p := newPlan(v, second, false); p.quorums[claim.Partition].Owners != 0 {
			t.Fatalf("partition %d: %v would settle before %v", part, second, first)
		}

		p := newPlan(v, first, false)
		p.recordReply(owner, p.versions[owner])
		if slices.Contains(p.ready(), claim.Partition) {
			t.Fatalf("partition %d: ready without the other pending node", part)
		}

		p.recordReply(second, p.versions[second])
		if !slices.Contains(p.ready(), claim.Partition) || len(p.confirmed[claim.Partition]) != 1 {
			t.Fatalf("partition %d: not ready though all agreed, or copied from one that is pending", part)
		}

		p = newPlan(v, first, false)
		p.recordReply(owner, p.versions[owner])
		p.recordReply(second, nil)
		if slices.Contains(p.ready(), claim.Partition) {
			t.Fatalf("partition %d: ready although the other pending node has another placement", part)
		}
	}

	if full := shortView(t, members, owner, a, b); len(newPlan(full, a, false).quorums) != 0 {
		t.Fatal("there is a plan where nothing is pending")
	}
}

// clearing is the membership of an outgoing node. It records its calls.
type clearing struct {
	Membership
	cleared []ring.PartitionVersion
}

func (c *clearing) Alive(ring.NodeID) bool { return true }

func (c *clearing) Refresh(context.Context, ring.NodeID) error { return nil }

func (c *clearing) SetInSync(claims []ring.PartitionVersion, settled bool) ([]ring.PartitionVersion, error) {
	if settled {
		return nil, errors.New("set, and not cleared")
	}
	c.cleared = append(c.cleared, claims...)
	return claims, nil
}

// agreeing peers confirm everything.
type agreeing struct{}

func (agreeing) Call(_ context.Context, _ ring.NodeID, _ *rpc.Endpoint, claims, agreed any) error {
	*agreed.(*[]ring.PartitionVersion) = *claims.(*[]ring.PartitionVersion)
	return nil
}

// If an owner's departure shrinks the quorums, that owner first hands over the data that the others
// lack.
func TestVoteIsReleasedAfterHandoverWithFewOwners(t *testing.T) {
	members := threeMembers()
	self := members[2].ID
	members[2].Draining = true
	v := shortView(t, members, members[0].ID, members[1].ID, self)
	if len(v.Outgoing(self)) != partitions {
		t.Fatal("the leaver is not outgoing")
	}

	broken := v.Outgoing(self)[0]
	m := &clearing{}
	var mu sync.Mutex // Partitions are handed over concurrently.
	var handed []int

	f := &Bootstrapper{opts: BootstrapperOptions{
		Replica:     replica.New(self, nil),
		Membership:  m,
		Peers:       agreeing{},
		CallTimeout: DefaultCallTimeout,
		HandOver: func(_ context.Context, c ring.PartitionVersion, owners []ring.NodeID) error {
			if int(c.Partition) == broken {
				return errors.New("an owner is down")
			}
			if len(owners) != 2 || slices.Contains(owners, self) {
				t.Errorf("handed over to %v", owners)
			}
			if slices.Contains(m.cleared, c) {
				t.Error("handed over after the vote was released")
			}

			mu.Lock()
			defer mu.Unlock()

			handed = append(handed, int(c.Partition))
			return nil
		},
	}}

	f.opts.Replica.SetView(v)
	f.opts.Logger = slog.New(slog.DiscardHandler)
	if _, err := f.releaseRound(t.Context()); err != nil {
		t.Fatal(err)
	}
	if len(handed) != partitions-1 || len(m.cleared) != partitions-1 {
		t.Fatalf("%d handed over and %d released, of %d partitions with one failing",
			len(handed), len(m.cleared), partitions)
	}

	m.cleared = nil
	f.opts.HandOver = nil
	if _, err := f.releaseRound(t.Context()); err != nil || len(m.cleared) > 0 {
		t.Fatalf("%d votes released without a handover, %v", len(m.cleared), err)
	}
}
