package register

import (
	"bytes"
	"slices"

	"starling/store/object"
)

// HasLedger reports whether o is a register with an intent, a commit record or a barrier.
func HasLedger(o object.Object) bool {
	return o.IsRegister() && len(o.Siblings) == 1 && bytes.HasPrefix(o.Siblings[0].Value, []byte{formatWithLedger})
}

// Conclude returns the stored register o of the given key as recovery would leave it if no
// transaction made any further progress. anchor is the register at the [Attempt.Anchor] of o's
// intent, if it has one. Both must be the latest proposals of a quorum at one instant.
//
// The result has no ledger, so a release without transactions can read it too. It is only for
// reading. If o has an intent, the result has a promise that no replica ever holds, which differs
// for an applied and a discarded intent. Equal hashes thus still imply equal values.
func Conclude(key Key, o, anchor object.Object) (object.Object, error) {
	ballots := BallotsOf(o.Vector)
	accepted, promised := ballots.Accepted, ballots.Promised
	p, err := NewProposal(o, accepted, 0)
	if err != nil {
		return o, err
	}

	decided, err := stateOf(anchor)
	if err != nil {
		return o, err
	}

	if in := p.state.intent; in != nil {
		// A promise above the accepted ballot is always the first step of a term.
		promised = (accepted | lastStep) + 2

		step := Step{Attempt: in.attempt}
		record := decided.recordOf(in.attempt.ID)
		if record != nil && slices.Contains(record.intents, IntentRef{key, in.entry.version}) {
			step.Version = in.entry.version
			promised++
		}

		if err := p.state.decodeOlder(); err != nil {
			return o, err
		}
		p.resolve(&step)
	}

	p.state.ledger = ledger{}
	o = p.finish().object(accepted)
	return object.Merge(o, promiseOf(promised)), nil
}
