package antientropy

import (
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"starling/ring"
	"starling/ring/ringtest"
)

// pairsOf counts the pairs of a ledger that match.
func pairsOf(l *ledger, match func(Pair) bool) (n int) {
	for _, p := range l.report(0) {
		if match(p) {
			n++
		}
	}
	return n
}

func holding(p Pair) bool { return p.StillEqual }

func newLedger(t testing.TB, nodes, parts int) (*ledger, *ring.View) {
	t.Helper()
	var members []ring.Member
	for i := range nodes {
		members = append(members, ring.Member{ID: nodeID(i), Weight: 100})
	}

	r, err := ring.New(ring.Config{Partitions: parts, Replicas: 3}, members)
	if err != nil {
		t.Fatal(err)
	}

	v := ringtest.NewView(r, settledEverywhere)
	l := &ledger{self: nodeID(0), interval: 10 * time.Second, periodic: true}
	l.update(v, 0)

	for _, p := range l.peers {
		l.observePeer(0, p.id, true, 1)
	}

	return l, v
}

// proveAll marks every pair in the ledger as proven equal.
func proveAll(l *ledger, now time.Duration) {
	for _, peer := range l.peers {
		due, generation := l.takeDue(now, peer.id, nil)
		for ; len(due) > 0; due, generation = l.takeDue(now, peer.id, nil) {
			for _, p := range due {
				l.recordResult(now, exchangeResult{
					peer:       peer.id,
					partition:  p,
					generation: generation,
					began:      now,
					outcome:    outcomeEqual,
				})
			}
		}

		for i := range peer.pairs {
			l.recordComparison(now, peer.id, peer.pairs[i].partition, true)
		}
	}
}

// Each pair of owners has exactly one initiator, and all nodes initiate about equally many pairs.
func TestEachPairHasOneInitiator(t *testing.T) {
	begun := map[ring.NodeID]int{}
	_, v := newLedger(t, 5, 1024)
	for p := range uint32(1024) {
		owners := v.Placement(int(p)).Owners
		for i, a := range owners {
			for _, b := range owners[i+1:] {
				if isInitiator(p, a, b) == isInitiator(p, b, a) {
					t.Fatalf("partition %d: %s and %s have the same initiator flag: %v", p, a, b, isInitiator(p, a, b))
				}
				if isInitiator(p, a, b) {
					begun[a]++
				} else {
					begun[b]++
				}
			}
		}
	}

	for id, n := range begun {
		if n < 3*1024/5*8/10 || n > 3*1024/5*12/10 {
			t.Errorf("%s begins %d exchanges", id, n)
		}
	}
}

// Periodic comparisons run once per interval, and are spread across it.
func TestComparisonsSpreadOverTheInterval(t *testing.T) {
	for _, interval := range []time.Duration{10 * time.Millisecond, 10 * time.Second, 24 * time.Hour} {
		for _, now := range []time.Duration{0, 1, interval - 1, interval, 1000*interval + 12345} {
			var perTenth [10]int
			for p := range uint32(1000) {
				at := nextScheduled(now, p, interval)
				if at <= now || at > now+interval {
					t.Fatalf("at %v, partition %d of interval %v: next turn at %v", now, p, interval, at)
				}
				if again := nextScheduled(at, p, interval); again != at+interval {
					t.Fatalf("the turn after %v is %v", at, again)
				}
				perTenth[(at-now-1)*10/interval]++
			}

			for _, n := range perTenth {
				if n < 80 || n > 120 {
					t.Fatalf("interval %v: %v comparisons in each tenth", interval, perTenth)
				}
			}
		}
	}
}

