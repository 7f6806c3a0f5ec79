package client

import (
	"context"
	"net/http"
	"slices"
	"strings"
)

// Health is one node's judgement of the whole cluster, made from the reports of all
// members that it can reach.
type Health struct {
	// Node is the name of the one that judged, and At when, by its clock. Every time
	// in the document is by that clock.
	Node string `json:"node"`
	At   Time   `json:"at"`
	// Healthy reports that there is no finding worse than a [Note].
	Healthy bool `json:"healthy"`
	// Findings are ordered worst first.
	Findings []Finding `json:"findings"`
	// Nodes are the members that are not removed, by name.
	Nodes []NodeHealth `json:"nodes"`
}

// Up reports whether a member of this name is up.
func (h *Health) Up(name string) bool {
	return slices.ContainsFunc(h.Nodes, func(n NodeHealth) bool { return n.Name == name && n.Up })
}

// Severity says how urgent a [Finding] is.
type Severity string

// The severities, worst first.
const (
	// Critical findings are felt by clients now.
	Critical Severity = "critical"
	// Warning is for a fault that the cluster works around, or that is about to happen.
	Warning Severity = "warning"
	// Planned is for work that somebody began and that is not over: a restart, a join, a leave.
	Planned Severity = "planned"
	// Note is for advice. A cluster with nothing but notes is healthy.
	Note Severity = "note"
)

// Finding is one thing that is wrong with a cluster, or worth knowing. Name and Subject
// identify it for as long as it lasts. Its texts are whole sentences for people, and are
// not to be parsed.
type Finding struct {
	// Name is its kind, such as "DiskFull", and the name of its alert.
	Name     string   `json:"name"`
	Severity Severity `json:"severity"`
	// Subject is the node that it is about; two names and a comma for the link between
	// two nodes; empty for the cluster as a whole.
	Subject string `json:"subject"`
	// Since is when any member first noticed it.
	Since Time `json:"since"`
	// Summary says what is wrong, Impact what that means for clients.
	Summary string `json:"summary"`
	Impact  string `json:"impact"`
	// Steps say what to do, in order.
	Steps []Step `json:"steps"`
	// Runbook is a path in the source tree; empty where the steps say it all.
	Runbook string `json:"runbook,omitempty"`
}

// Fault reports whether the finding is a warning or critical.
func (f Finding) Fault() bool { return f.Severity == Critical || f.Severity == Warning }

// About reports whether a node is the finding's subject, or one end of it.
func (f Finding) About(node string) bool { return slices.Contains(strings.Split(f.Subject, ","), node) }

// Same reports whether o is the same finding at another time, and as severe.
func (f Finding) Same(o Finding) bool {
	return f.Name == o.Name && f.Subject == o.Subject && f.Severity == o.Severity
}

// Step is one piece of advice, with the shell command that carries it out, if there is one.
type Step struct {
	Text    string `json:"text"`
	Command string `json:"command,omitempty"`
}

// NodeHealth is one member's part of a [Health].
type NodeHealth struct {
	Name string `json:"name"`
	// HTTP is the host:port of its API and its console.
	HTTP string `json:"http"`
	// Up reports that some member reaches it.
	Up bool `json:"up"`
	// Vitals is nil if the node that judged has no recent report of it.
	Vitals *Vitals `json:"vitals,omitempty"`
}

// Vitals are what a member reports of its process and its machine.
type Vitals struct {
	Version       string  `json:"version"`
	UptimeSeconds float64 `json:"uptime_seconds"`
	// ClockOffsetSeconds is how far its clock is ahead of the median of all members.
	ClockOffsetSeconds float64 `json:"clock_offset_seconds"`
	// DiskUsedBytes is the size of its store. DiskFreeBytes and DiskTotalBytes are those
	// of the file system, -1 if unknown. With less than DiskFloorBytes free, the node
	// refuses new values.
	DiskUsedBytes  int64 `json:"disk_used_bytes"`
	DiskFreeBytes  int64 `json:"disk_free_bytes"`
	DiskTotalBytes int64 `json:"disk_total_bytes"`
	DiskFloorBytes int64 `json:"disk_floor_bytes"`
	// VerifiedSecondsAgo is the time since its last complete scrub began, or nil if there was none.
	VerifiedSecondsAgo *float64 `json:"verified_seconds_ago,omitempty"`
}

// History is the client traffic of the last hour, as the nodes keep it in memory.
type History struct {
	// Start is when the first step began, by the clock of the node that was asked.
	Start       Time    `json:"start"`
	StepSeconds float64 `json:"step_seconds"`
	// Cluster is the traffic of all Nodes together.
	Cluster Traffic `json:"cluster"`
	// Nodes has the requests that clients sent to each member, by name.
	Nodes map[string]Traffic `json:"nodes"`
}

// Traffic has a value for each step of a [History], oldest first. A value is nil where
// nothing is known, and a latency also where there was no request.
type Traffic struct {
	// Reads, Writes and Errors are requests per second. Errors are those of the reads and
	// writes that were answered with a status of 500 or more.
	Reads  []*float64 `json:"reads"`
	Writes []*float64 `json:"writes"`
	Errors []*float64 `json:"errors"`
	// P50MS and P99MS are percentiles of the latency of single-key requests, in milliseconds.
	P50MS []*float64 `json:"p50_ms"`
	P99MS []*float64 `json:"p99_ms"`
}

// Events are the latest things that happened in a cluster, newest first.
type Events struct {
	Events []Event `json:"events"`
}

// Event is one thing that happened.
type Event struct {
	// At is by the clock of the node that was asked.
	At   Time      `json:"at"`
	Kind EventKind `json:"kind"`
	// Text is one sentence for people.
	Text string `json:"text"`
}

// EventKind says what an [Event] is about.
type EventKind string

// The kinds of events.
const (
	// EventMember: a member joined, started, stopped, left or was removed.
	EventMember EventKind = "member"
	// EventFault: a warning or a critical finding began.
	EventFault EventKind = "fault"
	// EventRepair: such a finding ended, or copies were repaired.
	EventRepair EventKind = "repair"
	// EventOperator: somebody changed something through the API.
	EventOperator EventKind = "operator"
)

// Health asks any node what is wrong with the cluster.
func (c *Client) Health(ctx context.Context) (*Health, error) {
	return ask[Health](ctx, c, &call{op: "health", method: http.MethodGet, path: "/v1/health"})
}

// History asks any node for the traffic of the last hour.
func (c *Client) History(ctx context.Context) (*History, error) {
	return ask[History](ctx, c, &call{op: "history", method: http.MethodGet, path: "/v1/history"})
}

// Events asks any node what has happened lately.
func (c *Client) Events(ctx context.Context) (*Events, error) {
	return ask[Events](ctx, c, &call{op: "events", method: http.MethodGet, path: "/v1/events"})
}
