package backup

// This file reads keys and objects from the members.

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"starling/ring"
	"starling/store"
	"starling/store/merkle"
	"starling/store/object"
)

// listing is the keys of a partition with their hashes, by leaf.
type listing [merkle.Leaves][]store.KeyHash

func (l *listing) add(ref object.Ref, hash uint64) {
	leaf := merkle.LeafOf(ring.Hash(ref.Bucket, ref.Key))
	l[leaf] = append(l[leaf], store.KeyHash{Ref: ref, Hash: hash})
}

func (l *listing) sums() (leaves [merkle.Leaves]uint64, root uint64) {
	for i := range l {
		for _, d := range l[i] {
			leaves[i] += d.Hash
		}
		root += leaves[i]
	}
	return leaves, root
}

// disputed stands for the hash of a key on which the members do not agree. No object has it.
const disputed = 0

// list finds all keys of a partition, with the hash that all members agree on or else disputed.
// It costs the less, the more is as known. If only has stored names, other buckets may be left out.
func (c *cluster) list(ctx context.Context, partition uint32, known *listing, only []string) (keys map[object.Ref]uint64, err error) {
	err = c.step(ctx, func(v *survey) error {
		at, err := v.places(partition)
		if err != nil {
			return err
		}
		keys = map[object.Ref]uint64{}
		pl := v.view.Placement(int(partition))
		for _, id := range slices.Concat(at[leaversHints], at[otherHints]) {
			if err := c.listHints(ctx, id, pl.PartitionVersion(), keys); err != nil {
				return err
			}
		}
		q := keysRequest{Layout: ring.PartitionVersion{Partition: partition, PlacementHash: pl.LayoutHash()}, Only: only}
		return c.listRows(ctx, slices.Concat(at[keepersRows], at[formerRows]), q, *known, keys)
	})
	return keys, err
}

// listHints enters the keys that a member has hints of as disputed.
func (c *cluster) listHints(ctx context.Context, id ring.NodeID, claim ring.PartitionVersion, keys map[object.Ref]uint64) error {
	for q := (hintsRequest{Claim: claim}); ; {
		page, err := ask(ctx, c.Service, hintsMethod, id, q)
		if err != nil || len(page.Refs) == 0 {
			return err
		}
		for _, ref := range page.Refs {
			keys[ref], q.Target, q.After = disputed, page.Target, ref
		}
	}
}

// listRows brings a listing up to date with the first of some members, compares the others with
// that, and enters the outcome in keys.
func (c *cluster) listRows(ctx context.Context, ids []ring.NodeID, q keysRequest, first listing, keys map[object.Ref]uint64) error {
	roots, errs := askAll(ctx, c.Service, rootMethod, ids, func(ring.NodeID) ring.PartitionVersion { return q.Layout })
	if err := cmp.Or(errs...); err != nil {
		return err
	}
	for i, id := range ids {
		var root uint64
		// Who had the same root as an earlier member had nothing that this one has not shown.
		if q.Known, root = first.sums(); roots[i] == root || slices.Contains(roots[:i], roots[i]) {
			continue
		}
		leaves, err := c.differing(ctx, id, q)
		if err != nil {
			return err
		}
		for _, l := range leaves {
			if i == 0 {
				first[l.Leaf] = l.Keys
			} else {
				dispute(keys, first[l.Leaf], l.Keys)
			}
		}
	}
	for _, leaf := range first {
		for _, d := range leaf {
			if _, isDisputed := keys[d.Ref]; !isDisputed {
				keys[d.Ref] = d.Hash
			}
		}
	}
	return nil
}

// dispute enters the keys in which two copies of a leaf differ.
func dispute(keys map[object.Ref]uint64, a, b []store.KeyHash) {
	differences := map[object.Ref]uint64{}
	for _, d := range slices.Concat(a, b) {
		differences[d.Ref] ^= d.Hash
	}
	for ref, difference := range differences {
		if difference != 0 {
			keys[ref] = disputed
		}
	}
}

