// Package object implements the sibling set of one key: puts, merges, reads, hashing and encoding.
// It uses no goroutines, clocks, randomness or I/O.
//
// It uses dotted version vectors (see package version), in the variant where replicas store and
// exchange whole objects that consist of one vector and its siblings. Conflicts are resolved by the
// reader, as in section 4.4 of the Dynamo paper (DeCandia et al., SOSP 2007).
//
// # The laws of Merge
//
// For each dot, an object is in one of three states, and the state only increases:
//
//	0  unknown     the vector does not cover the dot
//	1  alive       the dot is a sibling
//	2  superseded  the vector covers the dot, but it is not a sibling
//
// [Object.Update] raises the new dot to 1, and the dots that the writer's context covers to 2.
// [Merge] obeys three laws:
//
//  1. It is idempotent and commutative.
//  2. It gives each dot at least the higher of its two states, and a dot that is unknown to both
//     objects stays unknown.
//  3. It exceeds that state only to drop a duplicate: a sibling that a record of the same put
//     outranks ([Replaced.Outranks]). The record comes from either object, or from an attempt that
//     is alive in one object and superseded in the other.
//
// If no put can be retried, there are no records, and Merge is a least upper bound. In general it
// is not associative, because records are trimmed: a duplicate may meet its record in one order of
// merges, and miss it in another. See TestMergeIsNotAssociativeWithRetriedBlindPuts. Replicas that
// have received the same writes may therefore differ until they merge with each other.
//
// # Why replicas converge
//
// Suppose that writes stop, old messages drain, and each replica's object keeps reaching every
// other replica, directly or not. Take any quantity with finitely many values, for which a merge
// yields at least the value of each argument. It stops changing, and is then equal everywhere,
// because no replica can be below another. This applies to four quantities in turn:
//
//  1. The state of each dot, by law 2. Once the states are equal, invariant 1 leaves no sibling to
//     drop and no record to add. A merge then only combines the records and trims them.
//  2. The list of retried records, compared by its newest entries. Combining never makes a record
//     older or clears Retried, and a retried record is evicted only by newer retried records.
//  3. The list of the other records, in the same way. It could lose an entry to the retried list
//     only while the retried lists differed.
//  4. The rank of each record. No record is evicted any more, and combining takes the maximum.
//
// Exchanges thus cannot cycle. The argument holds from any initial lists, so protectFromTrimming,
// which only a write calls, does not affect it. Nor does a store that drops further duplicates,
// which only raises states. Anti-entropy stops once the hashes are equal, when the records may
// still differ in their details, but the siblings do not.
//
// # Why no value is lost
//
// Every put either keeps a sibling, or starts a chain of puts, each of which has superseded its
// predecessor, that ends at a sibling. Let h(P) be the highest rank at which a writer has
// superseded an attempt at the put P. No record of P ranks above h(P); see [Sibling.RankIfRemoved]
// and [Sibling.AppendSuperseded]. If P has no sibling left, take the attempt q, of a put Q, that
// superseded P at the rank h(P). Unless q is a sibling, h(Q) > h(P):
//
//   - If a writer has superseded q, then h(Q) is at least the rank of q, which exceeds h(P).
//   - If q is blind and was dropped, then h(Q) exceeds the floor of q, which is at least h(P).
//   - If q has a client's context, then all attempts at Q have its [Basis], and rank above h(P).
//
// Because h rises along the chain, the chain must end. This needs neither clocks nor quorums.
// Trimming a record can leave a duplicate, but cannot lose a value.
//
// # Requirements
//
//   - An actor may assign a dot only if the object being updated reflects all of that actor's
//     earlier writes to the key. An actor that may have lost writes (through a crash without a
//     sync, a restored data directory or corruption) must never assign a dot again. Its new vector
//     entry would cover the lost writes, and the next merge would delete them from the replicas
//     that still have them. TestLostWritesRequireNewActor demonstrates both outcomes.
//   - A writer's context must come from an object's vector, from [Object.ReplyContext], or from a
//     token that encodes one of them. A vector made up by a client could cover future writes.
//   - A write should carry the [Basis] of its context. Without it, only the clocks rank the write
//     above the values that its replica lacks. As a last resort, Merge then discards a record
//     instead of the key's last sibling.
//   - An object must not be modified once it is shared, and the bytes passed to [Decode] must not
//     be modified while the object is in use.
//
// # Invariants
//
//  1. Siblings are sorted by dot, unique, and covered by the vector. A sibling may belong to a put
//     in Replaced, but only if that record does not outrank it.
//  2. Merge obeys the laws above, and enforces no limits on the siblings.
//  3. Update supersedes the siblings that the writer has seen. If the result would exceed a limit,
//     it also supersedes tombstones and expired values. The new vector covers the old vector, the
//     writer's context, the new dot and the actor's earlier dots. On error, nothing changes.
//  4. A put whose context covers the whole object leaves one sibling. Two puts with that same
//     context leave two.
//  5. ReplyContext covers the writer's context, the new dot, other dots of the same put, and
//     superseded dots. It never covers a sibling that the writer has not seen.
//  6. Equal objects ([Object.Equal]) have equal hashes on every platform, regardless of the order
//     of the writes. A sibling's content is not hashed, because its dot identifies it. An object
//     therefore stays equal when DropExpired replaces its expired values with tombstones, and
//     merging the two forms yields the tombstones.
//  7. Append produces the same bytes for equal objects with the same values, and Size returns their
//     length. Decode accepts no other bytes, apart from unknown fields.
//
// # Retried puts
//
// A coordinator resends a put to the next owner if the first does not respond, and a client may
// retry it through another node. Each attempt may be assigned a dot, so one put can have two dots
// with the same [OpID].
//
//   - While both dots are siblings, both are kept. A read returns one of them, with a context that
//     covers both.
//   - A third write may supersede the dot that its client saw, on replicas that have not yet
//     received the other dot. The vector cannot cover a dot that is still unknown, so the object
//     records the put's OpID instead ([Replaced]). When the other dot arrives, it is dropped, and a
//     retry of the put is reported as successful.
//
// The Replaced list is bounded (see update.go), keeps the newest entries, and records only puts
// that may have another attempt ([Attempt]). An idle key keeps its last entries indefinitely, at
// about 30 bytes each. Package store keeps the evicted entries for an hour. A duplicate that
// arrives even later appears as an ordinary sibling, which clients can read and resolve.
// docs/design/retries.md describes the other mechanisms for late and repeated writes.
//
// # Format
//
// An object is encoded as one format byte followed by protobuf fields: the vector (1), the siblings
// (2, repeated) and the replaced puts (3, repeated). Each sibling has a dot, operation ID, attempt
// type, tombstone flag, content type, metadata, timestamps and value.
//
// A reader skips unknown fields and omits them when it re-encodes the object, and the hash does not
// reflect the loss. A field may therefore be added without changing the format byte only if losing
// it is harmless. Any other change must increment the format byte, which older readers reject.
package object
