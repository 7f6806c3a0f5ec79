package monitoring

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"starling/client/admin"
	"starling/server/health/diagnosis"
)

// Alert severities; see the package documentation.
const (
	Critical = "critical"
	Warning  = "warning"
)

// Alert is a Prometheus alerting rule. Its runbook explains what it means and what to do.
type Alert struct {
	Name, Severity string
	For            time.Duration
	Expr           string
	// Summary is one line; it may use $labels.
	Summary string
	// Fires and Silent are promtool test cases in which the alert does and does not fire.
	Fires, Silent Case
}

// Case is a promtool test case: input series and the expected alert.
type Case struct {
	// Series holds pairs of a series name and its values, one per minute, in promtool's notation.
	Series []string
	// At is the time at which the alert is evaluated.
	At time.Duration
	// Labels are the expected labels of the alert, excluding its name and severity.
	Labels map[string]string
}

// Runbook returns the repository path of the alert's runbook.
func (a Alert) Runbook() string { return "docs/runbooks/" + a.Name + ".md" }

// expandSummary returns the summary with the label values substituted.
func (a Alert) expandSummary(labels map[string]string) string {
	s := a.Summary
	for name, value := range labels {
		s = strings.ReplaceAll(s, "{{ $labels."+name+" }}", value)
	}
	return s
}

// Alerts returns all alerts in the order in which an operator should check them. The nodes evaluate
// their own health, so most alerts simply forward one kind of finding.
func Alerts() []Alert {
	all := slices.Clone(scrapeAlerts)
	for _, k := range diagnosis.Kinds {
		if k.Alert != "" {
			all = append(all, findingAlert(k))
		}
	}
	return all
}

// findingAlert returns the alert for a kind of finding. It fires once per finding, regardless of
// how many nodes report it.
func findingAlert(k *diagnosis.Kind) Alert {
	finding := func(node, name string) string {
		return nodeSeries("starling_finding", node, `finding="`+name+`"`,
			`subject="n3"`, `severity="`+string(k.Severity)+`"`)
	}

	at := k.For + time.Minute
	duration := fmt.Sprintf("1x%d", at/time.Minute)
	a := Alert{
		Name:     k.Name,
		Severity: Warning,
		For:      k.For,
		Expr:     `max by (cluster, subject) (starling_finding{finding="` + k.Name + `",severity!="note"})`,
		Summary:  strings.ReplaceAll(k.Alert, "SUBJECT", "{{ $labels.subject }}"),
		Fires: Case{
			At:     at,
			Labels: inCluster("subject", "n3"),
			Series: []string{finding(n1, k.Name), duration, finding(n2, k.Name), duration},
		},
		Silent: Case{
			At: at,
			Series: []string{finding(n1, k.Name), "1 stale", finding(n1, "Another"), duration,
				nodeSeries("starling_finding", n2, `finding="`+k.Name+`"`, `severity="note"`), duration},
		},
	}

	if k.Severity == admin.Critical {
		a.Severity = Critical
	}
	return a
}

// scrapeAlerts cover the one failure that nodes cannot detect: Prometheus being unable to scrape
// them.
var scrapeAlerts = []Alert{
	{
		Name:     "NothingScraped",
		Severity: Critical,
		For:      5 * time.Minute,
		Expr:     `absent(up{job="starling"})`,
		Summary:  "Prometheus has no Starling node to scrape",
		Fires: Case{
			At:     6 * time.Minute,
			Labels: map[string]string{"job": "starling"},
			Series: []string{`up{job="other"}`, "1x6"},
		},
		Silent: Case{At: 6 * time.Minute, Series: []string{nodeSeries("up", n1), "1x6"}},
	},
	{
		Name:     "ClusterUnreachable",
		Severity: Critical,
		// Findings disappear with the last node, so after a critical finding this alert takes over
		// without its usual delay of a minute. If the targets disappear too, it lasts until
		// NothingScraped fires. The offset keeps a new Prometheus from firing on its first scrape.
		Expr: `max by (cluster) (max_over_time(up{job="starling"}[1m])) == 0
  and on (cluster) up{job="starling"} offset 1m
or max by (cluster) (max_over_time(starling_finding{severity="critical"}[10m]))
  unless on (cluster) up{job="starling"} == 1`,
		Summary: "Prometheus cannot scrape any node of {{ $labels.cluster }}",
		Fires: Case{
			At:     2 * time.Minute,
			Labels: inCluster(),
			Series: []string{nodeSeries("up", n1), "0x2", nodeSeries("up", n2), "0x2"},
		},
		Silent: Case{
			At:     2 * time.Minute,
			Series: []string{nodeSeries("up", n1), "0x2", nodeSeries("up", n2), "1x2"},
		},
	},
	{
		Name:     "NodeNotScraped",
		Severity: Warning,
		For:      5 * time.Minute,
		Expr: `up{job="starling"} == 0
and on (cluster) up{job="starling"} == 1
unless on (cluster) starling_finding{finding=~"ZoneDown|NodeDown|NodeStopped|DataDirectory.*|FileDescriptorsLow|ProcessPauses"}`,
		Summary: "Prometheus cannot scrape {{ $labels.instance }}, although the cluster reports no node as down",
		Fires: Case{
			At:     6 * time.Minute,
			Labels: inCluster("instance", "n1", "job", "starling"),
			Series: []string{
				nodeSeries("up", n1), "0x6", nodeSeries("up", n2), "1x6"},
		},
		Silent: Case{
			At: 6 * time.Minute,
			Series: []string{
				nodeSeries("up", n1), "0x6", nodeSeries("up", n2), "1x6",
				nodeSeries("starling_finding", n2, `finding="NodeDown"`, `subject="n1"`), "1x6"},
		},
	},
}

// Labels for the test cases: two nodes of one cluster.
const (
	n1 = `cluster="c",instance="n1",job="starling"`
	n2 = `cluster="c",instance="n2",job="starling"`
)

// nodeSeries returns the name of a node's series with any extra labels.
func nodeSeries(name, node string, extra ...string) string {
	return name + "{" + strings.Join(append([]string{node}, extra...), ",") + "}"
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
