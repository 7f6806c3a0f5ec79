package diagnosis

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"starling/client/admin"
	"starling/gossip/state"
	"starling/gossip/topology"
	"starling/internal/words"
	"starling/ring"
	"starling/server/health/traffic"
)

// Severities lists all severities, worst first.
var Severities = []admin.Severity{admin.Critical, admin.Warning, admin.Planned, admin.Note}

// finding is a [admin.Finding] with the state needed to build and track it.
type finding struct {
	admin.Finding
	kind *Kind
	// hold is how long the condition must last before the finding is shown.
	hold  time.Duration
	onset time.Time
}

// identity identifies a finding across evaluations.
type identity struct{ name, subject string }

func (f *finding) identity() identity { return identity{f.Name, f.Subject} }

// withImpact sets the finding's impact on clients. Empty sentences are skipped.
func (f *finding) withImpact(sentences ...string) *finding {
	f.Impact = strings.Join(slices.DeleteFunc(sentences, func(s string) bool { return s == "" }), " ")
	return f
}

// withStep appends a remediation step. The command may be empty.
func (f *finding) withStep(text, command string) *finding {
	f.Steps = append(f.Steps, admin.Step{Text: text, Command: command})
	return f
}

// withDelay hides the finding until it has lasted for d.
func (f *finding) withDelay(d time.Duration) *finding {
	f.hold = d
	return f
}

func compareSeverity(a, b *finding) int {
	return cmp.Or(
		slices.Index(Severities, a.Severity)-slices.Index(Severities, b.Severity),
		slices.Index(Kinds, a.kind)-slices.Index(Kinds, b.kind),
		strings.Compare(a.Subject, b.Subject),
	)
}

// node combines a member's record with what all members report about it.
type node struct {
	state.Member
	// link is Reachable if any member reaches the node, and otherwise the most specific state that
	// any member reports.
	link LinkState
	// showsLife is true if the node gossips, or if any member has recently received a request with
	// its ID. It may be true although no member reaches the node.
	showsLife bool
	// report is nil if there is no recent report.
	report  *Report
	pending int
	// lostAddresses is the node's Sample.LostAddresses, from its report or a recent request.
	lostAddresses string
	// degradedLinks are the degraded links to this node that other members report.
	degradedLinks []Link
}

func (n *node) isUp() bool       { return n.link == Reachable }
func (n *node) isWritable() bool { return n.isUp() && (n.report == nil || !n.report.DiskFull) }

func (n *node) health() admin.NodeHealth {
	h := admin.NodeHealth{Name: n.Name, HTTP: n.HTTP, Up: n.isUp()}
	if r := n.report; r != nil {
		h.Vitals = &admin.Vitals{
			Version:            r.Version,
			UptimeSeconds:      r.Uptime.Round(time.Second).Seconds(),
			ClockOffsetSeconds: r.ClockOffset.Round(time.Millisecond).Seconds(),
			DiskUsedBytes:      r.DiskUsed,
			DiskFreeBytes:      r.DiskFree,
			DiskTotalBytes:     r.DiskTotal,
			DiskFloorBytes:     r.DiskFloor,
		}

		if r.ScrubAge > 0 {
			h.Vitals.VerifiedSecondsAgo = new(r.ScrubAge.Round(time.Second).Seconds())
		}
	}

	return h
}

// evaluation holds the state of one health evaluation.
type evaluation struct {
	Cluster
	self ring.NodeID
	// nodes are the members that are not removed, sorted by name. reporters are those with a recent
	// report.
	nodes, reporters []*node
	byID             map[ring.NodeID]*node
	// traffic is the recent traffic of all reporters.
	traffic        traffic.Counts
	findings       []*finding
	hintsMentioned bool
}

func newEvaluation(t *Tracker, now time.Time, c Cluster) *evaluation {
	j := &evaluation{Cluster: c, self: t.self, byID: map[ring.NodeID]*node{}}
	for _, m := range c.Map.Members {
		if m.State != state.Removed {
			j.nodes = append(j.nodes, &node{Member: m})
		}
	}

	slices.SortFunc(j.nodes, func(a, b *node) int { return strings.Compare(a.Name, b.Name) })
	for _, n := range j.nodes {
		j.byID[n.ID] = n
		p := t.peer(n.ID)
		l := p.link(now, t.freshFor)
		n.link, n.showsLife = l.State, l.Calling || c.Alive != nil && c.Alive(n.ID)

		// A slow or pausing node misses some rounds. Keep its last report so that its findings do
		// not flap.
		missed := now.Sub(p.receivedAt) < t.freshFor &&
			(n.link == Reachable || !n.link.Ended() && p.report.pausesRepeatedly())
		if l.Calling {
			n.lostAddresses = p.lostAddresses
		}

		if p.current || missed {
			n.link = Reachable
			n.report = p.report
			n.lostAddresses = p.report.LostAddresses
			j.reporters = append(j.reporters, n)
			j.traffic.Add(&p.report.Recent.Traffic)
		}
	}

	for _, witness := range j.reporters {
		for _, l := range witness.report.Links {
			switch n := j.byID[l.Peer]; {
			case n == nil || n == witness:
			case n.isUp():
				n.degradedLinks = append(n.degradedLinks, l)
			default:
				n.link = max(n.link, l.State)
				n.showsLife = n.showsLife || l.Calling
			}
		}
	}

	return j
}

