// Package register implements the keys of buckets with conflicts=linearizable. Each key is an
// independent register, replicated with CASPaxos (Rystsov, "CASPaxos: Replicated State Machines
// without logs", 2018) among the replicas of its partition. The package is pure: it uses no
// goroutine, clock, randomness or I/O. docs/design/linearizable.md covers ring changes, purges and
// data loss.
//
// # Terms
//
// A proposer is the node that executes a request. A proposal is a complete new state of the
// register, and its base is the earlier state from which the proposer computed it. Proposals are
// ordered by their [Ballot], which consists of an epoch, a term and a step. A proposer that wins
// the Prepare round of a term may make one proposal for each step of that term.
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
//   - A proposer proposes only once under each ballot. Its base is either the result of winning
//     that ballot's Prepare, or its own chosen proposal of the previous step.
//
// # Invariants
//
//  1. A replica's ballots never decrease, and its promised ballot is at least its
//     accepted ballot.
//  2. A ballot has at most one proposal, because a replica promises it at most
//     once and quorums intersect. So ballots need not identify their proposers.
//  3. If the proposal with ballot c is chosen, every proposal with a ballot b > c descends from it.
//     The proof is by induction on b. If b is not the first step of its term, its base is the
//     proposal of the previous step. Otherwise its base is the latest proposal in the quorum that
//     promised b. That quorum shares a replica with the quorum that chose c. The replica voted for
//     c before it promised b, because the promise would have prevented the vote. The ballot of the
//     base is therefore at least c and less than b. It does not matter how the replica obtained the
//     base.
//  4. Every result, even of a read or a rejected write, comes from a proposal that won a round
//     during the request. By invariant 3, that proposal contains every write that completed before
//     the request began.
//  5. A write's version is the ballot under which it was proposed, so versions
//     only increase.
//  6. A register lists its last [MaxHistory] writes. A retried write is either found in that list,
//     is known not to have been applied, or fails with [ErrForgotten].
package register
