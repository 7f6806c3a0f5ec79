// Package register is the keys of a bucket with conflicts=linearizable. Each is a register of
// its own, decided by CASPaxos (Rystsov, "CASPaxos: Replicated State Machines without logs",
// 2018) among the replicas of its partition. The package is pure: no goroutine, clock,
// randomness or I/O. docs/design/linearizable.md has the argument for ring changes, purges and losses.
//
// # An acceptor is an object
//
// A replica keeps a register as an ordinary object. Its vector has two entries, the ballots
// that were promised and accepted, and its only sibling is the proposal of the latter. So
// [object.Merge] keeps the higher promise and the later proposal, and that is all that an
// acceptor does. The kinds of [Round] differ in what is merged and in what counts as a vote:
//
//	          merges                  a replica votes if
//	Prepare   a promise of b          that raised its promise
//	Accept    the proposal of b       it then holds b, and has promised nothing higher
//	Confirm   nothing                 the same
//
// A proposal is chosen once a quorum has voted for it in one round. Exchanges, transfers and
// healing merge too, so they carry promises along with values, and can lower neither. A
// replica may thus come to hold a proposal below its promise, but it never votes for one.
//
// # Replicas that have missed writes
//
// A proposer that has missed writes picks a ballot that is too low, loses its Prepare, and starts
// over above the highest promise in the replies. A read instead fetches the later proposal and
// confirms it. If the other replicas have missed writes, a Confirm is followed by a [Repeat].
//
// # Requirements
//
//   - A replica answers only when what it holds is on disk. Nor is its copy merged elsewhere
//     or built on before that.
//   - The proposer's own replica merges a request before any other replica receives it. A replica
//     that has lost votes can therefore recover every ballot that is still in use from the others.
//   - Quorums meet: of any two rounds that are won, one has a voter that, when it voted,
//     already held what the other round had left at one of its own voters.
//   - A proposer proposes once under each ballot. It does so after it has won the Prepare of that
//     ballot, on the base that this returned; or after its own
//     proposal of the step before was chosen, on that.
//
// # Invariants
//
//  1. A replica's ballots never fall, and it has promised at least what it has accepted.
//  2. A ballot has at most one proposal. A replica promises it
//     once at most, and quorums meet. So ballots need not name their proposers.
//  3. If c is chosen, every proposal b > c descends from it. By induction: a later step is made
//     from the one before. A first step is made from the latest proposal of a quorum. That met
//     the quorum of c, and did so afterwards, or the promise of b would have cost c its vote. So
//     the base is at least c and below b. It does not matter how the voter came by it.
//  4. Every answer, even a read or a refusal, comes from a proposal that won a round during the
//     request. By 3 that contains every write which was answered before the request began.
//  5. A write's version is the ballot under which it was proposed, so versions only grow.
//  6. A state lists its last [Remembered] writes. A write that is proposed again finds itself
//     there, or is known to be missing, or ends with [ErrForgotten].
package register
