// Package cores plays a scenario on Starling's pure packages: one thread, one queue of
// events, one source of randomness. A run takes milliseconds, and replays on any Go runtime.
//
// The decisions are the product's own: the cluster map (gossip/state), placement (ring),
// quorums (coordinator/quorum), objects and their vectors (store/object, store/version) and
// the purge (antientropy/purge). What the shells do around them is modelled here, after the
// "Requirements" of those packages and no more carefully than these ask. So a violation is a
// mistake in a core or in its argument; the shells are tried by package sim.
//
// The network is worse than TCP: any message may be lost, come twice, or come seconds late.
// What only shells do is left out: plain writes and increments become puts that have seen
// nothing, settings are ignored, and so are the faults starve, rot, restore, rollback and drop.
package cores
