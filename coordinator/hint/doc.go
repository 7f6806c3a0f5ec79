// Package hint implements the delivery side of hinted handoff. A hint is a write that this node
// stores for a replica that missed it, called the target. Delivery is driven only by the hints on
// disk, so it resumes after a restart without any client traffic.
//
// # Guarantees
//
// On every tick, [Drainer.Run] checks the hint totals. For each usable target that has hints, one
// goroutine makes a pass over them in order. A pass keeps a window of deliveries in flight, whose
// size adapts to the target's latency, and all passes share one byte rate limit. The window and the
// rate both shrink while this node is busy with client requests. A failed delivery ends the pass,
// and the next pass starts after a backoff. If the target rejects a key because of disk damage, the
// pass only skips that hint. Hints added before the current position of a pass are delivered by the
// next pass.
//
// A target can be down for a long time, which would delay a node that is leaving. If the [Mover]
// reports that this node is leaving, hints for such targets are therefore moved to other members.
// [Drainer.Targets] reports the hints that remain.
//
// # Requirements
//
//   - In the [Store], a dropped hint may reappear after a crash, but a hint must never disappear
//     except through Drop. Scan must hold no store resources while the loop body runs, because
//     a pass can take hours at a low rate.
//   - The [Deliverer] must return nil only if the object is durable elsewhere, and must wrap
//     [rpc.ErrOverloaded] if the target is overloaded. It must return soon after its context ends,
//     and must pass the deadline to the target so that the target skips abandoned requests.
//   - The same applies to the [Mover], if there is one.
//
// # Invariants
//
//  1. A hint is dropped only after Deliver or Move has returned nil for an object with exactly the
//     same hash.
//  2. Each target has at most one pass running, with at most [Options.MaxWindow] deliveries in
//     flight, each limited by [Options.Timeout].
//  3. In any interval T, all deliveries together send at most rate × (T + 100 ms) bytes plus one
//     hint, where rate is at most [Options.BytesPerSecond].
//  4. While a target is usable and its hints are readable, a delivery to it starts within a bounded
//     time. Throttling can lower the rate only to [throttle.MinBytesPerSecond] (or BytesPerSecond,
//     if that is less), and the window only to 1.
//  5. No goroutine of the drainer remains after Run returns.
//  6. At most one delivery or move of a hint is in flight, and the call returns before the hint is
//     dropped. A deliverer may therefore read the placement hash after the hint was read, because
//     the hint still exists and blocks a tombstone purge.
//  7. A hint is moved only from a leaving node, and only while its target is not usable.
//
// # Why no hint is lost
//
// By invariant 1, a hint is removed only after all of its data is durable elsewhere. The failure
// cases are as follows:
//
//   - A crash after the delivery, but before the drop is durable, leaves the hint in place, and it
//     is delivered again. This is harmless. A delivery merges a whole object, including its dots,
//     and merging is idempotent. No new dot is assigned, so no sibling appears.
//   - If a write is merged into the hint during the delivery, the hint's hash changes and the drop
//     has no effect. The hash covers the vector and the dots, and a dot identifies its value, so an
//     equal hash means the same object. The next pass delivers the newer object.
//   - A response that arrives after the timeout is ignored. The hint remains and is delivered
//     again, as in the first case.
//   - A target that loses its disk rejoins under a new node ID. The old ID stays in the cluster map
//     as down, and its hints are kept until it is removed. Deliver then sends them to the
//     partition's current replicas, and returns nil only when all of them have the object.
//   - An unreadable hint is left in place, counted and logged. The owners that acknowledged the
//     write still have it, and anti-entropy propagates it.
//   - A move makes the hint durable on N/2+1 receivers before dropping it here, where N is the
//     number of replicas. A move therefore leaves a write on at least N/2+1 disks, even if a
//     receiver already held another copy. A crash or a lost response may leave the hint on more
//     nodes. That only causes duplicate deliveries.
//
// # Why a purge sees a hint that moves
//
// A tombstone purge queries each member for hints twice, once before and once after it raises the
// epoch. A hint must not escape by moving from a member that has not been queried to one that has.
// Suppose that a hint moves from X, and let Y be any of its receivers. Y checks the placement hash,
// stores the hint and counts it before X drops it (invariants 1 and 6). X's response can lack the
// hint for two reasons:
//
//   - X had already dropped it. Y then stored it before the epoch was raised. If Y's first response
//     predates that, its second response shows a higher count or a restart. Otherwise Y's first
//     response included the hint, or Y had already delivered it like any other fallback.
//   - X had not received it yet. Then either X's own count shows that it arrived later, wherever it
//     has moved since, or it arrived under the new epoch and contains nothing stale.
//
// A move uses the same message as a delivery. Its placement hash is read while X still has the
// hint, and Y accepts it only under that hash. So a message that is late, duplicated or from the
// old epoch cannot create a hint on Y that contains a stale object or is missing from Y's second
// response.
//
// Hinted handoff is described in section 4.6 of the Dynamo paper (DeCandia et al., 2007). The
// window uses additive increase and multiplicative decrease (Chiu and Jain, 1989), with latency as
// the congestion signal.
package hint
