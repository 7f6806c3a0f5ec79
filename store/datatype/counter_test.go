package datatype

import (
	"bytes"
	"encoding/hex"
	"errors"
	"math"
	"slices"
	"testing"

	"starling/store/object"
	"starling/store/version"
)

// add adds to a replica's counter.
func add(r *replica, op object.OpID, delta, nowMS int64) error {
	c, s, err := new(ClaimOutcome).Add(r.object, r.mint(), op, delta, nowMS)
	if err != nil {
		return err
	}
	return r.update(c, s)
}

func mustAdd(t *testing.T, r *replica, op object.OpID, delta, nowMS int64) {
	t.Helper()
	if err := add(r, op, delta, nowMS); err != nil {
		t.Fatal(err)
	}
}

func wantCount(t *testing.T, o object.Object, want int64) {
	t.Helper()
	if n, ok := Count(o, 1); n != want || !ok {
		t.Errorf("count %d, %v, want %d", n, ok, want)
	}
}

func TestCounterDeduplicatesRetries(t *testing.T) {
	a, b := &replica{actor: 1}, &replica{actor: 2}
	mustAdd(t, a, opOf(1), 5, 1)
	mustAdd(t, b, opOf(1), 5, 2) // a returns with its old state.
	mustAdd(t, b, opOf(2), -2, 3)
	both := object.Merge(a.object, b.object)
	wantCount(t, both, 3)

	a.object = both
	mustAdd(t, a, opOf(2), -2, 4) // The retry is recognized, although b applied it.
	mustAdd(t, a, object.OpID{}, 1, 5)
	mustAdd(t, a, object.OpID{}, 1, 6) // Without an ID, every attempt counts.
	wantCount(t, a.object, 5)
	if s := a.object.Siblings; len(s) != 1 || s[0].ModifiedMS != 6 || s[0].ContentType != jsonType {
		t.Errorf("siblings %+v", s)
	}
	wantView(t, Read(Counter, a.object, 7), "5", "")
}

func TestCounterReset(t *testing.T) {
	a, b := &replica{actor: 1}, &replica{actor: 2}
	mustAdd(t, a, opOf(1), 5, 1)
	b.object = a.object
	write(t, Counter, a, a.object.Vector, object.Sibling{Tombstone: true}, 2)
	if n, ok := Count(a.object, 2); ok {
		t.Errorf("a deleted counter is %d", n)
	}
	wantView(t, Read(Counter, a.object, 2), "", "")

	mustAdd(t, a, opOf(2), 1, 3)
	wantCount(t, a.object, 1)

	// The stale replica does not bring back the deleted count.
	wantCount(t, object.Merge(a.object, b.object), 1)

	// An increment that is concurrent with the delete survives.
	mustAdd(t, b, opOf(3), 10, 3)
	wantCount(t, object.Merge(a.object, b.object), 11)

	_, _, err := applyPut(Counter, a.object, nil, value("7"), 4)
	wantErr(t, err, ErrModeMismatch)
}

// addAndCompact applies the n-th operation, and forgets the IDs of all earlier operations.
func addAndCompact(r *replica, n int, delta int64) {
	addWithClaim(r, ClaimOutcome{AppliedOnce: TrackedOperations(r.object, MaxRecent, 1)}, opOf(n), delta)
}

func addWithClaim(r *replica, claim ClaimOutcome, op object.OpID, delta int64) {
	c, s, err := claim.Add(r.object, r.mint(), op, delta, 1)
	must(err)
	must(r.update(c, s))
}

func deleteCounter(r *replica, context version.Vector) {
	u, err := Counter.Type().Apply(withContext(context, "DELETE"), Target{Object: r.object, Dot: r.mint(), NowMS: 1})
	must(err)
	must(r.update(u.Supersedes, u.Sibling))
}

// Two replicas that have missed a delete bring back different versions of one share. The share's
// actor receives the older version first. Its next increment must survive the merge with the newer,
// further compacted version.
func TestIncrementAfterARevivedShareIsNotLost(t *testing.T) {
	a, b, c := &replica{actor: 1}, &replica{actor: 2}, &replica{actor: 3}
	addAndCompact(a, 1, 1000)
	b.object = a.object
	addAndCompact(a, 2, 1000)
	c.object = a.object
	deleteCounter(a, a.object.Vector)
	addAndCompact(b, 3, 100)
	addAndCompact(c, 4, 10)
	a.object = object.Merge(a.object, b.object)
	addAndCompact(a, 5, 1)
	wantCount(t, object.Merge(a.object, c.object), 2111)
}

