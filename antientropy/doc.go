// Package antientropy brings the replicas of a partition back in sync. It has three main parts:
//
//   - A [Bootstrapper] copies the partitions that a node is about to own. [Server] handles its
//     requests at the owners.
//   - A [Reclaimer] deletes the local data of partitions that have moved to other nodes.
//   - An [Exchanger] continuously compares the owners of each partition, repairs differences, and
//     records when each pair was last proven equal. [ReplicaServer] handles its requests at the
//     other owner, and also serves the Bootstrapper and the Reclaimer.
//
// Package gc deletes data that is no longer needed, and package heal finds and repairs damaged
// tables.
//
// # Bootstrapping a partition
//
// When the ring makes a node a target of a partition, the node is a learner: it is pending, but
// counts in no quorum. It becomes an owner in four steps, of which the last three begin the
// partition's final handover:
//
//  1. One owner streams a snapshot of whole objects, page by page. Each request
//     allows one page, so a stream has at most one page in flight. An owner
//     under pressure delays and shrinks its pages to stay within a fraction of
//     its rate limit. The partitions with the fewest live owners come first.
//     The node chooses an owner in its own zone, unless none is up or that
//     owner keeps failing.
//  2. The node announces in its member record that it is bootstrapping the
//     partition, which keeps it pending even if the ring changes again. Every
//     live owner, and at least a majority of the owners, confirms the
//     announcement by replying with the same placement hash. From then on these
//     owners reject writes routed by an older ring. So every acknowledged write
//     was either applied by a confirming owner already, or was also sent to the
//     pending node.
//  3. The node compares its keys with every confirming owner and fetches the
//     versions that it lacks.
//  4. The node publishes its in-sync bit. The handover ends when the displaced
//     owner has cleared its own bit.
//
// Correctness depends on step 3; step 1 only makes it short. After step 3 with an owner, the node
// has everything that the owner held when it confirmed. The node already had the keys whose leaves
// were equal or whose listed vectors it covered, and it has fetched the rest in versions at least
// as new as those listed. The two replicas may differ again by then, but that is harmless: writes
// after step 2 were sent to the pending node and counted in their quorums. Continuous writes
// therefore do not delay a bootstrap. A write acknowledged under the older ring is on W owners, so
// if W is a majority, it is on at least one confirming owner. Package ring documents the rest of
// the argument.
//
// A handover raises the partition's write quorum, so the node announces only a few partitions at a
// time (see ring.View.NextHandovers), while it copies others. It withdraws an announcement if it
// restarts, if an administrator pauses the transfers, if its disk is nearly full, or if the
// handover keeps failing for five seconds. It could not finish the handover then, or would reject
// the writes that need its vote.
//
// # Resuming a transfer
//
// Objects can be merged in any order and any number of times, so a transfer needs no state on disk:
//
//   - If the node already holds much of a partition, after a restart or from earlier ownership, it
//     skips the snapshot. It fetches the missing keys from one owner before step 2.
//   - A running node remembers how far a snapshot got and resumes from there, from another owner if
//     necessary.
//   - The result of step 3 is valid for as long as the confirmed placement hash is current. A round
//     ends after a few seconds, and the next round confirms again and continues.
//   - A new placement hash, caused by a ring or epoch change, invalidates only those results. A
//     partition is never marked in sync after a failure.
//
// # Running out of space
//
// A node may need the space of its old replicas for its new ones, and an old replica is dropped
// only after all new replicas of its partition are in sync. Nodes that trade partitions could
// therefore wait for each other forever. Four rules prevent that:
//
//  1. All nodes copy in the same order; see ring.View.CompareCopyOrder. A round
//     takes only the partitions that are certain to fit, or else the first one.
//  2. A node without room starts no copy and interrupts its snapshots, but still
//     hands over the partitions that it has copied, or nearly so. It finds them
//     by their size, so a restart does not matter. The handover is the usual
//     one: from its announcement on, the node receives every write.
//  3. A node without room drops its old replicas at once, and asks the store to
//     free their space.
//  4. Only a nearly full disk stops the handovers too.
//
// Consider the first partition in that order that is still moving. A node that cannot copy it has
// copied only earlier partitions, which have finished moving, and has dropped its old replicas of
// those. Its use of the disk therefore does not depend on how fast the nodes were. Package topology
// computes that use in advance, and package capacity leaves a tolerance for its estimates.
//
// # Recreating a lost partition
//
// A member that is removed by force may have been the last in-sync replica of a partition. No owner
// can then confirm or send data, so the node would wait forever. The cluster map records the forced
// removal, which means that an administrator has accepted the data loss. If that record exists and
// the partition has no owner, the first pending node follows a different procedure (see
// ring.View.CanMarkInSync):
//
//  1. Every other pending node, live or not, and every other live member
//     confirms the same placement hash.
//  2. The node compares its keys with all of them, as it would with owners. Any
//     node serves whatever data it has for a partition without an owner.
//  3. The node publishes its in-sync bit under that hash. It is now the owner,
//     and the other pending nodes bootstrap from it as usual.
//
// No surviving write is hidden. An acknowledged write went to the nodes that were owners, pending
// or outgoing at the time. Step 1 contacts each of them that is still a member and still has its
// data, unless it is down and no longer a target of the partition. A node that has confirmed has
// seen the removal, which raised the epoch, so it rejects writes from all earlier rings. Any write
// that it took part in was therefore applied before it confirmed, and its keys are compared after
// that. No write is acknowledged while there is no owner, because a write needs one more
// acknowledgement than there are pending nodes. A pending node that is down blocks the procedure,
// because it may hold the only replica; it must return or be removed too. An old replica on another
// member that is down is merged when that member returns, because it is not dropped until the
// owners have all of its data. Hints are delivered as usual: to the pending nodes, and to the
// owners once there are any.
//
// Two nodes cannot both recreate a partition. Suppose that a did so under one placement hash and b
// under another. A node confirms only its current placement, and once its own bit is set, its
// placement always has an owner. So a confirmed b's hash before a adopted its own hash, and only
// later requested b's confirmation. By the same argument, b confirmed a's hash before b adopted its
// own and sent its request to a. Each request would have preceded the other, which is impossible.
//
// Data that existed only on the removed members is lost. That includes deletes, so an older value
// that survived elsewhere becomes visible again.
//
// # Dropping an old replica
//
// An outgoing node leaves the quorums of a partition once the owners have confirmed the placement;
// see [Bootstrapper]. Its rows stay until the [Reclaimer] drops them, with one range deletion per
// partition. All of these conditions must hold:
//
//   - The node is not an owner, pending or outgoing, and no other node is pending or outgoing. That
//     is, the new owners are in sync.
//   - Every owner has durably received what it lacked, and equal roots or comparisons under two
//     salts have shown that it lacks nothing more. All this happened under one placement hash, with
//     no other view in between. The local keys are read once, at the start. If any owner does not
//     respond, the replica is kept.
//   - That placement hash is still current. This is checked under the same lock that admits writes.
//
// The comparison costs in proportion to the differences. An owner lists only the Merkle leaves that
// differ and in which the old replica has keys. The second salt covers only the leaves that the
// owner did not list under the first.
//
// No data is lost. A write is sent to a node only under a view in which the node is an owner,
// pending or outgoing, and a node with a different view rejects it. So nothing enters the replica
// between the first comparison and the drop, and every owner has all of its contents. A coordinator
// may already use a newer ring in which this node is pending, but it gets no acknowledgement until
// this node installs that ring too. By then the drop is either rejected or finished, and the node
// bootstraps. No node relies on a replica whose in-sync bit is clear.
//
// No purged data returns. A purge deletes the rows of former owners before the owners delete
// theirs, so only an object that was read earlier could bring data back. The Reclaimer lists an
// owner's keys under the placement hash, then reads its own object, and then pushes it under the
// same hash if the owner lacked it. If the hash predates the purge's new epoch, the push is
// rejected. Otherwise the owner held the tombstone, or something newer, when that epoch began.
// Either the owner listed the tombstone, in which case the versions that it supersedes are not
// pushed, or the owner had purged it, in which case the old row is already gone and there is
// nothing to read.
//
// An old replica lacks the writes since its release, so it must not replace a key that all owners
// have lost to disk damage. The owners reject such a key; see [store.LostKeys.IsSealed]. Until the
// loss is accepted, the old replica is kept, and its node cannot become an owner again.
//
// A node that leaves the cluster hands over its replicas in the same way but drops none of them,
// because its whole data directory is discarded. It is finished with a partition once every owner
// has received what it lacked under one placement hash, in a placement that has no pending or
// outgoing nodes and in which the leaving node has no vote. Other views, in between or afterwards,
// do not matter. Nothing more can enter the replica, because a leaving node is never again a
// target, and so is never pending and never votes. The data that each owner durably accepted is
// equivalent to a write acknowledged by all owners, which every ring change preserves; see package
// ring. So the handover need not be repeated when another member finishes leaving and raises the
// epoch. Purges reach the node's remaining rows while it is a member, and nothing reads them
// afterwards. The set of handed-over partitions does not survive a restart.
//
// Hints are stored in separate rows and are not dropped. The actor of a dropped partition is never
// reused.
//
// # Repairing differences between two owners
//
// In each pair of owners of a partition, one is the initiator. Once per interval it compares Merkle
// roots, with many partitions in one message. Equal roots under equal placement hashes prove that
// the two replicas held the same data at that time. If the roots differ:
//
//  1. The initiator compares those partitions again in small batches, because
//     the roots in a large message are older, and sends a sketch of each tree.
//     If few leaves differ, the sketch identifies them, and the reply lists
//     their keys with hashes and vectors.
//  2. Otherwise the reply contains the digests of the inner nodes. The initiator
//     sends its digests of the leaves below the differing nodes, and receives
//     the keys of the differing leaves, page by page.
//  3. The initiator fetches the objects that are newer at the peer, pushes those
//     that are older there, and does both for concurrent versions. If only one
//     side is stale, exactly the stale objects are sent, once, in one direction.
//  4. The initiator compares the roots again, along with all others that are
//     due. Only equal roots count as proof.
//
// A peer that has just returned, or has missed writes for which there is no hint, is repaired
// before the others.
//
// Each side exchanges a partition with one owner at a time. Otherwise two owners would send the
// same objects to a third.
//
// A proof of equality stays valid until the peer goes down or restarts, a comparison finds a
// difference, or an exchange does not end in equality.
//
// # Requirements
//
// A placement hash must identify one placement during one continuous period. A reversible map
// change that stops a node from being a target, such as a change of weight or zone, therefore
// raises the epoch. Otherwise a pending node could be assumed to have writes that bypassed it in
// between.
//
// # Invariants
//
//  1. A node sets its in-sync bit only if it was pending when the owners
//     confirmed, is still pending, and has everything that each of them held at
//     that time. After a forced removal that left no owner, the other members
//     take the place of the owners.
//  2. A node that is no longer an owner clears its in-sync bit, because it no
//     longer sees every write. Its replica stays until every owner has its data.
//  3. Pulled objects are merged under the placement hash that they were read
//     under, so that they cannot undo a concurrent purge.
//  4. A page of a pull is limited in bytes and holds at least one object unless
//     none remains, so a pull always ends. A bootstrapping node holds at most
//     one page per stream.
//  5. In both directions, an object is sent with a placement hash that was
//     current before the object was read, and is merged under that hash. A
//     receiver with a different placement rejects it. Purging relies on this.
//  6. A pair is reported as in sync only if it was equal at its last comparison
//     and no event that could lose data has been observed since.
//  7. Every message is bounded, and every reply is checked against its request.
//  8. Exchanges and transfers slow down under load but never stop. A transfer
//     keeps at least a tenth of its rate limit.
//  9. When Run returns, all goroutines of its component have stopped.
//
// Exchanges follow section 4.7 of the Dynamo paper (DeCandia et al., 2007), and bootstrapping
// follows section 4.9 in which node sends which data. In addition, a node must be in sync before it
// serves reads. This avoids the lost writes of stores that count a partly bootstrapped node as a
// replica.
package antientropy
