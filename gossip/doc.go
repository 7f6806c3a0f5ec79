// Package gossip replicates the cluster map to all nodes and tracks which nodes are alive. It is
// the only package that uses hashicorp/memberlist, a SWIM failure detector (Das, Gupta, Motivala
// 2002; see also section 4.8 of the Dynamo paper).
//
// Membership and liveness are separate. Membership is the cluster map of package state, which is
// explicit, durable and merged between nodes. Liveness comes from memberlist and only affects which
// nodes a request is sent to first.
//
// memberlist carries only a node's ID, boot counter, addresses and map hash. A node that sees a
// different hash exchanges maps with that peer over RPC (see [Exchanger]) and merges the result. A
// node that changes its own record immediately pushes its map to live peers. An exchange with a
// random peer every few seconds catches anything that both mechanisms miss. memberlist does not
// recover from a long network partition by itself, so a background loop keeps dialing members that
// are down.
//
// A node obtains its first map from [state.NewCluster] or [Join]. It then calls [New] and
// [Gossip.Run].
//
// # Large clusters
//
// With more than 16 member records, nodes stop broadcasting map hashes, because each change would
// make every node notify every other node. Changes spread by rumor mongering instead (Demers et
// al., PODC 1987): each node that receives a change forwards it to a few peers. Maps are also sent
// as deltas ([state.Delta]), so an exchange of equal maps costs only a hash, and other exchanges
// cost a summary plus the records that differ. The receiver reconstructs the complete map before
// merging, so the rest of this documentation applies to both protocols.
//
// # Creating a cluster
//
// If all nodes are new and share a join list that includes themselves, they elect one node to
// create the cluster (see create.go). Any other node waits until one of its join addresses belongs
// to a cluster.
//
// # Changing addresses
//
// [Gossip.SetAddresses] changes the addresses of a running node. The node publishes them in its
// record, and restarts memberlist under a new name (see session.go). It then dials the other
// members, which cannot find it by themselves.
//
// # Names of new members
//
// A member's identity is its data directory. A node with an empty directory is a new member,
// regardless of its previous name. If its configured name, say n3, belongs to another non-removed
// member, the node is rejected, unless that member has the same RPC address. In that case the old
// member cannot be running, and its disk was either lost or is not mounted. The node then joins as
// n3-2 (or the first free name of that form) and logs a warning, and the administrator decides what
// to do with n3 and its ring slot. On a later start, the node takes the name n3 if it has become
// free. A node that replaces a dead member (Options.Replace) may take that member's name
// immediately.
//
// # Buckets
//
// The bucket registry is part of the map and spreads in the same way. [Gossip.UpdateBuckets] can
// change it on any node. A node that was down receives the changes in its first map exchange, and
// uses the registry on its disk until then.
//
// # Copies of a data directory
//
// A node saves every change before publishing it, so its data directory contains everything that
// other nodes have recorded about it. An older copy of the directory does not, and
// [state.DetectRollback] detects this however often the copy is restarted. For this to work, a node
// does not add its current start to the map or change its record until it has verified its
// directory against another member's map. Until then, it fetches maps but does not send its own.
// A new member may have copied its map from that very directory, so its map counts only if no other
// established member remains.
//
// # Requirements
//
//   - Options.Save must make the map durable before it returns.
//   - Options.Self.Boot must have been durably incremented for this start, and must not be used by
//     any other start.
//   - The caller must call Run once, or call Close instead. If Run returns ErrStaleDataDir or
//     ErrRemoved, the node must not serve any more requests.
//   - A running member must never be replaced. The caller must check this before calling Replace or
//     setting Options.Replace.
//   - Records passed to UpdateBuckets must have Options.Self.ID as their Writer.
//   - An Exchanger must call Gossip.Merge on the peer and return the merged map. A node without a
//     cluster responds with a NewcomerMap, and only to callers that have no cluster either.
//
// # Invariants
//
//  1. A map is saved before it is published, whether to other nodes or locally.
//  2. Only this node writes its own record, and it never reuses a Version. It stops with
//     ErrStaleDataDir if other nodes have information about it that its directory lacks, and with
//     ErrRemoved if it was removed.
//  3. A map from another cluster is always rejected. It changes nothing and never stops a running
//     node.
//  4. memberlist callbacks take one short lock and never block. They record only the latest state
//     of each node, so events are never queued. Events are dropped only beyond maxPeers, and a
//     metric counts them.
//  5. At most one exchange per peer is in flight, and at most maxExchanges background exchanges are
//     in flight in total. Failed exchanges are retried with backoff.
//  6. When Run returns, all goroutines started by this package have exited. memberlist's own
//     goroutines exit within its timeouts, and their late callbacks are ignored.
package gossip
