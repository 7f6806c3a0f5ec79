// Package server assembles a Starling node. It is the only package that wires the components
// together.
//
// # Ordering
//
//   - Startup: the node opens the store and binds its three ports first, so that a wrong directory
//     or a port in use fails before any peer learns of the node. It then serves HTTP (reporting not
//     ready) and map exchanges over RPC, joins its cluster, and starts gossip.
//   - A change to the cluster map is first saved (gossip), then used for routing (coordinator), and
//     then acted on by bootstrapping partitions (antientropy). The node responds to a map exchange
//     only after it routes by the merged map. A dropped bucket accepts no further writes. Its keys
//     are deleted in the background, and its record is purged later (see maintenance.go).
//   - Shutdown: the node reports not ready and finishes in-flight HTTP requests. It then stops
//     serving other coordinators, stops gossip and RPC, and finally closes the store, which marks
//     the shutdown as clean.
//
// # Invariants
//
//  1. A node whose data directory belongs to a cluster never creates or joins another one.
//  2. A node creates a cluster only if there is no sign that it was a member of an existing one;
//     see create.go. If such a sign appears later, the node abandons the new cluster unless it is
//     in use.
//  3. Before a restarted node publishes its member record, it fetches its peers' records of it. If
//     those are newer than its own, the data directory is a stale copy and the node exits with
//     gossip.ErrStaleDataDir. If no peer responds, the node starts and keeps retrying. Until a peer
//     responds, it only exchanges maps with other nodes.
//  4. Before a restarted node serves requests, it learns of every bucket drop known to the peers
//     that respond. If no peer responds, it serves its local data with only its own vote.
//  5. A node never advertises a loopback address to members on other machines.
//  6. The first component that fails stops the node, and Run returns its error.
package server
