// Package register implements the keys of buckets with conflicts=linearizable. Each key is an
// independent register, replicated with CASPaxos (Rystsov, "CASPaxos: Replicated State Machines
// without logs", 2018) among the replicas of its partition. The package is pure: it uses no
// goroutine, clock, randomness or I/O. docs/design/linearizable.md covers ring changes, purges and
// data loss.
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
//   - Quorums intersect. Of any two successful rounds, one has a voter that, when it voted, already
//     held the state that the other round left at one of its own voters.
//   - A proposer proposes only once under each ballot. Its base is either the result of winning
//     that ballot's Prepare, or its own chosen proposal of the previous step.
//
// # Invariants
//
//  1. A replica's ballots never decrease, and its promised ballot is at least its
//     accepted ballot.
//  2. A ballot has at most one proposal, because a replica promises it at most
//     once and quorums intersect. So ballots need not identify their proposers.
//  3. If c is chosen, every proposal b > c descends from it. The proof is by
//     induction. A later step of a term is based on the previous step. A first
//     step is based on the latest proposal in a quorum. That quorum shares a
//     replica with c's quorum, and the replica voted for c first, because its
//     promise of b would have prevented that vote. So the base is at least c and
//     below b. It does not matter how the voter obtained the base.
//  4. Every result, even of a read or a rejected write, comes from a proposal
//     that won a round during the request. By 3, that proposal contains every
//     write that completed before the request began.
//  5. A write's version is the ballot under which it was proposed, so versions
//     only increase.
//  6. A state lists its last [Remembered] writes. A retried write is either found
//     in that list, is known not to have been applied, or fails with
//     [ErrForgotten].
package register
