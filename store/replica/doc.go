// Package replica is this node's copies of keys, under the placement in force.
//
// Every write of a copy, or of a hint, bears the placement stamp that its sender
// went by. The stamp is compared and the copy written under one gate, and a new
// view, or a change of the buckets, waits for that gate. Coordinators, transfers,
// exchanges and purges all write through it.
//
// # Guarantees
//
//  1. When [Replica.SetView] has returned, no write that was placed by an older
//     view can still reach the store.
//  2. When [Replica.SetBuckets] has returned, nothing is written any more, here or
//     in a hint, to a bucket that is gone by it: no row of such a bucket comes to be.
//  3. What [Replica.Read] gives was read while the placement that it was asked under
//     was in force, and no copy was being dropped. So was what [Replica.Recalls] confirms.
//  4. A copy is dropped only while the node keeps nothing of the partition.
//  5. A register that [Replica.Get] or [Replica.Scan] gives is on disk, and so may be
//     copied to other nodes. Package register says why.
//  6. When [Replica.SetPrepared] has returned, [Replica.Update] and [Replica.PutHint] create
//     no new version in a bucket that it suspends. Merges continue, so that a suspended bucket
//     does not hold up handoff, transfers or anti-entropy.
//
// # Dropped buckets
//
// A bucket that is dropped is gone under the name that its objects are stored by:
// what comes of it later, from wherever, is refused with [ErrGone]. When nothing of
// it is left anywhere the cluster forgets the bucket. Just before that every node has
// it closed, and refuses what comes with [ErrStaleRing]: so nobody takes what is of
// the new bucket for gone.
//
// Nodes learn of a drop one after the other. One that has not may take a write of
// the bucket, at its clients' wish or another node's: that write came before the
// drop. Its copies are rows of a bucket that is gone like any others. They go when
// the node that holds them learns of the drop, and because that comes into force
// under the gate, no row comes after that which is to go. Until it is deleted nobody
// reads such a row here: it is nothing that another node could lack. The leaves of the
// Merkle tree have it yet, so two owners are not found equal before both are done.
//
// A node that has not heard of a bucket's next incarnation takes what is written
// to it: incarnations never fall, so another node knows better.
package replica
