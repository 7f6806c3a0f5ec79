// Package coordinator executes puts and gets across the replicas of a key. It sends the requests,
// uses the state machines of package quorum to decide the outcome, and repairs stale replicas in
// the background. If a replica is down, a fallback node stores a hint for it. The package also
// implements the replica's side of these requests ([Coordinator.Handlers]), because both sides
// follow the same placement rule.
//
// Package paxos runs consensus for linearizable buckets, package transaction changes several of
// their keys at once, and package settle settles maps and counters. Package route holds what they
// share with this package.
//
// # Files
//
//   - Options, requests and messages: coordinator.go, types.go, messages.go.
//   - Routing a write: route.go, forward.go.
//   - The writes that a quota or an index rejects: growth.go.
//   - The write protocols: write.go, write_causal.go, write_blind.go, write_readfirst.go,
//     write_overwrite.go, write_logged.go, and combine.go for busy keys.
//   - Replicating a write: put.go, fallback.go, zones.go, resume.go.
//   - Late attempts: window.go.
//   - Reads: get.go, get_send.go, partial.go, session.go, repair.go, writeback.go, and stable.go
//     for feeds and links.
//   - Both sides of the requests to a replica: replica.go.
//   - Looking up operation IDs: lookup.go, applied.go.
//   - Linearizable buckets: linearizable.go, transact.go.
//   - Batches: batch.go, batchqueue.go, batchshare.go.
//   - Diagnostics: explain.go, metrics.go.
//
// # Guarantees
//
//   - If a put returns nil, it is durable on W + extra replicas or fallbacks,
//     where extra counts the pending and outgoing replicas. Every replica that
//     is known to have missed the put has a durable hint, unless no node accepted the hint before
//     the deadline (see [Options.HintDropped]).
//   - A rejected put has written nothing. This covers [replica.ErrStaleRing], [rpc.ErrNotReady],
//     [rpc.ErrUnreachable], and errors of the store before any replica was written. All other
//     failures set MaybeApplied.
//   - A get or put returns [replica.ErrGone] if this node, or a replica that responded in time, has
//     recorded that the bucket was dropped. This node then records the drop too, unless it could
//     not exchange cluster maps with that replica.
//   - If a get returns nil, it has merged R responses from owners, or from fallbacks that hold data
//     for the key, unless it set [GetRequest.AllowPartial]. The result is not older than the given
//     session context.
//   - [Coordinator.Deliver] returns nil only if the object is durable on every node that the hint
//     is meant for. [Coordinator.Move] returns nil only if the object is durable on those nodes,
//     or in the hints of N/2+1 other members, where N is the number of replicas.
//
// # Requirements
//
//   - The caller's context must have a deadline. A put continues to replicate after it returns, so
//     it uses the context's deadline but ignores its cancellation.
//   - Objects and requests must not be modified after they are passed in.
//
// # Invariants
//
//  1. Objects and hints are written through package replica, under the placement hash that the
//     sender used.
//  2. One node assigns a put's dot: an owner or, if no owner is reachable, a fallback within its
//     hint. The other replicas receive the whole object. A retried put keeps its operation ID and
//     is marked as a retry. A replica that already has it therefore returns the same dot, and if
//     two replicas assign different dots, the two versions appear as one sibling and are superseded
//     together. A put without a context supersedes all earlier values; see write_blind.go.
//  3. A forwarded put is never forwarded onward. A node that is not an owner rejects a forwarded
//     put instead of passing it on.
//  4. Every task that a request starts ends by the request's deadline, except that storing a hint
//     for a failed replica may take a bounded time longer. Run waits for all tasks.
//  5. A hint is checked against the placement hash like any other write, and is accepted only for a
//     replica of the partition. So it never counts towards a write under a ring that the fallback
//     has recorded as outdated.
//  6. The hints that count towards one put are on distinct nodes, none of which is a replica, so W
//     votes come from W nodes. A hint stored on a replica is not a vote.
//  7. Whether a peer receives requests, and in which order peers are tried, is decided in one place
//     from the peer's health and the failure detector; see package peers. Neither ever changes the
//     ownership of a key.
//  8. After a process pause, a node does not assign a dot to a put that arrived before it resumed,
//     unless the put's client is still waiting. Such a put may have been retried elsewhere in the
//     meantime; see package route.
//  9. A leaving node accepts no new hints for partitions that it does not replicate. Other
//     coordinators skip it, and it rejects such hints itself.
//  10. The coordinator does not depend on a bucket's data type. The type plans a write, and
//     computes the update under the key's lock on the replica that assigns the dot. All other
//     replicas merge whole objects; see write.go. A map or counter forgets an operation ID only
//     after a majority of its owners has recorded which run counts; see package settle.
//  11. A key in a linearizable bucket is read and written only through consensus rounds among its
//     replicas, each under a single placement hash. Fallbacks, hints and read repair are not used;
//     see package paxos.
//  12. An operation of a batch runs the same code as a single one. A batch only combines its
//     requests to the store and to other nodes, and each request keeps its own result; see
//     batchqueue.go.
//
// Sections 4.4 to 4.6 of the Dynamo paper (DeCandia et al., 2007) describe the scheme, including
// hinted handoff. Dotted version vectors are from Preguiça et al., "Dotted Version Vectors: Logical
// Clocks for Optimistic Replication" (2010).
package coordinator
