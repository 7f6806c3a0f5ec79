package wire

import (
	"testing"
	"time"
)

// monitorStep is one check of the monitor: its delay, the events since the previous check, and the
// expected result.
type monitorStep struct {
	after  time.Duration
	reads  bool // something was read
	writes bool // a write call returned
	want   action
}

// tell runs a sequence of checks against a monitor with the default timeouts.
func tell(t *testing.T, w livenessMonitor, s activity, story []monitorStep) {
	t.Helper()
	now := w.lastCheck
	for i, g := range story {
		now = now.Add(g.after)
		if g.reads {
			s.reads++
		}
		if g.writes {
			s.writes++
		}
		if got := w.check(now, s); got != g.want {
			t.Fatalf("check %d, %v after the start: result %d, want %d", i, now.Sub(time.Time{}), got, g.want)
		}
	}
}

func testWatch(t *testing.T, busy bool) livenessMonitor {
	t.Helper()
	o, err := testOptions(t, &fabric{}).withDefaults()
	if err != nil {
		t.Fatal(err)
	}

	w := newLivenessMonitor(o, time.Time{})
	w.busy = busy
	return w
}

// often and seldom are the intervals of the fast and the slow checks.
const (
	often  = DefaultBusyPingInterval / 2
	seldom = DefaultPingInterval / 4
)

// repeat returns n copies of a monitorStep.
func repeat(n int, g monitorStep) []monitorStep {
	story := make([]monitorStep, n)
	for i := range story {
		story[i] = g
	}
	return story
}

func join(parts ...[]monitorStep) (story []monitorStep) {
	for _, p := range parts {
		story = append(story, p...)
	}
	return story
}

// silentSecond is one second of checks without any traffic from the peer, except for the final
// check.
var silentSecond = []monitorStep{
	{after: often}, {after: often, want: actionPing},
	{after: often}, {after: often, want: actionPing},
	{after: often}, {after: often, want: actionPing},
	{after: often},
}

func TestMonitorDeclaresPeerDeadInBusyMode(t *testing.T) {
	last := []monitorStep{{after: often, want: actionClose}}
	tell(t, testWatch(t, true), activity{}, join(silentSecond, last))
}

func TestMonitorResetsOnRead(t *testing.T) {
	heard := []monitorStep{{after: often, reads: true}}
	last := []monitorStep{{after: often, want: actionClose}}
	tell(t, testWatch(t, true), activity{}, join(silentSecond, heard, silentSecond, heard, silentSecond, last))
}

func TestMonitorUsesLongerTimeoutWhenIdle(t *testing.T) {
	quiet := repeat(3, monitorStep{after: seldom})
	ping := []monitorStep{{after: seldom, want: actionPing}}
	dead := []monitorStep{{after: seldom, want: actionClose}}
	tell(t, testWatch(t, false), activity{}, join(quiet, ping, quiet, dead))
}

// After a process pause, peers get their full timeout again, because their replies may still be
// unread.
func TestMonitorResetsAfterProcessPause(t *testing.T) {
	asleep := []monitorStep{{after: 20 * time.Second}}
	last := []monitorStep{{after: often, want: actionClose}}
	tell(t, testWatch(t, true), activity{}, join(silentSecond, asleep, silentSecond, asleep, silentSecond, last))
	idle := join(repeat(3, monitorStep{after: seldom}),
		[]monitorStep{{after: seldom, want: actionPing}}, repeat(3, monitorStep{after: seldom}))
	tell(t, testWatch(t, false), activity{},
		join(idle, asleep, idle, []monitorStep{{after: seldom, want: actionClose}}))
}

// However late the checks run, the peer gets the same number of checks to respond in.
func TestMonitorCountsLateCheckAsOneInterval(t *testing.T) {
	late := make([]monitorStep, len(silentSecond))
	for i, g := range silentSecond {
		late[i] = monitorStep{after: 4 * often, want: g.want}
	}
	tell(t, testWatch(t, true), activity{}, join(late, []monitorStep{{after: 4 * often, want: actionClose}}))
}

// A ping that is queued behind one large write cannot get a reply in time, unlike a ping behind
// many small writes.
func TestMonitorToleratesLongWrite(t *testing.T) {
	s := activity{flushing: true, flushers: 1}
	w := testWatch(t, true)
	w.check(w.lastCheck, s)

	tell(t, w, s, repeat(39, monitorStep{after: often, writes: true}))

	stuck := join(silentSecond, []monitorStep{{after: often, want: actionClose}})
	tell(t, w, s, stuck)

	w = testWatch(t, true)
	now := w.lastCheck
	for i, g := range stuck {
		now = now.Add(g.after)
		s.writes++
		s.flushers++
		if got := w.check(now, s); got != g.want {
			t.Fatalf("with consecutive flushes, check %d: result %d, want %d", i, got, g.want)
		}
	}
}

// A peer that sends but does not read is declared dead when a write stalls.
func TestMonitorDetectsStalledWrite(t *testing.T) {
	s := activity{flushing: true, flushers: 1}
	for _, c := range []struct {
		busy     bool
		interval time.Duration
		looks    int
	}{{false, seldom, 8}, {true, often, 80}} {
		heard := repeat(c.looks-1, monitorStep{after: c.interval, reads: true})
		tell(t, testWatch(t, c.busy), s,
			join(heard, []monitorStep{{after: c.interval, reads: true, want: actionClose}}))
	}
}

func TestMonitorIntervalGrowsWithConnections(t *testing.T) {
	idle, busy := testWatch(t, false), testWatch(t, true)
	idle.conns, busy.conns = 10*maxFullRateConns, 10*maxFullRateConns
	if idle.interval() != 10*seldom || busy.interval() != often {
		t.Fatalf("checks are %v apart when idle, and %v when busy", idle.interval(), busy.interval())
	}

	look := monitorStep{after: 10 * seldom}
	tell(t, idle, activity{}, []monitorStep{
		look, look, look, {after: look.after, want: actionPing}, look, look,
		look, {after: look.after, want: actionClose},
	})
}
