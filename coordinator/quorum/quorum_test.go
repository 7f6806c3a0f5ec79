package quorum

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"starling/ring"
	"starling/store/object"
	"starling/store/version"
)

// nodes returns n distinct IDs.
func nodes(n int) (ids []ring.NodeID) {
	for i := range n {
		ids = append(ids, ring.NodeID{byte(1 + i)})
	}
	return ids
}

// A putCase describes a put to a partition with the given numbers of owners and pending nodes.
type putCase struct {
	Owners, Extra, W, PW, Self int
	Hints, Sloppy, Fallback    bool
}

func newPut(c putCase) *Put {
	ids := nodes(c.Owners + c.Extra)
	pl := ring.Placement{Owners: ids[:c.Owners], Pending: ids[c.Owners:]}
	q := pl.WriteQuorum(ring.Demand{Size: ring.Size(c.W), Owners: c.PW})

	return new(NewPut(PutConfig{Quorum: q, Hints: c.Hints, Sloppy: c.Sloppy, Self: c.Self, Fallback: c.Fallback}))
}

// A getCase describes a get from a partition with the given number of owners.
type getCase struct {
	Owners, R, PR int
	Order         []int
	Session       version.Vector
}

func newGet(c getCase) *Get {
	q := ring.Quorum{Voters: nodes(c.Owners), Needed: c.R, Owners: c.Owners, OwnersNeeded: c.PR}
	return new(NewGet(GetConfig{Quorum: q, Order: c.Order, Session: c.Session}))
}

// modelReplica is the reference model's state of one replica. Only the first report counts.
type modelReplica struct {
	own     byte // 0, 'a'ck or 'f'ail
	hint    byte // 0, 'c'ounted, 'k'ept or 'n'one
	excused bool
}

// TestPutMatchesReferenceModel drives the core with random reports and compares every result with
// one computed from scratch from the list of reports.
func TestPutMatchesReferenceModel(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	seen := map[Status]int{}
	for round := range 40000 {
		cfg := putCase{Owners: 1 + rng.IntN(5), Extra: rng.IntN(3)}
		cfg.W, cfg.PW = 1+rng.IntN(cfg.Owners+1), rng.IntN(cfg.Owners+2)
		cfg.Self = rng.IntN(cfg.Owners)
		cfg.Hints = rng.IntN(4) > 0
		cfg.Sloppy = cfg.Hints && rng.IntN(3) > 0
		cfg.Fallback = cfg.Sloppy && rng.IntN(4) == 0
		n := cfg.Owners + cfg.Extra
		p := newPut(cfg)
		told := make([]modelReplica, n)
		want := Waiting

		for step := 0; step <= 4*n; step++ {
			if want == Waiting {
				want = modelPut(cfg, told)
			}
			if got := p.Status(); got != want {
				t.Fatalf("round %d: %+v after %+v: verdict %v, want %v", round, cfg, told, got, want)
			}
			if got := p.Progress().Received; cfg.PW == 0 && got != modelVotes(cfg, told) {
				t.Fatalf("round %d: %+v after %+v: received %d", round, cfg, told, got)
			}

			seen[want]++
			report(p, told, rng.IntN(n), rng.IntN(12))
		}
	}

	if seen[Done] < 1000 || seen[Impossible] < 1000 || seen[Waiting] < 1000 {
		t.Fatalf("the rounds do not reach every verdict: %v", seen)
	}
}

// report passes the same report to the core and to the reference model.
func report(p *Put, told []modelReplica, i, what int) {
	first := func(at *byte, v byte) {
		if *at == 0 {
			*at = v
		}
	}
	switch what {
	case 0, 1, 2, 3, 4:
		p.Ack(i)
		first(&told[i].own, 'a')
	case 5, 6, 7:
		p.Fail(i)
		first(&told[i].own, 'f')
	case 8, 9:
		p.Hint(i)
		first(&told[i].hint, 'c')
	case 10:
		p.HintWithoutVote(i)
		first(&told[i].hint, 'k')
	default:
		p.NoHint(i)
		first(&told[i].hint, 'n')
	}
}

func modelVotes(cfg putCase, told []modelReplica) int {
	votes := 0
	for _, r := range told {
		if r.own == 'a' || (cfg.Sloppy && r.hint == 'c') {
			votes++
		}
	}
	return votes
}

