package register

import (
	"errors"
	"fmt"
	"testing"
)

// incrementTwice returns a proposer whose program increments the key twice, and replies with the
// count.
func incrementTwice(op int, commit bool) *Call {
	p := &Call{Change: put(op, "", Condition{})}
	p.Evaluator = &Program{Interpret: func(_ []byte, d *Draft) ([]byte, bool) {
		for range 2 {
			_, _ = d.Apply(increment(op))
		}
		return d.Sibling().Value, commit
	}}

	return p
}

func TestProgramTakesEffectAtMostOnce(t *testing.T) {
	k := &key{t: t}
	want := func(p *Call, replyAndValue string, wantErr error) {
		t.Helper()
		next := k.propose(p)
		got := fmt.Sprintf("%s/%s", next.Outcome.Reply, text(VisibleValue(k.o)))
		if got != replyAndValue || !errors.Is(next.Err, wantErr) {
			t.Errorf("got %s and %v, want %s and %v", got, next.Err, replyAndValue, wantErr)
		}
	}

	p := incrementTwice(1, true)
	(&key{t: t}).propose(p) // This proposal is sent, but loses to the next one.
	want(incrementTwice(2, true), "2/2", nil)
	want(p, "4/4", nil)
	want(incrementTwice(3, true), "6/6", nil)
	want(p, "4/6", nil)
	want(incrementTwice(4, false), "8/6", nil)
	want(incrementTwice(1, true), "/6", ErrResultLost) // Another proposer does not have the reply.

	k.forgetAll()
	want(p, "/x", ErrForgotten)
}

// A write that changes its proposer takes effect at most once, and keeps its reply. See "Why it is
// safe" in docs/design/linearizable.md.
func TestDelegatedProgram(t *testing.T) {
	k := &key{t: t}
	first := incrementTwice(1, true)
	k.propose(first)

	delegate := func(commit bool) *Call {
		p := incrementTwice(1, commit)
		rest, _ := first.Delegate()
		p.Inherited = rest.Inherited
		return p
	}

	next := k.propose(delegate(true))
	first.Complete(&next.Outcome)
	if got := text(VisibleValue(k.o)); next.Err != nil || got != "2" || string(next.Outcome.Reply) != "2" {
		t.Errorf("got the value %s, the reply %q and %v; want 2 twice", got, next.Outcome.Reply, next.Err)
	}

	aborted := (&key{t: t}).begin()
	if aborted.Apply(delegate(false)); !aborted.ChangesState() {
		t.Error("the program was aborted, but its first proposal can still be chosen")
	}

	k.forgetAll()
	if next := k.propose(delegate(true)); !errors.Is(next.Err, ErrForgotten) {
		t.Errorf("got %v after the history has moved on, want ErrForgotten", next.Err)
	}
}
