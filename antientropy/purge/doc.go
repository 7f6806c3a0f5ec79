// Package purge implements one round of the protocol that permanently removes tombstones, expired
// values and the vector entries of retired actors. It is a pure state machine: it consumes replies
// and produces requests and a result, and uses no goroutine, clock, randomness or I/O. Package
// gc sends the requests. docs/design/deletes.md presents the full argument for operators.
//
// # Steps of a round
//
//	Polling    Every member reports whether it has any data in each partition. A
//	           member that has none is not queried about individual keys.
//	Verifying  The other members check that owners hold exactly this object, that
//	           non-owners hold only versions that it supersedes, and that there
//	           is no hint.
//	Bumping    The epoch is raised at every member, which changes all placement
//	           hashes.
//	Proving    Every member is queried again in the new epoch. It must give the
//	           same reply, with no restart and no hint written in between.
//	Clearing   Non-owners delete their rows of the keys.
//	Purging    Owners delete or prune.
//
// Any failure ends the round, either for the affected keys or for all keys. A round that ends
// before Clearing leaves only a higher epoch behind, and each deletion is safe on its own, so the
// next round simply starts over. For the same reason, the rounds of several leaders may cover the
// same keys and share an epoch.
//
// # Why no older version can reappear
//
// Let T be the purged object and X a member. Let B(X) be the time of X's last reply before the new
// epoch, and F(X) the time at which X installs the new epoch. B(X) precedes F(X), because that
// reply was given under an older epoch.
//
//   - Every message carries a placement hash that its sender read before the object, and a node
//     that reads an object for another node does so under the requester's hash. Once Proving is
//     complete, all members reject messages with an older hash.
//   - An object sent under a newer hash was read at some X after F(X), from a data row or a hint
//     row. An owner's data row held T at B(X) and only grows, so the object was T or newer. A
//     non-owner's data row is read only to supply data that an owner was found to lack under the
//     current hash; see docs/design/deletes.md.
//   - A hint row for the key would have existed at B(X), existed at the second reply, or been
//     written in between without a restart of X. Each case is detected.
//   - The state that X reports in Proving is on disk, so no crash can restore an older row or hint.
//   - The only remaining source is the rows of non-owners. They are durably deleted before any
//     owner deletes T.
//
// T itself may reappear, in a message from an owner that has not purged it yet. It is still a
// tombstone, and a later round purges it again.
//
// A put may have been assigned two dots (see package object), of which T supersedes only one. The
// other dot is a write that T has not seen, and it is detected like any other: as a different
// object at an owner, as a row that T does not supersede, or as a hint. So no node needs to
// remember the put once T is gone.
//
// If T is to be pruned, an owner's row need not equal T but must have seen all of it. The row then
// contains nothing that T superseded and will never receive any of it. T's entries may therefore be
// removed from any later object that has exactly those entries. That object keeps its record of
// replaced puts, because the second dot may be live at another owner.
//
// A key whose action is [Observe] gets the same proof as a key to prune, but nothing is deleted.
// Package gc uses that proof to delete idempotency records and the garbage in maps and counters.
//
// # Requirements
//
//   - A member's reply must describe a time at which it used the request's placement and epoch, and
//     all writes under other placements had finished. It reads a partition's hint write count after
//     it examines the keys, or before that in [Polling]. The state reported in [Proving] must be
//     on disk.
//   - [Round.Bumped] must be called with a view and members that were read after the epoch was
//     raised.
//   - A member purges the keys of a [Clearing] or [Purging] request only while their placement is
//     current, and replies only when the deletion is durable.
//   - A key of a linked bucket may be passed to [New] only after all other sites have confirmed it;
//     see docs/design/links.md.
//   - A round is used by one goroutine. A call that times out is reported as failed. Its reply, if
//     it arrives later, is either dropped or reported late and ignored.
//
// # Rules for other packages
//
// The proof also depends on the code that sends and stores objects:
//
//  1. A sender reads the placement hash before the object, and a retry uses a hash of the same
//     epoch.
//  2. Every merge into a data row or hint row holds the gate and checks that hash. This includes a
//     coordinator's own hints and transfer pages.
//  3. A node that reads a row for another member first compares placement hashes. For the replies
//     of a round, which carry no objects, it compares the placement and the epoch.
//  4. A hint is deleted only by its own delivery, or by its own move after the receivers have it on
//     disk. An abandoned attempt ends before the next one begins.
//  5. The epoch never decreases, and is saved before it is used for routing.
//  6. A hint is counted before its writer receives a response, and before it can be deleted.
//
// # Invariants
//
//  1. A key is purged only if every member has replied for it both before and
//     after the new epoch. No owner is told to purge it until every other member
//     has confirmed that it holds nothing.
//  2. A new epoch is requested only if some key still appears to be purgeable.
//  3. Every node that blocks a key is reported in the result.
//
// Section 4.7 of the Dynamo paper (DeCandia et al., 2007) does not discuss tombstones. This
// protocol takes the place of the grace periods in Dynamo's successors, after which deleted values
// can reappear.
package purge