func modelPut(cfg putCase, told []modelReplica) Status {
	votes := modelVotes(cfg, told)
	open := 0
	ownerAcks := 0
	ownerOpen := 0
	owed := false

	for i, r := range told {
		mayBeHinted := cfg.Hints && cfg.Sloppy && r.hint == 0 && !r.excused
		if hasVote := r.own == 'a' || (cfg.Sloppy && r.hint == 'c'); !hasVote && (r.own == 0 || mayBeHinted) {
			open++
		}
		if i < cfg.Owners && r.own == 'a' {
			ownerAcks++
		}
		if i < cfg.Owners && r.own == 0 {
			ownerOpen++
		}
		if cfg.Hints && r.own == 'f' && !r.excused {
			owed = owed || r.hint == 0
		}
	}

	self := told[cfg.Self]
	selfDone, selfFailed := self.own == 'a', self.own == 'f'
	if cfg.Fallback {
		selfDone, selfFailed = self.hint == 'c', self.hint == 'n'
	}

	need := max(cfg.W, cfg.PW) + cfg.Extra
	switch {
	case selfFailed, votes+open < need, ownerAcks+ownerOpen < cfg.PW:
		return Impossible
	case selfDone && votes >= need && ownerAcks >= cfg.PW && !owed:
		return Done
	default:
		return Waiting
	}
}

// Each test below lists the events of a put in order.

func TestPutWaitsForPendingHint(t *testing.T) {
	p := newPut(putCase{Owners: 3, W: 2, Hints: true, Sloppy: true})
	p.Ack(0)
	p.Fail(2)
	p.Ack(1)
	wantPut(t, p, Waiting)

	p.Hint(2)
	wantPut(t, p, Done)
	if !p.Hinted(2) || p.Hinted(1) || p.Progress().Received != 3 {
		t.Fatalf("hinted %v %v, received %d", p.Hinted(2), p.Hinted(1), p.Progress().Received)
	}
}

func TestPutWithoutAHintFailsOnlyIfItNeedsTheVote(t *testing.T) {
	for w, want := range map[int]Status{2: Done, 3: Impossible} {
		p := newPut(putCase{Owners: 3, W: w, Hints: true, Sloppy: true})
		p.Ack(0)
		p.Fail(2)
		p.NoHint(2)
		p.Ack(1)
		wantPut(t, p, want)
	}
}

func TestHintsCountTowardsWOnly(t *testing.T) {
	sloppy := newPut(putCase{Owners: 3, W: 2, Hints: true, Sloppy: true})
	strict := newPut(putCase{Owners: 3, W: 2, Hints: true})
	primary := newPut(putCase{Owners: 3, W: 2, PW: 2, Hints: true, Sloppy: true})
	for _, p := range []*Put{sloppy, strict, primary} {
		p.Ack(0)
		p.Fail(1)
		p.Hint(1)
		p.Fail(2)
		p.Hint(2)
	}
	wantPut(t, sloppy, Done)
	wantPut(t, strict, Impossible)
	wantPut(t, primary, Impossible)
}

func TestHintOnReplicaIsNotAVote(t *testing.T) {
	p := newPut(putCase{Owners: 3, W: 2, Hints: true, Sloppy: true})
	p.Ack(0)
	p.Fail(1)
	p.HintWithoutVote(1)
	p.Fail(2)
	wantPut(t, p, Waiting)

	p.HintWithoutVote(2)
	wantPut(t, p, Impossible)
}

func TestFallbackCoordinatorCountsItsOwnHint(t *testing.T) {
	p := newPut(putCase{Owners: 3, W: 1, Hints: true, Sloppy: true, Fallback: true})
	for i := range 3 {
		p.Fail(i)
	}
	wantPut(t, p, Waiting)

	p.HintWithoutVote(1)
	p.HintWithoutVote(2)
	wantPut(t, p, Waiting)

	p.Hint(0)
	wantPut(t, p, Done)
}

func TestPutDoesNotWaitForSkippedHint(t *testing.T) {
	p := newPut(putCase{Owners: 3, W: 2, Hints: true, Sloppy: true})
	p.SkipHint(2)
	p.Fail(2)
	p.Ack(0)
	p.Ack(1)
	wantPut(t, p, Done)
}

