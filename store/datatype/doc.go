// Package datatype defines the operations on a key and the modes of buckets. It is pure: it uses
// no goroutine, clock, randomness or I/O.
//
// A write is an [Op]. The [Type] of the key's bucket says how the operation must be coordinated
// ([Type.Plan]), what it becomes at the replica that assigns its dot ([Type.Apply]), and what a
// reader sees of the key's siblings ([Type.Read]). To add a mode, implement Type and call [Register].
//
// Types take no part in replication. Reads, read repair, hints, anti-entropy and transfers all
// merge objects with [object.Merge]. Read is a function of the object and the time, so replicas
// that hold the same object show the same value, whatever the order of their merges. Section 4.4 of
// the Dynamo paper (DeCandia et al., SOSP 2007) describes this way of resolving conflicts.
//
// # The modes
//
//   - siblings: the living values, for their reader to resolve.
//   - lww: the newest by its stamp, of equal stamps that with the greater dot, be
//     it dead or not. A put is stamped later than all that its replica holds.
//     What it wins over is kept for a while; what its context covers is not.
//   - max, min, union, json-merge: the join of all living values that fit. A put
//     folds those that its context does not cover into its own value and supersedes
//     them; those that it covers it replaces, so a value can be corrected. What is
//     folded lives as long as the longest-lived part of it.
//   - counter: the sum of increments, below. A delete resets it.
//   - redis: see package crdt, which has rules of its own. A put is a SET.
//
// What is merged expires as a whole. A part that has expired is read on while another
// lives that was there with it, or was there with a third that was (partsOf). So while
// nobody writes, a value stays what it is until it is absent, and what had expired before
// the others were written does not come back. One case is left: a replica hears of a
// concurrent write only after its own part has expired. By then it may have begun anew, or
// its store may have dropped that part, which is then missing here, and in merges with this
// copy, as if it had been deleted; copies that still have it compare as equal.
//
// Values that do not fit, from before the bucket had its mode, are siblings beside
// the one that the mode makes, until a put covers them.
//
// Numbers compare exactly, whatever they are written like, and 1, 1.0 and 1e0 are
// one. The text of a joined value is a function of the value.
//
// # Requirements
//
//   - Apply runs under the key's lock (store.Store.Update), with the dot of an actor that knows all
//     of its own writes to the key.
//   - A put with a context goes to a replica that knows what the context covers,
//     or is made to: or else, in mode lww, the stamp may be earlier than one that
//     the client saw, and a third value may win over it that had lost before.
//   - Clients are answered with [Reply], not [object.Object.Reply].
//
// # Invariants
//
//  1. Read and Apply do not modify their arguments. The sibling that Apply returns
//     shares no memory with the object's values.
//  2. A put supersedes, beyond what the context covers, only siblings whose values
//     it folded in, that nobody reads any more, or that mode lww keeps no longer. An increment
//     supersedes all counters of the object, and what nobody reads any more.
//  3. A value that fits leaves a union or another join only by a put or delete of a
//     client who had been shown a value that held it, or wrote it. Who corrects a
//     value while others add may have to do so again: what was folded elsewhere
//     before the correction arrived comes back with it.
//  4. Two stampings of one put may hold different values, as each replica folds
//     what it has. All take part in joins; a reader is spared only those with
//     equal values.
//  5. Joins are idempotent, commutative and associative. Parsing takes time and
//     memory that are linear in the length of the value, but for the sorting.
//  6. The join of valid values is valid: a put whose result would be out of
//     bounds is refused.
//
// # Counters
//
// The value of a counter is a tally: for each actor the share that it has added, in
// one or a few lanes. A share is a number added without operation IDs, and a list L
// of operations, in the order in which the actor counted them. L only ever gets longer
// at its end, by its actor. A copy of the share knows L up to some length n; it
// remembers IDs and deltas from position f on, and of those before only the sum S(f)
// of what counts. An ID may stand in several lists: each time is a run of it.
//
// Tallies merge share by share: the greater seq has the longer list (the actor
// never forgets: whoever holds its n-th change holds those before), the greater f
// the longer forgotten beginning. The count is the sum of the numbers, of S(f) and
// of the remembered operations, each ID once, with the smallest actor's delta.
//
// A sibling's tally is the merge of those of all siblings that it supersedes, and
// one increment. So the merge of the tallies of an object's siblings holds every
// increment whose dot the vector covers, except those that had expired before the others
// were written, or were superseded by a delete or by an increment that found the counter
// expired. An actor whose share went with a delete begins a new one, with a
// greater since, and that one stays: all that the old one held had been seen by
// the delete. A delete loses to concurrent increments, with all that their
// siblings hold, as a delete loses to any concurrent write.
//
// # Who counts an operation
//
// A copy that has forgotten an ID cannot tell it in one that comes later, from a node
// that was away for a day, a hint, or a message that was long on its way. So it must
// be known before an operation x is counted whether anybody else may count it, and
// that is asked of the owners, who are there, and not of whoever went away:
//
//   - A try to count x is a [Runner]. It claims x from the owners, and counts it only
//     once a quorum has granted that ([Claim.Next]), within [RunForMS], and first in
//     its own node's copy. Any two quorums have an owner in common, also through
//     changes of the ring, as a new owner learns the records of all others.
//   - An owner writes down whom it grants x to ([Record]), and grants it to nobody else,
//     unless that runner's node says that it has not counted x and will not. Nobody
//     can say so of a node that is away, or was started anew. Then x may be claimed in
//     doubt: each owner that grants it keeps both runners.
//   - An owner whose copy counts x says so, and gives the copy. The runner counts
//     nothing then, and its answer waits until that copy is on W replicas.
//   - An owner closes x when it is asked to, and its copy counts x. From then on it
//     answers every claim with that copy.
//
// Call x sole if a quorum has closed it, each of which knew one runner at most. Then x
// has one run, and there will be no other. For say r and s both counted it, and a common
// owner granted it to r first. That owner had r written down, and did not strike it out, as
// r's node could not say that r had not counted x. So s claimed x in doubt, and every owner that
// granted it wrote down both. One of these is among those that closed x: if it did so after
// that, it knew two runners, and if before, it did not grant x to s.
//
// # Forgetting operations
//
// What is to be shown: every tally that anyone can hold counts each operation that
// it has heard of exactly once, whatever was forgotten. It follows from
//
//	(I) In every tally, either all runs of x that there will ever be are
//	    forgotten, and it counts in the sum of its smallest actor; or none is.
//
// For a sole x there is nothing to it: its one run is remembered or forgotten, and
// counts once either way. Almost all operations are sole as soon as the put that counted
// them was acknowledged, and the next increment forgets them. It needs no answer of a member
// that is away, so the cost of an increment does not depend on any.
//
// Of others, which were claimed in doubt, an increment forgets all runs in one step. They
// have lanes of their own, and an actor begins another lane where one has got long, so that
// they hold up nobody else. Let M be the merge of the copies of all members. x may go, if
//
//	(0) no copy has a share that M has not, or has with another since: then
//	    a delete is on its way, and siblings that do not know of it may come,
//	(1) a quorum of the owners closed x, and each that knew several runners did so
//	    RunForMS before the first copy was read, or earlier,
//	(2) all operations before its runs, in each of their lists, may go too.
//
// That the runs are all or none is what shorten makes sure of, which ends a list before
// an operation one of whose runs stays, until nothing changes. M holds every run of x
// there will ever be: by (1) none began since, and those from before had ended. Each is in
// the copy of the node where it did, or of one to which that handed on what it had: nodes hand
// on to owners, which are read after the others. (Where an owner that has only just closed x
// knew s alone, s has ended too: when the first owner closed x it had been counted, by s or
// in doubt of s, so s began before that.)
//
// So (I) holds after that: M had all runs, and if one of them had been forgotten
// before, all had, by (I) for M, and x could not be remembered. It holds after a
// merge: f is the maximum for each share, so if a run is forgotten in the merge it
// is in one of the two, and with it all others. S is a function of f alone, as the set of the
// runs of each operation before f was the same, namely complete, whoever added it up: so it
// does not matter whose sum a merge takes.
//
// A delete takes shares as a whole, and what it had seen of x with them; by (0) the
// shares in which x is forgotten were those of all owners, so none of an earlier
// time comes beside them. Nothing of this asks who forgets: the operations of an actor that
// mints no more go as those of any other. What is forgotten spreads with the increment that
// it came with. A write of its own would win over a concurrent delete.
//
// # What is bounded, and what a clock decides
//
// While all members are there, an increment leaves fewer than [CompactAt] operations that
// could be forgotten. While one is away, an operation in doubt keeps those behind it in its
// list too, until that is so long that its actor begins another lane.
//
// Records are kept as long as the owner's copy remembers the operation, or it is in doubt, and
// else for [KnownForMS]. Who repeats a call later makes a new one. If an owner's clock is
// ahead by d, it is known for d less. Nothing else here goes by clocks but RunForMS, which
// one clock measures.
//
// While a member is away, a counter takes [MaxRecent] operations in doubt: those that this
// member, or another in its absence, was about to count when it went, and that came again.
// Beyond that it refuses operations with [ErrBusy], before anything is stored, until the member
// is back or removed. Increments without an ID go on.
package datatype
