package topology

import (
	"testing"

	"starling/ring"
	"starling/store/capacity"
)

// A plan estimates each disk's use, and objects to a change that does not fit
// (docs/how-to/operations.md).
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
		"half copied":    {tables: held, copied: in / 2, isEarlierChange: true, growth: in / 2},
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

			p := planOf(t, before, leaving, Facts{
				Bytes: func(int) int64 { return mib },
				Disks: map[ring.NodeID]Disk{id(1): {Space: space, Copied: tc.copied}},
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
