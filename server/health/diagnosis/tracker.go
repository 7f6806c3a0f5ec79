package diagnosis

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"starling/client"
	"starling/client/admin"
	"starling/gossip/state"
	"starling/ring"
	"starling/server/health/traffic"
)

const (
	// window is the period over which rates are measured. A finding can therefore outlast its cause
	// by this long.
	window = 20 * time.Second
	// slowAfter is the round-trip time at which a peer counts as slow.
	slowAfter = 200 * time.Millisecond
	// A peer is reported as crashing repeatedly after manyCrashes crashes within crashWindow.
	manyCrashes = 3
	crashWindow = 30 * time.Minute
	// redialWithin is how long calls may still fail after a peer is back.
	redialWithin = time.Second
	// maxWitnesses is the maximum number of peers asked to recheck the same member in one round.
	maxWitnesses = 16
)

// Recheck is the maximum time between two rounds while [Tracker.NeedsRecheck] is true.
const Recheck = 9 * time.Second

// Interval returns the normal time between two rounds for a node with the given number of peers.
// Every member polls every other, so the interval grows beyond thirty peers. This limits each node
// to ten health requests per second at any cluster size.
func Interval(peers int) time.Duration {
	return max(3*time.Second, time.Duration(peers)*100*time.Millisecond)
}

// Tracker holds one node's current and historical view of the cluster's health. Create it with
// [NewTracker]. It is not safe for concurrent use.
type Tracker struct {
	self  ring.NodeID
	peers map[ring.NodeID]*peer // includes this node
	// freshFor is how long a report or request counts as evidence that a peer is alive. It exceeds
	// the round interval.
	freshFor time.Duration

	// samples holds this node's own samples, at least a second apart. The first is the newest
	// sample that is older than the window.
	samples                                []Sample
	last                                   Sample
	damagedAt, panickedAt, layoutChangedAt time.Duration // uptime at the last corruption, panic and layout change
	actions                                []event
	actionCount                            uint64

	onsets  map[identity]time.Time // start times of all current findings, including those not shown yet
	shown   []*finding
	members []state.Member // as of the last evaluation
	history history
	events  []event
	// inherited is when this node inherited a peer's history, or zero if it has not.
	inherited time.Time
}

// peer holds a tracker's state for one member.
type peer struct {
	state    LinkState
	rtts     [3]time.Duration
	noGossip bool
	// clockOffset is how far the peer's clock is ahead of this node's, or nil if unknown.
	clockOffset *time.Duration

	// report is the peer's latest report, received at receivedAt. current is true if it arrived in
	// this round.
	report     *Report
	receivedAt time.Time
	current    bool
	crashes    []time.Time

	// exitState is the reason that the peer announced when boot number exitBoot shut down.
	// returnedAt is when a later boot was first observed.
	exitState  LinkState
	exitBoot   uint64
	returnedAt time.Time
	// firstCall and lastCall are the times of the first and last request from the peer since it was
	// last reachable.
	firstCall, lastCall time.Time
	// lostAddresses is the value of Sample.LostAddresses in the last request from the peer.
	lostAddresses string
}

// NewTracker returns a tracker for the node self, which starts at now.
func NewTracker(self ring.NodeID, now time.Time) *Tracker {
	t := &Tracker{self: self, peers: map[ring.NodeID]*peer{}, samples: []Sample{{}}, history: newHistory(now)}
	t.setInterval(Interval(0))
	return t
}

// setInterval adjusts the tracker to the given time between rounds.
func (t *Tracker) setInterval(interval time.Duration) {
	t.freshFor = max(interval, Recheck) + time.Second
	t.history.gap = int((t.freshFor - 1) / step)
}

func (t *Tracker) peer(id ring.NodeID) *peer {
	if t.peers[id] == nil {
		t.peers[id] = new(peer)
	}
	return t.peers[id]
}

