// Package quorum decides when a put or get has reached its quorum. [Put] and [Get] are pure state
// machines: the caller reports the replicas' responses, and they return what to do next. Clocks,
// sockets and goroutines are left to package coordinator.
//
// A partition has owners, which vote. While the ring changes it also has extra replicas: pending
// ones, which are bootstrapping, and outgoing ones, which were owners until recently. Replicas are
// identified by index, with the owners first.
//
// # Requirements
//
// A state machine must be used by one goroutine at a time. The caller sends one request to each
// node that [Get.Next] returns, and reports its response or failure. A second report for a node is
// ignored, so a response that arrives after a timeout is harmless. If a replica fails a put, the
// caller tries to store a hint for it and reports the outcome. A hint that counts as a vote must be
// on a node that holds no other copy of the put, so that W votes come from W distinct nodes.
//
// # Invariants
//
//  1. A put is done only when W + extra replicas have acknowledged it, including the
//     coordinator's own unless [Put.SkipSelf] was called.
//     At least W of them are then owners in the current ring, and W in the next
//     ring (package ring has the proof). In a sloppy put, a hint counts in place of its target
//     replica. PW counts only owners.
//  2. If hints are enabled, a put is not done while the hint for a failed replica is still being
//     stored. If no node accepts the hint, the put fails only if it needed that vote. Otherwise
//     anti-entropy repairs the replica.
//  3. A get is done only when R nodes have voted, PR of them are owners, and their merged responses
//     satisfy the reader's session context ([version.Vector.Satisfies]). A fallback votes only if
//     it holds data for the key.
//  4. Once the status is no longer Waiting, it does not change.
//  5. A replica is reported as stale only if its response lacked part of the merged object. No
//     other replica is repaired, and a fallback never is.
//
// The separation of state machine and I/O follows the get and put cores of Riak KV. Quorums and
// hints are described in sections 4.5 and 4.6 of the Dynamo paper (DeCandia et al., 2007).
package quorum
