package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"starling/tools/lab"
)

// overviewVariants names the two clusters of the overview scenario.
var overviewVariants = [2]string{"with io_uring", "without io_uring"}

// An overviewRow holds the results of one workload, in the order of overviewVariants.
type overviewRow struct {
	name    string
	results [2]overviewResult
}

type overviewResult struct {
	trialResult         // the medians of the trials
	throughput  string  // the median and quartiles of perSecond
	memoryMiB   float64 // mean resident memory of a node after the last trial
	diskKiB     float64 // written to the device for each operation, or NaN if unknown
}

// overview runs the workloads for the table and the chart at the top of docs/design/performance.md.
func overview(b *bench, f *flag.FlagSet) func(context.Context) error {
	page := f.String("page", "", "Markdown file whose generated table is replaced; the chart is saved beside it")
	r := defineRounds(f, 9)
	return func(ctx context.Context) error {
		clusters := []*bench{b, b.newSideCluster()}
		start := func(c *bench) error { return c.startNodes(ctx, 3, "STARLING_DURABILITY=sync", "REDIS=1") }
		if err := errors.Join(start(b), lab.WithoutUring(func() error { return start(clusters[1]) })); err != nil {
			return err
		}
		if err := r.loadAndWarmUp(ctx, standardTraffic(opUpdate), clusters...); err != nil {
			return err
		}

		for i, c := range clusters {
			if _, err := c.fillRedis(ctx, standardTraffic(opUpdate)); err != nil {
				return err
			}
			if c.usesUring() != (i == 0) {
				return fmt.Errorf("this machine cannot run a node %s", overviewVariants[i])
			}
		}

		var rows []overviewRow
		workloads := []workload{
			{name: "HTTP get", measure: overHTTP(ctx, r.length, opGet, 32, 0)},
			{name: "Redis GET, pipelines of 16", measure: overRedis(ctx, r.length, "get", 32, 16)},
			{name: "HTTP update", measure: overHTTP(ctx, r.length, opUpdate, 32, 0)},
			{name: "HTTP batches of 64 puts", measure: overHTTP(ctx, r.length, opBatch, 8, 0)},
			{name: "Redis SET, pipelines of 16", measure: overRedis(ctx, r.length, "set", 32, 16)},
			{name: "HTTP put of a new key", measure: overHTTP(ctx, r.length, opInsert, 32, 0)},
		}
		for _, w := range workloads {
			row, err := measureOverviewRow(ctx, r, w, clusters)
			if err != nil {
				return fmt.Errorf("%s: %w", w.name, err)
			}
			rows = append(rows, row)
		}

		fmt.Print(overviewTable(rows))
		if *page == "" {
			return nil
		}
		return writeOverview(*page, rows)
	}
}

func measureOverviewRow(ctx context.Context, r *rounds, w workload, clusters []*bench) (row overviewRow, err error) {
	lab.Logf("measuring: %s", w.name)
	disk, err := findBlockDevice(clusters[0].Dir(1))
	if err != nil {
		return row, err
	}

	// The clusters share the device, so the writes of one trial must end before the next begins.
	settle := func(c *bench) (float64, error) {
		if err := c.awaitCompactions(ctx); err != nil {
			return 0, err
		}
		syscall.Sync()
		return disk.bytesWritten()
	}

	before, err := settle(clusters[0])
	if err != nil {
		return row, err
	}

	var written [2]float64
	trials, err := alternate(r, len(clusters), func(i int) (trialResult, error) {
		trial, err := w.measure(clusters[i])
		if err != nil {
			return trial, err
		}

		after, err := settle(clusters[i])
		written[i] += after - before
		before = after
		return trial, err
	})
	if err != nil {
		return row, err
	}

	row.name = w.name
	for i, c := range clusters {
		metrics, err := c.read(ctx, 0)
		if err != nil {
			return row, err
		}

		var rates []float64
		var count float64
		for _, t := range trials[i] {
			rates = append(rates, t.perSecond)
			count = count + t.operations
		}

		row.results[i] = overviewResult{
			trialResult: medianOf(trials[i]),
			throughput:  formatQuartiles(rates, 0),
			memoryMiB:   metrics.sum("process_resident_memory_bytes") / float64(len(metrics)) / (1 << 20),
			diskKiB:     written[i] / count / (1 << 10),
		}
	}

	return row, nil
}

