package quorum

import (
	"slices"
	"testing"

	"starling/ring"
)

func newTally(pw int) (*Tally, []ring.NodeID) {
	ids := nodes(4) // The last node is a fallback.
	q := ring.Placement{Owners: ids[:3]}.WriteQuorum(ring.Demand{Size: ring.Majority, Owners: pw})
	return new(NewTally(q)), ids
}

func TestTallyCountsAVoterOnce(t *testing.T) {
	tally, ids := newTally(0)
	tally.Ack(ids[0])
	tally.Ack(ids[0])
	tally.Retry(ids[0])

	if got := tally.Progress(); got != (ring.Progress{Required: 2, Received: 1}) {
		t.Errorf("the progress is %+v, want 1 of 2", got)
	}
}

func TestTallyCountsHintsOnlyTowardsW(t *testing.T) {
	for pw, want := range []Status{Done, Done, Impossible} {
		tally, ids := newTally(pw)
		tally.Ack(ids[0])
		tally.Fail(ids[1])
		tally.Fail(ids[2])
		if tally.Status() != Impossible || tally.CanHintsHelp() != (want == Done) {
			t.Errorf("pw=%d: the status is %v, and hints can help: %v", pw, tally.Status(), tally.CanHintsHelp())
		}

		if tally.Ack(ids[3]); tally.Status() != want {
			t.Errorf("pw=%d: with a hint, the status is %v, want %v", pw, tally.Status(), want)
		}
	}
}

func TestProvisionalVoteNeedsOneMore(t *testing.T) {
	tally, ids := newTally(0)
	tally.Vote(ids[0], true)
	tally.Vote(ids[1], false)
	if tally.Status() != Done || !tally.NeedsExtraVote() {
		t.Fatal("a bare quorum with a provisional vote needs no extra vote")
	}

	if tally.Vote(ids[2], true); tally.NeedsExtraVote() {
		t.Error("three votes of three need an extra vote")
	}
}

func TestTallyQueriesTheBestVoters(t *testing.T) {
	tally, ids := newTally(0)
	wantQueried := func(want ...ring.NodeID) {
		t.Helper()
		rank := map[ring.NodeID]int{ids[2]: 0, ids[0]: 1, ids[1]: 2}

		var got []ring.NodeID
		for id, ok := tally.Next(rank); ok; id, ok = tally.Next(rank) {
			got = append(got, id)
		}
		if !slices.Equal(got, want) {
			t.Fatalf("the tally queried %v, want %v", got, want)
		}
	}

	wantQueried(ids[2], ids[0])
	tally.Hedge(ids[2])
	wantQueried(ids[1])

	tally.Fail(ids[0])
	wantQueried()
	tally.Retry(ids[0])
	wantQueried(ids[0])
}
