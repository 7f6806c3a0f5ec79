package gc

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"starling/antientropy/purge"
	"starling/ring"
	"starling/ring/ringtest"
	"starling/store/bucket"
	"starling/store/object"
)

// fakeSites stands for the sites north and west. North agrees to every proposal. So does west,
// unless one of the errors is set, or it lacks the keys.
type fakeSites struct {
	w                               *purgeWorld
	connectErr, checkErr, finishErr error
	lacksKeys                       bool
	// onCheck and onFinish are called with the world's lock.
	onCheck, onFinish func()
}

func (f *fakeSites) CheckConnected(_ bucket.Record, to bucket.Site) (err error) {
	if to.Name == "west" {
		f.w.locked(func() { err = f.connectErr })
	}
	return err
}

func (f *fakeSites) CheckPurge(_ context.Context, _ bucket.Record, to bucket.Site, p Proposal) (c Consent, err error) {
	for i := range p.Keys {
		c.Agreed = append(c.Agreed, uint32(i), uint32(i)) // A repeated vote must count once.
	}

	if to.Name == "west" {
		f.w.locked(func() {
			f.onCheck()
			if err = f.checkErr; f.lacksKeys {
				c.Agreed = nil
			}
		})
	}
	return c, err
}

func (f *fakeSites) FinishPurge(_ context.Context, _ bucket.Record, to bucket.Site, _ Proposal) ([]Observation, error) {
	var err error
	if to.Name == "west" {
		f.w.locked(func() { f.onFinish(); err = f.finishErr })
	}
	return nil, err
}

// linkedRegistry returns a registry in which the bucket of purgeRef is linked with north and west.
func linkedRegistry() bucket.Registry {
	r := bucket.Record{Name: purgeRef(0).Bucket}.Declare(bucket.Properties{Changes: time.Hour}, [16]byte{1})
	r.Link = bucket.Link{Number: 1, ID: 1, Shards: 1}
	for i, name := range []string{"east", "north", "west"} {
		r.Link.Sites = r.Link.Sites.Join(bucket.SitesOf(bucket.Site{ID: uint64(i + 1), Name: name, URLs: "http://b"}))
	}
	return bucket.Registry{r}
}

func (w *purgeWorld) setBuckets(g bucket.Registry) {
	for _, node := range w.Nodes {
		node.Replica.SetBuckets(g)
	}
}

// inLinkedWorld runs a test on a cluster that holds one tombstone, in a linked bucket.
func inLinkedWorld(t *testing.T, test func(w *purgeWorld, other *fakeSites, ref object.Ref)) {
	other := &fakeSites{onCheck: func() {}, onFinish: func() {}}
	inPurgeWorld(t, 5, func(o *CollectorOptions) { o.Sites = other }, func(w *purgeWorld) {
		other.w = w
		w.setBuckets(linkedRegistry())
		w.deleted(purgeRef(0))
		test(w, other, purgeRef(0))
	})
}

func TestEveryFailureOfOneSiteBlocksThePurge(t *testing.T) {
	inLinkedWorld(t, func(w *purgeWorld, other *fakeSites, ref object.Ref) {
		for _, err := range []*error{&other.connectErr, &other.checkErr, &other.finishErr} {
			*err = errors.New("away")
			w.afterRounds(1)
			b := w.blockers()
			if w.traces(ref) != 3 || len(b) != 1 ||
				b[0].Reason != "waits for site west of link 0000000000000001: away" {
				t.Fatalf("%d copies, blockers %+v", w.traces(ref), b)
			}
			*err = nil
		}

		other.lacksKeys = true
		if w.afterRounds(1); w.traces(ref) != 3 {
			t.Fatalf("the consent of north alone has left %d copies", w.traces(ref))
		}
		other.lacksKeys = false

		w.afterRounds(1)
		if w.traces(ref) != 0 {
			t.Errorf("%d copies are left", w.traces(ref))
		}
	})
}

// A fetch that began under an epoch from before the other site's consent may still hold the deleted
// value.
func TestAnEpochFromDuringTheCheckDoesNotCount(t *testing.T) {
	inLinkedWorld(t, func(w *purgeWorld, other *fakeSites, ref object.Ref) {
		var atCheck, atFinish uint64
		other.onCheck = func() { w.setEpoch(w.epoch + 1); atCheck = w.epoch }
		other.onFinish = func() { atFinish = w.epoch }
		w.afterRounds(1)
		if w.traces(ref) != 0 || atFinish <= atCheck {
			t.Errorf("%d copies are left; the check ended in epoch %d, and the proof in epoch %d",
				w.traces(ref), atCheck, atFinish)
		}
	})
}

