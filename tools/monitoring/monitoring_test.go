package monitoring

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// root is the top of the repository.
const root = "../.."

var update = flag.Bool("update", false, "write the rendered files")

// The checked-in files match this package's output, and no obsolete files remain.
func TestFilesAreRendered(t *testing.T) {
	files, err := Files()
	if err != nil {
		t.Fatal(err)
	}

	for name, want := range files {
		if *update {
			write(t, filepath.Join(root, name), want)
		}
		got, err := os.ReadFile(filepath.Join(root, name))
		if err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s is not what is rendered (%v): run make monitoring", name, err)
		}
	}

	for _, dir := range []string{"deploy/monitoring", "docs"} {
		err := filepath.WalkDir(filepath.Join(root, dir), func(path string, d fs.DirEntry, err error) error {
			if err != nil || d.IsDir() {
				return err
			}
			text, err := os.ReadFile(path)
			rel, relErr := filepath.Rel(root, path)
			if files[filepath.ToSlash(rel)] == nil && bytes.Contains(text, []byte(generatedNotice)) {
				t.Errorf("%s is no longer rendered: remove it", rel)
			}
			return errors.Join(err, relErr)
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}

// Alerts and runbooks correspond one to one. Each runbook describes its rule correctly, and names
// only existing panels.
func TestRunbooks(t *testing.T) {
	pages, err := filepath.Glob(filepath.Join(root, "docs/runbooks/*.md"))
	if err != nil {
		t.Fatal(err)
	}

	var titles []string
	for _, d := range Dashboards() {
		for _, p := range d.Panels() {
			titles = append(titles, p.Title)
		}
	}

	alerts := Alerts()
	named := 0
	for _, page := range pages {
		name := strings.TrimSuffix(filepath.Base(page), ".md")
		i := slices.IndexFunc(alerts, func(a Alert) bool { return a.Name == name })
		if i < 0 && name != "README" {
			t.Errorf("%s has no matching alert", page)
		}
	}

	for _, a := range alerts {
		text, err := os.ReadFile(filepath.Join(root, a.Runbook()))
		if err != nil {
			t.Errorf("%s has no runbook: %v", a.Name, err)
			continue
		}

		wrong, panels := checkRunbook(a, string(text), titles)
		for _, w := range wrong {
			t.Errorf("the runbook %s %s", a.Runbook(), w)
		}
		named += panels
	}

	if named < 10 {
		t.Errorf("only %d panels are named: has the mark changed?", named)
	}
}

// checkRunbook reports the errors in an alert's runbook, and counts the panels that it names
// between asterisks.
func checkRunbook(a Alert, text string, titles []string) (wrong []string, panels int) {
	wait := "at once"
	if a.For > 0 {
		wait = "after " + seconds(a.For)
	}

	for _, part := range []string{
		fmt.Sprintf("# %s\n\n%s. Severity: **%s**; it fires %s.\n", a.Name, withoutLabels(a.Summary), a.Severity, wait),
		"\n## What it means\n\n", "\n## What to do\n\n1. ", "\n2. ",
	} {
		// A line may be wrapped at any space.
		if !regexp.MustCompile(strings.ReplaceAll(regexp.QuoteMeta(part), " ", `\s`)).MatchString(text) {
			wrong = append(wrong, "is stale. It must have:\n"+part)
		}
	}

	_, steps, _ := strings.Cut(text, "\n## What to do\n")
	for i, part := range strings.Split(strings.Join(strings.Fields(steps), " "), "*") {
		if i%2 == 0 {
			continue
		}
		panels++
		if !slices.Contains(titles, part) {
			wrong = append(wrong, fmt.Sprintf("names a panel %q, which no dashboard has", part))
		}
	}

	return wrong, panels
}

// checkRunbook detects each kind of error.
func TestCheckRunbook(t *testing.T) {
	a := Alert{
		Name:     "A",
		Severity: Warning,
		For:      time.Minute,
		Summary:  "{{ $labels.instance }} is down",
	}

	const good = "# A\n\n*instance* is down. Severity: **warning**; it fires after 1m.\n\n## What it means\n\n" +
		"It is.\n\n" +
		"## What to do\n\n1. Look at *Hints\n   kept*.\n2. Start it.\n"

	for _, tt := range []struct{ old, new, want string }{
		{"", "", ""},
		{"it fires", "it\nfires", ""},
		{"warning", "critical", "Severity: **warning**"},
		{"kept", "lost", `a panel "Hints lost"`},
		{"2. Start it.\n", "", "2. "},
	} {
		wrong, panels := checkRunbook(a, strings.Replace(good, tt.old, tt.new, 1), []string{"Hints kept"})
		got := strings.Join(wrong, "; ")
		if panels != 1 || !strings.Contains(got, tt.want) || (tt.want == "") != (got == "") {
			t.Errorf("%q for %q: %q, %d panels", tt.new, tt.old, got, panels)
		}
	}
}

// Every alert has a summary, and every panel has a description and a unit.
func TestAlertsAndPanelsHaveDescriptions(t *testing.T) {
	alerts := Alerts()
	if len(alerts) < 14 {
		t.Errorf("%d alerts", len(alerts))
	}

	names := make(map[string]bool)
	for _, a := range alerts {
		if names[a.Name] {
			t.Errorf("two alerts are called %s", a.Name)
		}

		names[a.Name] = true
		if a.Severity != Critical && a.Severity != Warning || a.Summary == "" {
			t.Errorf("%s: severity %q, summary %q", a.Name, a.Severity, a.Summary)
		}

		rest := labelValue.ReplaceAllString(a.Summary, "")
		if strings.Contains(rest, "{{") || strings.Contains(a.expandSummary(a.Fires.Labels), "{{") {
			t.Errorf("%s: the summary uses something that the case's labels do not have: %s", a.Name, a.Summary)
		}

		for _, c := range []Case{a.Fires, a.Silent} {
			if len(c.Series) == 0 || len(c.Series)%2 != 0 || c.At == 0 {
				t.Errorf("%s: a case with %d texts at %v", a.Name, len(c.Series), c.At)
			}
		}
	}

	for _, d := range Dashboards() {
		titles := make(map[string]bool)
		for _, p := range d.Panels() {
			if len(p.Description) < 15 || p.Unit == "" || len(p.Queries) == 0 ||
				titles[p.Title] || p.Width < 4 || p.Width > 24 {
				t.Errorf("%s, panel %q (twice: %v): description %q, unit %q, %d queries, %d wide",
					d.Name, p.Title, titles[p.Title], p.Description, p.Unit, len(p.Queries), p.Width)
			}

			titles[p.Title] = true
			for _, q := range p.Queries {
				if q.Legend == "" && p.Kind != "table" {
					t.Errorf("%s, panel %q: a line without a name", d.Name, p.Title)
				}
			}
		}
	}
}

// Every recording rule is used by some query.
func TestEveryRecordIsUsed(t *testing.T) {
	var queries []string
	for _, a := range Alerts() {
		queries = append(queries, a.Expr)
	}

	for _, d := range Dashboards() {
		for _, p := range d.Panels() {
			for _, q := range p.Queries {
				queries = append(queries, q.Expr)
			}
		}
	}

	for _, r := range Records() {
		if !strings.Contains(strings.Join(queries, "\n"), r.Name) {
			t.Errorf("no alert or panel uses %s", r.Name)
		}
	}
}

// TestDashboardJSON checks the parts of Grafana's format that the dashboards rely on.
func TestDashboardJSON(t *testing.T) {
	for _, d := range Dashboards() {
		text, err := d.JSON()
		if err != nil {
			t.Fatal(err)
		}

		var doc struct {
			UID        string
			Templating struct{ List []struct{ Name, Type string } }
			Panels     []struct {
				ID                       int
				Type, Title, Description string
				Datasource               struct{ UID string }
				GridPos                  struct{ X, Y, W, H int }
				Targets                  []struct{ Expr string }
				FieldConfig              struct{ Defaults struct{ Unit string } }
			}
		}

		if err := json.Unmarshal(text, &doc); err != nil {
			t.Fatal(err)
		}
		if len(doc.Templating.List) < 2 || doc.Templating.List[0].Type != "datasource" {
			t.Errorf("%s: variables %+v", d.UID, doc.Templating.List)
		}

		taken := make(map[[2]int]string)
		for _, p := range doc.Panels {
			for x := p.GridPos.X; x < p.GridPos.X+p.GridPos.W; x++ {
				for y := p.GridPos.Y; y < p.GridPos.Y+p.GridPos.H; y++ {
					if other := taken[[2]int{x, y}]; other != "" || x >= 24 {
						t.Fatalf("%s: %q overlaps %q, or exceeds the grid", d.UID, p.Title, other)
					}
					taken[[2]int{x, y}] = p.Title
				}
			}

			if p.Type != "row" &&
				(p.Datasource.UID != "${datasource}" || len(p.Targets) == 0 || p.FieldConfig.Defaults.Unit == "") {
				t.Errorf("%s, panel %q: %+v", d.UID, p.Title, p)
			}
		}
	}
}

// No panel is green, or shows a reassuring value, when its queries return nothing or NaN.
func TestPanelsWithoutDataDoNotLookHealthy(t *testing.T) {
	for _, d := range Dashboards() {
		for _, p := range d.Panels() {
			defaults := d.panel(p, 1, nil)["fieldConfig"].(object)["defaults"].(object)
			color := defaults["thresholds"].(object)["steps"].([]object)[0]["color"]
			if text := defaults["noValue"]; text != "No data" || color == "green" {
				t.Errorf("%s, panel %q shows %q in %s without data", d.Name, p.Title, text, color)
			}

			mapsNaN := strings.Contains(fmt.Sprint(defaults["mappings"]), "null+nan")
			if p.Kind == "stat" && (!mapsNaN || !strings.HasSuffix(p.Queries[0].Expr, "NaN")) {
				t.Errorf("%s, panel %q does not mark a cluster without data", d.Name, p.Title)
			}
		}
	}
}

// A dashboard shows all clusters by default, so three sites have six directions. Each needs its own
// series, with a legend that names both ends. Different sites may also give their nodes the same
// names.
func TestLinkPanelsGroupBySite(t *testing.T) {
	labelsByMetric := map[string][]string{
		"starling_link_state":             {"cluster", "link", "site", "state"},
		"starling_link_lag_seconds":       {"cluster", "link", "site"},
		"starling_link_lag_keys":          {"cluster", "link", "site"},
		"starling_link_bytes_total":       {"cluster", "instance"},
		"starling_link_merged_keys_total": {"cluster", "instance"},
	}

	var queries []Query
	for _, d := range Dashboards() {
		for _, p := range d.Panels() {
			queries = append(queries, p.Queries...)
		}
	}

	for metric, labels := range labelsByMetric {
		grouping := "by (" + strings.Join(labels, ", ") + ")"
		isShown := false

		for _, q := range queries {
			if !strings.Contains(q.Expr, metric+"{") {
				continue
			}

			isShown = true
			if !strings.Contains(q.Expr, grouping) {
				t.Errorf("the query %s does not group %s", q.Expr, grouping)
			}
			for _, label := range labels {
				if !strings.Contains(q.Legend, "{{"+label+"}}") {
					t.Errorf("the legend %q of %s lacks the label %s", q.Legend, metric, label)
				}
			}
		}

		if !isShown {
			t.Errorf("no panel shows %s", metric)
		}
	}
}