// differing gathers all pages of a request for keys.
func (c *cluster) differing(ctx context.Context, id ring.NodeID, q keysRequest) (leaves []store.LeafHashes, err error) {
	for q.First < merkle.Leaves {
		page, err := ask(ctx, c.Service, keysMethod, id, q)
		if err != nil {
			return nil, err
		}
		leaves, q.First = append(leaves, page.Leaves...), page.Next
		c.readBytes.Add(int64(page.ReadBytes))
		if err := c.pacer.pay(ctx, indexCost*page.ReadBytes); err != nil {
			return nil, err
		}
	}
	return leaves, nil
}

// reading is the first keys of a batch, as many as every member had room for in its answer.
type reading struct {
	objects []object.Object
	// uneven marks those of which the replicas hold different objects.
	uneven []bool
	// cost is for the pacer, and is to be paid outside the step, or the stamp would grow old.
	// bulk is the part of cost that lies after the first bulkFrom bytes of each object.
	cost, bulk int
}

// read merges what the places of some keys hold of them. The keys may be of any partitions.
func (c *cluster) read(ctx context.Context, v *survey, refs []object.Ref, placesOf func(uint32) (places, error)) (r reading, err error) {
	at := map[uint32]places{}
	for _, ref := range refs {
		if _, ok := at[ref.Partition]; !ok {
			if at[ref.Partition], err = placesOf(ref.Partition); err != nil {
				return r, err
			}
		}
	}
	r = reading{objects: make([]object.Object, len(refs)), uneven: make([]bool, len(refs))}
	seen, n := make([]bool, len(refs)), len(refs)
	for place := range len(places{}) {
		asked := map[ring.NodeID][]int{} // positions in refs
		for i, ref := range refs[:n] {
			for _, id := range at[ref.Partition][place] {
				asked[id] = append(asked[id], i)
			}
		}
		ids := slices.Collect(maps.Keys(asked))
		pages, errs := askAll(ctx, c.Service, readMethod, ids, func(id ring.NodeID) readRequest {
			q := readRequest{Hints: place < keepersRows}
			for _, i := range asked[id] {
				q.Refs, q.Claims = append(q.Refs, refs[i]), v.claim(q.Claims, refs[i])
			}
			return q
		})
		if err := cmp.Or(errs...); err != nil {
			return r, err
		}
		for from, page := range pages {
			positions := asked[ids[from]]
			if len(page.Objects) < len(positions) {
				n = min(n, positions[len(page.Objects)])
			}
			for k, o := range page.Objects {
				i := positions[k]
				r.bulk += max(o.Size()-bulkFrom, 0)
				if place == keepersRows {
					r.uneven[i], seen[i] = r.uneven[i] || seen[i] && !o.Equal(r.objects[i]), true
				}
				r.objects[i] = object.Merge(r.objects[i], o)
			}
			r.cost += c.account(page)
		}
	}
	r.objects = r.objects[:n]
	return r, nil
}

// claim adds that of a key's partition, unless it is the last one already.
func (v *survey) claim(claims []ring.PartitionVersion, ref object.Ref) []ring.PartitionVersion {
	if n := len(claims); n > 0 && claims[n-1].Partition == ref.Partition {
		return claims
	}
	return append(claims, v.view.Placement(int(ref.Partition)).PartitionVersion())
}

// account counts a page, and returns its cost.
func (c *cluster) account(page readPage) int {
	size := 0
	for _, o := range page.Objects {
		size += o.Size()
	}
	c.readBytes.Add(int64(size))
	c.pacer.heard(float64(page.Pressure) / fullPressure)
	return size + keyCost*len(page.Objects)
}

// byName orders keys as a store does.
func byName(a, b object.Ref) int {
	return cmp.Or(cmp.Compare(a.Partition, b.Partition), cmp.Compare(a.Bucket, b.Bucket), cmp.Compare(a.Key, b.Key))
}
