package register

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"starling/store/datatype/redisvalue"
	"starling/store/object"
)

// writeMany puts n times, in proposals of 100 calls that are stamped with the current time.
func (k *key) writeMany(n int) {
	for ; n > 0; n -= 100 {
		calls := make([]*Call, min(n, 100))
		for i := range calls {
			calls[i] = &Call{Change: stamped(put(rand.Int(), "x", always), k.nowMS), Window: WindowOpen}
		}
		k.proposeAll(calls...)
	}
}

// forgetAll makes the register forget all earlier calls.
func (k *key) forgetAll() {
	k.nowMS += longRetentionMS
	for range MaxHistory {
		k.propose(&Call{Change: stamped(again(put(rand.Int(), "x", always)), k.nowMS)})
		k.propose(&Call{Change: again(stamped(put(rand.Int(), "x", absent), k.nowMS))})
	}
}

func increment(op int) Change {
	c := put(op, "", always)
	c.Evaluator = &Edit{Verb: redisvalue.Increment, Kind: redisvalue.String, Delta: 1}
	return c
}

func TestChangesOfOneProposalKeepTheirOwnResults(t *testing.T) {
	k := key{t: t}
	results := k.proposeAll(
		&Call{Change: put(1, "a", absent)},
		&Call{Change: put(2, "b", absent)},
		&Call{Change: increment(3)},
		&Call{Change: put(4, "a", Unchanged(1))},
		&Call{Change: read},
		&Call{Change: put(5, "c", always)},
		&Call{Change: again(put(1, "a", absent))},
	)

	var got []string
	for _, r := range results {
		got = append(got, fmt.Sprintf("%d/%d %s %t %t", r.Version, r.Fence, text(r.Value), r.Rejected, r.Err != nil))
	}

	const want = "1/1  false false, 1/1  true false, 1/1  false true, 2/1  false false, 2/1 a false false, " +
		"3/3  false false, 1/1  false false"
	if strings.Join(got, ", ") != want {
		t.Errorf("the results are %q, want %q", strings.Join(got, ", "), want)
	}
	if b := BallotsOf(k.o.Vector).Accepted; b != 3 {
		t.Errorf("the ballot is %d, want the last version, 3", b)
	}
}

func TestProposalEndsWithItsTerm(t *testing.T) {
	next, _ := NewProposal(object.Object{}, 2*(lastStep+1)-3, 0)

	n := 0
	for ; !next.IsFull(); n++ {
		next.Apply(&Call{Change: put(1+n, "x", always)})
	}

	if n != 3 || next.Ballot().String() != "0.1.255" {
		t.Errorf("the proposal has %d writes and the ballot %v, want 3 and 0.1.255", n, next.Ballot())
	}
}

func TestPromptRetryFindsItsOutcomeOnABusyKey(t *testing.T) {
	k := key{t: t, nowMS: 1000}
	applied, lost := stamped(increment(1), k.nowMS), stamped(put(2, "b", always), k.nowMS)
	k.propose(&Call{Change: applied})

	for range 9 { // The key has 4,000 writes a second.
		k.nowMS += 100
		k.writeMany(400)
	}

	if r := k.propose(&Call{Change: again(applied)}); r.Err != nil || r.Version != 1 || r.Edited.N != 1 {
		t.Errorf("the retry of an applied increment returns %+v, want its version and count of 1", r)
	}
	if r := k.propose(&Call{Change: again(lost)}); !r.Wrote {
		t.Errorf("the retry of a write that was never applied returns %+v", r)
	}
}

// The operations of a batch have one stamp, however long they wait for each other.
func TestKeyRemembersABatchThatIsStillWriting(t *testing.T) {
	const batchMS = 1000
	k := key{t: t, nowMS: batchMS}
	for ; k.nowMS < batchMS+3*shortRetentionMS; k.nowMS += 100 {
		calls := make([]*Call, 100)
		for i := range calls {
			calls[i] = &Call{Change: stamped(put(rand.Int(), "x", always), batchMS), Window: WindowOpen}
		}
		k.proposeAll(calls...)
	}

	if r := k.propose(&Call{Change: again(stamped(put(1, "a", always), batchMS))}); !r.Wrote {
		t.Errorf("the retry of the batch's last operation returns %v, want a write", r.Err)
	}

	k.nowMS += shortRetentionMS
	k.writeMany(500)
	k.nowMS += shortRetentionMS
	k.writeMany(100)
	if r := k.propose(&Call{Change: again(stamped(put(2, "b", always), batchMS))}); r.Err != ErrForgotten {
		t.Errorf("a retry long after the end of the batch returns %v, want ErrForgotten", r.Err)
	}
}

