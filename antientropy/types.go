package antientropy

import (
	"starling/ring"
	"starling/store/merkle"
	"starling/store/object"
)

// PartitionRoot is the root of the sender's Merkle tree for one partition version.
type PartitionRoot struct {
	ring.PartitionVersion
	Root merkle.Node
}

// CompareRequest compares the Merkle trees of some partitions. It is the first step of an exchange.
type CompareRequest struct {
	// From is the sender, so that the receiver can record the result. The sender need not own the
	// partitions.
	From ring.NodeID
	// Inner starts a repair by requesting details of the Merkle trees that differ. If it is false,
	// the reply only indicates whether each root matches, which is cheaper to compute.
	Inner bool
	// Salt is mixed into the digests of this exchange, so that a hash collision does not recur in
	// the next one.
	Salt uint64
	// Roots has at most [MaxRoots] entries.
	Roots []PartitionRoot
	// Sketches is either empty or has one salted sketch per root, with at most [MaxSketches] roots.
	// It is used with Inner. If only a few leaves differ, a sketch identifies them.
	Sketches []merkle.Sketch
}

// Limits of a comparison.
const (
	// MaxRoots is the maximum number of partitions in a comparison. MaxSketches replaces that limit
	// for a comparison that includes a sketch of each partition, because a sketch takes about 100
	// bytes.
	MaxRoots    = 256
	MaxSketches = 16
	// MaxListedBytes limits the total size of the keys in a reply.
	MaxListedBytes = 32 << 10
)

// CompareResult is the result of comparing one partition.
type CompareResult uint8

// The possible results of a comparison.
const (
	// CompareRejected means that the receiver has a different placement hash, does not own the
	// partition, or cannot read it. The roots were not compared.
	CompareRejected CompareResult = iota
	// CompareEqual means that the roots are equal.
	CompareEqual
	// CompareDiffers means that the roots differ.
	CompareDiffers
	// CompareBusy means that the roots were not compared, because exchanges of the partition are
	// suspended or it is being exchanged with another owner. A second exchange would transfer the
	// same objects twice.
	CompareBusy
	// CompareListed means that the roots differ, and the reply lists the keys of the differing
	// leaves.
	CompareListed
)

// Comparison is the reply about one partition.
type Comparison struct {
	Result CompareResult
	// Inner holds the salted digests of the receiver's inner nodes. It is set only if they were
	// requested and the result is [CompareDiffers].
	Inner [merkle.Fanout]merkle.Digest
	// Leaves holds the differing leaves in ascending order, each with all of the receiver's keys.
	// It is set only if the result is [CompareListed].
	Leaves []LeafKeys
}

// KeysRequest requests the keys of the leaves that differ. It is the second step of an exchange,
// unless the first step already listed them.
type KeysRequest struct {
	ring.PartitionVersion
	Salt uint64
	// Inner has a bit set for each inner node that differs; bit i is node i.
	Inner uint32
	// Leaves holds the sender's salted digests of the leaves under these nodes, in order, with
	// merkle.Fanout digests per node.
	Leaves []merkle.Digest
	// Skipped holds the leaves whose keys the sender does not need, even if they differ.
	Skipped LeafSet
	// After is the position after which the page starts. Zero starts at the beginning.
	After KeyPosition
	// MaxKeys is the maximum number of keys in the page, from 1 to [MaxKeysPage].
	MaxKeys uint32
}

// A LeafSet is a set of Merkle leaves, with one bit mask for each inner node. It is either empty or
// has [merkle.Fanout] masks.
type LeafSet []uint32

func newLeafSet() LeafSet { return make(LeafSet, merkle.Fanout) }

func (s LeafSet) add(leaf uint16) { s[leaf/merkle.Fanout] |= 1 << (leaf % merkle.Fanout) }

func (s LeafSet) contains(leaf uint16) bool {
	inner := int(leaf / merkle.Fanout)
	return inner < len(s) && s[inner]>>(leaf%merkle.Fanout)&1 != 0
}

// otherInnerNodes returns the bit mask of the inner nodes that have a leaf outside the set.
func (s LeafSet) otherInnerNodes() uint32 {
	inner := uint32(allInner)
	for i, leaves := range s {
		if leaves == 1<<merkle.Fanout-1 {
			inner &^= 1 << i
		}
	}
	return inner
}

// Limits of key pages, fetches and pushes.
const (
	// MaxKeysPage and MaxKeysBytes limit the number and total size of the keys in a page. The page
	// ends with the key that reaches either limit.
	MaxKeysPage  = 4096
	MaxKeysBytes = 1 << 20
	// MaxRefs is the maximum number of keys in a fetch, and of objects in a push.
	MaxRefs = 1024
)

// KeyPosition is a cursor over keys sorted by leaf, bucket and key. It points just after Ref, or at
// the start of the leaf if Ref is zero.
type KeyPosition struct {
	Leaf uint16
	Ref  object.Ref
}

// LeafKeys holds keys of one leaf, sorted by bucket and key.
type LeafKeys struct {
	Leaf uint16
	Keys []object.Digest
}

// KeysPage is the reply to a [KeysRequest].
type KeysPage struct {
	// Leaves holds the differing leaves in the page's range, in ascending order. It includes leaves
	// without keys, because the requester may have keys in them.
	Leaves []LeafKeys
	// More is true if further keys may follow the last key of the page.
	More bool
}

// FetchRequest requests the objects of some keys.
type FetchRequest struct {
	ring.PartitionVersion
	// Refs has at most [MaxRefs] entries.
	Refs []object.Ref
	// MaxBytes limits the size of the reply, from [MinPageBytes] to [MaxPageBytes]. The first
	// object is returned even if it is larger.
	MaxBytes uint32
}

// FetchPage holds the objects for a prefix of the requested keys. Absent keys are omitted.
type FetchPage struct {
	Entries []object.Entry
	// Done is the number of requested keys that were processed, including absent ones.
	Done uint32
}

// PushRequest sends objects to an owner, which merges them into its replica. Once they are durable,
// the owner replies with the number of objects that changed its replica.
type PushRequest struct {
	ring.PartitionVersion
	// Entries has at most [MaxRefs] entries. All but the last must total at most [MaxPageBytes].
	Entries []object.Entry
	// FromOldReplica is true if the sender is neither an owner nor outgoing.
	FromOldReplica bool
}

// PullRequest requests the next page of a snapshot of the listed partitions, which are sent in
// order. The owner sends exactly one page per request, which provides flow control.
type PullRequest struct {
	// Partitions lists the partitions that remain to be sent. The owner rejects those whose
	// placement hash differs from its own.
	Partitions []ring.PartitionVersion
	// After is the last key of Partitions[0] that the requester has received, or zero.
	After object.Ref
	// MaxBytes limits the size of the objects in the page. The first object is returned even if it
	// is larger.
	MaxBytes uint32
}

// PullPage is one page of a pull.
type PullPage struct {
	Entries []object.Entry
	// Done is the number of leading partitions that this page completes. The next request omits
	// them.
	Done uint32
}

// MaxSizes is the maximum number of partitions in a [SizesRequest].
const MaxSizes = 4096

// SizesRequest requests the sizes of up to [MaxSizes] partitions.
type SizesRequest struct {
	Partitions []uint32
}

// SizesReply is the reply to a [SizesRequest].
type SizesReply struct {
	// Bytes holds the estimated size of the receiver's objects in each requested partition, in
	// request order. An entry is 0 if the size is unknown.
	Bytes []uint64
}
