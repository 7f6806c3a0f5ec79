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

// A leafRange is the Merkle leaves [from, to) of a partition. A partition may have any number of
// keys, so a job processes it in ranges whose keys take about [Service.rangeBytes] of memory.
type leafRange struct{ from, to uint16 }

func allLeaves() *leafRange { return &leafRange{to: merkle.Leaves} }

func (r *leafRange) isEmpty() bool             { return r.from >= r.to }
func (r *leafRange) contains(leaf uint16) bool { return r.from <= leaf && leaf < r.to }

// advance replaces r with all leaves that follow it.
func (r *leafRange) advance() { *r = leafRange{r.to, merkle.Leaves} }

// shrink lowers the end of r until its keys fit in limit bytes, or only one leaf remains.
func (r *leafRange) shrink(sizes *leafSizes, limit int) {
	for leaf := r.from; leaf < r.to; leaf++ {
		limit -= sizes[leaf]
		if limit < 0 {
			r.to = max(leaf, r.from+1)
		}
	}
}

// filter removes the keys that are outside r.
func (r *leafRange) filter(keys map[object.Ref]uint64) {
	maps.DeleteFunc(keys, func(ref object.Ref, _ uint64) bool { return !r.contains(leafOf(ref)) })
}

// leafSizes holds the approximate memory that the keys of each leaf take in a job.
type leafSizes [merkle.Leaves]int

func (s *leafSizes) add(leaf uint16, key string) { s[leaf] += keyCost + len(key) }

func leafOf(ref object.Ref) uint16 { return merkle.LeafOf(ring.Hash(ref.Bucket, ref.Key)) }

// rangeBytes returns the target size of the keys in a [leafRange].
func (s *Service) rangeBytes() int { return 8 * s.pageBytes }

// listing holds the keys of a partition and their hashes, grouped by Merkle leaf.
type listing [merkle.Leaves][]store.KeyHash

