// Package quota estimates how many bytes one replica of a bucket takes in the whole cluster, and
// compares that with the bucket's quota. See docs/design/quotas.md.
//
// Each store counts its own partitions exactly, with a [store.Meter]. A [Tracker] polls the other
// members for the sizes of the partitions that they own, and keeps one size for each partition. A
// write consults only this node's memory. Without quotas, a Tracker sends no requests.
//
// # Invariants
//
//  1. Every partition counts once, with the largest size that one of its owners has reported. An
//     owner that has missed writes, or is still counting its rows, thus cannot lower the estimate.
//  2. A partition without a responding owner keeps its last known size. If this node has never
//     known its size, it counts like the median partition.
//  3. This node's own partitions count at once, without waiting for a poll.
//  4. An estimate is never modified once it has been published.
package quota
