package diagnosis

import (
	"slices"
	"testing"
	"time"

	"starling/gossip/state"
	"starling/ring"
	"starling/server/health/traffic"
)

// crowd is a large cluster as its first member sees it. Every member serves one read a second.
type crowd struct {
	*Tracker
	Cluster
	start, now time.Time
}

func newCrowd(t testing.TB, members int) *crowd {
	c := &crowd{start: time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)}
	c.Map.Settings = state.Settings{Cluster: [16]byte{1}, Partitions: 16, Replicas: 3, HashVersion: state.HashVersion}
	for i := range members {
		c.Map.Members = append(c.Map.Members, state.Member{
			ID:     ring.NodeID{1, byte(i >> 8), byte(i)},
			Name:   name(i),
			Weight: 100,
			State:  state.Active,
			InSync: state.FullBits(16),
		})
	}

	var err error
	if c.View, err = c.Map.View(); err != nil {
		t.Fatal(err)
	}

	c.Tracker = NewTracker(c.Map.Members[0].ID, c.start)
	c.now = c.start
	c.round(0)
	return c
}

// round advances the time, receives a report with the given links from every member, and returns
// the names of the findings.
func (c *crowd) round(after time.Duration, links ...Link) (found []string) {
	c.now = c.now.Add(after)
	c.Begin()
	for _, m := range c.Map.Members {
		r := &Report{ID: m.ID, Sample: Sample{Boot: 1, Uptime: c.now.Sub(c.start)}}
		r.Links = slices.DeleteFunc(slices.Clone(links), func(l Link) bool { return l.Peer == m.ID })
		r.Total.Traffic[traffic.Reads] = uint64(r.Uptime.Seconds())
		c.RecordProbe(m.ID, Probe{})
		c.RecordReport(c.now, m.Name, r)
	}

	for _, f := range c.Evaluate(c.now, c.now, name(0), c.Cluster).Findings {
		found = append(found, f.Name)
	}
	return found
}

func TestHistorySpansInfrequentRounds(t *testing.T) {
	const members = 301
	c := newCrowd(t, members)
	interval := Interval(members - 1)
	for range 4 {
		c.round(interval)
	}

	past := c.Past(c.now).History
	for i, reads := range past.Cluster.Reads[steps-3*interval/step:] {
		if reads == nil || *reads != members {
			t.Errorf("step %d does not have a read a second for each member", i)
		}
	}

	if len(past.Nodes) > 0 {
		t.Errorf("the histories of %d nodes are passed on", len(past.Nodes))
	}
	if later := c.now.Add(2 * interval); c.History(later, later).Cluster.Reads[steps-1] != nil {
		t.Error("the history continues without reports")
	}
	if longest := Interval(ring.MaxMembers); longest >= actionRetention {
		t.Errorf("rounds %v apart miss actions", longest)
	}
}

// A member has returned, and the others have not probed it yet.
func TestStaleLinksInALargeCluster(t *testing.T) {
	c := newCrowd(t, 100)
	stale := Link{Peer: c.Map.Members[7].ID, State: Refused}
	alive := func(ring.NodeID) bool { return true }
	c.round(Recheck, stale)
	if got := len(c.Disputes()); got != maxWitnesses {
		t.Errorf("%d peers are due for another probe, want %d", got, maxWitnesses)
	}
	if found := c.round(Recheck, stale); len(found) > 0 || !c.NeedsRecheck(c.now, alive) {
		t.Errorf("before all members have probed: found %q, in doubt: %v", found, c.NeedsRecheck(c.now, alive))
	}

	found := c.round(time.Minute, stale)
	if len(found) != 1 || found[0] != peerUnreachable.Name || c.NeedsRecheck(c.now, alive) {
		t.Errorf("a minute later: found %q, in doubt: %v", found, c.NeedsRecheck(c.now, alive))
	}
}

func BenchmarkRoundOf1000(b *testing.B) {
	c := newCrowd(b, 1000)
	for b.Loop() {
		c.round(Interval(1000))
		c.Disputes()
	}
}
