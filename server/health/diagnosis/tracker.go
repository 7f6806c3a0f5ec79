package diagnosis

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"starling/client"
	"starling/gossip/state"
	"starling/ring"
	"starling/server/health/traffic"
)

const (
	// window is how far back rates look, and so how long a finding outlasts its cause.
	window = 20 * time.Second
	// slowAfter is the round trip from which a peer is slow.
	slowAfter = 200 * time.Millisecond
	// A peer keeps crashing if it did so manyCrashes times within crashWindow.
	manyCrashes = 3
	crashWindow = 30 * time.Minute
	// redialWithin is how long calls may still fail after a peer is back.
	redialWithin = time.Second
	// maxWitnesses is how many peers are asked in one round to look at the same member again.
	maxWitnesses = 16
)

// Recheck is the longest time between two rounds while a tracker is [Tracker.InDoubt].
const Recheck = 9 * time.Second

// Interval is the usual time between two rounds of a node with so many peers. Every member asks
// every other, so beyond thirty they grow rarer: a node answers ten questions a second in a
// cluster of any size.
func Interval(peers int) time.Duration {
	return max(3*time.Second, time.Duration(peers)*100*time.Millisecond)
}

// Tracker is what one node knows of its cluster's health, now and over time. Make it with
// [NewTracker]. It is not safe for concurrent use.
type Tracker struct {
	self  ring.NodeID
	peers map[ring.NodeID]*peer // this node included
	// freshFor is how long a report or a request is a sign of life: longer than any round.
	freshFor time.Duration

	// samples are this node's own, a second or more apart. The first is the newest that is
	// older than the window.
	samples                     []Sample
	last                        Sample
	damaged, panicked, relaidAt time.Duration // uptimes
	actions                     []event
	actionCount                 uint64

	onsets  map[identity]time.Time // of all current findings, also those not shown yet
	shown   []*finding
	members []state.Member // at the last judgement
	history history
	events  []event
	// inherited is when this node took over the past of a peer.
	inherited time.Time
}

// peer is what a tracker knows of one member.
type peer struct {
	state    LinkState
	trips    [3]time.Duration
	noGossip bool
	// ahead is how far its clock is ahead of this node's; nil if unknown.
	ahead *time.Duration

	// report is its latest, received at heard. It is current if it came in this round.
	report  *Report
	heard   time.Time
	current bool
	crashes []time.Time

	// farewell is what start number farewellBoot announced as it ended; back is when a
	// later start was first heard of.
	farewell     LinkState
	farewellBoot uint64
	back         time.Time
	// firstCall and lastCall span the requests that have come from it since it was last reached.
	firstCall, lastCall time.Time
}

// NewTracker returns the tracker of a node that starts now.
func NewTracker(self ring.NodeID, now time.Time) *Tracker {
	t := &Tracker{self: self, peers: map[ring.NodeID]*peer{}, samples: []Sample{{}}, history: newHistory(now)}
	t.expect(Interval(0))
	return t
}

// expect prepares for rounds that are so far apart.
func (t *Tracker) expect(interval time.Duration) {
	t.freshFor = max(interval, Recheck) + time.Second
	t.history.gap = int((t.freshFor - 1) / step)
}

func (t *Tracker) peer(id ring.NodeID) *peer {
	if t.peers[id] == nil {
		t.peers[id] = new(peer)
	}
	return t.peers[id]
}

// Report makes this node's report from a sample that was just taken.
func (t *Tracker) Report(now time.Time, s Sample) Report {
	s = t.sampled(s)
	r := Report{
		ID: t.self, Sample: s, Recent: s.Total.since(&t.samples[0].Total), Span: s.Uptime - t.samples[0].Uptime,
		DamageAge: s.Uptime - t.damaged, PanicAge: s.Uptime - t.panicked, LayoutAge: s.Uptime - t.relaidAt,
		ClockOffset: t.clockOffset(), Actions: t.recentActions(now),
	}
	for id, p := range t.peers {
		if l := p.link(now, t.freshFor); l != (Link{}) {
			l.Peer = id
			r.Links = append(r.Links, l)
		}
	}
	for id, since := range t.onsets {
		r.Onsets = append(r.Onsets, Onset{id.name, id.subject, now.Sub(since)})
	}
	return r
}

// sampled records a sample, and returns the newest: two may overtake each other.
func (t *Tracker) sampled(s Sample) Sample {
	if s.Uptime < t.last.Uptime {
		return t.last
	}
	if s.Total.Corruptions > t.last.Total.Corruptions {
		t.damaged = s.Uptime
	}
	if s.Total.Traffic[traffic.Panics] > t.last.Total.Traffic[traffic.Panics] {
		t.panicked = s.Uptime
	}
	if s.Layout != t.last.Layout {
		t.relaidAt = s.Uptime
	}
	t.last = s
	if s.Uptime-t.samples[len(t.samples)-1].Uptime >= time.Second {
		t.samples = append(t.samples, s)
	}
	for len(t.samples) > 1 && s.Uptime-t.samples[1].Uptime >= window {
		t.samples = slices.Delete(t.samples, 0, 1)
	}
	return s
}

