package coordinator

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"google.golang.org/protobuf/encoding/protowire"

	"starling/gossip/rpc"
	"starling/ring"
	"starling/store"
	"starling/store/bucket/register"
	"starling/store/merkle"
	"starling/store/object"
	"starling/store/replica"
)

// withOpenings runs a test on nodes that have not been restarted in the present epoch.
func withOpenings(t *testing.T, test func(t *testing.T, c *cluster, owners []ring.NodeID)) {
	withRegisters(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		c.credulous.Store(true)
		for _, n := range c.nodes {
			n.openings.remembers(0)
			n.opts.NextEpoch = func(above uint64) error {
				c.mu.Lock()
				defer c.mu.Unlock()
				if c.latest.Epoch() <= above {
					c.setEpoch(above + 1)
				}
				return nil
			}
		}
		c.setEpoch(1)
		synctest.Wait()
		test(t, c, owners)
	})
}

func (c *cluster) setEpoch(epoch uint64) {
	r := c.latest.Ring()
	c.setView(ring.NewViewIn(r, epoch, func(id ring.NodeID, p int) bool { return slices.Contains(r.Targets(p), id) }))
}

func (c *cluster) setView(v *ring.View) {
	c.latest = v
	for _, n := range c.nodes {
		n.replica.SetView(v)
	}
}

// mayOpen has a node make a survey, and reports whether that allows it to open the key "k".
func (c *cluster) mayOpen(at ring.NodeID) bool {
	n := c.nodes[at]
	_ = n.survey(c.t.Context(), n.replica.View()) // its result is what counts
	n.openings.mu.Lock()
	defer n.openings.mu.Unlock()
	return n.openings.allowed(n.replica.View(), refOf("k").Partition)
}

func (c *cluster) mustSurvey(at ...ring.NodeID) {
	c.t.Helper()
	for _, id := range at {
		if !c.mayOpen(id) {
			c.t.Fatalf("%s may not make openings", id)
		}
	}
}

// afterSurveys returns when those that are wanted have been made.
func (c *cluster) afterSurveys() {
	time.Sleep(surveyPause*time.Duration(len(c.ids)) + surveyTimeout) // of the bubble's clock
	synctest.Wait()
}

// forget takes from a node what a restart would, as if anti-entropy had verified its copy since.
func (c *cluster) forget(id ring.NodeID) {
	o := c.nodes[id].openings
	o.mu.Lock()
	defer o.mu.Unlock()
	o.from, o.view = 0, nil
	clear(o.promised)
}

// opening is a request for a vote for the opening of "k" in the present epoch.
func (c *cluster) opening(value string) voteRequest {
	p := register.Proposer{Change: register.Change{Value: putReq("k", value, agreed).Sibling}}
	next, _ := p.Propose(object.Object{}, register.Opening(c.latest.Epoch()), 0)
	return voteRequest{refOf("k"), c.placement("k").Stamp, register.Offer(next, object.Object{}).Request}
}

func (c *cluster) takesOpening(at ring.NodeID) bool {
	c.t.Helper()
	reply, _, err := c.nodes[at].castVote(c.opening("a rival's"))
	if err != nil {
		c.t.Fatal(err)
	}
	return reply.Changed
}

func (c *cluster) openingsWon(at ring.NodeID) float64 {
	return testutil.ToFloat64(c.nodes[at].metrics.rounds[roundOpening].won)
}

func TestAnOpeningDoesNotWaitForTheProposersDisk(t *testing.T) {
	withOpenings(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		c.mustSurvey(owners[0])
		synced := make(chan struct{})
		defer close(synced)
		c.stores[owners[0]].wait = func() error { <-synced; return nil }
		res := c.mustPut(owners[0], putReq("k", "v", agreed))
		if version := register.Ballot(res.Dot.Seq); version.String() != "1.0.0" || c.rounds() != 1 {
			t.Errorf("the version is %v, after %v rounds", version, c.rounds())
		}
		if res = c.mustPut(owners[0], putReq("k", "next", agreed)); register.Ballot(res.Dot.Seq).String() != "1.0.1" {
			t.Errorf("the next write has the version %v", register.Ballot(res.Dot.Seq))
		}
		c.wantRegister(owners[1], "next")
		if n := len(c.nodes[owners[0]].openings.promised); n > 0 {
			t.Errorf("%d promises are left in memory", n)
		}
	})
}