// On a slow network, leaving a frozen owner can take longer than the short retention.
func TestKeyRemembersABatchThatResumesAfterAnOutage(t *testing.T) {
	const batchMS = 1000
	k := key{t: t, nowMS: batchMS}
	for range 5 {
		calls := make([]*Call, 100)
		for i := range calls {
			calls[i] = &Call{Change: stamped(put(rand.Int(), "x", always), batchMS), Window: WindowOpen}
		}
		k.proposeAll(calls...)
	}

	k.nowMS += 2 * shortRetentionMS
	for op := 1; op <= 3; op++ {
		if r := k.propose(&Call{Change: again(stamped(put(op, "a", always), batchMS))}); !r.Wrote {
			t.Errorf("the retry of the operation %d returns %v, want a write", op, r.Err)
		}
	}
}

func TestOutageDoesNotEmptyTheHistory(t *testing.T) {
	k := key{t: t, nowMS: 1000}
	k.writeMany(2000)

	k.nowMS++
	interrupted := stamped(put(1, "a", always), k.nowMS)
	k.propose(&Call{Change: interrupted})

	k.nowMS += 5 * shortRetentionMS
	k.writeMany(500)
	k.want(again(interrupted), "2001/2001")
}

func TestHistoryIsBounded(t *testing.T) {
	k := key{t: t, nowMS: 1000}
	numOlder := func() int {
		s, _ := stateOf(k.o)
		if err := s.decodeOlder(); err != nil {
			t.Fatal(err)
		}
		return len(s.older)
	}

	if k.writeMany(2 * maxOlder); numOlder() != maxOlder {
		t.Errorf("a burst leaves %d older entries, want %d", numOlder(), maxOlder)
	}

	// One writer has 1,000 writes a second. The burst has one stamp, and is kept like a batch.
	for range shortRetentionMS + maxOlder + fewOlder {
		k.nowMS++
		k.writeMany(1)
	}
	if numOlder() != fewOlder {
		t.Errorf("one writer leaves %d older entries, want %d", numOlder(), fewOlder)
	}

	k.nowMS += longRetentionMS
	if k.writeMany(1); numOlder() != 0 {
		t.Errorf("a quiet key has %d older entries, want none", numOlder())
	}
}

func TestForgottenCallIsNotReapplied(t *testing.T) {
	k := key{t: t, nowMS: 1000}
	first := &Call{Change: stamped(put(1, "a", always), k.nowMS), Window: WindowOpen}
	k.propose(first)
	k.forgetAll()

	for name, tc := range map[string]struct {
		call *Call
		want error
	}{
		"its own proposer":         {first, ErrForgotten},
		"a retry":                  {&Call{Change: again(first.Change)}, ErrForgotten},
		"a late first attempt":     {&Call{Change: first.Change, Window: WindowEnded}, object.ErrLateAttempt},
		"a retry of an old update": {&Call{Change: again(stamped(put(2, "b", Unchanged(0)), 1000))}, ErrForgotten},
	} {
		next := k.begin()
		if r := next.Apply(tc.call); !errors.Is(r.Err, tc.want) || next.ChangesState() {
			t.Errorf("%s returns %+v, want %v and no change", name, r, tc.want)
		}
	}

	current := k.propose(&Call{Change: read}).Version
	for _, tc := range []struct {
		name string
		call *Call
	}{
		{"a retry on the current version", &Call{Change: again(stamped(put(3, "c", Unchanged(current)), 1))}},
		{"a retry with a higher stamp", &Call{Change: again(stamped(put(4, "d", always), 1001))}},
		{"a timely attempt from a slow clock", &Call{Change: stamped(put(5, "e", always), 1), Window: WindowOpen}},
	} {
		if r := k.propose(tc.call); !r.Wrote {
			t.Errorf("%s returns %+v, want a write", tc.name, r)
		}
	}
}

