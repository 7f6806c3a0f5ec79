package diagnosis

import (
	"fmt"
	"slices"
	"time"

	"starling/client"
	"starling/gossip/state"
	"starling/internal/words"
	"starling/ring"
)

const (
	// eventsPerKind bounds each kind on its own, so that a script that makes a thousand
	// buckets does not push last night's fault off the list.
	eventsPerKind = 125
	// MaxActions bounds the actions of a report. Each is reported for actionsFor, which is
	// longer than the Interval of the largest cluster.
	MaxActions = 32
	actionsFor = 2 * time.Minute
	// maxInherited is the number of members up to which the history of each is handed on. It
	// takes 10 kB for each. Beyond that only the history of the whole cluster is.
	maxInherited = 100
)

type event struct {
	at   time.Time
	kind client.EventKind
	text string
}

// note adds an event to the list, which is ordered oldest first.
func (t *Tracker) note(at time.Time, kind client.EventKind, format string, args ...any) {
	i := len(t.events)
	for i > 0 && t.events[i-1].at.After(at) {
		i--
	}
	t.events = slices.Insert(t.events, i, event{at, kind, fmt.Sprintf(format, args...)})
	count := 0
	for i, e := range slices.Backward(t.events) {
		if e.kind != kind {
			continue
		}
		if count++; count > eventsPerKind {
			t.events = slices.Delete(t.events, i, i+1)
			return
		}
	}
}

// Acted records a change that an operator made through this node. It becomes an event at
// every node that hears this one's report.
func (t *Tracker) Acted(now time.Time, text string) {
	t.actionCount++
	t.actions = append(t.actions[max(0, len(t.actions)+1-MaxActions):], event{at: now, text: text})
}

func (t *Tracker) recentActions(now time.Time) (list []Action) {
	for i, a := range t.actions {
		if age := now.Sub(a.at); age < actionsFor {
			list = append(list, Action{Number: t.actionCount - uint64(len(t.actions)-1-i), Age: age, Text: a.text})
		}
	}
	return list
}

// noteReport notes what has happened at a node between two of its reports.
func (t *Tracker) noteReport(now time.Time, name string, before, r *Report) {
	if before == nil || before.Boot != r.Boot {
		how := "started"
		if r.Crashed {
			how = "started after an unclean stop"
		}
		t.noteOnce(now.Add(-r.Uptime), client.EventMember, fmt.Sprintf("%s %s, with version %s.", name, how, r.Version))
		for _, a := range r.Actions {
			t.noteOnce(now.Add(-a.Age), client.EventOperator, a.Text)
		}
		return
	}
	for _, a := range r.Actions {
		if n := len(before.Actions); n == 0 || a.Number > before.Actions[n-1].Number {
			t.note(now.Add(-a.Age), client.EventOperator, "%s", a.Text)
		}
	}
	if before.Hints > 0 && r.Hints == 0 {
		t.note(now, client.EventRepair, "%s has delivered all hints that it kept.", name)
	}
	if r.Repair > before.Repair {
		t.note(now, client.EventRepair, "%s has finished a repair, which copied %s.", name, words.Count(r.RepairedKeys, "key"))
	}
}

// noteOnce notes an event that this node may have learned of in another way as well.
func (t *Tracker) noteOnce(at time.Time, kind client.EventKind, text string) {
	if !slices.ContainsFunc(t.events, func(e event) bool { return e.text == text && e.at.Sub(at).Abs() < 2*time.Second }) {
		t.note(at, kind, "%s", text)
	}
}

// noteMembers notes how the members have changed since the last judgement.
func (t *Tracker) noteMembers(now time.Time, members []state.Member) {
	before := state.Map{Members: t.members}
	t.members = members
	if len(before.Members) == 0 {
		return
	}
	for _, m := range members {
		was, known := before.Member(m.ID)
		switch {
		case known && was.State == m.State:
		case m.State == state.Active:
			t.note(now, client.EventMember, "%s has joined, and holds all its partitions.", m.Name)
		case m.State != state.Removed:
			t.note(now, client.EventMember, "%s is %v.", m.Name, m.State)
		case !m.Successor.IsZero():
			t.note(now, client.EventMember, "%s was replaced by a new node.", m.Name)
		default:
			t.note(now, client.EventMember, "%s is no longer a member.", m.Name)
		}
	}
}

