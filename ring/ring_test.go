package ring

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
)

func TestConfigValidate(t *testing.T) {
	for _, c := range []struct {
		cfg Config
		ok  bool
	}{
		{Config{1, 1}, true}, {Config{1024, 3}, true}, {Config{65536, 7}, true},
		{Config{}, false}, {Config{0, 3}, false}, {Config{-8, 3}, false}, {Config{1000, 3}, false},
		{Config{131072, 3}, false}, {Config{1024, 0}, false}, {Config{1024, 8}, false}, {Config{1024, -1}, false},
	} {
		if err := c.cfg.Validate(); (err == nil) != c.ok || err != nil && !errors.Is(err, ErrConfig) {
			t.Errorf("Validate of %+v returned %v, want valid=%v, and ErrConfig if invalid", c.cfg, err, c.ok)
		}
	}
}

func TestNewRejectsInvalidInput(t *testing.T) {
	cfg := Config{8, 3}
	twice := equals(1, 3)
	twice[2].ID = twice[0].ID
	light, heavy := equals(1, 3), equals(1, 3)
	light[1].Weight, heavy[1].Weight = 0, MaxWeight+1
	slots, seated := equals(1, 3), equals(1, 3)
	slots[0].Slot, slots[1].Slot = names(2, 1)[0], names(2, 1)[0]
	seated[2].Slot = seated[0].ID
	apart := equals(1, 3)
	apart[2].ID, apart[2].Slot = apart[0].ID, apart[2].ID

	for name, members := range map[string][]Member{
		"one slot": slots, "another's own slot": seated, "twice on different slots": apart,
		"twice": twice, "zero ID": {{Weight: 100}}, "no weight": light,
		"too heavy": heavy, "too many": equals(1, MaxMembers+1),
	} {
		if _, err := New(cfg, members); !errors.Is(err, ErrMember) {
			t.Errorf("%s: error %v, want ErrMember", name, err)
		}
	}

	if _, err := New(Config{3, 3}, equals(1, 3)); !errors.Is(err, ErrConfig) {
		t.Errorf("3 partitions: error %v, want ErrConfig", err)
	}
}

// TestRingInvariants checks invariants 1 to 3, which hold for any members.
func TestRingInvariants(t *testing.T) {
	eachCluster(t, func(t *testing.T, _ *rand.Rand, cfg Config, members []Member) {
		r := mustNew(t, cfg, members)
		byID := map[NodeID]Member{}
		zones := map[string]int{}
		eligible := 0
		for _, m := range members {
			byID[m.ID] = m
			if !m.Draining {
				zones[m.Zone]++
				eligible++
			}
		}

		sum := map[NodeID]int{}
		for p := range cfg.Partitions {
			targets := r.Targets(p)
			order := slices.Collect(r.Order(p))
			if len(targets) != min(cfg.Replicas, eligible) || !slices.Equal(order[:len(targets)], targets) {
				t.Errorf("partition %d: targets %v, order %v", p, targets, order)
			}

			seen := map[NodeID]bool{}
			for _, id := range order {
				if _, known := byID[id]; !known || seen[id] {
					t.Errorf("partition %d: %v is in the order twice, or is not a member", p, id)
				}
				seen[id] = true
			}

			if len(order) != len(members) {
				t.Errorf("partition %d: %d nodes in the order, want %d", p, len(order), len(members))
			}

			inZone := map[string]int{}
			for _, id := range targets {
				sum[id]++
				inZone[byID[id].Zone]++
				if byID[id].Draining {
					t.Errorf("partition %d: draining %v is a target", p, id)
				}
			}
			if zones[""] == 0 {
				checkZones(t, p, inZone, zones, len(targets))
			}
		}

		for _, m := range members {
			if r.Load(m.ID) != sum[m.ID] {
				t.Errorf("load of %v is %d, counted %d", m.ID, r.Load(m.ID), sum[m.ID])
			}
		}
	})
}

