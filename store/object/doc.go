// Package object implements the sibling set of one key: puts, merges, reads, hashing and encoding.
// It uses no goroutines, clocks, randomness or I/O.
//
// It uses dotted version vectors (see package version), in the variant where replicas store and
// exchange whole objects that consist of one vector and its siblings. Conflicts are resolved by the
// reader, as in section 4.4 of the Dynamo paper (DeCandia et al., SOSP 2007).
//
// # Why replicas converge
//
// For each dot, an object is in one of three states, and the state only increases:
//
//	0  unknown     the vector does not cover the dot
//	1  alive       the dot is a sibling
//	2  superseded  the vector covers the dot, but it is not a sibling
//
// [Merge] takes the higher state of each dot. The maximum under a total order is idempotent,
// commutative and associative, so Merge has these properties for any two objects. [Object.Update]
// also only raises states: it raises the new dot to 1, and raises to 2 only the dots that the
// writer's context covers. A value is therefore superseded only by a write whose client had seen
// that value or one that superseded it, and all replicas that receive both writes reach the same
// state.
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
//   - An object must not be modified once it is shared, and the bytes passed to [Decode] must not
//     be modified while the object is in use.
//
// # Invariants
//
//  1. Siblings are sorted by dot, unique, and covered by the vector. No sibling belongs to a put
//     that is listed in Replaced.
//  2. Merge returns the least upper bound of its arguments. It enforces no limits, and drops a
//     value only if one of the arguments records it as superseded.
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
//   - While both dots are siblings, both are kept. A merge that dropped one would not be
//     associative once a third write superseded only the other. A read returns one of them, with a
//     context that covers both.
//   - A third write may supersede the dot that its client saw, on replicas that have not yet
//     received the other dot. The vector cannot cover a dot that is still unknown, so the object
//     records the put's OpID instead ([Replaced]). When the other dot arrives, it is dropped, and a
//     retry of the put is reported as successful.
//
// The Replaced list is bounded (see update.go), keeps the newest entries, and records only puts
// that may have another attempt ([Attempt]). An idle key keeps its last entries indefinitely, at
// about 30 bytes each. Package store keeps the evicted entries for an hour. A duplicate that
// arrives even later appears as an ordinary sibling, which clients can read and resolve.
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
