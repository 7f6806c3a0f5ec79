// Package catalogue lists the metrics that a node exposes, for the dashboards, alerts and documents
// that refer to them.
package catalogue

import (
	_ "embed" // the catalogue
	"fmt"
	"slices"
	"strings"
	"sync"
)

// Metric describes a metric that a node exposes.
type Metric struct {
	Name string
	// Type is counter, gauge, histogram or summary.
	Type string
	// Labels are the sorted label names, excluding those that Prometheus adds when it scrapes.
	Labels []string
	Help   string
}

// catalogueText has one line for each metric that a node exposes. A test in package server compares
// it with a running node, and regenerates it when run with -update.
//
//go:embed catalogue.tsv
var catalogueText string

var parseCatalogue = sync.OnceValue(func() (all []Metric) {
	for line := range strings.Lines(catalogueText) {
		f := strings.Split(strings.TrimSuffix(line, "\n"), "\t")
		if len(f) != 4 {
			panic(fmt.Sprintf("catalogue.tsv: line has %d fields, want 4: %q", len(f), line))
		}
		m := Metric{Name: f[0], Type: f[1], Help: f[3]}
		if f[2] != "" {
			m.Labels = strings.Split(f[2], ",")
		}
		all = append(all, m)
	}

	return all
})

// All returns the metrics whose names begin with starling_, sorted by name.
func All() []Metric { return slices.Clone(parseCatalogue()) }

// Format encodes metrics in the format of catalogue.tsv.
func Format(all []Metric) []byte {
	var b strings.Builder
	for _, m := range all {
		fmt.Fprintf(&b, "%s\t%s\t%s\t%s\n", m.Name, m.Type, strings.Join(m.Labels, ","), m.Help)
	}
	return []byte(b.String())
}

// runtimeMetrics are the Go runtime and process metrics that queries may use in addition to
// Starling's own.
var runtimeMetrics = []Metric{
	{Name: "go_goroutines", Type: "gauge", Help: "Number of goroutines."},
	{Name: "go_memstats_heap_inuse_bytes", Type: "gauge", Help: "Heap memory in use."},
	{
		Name:   "go_gc_duration_seconds",
		Type:   "summary",
		Labels: []string{"quantile"},
		Help:   "Duration of garbage collection pauses.",
	},
	{Name: "go_sched_latencies_seconds", Type: "histogram", Help: "Time that goroutines waited for a processor."},
	{Name: "process_cpu_seconds_total", Type: "counter", Help: "CPU time."},
	{Name: "process_resident_memory_bytes", Type: "gauge", Help: "Resident memory size of the process."},
	{Name: "process_open_fds", Type: "gauge", Help: "Open file descriptors."},
	{Name: "process_max_fds", Type: "gauge", Help: "Maximum number of open file descriptors."},
	{
		Name: "process_start_time_seconds",
		Type: "gauge",
		Help: "Start time of the process, in seconds since the Unix epoch.",
	},
}

// syntheticMetrics are the series that Prometheus generates itself.
var syntheticMetrics = []Metric{
	{Name: "up", Type: "gauge"},
	{Name: "ALERTS", Type: "gauge", Labels: []string{"alertname", "alertstate", "severity", "subject"}},
}

// Runtime returns the Go runtime and process metrics that queries use. Every node must expose them.
func Runtime() []Metric { return slices.Clone(runtimeMetrics) }

// Lookup returns the metric that a series belongs to. For a series ending in _bucket, _sum or
// _count, that is the histogram or summary.
func Lookup(series string) (Metric, bool) {
	for _, list := range [][]Metric{parseCatalogue(), runtimeMetrics, syntheticMetrics} {
		for _, m := range list {
			if m.Name == series {
				return m, true
			}

			suffix, hasPrefix := strings.CutPrefix(series, m.Name)
			isBucket := m.Type == "histogram" && suffix == "_bucket"
			isTotal := (m.Type == "histogram" || m.Type == "summary") && (suffix == "_sum" || suffix == "_count")
			if hasPrefix && (isBucket || isTotal) {
				return m, true
			}
		}
	}

	return Metric{}, false
}
