package ring

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
)

// eachView runs check on many rings with random in-sync bits.
func eachView(t *testing.T, check func(t *testing.T, v *View, settled func(NodeID, int) bool)) {
	eachCluster(t, func(t *testing.T, rng *rand.Rand, cfg Config, members []Member) {
		r := mustNew(t, cfg, members)
		type at struct {
			id NodeID
			p  int
		}

		bits := map[at]bool{}
		percent := rng.IntN(101)
		for _, m := range members {
			for p := range cfg.Partitions {
				bits[at{m.ID, p}] = rng.IntN(100) < percent
			}
		}

		settled := func(id NodeID, p int) bool { return bits[at{id, p}] }
		check(t, NewView(r, settled), settled)
	})
}

func TestPlacementLists(t *testing.T) {
	eachView(t, func(t *testing.T, v *View, settled func(NodeID, int) bool) {
		r := v.Ring()
		for p := range r.Config().Partitions {
			voters := naiveVoters(r, p, settled)
			var owners, pending, outgoing, fallbacks []NodeID
			for id := range r.Order(p) {
				switch {
				case settled(id, p) && len(owners) < voters:
					owners = append(owners, id)
					continue
				case settled(id, p):
					outgoing = append(outgoing, id)
					continue
				case slices.Contains(r.Targets(p), id):
					pending = append(pending, id)
					if voters == 0 { // Otherwise the node is a learner.
						continue
					}
				}
				fallbacks = append(fallbacks, id)
			}

			pl := v.Placement(p)
			if pl.Partition != p || !slices.Equal(pl.Owners, owners) ||
				!slices.Equal(pl.Pending, pending) || !slices.Equal(pl.Outgoing, outgoing) {
				t.Errorf("placement %+v, want owners %v, pending %v, outgoing %v", pl, owners, pending, outgoing)
			}

			// Appending to the placement's slices must not modify v.
			_, _, _ = append(pl.Owners, NodeID{}), append(pl.Pending, NodeID{}), append(pl.Outgoing, NodeID{})
			again := v.Placement(p)
			if !slices.Equal(again.Pending, pending) || !slices.Equal(again.Outgoing, outgoing) {
				t.Errorf("partition %d: appending to a list changed another", p)
			}
			if pl.Hash == 0 || pl.Hash != placementHash(0, owners, pending, outgoing) {
				t.Errorf("partition %d: placement hash %#x", p, pl.Hash)
			}
			if got := slices.Collect(v.Fallbacks(p)); !slices.Equal(got, fallbacks) {
				t.Errorf("partition %d: fallbacks %v, want %v", p, got, fallbacks)
			}

			writers := pl.Replicas()
			if !slices.Equal(writers, slices.Concat(owners, pending, outgoing)) ||
				pl.IsMoving() != (len(pending)+len(outgoing) > 0) {
				t.Errorf("partition %d: writers %v, moving: %v", p, writers, pl.IsMoving())
			}
		}
	})
}

// naiveVoters returns the number of owners as the documentation of Placement defines it.
func naiveVoters(r *Ring, p int, settled func(NodeID, int) bool) int {
	whole := slices.DeleteFunc(slices.Collect(r.Order(p)), func(id NodeID) bool { return !settled(id, p) })
	voters := min(len(whole), r.Config().Replicas)
	targets := r.Targets(p)
	for _, id := range targets {
		if !slices.Contains(whole, id) {
			return voters
		}
	}

	if len(targets) > 0 && len(targets) < voters {
		voters--
	}
	return voters
}

