package diagnosis

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"starling/client"
	"starling/gossip/state"
	"starling/internal/words"
	"starling/ring"
	"starling/server/health/traffic"
)

// Severities are all of them, worst first.
var Severities = []client.Severity{client.Critical, client.Warning, client.Planned, client.Note}

// finding is a [client.Finding] in the making.
type finding struct {
	client.Finding
	kind *Kind
	// hold is how long it must have lasted before it is shown.
	hold  time.Duration
	onset time.Time
}

// identity is what stays the same while a finding lasts.
type identity struct{ name, subject string }

func (f *finding) identity() identity { return identity{f.Name, f.Subject} }

// means says what the finding means for clients.
func (f *finding) means(sentences ...string) *finding {
	f.Impact = strings.Join(slices.DeleteFunc(sentences, func(s string) bool { return s == "" }), " ")
	return f
}

// do adds a step. The command may be empty.
func (f *finding) do(text, command string) *finding {
	f.Steps = append(f.Steps, client.Step{Text: text, Command: command})
	return f
}

// after hides the finding until it has lasted for d.
func (f *finding) after(d time.Duration) *finding {
	f.hold = d
	return f
}

func worstFirst(a, b *finding) int {
	return cmp.Or(
		slices.Index(Severities, a.Severity)-slices.Index(Severities, b.Severity),
		slices.Index(Kinds, a.kind)-slices.Index(Kinds, b.kind),
		strings.Compare(a.Subject, b.Subject),
	)
}

// node is a member, with what all members say of it.
type node struct {
	state.Member
	// link is Reached if any member reaches it, and otherwise the most that any knows.
	link LinkState
	// report is nil if there is no fresh one.
	report  *Report
	pending int
	// complaints are the links to it that other reporters have trouble with.
	complaints []Link
}

func (n *node) up() bool       { return n.link == Reached }
func (n *node) writable() bool { return n.up() && (n.report == nil || !n.report.DiskFull) }

func (n *node) health() client.NodeHealth {
	h := client.NodeHealth{Name: n.Name, HTTP: n.HTTP, Up: n.up()}
	if r := n.report; r != nil {
		h.Vitals = &client.Vitals{
			Version: r.Version, UptimeSeconds: r.Uptime.Round(time.Second).Seconds(), ClockOffsetSeconds: r.ClockOffset.Round(time.Millisecond).Seconds(),
			DiskUsedBytes: r.DiskUsed, DiskFreeBytes: r.DiskFree, DiskTotalBytes: r.DiskTotal, DiskFloorBytes: r.DiskFloor,
		}
		if r.ScrubAge > 0 {
			h.Vitals.VerifiedSecondsAgo = new(r.ScrubAge.Round(time.Second).Seconds())
		}
	}
	return h
}

// judge is one judgement.
type judge struct {
	Cluster
	self ring.NodeID
	// nodes are the members that are not removed, by name; reporters those with a report.
	nodes, reporters []*node
	byID             map[ring.NodeID]*node
	// traffic is the recent traffic of all reporters.
	traffic     traffic.Counts
	found       []*finding
	toldOfHints bool
}

func newJudge(t *Tracker, now time.Time, c Cluster) *judge {
	j := &judge{Cluster: c, self: t.self, byID: map[ring.NodeID]*node{}}
	for _, m := range c.Map.Members {
		if m.State != state.Removed {
			j.nodes = append(j.nodes, &node{Member: m})
		}
	}
	slices.SortFunc(j.nodes, func(a, b *node) int { return strings.Compare(a.Name, b.Name) })
	for _, n := range j.nodes {
		j.byID[n.ID] = n
		p := t.peer(n.ID)
		n.link = p.link(now, t.freshFor).State
		// A slow or freezing node misses some rounds. Its findings must not come and go with that.
		missed := now.Sub(p.heard) < t.freshFor && (n.link == Reached || !n.link.Ended() && p.report.freezing())
		if p.current || missed {
			n.link, n.report = Reached, p.report
			j.reporters = append(j.reporters, n)
			j.traffic.Add(&p.report.Recent.Traffic)
		}
	}
	for _, witness := range j.reporters {
		for _, l := range witness.report.Links {
			switch n := j.byID[l.Peer]; {
			case n == nil || n == witness:
			case n.up():
				n.complaints = append(n.complaints, l)
			default:
				n.link = max(n.link, l.State)
			}
		}
	}
	return j
}

