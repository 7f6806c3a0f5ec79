package prometheus3

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"

	"starling/server/catalogue"
	"starling/tools/monitoring"
)

// load stores pairs of a series and its values, a minute apart, and returns a function that
// evaluates queries over them.
func load(t *testing.T, series []string) func(query string, at time.Duration) promql.Vector {
	var all []storage.Series
	for i := 0; i < len(series); i += 2 {
		metric, values, err := parser.NewParser(parser.Options{}).ParseSeriesDesc(series[i] + " " + series[i+1])
		if err != nil {
			t.Fatal(err)
		}

		s := promql.Series{Metric: metric}
		for minute, v := range values {
			if at := int64(minute) * time.Minute.Milliseconds(); v.Histogram != nil {
				s.Histograms = append(s.Histograms, promql.HPoint{T: at, H: v.Histogram})
			} else {
				s.Floats = append(s.Floats, promql.FPoint{T: at, F: v.Value})
			}
		}
		all = append(all, promql.NewStorageSeries(s))
	}

	// Prometheus' own test storage would bring its whole database and the clients of three clouds.
	db := &storage.MockQueryable{MockQuerier: &storage.MockQuerier{
		SelectMockFunction: func(_ bool, _ *storage.SelectHints, matchers ...*labels.Matcher) storage.SeriesSet {
			return &selection{SeriesSet: storage.EmptySeriesSet(), left: all, matchers: matchers}
		},
	}}

	engine := promql.NewEngine(promql.EngineOpts{MaxSamples: 1e6, Timeout: time.Minute})
	return func(query string, at time.Duration) promql.Vector {
		q, err := engine.NewInstantQuery(t.Context(), db, nil, query, time.Unix(0, 0).Add(at))
		if err != nil {
			t.Fatalf("parsing the query %s: %v", query, err)
		}
		v, err := q.Exec(t.Context()).Vector()
		if err != nil {
			t.Fatalf("executing the query %s: %v", query, err)
		}
		return v
	}
}

// selection walks the series that match.
type selection struct {
	storage.SeriesSet
	matchers labels.Selector
	at       storage.Series
	left     []storage.Series
}

func (s *selection) At() storage.Series { return s.at }

func (s *selection) Next() bool {
	for len(s.left) > 0 {
		s.at, s.left = s.left[0], s.left[1:]
		if s.matchers.Matches(s.at.Labels()) {
			return true
		}
	}
	return false
}

func TestTheShippedFileLoads(t *testing.T) {
	_, errs := rulefmt.ParseFile("../../../deploy/monitoring/rules.yml", false,
		model.UTF8Validation, parser.NewParser(parser.Options{}), slog.Default())
	for _, err := range errs {
		t.Error(err)
	}
}

func TestAlerts(t *testing.T) {
	for _, a := range monitoring.Alerts() {
		t.Run(a.Name, func(t *testing.T) {
			ask := load(t, a.Fires.Series)
			for at := a.Fires.At - a.For; at <= a.Fires.At; at += time.Minute {
				if v := ask(a.Expr, at); len(v) != 1 {
					t.Errorf("at %v it should hold once: %v", at, v)
				}
			}
			if v := load(t, a.Silent.Series)(a.Expr, a.Silent.At); len(v) != 0 {
				t.Errorf("it should be silent: %v", v)
			}
		})
	}
}

// Every observation of every histogram lies between 1 and 2. So must every quantile, once,
// whether Prometheus has the classic series, the native one, or both.
func TestHistogramsOfEitherKind(t *testing.T) {
	var queries, classic, native []string
	for _, r := range monitoring.Records() {
		queries = append(queries, r.Expr)
	}

	for _, d := range monitoring.Dashboards() {
		for _, p := range d.Panels() {
			for _, q := range p.Queries {
				queries = append(queries, d.ExpandPlain(q.Expr, "5m"))
			}
		}
	}

	const target = `cluster="c",instance="n1",job="starling",op="get",peer="n2"`
	histograms := []string{"go_sched_latencies_seconds"}
	for _, m := range catalogue.All() {
		if m.Type == "histogram" {
			histograms = append(histograms, m.Name)
		}
	}

	for _, name := range histograms {
		native = append(native, name+"{"+target+"}",
			"{{count:60 sum:90 offset:1 buckets:[60]}}+{{count:60 sum:90 offset:1 buckets:[60]}}x10")
		for le, values := range map[string]string{"1.0": "0x10", "2.0": "0+60x10", "+Inf": "0+60x10"} {
			classic = append(classic, fmt.Sprintf(`%s_bucket{%s,le=%q}`, name, target, le), values)
		}
	}

	for kind, series := range map[string][]string{
		"classic": classic,
		"native":  native,
		"both":    append(native, classic...),
	} {
		ask := load(t, series)
		checked := 0
		for _, query := range queries {
			v := ask(query, 10*time.Minute)
			for _, name := range histograms {
				if !strings.Contains(query, "("+name) {
					continue
				}
				checked++
				if len(v) != 1 || !(v[0].F > 1 && v[0].F <= 2) {
					t.Errorf("%s: %s gives %v", kind, query, v)
				}
			}
		}

		if checked < 9 {
			t.Errorf("%s: only %d queries of histograms were found", kind, checked)
		}
	}
}
