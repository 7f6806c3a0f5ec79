package ring

import (
	"fmt"
	"math/bits"
	"slices"
	"testing"

	"starling/internal/skiptest"
)

// modelNodes is the size of the exhaustive model: all views that this many nodes can have of one
// partition.
const modelNodes = 5

// lists holds the lists of a placement, and the in-sync nodes that they derive from, as bit sets.
type lists struct{ settled, owners, pending, outgoing uint }

func (l lists) writers() uint { return l.owners | l.pending | l.outgoing }
func (l lists) extra() int    { return bits.OnesCount(l.pending | l.outgoing) }

// allLists returns the placements of NewView for every order of the nodes, number of targets and
// set of in-sync nodes.
func allLists(t *testing.T, replicas int) []lists {
	members := mustNew(t, Config{1, replicas}, equals(1, modelNodes)).members
	number := map[NodeID]uint{}
	ids := make([]NodeID, modelNodes)
	for i, m := range members {
		ids[i], number[m.ID] = m.ID, 1<<i
	}

	set := func(ids []NodeID) (s uint) {
		for _, id := range ids {
			s |= number[id]
		}
		return s
	}

	seen := map[lists]bool{}
	var all []lists
	permute(modelNodes, func(order []uint16) {
		for width := range replicas + 1 {
			r := &Ring{cfg: Config{1, replicas}, members: members, ids: ids, width: width, order: order}
			for settled := range uint(1 << modelNodes) {
				pl := NewView(r, func(id NodeID, _ int) bool { return number[id]&settled != 0 }).Placement(0)
				l := lists{settled, set(pl.Owners), set(pl.Pending), set(pl.Outgoing)}
				if !seen[l] {
					seen[l] = true
					all = append(all, l)
				}
			}
		}
	})

	return all
}

// permute calls use with every order of the numbers below n.
func permute(n int, use func([]uint16)) {
	order := make([]uint16, 0, n)
	var extend func()
	extend = func() {
		if len(order) == n {
			use(order)
			return
		}

	next:
		for i := range uint16(n) {
			for _, taken := range order {
				if taken == i {
					continue next
				}
			}
			order = append(order, i)
			extend()
			order = order[:len(order)-1]
		}
	}
	extend()
}

// missed looks for a read that misses a write: R+W > N, the write acknowledged by W+extra of the
// writers, the read answered by R of the voters, none of whom acknowledged.
func missed(replicas int, writers uint, extra int, voters uint) error {
	for w := 1; w <= replicas; w++ {
		r := replicas + 1 - w
		for acks := range uint(1 << modelNodes) {
			if acks&^writers == 0 && bits.OnesCount(acks) == w+extra && bits.OnesCount(voters&^acks) >= r {
				return fmt.Errorf("W=%d acknowledged by %05b, R=%d answered by %05b", w, acks, r, voters&^acks)
			}
		}
	}

	return nil
}

// TestQuorumsOverlap checks the two statements of doc.go over all pairs of placements.
func TestQuorumsOverlap(t *testing.T) {
	for replicas := 1; replicas <= 3; replicas++ {
		all := allLists(t, replicas)
		for _, write := range all {
			for _, read := range all {
				// If the reader's view is older, each node that has changed its bit since rejects
				// the read, because its placement hash differs.
				err := missed(replicas, write.writers(), write.extra(), read.owners&^(read.settled^write.settled))
				if err != nil {
					t.Fatalf("N=%d, written under %05b, read under the older %05b: %v", replicas, write, read, err)
				}

				// If the reader's view is newer, each node that has become in sync since was
				// pending in the writer's view.
				if read.settled&^write.settled&^write.pending != 0 {
					continue
				}
				if err := missed(replicas, write.writers(), write.extra(), read.owners); err != nil {
					t.Fatalf("N=%d, written under %05b, read under the newer %05b: %v", replicas, write, read, err)
				}
			}
		}
	}
}

// If writes skipped outgoing nodes, a ring change could hide an acknowledged write.
func TestWritesMustIncludeOutgoingNodes(t *testing.T) {
	all := allLists(t, 3)
	for _, write := range all {
		for _, read := range all {
			if read.settled == write.settled &&
				missed(3, write.owners|write.pending, bits.OnesCount(write.pending), read.owners) != nil {
				return
			}
		}
	}
	t.Error("no read misses a write that spares the outgoing nodes: are they needed?")
}

// A pending node that a majority C of the owners has confirmed, and that then copies from them,
// misses no write to a majority W by a coordinator that was unaware of it.
func TestConfirmedPendingNodeMissesNoWrite(t *testing.T) {
	for n := 1; n <= MaxReplicas; n++ {
		owners := uint(1)<<n - 1
		for confirmed := range owners + 1 {
			for acks := range owners + 1 {
				if bits.OnesCount(confirmed) <= n/2 || bits.OnesCount(acks) <= n/2 {
					continue
				}
				if acks&confirmed == 0 {
					t.Errorf("N=%d: an earlier write, acknowledged by %b, is not copied from %b", n, acks, confirmed)
				}
				if bits.OnesCount(owners&^confirmed) > n/2 {
					t.Errorf("N=%d: a later write is not rejected by enough of %b", n, confirmed)
				}
			}
		}
	}
}