// clockOffset is how far this node's clock is ahead of the median. Of an even number of
// clocks its own is left out, so that two nodes both report their whole difference.
func (t *Tracker) clockOffset() time.Duration {
	var clocks []time.Duration
	for _, p := range t.peers {
		if p.ahead != nil {
			clocks = append(clocks, *p.ahead)
		}
	}
	if len(clocks)%2 == 0 {
		clocks = append(clocks, 0)
	}
	return -median(clocks)
}

// median sorts an odd number of durations, and returns the one in the middle.
func median(all []time.Duration) time.Duration {
	slices.Sort(all)
	return all[len(all)/2]
}

func (p *peer) link(now time.Time, freshFor time.Duration) (l Link) {
	if l.State = p.state; l.State != Reached {
		if p.lastCall.Sub(p.firstCall) > 2*redialWithin && now.Sub(p.lastCall) < freshFor {
			l.State = max(l.State, Calling)
		}
		if p.back.IsZero() || now.Sub(p.back) < redialWithin {
			l.State = max(l.State, p.farewell)
		}
		return l
	}
	if trips := p.trips; median(trips[:]) >= slowAfter {
		l.Delay = trips[1]
	}
	if len(p.crashes) == manyCrashes && now.Sub(p.crashes[0]) < crashWindow {
		l.Crashes = manyCrashes
	}
	l.NoGossip = p.noGossip
	return l
}

// Begin starts a round. Only reports that are heard from now on are judged.
func (t *Tracker) Begin() {
	for _, p := range t.peers {
		p.current = false
	}
}

// Probe is the outcome of asking a peer for its report.
type Probe struct {
	State LinkState
	Took  time.Duration
	// Ahead is how far the peer's clock is ahead of this node's; nil if unknown.
	Ahead *time.Duration
}

// Probed records how asking a peer went. Its report, if one came, goes to [Tracker.Heard] next.
func (t *Tracker) Probed(id ring.NodeID, probe Probe) {
	p := t.peer(id)
	p.state, p.ahead = probe.State, probe.Ahead
	if probe.State == Reached {
		p.trips = [3]time.Duration{p.trips[1], p.trips[2], probe.Took}
		p.firstCall, p.lastCall = time.Time{}, time.Time{}
	} else {
		p.trips, p.noGossip = [3]time.Duration{}, false
	}
}

// Gossiped records whether a peer answered a packet of the failure detector.
func (t *Tracker) Gossiped(id ring.NodeID, answered bool) { t.peer(id).noGossip = !answered }

// Link returns how a peer looks from this node.
func (t *Tracker) Link(now time.Time, id ring.NodeID) Link { return t.peer(id).link(now, t.freshFor) }

// Heard takes in a report that was just made: this node's own, a peer's, or one that a peer
// passed on. name is that of its node.
func (t *Tracker) Heard(now time.Time, name string, r *Report) {
	p := t.peer(r.ID)
	before := p.report
	switch {
	case before == nil:
	case now.Sub(p.heard) < redialWithin && cmp.Or(cmp.Compare(r.Boot, before.Boot), cmp.Compare(r.Uptime, before.Uptime)) < 0:
		p.current = true // overtaken by a newer one
		return
	case r.Boot > before.Boot && r.Crashed && p.farewellBoot != r.Boot-1: // on a full disk no stop is clean
		p.crashes = append(p.crashes[max(0, len(p.crashes)+1-manyCrashes):], now)
	}
	p.report, p.heard, p.current = r, now, true
	p.runs(now, r.Boot)
	t.history.add(now, name, before, r)
	t.noteReport(now, name, before, r)
}

// Farewell records that a start of a peer has announced its end: [Stopped] or [Outdated].
func (t *Tracker) Farewell(id ring.NodeID, boot uint64, why LinkState) {
	p := t.peer(id)
	p.farewell, p.farewellBoot, p.back = why, boot, time.Time{}
}

// Greeted records a request from a start of a peer. It reports whether that is the first sign
// of life from one that could not be reached.
func (t *Tracker) Greeted(now time.Time, id ring.NodeID, boot uint64) (news bool) {
	p := t.peer(id)
	if p.runs(now, boot); p.state == Reached {
		return false
	}
	if news = now.Sub(p.lastCall) >= t.freshFor; news {
		p.firstCall = now
	}
	p.lastCall = now
	return news
}

