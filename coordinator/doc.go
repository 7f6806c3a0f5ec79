// Package coordinator carries out puts and gets over the replicas of a key:
// it fans them out, lets the cores of package quorum decide, answers, and
// repairs stale replicas in the background. For a replica that is down another
// node stands in and keeps a hint. The package is also the replica's side of the
// same requests ([Coordinator.Handlers]), because both obey the same placement rule.
//
// # Guarantees
//
//   - A put that returns nil is on disk at the node that coordinated it and at
//     W + extra (pending or outgoing) replicas, or fallbacks, in all. Every
//     replica that was known to have missed it has a hint on disk, unless no node took
//     the hint before the deadline (see [Options.HintDropped]). A refused put ([replica.ErrStaleRing],
//     [rpc.ErrNotReady], [rpc.ErrUnreachable], a store's refusal before any copy was
//     made) left nothing behind; everything else says MaybeApplied.
//   - A get or put of a bucket that this node, or a replica that it heard from
//     in time, knows to be gone answers [replica.ErrGone]; this node knows it then too,
//     unless it could not exchange maps with that replica.
//   - A get that returns nil merged R copies, of owners or of fallbacks that
//     hold something, and is not older than the session context it was given.
//   - A page of keys that [Lister.List] gives lacks no key that R owners of its
//     partition, as many as the request says, show when they are merged, up to
//     where it says that it ends. It takes a bounded amount of work; see list.go.
//   - [Coordinator.Deliver] returns nil only when the object is durable at every
//     node that its hint is for, [Coordinator.Move] only when it is durable there
//     or in the hint of another member.
//
// # Requirements
//
//   - The caller's context bears a deadline. A put goes on to the remaining
//     replicas after it was answered, so it uses the deadline but not the
//     cancellation of that context.
//   - Objects and requests are not changed by anyone after they were passed.
//
// # Invariants
//
//  1. Copies and hints are written through the replica of this node, under the stamp
//     that the sender placed them by: see package replica.
//  2. A put mints its dot at one node, an owner, or, when no owner can be
//     reached, a fallback within its hint; the other replicas get
//     the whole object. A put that must be repeated keeps its operation ID and says
//     that it may be a repetition, so a replica that knows it answers with the same dot,
//     two replicas' stampings are shown as one sibling, and both go when one is replaced.
//     A put without a context replaces what there was before it; see plain.go.
//  3. A put is forwarded at most once: a forwarded put that lands on a node
//     which is no owner is refused, never passed on.
//  4. Every task that a request starts ends by the request's deadline, or,
//     where it places the hint for a replica that failed, a bounded time after,
//     and Run waits for all of them.
//  5. A hint is taken under the same stamp as a copy, and only for a replica of the
//     partition. So it counts for a write under no ring that its fallback knows to be old.
//  6. The nodes that keep hints of one put are all different, and none of them
//     is a replica: W votes are W nodes. A hint kept by a replica is no vote.
//  7. Whether a request goes to a peer, and in which order, is decided by the
//     peer's health and the failure detector in one place; see peers.go.
//     Whatever they say, it never changes who owns a key.
//  8. A node that stood still mints no dot for a put that came before it went on,
//     unless its client still waits: it may have been done elsewhere since; see pulse.go.
//  9. A node that leaves keeps no new hint of a partition that it does not keep
//     itself. Other nodes' coordinators pass it over, and it refuses.
//  10. The coordinator does not know which type a bucket has. The type plans a write, and
//     computes its update under the key's lock at the replica that assigns the dot. All
//     other replicas merge whole objects. See apply.go. A fallback never applies an
//     increment, and a counter forgets one only with the copies of all members. See counter.go.
//  11. A key of a linearizable bucket is read and written only by rounds among its replicas,
//     each under one stamp: there are no fallbacks, hints or read repairs. See register.go.
//
// Sections 4.4 to 4.6 of the Dynamo paper (DeCandia et al., 2007) describe
// the scheme, hinted handoff included; the put's dotted version vectors are those of Preguiça et al.,
// "Dotted Version Vectors: Logical Clocks for Optimistic Replication" (2010).
package coordinator
