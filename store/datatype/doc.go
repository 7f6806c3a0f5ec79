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
//     values that it overwrites are kept for [PreviousRetention], unless its context covers them.
//   - max, min: a read returns the join of all live values that fit the mode. A
//     put folds the values that its context does not cover into its own value and supersedes them.
//     It replaces the values that its context covers, so a value can be corrected. A folded value
//     lives as long as its longest-lived part.
//   - counter: a read returns the sum of the increments; see below. A delete resets it.
//   - map: a JSON object whose fields are plain values, sets, counters or objects. A write removes
//     what it has seen, and nothing else. docs/design/maps.md describes the design.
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
//     all of its own writes to the key. The sequence number must be a multiple of version.SeqStep.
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
// A counter is a state-based CRDT, like a PN-counter, that also deduplicates retries. An increment
// may carry an operation ID, and increments with the same ID count once. A counter cannot store
// every ID forever, so the following sections explain when it is safe to drop one.
//
// The state of a counter is called a tally. It consists of shares, and each share holds increments
// that one actor has applied. An actor has one share or a few, which are numbered by lane. A share
// contains:
//
//   - since, the sequence number of the write that created the share;
//   - seq, which orders the versions of the share;
//   - the sum of the increments that had no ID;
//   - a log L of the operations that had an ID, in the order in which the actor applied them. Only
//     that actor extends L, and only by appending, so every replica has a prefix of L.
//
// A replica stores the IDs and deltas in L only from some position f on. These operations are
// remembered. The operations before f are forgotten: the replica stores only S(f), the sum that
// they contribute to the count. If an operation is retried at another node, its ID may appear in
// several logs. Each appearance is called a run of the operation.
//
// The count is the sum of the increments without IDs, of each share's S(f), and of the remembered
// operations. An operation with several runs counts once, with the delta of the run whose actor is
// smallest.
//
// Tallies are merged share by share. The end of the log comes from the version with the greater
// seq. That version has the longer log, because an actor never loses its own writes: a replica that
// has the actor's n-th change also has the earlier ones. The forgotten prefix comes from the
// version with the greater f.
//
// An increment writes a sibling whose tally is the merge of the tallies of all siblings that it
// supersedes, plus the increment itself. The merged tally of an object therefore holds every
// increment whose dot the object's version vector covers, with two exceptions: increments that
// expired before the others were written, and increments that were superseded by a delete or by an
// increment that found the counter expired.
//
// An actor whose share was deleted starts a new share with a greater since. The new share replaces
// the old one in a merge, which is safe because the delete had seen everything in the old share.
// Like any delete, a counter's delete loses to concurrent increments, so everything in the tallies
// of those increments survives it. An actor may then find an old version of its own share, which it
// must not extend. counterdelete.go explains how the actor recognizes such a version.
//
// A restore merges the backed-up shares into the tally, and adds a share that corrects the count.
// A tally with such a correction keeps an old share next to the new one instead of replacing it.
// So does a tally that has forgotten an operation in doubt. See counterrestore.go.
//
// # Claiming an operation
//
// A replica that has forgotten an ID cannot recognize a duplicate that arrives later, for example
// from a node that was down for a day, from a hint, or in a delayed message. Before a node applies
// an operation x, it must therefore know whether any other node may apply x. That other node may
// have failed, so the key's owners keep this information. The protocol has four rules:
//
//   - Each attempt to apply x is a [Claimant]. The claimant sends a claim for x to the owners, and
//     applies x only after a quorum has granted the claim ([Claim.Next]). It must apply x within
//     [ApplyWithinMS], and to its own node's replica first. Any two quorums have an owner in
//     common, even across ring changes, because a new owner copies the records of all other owners.
//   - An owner records the claimant to which it grants x ([Record]). It grants x to another
//     claimant only if the first claimant's node confirms that it has not applied x and never will.
//     A node that is down or has restarted cannot confirm that. In that case the second claimant
//     may claim x "in doubt", and each owner that grants such a claim records both claimants.
//   - If an owner's replica already counts x, the owner replies to a claim with its object. The
//     claimant then applies nothing, and responds to the client once that object is on W replicas.
//   - An owner whose replica counts x can be asked to close x. After closing x, it never grants x
//     again, and replies to every claim with its object.
//
// An operation x is called sole if a quorum of owners has closed it, and each of those owners had
// recorded at most one claimant. A sole operation has one run and will never have another.
//
// The proof is by contradiction. Suppose that two claimants r and s both applied x. Their quorums
// have an owner in common; assume that it granted x to r first. That owner recorded r and never
// removed the record, because r's node could not confirm that r had not applied x. So s claimed x
// in doubt, and every owner that granted the claim of s recorded both claimants. One of these
// owners is also in the quorum that closed x. If it closed x after the grant, it had recorded two
// claimants, so x is not sole. If it closed x before the grant, it could not have granted x to s.
//
// # Forgetting operations
//
// Every tally that can arise must count each operation that it has received exactly once, no matter
// which operations have been forgotten. This follows from the invariant
//
//	(I) In every tally, either no run of x is forgotten, or all runs of x that will
//	    ever exist are forgotten and x counts in the S(f) of its smallest actor.
//
// For a sole operation, (I) is trivial: its only run is either remembered or forgotten, and counts
// once in both cases. Almost every operation is sole as soon as the write that applied it is
// acknowledged, and the next increment forgets it. This requires no reply from a member that is
// down, so such a member does not affect the cost of an increment.
//
// An operation that was claimed in doubt may have several runs, which an increment must forget in
// one step. Only a prefix of a log can be forgotten, so such an operation pins all later operations
// in its log. To limit this effect, operations in doubt have their own lanes, and an actor starts a
// new lane when a log grows long.
//
// To forget an operation x that is in doubt, a node reads the key's object from all members. Let M
// be the merge of these objects. The node may forget x if three conditions hold:
//
//	(0) M contains every share of every sibling at every member, with the same since
//	    and a log that is at least as long. Otherwise a sibling could bring back
//	    runs that a delete or an expiry has removed from M.
//	(1) A quorum of the owners has closed x. Each of these owners that recorded
//	    several claimants closed x at least ApplyWithinMS before the first object
//	    was read.
//	(2) In every log that has a run of x, all earlier operations may be forgotten too.
//
// The function shorten ensures that either all runs of an operation are forgotten or none is. It
// starts with a candidate prefix of each log, and cuts each prefix before any operation that has a
// run outside the prefixes. It repeats this until nothing changes.
//
// M contains every run of x that will ever exist. By (1), no run has started since x was closed,
// and the earlier runs had finished before the objects were read. Each run is stored on the node
// that applied it, or on a node to which that node handed off its data. Nodes hand off data only to
// owners, and the owners are read last, so the reads cannot miss a run that is being moved.
// (Condition (1) requires no wait for an owner that recorded only one claimant s, because s has
// finished too. When the first owner closed x, x had been applied either by s or by a claimant that
// was in doubt about s, so s had started before then.)
//
// Forgetting preserves (I). M has all runs of x, and none of them was already forgotten: otherwise,
// by (I) for M, all of them would have been forgotten, and M could not remember x. The increment
// therefore forgets all runs together.
//
// Merging also preserves (I). A merge takes the maximum f of each share. A run that is forgotten in
// the result was therefore forgotten in one of the inputs, and by (I) that input had also forgotten
// all other runs. S(f) depends only on f, because every node that computed it saw the same,
// complete set of runs of each operation before f. So it does not matter from which input a merge
// takes the sum.
//
// A delete removes whole shares, including the runs of x that it has seen. By (0), the shares in
// which x was forgotten include every run that any member stored, so no member can bring back a
// deleted run. Condition (0) does not cover a deleted run that exists only in a delayed message or
// in a backup. Such a run can count a second time; see the known anomalies in docs/guarantees.md.
//
// The argument does not depend on which node forgets an operation, so the operations of a retired
// actor are forgotten like any others. The new f is replicated as part of the increment that
// advanced it. Forgetting cannot be a separate write, because that write would win over a
// concurrent delete.
//
// In a bucket that is linked with another cluster, the owners have no claimants for the operations
// of the other site. They cannot tell whether such an operation is sole, so each site forgets only
// its own operations. linked.go replaces condition (0) for the members of the other site.
//
// # Limits and clocks
//
// While all members are up, an increment leaves fewer than [CompactAt] operations that could be
// forgotten. While a member is down, an operation in doubt cannot be forgotten. It also pins the
// later operations in its log, until the log is so long that its actor starts a new lane.
//
// An owner keeps its [Record] of an operation as long as its replica remembers the operation or the
// operation is in doubt, and otherwise for [DedupWindowMS]. A retry that arrives later counts as a
// new operation. If an owner's clock is ahead by d, that period is shorter by d. The only other use
// of time is ApplyWithinMS, which is measured on a single clock.
//
// While a member is down, a counter accepts up to [MaxRecent] operations in doubt. These are
// retries of the operations that the member was about to apply when it went down, or that another
// member was about to apply when it failed during that outage. Beyond the limit, the counter
// rejects operations with [ErrBusy] before storing anything, until the member returns or is
// removed. Increments without an ID still succeed.
package datatype
