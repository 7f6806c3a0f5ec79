// Package clock gives a node the time that the members of its cluster agree on, so that one wrong
// wall clock cannot expire values, shorten TTLs or assign timestamps from the future.
//
// A [Clock] polls the wall clocks of the other members. It records the result as an offset from
// the node's monotonic clock, which setting the wall clock does not affect. The recorded time
// therefore stays correct from the moment the wall clock jumps, and while the node is partitioned.
//
// Each poll applies the first of these rules that matches:
//
//  1. If the wall clocks of a majority of all members are within one second of each other, their
//     median is the agreed time.
//  2. If this node has an agreed time from an earlier poll, it keeps that time. Otherwise it adopts
//     the agreed time of a peer that has one.
//  3. If at least two reachable clocks, and a majority of them, are within one second of each
//     other, their median is the agreed time.
//  4. Otherwise there is no agreed time, only the range between the earliest and the latest clock
//     that the node has seen. Values expire by the earliest, and TTLs are counted from the latest.
//
// The time is unknown if that range exceeds one minute, or if no other member has responded since
// the node started. Callers must then reject whatever depends on the time; see [Clock.Await].
// The only member of a cluster has nothing to compare with, and uses its wall clock.
//
// Invariants, provided that at most one wall clock is wrong:
//
//  1. While the time is known, [Clock.Now] is at most two seconds ahead of the true time, and
//     [Clock.TTLStart] is at most two seconds behind it.
//  2. A node whose wall clock is within one second of the agreed time uses its wall clock, so
//     clocks that NTP keeps synchronized lose no precision.
//
// A machine that is suspended stops its monotonic clock. After it resumes, its time is behind
// until the next poll reaches a majority. A jump of the wall clock triggers that poll immediately.
package clock
