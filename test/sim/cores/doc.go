// Package cores runs a scenario against Starling's cores, which are the packages that make
// decisions but do no I/O. It uses one thread, one event queue and one source of randomness, so a
// run takes milliseconds and is reproducible on any Go runtime.
//
// The production code makes all decisions about the cluster map (gossip/state), placement (ring),
// quorums (coordinator/quorum), objects and their vectors (store/object, store/version) and purging
// (antientropy/purge). This package models the surrounding I/O code (the shells). The model meets
// the "Requirements" sections of those packages and deliberately does no more. A violation
// therefore indicates a bug in a core or in its correctness argument. Package sim tests the real
// shells.
//
// The simulated network gives weaker guarantees than TCP: any message may be lost, duplicated or
// delayed by seconds. Features that exist only in the shells are omitted. Blind writes and
// increments become puts with an empty context. Settings are ignored, as are the faults starve,
// rot, restore, rollback and drop.
package cores