// eachSmallView calls check with every view of one partition that up to five nodes can have, apart
// from the order of the nodes.
func eachSmallView(t *testing.T, check func(*View)) {
	states := []MemberPartitions{{}, {InSync: []byte{1}}, {Bootstrapping: []byte{1}}, {Behind: []byte{1}}}

	for replicas := 1; replicas <= modelNodes; replicas++ {
		r := *mustNew(t, Config{1, replicas}, equals(1, modelNodes))
		seen := map[[6]int]bool{}

		for code := range (replicas + 1) << (2 * modelNodes) {
			r.width = code >> (2 * modelNodes)
			v := NextView(nil, &r, 0, func(id NodeID) MemberPartitions {
				return states[code>>(2*slices.Index(r.ids, id))&3]
			})

			pl := v.Placement(0)
			shape := [6]int{
				r.width, len(pl.Owners), len(pl.Pending), len(pl.Learners), len(pl.Outgoing), v.countBehind(0),
			}
			if seen[shape] {
				continue
			}
			seen[shape] = true

			for loss := range MajorityLost + 1 {
				v = v.WithLogLosses(map[int]LogLoss{0: loss})
				check(v)
				check(v.WithLostData(true))
				check(v.WithLostData(true).WithPartitionsInDoubt([]int{0}))
			}
		}
	}
}

// The quorum of each purpose agrees with plain arithmetic, for every set of nodes in every small
// view.
func TestQuorumsMatchArithmetic(t *testing.T) {
	skiptest.Slow(t)

	var bit [256]int // indexed by the first byte of an ID
	for i, id := range names(1, modelNodes) {
		bit[id[0]] = 1 << i
	}

	eachSmallView(t, func(v *View) {
		for set := range 1 << modelNodes {
			checkArithmetic(t, v, func(id NodeID) bool { return set&bit[id[0]] != 0 })
		}
	})
}

func checkArithmetic(t *testing.T, v *View, has func(NodeID) bool) {
	pl, n, loss := v.Placement(0), v.ring.cfg.Replicas, v.LogLoss(0)
	count := func(ids []NodeID) (votes int) {
		for _, id := range ids {
			if has(id) {
				votes++
			}
		}
		return votes
	}

	check := func(purpose string, q Quorum, isEnough, inDoubt bool) {
		if q.IsMetBy(has) != isEnough || (q.Spare(has) >= 0) != isEnough || q.InDoubt != inDoubt {
			t.Fatalf("N=%d, %+v, log loss %d: the quorum for a %s is %+v, want enough: %v, in doubt: %v",
				n, pl, loss, purpose, q, isEnough, inDoubt)
		}
	}

	owners, extra := len(pl.Owners), len(pl.Pending)-len(pl.Learners)+len(pl.Outgoing)
	ownerVotes, writerVotes := count(pl.Owners), count(pl.Replicas())-count(pl.Learners)
	isShort, hasLostOwners := owners < n, len(v.inDoubt) > 0
	survivesLoss := func(ids []NodeID) bool { return loss != MinorityLost || count(ids) == len(ids) }

	// meetsWrite reports whether the set is enough for a write that needs w(m) votes of m owners.
	meetsWrite := func(w func(m int) int) bool {
		if isShort && extra > 0 {
			return ownerVotes >= w(owners) && writerVotes >= w(owners+1)+extra-1
		}
		return writerVotes >= w(owners)+extra
	}

	readers := pl.Owners
	if len(pl.Outgoing) > 0 && owners%2 == 1 && owners < n-1 {
		readers = append(pl.Owners, pl.Outgoing[0])
	}

	for _, size := range []Size{1, 2, 3, Majority, All} {
		for primary := range 3 {
			d := Demand{Size: size, Owners: primary}
			w := func(m int) int { return max(size.of(m), primary) }
			isEnough := meetsWrite(w) && ownerVotes >= primary
			check("strict write", pl.LiveWriteQuorum(d, has), isEnough, false)
			check("strict read", v.ReadQuorum(pl, d),
				count(readers) >= max(size.of(len(readers)), primary) && survivesLoss(readers), loss == MajorityLost)

			d.IsSloppy = true
			check("sloppy write with all nodes up", pl.LiveWriteQuorum(d, pl.IsReplica), isEnough, false)

			mayBeLowered := size != All && primary == 0 && w(owners) <= owners
			check("sloppy write with the others down", pl.LiveWriteQuorum(d, has),
				isEnough || mayBeLowered && writerVotes >= w(owners), false)

			check("sloppy read", v.ReadQuorum(pl, d),
				ownerVotes >= max(size.of(owners), primary) && survivesLoss(pl.Owners), loss == MajorityLost)
		}
	}

	hasMajority, canWrite := 2*ownerVotes > owners, meetsWrite(Majority.of)
	check("fence", pl.OwnerMajority(), hasMajority, false)
	check("bootstrap", v.BootstrapQuorum(pl), hasMajority && survivesLoss(pl.Owners), loss == MajorityLost)
	check("release", v.ReleaseQuorum(pl), hasMajority && ownerVotes >= min(owners, n-1), false)
	check("register", v.ConsensusQuorum(pl), canWrite, hasLostOwners || loss != QuorumIntact)
	check("ballot", v.SettleQuorum(pl), canWrite && survivesLoss(pl.Writers()), loss == MajorityLost)
	check("write-back", pl.WriteBackQuorum(v.ReadQuorum(pl, Demand{Size: Majority})),
		canWrite && survivesLoss(pl.Writers()), false)
	check("moved hint", v.HintQuorum(pl, v.ring.ids), 2*count(v.ring.ids) > max(owners, v.ring.width), false)

	inSync := pl.Owners
	if isShort {
		inSync = slices.Concat(pl.Owners, pl.Outgoing)
	}

	formerOwners := max(1, min(len(inSync)+v.countBehind(0), n), v.ring.width)
	check("repair", v.RepairQuorum(pl), 2*count(inSync) >= formerOwners, isShort && v.hasLostData)

	isAtRest := !isShort || !pl.IsMoving() && !v.hasLostData && v.countBehind(0) == 0
	check("backup", v.BackupQuorum(pl), 2*ownerVotes >= max(1, owners) && (isAtRest || 2*count(inSync) > len(readers)),
		hasLostOwners || loss == MajorityLost)
}