// all runs the checks. Each may look at what those before it have found.
func (j *judge) all() {
	for p := range j.View.Ring().Config().Partitions {
		for _, id := range j.View.Placement(p).Pending {
			if n := j.byID[id]; n != nil {
				n.pending++
			}
		}
	}
	isolated := j.isolation()
	if !isolated {
		j.quorums()
	}
	j.doubts()
	j.requests()
	for _, n := range j.nodes {
		switch {
		case n.report != nil && n.report.freezing():
			j.standstill(n, n.report)
		case n.up():
			j.asSeenByOthers(n)
		case !isolated:
			j.absence(n)
		}
	}
	for _, n := range j.reporters {
		j.disk(n, n.report)
		j.damage(n, n.report)
		j.scrub(n, n.report)
		j.process(n, n.report)
		j.clock(n, n.report)
	}
	j.links()
	j.movement()
	j.background()
	j.security()
	j.backups()
	j.advice()
}

// find adds a finding.
func (j *judge) find(k *Kind, subject, format string, args ...any) *finding {
	f := &finding{kind: k, Finding: client.Finding{
		Name: k.Name, Severity: k.Severity, Subject: subject, Summary: fmt.Sprintf(format, args...), Runbook: k.Runbook(),
	}}
	j.found = append(j.found, f)
	return f
}

// has reports whether a node has a finding of one of these kinds.
func (j *judge) has(n *node, kinds ...*Kind) bool {
	return slices.ContainsFunc(j.found, func(f *finding) bool { return f.Subject == n.Name && slices.Contains(kinds, f.kind) })
}

// critical reports whether clients are known to suffer.
func (j *judge) critical() bool {
	return slices.ContainsFunc(j.found, func(f *finding) bool { return f.Severity == client.Critical })
}

// reassure returns a sentence about what still works, unless something is known not to.
func (j *judge) reassure(sentence string) string {
	if j.critical() {
		return ""
	}
	return sentence
}

// names lists the nodes for which a condition holds.
func names(nodes []*node, holds func(*node) bool) (list []string) {
	for _, n := range nodes {
		if holds(n) {
			list = append(list, n.Name)
		}
	}
	return list
}

// percent is a share in words. What is neither none nor all is not rounded to look so.
func percent[N ~int | ~int64 | ~uint64](part, whole N) string {
	p := min(100, 100*float64(part)/float64(max(whole, 1)))
	if part > 0 && part < whole {
		p = min(max(p, 1), 99)
	}
	return fmt.Sprintf("%.0f %%", p)
}

// replaceCommand starts an empty node in the place of n.
func (j *judge) replaceCommand(n *node) string {
	self, _ := j.Map.Member(j.self)
	security := ""
	if j.own("insecure") == "true" {
		security = " --insecure"
	}
	if j.secure() {
		security += " --certs-dir CERTS_DIR --security " + j.own("security")
	}
	return fmt.Sprintf("starling serve --name %[1]s --replace %[1]s --data-dir EMPTY_DIR --http %s --rpc %s --gossip %s --join %s",
		words.Shell(n.Name), words.Shell(n.HTTP), words.Shell(n.RPC), words.Shell(n.Gossip), words.Shell(self.RPC)) + security
}

// impairing are the kinds of findings about nodes that are up, but that a quorum should not
// depend on.
var impairing = []*Kind{diskFull, corruptionDetected, fileDescriptorsLow, processStandstill, diskSlow, writeStalls, nodeSlow, nodeRestarting, peerUnreachable}

// Impaired reports whether a quorum should not depend on the node called name while the node
// called stopped is away. A fault that goes away with that node does not count.
func Impaired(findings []client.Finding, name, stopped string) bool {
	return slices.ContainsFunc(findings, func(f client.Finding) bool {
		return f.IsFault() && f.Concerns(name) && !f.Concerns(stopped) &&
			slices.ContainsFunc(impairing, func(k *Kind) bool { return k.Name == f.Name })
	})
}
