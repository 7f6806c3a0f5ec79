// Package purge decides one round of forgetting what was deleted: whom to ask
// what next, and when tombstones, expired values and the vector entries of
// retired actors may go for good. It is pure: reports go in, asks and a result
// come out; there is no goroutine, clock, randomness or I/O. Package antientropy
// carries the asks out. docs/design/deletes.md has the whole argument for operators.
//
// # A round
//
//	Surveying  every member: who has nothing at all of a partition is asked about
//	           none of its keys
//	Verifying  the others: owners hold exactly this object, nobody else holds
//	           what it does not supersede, nobody keeps a hint
//	Bumping    the epoch is bumped at every member: placement stamps change
//	Proving    every member again, in the new epoch: the same answers, the same
//	           starts, no hint written in between
//	Clearing   members that are no owners delete what they hold of the keys
//	Purging    owners delete or prune
//
// Whatever goes wrong on the way ends the round, for the keys concerned or for
// all. Nothing but a higher epoch is left behind by a round that ended before
// Clearing, and a deletion is right by itself, so the next round simply begins
// anew. For the same reason rounds of several leaders may be about the same keys,
// and share an epoch.
//
// # Why nothing older than the purged object can come back
//
// Let T be the object, X a member, B(X) the time of its last answer before the
// epoch and F(X) the time it goes by the new epoch. B(X) is before F(X), since
// that answer was given under an older epoch.
//
//   - A message bears a stamp that its sender read before the object was read,
//     and whoever reads an object for another does so under the asker's stamp.
//     Messages with an older stamp are refused everywhere once Proving is done.
//   - An object under a newer stamp was read at some X after F(X), from a data
//     row or a hint row. An owner's data row held T at B(X) and only grows, so
//     it was T or newer; the data rows of others are read for nobody, but for what an
//     owner was found to lack under the present stamp; see docs/design/deletes.md.
//   - A hint row of the key would have been there at B(X) or at the second
//     answer, or been written in between, in the same start of X: each is seen.
//   - What X answers when it proves is on disk. So no crash brings an older row or
//     hint back.
//   - The rows of members that are no owners would be the last place. They go
//     before any owner's T does, durably.
//
// T itself may come back, by a message of an owner that has yet to purge. It is
// a tombstone as before, and is purged again.
//
// A put may have been stamped twice (package object), and T superseded one of the
// two dots. The other is a write that T has not seen, and is found as any other is:
// at an owner, whose object differs then, in a row that T does not supersede, or in
// a hint. So nobody has to remember the put when T is gone.
//
// Where T is to be pruned, an owner's row need not be T but have seen all of it:
// then it has none of what T superseded, and gets none. So the entries of T may go
// from any later object, where it has them just so. What that knows of replaced
// puts stays, for the second dot may be alive at another owner.
//
// # Requirements
//
//   - A member's answers are about times at which it went by the placement and
//     the epoch of the request, all that was written under another being done.
//     The hint writes of a partition are read after its keys are looked at, and
//     in a survey before. The answers of [Proving] are on disk.
//   - [Round.Raised] is called with a view and members that were read after the
//     epoch was bumped.
//   - [Ask.Keys] of [Clearing] and [Purging] are purged only while their placement
//     is in force, and reported when that is durable.
//   - One goroutine owns a round. A call that timed out is reported as failed,
//     and its answer, should it come, not at all, or late: then it is ignored.
//   - Every write of an object to a store passes the gate with the stamp that
//     was read before the object. The tests show what becomes of it otherwise.
//
// # Invariants
//
//  1. No key is purged that not every member answered for before the new epoch and
//     behind it, and no owner is asked to before every other member has said that
//     it holds nothing.
//  2. A higher epoch is asked for only if some key could be purged for all that is
//     known.
//  3. Whoever stands in the way is named, unless nothing waits for it.
//
// The scheme answers section 4.7 of the Dynamo paper (DeCandia et al., 2007),
// which says nothing of tombstones, and the grace periods of its successors,
// after which deleted values may return.
package purge
