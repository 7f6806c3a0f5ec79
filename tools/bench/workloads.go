package main

import (
	"context"
	"time"
)

// A workload is one row of a table of results.
type workload struct {
	name    string
	measure func(*bench) (trialResult, error)
}

// workloads returns the rows of the versus scenario, whose trials last about d. Batches follow the
// updates, because they invalidate the contexts that updates send. New keys come last, because they
// grow the store.
func workloads(ctx context.Context, d time.Duration) []workload {
	return []workload{
		{"put", overHTTP(ctx, d, opUpdate, 32, 0)},
		{"get", overHTTP(ctx, d, opGet, 32, 0)},
		{"put-2000/s", overHTTP(ctx, d, opUpdate, 32, 2000)},
		{"get-6000/s", overHTTP(ctx, d, opGet, 32, 6000)},
		{"batch", overHTTP(ctx, d, opBatch, 8, 0)},
		{"set-c32-P16", overRedis(ctx, d, "set", 32, 16)},
		{"set-c1-P100", overRedis(ctx, d, "set", 1, 100)},
		{"get-c1-P100", overRedis(ctx, d, "get", 1, 100)},
		{"set-c32", overRedis(ctx, d, "set", 32, 1)},
		{"incr-c32", overRedis(ctx, d, "incr", 32, 1)},
		{"new-key", overHTTP(ctx, d, opInsert, 32, 0)},
	}
}

// overHTTP returns a function that runs a trial of length d over HTTP. A rate of 0 means unlimited.
func overHTTP(
	ctx context.Context, d time.Duration, op operation, connections int, rate float64,
) func(*bench) (trialResult, error) {
	t := standardTraffic(op)
	t.connections, t.rate = connections, rate
	return func(c *bench) (trialResult, error) { return c.drive(ctx, t, d) }
}

// overRedis returns a function that runs redis-benchmark for about d.
func overRedis(
	ctx context.Context, d time.Duration, command string, connections, pipeline int,
) func(*bench) (trialResult, error) {
	t := standardTraffic(opUpdate)
	t.connections, t.pipeline = connections, pipeline

	// redis-benchmark needs a number of commands, which is derived from the cluster's previous
	// trial.
	perSecond := map[*bench]float64{}
	return func(c *bench) (trialResult, error) {
		perRound := connections * pipeline
		result, err := c.redisBenchmark(ctx, command, t, (int(max(perSecond[c], 1000)*d.Seconds())/perRound+1)*perRound)
		perSecond[c] = result.perSecond
		return result, err
	}
}
