// Package quorum counts the replies to a request until they meet a [ring.Quorum]. [Put] and [Get]
// serve writes and reads with their hints, and [Tally] serves all other requests. They are pure
// state machines: the caller reports the replicas' responses, and they return what to do next.
// Clocks, sockets and goroutines are left to the caller.
//
// Put and Get identify a replica by its index among the quorum's voters.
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
//  1. A put is done only when its quorum has acknowledged it, including the coordinator's own
//     replica unless [Put.SkipSelf] was called. In a sloppy put, a hint counts in place of its
//     target replica. PW counts only owners.
//  2. If hints are enabled, a put is not done while the hint for a failed replica is still being
//     stored. If no node accepts the hint, the put fails only if it needed that vote. Otherwise
//     anti-entropy repairs the replica.
//  3. A get is done only when R nodes have voted, PR of them are owners, and their merged responses
//     satisfy the reader's session context ([version.Vector.Satisfies]). A fallback votes only if
//     it holds data for the key.
//  4. Once the status of a put or get is no longer Waiting, it does not change.
//  5. A replica is reported as stale only if its response lacked part of the merged object. No
//     other replica is repaired, and a fallback never is.
//
// The separation of state machine and I/O follows the get and put cores of Riak KV. Quorums and
// hints are described in sections 4.5 and 4.6 of the Dynamo paper (DeCandia et al., 2007).
package quorum
