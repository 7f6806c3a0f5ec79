package topology

import (
	"fmt"

	"starling/gossip/state"
	"starling/internal/words"
	"starling/store/capacity"
)

// Disk is a member's report about its disk.
type Disk struct {
	capacity.Space
	// Partial holds, by partition, the sizes of the member's replicas that are not in sync,
	// measured like Facts.Bytes. It is still copying them, or has not dropped them yet.
	Partial map[int]int64
}

// DiskPlan describes the use of a member's disk in bytes, including files outside the store.
type DiskPlan struct {
	// UsedAfter is an estimate, and may exceed Total.
	Total, UsedBefore, UsedAfter int64
	// UsedPeak is the highest use that the member's transfers cause, and at least UsedAfter. It is
	// higher if the member receives replicas before it can drop others.
	UsedPeak int64
	// Missing is the additional space that the member needs to receive all of its replicas.
	// MissingTemporarily is the part of it that the member no longer needs after the change.
	Missing, MissingTemporarily int64
}

// planDisks estimates the disk use of each remaining member during and after the transfers.
func (p *planner) planDisks() {
	s := p.newSchedule()
	s.run()

	for id, m := range s.members {
		if m.space == nil {
			continue
		}

		d, e := m.space, p.entries[id]
		after, peak := m.grownBy(m.final), m.grownBy(m.peak)
		e.Disk = &DiskPlan{
			Total:      d.Total,
			UsedBefore: d.Total - d.Free,
			UsedAfter:  d.Total - after.Free,
			UsedPeak:   d.Total - peak.Free,
		}

		if e.ReplicasIn > 0 {
			e.Disk.Missing = max(0, -peak.RoomForPlans())
			e.Disk.MissingTemporarily = e.Disk.Missing - max(0, -after.RoomForPlans())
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
	return min(lowest, capacity.MaxStorageRatio)
}

// describeShortage names the members that satisfy match and lack space, or returns "" if there are
// none. The text has no final period.
func (p *planner) describeShortage(match func(*entry) bool) string {
	var needs []string
	for _, n := range p.plan.Nodes {
		if n.Disk != nil && n.Disk.Missing > 0 && match(p.entries[n.ID]) {
			needs = append(needs, n.Name+" needs "+describeMissing(n.Disk))
		}
	}

	if len(needs) == 0 {
		return ""
	}
	return "The data does not fit on the disks: " + words.List(needs)
}

// describeMissing says how much space a disk lacks, and for how long.
func describeMissing(d *DiskPlan) string {
	text := words.Bytes(d.Missing) + " more"
	switch d.MissingTemporarily {
	case 0:
		return text
	case d.Missing:
		return text + " during the transfers"
	}
	return fmt.Sprintf("%s (%s of it only during the transfers)", text, words.Bytes(d.MissingTemporarily))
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
