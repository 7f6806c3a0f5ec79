// Package datatype defines the operations on a key and the modes of buckets. It is pure: it uses no
// goroutine, clock, randomness or I/O.
//
// A write is an [Op]. The [Type] of the key's bucket defines how the operation must be coordinated
// ([Type.Plan]), how it is applied at the replica that assigns its dot ([Type.Apply]), and how a
// read resolves the key's siblings ([Type.Read]). To add a mode, implement Type and call
// [Register].
//
// Types take no part in replication. Reads, read repair, hints, anti-entropy and transfers all
// merge objects with [object.Merge]. Read is a function of the object and the time, so replicas
// that hold the same object show the same value, whatever the order of their merges. Section 4.4 of
// the Dynamo paper (DeCandia et al., SOSP 2007) describes this way of resolving conflicts.
//
// # The modes
//
//   - siblings: a read returns all live values, and the client resolves them.
//   - lww: the sibling with the latest timestamp wins, even if it is deleted or expired, and the
//     greater dot breaks ties. A put is timestamped after everything that its replica holds. The
//     values that it overwrites are kept for [PreviousFor], unless its context covers them.
//   - max, min, union, json-merge: a read returns the join of all live values that fit the mode. A
//     put folds the values that its context does not cover into its own value and supersedes them.
//     It replaces the values that its context covers, so a value can be corrected. A folded value
//     lives as long as its longest-lived part.
//   - counter: a read returns the sum of the increments; see below. A delete resets it.
//   - redis: see package crdt, which has its own rules. A put is a SET.
//
// A merged value expires as a whole. An expired part stays visible while a live part overlaps it in
// time, directly or through other parts (see partsOf). So without writes a value stays unchanged
// until it becomes absent, and a part that expired before the others were written does not
// reappear. There is one exception. A replica may receive a concurrent write only after its own
// part has expired. By then it may have started a new value, or its store may have dropped the
// part. The part is then missing from this replica, and from merges with it, as if it had been
// deleted. Replicas that still have the part compare as equal to it.
//
// Values that do not fit, because they predate the bucket's mode, remain as siblings next to the
// merged value until a put covers them.
//
// Numbers are compared exactly, regardless of notation, so 1, 1.0 and 1e0 are equal. A joined value
// has one canonical text.
//
// # Requirements
//
//   - Apply must run under the key's lock (store.Store.Update), with the dot of an actor that has
//     all of its own writes to the key.
//   - A put with a context must be applied at a replica that has, or is first given, the versions
//     that the context covers. Otherwise, in mode lww, the put's timestamp may be earlier than one
//     that the client saw, and a third value that had already lost may beat it.
//   - The context returned to a client must come from [Reply], not [object.Object.ReplyContext].
//
// # Invariants
//
//  1. Read and Apply do not modify their arguments. The sibling that Apply
//     returns shares no memory with the object's values.
//  2. Beyond what its context covers, a put supersedes only siblings that it
//     folded in, that are no longer visible, or that mode lww no longer keeps. An
//     increment supersedes all counter siblings and all invisible siblings.
//  3. A value that fits leaves a join only through a put or delete by a client
//     that had read a value containing it, or had written it. A client that
//     corrects a value during concurrent additions may have to repeat the
//     correction, because a value folded elsewhere in the meantime brings it back.
//  4. Two attempts at one put may hold different values, because each replica
//     folds in its own siblings. All attempts take part in joins. Only attempts
//     with equal values are deduplicated for readers.
//  5. Joins are idempotent, commutative and associative. Apart from sorting,
//     parsing takes time and memory linear in the length of the value.
//  6. The join of valid values is valid. A put whose result would exceed the
//     limits is rejected.
//
// # Counters
//
// The value of a counter is a tally, which holds the share that each actor has added, in one or a
// few lanes. A share consists of a number added without operation IDs, and a list L of operations
// in the order in which the actor counted them. Only that actor extends L, and only by appending. A
// replica knows L up to some length n. It remembers the IDs and deltas from position f on, and only
// the sum S(f) of the earlier operations that count. An ID may appear in several lists; each
// appearance is called a run of the operation.
//
// Tallies merge share by share. The greater seq has the longer list, because an actor never loses
// its own changes: a replica that has its n-th change also has the earlier ones. The greater f has
// the longer forgotten prefix. The count is the sum of the plain numbers, of each S(f), and of the
// remembered operations. Each ID counts once, with the delta of the smallest actor.
//
// A sibling's tally is the merge of the tallies of all siblings that it supersedes, plus one
// increment. So the merged tally of an object holds every increment whose dot the vector covers,
// except those that expired before the others were written, and those superseded by a delete or by
// an increment that found the counter expired. An actor whose share was deleted starts a new share
// with a greater since. The new share wins a merge, because the delete had seen everything in the
// old one. Like any delete, a counter's delete loses to concurrent increments, including everything
// that their siblings hold.
//
// # Claiming an operation
//
// A replica that has forgotten an ID cannot recognize it when it arrives later from a node that was
// down for a day, from a hint, or in a delayed message. So before a node counts an operation x, it
// must know whether any other node may count x. It finds out from the owners, which are available,
// rather than from a node that has failed:
//
//   - Each attempt to count x is a [Claimant]. It claims x from the owners, and counts x only after
//     a quorum has granted the claim ([Claim.Next]), within [ApplyWithinMS], and first in its own
//     node's replica. Any two quorums share an owner, even across ring changes, because a new owner
//     copies the records of all the others.
//   - An owner records the claimant to which it grants x ([Record]). It grants x to no other
//     claimant unless the first claimant's node confirms that it has not counted x and will not. A
//     node that is down or has restarted cannot confirm that. In that case x may be claimed in
//     doubt, and each owner that grants it records both claimants.
//   - An owner whose replica already counts x replies with its object. The claimant then counts
//     nothing, and responds to the client once that object is on W replicas.
//   - An owner closes x on request if its replica counts x. From then on it replies to every claim
//     with its object.
//
// Call x sole if it was closed by a quorum of owners, each of which had recorded at most one
// claimant. Then x has one run and will never have another. Suppose that r and s both counted x,
// and that an owner common to their quorums granted it to r first. That owner recorded r and never
// removed it, because r's node could not confirm that r had not counted x. So s claimed x in doubt,
// and every owner that granted s's claim recorded both. One of these owners is also in the quorum
// that closed x. If it closed x after the grant, it had two claimants. If it closed x before, it
// did not grant x to s. Both cases are contradictions.
//
// # Forgetting operations
//
// The goal is to show that every possible tally counts each operation that it has received exactly
// once, whatever has been forgotten. This follows from the invariant
//
//	(I) In every tally, either all runs of x that will ever exist are forgotten,
//	    and x counts in the sum of its smallest actor; or no run is forgotten.
//
// For a sole x this is trivial: its one run is either remembered or forgotten, and counts once
// either way. Almost every operation is sole as soon as the write that counted it is acknowledged,
// and the next increment forgets it. This needs no reply from a member that is down, so such a
// member does not affect the cost of an increment.
//
// For an operation that was claimed in doubt, an increment forgets all runs in one step. These
// operations have their own lanes, and an actor starts a new lane when one grows long, so that they
// do not pin other operations. Let M be the merge of all members' objects. x may be forgotten if
//
//	(0) no member has a share that is missing from M or has a different since in
//	    M. Otherwise a delete is still spreading, and siblings that have not seen
//	    it may arrive;
//	(1) a quorum of the owners has closed x, and each of them that recorded several
//	    claimants closed it at least ApplyWithinMS before the first object was read;
//	(2) all operations before its runs, in each of their lists, may be forgotten too.
//
// shorten ensures that all runs or none are forgotten. It repeatedly ends each list's prefix before
// any operation that has a remaining run, until nothing changes. M holds every run of x that will
// ever exist. By (1), no run has started since, and the earlier runs have ended. Each run is stored
// on the node where it happened, or on a node to which that node handed its data. Nodes hand data
// only to owners, which are read last. (If an owner that has only just closed x recorded s alone,
// then s has ended too. When the first owner closed x, it had been counted either by s or in doubt
// of s, so s started before that.)
//
// So (I) holds after forgetting. M had all runs, and if one of them had already been forgotten,
// then by (I) for M all had been, and x could not be remembered. (I) also holds after a merge. The
// merge takes the maximum f of each share, so a run that is forgotten in the merge is forgotten in
// one of the inputs, together with all other runs. S depends only on f, because every node that
// computed it saw the same, complete set of runs of each operation before f. So it does not matter
// which input's sum a merge takes.
//
// A delete removes whole shares, including the runs of x that it has seen. By (0), the shares in
// which x is forgotten were the shares of all owners, so no earlier share can appear next to them.
// None of this depends on which node forgets, so the operations of a retired actor are forgotten
// like any others. Forgetting spreads with the increment that performed it. It cannot be a separate
// write, because that write would beat a concurrent delete.
//
// # Limits and clocks
//
// While all members are up, an increment leaves fewer than [CompactAt] forgettable operations.
// While a member is down, an operation in doubt also pins the later operations in its list, until
// the list is so long that its actor starts a new lane.
//
// An owner keeps a record as long as its replica remembers the operation or the operation is in
// doubt, and otherwise for [KnownForMS]. A later retry counts as a new operation. If an owner's
// clock is ahead by d, that period is shorter by d. The only other use of time is ApplyWithinMS,
// which is measured on a single clock.
//
// While a member is down, a counter accepts up to [MaxRecent] operations in doubt. These are the
// retried operations that this member, or another that failed in its absence, was about to count
// when it went down. Beyond that limit the counter rejects operations with [ErrBusy], before
// storing anything, until the member returns or is removed. Increments without an ID still succeed.
package datatype