func TestMembersMustAgreeOnTheLinks(t *testing.T) {
	removed := linkedRegistry()
	removed[0].Link = removed[0].Link.Removed()
	shrunk := linkedRegistry()
	shrunk[0].Link.Sites = shrunk[0].Link.Sites.Remove(3)

	for name, leader := range map[string]bucket.Registry{
		"not linked yet": nil, "no longer linked": removed, "without west": shrunk,
	} {
		for _, duringRound := range []bool{false, true} {
			inLinkedWorld(t, func(w *purgeWorld, _ *fakeSites, ref object.Ref) {
				w.setBuckets(leader)
				_, others := w.owners(ref)
				w.onRaise = func() { others[0].replica.SetBuckets(linkedRegistry()) }
				if !duringRound {
					w.onRaise()
					w.onRaise = func() { w.setBuckets(leader) }
				}

				w.afterRounds(1)
				b := w.blockers()
				if w.traces(ref) != 3 || len(b) != 1 || !strings.Contains(b[0].Reason, "different list of links") {
					t.Errorf("%s: %d copies, blockers %+v", name, w.traces(ref), b)
				}
			})
		}
	}
}

func TestOnlyKeysThatAllOwnersHoldAreConfirmed(t *testing.T) {
	inLinkedWorld(t, func(w *purgeWorld, _ *fakeSites, ref object.Ref) {
		owners, _ := w.owners(ref)
		tombstone, err := owners[0].Get(ref)
		if err != nil {
			t.Fatal(err)
		}

		partial, absent := purgeRef(1), purgeRef(2)
		owners, _ = w.owners(partial)
		owners[0].MustMerge(partial, tombstone)
		owners[1].MustMerge(partial, tombstone)

		p := Proposal{Sites: linkedRegistry()[0].Link.Sites.Digest()}
		for _, r := range []object.Ref{absent, partial, ref} {
			p.Keys = append(p.Keys, ProposedKey{Key: r.Key, Action: purge.Delete, Object: tombstone})
		}
		w.mu.Unlock()

		consent, err := w.collectors[w.IDs[0]].HandleCheck(context.Background(), linkedRegistry()[0], p)
		w.mu.Lock()
		if err != nil || !slices.Equal(consent.Agreed, []uint32{2}) || w.traces(ref) != 3 || w.bumped != 0 {
			t.Errorf("got %+v and the error %v; %d copies, %d new epochs", consent, err, w.traces(ref), w.bumped)
		}
	})
}

// The round of the other site could not finish, and its check would make every owner flush.
func TestNothingIsConfirmedWhileDataMoves(t *testing.T) {
	inLinkedWorld(t, func(w *purgeWorld, _ *fakeSites, ref object.Ref) {
		owners, _ := w.owners(ref)
		tombstone := owners[0].MustGet(ref)

		v := owners[0].replica.View()
		moving := ringtest.NewViewAtEpoch(v.Ring(), v.Epoch(), func(id ring.NodeID, p int) bool {
			return slices.Contains(v.Placement(p).Owners, id) && uint32(p) != ref.Partition^1
		})
		for _, x := range w.nodes {
			x.replica.SetView(moving)
		}

		p := Proposal{Keys: []ProposedKey{{Key: ref.Key, Action: purge.Delete, Object: tombstone}}}
		p.Sites = linkedRegistry()[0].Link.Sites.Digest()
		w.mu.Unlock()
		consent, err := w.collectors[w.IDs[0]].HandleCheck(context.Background(), linkedRegistry()[0], p)
		w.mu.Lock()

		if err != nil || len(consent.Agreed) > 0 || !strings.Contains(consent.Obstacle, "is bootstrapping") {
			t.Errorf("got %+v and the error %v, want only an obstacle", consent, err)
		}
		if len(w.calls) > 0 {
			t.Errorf("the check has sent the requests %v", w.calls)
		}
	})
}

// The proposing site would not ask a site that only this site lists.
func TestProposalUnderAnotherListIsRejected(t *testing.T) {
	inLinkedWorld(t, func(w *purgeWorld, _ *fakeSites, ref object.Ref) {
		owners, _ := w.owners(ref)
		b := linkedRegistry()[0]
		p := Proposal{
			Keys:  []ProposedKey{{Key: ref.Key, Action: purge.Delete, Object: owners[0].MustGet(ref)}},
			Sites: b.Link.Sites.Omit(3).Digest(),
		}

		w.mu.Unlock()
		_, checkErr := w.collectors[w.IDs[0]].HandleCheck(context.Background(), b, p)
		_, finishErr := w.collectors[w.IDs[0]].HandleFinish(context.Background(), b, p)
		w.mu.Lock()

		if !errors.Is(checkErr, errListsDiffer) || !errors.Is(finishErr, errListsDiffer) {
			t.Errorf("got the errors %v and %v, want %v", checkErr, finishErr, errListsDiffer)
		}
	})
}
