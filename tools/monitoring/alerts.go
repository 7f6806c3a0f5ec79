package monitoring

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"starling/client"
	"starling/server/health/diagnosis"
)

// Severities; see the package's doc.
const (
	Critical = "critical"
	Warning  = "warning"
)

// Alert is an alerting rule. What it means and what to do stands in its runbook.
type Alert struct {
	Name, Severity string
	For            time.Duration
	Expr           string
	// Summary is one line; it may use $labels.
	Summary string
	// Fires and Silent are cases for promtool.
	Fires, Silent Case
}

// Case is a history of series and what follows from it.
type Case struct {
	// Series has pairs of a series and its values, a minute apart, in promtool's
	// notation.
	Series []string
	// At is when the alert is looked for.
	At time.Duration
	// Labels are those of the alert, but for its name and severity.
	Labels map[string]string
}

// Runbook is the page about the alert, a path in the repository.
func (a Alert) Runbook() string { return "docs/runbooks/" + a.Name + ".md" }

// summaryOf is the summary with the labels filled in.
func (a Alert) summaryOf(labels map[string]string) string {
	s := a.Summary
	for name, value := range labels {
		s = strings.ReplaceAll(s, "{{ $labels."+name+" }}", value)
	}
	return s
}

// Alerts are all of them, in the order in which somebody would look. The nodes judge, and
// each kind of finding has an alert that passes their judgement on.
func Alerts() []Alert {
	all := slices.Clone(scrapeAlerts)
	for _, k := range diagnosis.Kinds {
		if k.Alert != "" {
			all = append(all, alertOf(k))
		}
	}
	return all
}

// alertOf fires once for a finding, however many nodes report it.
func alertOf(k *diagnosis.Kind) Alert {
	finding := func(node, name string) string {
		return of("starling_finding", node, `finding="`+name+`"`, `subject="n3"`, `severity="`+string(k.Severity)+`"`)
	}
	at := k.For + time.Minute
	lasting := fmt.Sprintf("1x%d", at/time.Minute)
	a := Alert{
		Name: k.Name, Severity: Warning, For: k.For,
		Expr:    `max by (cluster, subject) (starling_finding{finding="` + k.Name + `",severity!="note"})`,
		Summary: strings.ReplaceAll(k.Alert, "SUBJECT", "{{ $labels.subject }}"),
		Fires:   Case{At: at, Labels: inCluster("subject", "n3"), Series: []string{finding(n1, k.Name), lasting, finding(n2, k.Name), lasting}},
		Silent: Case{At: at, Series: []string{finding(n1, k.Name), "1 stale", finding(n1, "Another"), lasting,
			of("starling_finding", n2, `finding="`+k.Name+`"`, `severity="note"`), lasting}},
	}
	if k.Severity == client.Critical {
		a.Severity = Critical
	}
	return a
}

// scrapeAlerts are about what no node can know: that Prometheus does not hear it.
var scrapeAlerts = []Alert{
	{
		Name: "NothingScraped", Severity: Critical, For: 5 * time.Minute,
		Expr:    `absent(up{job="starling"})`,
		Summary: "Prometheus has no Starling node to scrape",
		Fires:   Case{At: 6 * time.Minute, Labels: map[string]string{"job": "starling"}, Series: []string{`up{job="other"}`, "1x6"}},
		Silent:  Case{At: 6 * time.Minute, Series: []string{of("up", n1), "1x6"}},
	},
	{
		Name: "ClusterUnreachable", Severity: Critical, For: time.Minute,
		Expr:    `max by (cluster) (up{job="starling"}) == 0`,
		Summary: "No node of {{ $labels.cluster }} answers Prometheus",
		Fires:   Case{At: 2 * time.Minute, Labels: inCluster(), Series: []string{of("up", n1), "0x2", of("up", n2), "0x2"}},
		Silent:  Case{At: 2 * time.Minute, Series: []string{of("up", n1), "0x2", of("up", n2), "1x2"}},
	},
	{
		Name: "NodeNotScraped", Severity: Warning, For: 5 * time.Minute,
		Expr: `up{job="starling"} == 0
and on (cluster) up{job="starling"} == 1
unless on (cluster) starling_finding{finding=~"NodeDown|NodeStopped|DataDirectory.*|FileDescriptorsLow|ProcessStandstill"}`,
		Summary: "Prometheus cannot scrape {{ $labels.instance }}, although the cluster misses no node",
		Fires: Case{At: 6 * time.Minute, Labels: inCluster("instance", "n1", "job", "starling"), Series: []string{
			of("up", n1), "0x6", of("up", n2), "1x6"}},
		Silent: Case{At: 6 * time.Minute, Series: []string{
			of("up", n1), "0x6", of("up", n2), "1x6", of("starling_finding", n2, `finding="NodeDown"`, `subject="n1"`), "1x6"}},
	},
}

// Labels of the cases: two nodes of one cluster.
const (
	n1 = `cluster="c",instance="n1",job="starling"`
	n2 = `cluster="c",instance="n2",job="starling"`
)

// of is a series of a node; more are further labels.
func of(name, node string, more ...string) string {
	return name + "{" + strings.Join(append([]string{node}, more...), ",") + "}"
}

func inCluster(more ...string) map[string]string {
	return labels(append([]string{"cluster", "c"}, more...))
}

func labels(pairs []string) map[string]string {
	m := make(map[string]string)
	for i := 0; i < len(pairs); i += 2 {
		m[pairs[i]] = pairs[i+1]
	}
	return m
}
