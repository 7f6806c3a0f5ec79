package main

import (
	"context"
	"fmt"
	"net/http"
	"os/exec"
	"strings"

	"starling/tools/lab"
)

// fillRedis creates the bucket for Redis database 0 and writes the keys of t.
func (b *bench) fillRedis(ctx context.Context, t traffic) (trialResult, error) {
	if _, err := lab.Do(ctx, http.MethodPut, b.endpoint(1)+"/v1/buckets/redis", `{"conflicts":"redis"}`); err != nil {
		return trialResult{}, err
	}
	// The keys are chosen at random, so write six times as many as there are. About one key in 400
	// remains unwritten.
	return b.redisBenchmark(ctx, "set", t, 6*t.keys)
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