// procDir returns the directory of node i under /proc.
func (b *bench) procDir(i int) string {
	pid, _ := os.ReadFile(filepath.Join(b.Dir(i), "pid")) // If this fails, the caller cannot open its file either.
	return "/proc/" + strings.TrimSpace(string(pid))
}

// usesUring reports whether the first node has an io_uring instance open.
func (b *bench) usesUring() bool {
	descriptors, _ := filepath.Glob(b.procDir(1) + "/fd/*") // The pattern is valid.
	return slices.ContainsFunc(descriptors, func(path string) bool {
		target, err := os.Readlink(path)
		return err == nil && target == "anon_inode:[io_uring]"
	})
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
		"| workload | log | operations/s (quartiles) | median ms | p99 ms | memory per node, " +
			"MiB | disk writes per operation, KiB |\n|---|---|---|---|---|---|---|\n")

	for _, row := range rows {
		for i, r := range row.results {
			fmt.Fprintf(&t, "| %s | %s | %s | %.1f | %.1f | %.0f | %s |\n",
				row.name, overviewVariants[i], r.throughput, r.p50, r.p99, r.memoryMiB, formatFigure(r.diskKiB, 1))
		}
	}
	return t.String()
}

// overviewChart returns an SVG image with one panel of horizontal bars for each measured quantity.
func overviewChart(rows []overviewRow) string {
	const left, top, panelWidth, barWidth, rowHeight, barHeight = 185, 62, 185, 125, 42, 15
	panels := []struct {
		title    string
		decimals int
		value    func(overviewResult) float64
	}{
		{"Operations per second", 0, func(r overviewResult) float64 { return r.perSecond }},
		{"p99 latency, ms", 1, func(r overviewResult) float64 { return r.p99 }},
		{"Memory per node, MiB", 0, func(r overviewResult) float64 { return r.memoryMiB }},
		{"Disk KiB per operation", 1, func(r overviewResult) float64 { return r.diskKiB }},
	}

	var svg strings.Builder
	text := func(x, y int, weight, s string) {
		fmt.Fprintf(&svg, "<text x=\"%d\" y=\"%d\" font-weight=%q>%s</text>\n", x, y, weight, s)
	}

	bar := func(x, y, width, variant int, label string) {
		fmt.Fprintf(&svg, "<rect x=\"%d\" y=\"%d\" width=\"%d\" height=\"%d\" fill=%q/>\n",
			x, y, width, barHeight-1, []string{"#1f4e8c", "#e8a33d"}[variant])
		text(x+width+5, y+barHeight-4, "normal", label)
	}

	fmt.Fprintf(&svg,
		`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" font-family="sans-serif" font-size="12">`+"\n",
		left+len(panels)*panelWidth, top+len(rows)*rowHeight)

	svg.WriteString(`<rect width="100%" height="100%" fill="white"/>` + "\n")
	for v, name := range overviewVariants {
		bar(left+v*panelWidth, 10, barHeight, v, name)
	}

	for i, row := range rows {
		text(8, top+i*rowHeight+barHeight+4, "normal", row.name)
	}

	for p, panel := range panels {
		x, largest := left+p*panelWidth, 1.0
		text(x, top-12, "bold", panel.title)
		for _, row := range rows {
			largest = max(largest, panel.value(row.results[0]), panel.value(row.results[1]))
		}

		for i, row := range rows {
			for v, r := range row.results {
				value := panel.value(r)
				width := 0
				if !math.IsNaN(value) {
					width = max(int(barWidth*value/largest), 1)
				}
				bar(x, top+i*rowHeight+v*barHeight, width, v, formatFigure(value, panel.decimals))
			}
		}
	}

	return svg.String() + "</svg>\n"
}