func TestLateAckReplacesTheHint(t *testing.T) {
	p := newPut(putCase{Owners: 3, W: 3, Hints: true, Sloppy: true})
	p.Ack(0)
	p.Hint(1)
	p.Ack(1)
	if p.Progress().Received != 2 || p.Hinted(1) {
		t.Fatalf("one replica voted twice: received %d", p.Progress().Received)
	}
	wantPut(t, p, Waiting)
}

func wantPut(t *testing.T, p *Put, want Status) {
	t.Helper()
	if got := p.Status(); got != want {
		t.Fatalf("verdict %v, want %v", got, want)
	}
}

func obj(a version.Actor, seq uint64) object.Object {
	d := version.Dot{Actor: a, Seq: seq}
	o, err := object.Object{}.Update(nil, object.Sibling{Dot: d, Value: []byte("v")}, object.Limits{})
	if err != nil {
		panic(err)
	}
	return o
}

func askAll(g *Get) []int {
	var who []int
	for i, ok := g.Next(); ok; i, ok = g.Next() {
		who = append(who, i)
	}
	return who
}

func wantAsked(t *testing.T, g *Get, want ...int) {
	t.Helper()
	if got := askAll(g); fmt.Sprint(got) != fmt.Sprint(want) {
		t.Fatalf("asked %v, want %v", got, want)
	}
}

func wantVerdict(t *testing.T, g *Get, want Status) {
	t.Helper()
	if got := g.Status(); got != want {
		t.Fatalf("verdict %v, want %v", got, want)
	}
}

// Each test below lists the events of a get in order.

func TestGetQueriesOnlyRNodes(t *testing.T) {
	g := newGet(getCase{Owners: 3, Order: []int{2, 0, 1}, R: 2})
	wantAsked(t, g, 2, 0)
	wantVerdict(t, g, Waiting)

	g.Reply(2, obj(7, 1))
	wantAsked(t, g)
	wantVerdict(t, g, Waiting)

	g.Reply(0, obj(7, 1))
	wantVerdict(t, g, Done)
	wantAsked(t, g)
	if s := g.Stale(); len(s) != 0 {
		t.Fatalf("stale %v, want none", s)
	}
}

func TestGetReplacesAFailedOwner(t *testing.T) {
	g := newGet(getCase{Owners: 3, Order: []int{0, 1, 2}, R: 2})
	wantAsked(t, g, 0, 1)
	g.Fail(1)
	wantAsked(t, g, 2)

	g.Reply(0, obj(7, 1))
	wantVerdict(t, g, Waiting)
	g.Fail(2)
	wantVerdict(t, g, Impossible)
	if g.Received() != 1 {
		t.Fatalf("received %d, want 1", g.Received())
	}
}

func TestGetHedgesSlowOwner(t *testing.T) {
	g := newGet(getCase{Owners: 3, Order: []int{0, 1, 2}, R: 2})
	wantAsked(t, g, 0, 1)
	g.Reply(0, obj(7, 1))
	g.Hedge(1)
	wantAsked(t, g, 2)

	g.Hedge(2)
	wantAsked(t, g) // No replica is left to query.
	g.Reply(2, obj(8, 1))
	wantVerdict(t, g, Done)

	g.Reply(1, obj(9, 1)) // A late reply is merged, but not counted twice.
	g.Reply(1, obj(9, 2))
	if g.Received() != 3 {
		t.Fatalf("received %d, want 3", g.Received())
	}
}

func TestGetListsStaleOwners(t *testing.T) {
	old, fresh := obj(7, 1), obj(8, 5)
	both := object.Merge(old, fresh)
	g := newGet(getCase{Owners: 3, Order: []int{0, 1, 2}, R: 3})
	wantAsked(t, g, 0, 1, 2)

	g.Reply(1, both)
	g.Reply(0, old)
	g.Reply(2, object.Object{})
	wantVerdict(t, g, Done)
	if got := fmt.Sprint(g.Stale()); got != "[0 2]" {
		t.Fatalf("stale %v, want [0 2]", got)
	}
	if !g.Merged().Equal(both) {
		t.Fatalf("merged %v, want %v", g.Merged(), both)
	}
}

