// Package rig is the machine that a node of the lab runs on: the real network, disk and clock,
// each behind a proxy that misbehaves on request. It needs no privileges. Only "starling lab-node"
// uses it; "starling serve" has no way to.
//
// The nodes of a cluster share one file that lists what is wrong, a [Fault] on each line:
//
//	cut n1 n2            nothing gets from n1 to n2
//	slow n1 n2 200ms     it arrives that much later
//	lossy n1 n2 30       30 % of it is lost: packets for good, bytes of a stream until they are sent again
//	ahead n3 -1h         n3's wall clock is ahead by that much, or behind if the amount is negative
//	slowdisk n3 300ms    each sync of its disk takes that much longer
//	full n3              its disk reports that no space is left
//
// Faults add up. Those of a link affect one direction, and need both nodes to run on a rig, because
// each proxies only the packets that it sends and the connections that it opens.
//
// # Guarantees
//
//  1. When [Write] returns, every node goes by the new list, even one that is paused or starts later.
//  2. A stream delivers its bytes in order and without gaps, as TCP does. A cut is silent: it holds
//     them back, and the end of the stream too, until it heals.
//  3. Clients always reach every node that runs.
package rig
