package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math"
	"os"
	"strings"
	"syscall"

	"starling/lab"
	"starling/tools/harness"
)

// An overviewRow holds the results of one workload.
type overviewRow struct {
	name                string
	harness.TrialResult         // the medians of the trials
	throughput          string  // the median and quartiles of perSecond
	memoryMiB           float64 // mean resident memory of a node after the last trial
	diskKiB             float64 // written to the device for each operation, or NaN if unknown
}

// overview runs the workloads for the table and the chart at the top of
// docs/reference/performance.md.
func overview(b *harness.Bench, f *flag.FlagSet) func(context.Context) error {
	page := f.String("page", "", "Markdown file whose generated table is replaced; the chart is saved beside it")
	r := defineRounds(f, 9)
	return func(ctx context.Context) error {
		if err := b.StartNodes(ctx, 3, "STARLING_DURABILITY=sync", "REDIS=1"); err != nil {
			return err
		}
		if err := r.loadAndWarmUp(ctx, harness.StandardTraffic(harness.OpUpdate), b); err != nil {
			return err
		}
		if _, err := fillRedis(ctx, b, harness.StandardTraffic(harness.OpUpdate)); err != nil {
			return err
		}

		var rows []overviewRow
		workloads := []rowLoad{
			{name: "HTTP get", measure: overHTTP(ctx, r.length, harness.OpGet, 32, 0)},
			{name: "Redis GET, pipelines of 16", measure: overRedis(ctx, r.length, "get", 32, 16)},
			{name: "HTTP update", measure: overHTTP(ctx, r.length, harness.OpUpdate, 32, 0)},
			{name: "HTTP batches of 64 puts", measure: overHTTP(ctx, r.length, harness.OpBatch, 8, 0)},
			{name: "Redis SET, pipelines of 16", measure: overRedis(ctx, r.length, "set", 32, 16)},
			{name: "HTTP put of a new key", measure: overHTTP(ctx, r.length, harness.OpInsert, 32, 0)},
		}
		for _, w := range workloads {
			row, err := measureOverviewRow(ctx, b, r, w)
			if err != nil {
				return fmt.Errorf("%s: %w", w.name, err)
			}
			rows = append(rows, row)
		}

		b.Note("%s", overviewTable(rows))
		if *page == "" {
			return nil
		}
		return writeOverview(*page, rows)
	}
}

func measureOverviewRow(ctx context.Context, b *harness.Bench, r *rounds, w rowLoad) (row overviewRow, err error) {
	lab.Logf("measuring: %s", w.name)
	disk, err := findBlockDevice(b.Dir(1))
	if err != nil {
		return row, err
	}

	// The writes of one trial must end before the next trial begins.
	settle := func() (float64, error) {
		if err := b.AwaitCompactions(ctx); err != nil {
			return 0, err
		}
		syscall.Sync()
		return disk.bytesWritten()
	}

	before, err := settle()
	if err != nil {
		return row, err
	}

	var after float64
	trials, err := alternate(r, 1, func(int) (harness.TrialResult, error) {
		trial, err := w.measure(b)
		if err == nil {
			after, err = settle()
		}
		return trial, err
	})
	if err != nil {
		return row, err
	}

	metrics, err := b.ScrapeAll(ctx, 0)
	if err != nil {
		return row, err
	}

	var rates []float64
	var count float64
	for _, t := range trials[0] {
		rates = append(rates, t.PerSecond)
		count += t.Operations
	}

	return overviewRow{
		name:        w.name,
		TrialResult: harness.MedianOf(trials[0]),
		throughput:  formatQuartiles(rates, 0),
		memoryMiB:   metrics.Sum("process_resident_memory_bytes") / float64(len(metrics)) / (1 << 20),
		diskKiB:     (after - before) / count / (1 << 10),
	}, nil
}

// formatFigure formats a measurement, which is NaN if it could not be taken.
func formatFigure(value float64, decimals int) string {
	if math.IsNaN(value) {
		return "unknown"
	}
	return fmt.Sprintf("%.*f", decimals, value)
}

// writeOverview replaces the generated table of a Markdown page, and saves the chart under the
// page's name with the extension .svg.
func writeOverview(page string, rows []overviewRow) error {
	const begin, end = "<!-- begin generated table -->\n", "<!-- end generated table -->\n"
	text, err := os.ReadFile(page)
	if err != nil {
		return err
	}

	head, rest, _ := strings.Cut(string(text), begin)
	_, tail, found := strings.Cut(rest, end)
	if !found {
		return fmt.Errorf("%s must contain the lines %q and %q", page, begin, end)
	}

	return errors.Join(
		os.WriteFile(page, []byte(head+begin+"\n"+overviewTable(rows)+"\n"+end+tail), 0o644),
		os.WriteFile(strings.TrimSuffix(page, ".md")+".svg", []byte(overviewChart(rows)), 0o644))
}

func overviewTable(rows []overviewRow) string {
	var t strings.Builder
	t.WriteString(
		"| workload | operations/s (quartiles) | median ms | p99 ms | memory per node, " +
			"MiB | disk writes per operation, KiB |\n|---|---|---|---|---|---|\n")

	for _, r := range rows {
		fmt.Fprintf(&t, "| %s | %s | %.1f | %.1f | %.0f | %s |\n",
			r.name, r.throughput, r.P50, r.P99, r.memoryMiB, formatFigure(r.diskKiB, 1))
	}
	return t.String()
}

// overviewChart returns an SVG image with one panel of horizontal bars for each measured quantity.
func overviewChart(rows []overviewRow) string {
	const left, top, panelWidth, barWidth, rowHeight, barHeight = 185, 34, 185, 125, 24, 15
	panels := []struct {
		title    string
		decimals int
		value    func(overviewRow) float64
	}{
		{"Operations per second", 0, func(r overviewRow) float64 { return r.PerSecond }},
		{"p99 latency, ms", 1, func(r overviewRow) float64 { return r.P99 }},
		{"Memory per node, MiB", 0, func(r overviewRow) float64 { return r.memoryMiB }},
		{"Disk KiB per operation", 1, func(r overviewRow) float64 { return r.diskKiB }},
	}

	var svg strings.Builder
	text := func(x, y int, weight, s string) {
		fmt.Fprintf(&svg, "<text x=\"%d\" y=\"%d\" font-weight=%q>%s</text>\n", x, y, weight, s)
	}

	bar := func(x, y, width int, label string) {
		fmt.Fprintf(&svg, "<rect x=\"%d\" y=\"%d\" width=\"%d\" height=\"%d\" fill=\"#1f4e8c\"/>\n",
			x, y, width, barHeight-1)
		text(x+width+5, y+barHeight-4, "normal", label)
	}

	fmt.Fprintf(&svg,
		`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" font-family="sans-serif" font-size="12">`+"\n",
		left+len(panels)*panelWidth, top+len(rows)*rowHeight)

	svg.WriteString(`<rect width="100%" height="100%" fill="white"/>` + "\n")
	for i, row := range rows {
		text(8, top+i*rowHeight+barHeight-4, "normal", row.name)
	}

	for p, panel := range panels {
		x, largest := left+p*panelWidth, 1.0
		text(x, top-12, "bold", panel.title)
		for _, row := range rows {
			largest = max(largest, panel.value(row))
		}

		for i, row := range rows {
			value, width := panel.value(row), 0
			if !math.IsNaN(value) {
				width = max(int(barWidth*value/largest), 1)
			}
			bar(x, top+i*rowHeight, width, formatFigure(value, panel.decimals))
		}
	}

	return svg.String() + "</svg>\n"
}
