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

// layerNames are in the order of a put.
var layerNames = []string{"door", "coordinating", "wire", "store", "log", "compaction", "runtime"}

// layerRules name the layer of a function by the beginning of its name; the first that fits counts.
var layerRules = []struct{ prefix, layer string }{
	{"net/http.", "door"},
	{"starling/server/httpapi.", "door"},
	{"starling/server/resp.", "door"},
	{"starling/coordinator.", "coordinating"},
	{"starling/internal/rpc.", "wire"},
	{"starling/internal/rpc/internal/", "wire"},
	{"starling/store.(*Store)", "store"},
	{"github.com/cockroachdb/pebble/v2/record.", "log"},
	{"github.com/cockroachdb/pebble/v2.(*DB).flush", "compaction"},
	{"github.com/cockroachdb/pebble/v2.(*DB).compact", "compaction"},
	{"github.com/cockroachdb/pebble/v2/sstable.(*RawColumnWriter)", "compaction"},
}

// layers divides the CPU time and the allocations of a request, which counters give, among
// the layers in the proportions of the nodes' profiles.
func layers(b *bench, f *flag.FlagSet) func(context.Context) error {
	r := rounds{}
	f.DurationVar(&r.warmUp, "warm-up", 20*time.Second, "how long the cluster is written to first")
	set := f.Bool("set", false, "also profile the SET of redis-benchmark, which must be installed")
	return func(ctx context.Context) error {
		b.Env = append(b.Env, "REDIS=1")
		if err := r.ready(ctx, standard(opUpdate), b); err != nil {
			return err
		}
		b.row("\t\t%s\tALL\t", strings.ToUpper(strings.Join(layerNames, "\t")))
		if *set {
			if err := b.profileSet(ctx); err != nil {
				return err
			}
		}
		for _, op := range operations {
			send := func(d time.Duration) (turn, error) { return b.drive(ctx, standard(op), d) }
			if err := b.profile(ctx, string(op), send); err != nil {
				return err
			}
		}
		return nil
	}
}

func (b *bench) profileSet(ctx context.Context) error {
	t := standard(opUpdate)
	filling, err := b.fillRedis(ctx, t)
	if err != nil {
		return err
	}
	return b.profile(ctx, "SET", func(d time.Duration) (turn, error) {
		return b.redisBenchmark(ctx, "set", t, int(filling.perSecond*d.Seconds()))
	})
}

// sender loads a cluster for about so long.
type sender func(time.Duration) (turn, error)

func (b *bench) profile(ctx context.Context, name string, send sender) error {
	const seconds = 8
	lab.Logf("profiling: %s", name)
	before, err := b.allocated(ctx, send)
	if err != nil {
		return err
	}
	var cost turn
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
	b.row("%s\tCPU µs\t%s", name, divide(cost.cpuMicros, cpu))
	b.row("%s\tallocations\t%s", name, divide(cost.allocations, allocations))
	return nil
}

// allocated counts the allocations of each layer since the start. A profile shows them as of
// the last garbage collection, so traffic is sent until every node has had one.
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

// sample takes a profile of every node and adds up one kind of its values by layer.
func (b *bench) sample(ctx context.Context, profile, kind string) (map[string]float64, error) {
	files := make([]string, len(b.Endpoints))
	err := load.Each(ctx, len(files), len(files), func(ctx context.Context, i int) error {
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
	pprof := exec.CommandContext(ctx, "go", slices.Concat([]string{"tool", "pprof", "-traces", "-symbolize=none", "-sample_index=" + kind}, files)...)
	pprof.Stderr = os.Stderr
	traces, err := pprof.Output()
	return byLayer(string(traces)), err
}

// byLayer adds up the output of pprof -traces.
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

// layerOf is the layer of the innermost function that has one. So a layer pays for its own
// system calls and allocations.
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

// divide returns a cell with each layer's part of total, and one with total.
func divide(total float64, shares map[string]float64) (cells string) {
	sum := 0.0
	for _, share := range shares {
		sum += share
	}
	for _, layer := range layerNames {
		cells += fmt.Sprintf("%.0f\t", total*shares[layer]/sum)
	}
	return cells + fmt.Sprintf("%.0f\t", total)
}