// The attempts of a call without a stamp have estimates that may differ by a second.
func TestRetryWithAnEstimatedStamp(t *testing.T) {
	estimated := func(c Change, ms int64) Change {
		c = stamped(c, ms)
		c.IsEstimated = true
		return c
	}

	k := key{t: t, nowMS: 5000}
	k.propose(&Call{Change: estimated(put(1, "a", always), 5000)})
	for range 15 {
		k.nowMS += 100
		k.writeMany(100)
	}
	k.want(again(estimated(put(1, "a", always), 5900)), "1/1")

	k.forgetAll()
	k.want(again(estimated(put(1, "a", always), 5900)), "forgotten")
	if r := k.propose(&Call{Change: again(estimated(put(2, "b", always), 6001))}); !r.Wrote {
		t.Errorf("a retry returns %+v although only calls with exact stamps were forgotten since", r)
	}
}

func TestFastClockFailsNoRetryOfOthers(t *testing.T) {
	k := key{t: t, nowMS: 1000}
	k.propose(&Call{Change: stamped(put(1, "a", always), k.nowMS+2000)})
	k.writeMany(2 * maxOlder)

	k.nowMS++
	if r := k.propose(&Call{Change: again(stamped(put(2, "b", always), k.nowMS))}); !r.Wrote {
		t.Errorf("the retry returns %+v, want a write", r)
	}
}

// A first attempt that arrives after its retry has ended must not be applied, even if the retry has
// written nothing. See "Retries" in the package documentation.
func TestLateAttemptIsNotAppliedAfterItsRetry(t *testing.T) {
	setIfAbsent := put(1, "", always)
	setIfAbsent.Evaluator = &Program{Interpret: func(_ []byte, d *Draft) ([]byte, bool) {
		isFree := d.Sibling().Tombstone
		_, _ = d.Apply(put(0, "mine", always))
		return fmt.Append(nil, isFree), isFree
	}}

	for name, change := range map[string]Change{
		"a rejection":   put(1, "mine", absent),
		"no change":     setIfAbsent,
		"a wrong value": increment(1),
	} {
		for _, isForgotten := range []bool{false, true} {
			k := key{t: t, nowMS: 1000}
			change = stamped(change, k.nowMS)

			k.want(put(2, "taken", always), "1/1")
			if r := k.propose(&Call{Change: again(change)}); r.Wrote {
				t.Fatalf("%s: the retry has written: %+v", name, r)
			}
			if isForgotten {
				k.forgetAll()
			}

			k.propose(&Call{Change: del(3, always)})
			r := k.propose(&Call{Change: change, Window: WindowEnded})
			if r.Wrote || r.Err == nil && !r.Rejected {
				t.Errorf("%s, forgotten %t: the late attempt returns %+v, want a failure", name, isForgotten, r)
			}
		}
	}
}

func TestRetryReturnsSmallResultsAndReportsLostOnes(t *testing.T) {
	for old, want := range map[string]error{"short": nil, strings.Repeat("long", 10): ErrResultLost} {
		k := key{t: t}
		k.propose(&Call{Change: put(1, old, always)})

		swap := stamped(put(2, "", always), 1)
		swap.Evaluator = &Edit{Verb: redisvalue.Assign, Kind: redisvalue.String, Value: []byte("new"), Fetch: true}
		k.propose(&Call{Change: swap})

		r := k.propose(&Call{Change: again(swap)})
		if r.Err != want || r.Version != 2 || want == nil && (string(r.Edited.Old) != old || !r.Edited.Existed) {
			t.Errorf("the retry returns %+v, want version 2 and either %q or %v", r, old, want)
		}
	}
}

// One writer has 1,500 writes a second.
func BenchmarkLoneWrite(b *testing.B) {
	var stored object.Object
	for i := 1; b.Loop(); i++ {
		nowMS := int64(i * 2 / 3)
		next, _ := NewProposal(stored, Ballot(i), nowMS)
		next.Apply(&Call{Change: stamped(put(i, "x", always), nowMS)})
		stored = Accept(next).Request.Merge
	}
	b.ReportMetric(float64(stored.Size()), "row-bytes")
}
