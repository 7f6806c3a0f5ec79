package server

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"starling/client/admin"
	"starling/server/catalogue"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil/promlint"
	dto "github.com/prometheus/client_model/go"

	"starling/internal/waittest"
	"starling/store/bucket"
)

var update = flag.Bool("update", false, "regenerate the catalogue of metrics")

// A node's metrics match the catalogue in names, types, labels and help. Dashboards and alerts are
// checked against the catalogue too, so renaming a metric reveals every use of the old name.
func TestCatalogueIsWhatANodeExposes(t *testing.T) {
	nodes := form(t, 2, "STARLING_PARTITIONS=16")
	n := nodes[0]
	if code, body := n.request("PUT", "/v1/buckets/b/keys/k?consistency=all", "v"); code != 204 {
		t.Fatalf("PUT: %d %s", code, body)
	}

	_, _, err := bucketChanges{n.Node}.ChangeBuckets(t.Context(), func(g bucket.Registry) (bucket.Registry, error) {
		return g.With(g.Declare("feed", bucket.Properties{Changes: time.Hour, MaxBytes: 1 << 30}, n.id))
	})
	if err == nil {
		_, err = n.links.Invite(t.Context(), "feed", admin.InviteOptions{})
	}
	if err != nil {
		t.Fatal(err)
	}

	nodes[1].shut()
	waittest.Eventually(t, "a hint", func() bool {
		code, _ := n.request("PUT", "/v1/buckets/b/keys/k?consistency=any", "v")
		return code == 204 && len(n.store.Hints().Totals()) > 0
	})

	n.request("GET", "/v1/health", "") // produces a finding
	gathered := gatherTypes(t, n)
	got := make([]catalogue.Metric, 0, len(gathered))
	for _, m := range describe(t, n.registry) {
		if !strings.HasPrefix(m.Name, "starling_") {
			continue
		}

		kind, ok := gathered[m.Name]
		if !ok && strings.HasSuffix(m.Name, "_total") {
			kind, ok = "counter", true // a vector without any series yet
		}
		if !ok {
			t.Errorf("%s is described but was not gathered, so its type is unknown: make the test produce it", m.Name)
		}

		m.Type = kind
		got = append(got, m)
	}

	slices.SortFunc(got, func(a, b catalogue.Metric) int { return strings.Compare(a.Name, b.Name) })
	// A metric appears once for each value of a constant label.
	got = slices.CompactFunc(got, func(a, b catalogue.Metric) bool { return a.Name == b.Name })
	if *update {
		path := filepath.Join("catalogue", "catalogue.tsv")
		if err := os.WriteFile(path, catalogue.Format(got), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}

	if diff := differences(got, catalogue.All()); len(diff) > 0 {
		t.Errorf("the catalogue differs from a node's metrics; run \"make monitoring\" to regenerate it:\n%s",
			strings.Join(diff, "\n"))
	}

	for _, m := range catalogue.Runtime() {
		if _, ok := gathered[m.Name]; !ok {
			t.Errorf("queries use %s, which a node does not expose here", m.Name)
		}
	}
}

// gatherTypes maps the names that the node exposes now to their types, and checks that names, units
// and help follow the Prometheus conventions.
func gatherTypes(t *testing.T, n *proc) map[string]string {
	t.Helper()
	families, err := n.registry.Gather()
	if err != nil {
		t.Fatal(err)
	}

	types := make(map[string]string)
	var own []*dto.MetricFamily
	for _, f := range families {
		types[f.GetName()] = strings.ToLower(f.GetType().String())
		if strings.HasPrefix(f.GetName(), "starling_") {
			own = append(own, f)
		}

		if f.GetType() == dto.MetricType_HISTOGRAM && strings.HasPrefix(f.GetName(), "starling_") {
			for _, m := range f.GetMetric() {
				h := m.GetHistogram()
				if len(h.GetBucket()) == 0 || h.Schema == nil && f.GetName() != "starling_store_wal_fsync_seconds" {
					t.Errorf("%s has %d classic buckets, native: %v; want both",
						f.GetName(), len(h.GetBucket()), h.Schema != nil)
				}
			}
		}
	}

	problems, err := promlint.NewWithMetricFamilies(own).Lint()
	if err != nil {
		t.Fatal(err)
	}

	for _, p := range problems {
		t.Errorf("promlint rejects the metric %s: %s", p.Metric, p.Text)
	}

	return types
}

var descPattern = regexp.MustCompile(
	`^Desc\{fqName: ("(?:[^"\\]|\\.)*"), help: ("(?:[^"\\]|\\.)*"), unit: "[a-z_]*", constLabels: \{(.*)\}, variableLabels: \{(.*)\}\}$`,
)

var constLabel = regexp.MustCompile(`([a-z_]+)="(?:[^"\\]|\\.)*"`)

// describe returns the descriptions of the registry's collectors. It parses text, because a Desc
// exposes its fields only through String.
func describe(t *testing.T, r *prometheus.Registry) []catalogue.Metric {
	t.Helper()
	ch := make(chan *prometheus.Desc)
	go func() {
		defer close(ch)
		r.Describe(ch)
	}()

	var descs []*prometheus.Desc // Collect all before anything can fail, because the registry is locked until then.
	for d := range ch {
		descs = append(descs, d)
	}

	var out []catalogue.Metric
	for _, d := range descs {
		parts := descPattern.FindStringSubmatch(d.String())
		if parts == nil {
			t.Fatalf("unexpected description format: %s", d)
		}

		var m catalogue.Metric
		for i, into := range []*string{&m.Name, &m.Help} {
			text, err := strconv.Unquote(parts[1+i])
			if err != nil {
				t.Fatal(err)
			}
			*into = text
		}

		for _, l := range constLabel.FindAllStringSubmatch(parts[3], -1) {
			m.Labels = append(m.Labels, l[1])
		}

		if parts[4] != "" {
			m.Labels = append(m.Labels, strings.Split(parts[4], ",")...)
		}

		slices.Sort(m.Labels)
		out = append(out, m)
	}

	return out
}

// differences says where two sorted lists of metrics differ.
func differences(got, want []catalogue.Metric) (diff []string) {
	text := func(list []catalogue.Metric) map[string]string {
		lines := make(map[string]string)
		for _, m := range list {
			lines[m.Name] = string(catalogue.Format([]catalogue.Metric{m}))
		}
		return lines
	}

	have, expected := text(got), text(want)
	for name, line := range have {
		if expected[name] != line {
			diff = append(diff, fmt.Sprintf("node:      %scatalogue: %s", line, expected[name]))
		}
	}

	for name := range expected {
		if have[name] == "" {
			diff = append(diff, "a node does not expose "+name)
		}
	}

	slices.Sort(diff)
	return diff
}
