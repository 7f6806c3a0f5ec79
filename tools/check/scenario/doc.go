// Package scenario says what happens in a simulated run: how many nodes there are, what
// clients do, and which faults strike when. A [Scenario] is drawn from a seed or read from
// text, and both layers of the simulator play it.
//
//	seed 7                             # decides all that the other lines leave open
//	nodes 4
//	for 15s                            # clients work for so long
//	keys 2s                            # and move on to a new key so often
//	skew 5s                            # how far a wrong clock is off
//	set hints_max_bytes=64KiB          # a setting of all nodes
//	client careful strict a every 50ms # habit, level, bucket, mean pause
//	at 1s for 3s split n1 n2
//	at 2.5s for 200ms crash n3
//
// The lines nodes, for and keys are required. "registers 10" adds ten clients of a linearizable
// bucket, and three that race to create keys in it. Buckets may have any name, except that the habit
// count goes with [Counters], and that the fault drop strikes [Scratch]. Every fault has a length, even
// one that does not use it.
//
// Package fault lists the faults. They may overlap. One that finds its node gone, or in the hands of another, does nothing.
package scenario