func TestGetHonorsSessionContext(t *testing.T) {
	old, fresh := obj(7, 1), obj(7, 2)
	g := newGet(getCase{Owners: 3, Order: []int{0, 1, 2}, R: 1, Session: fresh.Vector})
	wantAsked(t, g, 0)

	g.Reply(0, old)
	wantVerdict(t, g, Waiting)
	wantAsked(t, g, 1)

	g.Fail(1)
	wantAsked(t, g, 2)
	g.Reply(2, fresh)
	wantVerdict(t, g, Done)

	g = newGet(getCase{Owners: 2, Order: []int{0, 1}, R: 1, Session: fresh.Vector})
	wantAsked(t, g, 0)
	g.Reply(0, old)
	wantAsked(t, g, 1)

	g.Reply(1, object.Object{})
	wantVerdict(t, g, NotVisible)
}

func TestGetWithTooFewOwnersIsImpossible(t *testing.T) {
	wantVerdict(t, newGet(getCase{R: 1}), Impossible)
	wantVerdict(t, newGet(getCase{Owners: 2, Order: []int{0, 1}, R: 3}), Impossible)
}

func TestFallbackVotesOnlyWithHints(t *testing.T) {
	g := newGet(getCase{Owners: 3, Order: []int{0, 3, 4, 1, 2}, R: 2})
	wantAsked(t, g, 0, 3)
	g.Reply(0, object.Object{}) // An owner's empty reply counts as a vote.
	g.Reply(3, object.Object{}) // A fallback's empty reply does not.
	wantVerdict(t, g, Waiting)
	wantAsked(t, g, 4)

	g.Reply(4, obj(7, 1))
	wantVerdict(t, g, Done)
	if g.FromHints() != 1 || g.Received() != 2 {
		t.Fatalf("received %d, %d of them from hints", g.Received(), g.FromHints())
	}
	if got := fmt.Sprint(g.Stale()); got != "[0]" { // only owners are repaired
		t.Fatalf("stale %v, want [0]", got)
	}
}

func TestPRCountsOnlyOwners(t *testing.T) {
	g := newGet(getCase{Owners: 3, Order: []int{0, 3, 1, 2}, R: 2, PR: 2})
	wantAsked(t, g, 0, 3)
	g.Reply(0, obj(7, 1))
	g.Reply(3, obj(7, 1))
	wantVerdict(t, g, Waiting)
	wantAsked(t, g, 1)

	g.Fail(1)
	wantVerdict(t, g, Waiting)
	wantAsked(t, g, 2)

	g.Fail(2)
	wantVerdict(t, g, Impossible)
}

// With random reports, the core must reach the correct result once every queried replica has
// responded.
func TestGetAlwaysEnds(t *testing.T) {
	rng := rand.New(rand.NewPCG(3, 4))
	for round := range 40000 {
		owners := 1 + rng.IntN(5)
		fallbacks := rng.IntN(3)
		cfg := getCase{
			Owners: owners,
			Order:  rng.Perm(owners + fallbacks),
			R:      1 + rng.IntN(owners+1),
			PR:     rng.IntN(owners + 2),
		}

		if rng.IntN(3) == 0 {
			cfg.Session = obj(7, uint64(1+rng.IntN(3))).Vector
		}

		g := newGet(cfg)
		var open []int
		votes, ownerVotes := 0, 0
		for g.Status() == Waiting {
			open = append(open, askAll(g)...)
			if len(open) == 0 {
				t.Fatalf("round %d: %+v: no request is outstanding, but the get is still waiting", round, cfg)
			}
			if rng.IntN(8) == 0 {
				g.Hedge(open[rng.IntN(len(open))])
				continue
			}

			k := rng.IntN(len(open))
			i := open[k]
			open = append(open[:k], open[k+1:]...)

			switch what := rng.IntN(5); {
			case what == 0:
				g.Fail(i)
			case what == 1 && i >= owners:
				g.Reply(i, object.Object{})
			default:
				votes++
				if i < owners {
					ownerVotes++
				}
				g.Reply(i, obj(7, uint64(1+rng.IntN(3))))
			}
		}

		v := g.Status()
		if enough := votes >= cfg.R && ownerVotes >= cfg.PR; (v == Impossible) == enough {
			t.Fatalf("round %d: %+v: %v after %d votes, %d of owners", round, cfg, v, votes, ownerVotes)
		}
		if v == Done && !g.Merged().Vector.Descends(cfg.Session) {
			t.Fatalf("round %d: %+v: finished without covering the session's context", round, cfg)
		}
	}
}