func TestOfOpeningsThatMeetOneWins(t *testing.T) {
	withOpenings(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		c.mustSurvey(owners...)
		underWay := make(chan struct{})
		for _, id := range owners {
			c.gateVotes(id, func(_ ring.NodeID, deliver func() error) error { <-underWay; return deliver() })
		}
		var all sync.WaitGroup
		winners := make(chan string, len(owners))
		for _, id := range owners {
			all.Go(func() {
				req := putReq("k", id.String(), agreed)
				req.If = register.Unchanged(0)
				if _, err := c.put(id, req); err == nil {
					winners <- id.String()
				} else if !errors.As(err, new(*ConditionError)) {
					t.Error(err)
				}
			})
		}
		synctest.Wait()
		for _, id := range owners {
			if c.takesOpening(id) {
				t.Errorf("%s takes an opening while it makes its own", id)
			}
		}
		close(underWay)
		if all.Wait(); len(winners) != 1 {
			t.Fatalf("%d winners", len(winners))
		}
		c.wantRegister(owners[0], <-winners)
	})
}

func TestWhoHasJustTakenAnOpeningMakesNone(t *testing.T) {
	withOpenings(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		c.mustSurvey(owners[0])
		rivals := c.opening("a rival's")
		n := c.nodes[owners[0]]
		n.opts.Verified = func(uint32) bool { // which is asked after the proposer has read its copy
			_, _ = n.replica.Merge(rivals.Ref, rivals.Stamp, rivals.Offer)
			return true
		}
		req := putReq("k", "v", agreed)
		req.If = register.Unchanged(0)
		if _, err := c.put(owners[0], req); !errors.As(err, new(*ConditionError)) {
			t.Errorf("beside another proposal of the same ballot: %v", err)
		}
	})
}

// The proposer does not hear that its opening was taken, so the promise must outlast the request.
func TestThePromiseOfAnUnansweredOpeningIsKept(t *testing.T) {
	for _, fault := range []error{nil, errFull} {
		withOpenings(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
			c.mustSurvey(owners[0])
			c.gateVotes(owners[0], func(_ ring.NodeID, deliver func() error) error {
				c.stores[owners[0]].setFull(fault, false)
				_ = deliver()
				return rpc.ErrUnknown
			})
			_, err := c.put(owners[0], putReq("k", "v", agreed))
			wantQuorumError(t, err, 2, 0, true)
			synctest.Wait()
			c.stores[owners[0]].setFull(nil, false)
			if c.takesOpening(owners[0]) {
				t.Errorf("with the fault %v it takes a second proposal of that ballot", fault)
			}
			o := c.nodes[owners[0]].openings
			o.unwritten.Store(false) // as after a promise for another key
			if mayOpen := o.promise(refOf("k"), c.latest); mayOpen != (fault == nil) {
				t.Errorf("with the fault %v it goes on with openings: %v", fault, mayOpen)
			}
		})
	}
}

func TestAfterARestartOpeningsWaitForTheNextEpoch(t *testing.T) {
	withOpenings(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		c.forget(owners[1])
		if c.takesOpening(owners[1]) {
			t.Error("it takes one at once")
		}
		if err := c.nodes[owners[1]].survey(t.Context(), c.latest); err != errForgetful {
			t.Errorf("its own survey ends with %v", err)
		}
		if c.mayOpen(owners[0]) || c.takesOpening(owners[1]) {
			t.Error("a survey makes up for promises that may be forgotten")
		}
		c.setEpoch(2)
		if !c.mayOpen(owners[0]) || !c.mayOpen(owners[1]) || !c.takesOpening(owners[1]) {
			t.Error("there are none in the next epoch either")
		}
	})
}

// createUntil has a node create one key after another, and fails if a condition does not come.
func (c *cluster) createUntil(at ring.NodeID, what string, holds func() bool) {
	c.t.Helper()
	for began := time.Now(); !holds(); synctest.Wait() {
		if time.Since(began) > 2*(offersPause+epochPause) {
			c.t.Fatalf("waited in vain until %s", what)
		}
		c.mustPut(at, putReq(time.Now().String(), "v", agreed))
		time.Sleep(surveyPause)
	}
}