func TestReplyFromEarlierGenerationProvesNothing(t *testing.T) {
	l, _ := newLedger(t, 3, 8)
	peer := nodeID(1)
	due, generation := l.takeDue(0, peer, nil)
	l.observePeer(1, peer, true, 2) // The peer restarted during the comparison.
	l.recordResult(2, exchangeResult{peer: peer, partition: due[0], generation: generation, outcome: outcomeEqual})
	if n := pairsOf(l, holding); n != 0 {
		t.Fatalf("%d pairs count as equal because of a reply from before the restart", n)
	}

	again, generation := l.takeDue(3, peer, nil)
	if !slices.Equal(again, due) {
		t.Fatalf("due %v, want %v again", again, due)
	}

	l.recordResult(4, exchangeResult{
		peer:       peer,
		partition:  due[0],
		generation: generation,
		began:      3,
		outcome:    outcomeEqual,
	})

	if n := pairsOf(l, holding); n != 1 {
		t.Fatalf("%d pairs hold, want 1", n)
	}
}

func TestProofOutlastsAPostponedComparison(t *testing.T) {
	for _, tt := range []struct {
		outcome  outcome
		differed bool
		times    int
		holds    bool
	}{
		{outcomeBusy, false, 30, true},
		{outcomeBusy, true, 1, false},
		{outcomeRejected, false, toleratedRejections, true},
		{outcomeRejected, false, toleratedRejections + 1, false},
		{outcomeRejected, true, 1, false},
	} {
		l, _ := newLedger(t, 3, 8)
		proveAll(l, 0)
		peer := l.peers[0]
		for range tt.times {
			l.recordResult(time.Minute, exchangeResult{
				peer:       peer.id,
				generation: peer.generation,
				began:      time.Minute,
				outcome:    tt.outcome,
				differed:   tt.differed,
			})
		}

		if got := l.report(time.Minute)[0]; got.StillEqual != tt.holds || got.Age != time.Minute {
			t.Errorf("after %+v, the report is %+v, want StillEqual=%v and an age of 1m", tt, got, tt.holds)
		}
	}
}

func TestProofInvalidation(t *testing.T) {
	peer := nodeID(1)
	for name, tc := range map[string]struct {
		event func(l *ledger, v *ring.View)
		holds bool
	}{
		"nothing":       {func(*ledger, *ring.View) {}, true},
		"the same boot": {func(l *ledger, _ *ring.View) { l.observePeer(5, peer, true, 1) }, true},
		"down":          {func(l *ledger, _ *ring.View) { l.observePeer(5, peer, false, 1) }, false},
		"down and back": {
			func(l *ledger, _ *ring.View) { l.observePeer(5, peer, false, 1); l.observePeer(6, peer, true, 1) },
			false,
		},
		"restarted":  {func(l *ledger, _ *ring.View) { l.observePeer(5, peer, true, 2) }, false},
		"other peer": {func(l *ledger, _ *ring.View) { l.observePeer(5, nodeID(2), false, 1) }, true},
		"found equal while it is down": {func(l *ledger, _ *ring.View) {
			l.observePeer(5, peer, false, 1)
			for p := range uint32(8) {
				l.recordComparison(6, peer, p, true)
			}
		}, false},
		"found to differ": {func(l *ledger, _ *ring.View) {
			for p := range uint32(8) {
				l.recordComparison(5, peer, p, false)
			}
		}, false},
		"same view, new epoch": {
			func(l *ledger, v *ring.View) { l.update(ringtest.NewViewAtEpoch(v.Ring(), 9, settledEverywhere), 5) },
			true,
		},
		"ownership lost and regained": {func(l *ledger, v *ring.View) {
			l.update(ringtest.NewView(v.Ring(), func(id ring.NodeID, _ int) bool { return id != peer }), 5)
			l.update(v, 6)
			l.observePeer(6, peer, true, 1)
		}, false},
	} {
		l, v := newLedger(t, 3, 8)
		proveAll(l, 1)
		if n := pairsOf(l, holding); n != 16 {
			t.Fatalf("initially %d of 16 pairs count as equal", n)
		}

		tc.event(l, v)
		n := pairsOf(l, func(p Pair) bool { return p.Peer == peer && p.StillEqual })
		if n != map[bool]int{true: 8}[tc.holds] {
			t.Errorf("%s: %d of 8 pairs count as equal", name, n)
		}
		if n := pairsOf(l, func(p Pair) bool { return p.Peer != peer && p.StillEqual }); n != 8 &&
			name != "other peer" {
			t.Errorf("%s: %d of 8 pairs with another peer count as equal", name, n)
		}
		if _, open := l.oldest(7); tc.holds && open != 0 && name != "other peer" || !tc.holds && open != 8 {
			t.Errorf("%s: %d open pairs", name, open)
		}
	}
}