func TestCounterDoesNotGrowWithRetriesAndLostDeletes(t *testing.T) {
	a, b := &replica{actor: 1}, &replica{actor: 2}
	for n := range 20 {
		stale := a.object.Vector
		addAndCompact(a, n, 1)
		mustAdd(t, a, opOf(n), 1, 1)
		deleteCounter(a, stale)
		if n%2 == 0 { // Another actor supersedes the tombstone.
			b.object = a.object
			mustAdd(t, b, object.OpID{}, 1, 1)
			a.object = b.object
		}
	}

	wantCount(t, a.object, 30)
	if shares, _, _, _ := tallyOf(a.object, 1); len(shares) != 2 {
		t.Errorf("two actors have %d shares", len(shares))
	}
}

func TestCounterExpires(t *testing.T) {
	a := &replica{actor: 1}
	c, s, err := new(ClaimOutcome).Add(a.object, a.mint(), opOf(1), 5, 1)
	must(err)
	s.ExpiresMS = 10
	must(a.update(c, s))
	wantView(t, Read(Counter, a.object, 9), "5", "")
	wantView(t, Read(Counter, a.object, 10), "", "")

	mustAdd(t, a, opOf(2), 1, 11)
	wantCount(t, a.object, 1)
}

// Increments that were made at the same time with different expiries count until the
// last of them expires, also in the next increment.
func TestConcurrentIncrementsExpireTogether(t *testing.T) {
	expiring := func(actor version.Actor, delta, expiresMS int64) *replica {
		r := &replica{actor: actor}
		c, s, err := new(ClaimOutcome).Add(r.object, r.mint(), opOf(int(actor)), delta, 1)
		must(err)
		s.ExpiresMS = expiresMS
		must(r.update(c, s))
		return r
	}

	a, b := expiring(1, 5, 8), expiring(2, 3, 300)
	a.object = object.Merge(a.object, b.object)
	wantView(t, Read(Counter, a.object, 7), "8", "")
	wantView(t, Read(Counter, a.object, 299), "8", "")
	wantView(t, Read(Counter, a.object, 300), "", "")

	mustAdd(t, a, opOf(3), 1, 299)
	wantView(t, Read(Counter, a.object, 1000), "9", "")
}

// Values written before the bucket became a counter bucket remain as siblings of the count.
func TestCounterKeepsNonCounterSiblings(t *testing.T) {
	a := &replica{actor: 1}
	write(t, Siblings, a, nil, value("12"), 1)
	mustAdd(t, a, opOf(1), 5, 2)
	mustAdd(t, a, opOf(2), 5, 3)
	wantView(t, Read(Counter, a.object, 4), "10 12", "")

	b := &replica{actor: 2}
	b.object = a.object
	wantView(t, Read(Counter, object.Object{Vector: a.object.Vector, Siblings: a.object.Siblings[:1]}, 4), "12", "")

	write(t, Counter, a, a.object.Vector, object.Sibling{Tombstone: true}, 4)
	wantView(t, Read(Counter, object.Merge(a.object, b.object), 5), "", "")
}

func TestCounterRange(t *testing.T) {
	a, b := &replica{actor: 1}, &replica{actor: 2}
	mustAdd(t, a, object.OpID{}, math.MaxInt64, 1)
	wantErr(t, add(a, object.OpID{}, 1, 2), ErrRange)
	wantErr(t, add(a, opOf(1), 1, 2), ErrRange)

	mustAdd(t, b, object.OpID{}, math.MaxInt64, 1)
	both := object.Merge(a.object, b.object)
	wantView(t, Read(Counter, both, 3), "18446744073709551614", "")
	if n, ok := Count(both, 3); ok {
		t.Errorf("count %d", n)
	}

	b.object = both
	mustAdd(t, b, opOf(2), -math.MaxInt64, 4)
	wantCount(t, b.object, math.MaxInt64)

	mustAdd(t, b, opOf(3), math.MinInt64, 4)
	wantCount(t, b.object, -1)
	wantErr(t, add(b, opOf(4), math.MinInt64, 5), ErrRange)
	wantCount(t, b.object, -1)
}

