package prometheus2

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	promlabels "github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"

	"starling/server/catalogue"
	"starling/tools/monitoring"
)

// target lists the labels that the scrape configuration adds to every series.
var target = []string{"cluster", "instance", "job"}

// ranges lists the functions that compute a counter's rate or change.
var ranges = []string{"rate", "increase", "irate", "changes", "resets"}

// Every query parses, and uses only metrics and labels from the catalogue.
func TestQueriesMatchCatalogue(t *testing.T) {
	n := 0
	check := func(owner, expr string) {
		n++
		for _, bad := range checkQuery(expr) {
			t.Errorf("the query of %s is invalid: %s", owner, bad)
		}
	}

	for _, r := range monitoring.Records() {
		check(r.Name, r.Expr)
	}

	for _, a := range monitoring.Alerts() {
		check(a.Name, a.Expr)
	}

	for _, d := range monitoring.Dashboards() {
		for _, p := range d.Panels() {
			for _, q := range p.Queries {
				check(d.Name+", "+p.Title, d.ExpandPlain(q.Expr, "5m"))
				for _, bad := range checkLegend(q.Legend, d.ExpandPlain(q.Expr, "5m")) {
					t.Errorf("the legend of %s, %s is invalid: %s", d.Name, p.Title, bad)
				}
			}
		}
	}

	if n < 100 {
		t.Errorf("only %d queries", n)
	}
}

// checkQuery detects each kind of error.
func TestCheckQuery(t *testing.T) {
	for expr, want := range map[string]string{
		`sum by (op) (rate(starling_http_requests_total{op!="admin"}[5m]))`:                     "",
		`histogram_quantile(0.9, sum by (le) (rate(starling_rpc_frames_per_write_bucket[5m])))`: "",
		`starling_http_requests`:                                   "no metric",
		`rate(starling_no_such_total[5m])`:                         "no metric",
		`starling_http_requests_total`:                             "lifetime counter",
		`sum(starling_http_requests_total) / 5`:                    "lifetime counter",
		`starling_rpc_frames_per_write_count`:                      "lifetime counter",
		`rate(starling_http_requests_total{key="x"}[5m])`:          "no label key",
		`sum by (bucket) (rate(starling_http_requests_total[5m]))`: "no label bucket",
		`sum by (peer) (cluster:starling_hints:sum)`:               "no label peer",
		`rate(starling_store_hints[5m])`:                           "rate of a gauge",
		`rate(starling_http_requests_total[5m]`:                    "parse error",
	} {
		got := strings.Join(checkQuery(expr), "\n")
		if !strings.Contains(got, want) || (want == "") != (got == "") {
			t.Errorf("%s: got %q, want %q", expr, got, want)
		}
	}
}

// checkQuery reports the errors in a query.
func checkQuery(expr string) (bad []string) {
	e, err := parser.ParseExpr(expr)
	if err != nil {
		return []string{err.Error()}
	}

	parser.Inspect(e, func(n parser.Node, path []parser.Node) error {
		switch n := n.(type) {
		case *parser.VectorSelector:
			bad = append(bad, checkSelector(n, path)...)
		case *parser.AggregateExpr:
			for _, l := range n.Grouping {
				if !slices.Contains(labelsIn(n.Expr), l) {
					bad = append(bad, fmt.Sprintf("there is no label %s in %s", l, n.Expr))
				}
			}
		}

		return nil
	})

	return bad
}

func checkSelector(s *parser.VectorSelector, path []parser.Node) (bad []string) {
	have, kind := labelsOf(s.Name)
	if kind == "" {
		return []string{"there is no metric " + s.Name}
	}

	for _, m := range s.LabelMatchers {
		if m.Name != promlabels.MetricName && !slices.Contains(have, m.Name) {
			bad = append(bad, fmt.Sprintf("%s has no label %s", s.Name, m.Name))
		}
	}

	caller := ""
	for _, n := range path {
		if c, ok := n.(*parser.Call); ok {
			caller = c.Func.Name // the innermost comes last
		}
	}

	rated := slices.Contains(ranges, caller)
	switch counts := kind == "counter" || kind == "histogram" || kind == "summary"; {
	case counts && !rated:
		bad = append(bad, fmt.Sprintf("%s is a lifetime counter, and is not made a rate", s.Name))
	case !counts && rated && caller != "changes":
		bad = append(bad, fmt.Sprintf("the %s of a gauge: %s", caller, s.Name))
	}

	return bad
}

// labelsOf returns the labels and type of a series. A recorded series is a gauge.
func labelsOf(name string) (have []string, kind string) {
	if i := slices.IndexFunc(monitoring.Records(), func(r monitoring.Record) bool { return r.Name == name }); i >= 0 {
		e, err := parser.ParseExpr(monitoring.Records()[i].Expr)
		if err != nil {
			return nil, ""
		}
		return resultLabels(e), "gauge"
	}

	m, ok := catalogue.Lookup(name)
	if !ok {
		return nil, ""
	}

	have = append(slices.Clone(m.Labels), target...)
	if strings.HasSuffix(name, "_bucket") {
		have = append(have, "le")
	}
	return have, m.Type
}

// resultLabels returns the labels of an expression's result, which come from its outermost
// aggregations or its selectors.
func resultLabels(e parser.Expr) (have []string) {
	parser.Inspect(e, func(n parser.Node, path []parser.Node) error {
		for _, above := range path {
			if _, ok := above.(*parser.AggregateExpr); ok {
				return nil
			}
		}

		switch n := n.(type) {
		case *parser.AggregateExpr:
			have = append(have, n.Grouping...)
		case *parser.VectorSelector:
			l, _ := labelsOf(n.Name)
			have = append(have, l...)
		}
		return nil
	})

	return have
}

// labelsIn returns the labels that an operand of an aggregation can have.
func labelsIn(e parser.Expr) []string {
	have := resultLabels(e)
	parser.Inspect(e, func(n parser.Node, _ []parser.Node) error {
		if a, ok := n.(*parser.AggregateExpr); ok && a.Op == parser.COUNT_VALUES {
			if s, ok := a.Param.(*parser.StringLiteral); ok {
				have = append(have, s.Val)
			}
		}
		return nil
	})

	return have
}

// checkLegend reports the labels in a legend that the query's result lacks.
func checkLegend(legend, expr string) (bad []string) {
	e, err := parser.ParseExpr(expr)
	if err != nil {
		return nil // checkQuery has reported the error.
	}

	for _, part := range strings.Split(legend, "{{")[1:] {
		name, _, _ := strings.Cut(part, "}}")
		if !slices.Contains(resultLabels(e), name) {
			bad = append(bad, fmt.Sprintf("the legend %q names %s, which %s does not have", legend, name, expr))
		}
	}
	return bad
}
