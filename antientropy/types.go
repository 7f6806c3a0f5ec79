package antientropy

import (
	"starling/antientropy/purge"
	"starling/ring"
	"starling/store/merkle"
	"starling/store/object"
)

// RootClaim is a partition's claim with the root of the sender's tree.
type RootClaim struct {
	ring.PartitionVersion
	Root merkle.Node
}

// CompareRequest asks how the trees of some partitions compare: the first step
// of an exchange.
type CompareRequest struct {
	// From is the asker, so that the answering side can note what was proven.
	// It need not own the partitions.
	From ring.NodeID
	// Inner begins exchanges: it asks what differs where the trees do. Without
	// it there are verdicts alone, which costs no look at leaves.
	Inner bool
	// Salt goes into the digests of this exchange, so that two nodes that
	// were taken for equal by chance are not next time.
	Salt uint64
	// Roots are at most [MaxRoots].
	Roots []RootClaim
	// Sketches are those of the trees under the salt, one for each root, which
	// are then at most [MaxSketches]; or there are none. They go with Inner:
	// where few leaves differ, they tell which.
	Sketches []merkle.Sketch
}

// The bounds of a comparison.
const (
	// MaxRoots bounds the partitions of a comparison, and MaxSketches those of
	// one with sketches, which takes some 100 bytes for each.
	MaxRoots    = 256
	MaxSketches = 16
	// MaxListedBytes is how large the keys in all of an answer are together.
	MaxListedBytes = 32 << 10
)

// Verdict is the answer about one partition.
type Verdict uint8

// The verdicts of a comparison.
const (
	// VerdictRefused: the stamp is not this node's, or it does not own the
	// partition, or cannot read it. Nothing is known.
	VerdictRefused Verdict = iota
	// VerdictEqual: the roots are equal.
	VerdictEqual
	// VerdictDiffers: they differ.
	VerdictDiffers
	// VerdictBusy: not now. The partition is being exchanged with another
	// owner, so that what that one ships is not shipped twice, or it is to be
	// left alone for a while. Nothing is known.
	VerdictBusy
	// VerdictListed: they differ, and the answer has the keys of the leaves
	// in which they do.
	VerdictListed
)

// Comparison is the answer about one partition.
type Comparison struct {
	Verdict Verdict
	// Inner are the answering side's salted digests of its inner nodes, if it
	// was asked what differs and the verdict is [VerdictDiffers]; else zero.
	Inner [merkle.Fanout]merkle.Digest
	// Leaves are those that differ, ascending, with all their keys at the
	// answering side, if the verdict is [VerdictListed]; else there are none.
	Leaves []LeafKeys
}

// KeysRequest asks for the keys of the leaves that differ: the second step,
// where the first did not list them.
type KeysRequest struct {
	ring.PartitionVersion
	Salt uint64
	// Inner has a bit set for each inner node that differs; bit i is node i.
	Inner uint32
	// Leaves are the sender's salted digests of the leaves under these nodes,
	// merkle.Fanout for each, in order.
	Leaves []merkle.Digest
	// After continues behind a position; zero: from the start.
	After KeyPosition
	// MaxKeys ends the page (1..[MaxKeysPage]).
	MaxKeys uint32
}

// The bounds of a page of keys, of a fetch and of a push.
const (
	// MaxKeysPage bounds the keys of a page, and MaxKeysBytes their size: the
	// page ends with the key that goes beyond.
	MaxKeysPage  = 4096
	MaxKeysBytes = 1 << 20
	// MaxRefs bounds the keys of a fetch and the objects of a push.
	MaxRefs = 1024
)

// KeyPosition is a place in the order of leaf, bucket, key: behind that key,
// or, where Ref is zero, at the leaf's start.
type KeyPosition struct {
	Leaf uint16
	Ref  object.Ref
}

// LeafKeys are keys of one leaf, in the order of bucket and key.
type LeafKeys struct {
	Leaf uint16
	Keys []object.Digest
}

// KeysPage is the answer to a [KeysRequest].
type KeysPage struct {
	// Leaves are those that differ, ascending, from the position that the page
	// begins at to the one where it ends. One that has no keys there is among
	// them: the asker may have some.
	Leaves []LeafKeys
	// More: the page ends behind its last key, and there may be others.
	More bool
}

// FetchRequest asks for the objects of some keys.
type FetchRequest struct {
	ring.PartitionVersion
	// Refs are at most [MaxRefs].
	Refs []object.Ref
	// MaxBytes ends the answer early, after one object at least
	// ([MinPageBytes]..[MaxPageBytes]).
	MaxBytes uint32
}

// FetchPage answers the leading refs; those that are absent are left out.
type FetchPage struct {
	Entries []object.Entry
	// Done counts the leading refs that the page is about.
	Done uint32
}

// PushRequest gives an owner objects to merge. The answer comes when all are
// durable; it counts those that were news.
type PushRequest struct {
	ring.PartitionVersion
	// Entries are at most [MaxRefs], and without the last one at most
	// [MaxPageBytes].
	Entries []object.Entry
}

// PullRequest asks for the next page of whole objects of some partitions, in
// the order of the list. It is also the credit for that page: an owner sends
// nothing that was not asked for.
type PullRequest struct {
	// Claims are the partitions still to be sent; the sender refuses those
	// whose stamp is not its own.
	Claims []ring.PartitionVersion
	// After is the last object that the asker has of Claims[0]; zero: none.
	After object.Ref
	// MaxBytes ends the page once it holds this many bytes of objects
	// (always at least one object).
	MaxBytes uint32
}

// PullPage is one page of a pull.
type PullPage struct {
	Entries []object.Entry
	// Done counts the leading claims that are complete with this page. The
	// next request drops them.
	Done uint32
}

// MaxSizes bounds the partitions of a [SizesRequest].
const MaxSizes = 4096

// SizesRequest asks how much some partitions take: at most [MaxSizes].
type SizesRequest struct {
	Partitions []uint32
}

// SizesReply answers a [SizesRequest].
type SizesReply struct {
	// Bytes are estimates, one for each partition that was asked for, in the
	// same order: of the objects that this node holds of it. 0 if that cannot
	// be told.
	Bytes []uint64
}

// Bounds of a purge's messages.
const (
	// MaxPurgeKeys bounds the keys, and the partitions, of a [purge.Request].
	MaxPurgeKeys = 1024
	// MaxActors bounds the actors of a [purge.Verification]. A member that has
	// more to name refuses the keys to prune.
	MaxActors = 1 << 17
)

// Bumped is the answer to who asks for a higher epoch.
type Bumped struct {
	// Epoch is one that every member has; 0: there are blockers.
	Epoch uint64
	// Blockers are those on whose account the epoch was not bumped.
	Blockers []purge.Blocker
}