// Until it is compacted, a full counter accepts only retries and increments without an ID.
func TestCounterFull(t *testing.T) {
	a := &replica{actor: 1}
	mustAdd(t, a, opOf(0), 1, 0)
	grow(t, a, MaxRecent)
	wantErr(t, add(a, opOf(MaxRecent), 1, 1), ErrBusy)

	mustAdd(t, a, opOf(77), 1, 1)
	mustAdd(t, a, object.OpID{}, 1, 1)
	wantCount(t, a.object, MaxRecent+1)

	c, s, err := (&ClaimOutcome{AppliedOnce: TrackedOperations(a.object, MaxRecent, 1)}).Add(a.object,
		a.mint(), opOf(MaxRecent), 1, 1)
	must(err)
	must(a.update(c, s))
	wantCount(t, a.object, MaxRecent+2)
	if n := len(a.object.Siblings[0].Value); n > 100 {
		t.Errorf("a compacted counter still has %d bytes", n)
	}
}

// grow is a faster equivalent of calling add for the numbered operations up to a limit, one
// millisecond apart. It encodes the counter only once.
func grow(t *testing.T, r *replica, operations int) {
	t.Helper()
	state, err := decodeTally(r.object.Siblings[0].Value)
	must(err)
	for i := len(state[0].recent); i < operations; i++ {
		state[0].recent = append(state[0].recent, increment{TagOf(opOf(i)), 1, int64(i)})
	}
	r.object.Siblings[0].Value = state.append(nil)
}

// An increment that was applied only once is compacted, unless it follows an increment that must be
// kept or occurs in several lists.
func TestTallyForgetsIncrementsAppliedOnce(t *testing.T) {
	a, b := &replica{actor: 1}, &replica{actor: 2}
	for i := range 4 {
		mustAdd(t, a, opOf(i), 1<<i, 0)
	}

	b.object = a.object
	mustAdd(t, b, opOf(4), 16, 0)
	a.object = object.Merge(a.object, b.object)
	for _, tc := range []struct {
		sole []int
		want []int
	}{
		{nil, []int{0, 4, 1, 2, 3}},
		{[]int{0, 1, 3}, []int{2, 4, 3}},
		{[]int{4, 9}, []int{0, 1, 2, 3}},
		{[]int{0, 1, 2, 3, 4}, nil},
	} {
		run := ClaimOutcome{}
		for _, op := range tc.sole {
			run.AppliedOnce = append(run.AppliedOnce, TagOf(opOf(op)))
		}

		var want []Tag
		for _, op := range tc.want {
			want = append(want, TagOf(opOf(op)))
		}

		o := run.forget(a.object, 1)
		wantCount(t, o, 31)
		if got := TrackedOperations(o, 9, 1); !slices.Equal(got, want) {
			t.Errorf("without %d it remembers %x, want %x", tc.sole, got, want)
		}
	}

	c := &replica{actor: 3}
	mustAdd(t, c, opOf(0), 1, 0)
	twice := object.Merge(a.object, c.object)
	if o := (&ClaimOutcome{AppliedOnce: []Tag{TagOf(opOf(0))}}).forget(twice, 1); !o.Equal(twice) {
		t.Errorf("an operation that stands twice went: %v", o)
	}
	if got := TrackedOperations(twice, 9, 1); len(got) != 5 {
		t.Errorf("of 5 operations, one of which stands twice, it remembers %x", got)
	}
}

// A counter whose list cannot be forgotten from the beginning goes on in another one.
func TestLanes(t *testing.T) {
	a := &replica{actor: 1}
	doubtful := func(op object.OpID) {
		c, s, err := (&ClaimOutcome{InDoubt: true}).Add(a.object, a.mint(), op, 1, 0)
		must(err)
		must(a.update(c, s))
	}

	doubtful(opOf(0))
	for i := range 5 * laneLength {
		run := ClaimOutcome{AppliedOnce: TrackedOperations(a.object, MaxRecent, 0)}
		run.AppliedOnce = slices.DeleteFunc(run.AppliedOnce, func(op Tag) bool {
			return op == TagOf(opOf(0)) || op == TagOf(opOf(1))
		})
		c, s, err := run.Add(a.object, a.mint(), opOf(i+1), 1, 0)
		must(err)
		must(a.update(c, s))
	}

	doubtful(opOf(5000))
	wantCount(t, a.object, 5*laneLength+2)
	if n := len(TrackedOperations(a.object, MaxRecent, 0)); n > laneLength+3 {
		t.Errorf("%d operations are remembered for the sake of two", n)
	}
	if state, _, _, _ := tallyOf(a.object, 0); len(state) != 3 || len(state[0].recent) != 2 {
		t.Errorf("%+v", state)
	}
}

