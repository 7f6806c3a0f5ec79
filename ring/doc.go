// Package ring decides which nodes store which partitions. It maps keys to partitions, places
// partitions on members, and tells a coordinator where to route requests while data is moving. The
// package uses no clocks, goroutines, randomness or I/O.
//
// The 64-bit hash ring is divided into Q equal partitions, where Q is fixed when the cluster is
// created (Dynamo, section 6.2, strategy 3: "Q/S tokens per node, equal-sized partitions"). For
// each partition, [New] ranks all members into a preference list (Dynamo, section 4.3) and makes
// the first N the partition's targets. A [View] combines a ring with the members' in-sync bits,
// which record the partitions that each member holds completely. For every purpose, from a get to a
// backup, a [Quorum] says which of a partition's replicas are enough. No other package computes
// one.
//
// # Requirements
//
// All nodes must build the ring from the same members and configuration. The cluster map
// distributes both, and the hash of a [Placement] detects nodes that are out of date. Nodes merge
// whole maps, so a node that learns of a change also learns everything that its author knew. Every
// node must follow these rules:
//
//   - It announces that it is bootstrapping a partition (see [MemberPartitions]) before it requests
//     confirmations from the owners. If it withdraws the announcement, it discards all
//     confirmations that it has collected.
//   - It sets its in-sync bit for a partition only after it has copied all of the owners' data.
//     Before the copy, a majority of the owners, including every live owner, must have confirmed
//     that they see the node as pending, under a placement hash that is still the node's current
//     one. If the partition has no owner and an administrator has accepted the data loss, the node
//     instead copies whatever the other members still hold, and needs confirmations from all of
//     them that are alive or pending.
//   - If the partition has fewer than N owners ([View.IsUnderReplicated]), it sets the bit only
//     when it is next in line ([View.CanMarkInSync]), and it also needs a confirmation from every
//     other pending node that is not a learner ([Placement.Competitors]).
//   - It clears the bit before it drops any of the partition's data, and whenever it has lost some.
//     It sets the bit again only by following the rules above.
//   - If it is outgoing, it clears the bit only after the owners ([View.ReleaseQuorum]) have
//     confirmed that they see it as outgoing, under a placement hash that is still the node's
//     current one. If fewer than N have confirmed, the node must also list its data after those
//     confirmations and send the confirming owners whatever they lack.
//   - It applies changes to its own bits immediately, and rejects any request whose placement hash
//     differs from the hash in its own view.
//
// # Invariants
//
//  1. A ring depends only on the set of members and the configuration. It does not depend on the
//     order of the members, on earlier rings or on the platform (no floating point is used).
//     Draining members do not affect the targets.
//  2. The preference list of p contains every member once and begins with Targets(p), which are
//     min(N, non-draining members) distinct, non-draining members.
//  3. The targets are in min(N, zones) distinct zones. If there are fewer than N zones, no zone has
//     two more targets than another zone that still has an unused member. The exception is a ring
//     in which a non-draining member has no zone. Zones then do not affect the fair shares, and a
//     named zone has at most its members' share of a partition's replicas, rounded up. Zones can
//     thus be set or cleared one member at a time, in any order.
//  4. While Q >= 12 × nodes, no node is a target of more than max(1.10 × its fair share, its fair
//     share rounded up) partitions, or of less than 0.7 × its fair share unless that is less than
//     one partition. Fair shares divide the Q × min(N, nodes) replicas by weight, except that a
//     node holds at most one replica of a partition and a zone holds at most what invariant 3
//     allows. The excess is divided among the others by weight. Nodes in a zone that is small for
//     its number of replicas therefore carry more: zone diversity takes priority over even load.
//  5. A join or a leave moves little more data than necessary. See the table below.
//  6. The key hash, the placement and the placement hash are formats shared by nodes and stores of
//     different versions. Golden files in testdata pin them.
//  7. The owners, pending nodes and outgoing nodes of a Placement are disjoint, and include all
//     targets and all in-sync members. There are at most N owners.
//  8. A member that takes over the slot, zone and weight of a removed member takes that member's
//     position in every preference list, and nothing else moves. By default, a member's slot is its
//     ID.
//
// # Placement
//
// Placement uses consistent hashing with bounded loads (Mirrokni, Thorup, Zadimoghaddam 2016) on
// top of weighted rendezvous hashing (Thaler, Ravishankar 1998). It has three steps.
//
// Scores. Ordinary rendezvous hashing derives a score from the hash of a node and a partition. A
// node's load then varies like a sum of coin flips: at a fair share of 36 partitions the standard
// deviation is 6, and up to 28% of the nodes exceed 1.10 × their share. Here, a node uses the
// hashes only to rank all partitions, and its score for a partition is a function of that rank.
// Every node thus has the same scores in a different order. This removes the variance of the node's
// own scores and leaves only the variance of its competitors' scores: the standard deviation is
// 3.3, and 15% of the nodes exceed the bound. Whether one node beats another still depends only on
// those two nodes, so a new node takes the partitions that it wins and nothing else moves. The
// score is -log(1-u)/rate, as in the exponential race of weighted rendezvous hashing. A node that
// should hold a fraction f of the partitions has the rate -log(1-f), because sampling without
// replacement would otherwise give heavy nodes less than their weight.
//
// Bounds. (Partition, node) pairs are assigned in score order across the whole ring, rather than
// one partition at a time, and a node that has reached its load bound is skipped. Because both
// sides rank by the same score, the result is the unique stable matching (Gale, Shapley 1962). That
// matching changes little when a node joins or leaves: a node keeps its best partitions and sheds
// its worst, which a new node would have taken first anyway. A node's bound is the bound of
// invariant 4 minus up to 7/16 of a partition, derived from its slot. As the cluster grows, the
// nodes therefore step down to a lower bound at different joins rather than all at once.
//
// Repair. If all possible targets of a partition are at their bounds, the partition gets a target
// through a chain of swaps. A node below 0.7 × its share takes over its best partitions from
// targets that are above their share. Both cases are rare.
//
// The table shows measurements for N = 3, with 30 sets of random names per row. "highest" and
// "lowest" are the extreme loads of any node in any set, as multiples of the fair share. "join" and
// "leave" are the average data moved when one more node joins and when one of those nodes+1 leaves,
// as multiples of the minimum (the load of the joining or leaving node). The last two columns are
// for a plain greedy algorithm that assigns one partition at a time by hash score. To reproduce the
// table, run "make bench NAME=ring-balance".
//
//	   Q  nodes  highest  lowest   join  leave    plain: lowest   join
//	1024      5    1.043   0.962  1.000  1.000            0.928  1.000
//	1024     10    1.074   0.928  1.000  1.000            0.852  1.003
//	1024     20    1.094   0.853  1.002  1.002            0.766  1.042
//	1024     30    1.094   0.859  1.018  1.016            0.716  1.076
//	1024     40    1.094   0.807  1.041  1.031            0.694  1.106
//	1024     50    1.090   0.798  1.086  1.074            0.581  1.191
//	1024     60    1.094   0.742  1.106  1.104            0.616  1.269
//	1024     70    1.094   0.706  1.174  1.187            0.485  1.430
//	1024     76    1.089   0.742  1.268  1.256            0.526  1.619
//	1024     80    1.094   0.729  1.236  1.247            0.527  1.611
//	1024     84    1.094   0.711  1.311  1.289            0.470  1.768
//	2048    100    1.090   0.781  1.131  1.136            0.690  1.364
//	2048    130    1.079   0.719  1.149  1.163            0.490  1.509
//	2048    140    1.094   0.706  1.384  1.377
//	2048    160    1.094   0.703  1.530  1.507            0.603  2.594
//	2048    166    1.081   0.702  1.193  1.191            0.598  1.529
//	4096    170    1.093   0.747  1.151  1.163
//	4096    200    1.090   0.732  1.210  1.215
//
// With Q = 1024, a join or leave moves at most 1.25 × the minimum for up to 75 nodes (Q = 13.6 ×
// nodes), and 1.21 to 1.31 × from there to 85 nodes. With Q = 2048, the factor stays within 1.25 up
// to about 130 nodes (Q = 15 × nodes), and then alternates between about 1.2 and 1.5. With N = 5
// the factor is at most 1.07. It exceeds 1.25 from 55 nodes with N = 2, and from 34 nodes with N =
// 1. Unequal weights or equal-sized zones raise it slightly (1.02 to 1.15 for 3 to 12 zones and 30
// to 60 nodes), and zones of very different sizes raise it to as much as 1.7.
//
// The load bound causes the extra movement. A node that would exceed its bound has shed some
// partitions. Whenever a join takes one of its remaining partitions, it takes a shed one back, and
// whenever a join lowers its bound, it sheds another. A ring that depended on the previous ring
// could cancel these moves against each other, but a pure function of the member set cannot. The
// extra movement is therefore about 1/2 × nodes/share × (the fraction of nodes above the bound),
// which grows with nodes²/Q.
//
// # Why read and write quorums overlap
//
// Let S be the in-sync nodes of a partition. The owners O are the first N nodes of S in the
// preference list, or all of S if it is smaller, or one fewer if draining nodes are leaving (see
// below). P is the set of nodes outside S that have announced that they are bootstrapping. This
// section and the next call only those nodes pending; see "Learners" for the other targets. The
// outgoing nodes D are the rest of S. A write needs W + |P| + |D| acknowledgements from O ∪ P ∪ D.
// A read needs R responses from O.
//
// Lemma: in any set T ⊆ O ∪ P ∪ D, at least W + |T| - |O| nodes have acknowledged a successful
// write, because at most |O| - W of all writers have not. A read that takes its R responses from
// such a T therefore sees the write if R + W > |O|, where O is the set of owners in the writer's
// view, since then R + W + |T| - |O| > |T|. Fixed quorums with R + W > N satisfy this in every
// view. Majority quorums, each computed from the owners in the reader's or writer's own view,
// satisfy it unless the reader sees at least two fewer owners than the writer. The next section
// shows that this cannot affect a successful read, and this section assumes it.
//
// If the reader's view is older than the writer's, the responses come from nodes that were in sync
// in the reader's view. Any of them whose bit has changed since then rejects the read, because its
// own placement hash differs. The others are in sync in the writer's view too, so they form such a
// T. It does not matter how many ring or bit changes separate the two views, or which nodes have
// seen those changes.
//
// If the reader's view is newer than the writer's, each of the reader's owners either was in sync
// in the writer's view or became in sync later. If the writer saw all of the latter as pending, the
// reader's owners form such a T. Otherwise, such a node became in sync under the rules above, so a
// majority of the owners had confirmed it as pending. From then on, those owners reject the
// writer's older placement hash, and the remaining owners are not a majority. Any earlier write
// reached at least one owner in that majority, and the bootstrapping node copied it from there. (If
// W is less than a majority, this argument needs N-W+1 confirmations.)
//
// The bootstrap announcement keeps a confirmation valid. Suppose that the owners confirm x and then
// receive a newer ring in which x is not a target, while x marks itself in sync under the old ring.
// Without the announcement, they would acknowledge writes that bypass x, and the in-sync bit would
// then make x an owner that lacks those writes. The confirmed placement hash covers the
// announcement, so each confirming owner keeps x among the writers under every ring, until x marks
// itself in sync or withdraws the announcement. TestOverlappingJoins explores this case.
//
// The simplest case is a single pending node x that becomes in sync. If O has N nodes, x displaces
// one of them, o. Under the old placement, the writers included both O and O ∪ {x} \ {o}. The same
// holds under the new placement, because o is outgoing. By the lemma with |T| = N, W nodes of
// either set have each write, and any R nodes of either set overlap with them. If O has fewer than
// N nodes, it grows to O ∪ {x}. An older write is then on W + 1 nodes of that set. A newer write is
// on W - 1 nodes of O, which overlap with any R of its at most N - 1 nodes.
//
// Outgoing nodes count towards writes because the ring may change again before they clear their
// bits: a join followed by a leave can make them owners again immediately, without any transfer. An
// outgoing node clears its bit as soon as the owners see it as outgoing. It may drop its data
// later.
//
// # Clusters with fewer than N nodes
//
// A cluster that has, or is shrinking to, fewer than N members has fewer than N owners per
// partition, so the size of a majority varies. A majority of n owners overlaps with a majority of
// n+1, because n/2+1 + (n+1)/2+1 > n+1 in integer arithmetic. It need not overlap with a majority
// of n+2: a read from the single owner a misses a write that b and c of {a, b, c} acknowledged. The
// number of owners therefore changes by one at a time, and a second step waits until views from
// before the first step can no longer form a quorum.
//
// The number decreases when there are fewer than N targets and all of them are in sync. Any other
// in-sync nodes are then draining. There are min(|S|, N) - 1 owners, but never fewer than there are
// targets, and the remaining nodes are outgoing. The next decrease happens when an outgoing node y
// clears its bit, which it does after all owners have confirmed the placement hash and y has sent
// them the data that they lacked. Consider a write made under n owners, and a later view with m <=
// n-2 owners. Once they use the newer placement hash, y and the confirming nodes reject the write.
// If y had the write when it listed its data, all owners have it. Otherwise, applying the lemma to
// the m owners and y shows that W + m + 1 - n of the owners have it. At most n - 1 - W owners lack
// it, and one fewer for each further node that has left in this way, which is less than a majority
// of m.
//
// The number increases when a pending node x becomes in sync under n < N owners. A majority of
// those owners has confirmed a view with n owners in which x is the first pending node. They reject
// a reader that sees n-1 owners, and the (n+1)/2 - 1 others are too few for that reader's majority.
// A reader that sees even fewer owners already lost its majority when the number reached n. Only x
// becomes in sync in this step: every other pending node has confirmed that x is first, under a
// placement hash that is still its current one. Such a node becomes in sync after x, and needs new
// confirmations from the n+1 owners, as does any node that becomes pending later. An unresponsive
// pending node therefore blocks the other pending nodes until it returns or is removed.
//
// Removing an owner, or losing an owner's data, also decreases the number by one, but without a
// handoff. An administrator has to weigh that risk: two such steps at once can hide a write that
// both nodes had acknowledged, just as the loss of both disks would. One such step can also
// coincide with a leave: if c of {a, b, c} is lost and b is outgoing, a write may be only on b
// until its handoff. Strict reads therefore still treat b as an owner ([View.ReadQuorum]).
//
// TestMajoritiesOverlap explores every interleaving of one write and one read in clusters of three
// and four nodes that shrink and grow by two nodes at once. If any of these rules is omitted, it
// finds a read that misses the write.
//
// # Learners
//
// A target that has made no announcement is a learner, like a non-voting member in Raft (Ongaro,
// "Consensus: Bridging Theory and Practice", 2014, section 4.2.1). It copies a snapshot, but counts
// in no quorum. The proof above never uses a target's votes before its announcement. A write that
// bypasses a learner has a placement hash without that announcement. A majority of the owners stops
// accepting the hash before the node compares its keys with theirs, so the comparison finds the
// write, however old the snapshot is. Promises and votes, in Paxos and in settling, are writes that
// the node copies in the same step. The hash also lists the learners, and no key is purged while
// its partition has any, so a snapshot cannot bring back a purged value.
//
// The final handover lasts from the announcement until the displaced node has cleared its bit. A
// write then tolerates as many failures as before, but among more nodes, and two of those nodes
// usually share a zone. Majorities of both the old and the new owners, as in Raft's joint
// consensus, would not be enough, because changes overlap. Let x replace a among {a, b, c}, and let
// a write reach only b and c after x has compared its keys. If c starts to leave before a clears
// its bit, the owners are {a, b, x}, and a read of a and x misses the write. The handover therefore
// keeps the extra vote, and [View.NextHandovers] limits it to about 1% of the partitions at a time.
// No handover begins while the node that must end it is down, or if another order of the
// handovers would keep the owners in more zones.
//
// If a partition has n < N owners, the next node to be in sync displaces none of them. Suppose that
// W is the same for n and n+1 owners, as a majority is for two and three. A write may then omit one
// more writer, provided that W owners have it. The write meets the quorum of the placement in which
// one of the other writers is an owner, so the lemma holds with n+1 owners. It also overlaps with
// every read of the present owners, which matters if the pending node withdraws. W = all grows with
// the number of owners, so such a write omits no writer.
//
// None of these quorums depends on the failure detector. Only a sloppy write, which promises no
// overlap during faults, needs fewer votes while nodes are down ([Placement.LiveWriteQuorum]).
//
// # Releasing without one owner
//
// The confirmations keep nodes with different rings from each relying on the others, and all
// clearing their bits. A node keeps its placement hash from its requests until its release, and
// confirms no other hash in that time. Among nodes that release without knowing of each other,
// consider the node y that adopted its hash last. None of the others that y sees as an owner can
// have confirmed that hash. If N-1 of the N owners must confirm, then at most one of them, z, has
// released, and N-1 remain. That is a single step, as under "Clusters with fewer than N nodes", and
// it is safe for the same reason: y has sent its data to the remaining owners. If z is only down,
// it learns of the new owners together with the release, and so never counts too few owners.
//
// TestHandoversKeepQuorumsOverlapping explores the rules of the last two sections, and finds a
// missed write if any of them is relaxed.
package ring
