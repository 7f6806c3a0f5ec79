// Package replica guards access to the local store with the current ring view and bucket registry.
//
// Every write to a replica or a hint carries the placement hash that its sender used for routing.
// The hash is checked and the write is applied while holding a read lock, called the gate. Changing
// the view or the buckets requires the gate's write lock. Coordinators, transfers, anti-entropy and
// purges all write through this package.
//
// # Guarantees
//
//  1. After [Replica.SetView] returns, no write that was routed by an older view can reach
//     the store.
//  2. After [Replica.SetBuckets] returns, no row or hint is written for a bucket that the new
//     registry marks as dropped.
//  3. [Replica.Read] returns data that was read while the requested placement was current and
//     no partition was being dropped. The same holds for [Replica.HasCachedHash].
//  4. A partition is dropped only while the placement does not assign it to this node.
//  5. A register returned by [Replica.Get] or [Replica.Scan] is durable, so it may be sent to
//     other nodes. Package register explains why this is required.
//  6. After [Replica.SetPrepared] returns, [Replica.Update], [Replica.PutHint] and
//     [Replica.MergeVote] create no new versions in a suspended bucket. Other merges continue, so
//     that a suspended bucket does not block handoff, transfers or anti-entropy.
//  7. From the return of [Replica.Hold] until the hold ends, no write passes the gate. The store
//     then gains no data, although it may still delete hints, expired values and dropped buckets.
//
// # Dropped buckets
//
// Objects are stored under a bucket name that identifies the bucket's incarnation. Once the bucket
// is dropped, every request for that stored name is rejected with [ErrGone]. When no node has any
// of its data left, the cluster forgets the bucket. Just before that, every node marks the bucket
// as closed and rejects writes with [ErrStaleRing]. This ensures that no node mistakes the data of
// a new bucket with the same name for dropped data.
//
// Nodes learn of a drop at different times. A node that has not learned of it yet may accept a
// write to the bucket from a client or another node. Such a write is ordered before the drop, and
// its rows are deleted like all other rows of the bucket once the node that stores them learns of
// the drop. Because the drop takes effect under the gate, no rows are added after that. Rows that
// await deletion are hidden from reads, so they are never sent to another node as missing data.
// They are still included in the leaves of the Merkle tree, so the trees of two owners do not match
// until both have finished deleting.
//
// A node accepts writes for a bucket incarnation that it has not learned of yet. Incarnations only
// increase, so the sender must have newer information.
package replica