func TestOpeningsComeByThemselvesAndComeBack(t *testing.T) {
	withOpenings(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		c.createUntil(owners[0], "there is an opening", func() bool { return c.openingsWon(owners[0]) > 0 })
		for _, restarted := range []ring.NodeID{owners[1], owners[0]} {
			epoch := c.latest.Epoch()
			c.forget(restarted)
			c.createUntil(owners[0], "the epoch is raised", func() bool { return c.latest.Epoch() > epoch })
			before := c.openingsWon(owners[0])
			c.createUntil(owners[0], "there are openings again", func() bool { return c.openingsWon(owners[0]) > before })
		}
	})
}

func TestAMemberThatKeepsForgettingDoesNotKeepTheEpochRising(t *testing.T) {
	withOpenings(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		began := time.Now()
		c.createUntil(owners[0], "the time is over", func() bool {
			c.forget(owners[1])
			return time.Since(began) > epochPause/2
		})
		if raised := int(c.latest.Epoch() - 1); raised == 0 || raised > len(c.nodes) {
			t.Errorf("%d nodes raised the epoch %d times", len(c.nodes), raised)
		}
	})
}

// fullStore refuses what would change a row, as the real one does, and nothing else.
type fullStore struct{ replica.Store }

func (s fullStore) Merge(ref object.Ref, o object.Object) (object.Written, error) {
	return s.MergeIf(ref, o, func(object.Object) bool { return true })
}

func (s fullStore) MergeOver(ref object.Ref, o, _ object.Object) (object.Written, error) {
	return s.Merge(ref, o)
}

func (s fullStore) MergeIf(ref object.Ref, o object.Object, holds func(object.Object) bool) (object.Written, error) {
	w, err := s.Store.Merge(ref, object.Object{})
	if holds(w.Object) && !object.Merge(w.Object, o).Equal(w.Object) {
		return object.Written{}, store.ErrDiskFull
	}
	return w, err
}

func TestAFullDiskCostsOneEpoch(t *testing.T) {
	withOpenings(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		c.mustSurvey(owners[0])
		c.nodes[owners[0]].replica.Store = fullStore{c.stores[owners[0]]}
		for began := time.Now(); time.Since(began) < 10*epochPause; {
			c.mustPut(owners[0], putReq("k", "v", agreed))
			synctest.Wait()
			for _, s := range c.stores { // so that the key is new again, and surveys pass
				_ = s.DropPartition(0)
			}
			c.afterSurveys()
		}
		if raised := c.latest.Epoch() - 1; raised > 1 {
			t.Errorf("the epoch was raised %d times", raised)
		}
	})
}

func TestAnEpochUnderAnOpeningEndsNeitherOffersNorOpenings(t *testing.T) {
	withOpenings(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		c.mustSurvey(owners[0])
		raise := sync.OnceValue(func() error { return c.nodes[owners[0]].opts.NextEpoch(1) })
		c.gateVotes(owners[0], func(_ ring.NodeID, deliver func() error) error { return errors.Join(raise(), deliver()) })
		c.mustPut(owners[0], putReq("k", "v", agreed))
		began := time.Now()
		c.createUntil(owners[0], "there is an opening", func() bool { return c.openingsWon(owners[0]) > 0 })
		if waited := time.Since(began); waited > offersPause/2 { // of the bubble's clock
			t.Errorf("the next came after %v", waited)
		}
	})
}

func TestARestartVoidsASurveyUnderWay(t *testing.T) {
	withOpenings(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		c.nodes[owners[1]].replica.Store = meddling{c.stores[owners[1]], c.nodes[owners[0]].MemberStarted}
		if c.mayOpen(owners[0]) {
			t.Error("its result counts")
		}
	})
}

// noSurveys is the network to members of a release that does not know them.
type noSurveys struct{ netPeers }

func (p noSurveys) Call(ctx context.Context, to ring.NodeID, m *rpc.Endpoint, request, reply any) error {
	if m == surveyMethod.Endpoint {
		return rpc.ErrInvalid
	}
	return p.netPeers.Call(ctx, to, m, request, reply)
}

