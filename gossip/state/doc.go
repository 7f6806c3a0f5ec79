// Package state defines the cluster map, which records the cluster's members, their states and the
// cluster-wide settings. Membership is explicit and durable (Dynamo, section 4.8.1). The map
// changes only when an administrator requests it or a node updates its own record, never because of
// the failure detector.
//
// A [Map] is an immutable value, and changes return a copy. Maps of the same cluster can be merged
// in any order and any number of times with the same result, so nodes converge once they have
// received each other's changes. The package uses no goroutines, clocks, randomness or I/O.
//
// The map also carries the bucket registry (see package bucket), which needs the same durability
// and dissemination.
//
// A member's record has two kinds of fields. Any node may write the following, which only move
// forward: State, SavedEpoch, three counters in [Losses] and, when it removes the member, Successor
// and Forced. Only the member itself writes the other fields, and it increments Version with every
// change. Epoch and LastBucketChange need no new Version, because a merge keeps their highest
// values.
//
// # Requirements
//
//   - A node changes member-written fields only in its own record, and gives each change a Version
//     that it has never used. Version is boot counter << 32 | n, and the store durably increments
//     the boot counter at every start.
//   - A node persists a map, including its own current start ([Member.WithStart]), before it sends
//     the map to any other node.
//   - Members are replaced only through [Map.Replace], and the successor must already be in the
//     map.
//   - A removal is marked as forced only through [Map.MarkForced], and only at an administrator's
//     request.
//   - Slices inside a Map or Member must not be modified once they are shared.
//
// # Invariants
//
//  1. Merge is idempotent, commutative and associative. It never drops a member record, and drops a
//     bucket record only if the bucket was purged.
//  2. A member record is never deleted, and its State never moves backwards. A Removed member stays
//     in the map without in-sync bits, so that a node that missed the removal cannot resurrect it.
//  3. Settings never change once set.
//  4. The encoding is canonical: each map has one encoding, Decode accepts no other, and Hash is
//     its XXH64. Equal hashes mean equal maps. A map without buckets has the same encoding as
//     before buckets were added to the format.
//  5. Unknown record fields are preserved, merged and hashed with their record, so that nodes
//     running different releases converge on the same map.
//  6. Everything that input can grow is bounded by one of the Max constants.
//  7. No two members have the same ring slot, after any sequence of replacements and merges.
//  8. Membership changes do not affect buckets, and bucket changes do not affect the ring or the
//     view.
//  9. A [Delta] either expands to exactly the original map or fails to expand.
//  10. A feature can become required only while all members support it, and then stays required. A
//     build cannot decode a map that requires a feature that it lacks, so it can neither open such
//     a data directory nor join such a cluster.
package state
