// Package merkle compares two replicas of a partition without transferring their data. A replica
// summarizes its keys in [Leaves] leaves, and a [Tree] adds [Fanout] inner nodes and a root. Each
// node is a sum modulo 2^64, so the order of the keys does not matter, and a change to a leaf
// changes its inner node and the root by the same amount.
//
// The root is compared in full. Lower nodes are compared by 32-bit [Digest]s, which are salted
// differently for each comparison. If at most [SketchLeaves] leaves differ, two [Sketch]es of a few
// dozen bytes are enough to identify them.
//
// # Guarantees
//
//  1. Equal trees have equal nodes, and equal digests under any salt.
//  2. Two different nodes have the same digest with probability 2^-32, independently for each salt.
//     A difference that one comparison misses is therefore found by a later one.
//  3. Comparing two sketches yields exactly the leaves whose digests differ, or reports that too
//     many differ.
//  4. Digests and sketches are part of the wire format. testdata/digest.golden and
//     testdata/sketch.golden pin them.
//
// # Requirements
//
// Each leaf must be a sum of uniformly distributed hashes. The package does not protect against an
// attacker who can choose the hashes.
//
// The design follows the Merkle trees in section 4.7 of the Dynamo paper (DeCandia et al., 2007),
// but uses sums instead of hashes of hashes so that a tree can be updated incrementally.
package merkle