// checkZones checks that the targets span as many zones as possible. No zone may have two more
// targets than a zone with an unused node.
func checkZones(t *testing.T, p int, inZone, zones map[string]int, width int) {
	t.Helper()
	if len(inZone) != min(width, len(zones)) {
		t.Errorf("partition %d: %d zones of %d for %d targets", p, len(inZone), len(zones), width)
	}

	for low, size := range zones {
		for high := range zones {
			if inZone[high] > inZone[low]+1 && inZone[low] < size {
				t.Errorf("partition %d: %d targets in zone %q, %d in %q", p, inZone[high], high, inZone[low], low)
			}
		}
	}
}

func sameRing(a, b *Ring) bool {
	return slices.Equal(a.members, b.members) && slices.Equal(a.order, b.order) && slices.Equal(a.targets, b.targets) &&
		slices.Equal(a.load, b.load)
}

func TestPlacementIgnoresMemberOrder(t *testing.T) {
	eachCluster(t, func(t *testing.T, rng *rand.Rand, cfg Config, members []Member) {
		shuffled := slices.Clone(members)
		rng.Shuffle(len(shuffled), func(i, j int) { shuffled[i], shuffled[j] = shuffled[j], shuffled[i] })
		if !sameRing(mustNew(t, cfg, members), mustNew(t, cfg, shuffled)) {
			t.Error("the ring depends on the order of the members")
		}
	})
}

func TestDrainingMemberHasSameTargetsAsRemovedMember(t *testing.T) {
	eachCluster(t, func(t *testing.T, _ *rand.Rand, cfg Config, members []Member) {
		stay := slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return m.Draining })
		with, without := mustNew(t, cfg, members), mustNew(t, cfg, stay)
		if moves := Diff(with, without); len(moves) > 0 {
			t.Errorf("taking the draining members out moves %+v", moves)
		}
	})
}

// A draining member moves to neither the end nor the front of the preference list.
func TestDrainingMemberKeepsTypicalRank(t *testing.T) {
	members := equals(4, 11)
	members[6].Draining = true
	r := mustNew(t, Config{1024, 3}, members)
	first := 0
	for p := range 1024 {
		if slices.Collect(r.Order(p))[3] == members[6].ID {
			first++
		}
	}

	// It comes first wherever it ranks among the first four of eleven, which is in about 372
	// partitions.
	if first < 250 || first > 450 {
		t.Errorf("the draining node is first after the targets of %d partitions in 1024", first)
	}
}

func TestNoMembers(t *testing.T) {
	r := mustNew(t, Config{4, 3}, nil)
	if got := r.Targets(3); len(got) != 0 {
		t.Errorf("targets of an empty ring: %v", got)
	}

	for id := range r.Order(0) {
		t.Errorf("order of an empty ring has %v", id)
	}

	if n := r.Load(names(1, 1)[0]); n != 0 {
		t.Errorf("load of a non-member: %d", n)
	}
}

func TestOrderStopsEarly(t *testing.T) {
	r := mustNew(t, Config{4, 3}, equals(1, 5))
	for range r.Order(1) {
		break // An iterator that ignored the break would panic.
	}
}

func TestMembersIsACopy(t *testing.T) {
	members := equals(1, 5)
	r := mustNew(t, Config{4, 3}, members)
	members[0].Weight = 7
	r.Members()[1].Weight = 8

	for _, m := range r.Members() {
		if m.Weight != 100 {
			t.Errorf("the weight of %v became %d", m.ID, m.Weight)
		}
	}
}

