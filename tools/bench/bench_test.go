package main

import (
	"context"
	"errors"
	"flag"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"starling/server/catalogue"
)

func TestReport(t *testing.T) {
	var r report
	r.addMeasurement("keys", "%d", 3)
	r.checkGoal(true, "reached", "< 3", "%d", 2)

	var b strings.Builder
	err := r.print(&b, true)
	if err != nil || strings.Contains(b.String(), "MISS") ||
		strings.Count(b.String(), "PASS") != 1 || !strings.Contains(b.String(), "no goal") {
		t.Errorf("all goals reached: %v\n%s", err, b.String())
	}

	b.Reset()
	if err := r.print(&b, false); err != nil || strings.Contains(b.String(), "every goal") {
		t.Errorf("a measurement that did not end: %v\n%s", err, b.String())
	}
	r.checkGoal(false, "not reached", "< 3", "%d", 4)

	b.Reset()
	if err := r.print(&b, true); !errors.Is(err, errGoals) ||
		!strings.Contains(b.String(), "MISSED: not reached: 4, wanted < 3") {
		t.Errorf("a goal was missed: %v\n%s", err, b.String())
	}
}

// The counter of a node that was down at the first sample is counted from zero.
func TestCounterIncrease(t *testing.T) {
	const sent, received = `starling_rpc_bytes_total{direction="out"}`, `starling_rpc_bytes_total{direction="in"}`
	s := span{before: snapshot{{sent: 100, received: 1}, nil}, after: snapshot{{sent: 150, received: 5}, {sent: 10}}}
	if got := s.increase(sentBytes, outgoingLabel); got != 60 {
		t.Errorf("%v, want 60", got)
	}
}

func TestRequestsAboveIdleBaseline(t *testing.T) {
	requested := func(keys, ping float64) snapshot {
		return snapshot{{
			`starling_rpc_requests_total{method="keys",result="ok",side="client"}`: keys,
			`starling_rpc_requests_total{method="keys",result="ok",side="server"}`: 80,
			`starling_rpc_requests_total{method="ping",result="ok",side="client"}`: ping,
		}}
	}

	busy := span{requested(0, 0), requested(12, 20), 10 * time.Second}
	idle := span{requested(12, 20), requested(12, 30), 5 * time.Second}
	if got := formatExtraRequests(busy, idle); got != "keys 12" {
		t.Errorf(`formatExtraRequests returned %q, want "keys 12"`, got)
	}
}

func TestBenchmarkMetrics(t *testing.T) {
	const text = `goos: linux
BenchmarkExchangeCost-2   	      20	2105000000 ns/op	         0.9912 throughput-ratio	      8123 req/s
PASS
ok  	starling/server	60.1s
`

	got := benchmarkMetrics(text, "BenchmarkExchangeCost")
	if len(got) != 3 || got["throughput-ratio"] != 0.9912 || got["req/s"] != 8123 {
		t.Errorf("benchmarkMetrics returned %v, want 3 metrics, with throughput-ratio=0.9912 and req/s=8123", got)
	}
}

// A missing metric reads as 0, which would make many checks pass vacuously.
func TestMetricsThatAreReadExist(t *testing.T) {
	quoted := regexp.MustCompile(`"((starling|process)_[a-z_]+)"`)
	found := 0
	for _, dir := range []string{".", "../lab"} {
		files, err := filepath.Glob(filepath.Join(dir, "*.go"))
		if err != nil {
			t.Fatal(err)
		}

		for _, file := range files {
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}

			for _, m := range quoted.FindAllStringSubmatch(string(text), -1) {
				found++
				if _, ok := catalogue.Lookup(m[1]); !ok {
					t.Errorf("%s: there is no metric %s", file, m[1])
				}
			}
		}
	}

	if found < 15 {
		t.Errorf("only %d metrics were found", found)
	}
}

func TestDurationFlagsAcceptDays(t *testing.T) {
	for _, s := range scenarios {
		flags := flag.NewFlagSet(s.name, flag.ContinueOnError)
		s.define(&bench{}, flags)
		flags.VisitAll(func(f *flag.Flag) {
			if kind, _ := flag.UnquoteUsage(f); kind != "duration" {
				return
			}
			if err := f.Value.Set("1d12h"); err != nil || f.Value.String() != "36h" {
				t.Errorf("%s -%s 1d12h: got %v, %v; want 36h", s.name, f.Name, f.Value, err)
			}
		})
	}
}

// The carts benchmark has no flag for bursts, and leaves their size at zero.
func TestScheduleWithoutBurstSize(t *testing.T) {
	schedule := &tailBench{duration: 10 * time.Millisecond, rate: 1000}
	calls := []tailCall{{"edit", func(context.Context, string) error { return nil }}}

	samples := schedule.runSchedule(t.Context(), func() {}, calls).Samples
	if len(samples) != 10 || samples[9].Call != "edit" {
		t.Errorf("got %v, want 10 edits", samples)
	}
}