// An operation that another replica has applied is recognized in that replica's object.
func TestIncrementAppliedElsewhereIsNotRepeated(t *testing.T) {
	a, b := &replica{actor: 1}, &replica{actor: 2}
	mustAdd(t, a, opOf(1), 5, 1)
	mustAdd(t, b, opOf(2), 7, 1)

	for range 2 {
		c, s, err := (&ClaimOutcome{Counted: &a.object}).Add(b.object, b.mint(), opOf(1), 5, 2)
		must(err)
		must(b.update(c, s))
		wantCount(t, b.object, 12)
	}

	// The counter was deleted since.
	none := &replica{actor: 3}
	c, s, err := (&ClaimOutcome{Counted: &none.object}).Add(none.object, none.mint(), opOf(1), 5, 2)
	must(err)
	must(none.update(c, s))
	wantCount(t, none.object, 0)
}

// Compaction removes an operation from the lists of all actors that may have applied it, together
// with the operations that were applied only once.
func TestCompact(t *testing.T) {
	a, b := &replica{actor: 1}, &replica{actor: 2}
	mustAdd(t, a, opOf(1), 1, 0)
	b.object = a.object
	mustAdd(t, a, opOf(2), 2, 0)
	mustAdd(t, b, opOf(3), 4, 0)
	mustAdd(t, b, opOf(2), 2, 0)
	mustAdd(t, b, opOf(4), 8, 0)

	quiet := []Tag{TagOf(opOf(1)), TagOf(opOf(2))}
	for _, tc := range []struct {
		sole []int
		want []int
	}{
		{nil, []int{2, 3, 4}}, // 2 follows 3 in one list, so it stays in both.
		{[]int{4}, []int{2, 3, 4}},
		{[]int{3}, []int{4}},
		{[]int{3, 4}, nil},
	} {
		run := ClaimOutcome{Finished: quiet, Replicas: []object.Object{a.object, b.object}}
		for _, op := range tc.sole {
			run.AppliedOnce = append(run.AppliedOnce, TagOf(opOf(op)))
		}

		var want []Tag
		for _, op := range tc.want {
			want = append(want, TagOf(opOf(op)))
		}

		o := run.compact(a.object, 1)
		wantCount(t, o, 15)
		if got := TrackedOperations(o, 9, 1); !slices.Equal(got, want) {
			t.Errorf("with %d sole it remembers %x, want %x", tc.sole, got, want)
		}
	}
}

// Nothing is compacted while a delete is propagating, because a sibling that has missed the delete
// could bring back an attempt.
func TestCompactDuringReset(t *testing.T) {
	small, great := &replica{actor: 1}, &replica{actor: 2}
	mustAdd(t, small, opOf(1), 1, 0)
	unaware := &replica{actor: 3, object: small.object}
	write(t, Counter, small, small.object.Vector, object.Sibling{Tombstone: true}, 1)
	mustAdd(t, great, opOf(1), 1, 2) // a retry that the delete has not seen
	small.object = object.Merge(small.object, great.object)
	unaware.object = object.Merge(unaware.object, great.object)
	great.object = small.object
	quiet := []Tag{TagOf(opOf(1))}
	compacted := (&ClaimOutcome{
		Finished: quiet,
		Replicas: []object.Object{small.object, great.object, unaware.object},
	}).compact(great.object, 2)

	c, s, err := new(ClaimOutcome).Add(compacted, great.mint(), opOf(2), 10, 2)
	must(err)
	must(great.update(c, s))
	mustAdd(t, unaware, opOf(3), 100, 2)
	wantCount(t, object.Merge(great.object, unaware.object), 111)

	// Compaction proceeds once all siblings have seen the delete.
	all := object.Merge(object.Merge(great.object, unaware.object), small.object)
	compacted = (&ClaimOutcome{
		Finished: TrackedOperations(all, 9, 3),
		Replicas: []object.Object{all, all, all},
	}).compact(all, 3)

	if n := len(TrackedOperations(compacted, 9, 3)); n != 0 {
		t.Errorf("%d are remembered", n)
	}
}

