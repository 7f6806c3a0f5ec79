package topology

import (
	"testing"

	"starling/ring"
	"starling/store/capacity"
)

// A plan estimates each disk's use, and objects to a change that does not fit
// (docs/operate/membership.md).
func TestPlanOfDisks(t *testing.T) {
	const mib = 1 << 20
	const floor, reserve = 20 * mib, 528 * mib

	stable := healthy(t, 3, 4)
	leaving := apply(t, stable, Change{Leave: []ring.NodeID{id(4)}})
	held := int64(view(t, stable).Ring().Load(id(1))) * mib
	in := partitions*mib - held

	for name, tc := range map[string]struct {
		tables, memtables, copied, room int64
		isEarlierChange                 bool
		growth                          int64
	}{
		"fits exactly":   {tables: held, room: in, growth: in},
		"one byte short": {tables: held, room: in - 1, growth: in},
		"compressed":     {tables: held / 4, room: in / 2, growth: in / 4},
		"large indexes":  {tables: held * 2, room: in, growth: in * 2},
		"not flushed":    {memtables: held * 2, growth: in},
		"half copied":    {tables: held, copied: mib / 2, isEarlierChange: true, growth: in / 2},
	} {
		t.Run(name, func(t *testing.T) {
			space := capacity.Space{
				Total:     10 * reserve,
				Free:      floor + reserve + tc.room,
				Used:      2 * reserve,
				Floor:     floor,
				Tables:    tc.tables,
				Memtables: tc.memtables,
			}
			before := stable
			if tc.isEarlierChange {
				before = leaving
			}

			partial := map[int]int64{}
			for _, part := range view(t, leaving).PendingFor(id(1)) {
				partial[part] = tc.copied
			}

			p := planOf(t, before, leaving, Facts{
				Bytes: func(int) int64 { return mib },
				Disks: map[ring.NodeID]Disk{id(1): {Space: space, Partial: partial}},
			})

			missing := max(0, tc.growth-tc.room)
			if d := node(t, p, "n1").Disk; d.UsedAfter-d.UsedBefore != tc.growth || d.Missing != missing {
				t.Errorf("got %+v, want a growth of %d with %d missing", d, tc.growth, missing)
			}

			var objections []string
			warnings := []string{"free space of n2 and n3 is unknown"}
			switch {
			case tc.isEarlierChange:
				warnings = append(warnings, "n1 needs", "still outstanding")
			case missing > 0:
				objections = []string{"n1 needs"}
				warnings = append(warnings, "n1 needs")
			}
			wantText(t, p.Objections, objections...)
			wantText(t, p.Warnings, warnings...)
		})
	}
}

// Members that trade partitions need room for a new replica before they can drop an old one.
func TestPlanOfSpaceOnTheWay(t *testing.T) {
	const mib, reserve = 1 << 20, 528 << 20

	before := healthy(t, 3, 6)
	zones := map[ring.NodeID]string{}
	for n := range 6 {
		zones[id(n+1)] = string(rune('a' + n%3))
	}
	after := apply(t, before, Change{Zones: zones})

	// planWith gives each member room for the result of the change, and the given bytes more.
	planWith := func(spare map[ring.NodeID]int64) Plan {
		facts := Facts{Bytes: func(int) int64 { return 4 * mib }, Disks: map[ring.NodeID]Disk{}}
		for _, n := range planOf(t, before, after, facts).Nodes {
			free := reserve + n.BytesIn - n.BytesOut + spare[n.ID]
			facts.Disks[n.ID] = Disk{Space: capacity.Space{Total: 10 * reserve, Used: 2 * reserve, Free: free}}
		}
		return planOf(t, before, after, facts)
	}

	tight := planWith(nil)
	wantText(t, tight.Objections, " MiB more during the transfers")

	missing := map[ring.NodeID]int64{}
	for _, n := range tight.Nodes {
		d := n.Disk
		missing[n.ID] = d.Missing
		if d.MissingTemporarily != d.Missing || d.UsedPeak-d.UsedAfter != d.Missing || d.Missing > n.BytesIn/2 {
			t.Errorf("%s receives %d bytes, and its disk is %+v", n.Name, n.BytesIn, d)
		}
	}
	wantText(t, planWith(missing).Objections)

	// A member can wait for its drops if the others have the room to go first.
	roomy := map[ring.NodeID]int64{}
	for n := 2; n <= 6; n++ {
		roomy[id(n)] = reserve
	}
	wantText(t, planWith(roomy).Objections)

	wantText(t, planWith(map[ring.NodeID]int64{id(1): -mib}).Objections, "n1 needs")
}

// The space of an old replica that a member has yet to drop is available to its transfers.
func TestPlanCountsOldReplicasAsFree(t *testing.T) {
	before := healthy(t, 3, 5)
	after := apply(t, before, Change{Leave: []ring.NodeID{id(5)}})

	old := map[int]int64{}
	for pl := range view(t, after).Placements() {
		if !pl.IsReplica(id(1)) {
			old[pl.Partition] = 1
		}
	}

	space := capacity.Space{Total: 1 << 40, Free: 1 << 39, Used: 1 << 30}
	p := planOf(t, before, after, Facts{Disks: map[ring.NodeID]Disk{id(1): {Space: space, Partial: old}}})
	if d := node(t, p, "n1").Disk; len(old) == 0 || d.UsedBefore-d.UsedAfter != int64(len(old)) {
		t.Errorf("got %+v, want %d bytes to be freed", d, len(old))
	}
}

func TestPlanObjectsToSuccessorWithoutZone(t *testing.T) {
	dead := member(3)
	dead.Zone = "c"
	m := cluster(t, 3, member(1), member(2), dead, member(4))

	after := apply(t, m, Change{Replace: []Replacement{{Dead: dead.ID, Successor: NewMember{Name: "n4"}}}})
	wantText(t, planOf(t, m, after, Facts{}).Objections, "Restart n4 with --zone c")
}

// Learners cost no fault tolerance, so only the final handovers deserve a warning.
func TestPlanWarnsOfZoneFailureDuringHandover(t *testing.T) {
	a, b, c := member(1), member(2), member(3)
	a.Zone, b.Zone, c.Zone = "a", "b", "c"
	m := cluster(t, 3, a, b, c)

	after := apply(t, m, Change{Join: []NewMember{{Name: "n4", Zone: "c"}}})
	wantText(t, planOf(t, m, after, Facts{}).Warnings, "final handover", "an estimate")
}