// In an idle, healthy cluster, a pair is due once per interval. An inconclusive comparison is
// retried with backoff, but the comparison after a first repair is immediate.
func TestRetriesBackOff(t *testing.T) {
	l, _ := newLedger(t, 3, 8)
	peer := nodeID(1)
	proveAll(l, 0)
	l.observePeer(0, peer, false, 1)
	l.observePeer(0, peer, true, 1)

	now := time.Duration(0)
	var pauses []time.Duration
	for range 10 {
		due, generation := l.takeDue(now, peer, nil)
		partition := due[0]
		l.recordResult(now, exchangeResult{
			peer:       peer,
			partition:  partition,
			generation: generation,
			outcome:    outcomeVanished,
		})

		p := l.peer(peer).find(partition)
		pauses = append(pauses, p.due-now)
		now = p.due
	}

	if pauses[0] != 0 || pauses[1] != 2*retryPause || pauses[2] != 4*retryPause ||
		pauses[9] != l.interval || !slices.IsSorted(pauses) {
		t.Errorf("pauses %v", pauses)
	}

	l.backOff(now, peer)
	l.backOff(now, peer)
	if due, _ := l.takeDue(now+retryPause, peer, nil); len(due) != 0 {
		t.Error("a peer that failed twice is asked again after one pause")
	}
	if due, _ := l.takeDue(now+2*retryPause, peer, nil); len(due) == 0 {
		t.Error("a peer that failed is not asked again")
	}
}

// Waiting peers are served least recently served first, and at most MaxPeers at a time.
func TestPeersAreScheduledInRotation(t *testing.T) {
	l, _ := newLedger(t, 6, 64)
	served := map[ring.NodeID]int{}
	now := time.Duration(0)
	for range 50 {
		now++
		began := slices.Clone(l.begin(now))
		if len(began) != MaxPeers || len(l.begin(now)) != 0 {
			t.Fatalf("%d passes began, and then more", len(began))
		}

		for _, id := range began {
			now++
			served[id]++
			l.end(now, id)
		}
	}

	for id, n := range served {
		if n != 20 {
			t.Errorf("%s had %d turns of 100 among 5 peers", id, n)
		}
	}

	if len(served) != 5 {
		t.Errorf("%d peers had turns", len(served))
	}
}

func TestPeerWithDroppedHintsIsRepairedFirst(t *testing.T) {
	l, _ := newLedger(t, 5, 64)
	proveAll(l, 0)

	// By ID and by the time of the last pass, this peer would come last.
	peer := l.peers[len(l.peers)-1]
	peer.lastPassAt = time.Second

	var partition uint32
	for _, p := range peer.pairs {
		if p.initiator {
			partition = p.partition
		}
	}

	l.hintDropped(peer.id, partition)
	now := 2 * l.interval
	if first := l.begin(now); first[0] != peer.id {
		t.Errorf("passes begin with %v, want %v first", first, peer.id)
	}

	_, generation := l.takeDue(now, peer.id, nil)
	for _, step := range []struct {
		outcome outcome
		want    int64
	}{{outcomeFailed, 1}, {outcomeUnfinished, 1}, {outcomeRepaired, 0}} {
		l.recordResult(now, exchangeResult{
			peer:       peer.id,
			partition:  partition,
			generation: generation,
			outcome:    step.outcome,
		})

		if got := l.droppedHints(); got != step.want {
			t.Errorf("after an exchange that ended as %s, %d hints count as dropped, want %d",
				outcomeNames[step.outcome], got, step.want)
		}
	}
}