// Report builds this node's report from a fresh sample.
func (t *Tracker) Report(now time.Time, s Sample) Report {
	s = t.addSample(s)
	r := Report{
		ID:          t.self,
		Sample:      s,
		Recent:      s.Total.since(&t.samples[0].Total),
		Span:        s.Uptime - t.samples[0].Uptime,
		DamageAge:   s.Uptime - t.damagedAt,
		PanicAge:    s.Uptime - t.panickedAt,
		LayoutAge:   s.Uptime - t.layoutChangedAt,
		ClockOffset: t.clockOffset(),
		Actions:     t.recentActions(now),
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

// addSample records s and returns the newest sample. Concurrent callers may deliver samples out of
// order.
func (t *Tracker) addSample(s Sample) Sample {
	if s.Uptime < t.last.Uptime {
		return t.last
	}
	if s.Total.Corruptions > t.last.Total.Corruptions {
		t.damagedAt = s.Uptime
	}
	if s.Total.Traffic[traffic.Panics] > t.last.Total.Traffic[traffic.Panics] {
		t.panickedAt = s.Uptime
	}
	if s.Layout != t.last.Layout {
		t.layoutChangedAt = s.Uptime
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

// clockOffset returns how far this node's clock is ahead of the median. If the number of clocks is
// even, the local clock is excluded, so that both nodes of a two-node cluster report the full
// difference.
func (t *Tracker) clockOffset() time.Duration {
	var clocks []time.Duration
	for _, p := range t.peers {
		if p.clockOffset != nil {
			clocks = append(clocks, *p.clockOffset)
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
	l.State = p.state
	if l.State != Reachable {
		l.Calling = now.Sub(p.lastCall) < freshFor
		if l.Calling && p.lastCall.Sub(p.firstCall) > 2*redialWithin {
			l.State = max(l.State, InboundOnly)
		}
		if p.returnedAt.IsZero() || now.Sub(p.returnedAt) < redialWithin {
			l.State = max(l.State, p.exitState)
		}
		return l
	}

	if rtts := p.rtts; median(rtts[:]) >= slowAfter {
		l.Delay = rtts[1]
	}
	if len(p.crashes) == manyCrashes && now.Sub(p.crashes[0]) < crashWindow {
		l.Crashes = manyCrashes
	}

	l.NoGossip = p.noGossip
	return l
}

// Begin starts a round. Only reports received after this call count as current.
func (t *Tracker) Begin() {
	for _, p := range t.peers {
		p.current = false
	}
}

// Probe is the outcome of requesting a peer's report.
type Probe struct {
	State LinkState
	RTT   time.Duration
	// ClockOffset is how far the peer's clock is ahead of this node's; nil if unknown.
	ClockOffset *time.Duration
}

// RecordProbe records the outcome of a request to a peer. If a report was received, pass it to
// [Tracker.RecordReport] next.
func (t *Tracker) RecordProbe(id ring.NodeID, probe Probe) {
	p := t.peer(id)
	p.state = probe.State
	p.clockOffset = probe.ClockOffset

	if probe.State == Reachable {
		p.rtts = [3]time.Duration{p.rtts[1], p.rtts[2], probe.RTT}
		p.firstCall, p.lastCall = time.Time{}, time.Time{}
	} else {
		p.rtts = [3]time.Duration{}
		p.noGossip = false
	}
}

// RecordPing records whether a peer responded to a failure detector ping.
func (t *Tracker) RecordPing(id ring.NodeID, responded bool) { t.peer(id).noGossip = !responded }

// Link returns the state of this node's link to a peer.
func (t *Tracker) Link(now time.Time, id ring.NodeID) Link { return t.peer(id).link(now, t.freshFor) }

// IsUnreachable reports whether there are recent reports from peers, and all of them say that this
// node's requests arrive although it does not respond at its address.
func (t *Tracker) IsUnreachable(now time.Time) (is bool) {
	failsToReachSelf := func(l Link) bool {
		return l.Peer == t.self && (l.State == InboundOnly || l.State == WrongNode && l.Calling)
	}

	for id, p := range t.peers {
		if id == t.self || p.report == nil || !p.current && now.Sub(p.receivedAt) >= t.freshFor {
			continue
		}
		is = slices.ContainsFunc(p.report.Links, failsToReachSelf)
		if !is {
			break
		}
	}

	return is
}

// RecordReport records a fresh report from the node called name. The report may be this node's own,
// received from that node, or relayed by a peer.
func (t *Tracker) RecordReport(now time.Time, name string, r *Report) {
	p := t.peer(r.ID)
	before := p.report
	switch {
	case before == nil:
	case now.Sub(p.receivedAt) < redialWithin &&
		cmp.Or(cmp.Compare(r.Boot, before.Boot), cmp.Compare(r.Uptime, before.Uptime)) < 0:
		p.current = true // a newer report has already arrived
		return
	// an announced shutdown is not a crash, although it is unclean on a full disk
	case r.Boot > before.Boot && r.Crashed && p.exitBoot != r.Boot-1:
		p.crashes = append(p.crashes[max(0, len(p.crashes)+1-manyCrashes):], now)
	}

	p.report = r
	p.receivedAt = now
	p.current = true
	p.markRunning(now, r.Boot)
	t.history.add(now, name, before, r)
	t.addReportEvents(now, name, before, r)
}

// RecordExit records that a peer announced the shutdown of the given boot. reason is [Stopped] or
// [Outdated].
func (t *Tracker) RecordExit(id ring.NodeID, boot uint64, reason LinkState) {
	p := t.peer(id)
	p.exitState = reason
	p.exitBoot = boot
	p.returnedAt = time.Time{}
	p.firstCall, p.lastCall = time.Time{}, time.Time{} // Earlier requests are no sign of life any more.
}

// RecordRequest records a request from the given boot of a peer. It reports whether this is the
// first sign of life from a peer that was unreachable.
func (t *Tracker) RecordRequest(now time.Time, id ring.NodeID, boot uint64) (first bool) {
	p := t.peer(id)
	p.markRunning(now, boot)
	if p.state == Reachable {
		return false
	}

	first = now.Sub(p.lastCall) >= t.freshFor
	if first {
		p.firstCall = now
	}

	p.lastCall = now
	return first
}

// RecordLostAddresses records the value of [Sample].LostAddresses that a peer sent with a request.
// A peer that has lost its RPC address can still send requests, but no member can fetch its report.
func (t *Tracker) RecordLostAddresses(id ring.NodeID, lost string) { t.peer(id).lostAddresses = lost }

// markRunning records that the given boot is running, which supersedes an exit announced by another
// boot. A stale data directory counts its boots separately, so the real node may have the same boot
// number.
func (p *peer) markRunning(now time.Time, boot uint64) {
	if p.returnedAt.IsZero() && (boot != p.exitBoot || p.exitState == Outdated) {
		p.returnedAt = now
	}
}

// Disputes returns, for each peer, the members that only one of this node and that peer can reach.
// The peer's report is a few seconds old, and only a fresh probe distinguishes a broken link from a
// node that has just stopped or returned. Each member is listed for at most 16 peers, to avoid a
// quadratic number of probes.
func (t *Tracker) Disputes() map[ring.NodeID][]ring.NodeID {
	var unreachable []ring.NodeID
	for id, p := range t.peers {
		if p.state != Reachable {
			unreachable = append(unreachable, id)
		}
	}

	disputes := map[ring.NodeID][]ring.NodeID{}
	witnesses := map[ring.NodeID]int{}
	for witnessID, witness := range t.peers {
		if witnessID == t.self || witness.state != Reachable || !witness.current {
			continue
		}

		disputed := map[ring.NodeID]bool{}
		for _, id := range unreachable {
			disputed[id] = true
		}

		for _, l := range witness.report.Links {
			if p := t.peers[l.Peer]; p != nil && l.State != Reachable {
				disputed[l.Peer] = p.state == Reachable
			}
		}

		for id, is := range disputed {
			if is && witnesses[id] < maxWitnesses {
				witnesses[id]++
				disputes[witnessID] = append(disputes[witnessID], id)
			}
		}
	}

	return disputes
}

// NeedsRecheck reports whether the next round should start before a full [Interval] has passed.
// That is the case if the failure detector contradicts the last evaluation, or if a link broke too
// recently to be sure.
func (t *Tracker) NeedsRecheck(now time.Time, alive func(ring.NodeID) bool) bool {
	for id, p := range t.peers {
		if id != t.self && alive(id) != (p.state == Reachable) {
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
	// Alive reports whether the failure detector considers a member alive. It may be nil.
	Alive func(ring.NodeID) bool
	// SiteLinks lists the links to other clusters. Their buckets and errors are confidential.
	SiteLinks []admin.Link
	// WaitReason explains why the node has no cluster yet. If it is set, View is nil.
	WaitReason string
}

// Evaluate ends a round and evaluates the reports received since it began, including this node's
// own. name is this node's name, and wall is the wall clock time that corresponds to now.
func (t *Tracker) Evaluate(now, wall time.Time, name string, c Cluster) admin.Health {
	maps.DeleteFunc(t.peers, func(id ring.NodeID, _ *peer) bool {
		m, ok := c.Map.Member(id)
		return id != t.self && (!ok || m.State == state.Removed)
	})

	j := newEvaluation(t, now, c)
	t.setInterval(Interval(len(j.nodes) - 1))
	if c.View == nil {
		j.reportNotJoined(name)
	} else {
		j.runChecks()
	}

	shown := t.assignOnsets(now, j.findings)
	t.addMemberEvents(now, c.Map.Members)
	t.addFindingEvents(now, shown)

	h := admin.Health{
		Node:     name,
		At:       client.Time{Time: wall},
		Healthy:  true,
		Findings: []admin.Finding{},
		Nodes:    []admin.NodeHealth{},
	}

	for _, f := range shown {
		f.Since.Time = wall.Add(f.onset.Sub(now))
		h.Findings = append(h.Findings, f.Finding)
		h.Healthy = h.Healthy && f.Severity == admin.Note
	}

	for _, n := range j.nodes {
		h.Nodes = append(h.Nodes, n.health())
	}

	return h
}

// assignOnsets sets the start time of each finding. It returns the findings that have lasted long
// enough to be shown, worst first.
func (t *Tracker) assignOnsets(now time.Time, found []*finding) (shown []*finding) {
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
			// The margin prevents clock drift between nodes from moving an onset ever earlier.
			key := identity{o.Name, o.Subject}
			remote := p.receivedAt.Add(-o.Age)
			if local, ok := onsets[key]; ok && local.Sub(remote) > o.Age/1000 {
				onsets[key] = remote
			}
		}
	}

	t.onsets = onsets
	for _, f := range found {
		f.onset = onsets[f.identity()]
		age := now.Sub(f.onset)
		if f.Severity == admin.Planned && f.kind.For > 0 && age >= f.kind.For {
			f.Severity = admin.Warning
		}
		if age >= f.hold {
			shown = append(shown, f)
		}
	}

	slices.SortFunc(shown, compareSeverity)
	// Two nodes that join at once may have the same name for a moment.
	return slices.CompactFunc(shown, func(a, b *finding) bool { return a.Matches(b.Finding) })
}
