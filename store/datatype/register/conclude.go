package register

import (
	"slices"

	"starling/store/object"
)

// Conclude returns the stored register o of the given key as recovery would leave it if no
// transaction made any further progress. anchor is the register at the [Attempt.Anchor] of o's
// intent, if it has one. Both must be the latest proposals of a quorum at one instant.
//
// The result is only for reading. Its promise is one that no replica ever holds, and differs for an
// applied and a discarded intent, so that equal hashes still imply equal values.
func Conclude(key Key, o, anchor object.Object) (object.Object, error) {
	accepted := BallotsOf(o.Vector).Accepted
	p, err := NewProposal(o, accepted, 0)
	if err != nil {
		return o, err
	}

	decided, err := stateOf(anchor)
	if err != nil {
		return o, err
	}

	// A promise above the accepted ballot is always the first step of a term.
	promised := (accepted | lastStep) + 2
	if in := p.state.intent; in != nil {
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