func TestWhatASurveyDoesNotPass(t *testing.T) {
	// An opening whose proposer crashed may be all that is left of it, at any node.
	orphanAt := func(c *cluster, id ring.NodeID) {
		_, _ = c.stores[id].Merge(refOf("k"), c.opening("an orphan").Offer)
		c.setEpoch(2)
	}
	for what, prepare := range map[string]func(c *cluster, owners []ring.NodeID){
		"a proposal at another owner": func(c *cluster, owners []ring.NodeID) { orphanAt(c, owners[2]) },
		"a proposal in an old copy":   func(c *cluster, _ []ring.NodeID) { orphanAt(c, c.others("k")[1]) },
		"a member that is silent":     func(c *cluster, _ []ring.NodeID) { c.setFault(c.others("k")[1], hung) },
		"an earlier release": func(c *cluster, owners []ring.NodeID) {
			c.nodes[owners[0]].opts.Peers = noSurveys{netPeers{c, owners[0]}}
		},
		"a member in another epoch": func(c *cluster, owners []ring.NodeID) {
			old := c.latest
			c.setEpoch(2)
			c.nodes[owners[1]].replica.SetView(old)
			c.nodes[owners[0]].opts.Membership = unreachableMaps{c.nodes[owners[0]].opts.Membership}
		},
		"a member that knows of one more": func(c *cluster, owners []ring.NodeID) {
			members := append(c.latest.Ring().Members(), ring.Member{ID: nodeID(9), Weight: 100, Draining: true})
			r, _ := ring.New(c.latest.Ring().Config(), members)
			c.nodes[owners[1]].replica.SetView(ring.NewViewIn(r, 1, func(id ring.NodeID, p int) bool { return c.latest.Placement(p).Keeps(id) }))
			c.nodes[owners[0]].opts.Membership = unreachableMaps{c.nodes[owners[0]].opts.Membership}
		},
		"a partition that moves": func(c *cluster, owners []ring.NodeID) {
			was, moving := c.latest, int(refOf("k").Partition+1)%testPartitions
			c.setView(ring.NewViewIn(was.Ring(), 1, func(id ring.NodeID, p int) bool { return p == moving || was.Placement(p).Keeps(id) }))
		},
	} {
		withOpenings(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
			if prepare(c, owners); c.mayOpen(owners[0]) {
				t.Errorf("a survey passes %s", what)
			}
		})
	}
}

type unreachableMaps struct{ Membership }

func (unreachableMaps) Refresh(context.Context, ring.NodeID) error { return rpc.ErrUnreachable }

func TestASurveyPassesEqualCopiesAndBringsMapsUpToDate(t *testing.T) {
	withOpenings(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		c.mustPut(owners[1], putReq("k", "v", agreed))
		synctest.Wait()
		old := c.latest
		c.setEpoch(2)
		c.nodes[owners[2]].replica.SetView(old)
		c.mustSurvey(owners[0])
		before := c.rounds()
		if c.mustPut(owners[0], putReq("k", "not the first", agreed)); c.rounds()-before != 1 {
			t.Errorf("a key that is there takes %v rounds", c.rounds()-before)
		}
	})
}

func TestWhoCannotLookAtItsRowMakesNoOpening(t *testing.T) {
	withOpenings(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		c.mustSurvey(owners[0])
		c.stores[owners[0]].setFull(errFull, false)
		if _, _ = c.put(owners[0], putReq("k", "v", agreed)); c.openingsWon(owners[0]) > 0 {
			t.Error("it may have taken a rival's")
		}
	})
}

func TestASurveyHoldsForOneView(t *testing.T) {
	withOpenings(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		c.mustSurvey(owners[0])
		c.setEpoch(2)
		_, _ = c.stores[owners[2]].Merge(refOf("k"), c.opening("an orphan").Offer)
		if o := c.nodes[owners[0]].openings; o.promise(refOf("k"), c.latest) || c.mayOpen(owners[0]) {
			t.Error("an earlier epoch's survey allows an opening")
		}
	})
}

// meddling is a store that lets a test act while a root is read.
type meddling struct {
	replica.Store
	act func()
}

func (s meddling) Root(partition uint32) (merkle.Node, error) {
	s.act()
	return s.Store.Root(partition)
}