// noteFindings notes the faults that have begun or ended since the last judgement.
func (t *Tracker) noteFindings(now time.Time, shown []*finding) {
	among := func(all []*finding, f *finding) bool {
		return slices.ContainsFunc(all, func(o *finding) bool { return o.Matches(f.Finding) })
	}
	for _, f := range t.shown {
		// A full disk is not mended by its node going down: it has only gone out of sight. Nor
		// do requests succeed again because their failures now have another name.
		superseded := slices.ContainsFunc(shown, func(o *finding) bool {
			return o.kind == nodeIsolated || f.Severity == client.Critical && o.Severity == client.Critical && o.kind != requestErrors ||
				o.Subject == f.Subject && slices.Contains(absences, o.kind)
		})
		if f.IsFault() && !among(shown, f) && !superseded {
			t.note(now, client.EventRepair, "Resolved after %s: “%s”", words.Duration(now.Sub(f.onset)), f.Summary)
		}
	}
	for _, f := range shown {
		switch {
		case among(t.shown, f):
		case f.onset.Add(f.hold).Before(t.inherited): // it is among the inherited events
		case f.IsFault() && f.kind.Severity == client.Planned:
			t.noteOnce(f.onset.Add(f.kind.For), client.EventFault, "Overdue: "+f.Summary)
		case f.IsFault():
			t.noteOnce(f.onset, client.EventFault, f.Summary)
		case f.kind == nodeStopped:
			t.noteOnce(f.onset, client.EventMember, f.Summary)
		}
	}
	t.shown = shown
}

// absences are the kinds of findings about a node that is away.
var absences = []*Kind{nodeDown, nodeStopped, dataDirectoryOutdated, dataDirectoryLost}

// Events returns the latest events. wall is now by this node's wall clock.
func (t *Tracker) Events(now, wall time.Time) client.Events {
	doc := client.Events{Events: make([]client.Event, 0, len(t.events))}
	for _, e := range slices.Backward(t.events) {
		doc.Events = append(doc.Events, client.Event{At: client.Time{Time: wall.Add(e.at.Sub(now))}, Kind: e.kind, Text: e.text})
	}
	return doc
}

// Past is what a node hands to one that has just started, so that a rolling restart erases
// neither the history nor the events.
type Past struct {
	// Now is the present by the clock that the rest goes by.
	Now     time.Time      `json:"now"`
	History client.History `json:"history"`
	client.Events
}

// Past returns what another node can inherit.
func (t *Tracker) Past(now time.Time) Past {
	return Past{Now: now, History: t.history.document(now, now, len(t.peers) <= maxInherited), Events: t.Events(now, now)}
}

// Elder returns the peer that answered in this round and has run the longest, if this node
// has not inherited yet and that peer has run longer.
func (t *Tracker) Elder() (elder ring.NodeID, ok bool) {
	longest := t.last.Uptime
	for id, p := range t.peers {
		if id != t.self && p.current && p.state == Reached && p.report.Uptime > longest {
			elder, longest, ok = id, p.report.Uptime, true
		}
	}
	return elder, ok && t.inherited.IsZero()
}

// Inherit takes over a peer's past.
func (t *Tracker) Inherit(now time.Time, p Past) {
	t.inherited = now
	t.history.advance(now)
	start := now.Add(p.History.Start.Sub(p.Now))
	t.history.inherit(start, "", p.History.Cluster)
	for name, doc := range p.History.Nodes {
		t.history.inherit(start, name, doc)
	}
	for _, e := range slices.Backward(p.Events.Events) {
		t.noteOnce(now.Add(e.At.Sub(p.Now)), e.Kind, e.Text)
	}
}