// Two of three nodes leave at once, with three replicas.
func TestOwnersLeaveOneByOne(t *testing.T) {
	members := equals(1, 3)
	members[1].Draining, members[2].Draining = true, true
	r := mustNew(t, Config{8, 3}, members)
	for p := range 8 {
		order := slices.Collect(r.Order(p))
		for _, c := range []struct{ settled, owners, outgoing int }{{3, 2, 1}, {2, 1, 1}, {1, 1, 0}} {
			v := NewView(r, func(id NodeID, _ int) bool { return slices.Contains(order[:c.settled], id) })
			pl := v.Placement(p)
			if !slices.Equal(pl.Owners, order[:c.owners]) ||
				!slices.Equal(pl.Outgoing, order[c.owners:c.settled]) || len(pl.Outgoing) != c.outgoing {
				t.Errorf("partition %d, %d settled: %+v of %v", p, c.settled, pl, order)
			}
			if !v.IsUnderReplicated(p) {
				t.Errorf("partition %d, %d owners of 3: not short", p, c.owners)
			}
		}

		// No owner leaves while the remaining node is not in sync, or if no node remains.
		v := NewView(r, func(id NodeID, _ int) bool { return id != members[0].ID })
		if pl := v.Placement(p); len(pl.Owners) != 2 || !slices.Equal(pl.Pending, []NodeID{members[0].ID}) {
			t.Errorf("partition %d: %+v", p, pl)
		}
	}

	members[0].Draining = true
	v := NewView(mustNew(t, Config{8, 3}, members), func(NodeID, int) bool { return true })
	for p := range 8 {
		if pl := v.Placement(p); len(pl.Owners) != 3 || v.IsUnderReplicated(p) {
			t.Errorf("partition %d of a cluster that leaves as a whole: %+v", p, pl)
		}
	}
}

func TestCanMarkInSync(t *testing.T) {
	eachView(t, func(t *testing.T, v *View, _ func(NodeID, int) bool) {
		for p := range v.Ring().Config().Partitions {
			pl := v.Placement(p)
			if short := len(pl.Owners) < v.Ring().Config().Replicas; v.IsUnderReplicated(p) != short {
				t.Errorf("partition %d: short %v, want %v", p, v.IsUnderReplicated(p), short)
			}

			for _, m := range v.Ring().Members() {
				at := slices.Index(pl.Pending, m.ID)
				// No node has made an announcement, so the order matters only without an owner.
				if want := at == 0 || at > 0 && len(pl.Owners) > 0; v.CanMarkInSync(m.ID, p) != want {
					t.Errorf("partition %d: turn of %v is %v in %+v", p, m.ID, !want, pl)
				}
			}
		}
	})
}

func TestDraining(t *testing.T) {
	eachView(t, func(t *testing.T, v *View, _ func(NodeID, int) bool) {
		for _, m := range v.Ring().Members() {
			if v.IsDraining(m.ID) != m.Draining {
				t.Errorf("%v: draining %v", m.ID, !m.Draining)
			}
		}
		if v.IsDraining(names(1<<30, 1)[0]) {
			t.Error("a non-member is draining")
		}
	})
}

func TestPartitionsOfANode(t *testing.T) {
	eachView(t, func(t *testing.T, v *View, _ func(NodeID, int) bool) {
		for _, m := range append(v.Ring().Members(), Member{ID: names(1<<30, 1)[0]}) {
			var owned int
			var pending, outgoing []int
			for p := range v.Ring().Config().Partitions {
				pl := v.Placement(p)
				if slices.Contains(pl.Owners, m.ID) {
					owned++
				}
				if slices.Contains(pl.Pending, m.ID) {
					pending = append(pending, p)
				}
				if slices.Contains(pl.Outgoing, m.ID) {
					outgoing = append(outgoing, p)
				}
			}

			if v.OwnedBy(m.ID) != owned || !slices.Equal(v.PendingFor(m.ID), pending) ||
				!slices.Equal(v.Outgoing(m.ID), outgoing) {
				t.Errorf("%v: owns %d, pending for %v, outgoing in %v; want %d, %v, %v",
					m.ID, v.OwnedBy(m.ID), v.PendingFor(m.ID), v.Outgoing(m.ID), owned, pending, outgoing)
			}
		}
	})
}

