package clustercmd

import (
	"strings"
	"testing"
	"time"

	"starling/client/admin"
	"starling/cmd/internal/clitest"
)

// bootstrappingMember returns a member that is receiving partitions.
func bootstrappingMember(pending int, done, total int64) admin.Member {
	m := admin.Member{Name: "n6", ID: "06", State: stateJoining, Alive: true, Pending: pending}
	if total > 0 {
		m.Transfer = &admin.Transfer{Pending: pending, BytesDone: done, BytesTotal: total}
	}
	return m
}

func TestWatchBootstrappingMember(t *testing.T) {
	const mib = 1 << 20
	w := newWatch()
	now := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	stopped := bootstrappingMember(10, 60*mib, 100*mib)
	stopped.Alive = false

	for _, step := range []struct {
		member admin.Member
		want   string
	}{
		{bootstrappingMember(40, 0, 0), "[------------------------]   0% n6 is bootstrapping: 40 partitions to go"},
		{bootstrappingMember(30, 0, 0), "[######------------------]  25% n6 is bootstrapping: 30 partitions to go"},
		{
			bootstrappingMember(30, 20*mib, 100*mib),
			"[####--------------------]  20% n6 is bootstrapping: 20.0 MiB of 100.0 MiB, 30 partitions to go",
		},
		{
			bootstrappingMember(20, 40*mib, 100*mib),
			"[#########---------------]  40% n6 is bootstrapping: 40.0 MiB of 100.0 MiB, 20 partitions to go, " +
				"20.0 MiB/s, about 3 s left",
		},
		{
			stopped,
			"[##############----------]  60% n6 is bootstrapping: 60.0 MiB of 100.0 MiB, 10 partitions to go, " +
				"20.0 MiB/s, about 2 s left, not alive",
		},
		// The member has restarted, which resets its counters.
		{
			bootstrappingMember(9, 5*mib, 40*mib),
			"[###---------------------]  12% n6 is bootstrapping: 5.0 MiB of 40.0 MiB, 9 partitions to go",
		},
		{
			bootstrappingMember(1, 50*mib, 40*mib),
			"[########################] 100% n6 is bootstrapping: 50.0 MiB of 40.0 MiB, 1 partition to go, 45.0 MiB/s",
		},
	} {
		now = now.Add(time.Second)
		if got := w.update([]admin.Member{step.member}, now); len(got) != 1 || got[0] != step.want {
			t.Errorf("%q, want %q", got, step.want)
		}
	}

	done := bootstrappingMember(0, 0, 0)
	removed := bootstrappingMember(1, 0, 0)
	done.State, removed.State = stateActive, stateRemoved
	if got := w.update([]admin.Member{done, removed}, now); len(got) != 0 || len(w.transfers) != 0 {
		t.Errorf("when all is done: %q, %d followed", got, len(w.transfers))
	}
}

// The rate is computed from the last few samples.
func TestWatchDiscardsOldRateSamples(t *testing.T) {
	o := &transferProgress{}
	now := time.Now()
	for i := range 100 {
		o.addSample(now.Add(time.Duration(i)*time.Second), int64(i*i))
	}

	if len(o.samples) != rateSamples || o.rate() != 99+90 {
		t.Errorf("%d samples, rate %v", len(o.samples), o.rate())
	}
}

func TestWatchLeavingMember(t *testing.T) {
	w := newWatch()
	m := admin.Member{Name: "n3", ID: "03", State: stateLeaving, Alive: true, InSync: 40}
	for _, step := range []struct {
		settled int
		alive   bool
		leaving string
		want    string
	}{
		{40, true, "", "[------------------------]   0% n3 is leaving: 40 partitions to hand over"},
		{
			10,
			true,
			"10 partitions until others hold them",
			"[##################------]  75% n3 is leaving: waiting for 10 partitions until others hold them",
		},
		{
			1,
			false,
			"",
			"[#######################-]  98% n3 is leaving: 1 partition to hand over, not alive; " +
				"it will resume when restarted",
		},
		{0, true, "2 hints", "n3 is leaving: waiting for 2 hints"},
	} {
		m.InSync = step.settled
		m.Alive = step.alive
		m.Leaving = step.leaving
		if got := w.update([]admin.Member{m}, time.Now()); len(got) != 1 || got[0] != step.want {
			t.Errorf("%q, want %q", got, step.want)
		}
	}
}

func TestIsSettled(t *testing.T) {
	member := func(state string, pending int) admin.Member { return admin.Member{State: state, Pending: pending} }
	for name, tc := range map[string]struct {
		members []admin.Member
		want    bool
	}{
		"all is well":               {[]admin.Member{member(stateActive, 0), member(stateRemoved, 0)}, true},
		"a member joins":            {[]admin.Member{member(stateActive, 0), member(stateJoining, 0)}, false},
		"a member leaves":           {[]admin.Member{member(stateLeaving, 0)}, false},
		"a member is bootstrapping": {[]admin.Member{member(stateActive, 1)}, false},
		"a member is removed":       {[]admin.Member{member(stateRemoved, 1)}, true},
	} {
		if got := isSettled(&admin.Cluster{ID: "ab", Members: tc.members}); got != tc.want {
			t.Errorf("%s: isSettled returned %v, want %v", name, got, tc.want)
		}
	}

	if isSettled(&admin.Cluster{}) {
		t.Error("a node without a cluster has settled")
	}
}

func TestWatchReportsChanges(t *testing.T) {
	statusWith := func(state string, alive bool) *statusDoc {
		health := clitest.HealthOf([]map[string]any{{"name": "n3", "http": "", "state": state, "alive": alive}})
		return new(newStatusDoc(&admin.Cluster{
			Members: []admin.Member{{Name: "n3", ID: "03", State: state}},
		}, health))
	}

	w := newWatch()
	for _, step := range []struct {
		status *statusDoc
		want   string
	}{
		{statusWith(stateActive, true), ""},
		{statusWith(stateActive, false), "T began: n3 is down.;"},
		{statusWith(stateActive, false), ""},
		{statusWith(stateRemoved, false), "T resolved: “n3 is down.”;T n3 is now removed;"},
	} {
		got := ""
		for _, line := range w.recordChanges(step.status, "T") {
			got += strings.ReplaceAll(line.Text, "\x1b[2J", "") + ";"
		}
		if got != step.want {
			t.Errorf("%q, want %q", got, step.want)
		}
	}
}
