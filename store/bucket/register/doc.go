// Package register is the keys of a bucket with conflicts=linearizable. Each is a register of
// its own, decided by CASPaxos (Rystsov, "CASPaxos: Replicated State Machines without logs",
// 2018) among the replicas of its partition. The package is pure: no goroutine, clock,
// randomness or I/O. docs/linearizable.md has the argument for ring changes, purges and losses.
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
//	Offer     see below               it merged the proposal of b
//
// A proposal is chosen once a quorum has voted for it in one round. Exchanges, transfers and
// healing merge too, so they carry promises along with values, and can lower neither. A
// replica may thus come to hold a proposal below its promise, but it never votes for one.
//
// # Two rounds in one
//
// Where two replicas are a quorum, the proposer's own promise and any other win a Prepare. So
// once its own is on disk, the proposer sends the others what it would propose if they knew
// nothing later than it does: an [Offer]. A replica that can promise b, and has accepted nothing
// later, knows that the Prepare is won on that very base. It promises and accepts in one step.
// Any other does nothing. The proposer's replica accepts after the first of them has. Every step
// is thus one that Prepare and Accept could have taken. If the round is lost, b is given up.
//
// # One sync for a new key
//
// An offer waits for the proposer's disk before it is sent. An [Opening] does not. It is an offer on
// an absent base under the lowest ballot of the epoch. The proposer's promise has two tasks, and
// here neither needs the disk:
//
//   - It keeps lower ballots from being chosen. But they are all of earlier epochs, and the
//     proposer has found beforehand that no node holds such a proposal or can still get one.
//   - It keeps the ballot from having a second proposal. Only other openings use it, so it is
//     enough that the proposer takes none of this key meanwhile, and none of this epoch once
//     it may have forgotten.
//
// So an opening that one replica took just before its proposer crashed is a proposal like any other.
//
// # A proposer that has missed writes
//
// Its ballot is too low, and to learn that would cost a round. So in the first round of a request,
// of whatever kind, a replica that is ahead and sees no rival promises a term of its own choice, see
// [Request.Instead]. Replicas that hold the same choose the same. The proposer then carries out the
// Prepare of that ballot, for which those replies count: who chose a ballot does not matter, as long
// as each replica promises it once. A read only fetches the later proposal, and confirms that. If it
// is the others that have missed writes, a Confirm is followed by a [Repeat].
//
// # Requirements
//
//   - A replica answers only when what it holds is on disk. Nor is its copy merged elsewhere
//     or built on before: an offer that it took is no proposal until its promise is durable.
//   - Quorums meet: of any two rounds that are won, one has a voter that, when it voted,
//     already held what the other round had left at one of its own voters.
//   - A proposer proposes once under each ballot. It does so after it has won the Prepare of that
//     ballot, on the base that this returned; or by an offer or an opening; or after its own
//     proposal of the step before was chosen, on that.
//
// # Invariants
//
//  1. A replica's ballots never fall, and it has promised at least what it has accepted.
//  2. A ballot has at most one proposal, offers that nobody took aside. A replica promises it
//     once at most, and quorums meet. So ballots need not name their proposers.
//  3. If c is chosen, every proposal b > c descends from it. By induction: a later step is made
//     from the one before. A first step is made from the latest proposal of a quorum. That met
//     the quorum of c, and did so afterwards, or the promise of b would have cost c its vote. So
//     the base is at least c and below b. It does not matter how the voter came by it. An
//     opening has no c before it, but for one that was purged.
//  4. Every answer, even a read or a refusal, comes from a proposal that won a round during the
//     request. By 3 that contains every write which was answered before the request began.
//  5. A write's version is the ballot under which it was proposed, so versions only grow.
//  6. A state lists its last [Remembered] writes. A write that is proposed again finds itself
//     there, or is known to be missing, or ends with [ErrForgotten].
package register
