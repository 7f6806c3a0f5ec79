package main

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"starling/tools/lab"
	"starling/tools/load"
)

const (
	// scriptGoal is the lowest acceptable rate of a script, relative to INCR.
	scriptGoal                    = 0.6
	scriptKeys, scriptConnections = 10_000, 32
	// rateLimitScript counts a request in a fixed window, as rate limiters do.
	rateLimitScript = `
local count = redis.call('INCR', KEYS[1])
if count == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end
return {count <= tonumber(ARGV[2]), count, redis.call('PTTL', KEYS[1])}`
)

// scripts compares a rate-limit script with INCR on the same keys of a linearizable bucket. The
// connections are spread over all nodes, as behind a proxy.
func scripts(b *bench, f *flag.FlagSet) func(context.Context) error {
	r := defineRounds(f, 15)
	return func(ctx context.Context) error {
		b.Env = append(b.Env, "REDIS=1")
		if err := b.startNodes(ctx, 3, "STARLING_DURABILITY=sync"); err != nil {
			return err
		}
		if err := lab.Declare(ctx, b.endpoint(1), "redis", "linearizable"); err != nil {
			return err
		}

		var conns []*load.RedisConn
		for i := range scriptConnections {
			conn, err := b.dialRedis(ctx, 1+i%3)
			if err != nil {
				return err
			}
			defer conn.Close()
			conns = append(conns, conn)
		}

		sha, err := conns[0].Do("SCRIPT", "LOAD", rateLimitScript)
		if err != nil {
			return err
		}

		commands := [][]string{{"EVALSHA", fmt.Sprint(sha), "1", "KEY", "600000", "100"}, {"INCR", "KEY"}}
		if _, err := b.repeatCommand(ctx, conns, commands[0], r.warmUp); err != nil {
			return err
		}

		trials, err := alternate(r, len(commands), func(i int) (trialResult, error) {
			return b.repeatCommand(ctx, conns, commands[i], r.length)
		})
		if err != nil {
			return err
		}

		ratio, text := speedup(trials[0], trials[1])
		script, incr := medianOf(trials[0]), medianOf(trials[1])
		b.row("\tPER SECOND\tCPU µs\tOVER INCR (QUARTILES)\t")
		b.row("INCR\t%.0f\t%.0f\t\t", incr.perSecond, incr.cpuMicros)
		b.row("rate-limit script\t%.0f\t%.0f\t%s\t", script.perSecond, script.cpuMicros, text)
		if ratio < scriptGoal {
			b.recordMiss("rate-limit script: %.2f of the rate of INCR, wanted %.1f", ratio, scriptGoal)
		}

		return nil
	}
}

// repeatCommand sends a command on all connections for d. It replaces the argument KEY with random
// keys.
func (b *bench) repeatCommand(
	ctx context.Context, conns []*load.RedisConn, command []string, d time.Duration,
) (result trialResult, _ error) {
	before, err := b.read(ctx, 0)
	if err != nil {
		return result, err
	}

	var count atomic.Int64
	start := time.Now()
	keyIndex := slices.Index(command, "KEY")
	err = load.ForEach(ctx, len(conns), len(conns), func(ctx context.Context, i int) (err error) {
		for args := slices.Clone(command); err == nil && ctx.Err() == nil && time.Since(start) < d; count.Add(1) {
			args[keyIndex] = fmt.Sprint("rate:", rand.IntN(scriptKeys))
			_, err = conns[i].Do(args...)
		}
		return err
	})
	if err != nil {
		return result, err
	}

	result.operations = float64(count.Load())
	result.perSecond = result.operations / time.Since(start).Seconds()
	s, err := b.finishSpan(ctx, before, 0)
	result.cpuMicros = s.increase("process_cpu_seconds_total") * 1e6 / result.operations
	return result, err
}
