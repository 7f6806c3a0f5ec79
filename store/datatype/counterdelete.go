package datatype

import (
	"slices"
	"strconv"

	"starling/store/object"
	"starling/store/version"
)

// The merge of two versions of a share assumes that the later version extends the earlier one. A
// delete can break that assumption. Suppose that an actor adds 100 and then 500, and that a client
// deletes both. A replica that has received only the 100 adds to the counter, which brings that old
// version of the share back. If the actor appended 1 to it, there would be two versions with
// different second entries, and a merge could lose the 1.
//
// An actor therefore extends a share only if the share is open, which means that its seq is the
// actor's latest write to the key according to the version vector. Every increment advances the seq
// of all open shares of its actor. Any other share is closed: it still counts, but the actor
// continues in another lane.

// previousWriteField is the name of the metadata field in which a counter's tombstone records the
// sequence number of its actor's previous write to the key. Without it, every delete that loses to
// a concurrent increment would close the shares of the deleting actor. That would be safe, but
// would make a busy counter grow.
const previousWriteField = "previous-write"

// previousWriteMeta returns the metadata for a tombstone that is written at the target.
func previousWriteMeta(at Target) []object.Field {
	seq := at.Object.Vector.Max(at.Dot.Actor)
	if seq == 0 {
		return nil
	}
	return []object.Field{{Name: previousWriteField, Value: strconv.FormatUint(seq, 10)}}
}

// withOpenSharesAt prepares t, the tally of o, for an increment with the given dot. In the result,
// the open shares of dot's actor have the seq dot.Seq.
//
// A delete advances the version vector, but cannot update the shares. The next increment by any
// actor does that instead, before it supersedes the tombstone. For example, if the tombstone A:8
// records the previous write A:6, the shares of A that have the seq 6 get the seq 8, and so stay
// open.
func (t tally) withOpenSharesAt(o object.Object, dot version.Dot) tally {
	t = slices.Clone(t)
	advance := func(from uint64, to version.Dot) {
		if from%version.SeqStep != 0 {
			// The vector ends in a gap, so it lacks the actor's latest write. The odd number could
			// match a share that [Restoration.revivable] has closed.
			return
		}

		for i := range t {
			if t[i].actor == to.Actor && t[i].seq == from {
				t[i].seq = to.Seq
			}
		}
	}

	for i := range o.Siblings {
		s := &o.Siblings[i]
		if !s.Tombstone || len(s.Meta) != 1 || s.Meta[0].Name != previousWriteField {
			continue
		}
		if previous, err := strconv.ParseUint(s.Meta[0].Value, 10, 64); err == nil {
			advance(previous, s.Dot)
		}
	}

	advance(o.Vector.Max(dot.Actor), dot)
	return t
}
