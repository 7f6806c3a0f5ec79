// Package topology predicts the effects of a membership change and decides whether a member can be
// stopped safely. It provides the calculations behind the cluster plan, the checks before a
// removal, and the safe-to-stop check. Its functions take cluster maps and [Facts], return numbers
// and messages, and do no I/O.
//
// # Requirements
//
// The caller passes the node's own map, and facts gathered at the same time. The results apply only
// to that moment, so a caller that acts later must recompute them. Missing facts make a result less
// precise, but never more optimistic. For example, an unknown hint count is a reason not to stop a
// member.
//
// # Counting replicas and failures
//
// A replica counts only if it is in sync and its member has not been removed. Hints and the partial
// replicas of bootstrapping members are ignored, although they may prevent data loss in practice.
//
// A partition has a quorum while the nodes that are up meet [ring.Placement.MajorityWrite], which
// is stricter than the quorum of a read. Hints can substitute for writers, but are treated as a
// reserve and are not counted.
//
// The worst k additional failures for a partition are therefore any k of its writers, and the
// cluster's fault tolerance is the minimum over all partitions. The worst zone failures are the
// zones that contain the most writers of the partition.
//
// # Invariants
//
//  1. A [Plan] depends only on the two maps and the facts. Its lists and warnings have a
//     deterministic order.
//  2. Summed over all members, ReplicasIn equals Replicas and BytesIn equals Bytes. The sum of
//     BytesSent is the size of the transfers that can be served from in-sync replicas while the
//     members that are down stay down.
//  3. A partition is in at most one of Lost, AtRisk and Unreachable, and only if the change removes
//     one of its in-sync replicas.
//  4. SafeToStop reports live members as safe to stop only if all of their partitions have a quorum
//     among the remaining members, they hold no hints for those members, and no transfer to a live
//     member involves them.
//  5. If no member's disk has missing space, the transfers finish, however fast each member is.
//     This assumes that the sizes are accurate and that the members that are down return.
//  6. InDoubt lists exactly the partitions that the change leaves in doubt until an administrator
//     accepts the loss. It is computed with the rules of package state.
//
// A member that has no ID yet is placed using an ID derived from its name, so its partitions and
// totals are estimates. The loads stay within the bounds documented in package ring.
package topology
