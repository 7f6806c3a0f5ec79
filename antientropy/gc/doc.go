// Package gc deletes the data that a cluster no longer needs:
//
//   - A [Collector] purges tombstones and erases the values that they hide. [PurgeServer] handles
//     its requests at the other members, and package purge makes its decisions.
//   - A [Trimmer] deletes old idempotency records, and drops the garbage of keys that merge.
//   - An [Expirer] drops expired values.
//   - A [Sweeper] deletes the keys of dropped buckets.
//   - A [Forgetter] removes the records of those buckets from the cluster map.
//
// # Guarantees
//
// A deleted value does not return after its tombstone has been purged, however long a member was
// down or a message was delayed. A member that does not respond blocks the purge instead; see
// [Collector.Blockers].
//
// # Requirements
//
//   - [Epoch.Bump] succeeds only after every member has saved and installed the new epoch.
//   - Every component that copies an object merges it under a placement hash that was current
//     before the object was read, so that a new epoch rejects copies that are in flight.
//
// # Invariants
//
//  1. A purge does not raise the epoch while any partition has pending or outgoing nodes in the
//     view of the node that raises it.
//  2. A tombstone of a linked bucket is purged only with the consent of all other sites.
//  3. Values expire by the cluster's agreed time, because dropping a value cannot be undone.
//  4. The record of a dropped bucket is purged only if every member has reported, before and after
//     a new epoch, that it holds no data of that bucket.
//  5. An idempotency record is deleted only if no note of its ID exists or can still arrive, unless
//     its bucket was dropped or the overdue records exceed their limit.
//  6. When Run returns, all goroutines of its component have stopped.
//
// The Dynamo paper does not describe how tombstones are removed. docs/design/deletes.md explains
// why this protocol is safe.
package gc