// runChecks runs all checks. The order matters, because a check may depend on earlier findings.
func (ev *evaluation) runChecks() {
	for p := range ev.View.Ring().Config().Partitions {
		for _, id := range ev.View.Placement(p).Pending {
			if n := ev.byID[id]; n != nil {
				n.pending++
			}
		}
	}

	isolated := ev.checkIsolation()
	if !isolated {
		ev.checkQuorums()
	}

	ev.checkDataLoss()
	ev.checkRequests()
	if !isolated {
		ev.checkZonesDown()
	}

	for _, n := range ev.nodes {
		switch {
		case n.lostAddresses != "":
			ev.reportLostAddresses(n)
		case n.report != nil && n.report.pausesRepeatedly():
			ev.reportPauses(n, n.report)
		case n.isUp():
			ev.checkPeerReports(n)
		case !isolated && !ev.has(n, zoneDown, nodeStopped):
			ev.reportUnreachable(n)
		}
	}

	for _, n := range ev.reporters {
		ev.checkDisk(n, n.report)
		ev.checkRetryState(n, n.report)
		ev.checkCorruption(n, n.report)
		ev.checkScrub(n, n.report)
		ev.checkProcess(n, n.report)
		ev.checkClock(n, n.report)
	}

	ev.checkLinks()
	ev.checkTransfers()
	ev.checkBackgroundWork()
	ev.checkSecurity()
	ev.checkBackups()
	ev.checkQuotas()
	ev.checkIndexes()
	if !isolated { // An isolated node tries to pull all shards, and cannot see that the others do.
		ev.checkSiteLinks()
	}
	ev.checkZoneLayout()
	ev.checkConfiguration()
	ev.checkRefusals()
}

// addFinding adds a finding whose summary is formatted from format and args. The summary is one
// line, even if it quotes joined errors.
func (ev *evaluation) addFinding(k *Kind, subject, format string, args ...any) *finding {
	summary := strings.ReplaceAll(fmt.Sprintf(format, args...), "\n", "; ")
	f := &finding{
		kind: k,
		Finding: admin.Finding{
			Name:     k.Name,
			Severity: k.Severity,
			Subject:  subject,
			Summary:  summary,
			Runbook:  k.Runbook(),
		},
	}

	ev.findings = append(ev.findings, f)
	return f
}

// has reports whether a node has a finding of one of these kinds.
func (ev *evaluation) has(n *node, kinds ...*Kind) bool {
	return slices.ContainsFunc(ev.findings, func(f *finding) bool {
		return f.Concerns(n.Name) && slices.Contains(kinds, f.kind)
	})
}

// affectsClients reports whether a finding can explain failed requests.
func (f *finding) affectsClients() bool {
	return f.Severity == admin.Critical && f.kind != backupKeyMissing
}

// hasCritical reports whether there is a critical finding that affects clients.
func (ev *evaluation) hasCritical() bool {
	return slices.ContainsFunc(ev.findings, (*finding).affectsClients)
}

// unlessCritical returns sentence, which describes what still works, or "" if there is a critical
// finding.
func (ev *evaluation) unlessCritical(sentence string) string {
	if ev.hasCritical() {
		return ""
	}
	return sentence
}

// names returns the names of the nodes that satisfy a predicate.
func names(nodes []*node, match func(*node) bool) (list []string) {
	for _, n := range nodes {
		if match(n) {
			list = append(list, n.Name)
		}
	}
	return list
}

// percent formats part/total as a percentage. It never rounds a partial share to 0% or 100%.
func percent[N ~int | ~int64 | ~uint64](part, total N) string {
	p := min(100, 100*float64(part)/float64(max(total, 1)))
	if part > 0 && part < total {
		p = min(max(p, 1), 99)
	}
	return fmt.Sprintf("%.0f %%", p)
}

// replaceCommand returns the command line that starts an empty node as a replacement for n.
func (ev *evaluation) replaceCommand(n *node) string {
	self, _ := ev.Map.Member(ev.self)
	flags := ""
	if n.Zone != "" {
		flags += " --zone " + words.ShellQuote(n.Zone)
	}
	if n.Weight != topology.DefaultWeight {
		flags += fmt.Sprintf(" --weight %d", n.Weight)
	}

	if ev.localSetting("insecure") == "true" {
		flags += " --insecure"
	}
	if ev.isSecure() {
		flags += " --certs-dir CERTS_DIR --security " + ev.localSetting("security")
	}

	return fmt.Sprintf(
		"starling serve --name %[1]s --replace %[1]s --data-dir EMPTY_DIR --http %s --rpc %s --gossip %s --join %s",
		words.ShellQuote(n.Name), words.ShellQuote(n.HTTP), words.ShellQuote(n.RPC),
		words.ShellQuote(n.Gossip), words.ShellQuote(self.RPC)) + flags
}

// impairingKinds lists the kinds of findings that make a running node too unreliable for a quorum
// to depend on.
var impairingKinds = []*Kind{
	diskFull, corruptionDetected, fileDescriptorsLow, processPauses, diskSlow,
	writeStalls, nodeSlow, nodeRestarting, peerUnreachable, addressLost,
}

// Impaired reports whether the node called name is too unreliable for a quorum to depend on while
// the stopped nodes are down. Faults that also involve a stopped node are ignored.
func Impaired(findings []admin.Finding, name string, stopped ...string) bool {
	return slices.ContainsFunc(findings, func(f admin.Finding) bool {
		return f.IsFault() && f.Concerns(name) && !slices.ContainsFunc(stopped, f.Concerns) &&
			slices.ContainsFunc(impairingKinds, func(k *Kind) bool { return k.Name == f.Name })
	})
}
