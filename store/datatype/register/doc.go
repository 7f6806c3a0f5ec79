// Package register implements the keys of buckets with conflicts=linearizable. Each key is an
// independent register, replicated with CASPaxos (Rystsov, "CASPaxos: Replicated State Machines
// without logs", 2018) among the replicas of its partition. The package is pure: it uses no
// goroutine, clock, randomness or I/O. docs/design/linearizable.md covers ring changes, purges and
// data loss.
//
// # Terms
//
// A proposer is the node that executes a request. A [Proposal] is a complete new state of the
// register, and its base is the earlier state from which the proposer computed it, by applying one
// or more changes in order. Proposals are ordered by their [Ballot], which consists of an epoch, a
// term and a step. A proposer that wins the Prepare round of a term may use each step of that term
// once. Each write in a proposal takes a step as its version, and the last one is its ballot.
//
// # Acceptor state
//
// A replica stores a register as an ordinary object. Its vector has two entries, the promised and
// the accepted ballot, and its only sibling is the accepted proposal. [object.Merge] therefore
// keeps the higher promise and the later proposal, which is all that an acceptor needs to do. The
// kinds of [Round] differ in what is merged and in what counts as a vote:
//
//	          merges                  a replica votes if
//	Prepare   a promise of b          the merge raised its promise
//	Accept    the proposal of b       it then holds b, and has promised nothing higher
//	Confirm   nothing                 it holds b, and has promised nothing higher
//
// A proposal is chosen once a quorum has voted for it in one round. Anti-entropy, transfers and
// repairs also merge, so they carry promises along with values and can lower neither. A replica may
// thus receive a proposal below its promise, but it never votes for one.
//
// # Replicas that have missed writes
//
// A proposer that has missed writes picks a ballot that is too low, loses its Prepare, and starts
// over above the highest promise in the replies. A read instead fetches the later proposal and
// confirms it. If the other replicas have missed writes, a Confirm is followed by a [Repeat].
//
// # Requirements
//
//   - A replica replies only once its state is on disk. Until then, that state must not be merged
//     elsewhere or used as a base.
//   - The proposer's own replica merges a request before any other replica receives it. A replica
//     that has lost votes can therefore recover every ballot that is still in use from the others.
//   - Quorums intersect, even across ring changes. Take any two successful rounds. Some replica
//     that voted in one round must already have held the state that the other round produced,
//     either because it voted in both rounds or because it had copied that state from a voter.
//   - A proposer uses each step only once. Its base is either the result of winning the term's
//     Prepare, or its own previous proposal in that term, which must have been chosen.
//   - A proposer returns no result, not even of a read or a rejected write, before the proposal
//     that contains it is chosen.
//
// # Retries
//
// A call is one write of a client, and may have several attempts at different proposers. Suppose
// that the proposer A freezes while it holds an attempt to take a lock. The retry at B is rejected,
// and the client gives up. The holder releases the lock, and A resumes. A must not take the lock
// now, however long it has slept.
//
// The state therefore includes a history, with an entry for each write and for each retry that
// wrote nothing. An attempt that finds an entry of its call returns that outcome. A first attempt
// that writes nothing needs no entry: if its sender receives the result, no other attempt exists.
//
// The history is bounded, so a missing entry alone proves nothing. Each entry has a stamp, which
// is about the time when its call began, and the register keeps the highest stamp that it has
// forgotten. A call with a higher stamp and no entry has never been recorded. Only stamps are
// compared, so a wrong clock can make a retry fail, but never makes it apply twice (Liskov, Shrira
// and Wroclawski, "Efficient at-most-once messages based on synchronized clocks", 1991).
//
// If a client sends no stamp, each node estimates one. The register keeps a separate maximum for
// those, and allows a second of difference between the attempts of a call.
//
// A first attempt omits the comparison while its [Window] is open, because no other attempt exists
// yet. A node whose clock is behind can therefore still write to a busy key.
//
// # Transactions
//
// A transaction changes several registers through [Step] changes. It leaves an intent on each key
// except its anchor, and then commits with one change of the anchor. An intent is applied if the
// anchor's commit record lists it, and discarded once the anchor has barred its attempt.
// docs/design/transactions.md describes the protocol.
//
// # Invariants
//
//  1. A replica's ballots never decrease, and its promised ballot is at least its
//     accepted ballot.
//  2. A ballot has at most one proposal, because a replica promises it at most
//     once and quorums intersect. So ballots need not identify their proposers.
//  3. If the proposal with ballot c is chosen, every proposal with a ballot b > c descends from it.
//     The proof is by induction on b. If b is not the first proposal of its term, its base is the
//     previous one. Otherwise its base is the latest proposal in the quorum that promised the
//     term. That quorum shares a replica with the quorum that chose c. The replica voted for c
//     before it promised the term, because the promise would have prevented the vote. The ballot of
//     the base is therefore at least c and less than b. It does not matter how the replica obtained
//     the base.
//  4. Every result, even of a read or a rejected write, comes from a proposal that won a round
//     during the request. By invariant 3, that proposal contains every write that completed before
//     the request began.
//  5. A write's version is above the ballot of its proposal's base, and at most the ballot of the
//     proposal, so versions only increase. A transaction's write takes its version with its intent.
//  6. A call has at most one entry, and takes effect only in the proposal that adds the entry. An
//     attempt either finds that entry, is known to have none, or fails without an effect.
//  7. While a register has an intent, its value does not change, and no request learns the value.
//  8. An attempt that an Inquire, or any step that had copies, has found without a commit record
//     never commits afterwards. The anchor's barrier ensures that until the anchor is purged, and
//     the epoch from then on.
package register