func TestFallbacksStopEarly(t *testing.T) {
	v := NewView(mustNew(t, Config{4, 3}, equals(1, 6)), func(NodeID, int) bool { return false })
	for range v.Fallbacks(1) {
		break // An iterator that ignored the break would panic.
	}
}

// Moving a node from one list to another changes the placement hash.
func TestPlacementHashDistinguishesPlacements(t *testing.T) {
	ids := names(1, 4)
	seen := map[uint64]string{}
	for owners := range len(ids) + 1 {
		for pending := owners; pending <= len(ids); pending++ {
			for outgoing := pending; outgoing <= len(ids); outgoing++ {
				name := fmt.Sprint(owners, pending, outgoing)
				s := placementHash(0, ids[:owners], ids[owners:pending], ids[pending:outgoing])
				if other, taken := seen[s]; taken {
					t.Errorf("%s and %s have the same placement hash", name, other)
				}
				seen[s] = name
			}
		}
	}

	if placementHash(0, ids[:2], nil, nil) == placementHash(0, []NodeID{ids[1], ids[0]}, nil, nil) {
		t.Error("the placement hash ignores the order of the owners")
	}
}

// An epoch changes every placement hash and nothing else.
func TestEpochChangesEveryPlacementHash(t *testing.T) {
	r := mustNew(t, Config{64, 3}, equals(1, 5))
	settled := func(id NodeID, p int) bool { return (int(id[0])+p)%3 > 0 }
	seen := map[uint64]uint64{}
	for _, epoch := range []uint64{0, 1, 2, 1 << 40} {
		v := NewViewAtEpoch(r, epoch, settled)
		if v.Epoch() != epoch {
			t.Errorf("epoch %d, want %d", v.Epoch(), epoch)
		}

		pl, plain := v.Placement(5), NewView(r, settled).Placement(5)
		if other, taken := seen[pl.Hash]; taken {
			t.Errorf("epochs %d and %d have the same placement hash", epoch, other)
		}

		seen[pl.Hash] = epoch
		pl.Hash = plain.Hash
		if !reflect.DeepEqual(pl, plain) {
			t.Errorf("epoch %d: %+v, want %+v", epoch, pl, plain)
		}
	}
}

func TestPlacementDoesNotAllocate(t *testing.T) {
	v := NewView(mustNew(t, Config{1024, 3}, equals(1, 20)), func(id NodeID, p int) bool {
		return (int(id[0])+p)%3 > 0
	})

	p := 0
	if n := testing.AllocsPerRun(100, func() {
		p = (p + len(v.Placement(p).Owners) + 1) % 1024
	}); n != 0 {
		t.Errorf("Placement allocates %v times", n)
	}
}

func BenchmarkNewView(b *testing.B) {
	for _, c := range []struct{ q, n int }{{1024, 5}, {1024, 85}, {4096, 200}} {
		b.Run(fmt.Sprintf("partitions=%d/nodes=%d", c.q, c.n), func(b *testing.B) {
			r := mustNew(b, Config{c.q, 3}, equals(1, c.n))
			b.ReportAllocs()
			for b.Loop() {
				NewView(r, func(id NodeID, p int) bool { return slices.Contains(r.Targets(p), id) })
			}
		})
	}
}

func BenchmarkPlacement(b *testing.B) {
	v := NewView(mustNew(b, Config{1024, 3}, equals(1, 20)), func(NodeID, int) bool { return true })
	b.ReportAllocs()
	p := 0
	for b.Loop() {
		p = (p + len(v.Placement(p).Owners)) % 1024
	}
}

