package topology

import (
	"fmt"

	"starling/gossip/state"
	"starling/internal/words"
	"starling/store/capacity"
)

// maxStorageRatio limits the assumed size of a replica on disk, relative to its size in a transfer.
// Index rows explain at most this much. The rest is deleted data, which no transfer copies.
const maxStorageRatio = 3

// Disk is a member's report about its disk.
type Disk struct {
	capacity.Space
	// Copied is the size of the partial replicas that the member has already received, measured
	// like Facts.Bytes.
	Copied int64
}

// DiskPlan describes the use of a member's disk in bytes, including files outside the store.
type DiskPlan struct {
	// UsedAfter is an estimate, and may exceed Total.
	Total, UsedBefore, UsedAfter int64
	// Missing is the additional space that the member needs to receive all of its replicas.
	Missing int64
}

// planDisks estimates the disk use of each remaining member once all transfers have finished.
func (p *planner) planDisks() {
	ratio := p.storageRatio()
	for id, e := range p.entries {
		d, ok := p.facts.Disks[id]
		if !ok || !d.IsKnown() || e.State >= state.Leaving {
			continue
		}

		// A partial replica is either part of BytesIn, or will be dropped.
		growth := e.BytesIn - e.BytesOut - d.Copied
		after := d.Grow(int64(float64(growth) * ratio))
		e.Disk = &DiskPlan{Total: d.Total, UsedBefore: d.Total - d.Free, UsedAfter: d.Total - after.Free}
		if e.ReplicasIn > 0 {
			e.Disk.Missing = max(0, -after.RoomForTransfers())
		}
	}
}

// storageRatio estimates the bytes on disk for each transferred byte. Compression lowers the ratio,
// and index rows raise it. It uses the member with the lowest ratio, because hints and former
// replicas inflate the ratios of the others.
func (p *planner) storageRatio() float64 {
	lowest := 0.0
	for _, r := range currentMembers(p.before) {
		var held int64
		for part := range p.config().Partitions {
			if r.InSync.Get(part) {
				held += p.bytes(part)
			}
		}

		// Data that is not in a table yet is assumed not to compress.
		d := p.facts.Disks[r.ID]
		stored := min(max(held, d.Tables), d.Tables+d.Memtables)
		if held == 0 || stored == 0 {
			continue
		}
		if ratio := float64(stored) / float64(held); lowest == 0 || ratio < lowest {
			lowest = ratio
		}
	}

	if lowest == 0 {
		return 1
	}
	return min(lowest, maxStorageRatio)
}

// describeShortage names the members that satisfy match and lack space, or returns "" if there are
// none. The text has no final period.
func (p *planner) describeShortage(match func(*entry) bool) string {
	var needs []string
	for _, n := range p.plan.Nodes {
		if n.Disk != nil && n.Disk.Missing > 0 && match(p.entries[n.ID]) {
			needs = append(needs, fmt.Sprintf("%s needs %s more", n.Name, words.Bytes(n.Disk.Missing)))
		}
	}

	if len(needs) == 0 {
		return ""
	}
	return "The data does not fit on the disks: " + words.List(needs)
}

// warnDisks warns about receivers that lack space, or whose space is unknown.
func (p *planner) warnDisks() (w []string) {
	if shortage := p.describeShortage(func(*entry) bool { return true }); shortage != "" {
		w = append(w, shortage+". Transfers pause until there is room.")
	}

	unknown := displayNames(currentMembers(p.before), func(r state.Member) bool {
		e := p.entries[r.ID]
		return p.facts.Disks != nil && e.Disk == nil && e.BytesIn > 0
	})
	if len(unknown) > 0 {
		w = append(w, fmt.Sprintf("The free space of %s is unknown, so the data may not fit.", words.List(unknown)))
	}
	return w
}