func TestRootsAreThoseOfTheAskersView(t *testing.T) {
	withOpenings(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		n, claim, basis := c.nodes[owners[0]], c.placement("k").Claim(), basisOf(c.latest)
		refuses := func(what string, claims ...ring.Claim) {
			if _, err := n.handleSurvey(t.Context(), surveyRequest{claims, basis}); !errors.Is(err, replica.ErrStaleRing) {
				t.Errorf("%s: %v", what, err)
			}
		}
		refuses("another placement", ring.Claim{Partition: claim.Partition, Stamp: claim.Stamp + 1})
		refuses("no such partition", ring.Claim{Partition: testPartitions, Stamp: claim.Stamp})
		synctest.Wait()
		n.replica.Store = meddling{n.replica.Store, func() { c.setEpoch(2) }}
		refuses("a view that changes meanwhile", claim)
		refuses("another epoch")
	})
}

func TestARaisedEpochBreaksOffNoTransfer(t *testing.T) {
	withOpenings(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		c.forget(owners[1])
		last := c.nodes[owners[0]].Others()[len(c.ids)-2]
		synctest.Wait()
		c.nodes[last].replica.Store = meddling{c.stores[last], func() {
			c.nodes[owners[0]].replica.SetView(ring.NewViewIn(c.latest.Ring(), 1, func(ring.NodeID, int) bool { return true }))
		}}
		c.nodes[owners[0]].openings.want()
		if c.afterSurveys(); c.latest.Epoch() != 1 {
			t.Error("the epoch was raised though partitions had begun to move")
		}
	})
}

func TestARefusedOpeningEndsThemAndNoOtherOffers(t *testing.T) {
	withOpenings(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		c.mustSurvey(owners[0])
		synctest.Wait()
		n := c.nodes[owners[0]]
		n.opts.Peers = noSurveys{netPeers{c, owners[0]}}
		c.forget(owners[1])
		c.mustPut(owners[0], putReq("k", "v", agreed))
		if c.afterSurveys(); len(n.openings.surveyed) > 0 || n.noOffersUntil.Load() != nil {
			t.Errorf("%d partitions are left for openings, and offers pause until %v", len(n.openings.surveyed), n.noOffersUntil.Load())
		}
	})
}

func TestOwnersThatRestartedLongAgoCostNoRound(t *testing.T) {
	withOpenings(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		c.mustSurvey(owners[0])
		c.forget(owners[1])
		c.forget(owners[2])
		c.nodes[owners[0]].MemberStarted()
		if c.mustPut(owners[0], putReq("k", "v", agreed)); c.rounds() != 1 {
			t.Errorf("%v rounds", c.rounds())
		}
	})
}

func TestAnOpeningOfAKeyThatWasMissedTakesTwoRounds(t *testing.T) {
	withOpenings(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		c.mustSurvey(owners[0])
		c.setFault(owners[0], refused)
		c.mustPut(owners[1], putReq("k", "missed", agreed))
		before := c.rounds()
		c.setFault(owners[0], healthy)
		if c.mustPut(owners[0], putReq("k", "v", agreed)); c.rounds()-before != 2 {
			t.Errorf("%v rounds", c.rounds()-before)
		}
		c.wantRegister(owners[2], "v")
	})
}

func TestAnEarlierReleaseSeesNoOfferInAnOpening(t *testing.T) {
	withOpenings(t, func(t *testing.T, c *cluster, _ []ring.NodeID) {
		sent := c.opening("v")
		b := voteMethod.Request.Append(nil, sent)
		if got, err := voteMethod.Request.Decode(b); err != nil || !got.Offer.Equal(sent.Offer) {
			t.Errorf("it arrives as %+v", got)
		}
		last, field := 0, protowire.Number(0)
		for at, n := 0, 0; at < len(b); last, at = at, at+n {
			field, _, n = protowire.ConsumeField(b[at:])
		}
		if field != 10 {
			t.Errorf("it is in field %d", field)
		}
		protowire.AppendTag(b[:last], 8, protowire.BytesType)
		if _, err := voteMethod.Request.Decode(b); err == nil {
			t.Error("it is taken from the field of other offers too")
		}
	})
}
