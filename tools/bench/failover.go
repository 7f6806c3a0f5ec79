package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"time"

	"starling/client"
	"starling/internal/sleep"
	"starling/lab"
	"starling/lab/fault"
	"starling/tools/harness"
	"starling/tools/workload"
)

// registerBucket is the linearizable bucket of the failover and busy-key scenarios.
const registerBucket = "registers"

// failover measures how long writes to a linearizable bucket wait while one of five nodes is
// frozen. The Go client knows all nodes. HTTP requests and Redis commands go to n1, which is never
// frozen.
func failover(b *harness.Bench, f *flag.FlagSet) func(context.Context) error {
	t := &tailBench{Bench: b}
	r := new(rounds)
	f.IntVar(&r.count, "rounds", 1, "measurements of each call")
	harness.DurationVar(f, &t.duration, "duration", 8*time.Second,
		"length of a measurement; a node freezes after an eighth of that time, for five eighths")
	kill := f.Bool("kill", false, "kill the node instead of freezing it")
	rate := f.Int("rate", 200, "calls per second; half as many share the bank's ten accounts")

	return func(ctx context.Context) error {
		if t.duration < time.Second || *rate < 1 {
			return errors.New("-duration must be at least 1s, and -rate at least 1")
		}
		if err := startWithRegisters(ctx, b, tailNodes); err != nil {
			return err
		}

		c := t.Connect(ctx, client.Options{})
		command, closeIdle := t.newRedisPool(ctx)
		defer closeIdle()

		bank := &workload.Bank{Bucket: "bank", Accounts: 10}
		if err := bank.Setup(ctx, c); err != nil {
			return err
		}

		// At the full rate, these rows would measure the capacity of ten keys, and not the
		// failover.
		const transfers, audits = 2, 3
		calls := []tailCall{
			{"library put", clientCalls(c, registerBucket)[0].do},
			{"library add", func(ctx context.Context, key string) error {
				return errorOf(c.Add(ctx, registerBucket, "count-"+key, 1, nil))
			}},
			{"library transfer", func(ctx context.Context, _ string) error { return bank.Transfer(ctx, c) }},
			{"library audit or transfer", func(ctx context.Context, _ string) error { return bank.Step(ctx, c) }},
			{"Redis MSET", func(_ context.Context, key string) error {
				return command("MSET", "first-"+key, tailValue, "second-"+key, tailValue)
			}},
			{"HTTP put", t.httpCalls(registerBucket)[0].do},
			{"Redis SET", func(_ context.Context, key string) error { return command("SET", key, tailValue) }},
			{"Redis INCR", func(_ context.Context, key string) error { return command("INCR", "count-"+key) }},
		}

		// The victim changes every time, because callers may still avoid the previous victim.
		freezes := 0
		trials, err := alternate(r, len(calls), func(i int) ([]tailSample, error) {
			freezes++
			failure := lab.Fault{Kind: fault.Pause, Nodes: []int{2 + freezes%(tailNodes-1)}}
			if *kill {
				failure.Kind = fault.Crash
			}
			if t.rate = *rate; i == transfers || i == audits {
				t.rate = (*rate + 1) / 2
			}
			return t.measureFailure(ctx, calls[i], failure)
		})
		if err != nil {
			return err
		}

		b.Row("CALL\tCALLS\tP50 MS\tLONGEST MS\tSLOW\tFAILED\t")
		for i, call := range calls {
			reportFailover(&b.Report, call.name, slices.Concat(trials[i]...))
		}
		b.Note("Each wait is measured from the time at which the call was due. A slow call took over %v.", tailLimit)
		return nil
	}
}

// startWithRegisters starts n nodes on which Redis database 0 is a linearizable bucket, and
// database 1 is a bucket in the redis mode.
func startWithRegisters(ctx context.Context, b *harness.Bench, n int) error {
	modes := map[string]string{registerBucket: "linearizable", "redis": "redis"}
	err := b.StartWithBuckets(ctx, n, modes, "REDIS=1", "STARLING_REDIS_DATABASES="+registerBucket+",redis")
	if err != nil {
		return err
	}

	// The votes of a new node are provisional until anti-entropy has compared its partitions, which
	// takes ten seconds by default. Until then, a write waits for all three owners.
	return sleep.For(ctx, b.Shorten(15*time.Second))
}

// measureFailure makes one kind of call on the fixed schedule, while a node fails and returns.
func (t *tailBench) measureFailure(ctx context.Context, call tailCall, failure lab.Fault) ([]tailSample, error) {
	if err := t.awaitRecovery(ctx); err != nil {
		return nil, err
	}
	lab.Logf("%s: n%d fails", call.name, failure.Nodes[0])

	// Write every key first, so that the victim is the latest proposer of some of them.
	if err := forEachTailKey(ctx, call.do); err != nil {
		return nil, fmt.Errorf("%s before the failure: %w", call.name, err)
	}

	return t.runDuring(ctx, call, func() error {
		return errors.Join(sleep.For(ctx, t.duration/8), t.Hold(ctx, failure, t.duration*5/8))
	})
}

// sortWaits returns the waits of the samples in ascending order, and the errors of those that
// failed.
func sortWaits(name string, samples []tailSample) (waits []time.Duration, failures []string) {
	for _, s := range samples {
		waits = append(waits, time.Duration(s.Seconds*float64(time.Second)))
		if s.Error != "" {
			failures = append(failures, name+": "+s.Error)
		}
	}

	slices.Sort(waits)
	return waits, failures
}

// reportFailover adds the row of one kind of call.
func reportFailover(r *harness.Report, name string, samples []tailSample) {
	waits, failures := sortWaits(name, samples)
	n := len(waits)
	fast, _ := slices.BinarySearch(waits, tailLimit+1)
	r.Row("%s\t%d\t%s\t%s\t%d\t%d\t", name, n, ms(waits[n/2]), ms(waits[n-1]), n-fast, len(failures))

	r.NoteFailures(failures)
	if fast < n || len(failures) > 0 {
		r.RecordSpeedMiss("%s: a longest wait of %s ms and %d failures, wanted at most %v and none",
			name, ms(waits[n-1]), len(failures), tailLimit)
	}
}