// runs ends the farewell of any other start. An older copy counts its own starts, so the real
// node may have the same number.
func (p *peer) runs(now time.Time, boot uint64) {
	if p.back.IsZero() && (boot != p.farewellBoot || p.farewell == Outdated) {
		p.back = now
	}
}

// Disputes lists, by peer, the members that either this node or the peer reaches, but not both.
// The peer's view is some seconds old: only a fresh one tells a broken link from a node that
// has just gone or come back. No member is listed for more than 16 peers, or every node would
// have every other call it.
func (t *Tracker) Disputes() map[ring.NodeID][]ring.NodeID {
	var unreached []ring.NodeID
	for id, p := range t.peers {
		if p.state != Reached {
			unreached = append(unreached, id)
		}
	}
	disputes, witnesses := map[ring.NodeID][]ring.NodeID{}, map[ring.NodeID]int{}
	for with, witness := range t.peers {
		if with == t.self || witness.state != Reached || !witness.current {
			continue
		}
		disputed := map[ring.NodeID]bool{}
		for _, id := range unreached {
			disputed[id] = true
		}
		for _, l := range witness.report.Links {
			if p := t.peers[l.Peer]; p != nil && l.State != Reached {
				disputed[l.Peer] = p.state == Reached
			}
		}
		for id, is := range disputed {
			if is && witnesses[id] < maxWitnesses {
				witnesses[id]++
				disputes[with] = append(disputes[with], id)
			}
		}
	}
	return disputes
}

// InDoubt reports whether the last judgement should not stand for a whole [Interval]: the failure
// detector contradicts it, or a link has looked broken for too short a time to tell.
func (t *Tracker) InDoubt(now time.Time, alive func(ring.NodeID) bool) bool {
	for id, p := range t.peers {
		if id != t.self && alive(id) != (p.state == Reached) {
			return true
		}
	}
	for id, since := range t.onsets {
		if id.name == peerUnreachable.Name && now.Sub(since) < linkHold(len(t.peers))+2*Recheck {
			return true
		}
	}
	return false
}

// Cluster is a node's view of its cluster.
type Cluster struct {
	Map  state.Map
	View *ring.View
	// Waits is why the node has no cluster yet, in which case View is nil.
	Waits string
}

// Judge ends a round: it judges the reports that were heard since it began, this
// node's own among them. name is this node's, and wall is now by its wall clock.
func (t *Tracker) Judge(now, wall time.Time, name string, c Cluster) client.Health {
	maps.DeleteFunc(t.peers, func(id ring.NodeID, _ *peer) bool {
		m, ok := c.Map.Member(id)
		return id != t.self && (!ok || m.State == state.Removed)
	})
	j := newJudge(t, now, c)
	t.expect(Interval(len(j.nodes) - 1))
	if c.View == nil {
		j.notJoined(name)
	} else {
		j.all()
	}
	shown := t.date(now, j.found)
	t.noteMembers(now, c.Map.Members)
	t.noteFindings(now, shown)

	h := client.Health{Node: name, At: client.Time{Time: wall}, Healthy: true, Findings: []client.Finding{}, Nodes: []client.NodeHealth{}}
	for _, f := range shown {
		f.Since.Time = wall.Add(f.onset.Sub(now))
		h.Findings = append(h.Findings, f.Finding)
		h.Healthy = h.Healthy && f.Severity == client.Note
	}
	for _, n := range j.nodes {
		h.Nodes = append(h.Nodes, n.health())
	}
	return h
}

// date gives each finding its onset, and returns those that have lasted long enough to be
// shown, worst first.
func (t *Tracker) date(now time.Time, found []*finding) (shown []*finding) {
	onsets := make(map[identity]time.Time, len(found))
	for _, f := range found {
		since, ok := t.onsets[f.identity()]
		if !ok {
			since = now
		}
		onsets[f.identity()] = since
	}
	for id, p := range t.peers {
		if id == t.self || !p.current {
			continue
		}
		for _, o := range p.report.Onsets {
			// The margin keeps clocks of different speeds from pushing an onset ever earlier.
			key, theirs := identity{o.Name, o.Subject}, p.heard.Add(-o.Age)
			if ours, ok := onsets[key]; ok && ours.Sub(theirs) > o.Age/1000 {
				onsets[key] = theirs
			}
		}
	}
	t.onsets = onsets
	for _, f := range found {
		f.onset = onsets[f.identity()]
		age := now.Sub(f.onset)
		if f.Severity == client.Planned && f.kind.For > 0 && age >= f.kind.For {
			f.Severity = client.Warning
		}
		if age >= f.hold {
			shown = append(shown, f)
		}
	}
	slices.SortFunc(shown, worstFirst)
	// Two nodes that join at once may have the same name for a moment.
	return slices.CompactFunc(shown, func(a, b *finding) bool { return a.Matches(b.Finding) })
}
