package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"starling/tools/lab"
	"starling/tools/load"
)

// importBench compares "starling import" with individual puts at the same concurrency. Each round
// writes the same lines both ways, into separate buckets, so that other activity on the machine
// affects both equally. It then reads both buckets back to check that every line is present.
type importBench struct {
	*bench
	lines, rounds, concurrency, singleConcurrency, valueBytes int
	goal                                                      float64
	file                                                      string
}

func importScenario(b *bench, f *flag.FlagSet) func(context.Context) error {
	m := importBench{bench: b}
	f.IntVar(&m.lines, "lines", 200_000, "number of lines to import")
	f.IntVar(&m.rounds, "rounds", 3, "number of rounds; the median is compared with the goal")
	f.IntVar(&m.concurrency, "at-once", 8, "number of concurrent requests, for both batches and single puts")
	f.IntVar(&m.singleConcurrency, "single-at-once", 0, "number of concurrent single puts; 0 uses -at-once")
	f.IntVar(&m.valueBytes, "value-bytes", 128, "size of a value in bytes")
	f.Float64Var(&m.goal, "goal", 3, "minimum median ratio of import throughput to single-put throughput")
	return m.run
}

func (m *importBench) run(ctx context.Context) error {
	if m.singleConcurrency == 0 {
		m.singleConcurrency = m.concurrency
	}
	if m.lines < 1 || m.rounds < 1 || m.concurrency < 1 || m.singleConcurrency < 1 || m.valueBytes < 1 {
		return errors.New("lines, rounds, at-once, single-at-once and value-bytes must be 1 or more")
	}
	if err := m.startNodes(ctx, 5, durability("sync")); err != nil {
		return err
	}
	if err := m.write(filepath.Join(m.home, "lines.ndjson")); err != nil {
		return err
	}
	m.note("Throughput in records per second, for %d records with values of %d bytes, %d concurrent batches or %d concurrent puts, and %d nodes:",
		m.lines, m.valueBytes, m.concurrency, m.singleConcurrency, len(m.Endpoints))
	var ratios []float64
	for round := range m.rounds {
		lab.Logf("round %d of %d", round+1, m.rounds)
		ratio, err := m.round(ctx, round+1)
		if err != nil {
			return err
		}
		ratios = append(ratios, ratio)
	}
	m.note("median ratio %.2f, goal %.2f", median(ratios), m.goal)
	if median(ratios) < m.goal {
		m.recordMiss("import is %.2f times as fast as single puts, wanted %.2f", median(ratios), m.goal)
	}
	return nil
}

func (m *importBench) key(i int) string { return fmt.Sprintf("user/%08d", i) }

func (m *importBench) value(i int) string {
	text := fmt.Sprintf(`{"name":"user %d","note":"`, i)
	return text + strings.Repeat("x", max(0, m.valueBytes-len(text)-2)) + `"}`
}

// write creates the file to import.
func (m *importBench) write(file string) error {
	m.file = file
	var text bytes.Buffer
	e := json.NewEncoder(&text)
	for i := range m.lines {
		if err := e.Encode(map[string]string{"key": m.key(i), "value": m.value(i), "content_type": "application/json"}); err != nil {
			return err
		}
	}
	return os.WriteFile(file, text.Bytes(), 0o600)
}

// round measures both methods once and returns their throughput ratio. The order alternates between
// rounds.
func (m *importBench) round(ctx context.Context, round int) (float64, error) {
	var rates [2]float64
	for k := range rates {
		part := (k + round) % 2
		bucket := fmt.Sprintf("%s-%d", [2]string{"import", "single"}[part], round)
		start := time.Now()
		err := [2]func(context.Context, string) error{m.importAll, m.putAll}[part](ctx, bucket)
		rates[part] = float64(m.lines) / time.Since(start).Seconds()
		if err == nil {
			err = m.check(ctx, bucket)
		}
		if err != nil {
			return 0, fmt.Errorf("round %d, %s: %w", round, bucket, err)
		}
	}
	m.note("round %d: import %.0f, single puts %.0f, ratio %.2f", round, rates[0], rates[1], rates[0]/rates[1])
	return rates[0] / rates[1], nil
}

func (m *importBench) importAll(ctx context.Context, bucket string) error {
	cmd := exec.CommandContext(ctx, "bin/starling", "import", bucket, m.file, "--concurrency", strconv.Itoa(m.concurrency), "--endpoint", strings.Join(m.Endpoints, ","))
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w\n%s", err, out)
	}
	return nil
}

// putAll writes each line with a separate request, over keep-alive connections.
func (m *importBench) putAll(ctx context.Context, bucket string) error {
	return load.ForEach(ctx, m.lines, m.singleConcurrency, func(ctx context.Context, i int) error {
		_, err := lab.Do(ctx, http.MethodPut, m.target(bucket, i), m.value(i))
		return err
	})
}

// check reads every line back.
func (m *importBench) check(ctx context.Context, bucket string) error {
	return load.ForEach(ctx, m.lines, 16, func(ctx context.Context, i int) error {
		got, err := lab.Do(ctx, http.MethodGet, m.target(bucket, i), "")
		if err == nil && string(got) != m.value(i) {
			err = fmt.Errorf("%s is %.100q", m.key(i), got)
		}
		return err
	})
}

func (m *importBench) target(bucket string, i int) string {
	return m.Endpoints[i%len(m.Endpoints)] + "/v1/buckets/" + bucket + "/keys/" + m.key(i)
}