// Two nodes apply an increment of 100. After a delete, a new share replaces the share that holds
// the first run, but a concurrent sibling still stores that share. If the second run were forgotten
// now, the first could count again.
func TestCompactWhileASiblingHoldsAReplacedShare(t *testing.T) {
	a, b := &replica{actor: 1}, &replica{actor: 2}
	mustAdd(t, a, opOf(1), 100, 1)
	addWithClaim(b, ClaimOutcome{InDoubt: true}, opOf(1), 100)
	b.object = object.Merge(a.object, b.object)
	deleteCounter(a, b.object.Vector)
	mustAdd(t, b, object.OpID{}, 1, 1)
	mustAdd(t, a, object.OpID{}, 1, 2)
	b.object = object.Merge(a.object, b.object)
	wantCount(t, b.object, 102)

	// The first increment supersedes the sibling, so the second can forget the operation.
	for _, want := range []int64{103, 104} {
		addWithClaim(b, ClaimOutcome{Finished: []Tag{TagOf(opOf(1))}, Replicas: []object.Object{b.object}},
			object.OpID{}, 1)
		wantCount(t, b.object, want)
	}

	if ops := TrackedOperations(b.object, MaxRecent, 1); len(ops) != 0 {
		t.Errorf("the counter still stores the operations %x", ops)
	}
}

// Two nodes apply an increment of 100. A delete removes the first run, but an older version of its
// share survives at b. The second run must not be forgotten, because replica a has missed the
// delete and can bring the first run back.
func TestCompactWhileAMemberHoldsALongerShare(t *testing.T) {
	a, b := &replica{actor: 1}, &replica{actor: 2}
	mustAdd(t, a, object.OpID{}, 1, 1)
	b.object = a.object
	mustAdd(t, a, opOf(1), 100, 1)
	addWithClaim(b, ClaimOutcome{InDoubt: true}, opOf(1), 100)
	deleteCounter(b, a.object.Vector)
	addWithClaim(b, ClaimOutcome{Finished: []Tag{TagOf(opOf(1))}, Replicas: []object.Object{a.object}},
		object.OpID{}, 1)
	mustAdd(t, a, object.OpID{}, 1, 1)
	wantCount(t, object.Merge(a.object, b.object), 103)
}

// The first run of an increment of 100 has expired at c, and replica a has superseded it. The run
// counts again once c receives a sibling whose lifetime overlaps it, so the second run must not be
// forgotten.
func TestCompactWhileAMemberHoldsAnExpiredShare(t *testing.T) {
	a, b, c := &replica{actor: 1}, &replica{actor: 2}, &replica{actor: 3}
	mustAdd(t, c, opOf(1), 100, 1)
	c.object.Siblings[0].ExpiresMS = 10
	addWithClaim(b, ClaimOutcome{InDoubt: true}, opOf(1), 100)
	a.object = c.object
	mustAdd(t, a, object.OpID{}, 1, 20)

	claim := ClaimOutcome{Finished: []Tag{TagOf(opOf(1))}, Replicas: []object.Object{b.object, c.object}}
	superseded, s, err := claim.Add(a.object, a.mint(), object.OpID{}, 1, 20)
	must(err)
	must(a.update(superseded, s))
	c.object = object.Merge(b.object, c.object)
	mustAdd(t, c, object.OpID{}, 1, 20)
	wantCount(t, object.Merge(a.object, c.object), 103)
}