func TestRepairEndsAfterItsPairsAreRemoved(t *testing.T) {
	l, v := newLedger(t, 3, 8)
	if err := l.startRepair(1, time.Time{}, RepairRequest{Node: nodeID(1)}); err != nil || !l.repair.running() {
		t.Fatal(err)
	}

	l.update(ringtest.NewView(v.Ring(), func(id ring.NodeID, p int) bool { return id != nodeID(1) || p < 2 }), 2)
	if s := l.repair.status(); !s.Running || s.PairsTotal != 1 {
		t.Errorf("with one pair left: %+v", s)
	}

	l.update(ringtest.NewView(v.Ring(), func(id ring.NodeID, _ int) bool { return id != nodeID(1) }), 3)
	if s := l.repair.status(); s.Running || s.PairsTotal != 0 {
		t.Errorf("with none left: %+v", s)
	}
}

func TestPartitionIsExchangedWithOneOwnerAtATime(t *testing.T) {
	l, _ := newLedger(t, 3, 8)
	a, b := nodeID(1), nodeID(2)
	check := func(what string, got, want bool) {
		t.Helper()
		if got != want {
			t.Errorf("%s: %v, want %v", what, got, want)
		}
	}
	check("the first", l.reserve(10, 3, a, 20), true)
	check("another", l.reserve(11, 3, b, 21), false)
	check("another partition", l.reserve(11, 4, b, 21), true)

	l.release(12, 3, b)
	check("released by another", l.reserve(13, 3, b, 36), false)
	check("the same again", l.reserve(27, 3, a, 37), true)

	l.recordComparison(28, a, 3, true)
	check("after equality", l.reserve(28, 3, b, 38), true)
	check("after it ran out", l.reserve(50, 3, a, math.MaxInt64), true)

	l.observePeer(51, a, false, 1)
	check("while its owner is down", l.reserve(52, 3, b, 60), true)
	l.hold([]uint32{5, 1 << 31}, 100)
	check("held", l.reserve(99, 5, a, 110), false)
	check("held no more", l.reserve(100, 5, a, 110), true)
	check("no such partition", l.reserve(0, 1<<31, a, 10), false)
}

// BenchmarkIdleLook measures the cost per tick in an idle cluster of typical size.
func BenchmarkIdleLook(b *testing.B) {
	for _, nodes := range []int{5, 50} {
		b.Run(fmt.Sprint(nodes), func(b *testing.B) {
			l, v := newLedger(b, nodes, 1024)
			proveAll(l, 0)
			for _, peer := range l.peers {
				for i := range peer.pairs {
					peer.pairs[i].due = math.MaxInt64
				}
			}

			b.ReportAllocs()
			for b.Loop() {
				l.update(v, 1)
				for _, p := range l.peers {
					l.observePeer(1, p.id, true, 1)
				}
				l.begin(1)
			}
		})
	}
}

func TestReplicaIsVerifiedByAllOtherOwners(t *testing.T) {
	l, v := newLedger(t, 3, 8)
	l.recordComparison(0, nodeID(1), 5, true)
	l.recordComparison(0, nodeID(2), 5, false)
	if l.verified(v.Placement(5)) {
		t.Error("verified by one owner of two")
	}

	l.recordComparison(0, nodeID(2), 5, true)
	l.observePeer(0, nodeID(2), false, 1) // Later changes of other peers do not matter.
	if !l.verified(v.Placement(5)) || l.verified(v.Placement(6)) {
		t.Errorf("verified: partition 5 %v, partition 6 %v", l.verified(v.Placement(5)), l.verified(v.Placement(6)))
	}
}
