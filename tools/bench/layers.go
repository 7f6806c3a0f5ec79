package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"starling/tools/lab"
	"starling/tools/load"
)

// layerNames lists the layers in the order in which a put passes through them.
var layerNames = []string{"frontend", "coordinating", "wire", "store", "log", "compaction", "runtime"}

// layerRules assign functions to layers by name prefix. The first matching rule applies.
var layerRules = []struct{ prefix, layer string }{
	{"net/http.", "frontend"},
	{"starling/server/httpapi", "frontend"},
	{"starling/server/resp.", "frontend"},
	{"starling/coordinator.", "coordinating"},
	{"starling/internal/rpc.", "wire"},
	{"starling/internal/rpc/internal/", "wire"},
	{"starling/store.(*Store)", "store"},
	{"github.com/cockroachdb/pebble/v2/record.", "log"},
	{"github.com/cockroachdb/pebble/v2.(*DB).flush", "compaction"},
	{"github.com/cockroachdb/pebble/v2.(*DB).compact", "compaction"},
	{"github.com/cockroachdb/pebble/v2/sstable.(*RawColumnWriter)", "compaction"},
}

// layers breaks down the CPU time and allocations of a request by layer. The totals come from
// metrics, and the proportions from the nodes' profiles.
func layers(b *bench, f *flag.FlagSet) func(context.Context) error {
	r := rounds{}
	durationVar(f, &r.warmUp, "warm-up", 20*time.Second, "how long to write to the cluster before measuring")
	set := f.Bool("set", false, "also profile the SET of redis-benchmark, which must be installed")
	return func(ctx context.Context) error {
		b.Env = append(b.Env, "REDIS=1")
		if err := r.prepare(ctx, standardTraffic(opUpdate), b); err != nil {
			return err
		}

		b.row("\t\t%s\tALL\t", strings.ToUpper(strings.Join(layerNames, "\t")))
		if *set {
			if err := b.profileSet(ctx); err != nil {
				return err
			}
		}

		for _, op := range operations {
			send := func(d time.Duration) (trialResult, error) {
				return b.drive(ctx, standardTraffic(op), d)
			}
			if err := b.profile(ctx, string(op), send); err != nil {
				return err
			}
		}

		return nil
	}
}

func (b *bench) profileSet(ctx context.Context) error {
	t := standardTraffic(opUpdate)
	fillResult, err := b.fillRedis(ctx, t)
	if err != nil {
		return err
	}

	return b.profile(ctx, "SET", func(d time.Duration) (trialResult, error) {
		return b.redisBenchmark(ctx, "set", t, int(fillResult.perSecond*d.Seconds()))
	})
}

// sender sends load to a cluster for about the given duration.
type sender func(time.Duration) (trialResult, error)

func (b *bench) profile(ctx context.Context, name string, send sender) error {
	const seconds = 8
	lab.Logf("profiling: %s", name)
	before, err := b.allocated(ctx, send)
	if err != nil {
		return err
	}

	var cost trialResult
	var cpu map[string]float64
	var both errgroup.Group
	both.Go(func() (err error) { cost, err = send(seconds * time.Second); return err })
	both.Go(func() (err error) {
		cpu, err = b.sample(ctx, fmt.Sprint("profile?seconds=", seconds), "samples")
		return err
	})

	if err := both.Wait(); err != nil {
		return err
	}

	allocations, err := b.allocated(ctx, send)
	if err != nil {
		return err
	}

	for layer, n := range before {
		allocations[layer] -= n
	}

	b.row("%s\tCPU µs\t%s", name, formatShares(cost.cpuMicros, cpu))
	b.row("%s\tallocations\t%s", name, formatShares(cost.allocations, allocations))
	return nil
}

// allocated returns the number of allocations in each layer since the nodes started. A heap profile
// is only current as of the last garbage collection, so allocated first sends traffic until every
// node has collected.
func (b *bench) allocated(ctx context.Context, send sender) (map[string]float64, error) {
	const collections = "go_gc_duration_seconds_count"
	before, err := b.read(ctx, 0)
	for i, now := 0, before; err == nil && i < len(now); {
		if now[i][collections] > before[i][collections] {
			i++
		} else if _, err = send(time.Second); err == nil {
			now, err = b.read(ctx, 0)
		}
	}

	if err != nil {
		return nil, err
	}
	return b.sample(ctx, "allocs", "alloc_objects")
}

// sample fetches a profile from every node and sums the values of the sample type kind by layer.
func (b *bench) sample(ctx context.Context, profile, kind string) (map[string]float64, error) {
	files := make([]string, len(b.Endpoints))
	err := load.ForEach(ctx, len(files), len(files), func(ctx context.Context, i int) error {
		data, err := lab.Do(ctx, "GET", b.Endpoints[i]+"/debug/pprof/"+profile, "")
		if err != nil {
			return err
		}
		files[i] = filepath.Join(b.Dir(i+1), "profile")
		return os.WriteFile(files[i], data, 0o644)
	})
	if err != nil {
		return nil, err
	}

	pprof := exec.CommandContext(ctx, "go", slices.Concat([]string{
		"tool", "pprof", "-traces", "-symbolize=none", "-sample_index=" + kind,
	}, files)...)

	pprof.Stderr = os.Stderr
	traces, err := pprof.Output()
	return byLayer(string(traces)), err
}

// byLayer sums the output of pprof -traces by layer.
func byLayer(traces string) map[string]float64 {
	sums := make(map[string]float64)
	for _, trace := range strings.Split(traces, "-----------+")[1:] {
		words := strings.Fields(trace) // labels, the value, and the stack
		for i, word := range words {
			if value, err := strconv.ParseFloat(word, 64); err == nil && !strings.HasSuffix(words[i-1], ":") {
				sums[layerOf(words[i+1:])] += value
				break
			}
		}
	}

	return sums
}

// layerOf returns the layer of the innermost function in stack that matches a rule. System calls
// and allocations are thus attributed to the layer that made them.
func layerOf(stack []string) string {
	for _, function := range stack {
		for _, rule := range layerRules {
			if strings.HasPrefix(function, rule.prefix) {
				return rule.layer
			}
		}
	}
	return "runtime"
}

// formatShares formats table cells with each layer's share of total, followed by total.
func formatShares(total float64, shares map[string]float64) (cells string) {
	sum := 0.0
	for _, share := range shares {
		sum += share
	}

	for _, layer := range layerNames {
		cells += fmt.Sprintf("%.0f\t", total*shares[layer]/sum)
	}
	return cells + fmt.Sprintf("%.0f\t", total)
}