// A share that restarts after a delete does not inherit the old share's compacted sum.
func TestResetAfterCompact(t *testing.T) {
	a := &replica{actor: 1}
	mustAdd(t, a, opOf(1), 5, 0)
	c, s, err := (&ClaimOutcome{AppliedOnce: []Tag{TagOf(opOf(1))}}).Add(a.object, a.mint(), opOf(2), 5, 1)
	must(err)
	must(a.update(c, s))
	old, _, _, _ := tallyOf(a.object, 1)
	write(t, Counter, a, a.object.Vector, object.Sibling{Tombstone: true}, 1)
	mustAdd(t, a, opOf(3), 1, 1)

	anew, _, _, _ := tallyOf(a.object, 1)
	for _, merged := range []tally{mergeTallies(old, anew), mergeTallies(anew, old)} {
		if n, _ := merged.count().int64(); n != 1 || old[0].first != 1 {
			t.Errorf("count %d, want 1", n)
		}
	}
}

// Compaction never creates a sum that overflows 64 bits.
func TestCompactRange(t *testing.T) {
	state := tally{
		{actor: 1, since: 1, seq: 3, recent: []increment{{TagOf(opOf(1)), math.MinInt64, 0}}},
		{
			actor:  2,
			since:  1,
			seq:    3,
			folded: math.MaxInt64 - 1,
			recent: []increment{{TagOf(opOf(1)), math.MinInt64, 0}, {TagOf(opOf(2)), 5, 0}},
		},
	}

	if next, ok := state.forget(func(Tag, int) bool { return true }); ok {
		t.Errorf("%+v", next)
	}
}

var goldenTally = tally{
	{actor: 0x0102030405060708, lane: 2, since: 300, seq: 301, direct: -1, folded: 64, first: 2},
	{
		actor:  math.MaxUint64,
		since:  1,
		seq:    math.MaxUint64,
		direct: math.MinInt64,
		folded: math.MaxInt64,
		recent: []increment{
			{TagOf(opOf(1)), 3, 1_700_000_000_000}, {TagOf(opOf(2)), -3, 1_699_999_999_999},
			{TagOf(opOf(3)), 0, math.MinInt64}, {TagOf(opOf(4)), 1, math.MaxInt64},
		},
	},
}

func TestTallyEncoding(t *testing.T) {
	b := goldenTally.append(nil)
	if len(b) > goldenTally.size() {
		t.Errorf("%d bytes where at most %d were announced", len(b), goldenTally.size())
	}

	got, err := decodeTally(b)
	if err != nil || !bytes.Equal(got.append(nil), b) || len(got) != 2 ||
		len(got[1].recent) != 4 || got[1].recent[3] != goldenTally[1].recent[3] {
		t.Errorf("%+v, %v", got, err)
	}

	for n := range b {
		if _, err := decodeTally(b[:n]); !errors.Is(err, errTally) {
			t.Fatalf("the first %d bytes: %v", n, err)
		}
	}

	const want = "ff636f756e7402" + "02" +
		"0102030405060708" + "02" + "ac02" + "01" + "01" + "8001" + "02" + "00" +
		"ffffffffffffffff" + "00" + "01" + "feffffffffffffffff01" +
		"ffffffffffffffffff01" + "feffffffffffffffff01" + "00" + "04" +
		"0101000000000000" + "06" + "80a0abfef962" +
		"0102000000000000" + "05" + "01" +
		"0103000000000000" + "00" + "82e0d481869dffffff01" +
		"0104000000000000" + "02" + "01"

	if got := hex.EncodeToString(b); got != want {
		t.Errorf("bytes %s, want %s", got, want)
	}
}

func FuzzTally(f *testing.F) {
	f.Add(goldenTally.append(nil), goldenTally[:1].append(nil))
	f.Add([]byte(tallyFormat+"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"), []byte(tallyFormat+"\x00"))
	f.Add(append(goldenTally.append(nil), 0), goldenTally[1:].append(nil))

	f.Fuzz(func(t *testing.T, x, y []byte) {
		a, errA := decodeTally(x)
		b, errB := decodeTally(y)
		if errA == nil && !bytes.Equal(a.append(nil), x) {
			t.Fatalf("%x is encoded again as %x", x, a.append(nil))
		}
		if errA != nil || errB != nil {
			return
		}

		// Decodable input must not cause a panic or produce an undecodable result.
		merged := mergeTallies(a, b)
		merged.count().append(nil)
		next, _ := merged.forget(func(op Tag, _ int) bool { return op%3 > 0 })
		if _, err := decodeTally(next.append(nil)); err != nil {
			t.Fatalf("%+v: %v", next, err)
		}
	})
}
