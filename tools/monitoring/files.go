package monitoring

import (
	"bytes"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"starling/server/catalogue"
)

// Files renders all generated files, keyed by their path relative to the repository root.
func Files() (map[string][]byte, error) {
	files := map[string][]byte{
		"docs/reference/metrics.md":        reference(),
		"docs/runbooks/README.md":          runbookIndex(),
		"deploy/monitoring/rules.yml":      Rules(DefaultTiming()),
		"deploy/monitoring/rules_test.yml": RuleTests("rules.yml", Alerts()),
	}

	for _, d := range Dashboards() {
		text, err := d.JSON()
		if err != nil {
			return nil, fmt.Errorf("monitoring: dashboard %s: %w", d.UID, err)
		}
		files["deploy/monitoring/grafana/dashboards/"+d.UID+".json"] = text
	}
	return files, nil
}

const generatedNotice = "Rendered by \"make monitoring\" from tools/monitoring: change it there."

// runbookIndex renders docs/runbooks/README.md.
func runbookIndex() []byte {
	var b bytes.Buffer
	fmt.Fprintf(&b, "<!-- %s -->\n# What to do when an alert fires\n\n", generatedNotice)
	b.WriteString(
		"A critical alert means that clients are affected or that data may be lost, and should page the\n" +
			"on-call engineer. A warning can wait for working hours. When several fire at once, start with the\n" +
			"first finding of `starling doctor`. The alerts' expressions are in `deploy/monitoring/rules.yml`.\n\n" +
			"| alert | severity | what it says |\n" +
			"|---|---|---|\n")

	for _, a := range Alerts() {
		fmt.Fprintf(&b, "| [%s](%s.md) | %s | %s |\n", a.Name, a.Name, a.Severity, withoutLabels(a.Summary))
	}
	return b.Bytes()
}

var labelValue = regexp.MustCompile(`\{\{ \$labels\.([a-z]+) \}\}`)

// withoutLabels replaces the label references in a summary with generic placeholders.
func withoutLabels(summary string) string { return labelValue.ReplaceAllString(summary, "*$1*") }

// reference renders docs/reference/metrics.md.
func reference() []byte {
	used := usage()
	var b bytes.Buffer
	fmt.Fprintf(&b, "<!-- %s -->\n# Metrics\n\n", generatedNotice)

	b.WriteString(`Every node serves these at ` + "`GET /metrics`" + `, in the Prometheus text format or as OpenMetrics,
whichever the scraper asks for. Keys are never labels. A scraper without rights on a bucket gets
[an alias](../operate/monitoring.md#finding-the-source-of-load) for its name.

Histograms have classic buckets, and native ones for scrapers that ask for them;
` + "`starling_store_wal_fsync_seconds`" + ` has only classic buckets. The duration of a request that carries
a W3C ` + "`traceparent`" + ` header has the trace as its exemplar, if the scraper uses OpenMetrics.

With ` + "`scrape_native_histograms: true`" + ` (Prometheus 3; in Prometheus 2 the feature flag
` + "`native-histograms`" + `) Prometheus stores each histogram as one native series and drops its classic
ones: queries of the series that end in _bucket, _sum and _count then silently return nothing. The
shipped rules and panels work either way. In your own queries, select both kinds as they do, or set
` + "`always_scrape_classic_histograms: true`" + `.

Most failure counters are exposed at 0 from the start, so that a short outage has a rate. A node
exposes 20 series for each peer, and one for each finding about it, until the peer is removed.

The names, labels and help texts are part of the interface. A name includes its unit, if it has one.
[deploy/monitoring](../../deploy/monitoring/README.md) has rules, alerts and dashboards that use
them; the last column says which.

| name | type | labels | what it is | used by |
|---|---|---|---|---|
`)

	for _, m := range catalogue.All() {
		fmt.Fprintf(&b, "| `%s` | %s | %s | %s | %s |\n",
			m.Name, m.Type, code(m.Labels),
			strings.ReplaceAll(m.Help, "|", "\\|"), strings.Join(used[m.Name], ", "))
	}

	b.WriteString("\n## The process\n\n" +
		"Nodes also expose Go runtime metrics (`go_`) and, where the system supports them, process metrics\n" +
		"(`process_`). The rules and dashboards use these:\n\n" +
		"| name | type | what it is | used by |\n" +
		"|---|---|---|---|\n")

	for _, m := range catalogue.Runtime() {
		fmt.Fprintf(&b, "| `%s` | %s | %s | %s |\n", m.Name, m.Type, m.Help, strings.Join(used[m.Name], ", "))
	}

	return b.Bytes()
}

func code(names []string) string {
	quoted := make([]string, len(names))
	for i, n := range names {
		quoted[i] = "`" + n + "`"
	}
	return strings.Join(quoted, ", ")
}

// usage maps each metric to the alerts and dashboards that use it, directly or through a recording
// rule.
func usage() map[string][]string {
	used := make(map[string][]string)
	add := func(user, expr string) {
		for _, name := range metricsInQuery(expr) {
			if !slices.Contains(used[name], user) {
				used[name] = append(used[name], user)
			}
		}
	}

	for _, a := range Alerts() {
		add("["+a.Name+"](../runbooks/"+a.Name+".md)", a.Expr)
	}

	for _, d := range Dashboards() {
		for _, p := range d.Panels() {
			for _, q := range p.Queries {
				add(d.Name, q.Expr)
			}
		}
	}

	return used
}

var (
	nameInQuery = regexp.MustCompile(`[a-zA-Z_:][a-zA-Z0-9_:]*`)
	inQuotes    = regexp.MustCompile(`"[^"]*"`)
)

// metricsInQuery returns the names of the metrics that a query depends on. It maps histogram series
// to their metric and expands recording rules.
func metricsInQuery(expr string) (names []string) {
	for _, word := range nameInQuery.FindAllString(inQuotes.ReplaceAllString(expr, ""), -1) {
		if i := slices.IndexFunc(Records(), func(r Record) bool { return r.Name == word }); i >= 0 {
			names = append(names, metricsInQuery(Records()[i].Expr)...)
		} else if m, ok := catalogue.Lookup(word); ok {
			names = append(names, m.Name)
		}
	}
	return names
}
