package main

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"time"

	"starling/tools/lab"
	"starling/tools/load"
)

// echoGoals are the performance goals for a release: the throughput of a single-machine cluster at
// quorum consistency, as a fraction of the throughput of a bare HTTP echo server. Unlike absolute
// throughput, these ratios are comparable across machines.
var echoGoals = []struct {
	workload load.Workload
	ratio    float64
}{{load.Puts, 0.07}, {load.Gets, 0.16}}

// compare measures the throughput of a three-node cluster relative to a bare net/http echo server.
// The nodes sync every write. It then measures the cost of each kind of request.
func compare(b *bench, f *flag.FlagSet) func(context.Context) error {
	r := defineRounds(f, 5)
	echoTrial := durationVar(f, new(time.Duration), "echo-turn", 6*time.Second,
		"length of a trial in the comparison with the echo server")
	longTrial := durationVar(f, new(time.Duration), "long-turn", 15*time.Second,
		"length of a trial at half load; a shorter trial may not include a memtable flush")
	return func(ctx context.Context) error {
		if err := r.prepare(ctx, standardTraffic(opUpdate), b); err != nil {
			return err
		}

		echo, stop, err := startEcho()
		if err != nil {
			return fmt.Errorf("start the echo server: %w", err)
		}
		defer stop()

		if err := b.compareWithEcho(ctx, &rounds{count: r.count, length: *echoTrial}, echo); err != nil {
			return err
		}
		return b.costs(ctx, r, *longTrial)
	}
}

// compareWithEcho sends the same load to the cluster and to the echo server at a URL, in
// alternating trials, and checks echoGoals. It returns an error if any request fails.
func (b *bench) compareWithEcho(ctx context.Context, r *rounds, echo string) error {
	t := standardTraffic(opGet)
	var loads []*load.Load
	for _, target := range []load.Target{
		{Name: "starling", Endpoints: b.Endpoints, Bucket: "bench", Query: "consistency=quorum"},
		{Name: "echo", Endpoints: []string{echo}, Bucket: "bench"},
	} {
		l, err := load.New(load.Options{
			Target:      target,
			Connections: t.connections,
			Records:     t.keys,
			ValueBytes:  t.valueBytes,
		})
		if err != nil {
			return err
		}
		defer l.Close()

		loads = append(loads, l)
	}

	if err := loads[0].Fill(ctx, nil); err != nil {
		return err
	}

	for _, goal := range echoGoals {
		name := goal.workload.Name
		lab.Logf("measuring against the echo server: %s", name)

		phase := load.Phase{Workload: goal.workload, WarmUp: r.length / 12, Duration: r.length}
		trials, err := alternate(r, len(loads), func(i int) (trialResult, error) {
			result, err := loads[i].Run(ctx, phase)
			if err == nil && (result.Errors > 0 || result.Ops == 0) {
				err = fmt.Errorf("%d requests succeeded and %d failed: %s",
					result.Ops, result.Errors, result.FirstError)
			}
			return trialResult{perSecond: result.OpsPerSecond}, err
		})
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}

		ratio, _ := speedup(trials[0], trials[1])
		b.note("%s: %.0f per second, against %.0f for the echo server; the median ratio is %.3f",
			name, medianOf(trials[0]).perSecond, medianOf(trials[1]).perSecond, ratio)
		if ratio < goal.ratio {
			b.recordMiss("%s: %.3f of the echo server's throughput, wanted %.2f", name, ratio, goal.ratio)
		}
	}

	return nil
}

// tailGoal is the limit for the ratio of p99 to median latency at half load.
const tailGoal = 5

// costs measures each operation at full load, and at fixed fractions of that rate.
func (b *bench) costs(ctx context.Context, r *rounds, longTrial time.Duration) error {
	b.row("\tLOAD\t%s", trialHeadings)
	for _, op := range operations {
		var full float64
		for _, percent := range []float64{100, 75, 50, 25} {
			t := standardTraffic(op)
			r := *r
			if percent == 50 {
				r.length = longTrial
			}

			t.rate = full * percent / 100
			trials, err := r.driveAlternately(ctx, contender{b, t})
			if err != nil {
				return err
			}

			m := medianOf(trials[0])
			full = cmp.Or(full, m.perSecond)
			b.row("%s\t%.0f %%\t%v", op, percent, m)
			if percent == 50 && m.p99 >= tailGoal*m.p50 {
				b.recordMiss("%s at half load: p99 is %.1f times p50, wanted less than %d",
					op, m.p99/m.p50, tailGoal)
			}
		}
	}

	return nil
}
