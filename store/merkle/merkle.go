package merkle

import (
	"errors"
	"fmt"
	"math/bits"
)

// A tree has a root, Fanout inner nodes, and Fanout leaves under each inner node. Inner node i
// covers the leaves in [i*Fanout, (i+1)*Fanout).
const (
	Fanout = 32
	Leaves = Fanout * Fanout
)

// leafShift skips the top 16 bits of a key's hash, which select the partition, so that a key's leaf
// does not depend on the number of partitions.
const leafShift = 64 - 16 - 10

// LeafOf returns the leaf index for a key with the given hash. The mapping is part of the wire
// format, because replicas compare leaves by index.
func LeafOf(nameHash uint64) uint16 { return uint16(nameHash >> leafShift % Leaves) }

// ErrShape means that the number of leaves or digests is wrong.
var ErrShape = errors.New("merkle: wrong number of nodes")

// Node summarizes the keys in a subtree.
type Node struct {
	// Sum is the sum of the keys' object hashes, modulo 2^64.
	Sum uint64
	// Keys is the number of keys.
	Keys uint64
}

// Plus adds two nodes modulo 2^64.
func (n Node) Plus(o Node) Node { return Node{Sum: n.Sum + o.Sum, Keys: n.Keys + o.Keys} }

// Minus is the inverse of [Node.Plus].
func (n Node) Minus(o Node) Node { return Node{Sum: n.Sum - o.Sum, Keys: n.Keys - o.Keys} }

// Tree is the Merkle tree of one partition. It is immutable.
type Tree struct {
	root   Node
	inner  [Fanout]Node
	leaves []Node
}

// Build returns the tree for the given leaves. It returns [ErrShape] unless there are exactly
// [Leaves] of them. The tree retains the slice, so the caller must not modify it afterwards.
func Build(leaves []Node) (*Tree, error) {
	if len(leaves) != Leaves {
		return nil, fmt.Errorf("%w: %d leaves, want %d", ErrShape, len(leaves), Leaves)
	}

	t := &Tree{leaves: leaves}
	for i := range t.inner {
		for _, leaf := range t.leavesOf(i) {
			t.inner[i] = t.inner[i].Plus(leaf)
		}
		t.root = t.root.Plus(t.inner[i])
	}
	return t, nil
}

// leavesOf returns the leaves under an inner node.
func (t *Tree) leavesOf(inner int) []Node { return t.leaves[inner*Fanout : (inner+1)*Fanout] }

// Root returns the root node, which is the sum of all leaves.
func (t *Tree) Root() Node { return t.root }

// Digest is a salted 32-bit hash of a node. Two different nodes have the same digest with
// probability 2^-32, independently for each salt.
type Digest uint32

// Digest returns the node's digest for the given salt.
func (n Node) Digest(salt uint64) Digest {
	// Add the salt both before and after a mixing step, so that two nodes that collide under one
	// salt are unlikely to collide under another.
	h := mix(n.Sum + mix(salt+1))
	h = mix(h ^ (n.Keys + bits.RotateLeft64(salt, 32)))
	return Digest(h >> 32)
}

// mix is the finalizer of SplitMix64 (Steele, Lea and Flood, 2014). It is a bijection in which
// flipping any input bit flips each output bit with a probability of about one half.
func mix(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// InnerDigests returns the digests of all inner nodes.
func (t *Tree) InnerDigests(salt uint64) (digests [Fanout]Digest) {
	for i := range digests {
		digests[i] = t.inner[i].Digest(salt)
	}
	return digests
}

// DiffInner returns a bitmask in which bit i is set if the digest of inner node i differs from
// remote[i].
func (t *Tree) DiffInner(salt uint64, remote *[Fanout]Digest) (inner uint32) {
	for i := range remote {
		if t.inner[i].Digest(salt) != remote[i] {
			inner |= 1 << i
		}
	}
	return inner
}

// LeafDigests returns, in order, the digests of the leaves under the inner nodes selected by the
// bitmask inner. The result has Fanout digests for each set bit.
func (t *Tree) LeafDigests(salt uint64, inner uint32) []Digest {
	digests := make([]Digest, 0, bits.OnesCount32(inner)*Fanout)
	for ; inner != 0; inner &= inner - 1 {
		for _, leaf := range t.leavesOf(bits.TrailingZeros32(inner)) {
			digests = append(digests, leaf.Digest(salt))
		}
	}
	return digests
}

// DiffLeaves returns, in ascending order, the indexes of the leaves under the selected inner nodes
// whose digests differ from remote. remote must be the peer's result of [Tree.LeafDigests] for the
// same salt and bitmask. DiffLeaves returns [ErrShape] if it has the wrong length.
func (t *Tree) DiffLeaves(salt uint64, inner uint32, remote []Digest) ([]uint16, error) {
	if want := bits.OnesCount32(inner) * Fanout; len(remote) != want {
		return nil, fmt.Errorf("%w: %d leaf digests, want %d", ErrShape, len(remote), want)
	}

	var differing []uint16
	for ; inner != 0; inner &= inner - 1 {
		i := bits.TrailingZeros32(inner)
		for j, leaf := range t.leavesOf(i) {
			if leaf.Digest(salt) != remote[j] {
				differing = append(differing, uint16(i*Fanout+j))
			}
		}
		remote = remote[Fanout:]
	}

	return differing, nil
}