func TestDiff(t *testing.T) {
	members := equals(1, 6)
	from := mustNew(t, Config{64, 3}, members[:5])
	to := mustNew(t, Config{64, 3}, members)
	moves := Diff(from, to)
	if !slices.IsSortedFunc(moves, func(a, b Move) int { return a.Partition - b.Partition }) || len(moves) == 0 {
		t.Fatalf("moves: %+v", moves)
	}

	for p := range 64 {
		i := slices.IndexFunc(moves, func(m Move) bool { return m.Partition == p })
		var m Move
		if i >= 0 {
			m = moves[i]
		}

		kept := slices.DeleteFunc(slices.Clone(from.Targets(p)), func(id NodeID) bool {
			return slices.Contains(m.Removed, id)
		})

		after := append(kept, m.Added...)
		if len(after) != 3 || !sameSet(after, to.Targets(p)) || i >= 0 && len(m.Added) == 0 {
			t.Errorf("partition %d: %v and move %+v do not make %v", p, from.Targets(p), m, to.Targets(p))
		}
	}

	if moves := Diff(from, from); moves != nil {
		t.Errorf("a ring differs from itself: %+v", moves)
	}
	if moves := Diff(from, mustNew(t, Config{32, 3}, members)); moves != nil {
		t.Errorf("rings of 64 and 32 partitions differ by %+v", moves)
	}
}

func sameSet(a, b []NodeID) bool {
	sort := func(ids []NodeID) []NodeID { return slices.SortedFunc(slices.Values(ids), NodeID.Compare) }
	return slices.Equal(sort(a), sort(b))
}

// TestLoadIsProportionalToWeight checks loads of members of different weights against a fair share
// worked out naively.
func TestLoadIsProportionalToWeight(t *testing.T) {
	for seed := range uint64(12) {
		rng := rand.New(rand.NewPCG(seed, 1))
		members := equals(int(seed), 3+rng.IntN(18))
		for i := range members {
			members[i].Weight = []uint32{50, 100, 100, 200, 400}[rng.IntN(5)]
		}

		r := mustNew(t, Config{512, 3}, members)
		for i, share := range naiveShares(512, 3, members) {
			load := float64(r.Load(members[i].ID))
			if load > max(1.10*share, math.Ceil(share-1e-6)) || load < 0.7*share-1e-6 {
				t.Errorf("seed %d: %v of weight %d has %.0f partitions, want about %.1f",
					seed, members[i].ID, members[i].Weight, load, share)
			}
		}
	}
}

// Zones and weights of any kind never force a load above its bound or below its floor.
func TestLoadStaysWithinQuotas(t *testing.T) {
	eachCluster(t, func(t *testing.T, _ *rand.Rand, cfg Config, members []Member) {
		r := mustNew(t, cfg, members)
		quotas, _ := newZoneRules(r.members, r.width).quotas(cfg.Partitions, r.width, r.members)
		shares := 0.0
		for i, q := range quotas {
			shares += float64(q.share) / (1 << shareBits)
			if r.load[i] > q.ceiling || r.load[i] < q.floor {
				t.Errorf("%v has %d partitions, want %d to %d", r.ids[i], r.load[i], q.floor, q.ceiling)
			}
		}

		if want := float64(cfg.Partitions * r.width); math.Abs(shares-want) > 1e-3 {
			t.Errorf("the shares sum up to %f, want %f", shares, want)
		}
	})
}

// naiveShares computes fair shares by distributing the replicas in small increments.
func naiveShares(partitions, replicas int, members []Member) []float64 {
	shares := make([]float64, len(members))
	for left := float64(partitions * min(replicas, len(members))); left > 1e-9; {
		weights := 0.0
		for i, m := range members {
			if shares[i] < float64(partitions) {
				weights += float64(m.Weight)
			}
		}

		drop := left
		for i, m := range members {
			if shares[i] < float64(partitions) {
				drop = min(drop, (float64(partitions)-shares[i])*weights/float64(m.Weight))
			}
		}

		for i, m := range members {
			if room := float64(partitions) - shares[i]; room > 0 {
				shares[i] += drop * float64(m.Weight) / weights
				if room-drop*float64(m.Weight)/weights < 1e-9 {
					shares[i] = float64(partitions)
				}
			}
		}
		left -= drop
	}

	return shares
}

