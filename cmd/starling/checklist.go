package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"starling/client"
	"starling/internal/words"
)

var errNotForProduction = errors.New("the cluster is not ready for production")

// point is one line of the production checklist. It is met if its check has no objection
// and none of its findings is raised.
type point struct {
	name, wants string
	check       func(*evidence) (objection string) // may be nil
	findings    []string
}

// checklist is also in docs/deploy.md; a test keeps the two equal.
var checklist = []point{
	{"health", "All members are up, and there is no fault.", (*evidence).faults, nil},
	{"copies", "Every value has at least three copies.", (*evidence).copies, []string{"FewCopies"}},
	{"zones", "The members are spread over at least three zones.", (*evidence).zones, nil},
	{"durability", "Writes are synced to disk, and all repair is on.", nil, []string{"UnsafeSettings"}},
	{"security", "TLS and credentials are required, and no audit log reports an error.", settingIsNot("security", "off"), []string{"Insecure", "AuditFailing"}},
	{"certificates", "No certificate is unusable or about to expire.", nil, []string{"CertificateExpiring", "CertificateUnusable", "CertificateRefused"}},
	{"backups", "Backups are scheduled, and neither failing nor overdue.", settingIsNot("backup_every", "0s"), []string{"BackupFailing", "BackupOverdue"}},
	{"draining", "A delay is set for load balancers to notice a stop.", settingIsNot("drain_delay", "0s"), nil},
	{"disks", "Every disk has room, and keeps up.", nil, []string{"DiskFull", "DiskSpaceLow", "DiskSlow"}},
	{"clocks", "The clocks agree.", nil, []string{"ClockSkew"}},
	{"descriptors", "There are file descriptors for all connections.", nil, []string{"ConnectionsLimited", "FileDescriptorsLow"}},
	{"uniformity", "All members have the same release and settings.", nil, []string{"VersionsDiffer", "SettingsDiffer"}},
}

// pointDoc is the outcome of a point.
type pointDoc struct {
	Name  string `json:"name"`
	Wants string `json:"wants"`
	Met   bool   `json:"met"`
	// Why is missing if the point is met.
	Why string `json:"why,omitempty"`
}

// evidence is what the checklist is judged by.
type evidence struct {
	health  *client.Health
	cluster *client.Cluster
	nodes   map[string]*client.Node // of the members that answered, by name
}

// verify goes through the checklist. What cannot be checked is not met.
func (e *evidence) verify() (docs []pointDoc) {
	silent := e.members(func(n client.NodeHealth) bool { return n.Vitals == nil })
	for _, p := range checklist {
		var why []string
		if p.check != nil {
			if objection := p.check(e); objection != "" {
				why = append(why, objection)
			}
		}
		for _, f := range e.health.Findings {
			if slices.Contains(p.findings, f.Name) {
				why = append(why, f.Summary)
			}
		}
		if why == nil && p.findings != nil && silent != nil {
			why = append(why, "There is no report from "+words.List(silent)+".")
		}
		docs = append(docs, pointDoc{Name: p.name, Wants: p.wants, Met: why == nil, Why: strings.Join(why, " ")})
	}
	return docs
}

func (e *evidence) members(match func(client.NodeHealth) bool) (names []string) {
	for _, n := range e.health.Nodes {
		if match(n) {
			names = append(names, n.Name)
		}
	}
	return names
}

func (e *evidence) faults() string {
	if e.health.Healthy {
		return ""
	}
	return "See the findings."
}

func (e *evidence) copies() string {
	if e.cluster.Replicas >= 3 {
		return ""
	}
	return fmt.Sprintf("replicas is %d; only a new cluster can have more.", e.cluster.Replicas)
}

func (e *evidence) zones() string {
	zones := map[string][]string{}
	for _, m := range remaining(e.cluster.Members) {
		zones[m.Zone] = append(zones[m.Zone], m.Name)
	}
	switch {
	case zones[""] != nil:
		return "zone is not set at " + words.List(zones[""]) + "."
	case len(zones) < 3:
		return "They are in " + words.Count(len(zones), "zone") + "."
	}
	return ""
}

// settingIsNot objects to one value of a setting. A release without the setting counts as having it.
func settingIsNot(name, bad string) func(*evidence) string {
	return func(e *evidence) string {
		if unasked := e.members(func(n client.NodeHealth) bool { return e.nodes[n.Name] == nil }); unasked != nil {
			return words.List(unasked) + " cannot be asked from here."
		}
		at := e.members(func(n client.NodeHealth) bool {
			value := e.nodes[n.Name].Setting(name)
			return value == bad || value == ""
		})
		if at == nil {
			return ""
		}
		return fmt.Sprintf("%s is %s at %s.", name, bad, words.List(at))
	}
}

// checklist adds the points, and why they are not met.
func (l *lines) checklist(points []pointDoc) {
	if len(points) > 0 {
		l.add(plain, "")
		l.add(bold, "Production checklist")
	}
	for _, p := range points {
		if p.Met {
			l.add(plain, "  ok  %-13s %s", p.Name, p.Wants)
			continue
		}
		l.add(amber, "  NO  %-13s %s", p.Name, p.Wants)
		l.add(plain, "      %-13s %s", "", p.Why)
	}
}
