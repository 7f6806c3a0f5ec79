package purge

import (
	"os"
	"strconv"
	"testing"

	"starling/store/object"
)

// flaw is one way of weakening the protocol.
type flaw string

// The first group of flaws omits parts of the protocol. In the other flaws, the rest of the node
// breaks the protocol's rules.
const (
	noFlaw      flaw = ""
	noEpoch     flaw = "no epoch"
	noFirst     flaw = "no first verification"
	noWrites    flaw = "hint writes are not compared"
	noBoots     flaw = "boots are not compared"
	lateStamp   flaw = "the placement hash is read after the object"
	ownersFirst flaw = "owners are purged before a stale row elsewhere"
	oldEpoch    flaw = "the epoch of the first replies counts as bumped"
	lazyProof   flaw = "the verified state is not synced"

	lateDelivery   flaw = "a hint delivery continues after it was abandoned"
	ungatedHint    flaw = "a coordinator keeps hints without the gate"
	ungatedMove    flaw = "a hint that is moved is kept without the gate"
	ungatedPull    flaw = "pages of a pull are merged without the gate"
	forgetfulEpoch flaw = "a restart forgets the epoch"
)

// A run has several cycles. Each has a phase of random faults, often a calm phase in which only
// very late messages remain, a delete, and a purge with more faults.
const (
	cycles    = 4
	disorder  = 100
	purgeTime = 250
)

// simulate performs one run. It returns the violation that the oracle found, or "".
func simulate(seed uint64, f flaw) (failure string, s simStats) {
	w := newWorld(seed, f)
	for range cycles {
		w.mood(false)
		w.run(disorder)
		if w.chance(80) {
			w.calm()
		}
		if w.chance(70) {
			w.deleteAll()
		}

		w.mood(true)
		w.startRound()
		w.run(purgeTime)
	}

	if w.oracle.failure == "" && seed%10 == 0 {
		w.heal()
	}
	return w.oracle.failure, w.stats
}

func (w *world) run(steps int) {
	for range steps {
		if w.oracle.failure != "" {
			return
		}
		w.step()
	}
}

// calm delivers the messages in flight and makes the members equal.
func (w *world) calm() {
	for range 3 {
		for _, x := range w.members {
			if !x.up {
				x.start()
			}

			x.abandon()
			for range 3 {
				x.gossip()
				x.settle()
				x.deliverHint()
				for _, ref := range w.refs {
					x.exchange(ref)
				}
			}
		}
		w.drain()
	}
}

// deleteAll writes a key, which may leave hints, and then deletes all of its versions.
func (w *world) deleteAll() {
	ref := w.ref()
	x := w.members[w.rng.IntN(simMembers)]
	if !x.up || !x.owns() {
		return
	}

	if w.chance(50) {
		p := x.putWith(ref, nil, object.Sibling{})
		for range 1 + w.rng.IntN(4) {
			p.hintAtFallback(x.pl.Owners[w.rng.IntN(len(x.pl.Owners))])
		}
		if w.chance(50) {
			w.run(w.rng.IntN(40))
		}
	}

	if x.up && x.owns() {
		x.putWith(ref, x.rows[ref].Vector, object.Sibling{Tombstone: true})
	}
}

// heal delivers all messages, makes the members equal, and purges every candidate.
func (w *world) heal() {
	w.flood = true
	var last Result
	for range 6 {
		w.calm()
		x := w.members[simIndex(w.members[0].pl.Owners[0])]
		x.startRound()
		w.drain()
		if x.round.core.Step() != Done {
			x.round.timeout()
			w.drain()
		}
		last = x.round.core.Result()
	}
	w.oracle.converged(last)
}

// drain runs all tasks and delivers all messages that are due.
func (w *world) drain() {
	for busy := true; busy; {
		busy = w.deliver()
		for _, x := range w.members {
			busy = busy || len(x.tasks) > 0
			x.runTask()
		}
	}
}

// simRuns returns the number of runs in a search: PURGE_RUNS, or by default a few seconds' worth.
func simRuns(t *testing.T, runs uint64) uint64 {
	v := os.Getenv("PURGE_RUNS")
	if v == "" {
		return runs
	}

	n, err := strconv.ParseUint(v, 10, 32)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func TestPurgeNeverResurrectsOrLosesData(t *testing.T) {
	var sum simStats
	runs := simRuns(t, 120)
	for seed := range runs {
		failure, s := simulate(seed, noFlaw)
		if failure != "" {
			t.Fatalf("seed %d: %s", seed, failure)
		}
		sum.add(s)
	}

	t.Logf("%d runs: %+v", runs, sum)
	if least := int(runs) / 10; sum.purged < least || sum.pruned < least/10 ||
		sum.crashes < least || sum.rings < least || sum.late < least ||
		sum.twins < least || sum.gaps < least || sum.replaced < least {
		t.Error("the runs did not exercise the protocol")
	}
}

func (s *simStats) add(o simStats) {
	s.steps += o.steps
	s.puts += o.puts
	s.crashes += o.crashes
	s.rings += o.rings
	s.rounds += o.rounds
	s.bumped += o.bumped
	s.purged += o.purged
	s.pruned += o.pruned
	s.refused += o.refused
	s.late += o.late
	s.twins += o.twins
	s.gaps += o.gaps
	s.replaced += o.replaced
}

// The simulation must detect every flaw. Each seed is the first known counterexample. A change to
// the simulation may invalidate it, so the search continues with later seeds.
func TestSimulationDetectsWeakenedProtocol(t *testing.T) {
	for _, tc := range []struct {
		flaw flaw
		seed uint64
	}{
		{noEpoch, 1},
		{noFirst, 504},
		{noWrites, 6561},
		{noBoots, 33204},
		{lateStamp, 236},
		{ownersFirst, 140},
		{lateDelivery, 34474},
		{ungatedHint, 34},
		{ungatedMove, 44},
		{ungatedPull, 470},
		{forgetfulEpoch, 882},
		{oldEpoch, 4233},
		{lazyProof, 41},
	} {
		t.Run(string(tc.flaw), func(t *testing.T) {
			end := tc.seed + simRuns(t, 5000)
			for seed := tc.seed; seed < end; seed++ {
				failure, _ := simulate(seed, tc.flaw)
				if failure == "" {
					continue
				}
				t.Logf("seed %d: %s", seed, failure)
				if failure, _ := simulate(seed, noFlaw); failure != "" {
					t.Errorf("seed %d without the flaw: %s", seed, failure)
				}
				return
			}
			t.Errorf("no counterexample from seed %d to %d", tc.seed, end)
		})
	}
}