// With as many zones as replicas, a small zone carries as much as a large one, whatever its load
// bound by weight would be.
func TestZoneDiversityOverridesLoadBounds(t *testing.T) {
	members := equals(1, 9)
	for i := range members {
		members[i].Zone = []string{"a", "b", "b", "c", "c", "c", "c", "c", "c"}[i]
	}

	r := mustNew(t, Config{256, 3}, members)
	inZone := map[string]int{}
	for _, m := range members {
		inZone[m.Zone] += r.Load(m.ID)
	}

	for zone, load := range inZone {
		if load != 256 {
			t.Errorf("zone %s has %d replicas, want 256", zone, load)
		}
	}
}

func TestEqualZonesKeepTheBounds(t *testing.T) {
	for zones := 3; zones <= 6; zones++ {
		members := equals(zones, 24)
		for i := range members {
			members[i].Zone = fmt.Sprint(i % zones)
		}
		checkLoads(t, mustNew(t, Config{512, 3}, members))
	}
}

func BenchmarkNew(b *testing.B) {
	for _, c := range []struct{ q, n int }{{1024, 5}, {1024, 85}, {4096, 200}} {
		b.Run(fmt.Sprintf("partitions=%d/nodes=%d", c.q, c.n), func(b *testing.B) {
			members := equals(1, c.n)
			for b.Loop() {
				mustNew(b, Config{c.q, 3}, members)
			}
		})
	}
}

// Move describes how the targets of one partition differ between two rings.
type Move struct {
	Partition int
	Added     []NodeID // targets only in the new ring, in its preference order
	Removed   []NodeID // targets only in the old ring, in its preference order
}

// Diff returns a Move for each partition whose set of targets differs between the two rings, in
// ascending partition order. It returns nil if the rings have different partition counts, because
// their partitions are not comparable.
func Diff(from, to *Ring) []Move {
	if from.cfg.Partitions != to.cfg.Partitions {
		return nil
	}

	var moves []Move
	for p := range from.cfg.Partitions {
		added := without(to.Targets(p), from.Targets(p))
		removed := without(from.Targets(p), to.Targets(p))
		if len(added)+len(removed) > 0 {
			moves = append(moves, Move{Partition: p, Added: added, Removed: removed})
		}
	}

	return moves
}

// without returns the elements of a that are not in b, or nil if there are none.
func without(a, b []NodeID) []NodeID {
	var rest []NodeID
	for _, id := range a {
		if !slices.Contains(b, id) {
			rest = append(rest, id)
		}
	}
	return rest
}

// While some member has no zone, every member keeps its share, and no named zone holds more
// replicas of a partition than its size requires (invariant 3).
func TestZonesCanBeSetInAnyOrder(t *testing.T) {
	const q, n = 256, 3
	for _, layout := range []string{"abcc", "aabbcc", "aaabbbccc", "aaaaabbbc", "aaaabbbb", "aaabbbcccddd"} {
		for seed := range 8 {
			members := equals(seed, len(layout))
			order := rand.New(rand.NewPCG(uint64(seed), 0)).Perm(len(layout))
			if seed == 0 {
				slices.Sort(order)
			}

			zones := map[string][]NodeID{}
			for _, i := range order[:len(order)-1] {
				name := layout[i : i+1]
				members[i].Zone = name
				zones[name] = append(zones[name], members[i].ID)
				r := mustNew(t, Config{q, n}, members)

				for _, m := range members {
					if load, limit := r.Load(m.ID), q*n*11/10/len(members); load > limit {
						t.Fatalf("%s in order %v: a member has %d partitions, limit %d", layout, order, load, limit)
					}
				}
				for _, zone := range zones {
					checkZoneLimit(t, r, zone, (n*len(zone)+len(members)-1)/len(members))
				}
			}
		}
	}
}

func checkZoneLimit(t *testing.T, r *Ring, zone []NodeID, limit int) {
	t.Helper()
	for p := range r.cfg.Partitions {
		others := slices.DeleteFunc(slices.Clone(r.Targets(p)), In(zone))
		if held := r.width - len(others); held > limit {
			t.Fatalf("partition %d has %d targets in a zone of %d members, limit %d", p, held, len(zone), limit)
		}
	}
}
