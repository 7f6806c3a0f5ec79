package clustercmd

import (
	"fmt"
	"slices"
	"strings"

	"starling/client/admin"
	"starling/cmd/internal/cli"
	"starling/internal/words"
)

// checklistItem is one requirement of the production checklist. It is met if check reports no
// problem and none of the named health findings is active.
type checklistItem struct {
	name, requirement string
	check             func(*clusterState) (problem string) // may be nil
	findings          []string
}

// checklist is the production checklist. A test checks that docs/operate/deploy.md lists the same
// items.
var checklist = []checklistItem{
	{"health", "All members are up, and there is no fault.", (*clusterState).checkHealth, nil},
	{"copies", "Every value has at least three replicas.", (*clusterState).checkReplicas, []string{"FewCopies"}},
	{"zones", "The members are spread over at least three zones.", (*clusterState).checkZones, nil},
	{
		"durability",
		"Writes are synced to disk, and all repair mechanisms are enabled.",
		nil,
		[]string{"UnsafeSettings"},
	},
	{
		"security",
		"TLS and credentials are required, and no audit log reports an error.",
		settingIsNot("security", "off"),
		[]string{"Insecure", "AuditFailing", "RevocationPending"},
	},
	{
		"certificates",
		"No certificate is unusable or about to expire.",
		nil,
		[]string{"CertificateExpiring", "CertificateMismatch", "CertificateUnusable", "CertificateRefused"},
	},
	{
		"backups",
		"Backups are scheduled, and neither failing nor overdue.",
		settingIsNot("backup_every", "0s"),
		[]string{"BackupKeyMissing", "BackupFailing", "BackupOverdue"},
	},
	{
		"draining",
		"A stopping node gives load balancers time to redirect traffic.",
		settingIsNot("drain_delay", "0s"),
		nil,
	},
	{"disks", "No disk is slow or low on space.", nil, []string{"DiskFull", "DiskSpaceLow", "DiskSlow"}},
	{"clocks", "The clocks agree.", nil, []string{"ClockSkew"}},
	{
		"descriptors",
		"There are file descriptors for all connections.",
		nil,
		[]string{"ConnectionsLimited", "FileDescriptorsLow"},
	},
	{
		"uniformity",
		"All members have the same release and settings.",
		nil,
		[]string{"VersionsDiffer", "SettingsDiffer"},
	},
}

// checklistResult is the result of evaluating one checklistItem.
type checklistResult struct {
	Name        string `json:"name"`
	Requirement string `json:"wants"`
	Met         bool   `json:"met"`
	// Reason explains why the item is not met. It is empty if the item is met.
	Reason string `json:"why,omitempty"`
}

// clusterState holds the data that the checklist is evaluated against.
type clusterState struct {
	health  *admin.Health
	cluster *admin.Cluster
	nodes   map[string]*admin.Node // by name; only members that responded
}

// evaluateChecklist evaluates every item. An item that cannot be checked counts as not met.
func (s *clusterState) evaluateChecklist() (results []checklistResult) {
	unreported := s.memberNames(func(n admin.NodeHealth) bool { return n.Vitals == nil })
	for _, item := range checklist {
		var reasons []string
		if item.check != nil {
			if problem := item.check(s); problem != "" {
				reasons = append(reasons, problem)
			}
		}

		for _, f := range s.health.Findings {
			if slices.Contains(item.findings, f.Name) {
				reasons = append(reasons, f.Summary)
			}
		}

		if reasons == nil && item.findings != nil && unreported != nil {
			reasons = append(reasons, "There is no report from "+words.List(unreported)+".")
		}

		results = append(results, checklistResult{
			Name:        item.name,
			Requirement: item.requirement,
			Met:         reasons == nil,
			Reason:      strings.Join(reasons, " "),
		})
	}

	return results
}

func (s *clusterState) memberNames(match func(admin.NodeHealth) bool) (names []string) {
	for _, n := range s.health.Nodes {
		if match(n) {
			names = append(names, n.Name)
		}
	}
	return names
}

func (s *clusterState) checkHealth() string {
	if s.health.Healthy {
		return ""
	}
	return "See the findings above."
}

func (s *clusterState) checkReplicas() string {
	if s.cluster.Replicas >= 3 {
		return ""
	}
	return fmt.Sprintf("replicas is %d; it can only be raised by creating a new cluster.", s.cluster.Replicas)
}

func (s *clusterState) checkZones() string {
	zones := map[string][]string{}
	for _, m := range currentMembers(s.cluster.Members) {
		zones[m.Zone] = append(zones[m.Zone], m.Name)
	}

	switch {
	case zones[""] != nil:
		return "zone is not set on " + words.List(zones[""]) + "."
	case len(zones) < 3:
		return "The members span only " + words.Count(len(zones), "zone") + "."
	}
	return ""
}

// settingIsNot returns a check that fails if the named setting has the value bad on any member. It
// also fails for a member whose release does not have the setting.
func settingIsNot(name, bad string) func(*clusterState) string {
	return func(e *clusterState) string {
		unreachable := e.memberNames(func(n admin.NodeHealth) bool { return e.nodes[n.Name] == nil })
		if unreachable != nil {
			return "The settings of " + words.List(unreachable) + " could not be fetched."
		}

		offenders := e.memberNames(func(n admin.NodeHealth) bool {
			value := e.nodes[n.Name].Setting(name)
			return value == bad || value == ""
		})
		if offenders == nil {
			return ""
		}
		return fmt.Sprintf("%s is %s on %s.", name, bad, words.List(offenders))
	}
}

// addChecklist appends the checklist results, with the reason for each item that is not met.
func addChecklist(l *cli.Lines, results []checklistResult) {
	if len(results) > 0 {
		l.Add(cli.Plain, "")
		l.Add(cli.Bold, "Production checklist")
	}

	for _, p := range results {
		if p.Met {
			l.Add(cli.Plain, "  ok  %-13s %s", p.Name, p.Requirement)
			continue
		}
		l.Add(cli.Amber, "  NO  %-13s %s", p.Name, p.Requirement)
		l.Add(cli.Plain, "      %-13s %s", "", p.Reason)
	}
}