// TestIncrementalViewMatchesFullRebuild changes holdings at random, and compares each
// view with one that is computed without a predecessor.
func TestIncrementalViewMatchesFullRebuild(t *testing.T) {
	rng := rand.New(rand.NewPCG(7, 7))
	r := mustNew(t, Config{64, 3}, equals(1, 6))
	other := mustNew(t, Config{64, 3}, equals(1, 5))
	holdings := map[NodeID]MemberPartitions{}
	epoch := uint64(0)
	next := func(prev *View, r *Ring) *View {
		return NextView(prev, r, epoch, func(id NodeID) MemberPartitions { return holdings[id] })
	}

	flip := func(old []byte) []byte {
		b := make([]byte, 8)
		copy(b, old)
		b[rng.IntN(8)] ^= 1 << rng.IntN(8)
		return b
	}

	v := next(nil, r)
	for step := range 600 {
		for range rng.IntN(8) {
			id := r.ids[rng.IntN(len(r.ids))]
			h := holdings[id]
			switch rng.IntN(5) {
			case 0:
				h.Announcement++
			case 1, 2:
				h.Bootstrapping = flip(h.Bootstrapping)
			default:
				h.InSync = flip(h.InSync)
			}
			holdings[id] = h
		}

		if step%50 == 49 {
			epoch++
		}

		to := next(v, r)
		if !reflect.DeepEqual(to.placements, next(nil, r).placements) {
			t.Fatalf("step %d: the placements differ from a full rebuild", step)
		}
		if next(to, r) != to {
			t.Fatalf("step %d: the view changed although its inputs did not", step)
		}
		v = to
	}

	if to := next(v, other); to.Ring() != other || !reflect.DeepEqual(to, next(nil, other)) {
		t.Error("the view of another ring differs from a full rebuild")
	}
}

// TestBootstrappingNodeStaysPending checks that a node that has announced a partition receives its
// writes even if it is not a target, and that each announcement has its own placement hash.
func TestBootstrappingNodeStaysPending(t *testing.T) {
	r := mustNew(t, Config{1, 3}, equals(1, 6))
	last := slices.Collect(r.Order(0))[5]
	viewWith := func(h MemberPartitions) *View {
		return NextView(nil, r, 0, func(id NodeID) MemberPartitions {
			if id == last {
				return h
			} else if slices.Contains(r.Targets(0), id) {
				return MemberPartitions{InSync: []byte{1}}
			}
			return MemberPartitions{}
		})
	}

	v := viewWith(MemberPartitions{Bootstrapping: []byte{1}, Announcement: 1})
	if pl := v.Placement(0); !slices.Equal(pl.Owners, r.Targets(0)) || !slices.Equal(pl.Pending, []NodeID{last}) {
		t.Errorf("owners %v, pending %v; want the targets, and %v", pl.Owners, pl.Pending, last)
	}
	if slices.Contains(slices.Collect(v.Fallbacks(0)), last) {
		t.Error("a pending node is also a fallback")
	}
	if v.CanMarkInSync(last, 0) || len(v.PartitionsToBootstrap(last)) > 0 {
		t.Error("a node that is not a target may become an owner")
	}

	again := viewWith(MemberPartitions{Bootstrapping: []byte{1}, Announcement: 2})
	if again.Placement(0).Hash == v.Placement(0).Hash {
		t.Error("two announcements have the same placement hash")
	}
}

func TestMajorityIsTheSmallestNumberThatOverlaps(t *testing.T) {
	for n := 1; n <= 9; n++ {
		if m := Majority.of(n); 2*m <= n || 2*(m-1) > n {
			t.Errorf("Majority(%d) = %d", n, m)
		}
	}
}

// NewView and NewViewAtEpoch match the functions of package ringtest, which these tests cannot
// import.
func NewView(r *Ring, inSync func(id NodeID, p int) bool) *View { return NewViewAtEpoch(r, 0, inSync) }

func NewViewAtEpoch(r *Ring, epoch uint64, inSync func(id NodeID, p int) bool) *View {
	return NextView(nil, r, epoch, func(id NodeID) MemberPartitions {
		b := make(bitset, (r.cfg.Partitions+7)/8)
		for p := range r.cfg.Partitions {
			if inSync(id, p) {
				b.set(p)
			}
		}
		return MemberPartitions{InSync: b}
	})
}

func (b bitset) set(i int) { b[i/8] |= 1 << (i % 8) }
