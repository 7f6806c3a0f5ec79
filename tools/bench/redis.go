package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"starling/ring"
	"starling/store"
	"starling/store/object"
	"starling/store/version"
	"starling/tools/lab"
	"starling/tools/load"
)

// redis compares the throughput of the Redis protocol, measured with redis-benchmark, with the
// throughput of the HTTP API and of direct writes to the stores. The trials alternate.
func redis(b *bench, f *flag.FlagSet) func(context.Context) error {
	with := f.String("with", "HEAD", "commit, or absolute path of a built checkout, that is measured over HTTP")
	r := defineRounds(f, 15)
	return func(ctx context.Context) error {
		other := b.newSideCluster()
		if err := other.install(ctx, *with); err != nil {
			return fmt.Errorf("building %s: %w", *with, err)
		}

		b.Env = append(b.Env, "REDIS=1")
		puts, gets := standardTraffic(opUpdate), standardTraffic(opGet)
		if err := r.prepare(ctx, puts, b, other); err != nil {
			return err
		}

		var stores []*store.Store
		for i := range 3 {
			s, err := store.Open(store.Options{
				Dir:    filepath.Join(b.home, fmt.Sprint("store", i)),
				Logger: slog.New(slog.DiscardHandler),
			})
			if err != nil {
				return err
			}
			defer s.Close()
			stores = append(stores, s)
		}

		if _, err := b.fillRedis(ctx, puts); err != nil {
			return err
		}
		if _, err := writeStores(ctx, stores, puts, 6*puts.keys); err != nil {
			return err
		}

		b.row("\tPER SECOND\tCPU µs\tREDIS PROTOCOL OVER IT (QUARTILES)\t")
		return errors.Join(b.compareVariants(r, []variant{
			{"SET", func() (trialResult, error) { return b.redisBenchmark(ctx, "set", puts, puts.keys) }},
			{"HTTP put of " + *with, func() (trialResult, error) {
				return other.drive(ctx, puts, r.length)
			}},
			{"three stores alone", func() (trialResult, error) {
				return writeStores(ctx, stores, puts, puts.keys)
			}},
		}), b.compareVariants(r, []variant{
			{"GET", func() (trialResult, error) { return b.redisBenchmark(ctx, "get", gets, 3*gets.keys) }},
			{"HTTP get of " + *with, func() (trialResult, error) {
				return other.drive(ctx, gets, r.length)
			}},
		}))
	}
}

// fillRedis creates the bucket for Redis database 0 and writes the keys of t.
func (b *bench) fillRedis(ctx context.Context, t traffic) (trialResult, error) {
	if _, err := lab.Do(ctx, http.MethodPut, b.endpoint(1)+"/v1/buckets/redis", `{"conflicts":"redis"}`); err != nil {
		return trialResult{}, err
	}
	// The keys are chosen at random, so write six times as many as there are. About one key in 400
	// remains unwritten.
	return b.redisBenchmark(ctx, "set", t, 6*t.keys)
}

// variant is one of several ways to perform the same work.
type variant struct {
	name    string
	measure func() (trialResult, error)
}

// compareVariants measures the variants in alternating trials, and reports the throughput of the
// first relative to each of the others.
func (b *bench) compareVariants(r *rounds, variants []variant) error {
	trials, err := alternate(r, len(variants), func(i int) (trialResult, error) { return variants[i].measure() })
	if err != nil {
		return err
	}

	for i, v := range variants {
		m := medianOf(trials[i])
		cpu := ""
		ratio := ""
		if m.cpuMicros > 0 {
			cpu = fmt.Sprintf("%.0f", m.cpuMicros)
		}
		if i > 0 {
			_, ratio = speedup(trials[0], trials[i])
		}
		b.row("%s\t%.0f\t%s\t%s\t", v.name, m.perSecond, cpu, ratio)
	}

	return nil
}

// redisBenchmark sends n commands with redis-benchmark. They all go to the first node, because the
// program accepts only one address.
func (b *bench) redisBenchmark(ctx context.Context, command string, t traffic, n int) (result trialResult, err error) {
	before, err := b.read(ctx, 0)
	if err != nil {
		return result, err
	}

	args := fmt.Sprintf("--csv -p %d -t %s -n %d -c %d -d %d -r %d -P %d",
		b.base+13, command, n, t.connections, t.valueBytes, t.keys, max(t.pipeline, 1))
	csv, err := exec.CommandContext(ctx, "redis-benchmark", strings.Fields(args)...).Output()
	if err == nil {
		_, figures, _ := strings.Cut(string(csv), strings.ToUpper(command)+`","`)
		var unused float64 // The columns are the rate, and the mean, minimum, p50, p95 and p99 of the latency.
		_, err = fmt.Sscanf(strings.ReplaceAll(figures, `","`, " "), "%f %f %f %f %f %f",
			&result.perSecond, &unused, &unused, &result.p50, &unused, &result.p99)
	}

	if err != nil {
		return result, fmt.Errorf("redis-benchmark %s: %w", args, err)
	}

	s, err := b.finishSpan(ctx, before, 0)
	result.operations = float64(n)
	result.cpuMicros = s.increase("process_cpu_seconds_total") * 1e6 / float64(n)
	result.allocations = s.increase("go_memstats_mallocs_total") / float64(n)
	return result, err
}

// writeStores applies n puts directly to the stores of all replicas, without a network, and waits
// for the syncs. Like redis-benchmark, it always writes the same value.
func writeStores(ctx context.Context, stores []*store.Store, t traffic, n int) (trialResult, error) {
	const partitions = 1024
	value := t.values()()
	replace := func(o object.Object, _ version.Dot) (version.Vector, object.Sibling, error) {
		return o.Vector, object.Sibling{Value: value}, nil
	}

	start := time.Now()
	err := load.ForEach(ctx, n, t.connections, func(context.Context, int) (err error) {
		ref := object.Ref{Bucket: "b", Key: strconv.Itoa(rand.IntN(t.keys))}
		ref.Partition = uint32(ring.Partition(ref.Bucket, ref.Key, partitions))
		written := make([]object.WriteResult, len(stores))
		written[0], err = stores[0].Update(ref, object.OpID{}, replace)
		for i := 1; i < len(stores) && err == nil; i++ {
			written[i], err = stores[i].Merge(ref, written[0].Object)
		}

		for i := 0; i < len(stores) && err == nil; i++ {
			err = written[i].Wait()
		}
		return err
	})

	return trialResult{perSecond: float64(n) / time.Since(start).Seconds()}, err
}