func (l *listing) add(ref object.Ref, hash uint64) {
	leaf := leafOf(ref)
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

// disputed is the placeholder hash for a key on which the members disagree. No object hashes to
// this value.
const disputed = 0

// list returns the keys in a range of leaves, which it shrinks if they are too many. Each key maps
// to the hash that all members agree on, or to disputed. Only the leaves that differ from known are
// transferred. If onlyBuckets is not empty, buckets that are not in it may be omitted.
func (c *cluster) list(
	ctx context.Context, partition uint32, leaves *leafRange, known *listing, onlyBuckets []string,
) (keys map[object.Ref]uint64, err error) {
	err = c.step(ctx, func(v *inventory) error {
		at, err := v.locate(partition)
		if err != nil {
			return err
		}

		keys = map[object.Ref]uint64{}
		hints := hintsRequest{Partition: v.version(partition, placementHash), Snapshot: v.snapshot}
		for _, id := range slices.Concat(at[leavingHints], at[otherHints]) {
			if err := c.listHints(ctx, id, hints, leaves, keys); err != nil {
				return err
			}
		}

		q := keysRequest{
			Layout:   v.version(partition, ring.Placement.LayoutHash),
			Buckets:  onlyBuckets,
			Snapshot: v.snapshot,
		}

		return c.listRows(ctx, slices.Concat(at[replicaRows], at[formerRows]), q, leaves, *known, keys)
	})

	return keys, err
}

// listHints marks every key in leaves for which a member stores a hint as disputed.
func (c *cluster) listHints(
	ctx context.Context, id ring.NodeID, q hintsRequest, leaves *leafRange, keys map[object.Ref]uint64,
) error {
	var sizes leafSizes
	for {
		page, err := callMember(ctx, c.Service, hintsMethod, id, q)
		if err != nil || len(page.Refs) == 0 {
			return err
		}

		for _, ref := range page.Refs {
			if leaf := leafOf(ref); leaves.contains(leaf) {
				keys[ref] = disputed
				sizes.add(leaf, ref.Key)
			}
			q.Target = page.Target
			q.After = ref
		}

		end := leaves.to
		leaves.shrink(&sizes, c.rangeBytes())
		if leaves.to < end {
			leaves.filter(keys)
		}
	}
}

// listRows updates the listing first from the first member in ids, compares the other members with
// it, and stores the result in keys.
func (c *cluster) listRows(
	ctx context.Context, ids []ring.NodeID, q keysRequest, leaves *leafRange, first listing, keys map[object.Ref]uint64,
) error {
	roots, errs := callMembers(ctx, c.Service, rootMethod, ids,
		func(ring.NodeID) rootRequest { return rootRequest{q.Layout, q.Snapshot} })
	if err := cmp.Or(errs...); err != nil {
		return err
	}

	for i, id := range ids {
		var root uint64
		// Skip a member whose root matches the listing or an earlier member, because it has no new
		// keys.
		q.Known, root = first.sums()
		if roots[i] == root || slices.Contains(roots[:i], roots[i]) {
			continue
		}

		differing, err := c.fetchDifferingLeaves(ctx, id, q, leaves)
		if err != nil {
			return err
		}

		for _, l := range differing {
			if i == 0 {
				first[l.Leaf] = l.Keys
			} else {
				markDisputed(keys, first[l.Leaf], l.Keys)
			}
		}
	}

	leaves.filter(keys)
	for _, leaf := range first[leaves.from:leaves.to] {
		for _, d := range leaf {
			if _, isDisputed := keys[d.Ref]; !isDisputed {
				keys[d.Ref] = d.Hash
			}
		}
	}

	return nil
}

// markDisputed marks the keys that differ between two replicas of a leaf as disputed.
func markDisputed(keys map[object.Ref]uint64, a, b []store.KeyHash) {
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

// fetchDifferingLeaves fetches one member's response to q for a range of leaves, which it shrinks
// if the response is too large.
func (c *cluster) fetchDifferingLeaves(
	ctx context.Context, id ring.NodeID, q keysRequest, leaves *leafRange,
) (differing []store.LeafHashes, err error) {
	var sizes leafSizes
	for q.FirstLeaf = leaves.from; q.FirstLeaf < leaves.to; {
		page, err := callMember(ctx, c.Service, keysMethod, id, q)
		if err != nil {
			return nil, err
		}

		for _, l := range page.Leaves {
			for _, d := range l.Keys {
				sizes.add(l.Leaf, d.Ref.Key)
			}
		}
		leaves.shrink(&sizes, c.rangeBytes())

		differing = append(differing, page.Leaves...)
		q.FirstLeaf = page.Next
		c.readBytes.Add(int64(page.ReadBytes))
		if err := c.limiter.wait(ctx, indexCost*page.ReadBytes); err != nil {
			return nil, err
		}
	}

	return slices.DeleteFunc(differing, func(l store.LeafHashes) bool { return !leaves.contains(l.Leaf) }), nil
}

// readResult holds the merged objects for a prefix of a batch of keys. The prefix covers the keys
// that fit in every member's response.
type readResult struct {
	objects []object.Object
	// unconfirmed marks the keys whose replicas store different objects, or have not synced them.
	unconfirmed []bool
	// refusedBy lists, by index, the replicas that cannot write a key; see [readPage.Refused].
	refusedBy map[int][]ring.NodeID
	// The caller must wait for the rate limiter outside the step, or the placement hash could
	// become stale. bulk counts the bytes after the first bulkThreshold bytes of each object.
	traffic
	bulk int
}

// traffic measures the objects that a job has read from members or written to them.
type traffic struct{ bytes, copies int }

// read reads refs from the members that locate selects, and merges the results. The keys may
// belong to different partitions.
func (c *cluster) read(
	ctx context.Context, v *inventory, refs []object.Ref, locate func(uint32) (locations, error),
) (r readResult, err error) {
	at := map[uint32]locations{}
	for _, ref := range refs {
		if _, ok := at[ref.Partition]; !ok {
			if at[ref.Partition], err = locate(ref.Partition); err != nil {
				return r, err
			}
		}
	}

	r = readResult{objects: make([]object.Object, len(refs)), unconfirmed: make([]bool, len(refs))}
	r.refusedBy = map[int][]ring.NodeID{}
	seen := make([]bool, len(refs))
	n := len(refs)
	for _, round := range readRounds {
		requested := map[ring.NodeID][]int{} // For each member, the indexes in refs to request.
		for i, ref := range refs[:n] {
			for _, id := range round.members(at[ref.Partition], c.opts.Replica.Self()) {
				requested[id] = append(requested[id], i)
			}
		}

		ids := slices.Collect(maps.Keys(requested))
		pages, errs := callMembers(ctx, c.Service, readMethod, ids, func(id ring.NodeID) readRequest {
			q := readRequest{Hints: round.location < replicaRows, Snapshot: v.snapshot}
			for _, i := range requested[id] {
				if r.objects[i].Size() > bulkThreshold {
					q.Known = append(q.Known, knownVersions{
						Index:  len(q.Refs),
						Vector: r.objects[i].Vector,
					})
				}
				q.Refs = append(q.Refs, refs[i])
				q.Partitions = v.appendVersion(q.Partitions, refs[i])
			}
			return q
		})

		if err := cmp.Or(errs...); err != nil {
			return r, err
		}

		for from, page := range pages {
			positions := requested[ids[from]]
			if len(page.Objects) < len(positions) {
				n = min(n, positions[len(page.Objects)])
			}

			for k, o := range page.Objects {
				i := positions[k]
				r.bulk += max(o.Size()-bulkThreshold, 0)
				if round.location == replicaRows {
					_, unsynced := slices.BinarySearch(page.Unsynced, uint32(k))
					r.unconfirmed[i] = r.unconfirmed[i] || unsynced && !o.Absent() || seen[i] && !o.Equal(r.objects[i])
					seen[i] = true
					if _, isRefused := slices.BinarySearch(page.Refused, uint32(k)); isRefused {
						r.refusedBy[i] = append(r.refusedBy[i], ids[from])
					}
				}
				// The merge cannot fail, because the vector in the request came from r.objects[i].
				r.objects[i], _ = object.MergeOmitted(r.objects[i], o, r.objects[i].Vector)
			}
			r.bytes, r.copies = r.bytes+c.recordPage(page), r.copies+len(page.Objects)
		}
	}

	r.objects = r.objects[:n]
	return r, nil
}

// A readRound is one step of [cluster.read], in which the members of one location are read
// concurrently.
type readRound struct {
	location int
	// isFirstReplica selects only one member of replicaRows, and is false in the round for the
	// others.
	isFirstReplica bool
}

// readRounds follows the order of the locations. One replica is read before the others, so that
// they need not send the large values that it has supplied.
var readRounds = []readRound{
	{location: leavingHints},
	{location: otherHints},
	{replicaRows, true},
	{location: replicaRows},
	{location: formerRows},
}

// members returns the members to read in this round.
func (r readRound) members(at locations, self ring.NodeID) []ring.NodeID {
	ids := at[r.location]
	if r.location != replicaRows || len(ids) == 0 {
		return ids
	}

	first := max(slices.Index(ids, self), 0) // Reading this node's own replica takes no round trip.
	if r.isFirstReplica {
		return ids[first : first+1]
	}
	return slices.Concat(ids[:first], ids[first+1:])
}

// appendVersion appends the version of ref's partition to versions, unless the last entry is
// already for that partition.
func (i *inventory) appendVersion(versions []ring.PartitionVersion, ref object.Ref) []ring.PartitionVersion {
	if n := len(versions); n > 0 && versions[n-1].Partition == ref.Partition {
		return versions
	}
	return append(versions, i.version(ref.Partition, placementHash))
}

// recordPage records the size and pressure of a page, and returns the size.
func (c *cluster) recordPage(page readPage) int {
	size := 0
	for _, o := range page.Objects {
		size += o.Size()
	}
	c.readBytes.Add(int64(size))
	c.limiter.reported.Observe(float64(page.Pressure) / fullPressure)
	return size
}
