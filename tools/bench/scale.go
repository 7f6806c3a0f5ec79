package main

import (
	"context"
	"flag"
	"fmt"
	"time"

	"starling/internal/sleep"
	"starling/tools/lab"
)

// scale varies one parameter at a time: the number of connections, and the value size. The
// scenario bulk varies the number of keys.
func scale(b *bench, f *flag.FlagSet) func(context.Context) error {
	r := defineRounds(f, 5)
	return func(ctx context.Context) error {
		t := standardTraffic(opUpdate)
		b.row("\t\t%s", trialHeadings)
		if err := r.prepare(ctx, t, b); err != nil {
			return err
		}

		var byConnections, bySize []traffic
		for _, n := range []int{1, 4, 32, 256, 1024} {
			byConnections = append(byConnections, traffic{
				keys:        t.keys,
				connections: n,
				valueBytes:  t.valueBytes,
			})
		}

		for _, n := range []int{16, 1 << 10, 32 << 10, 1 << 20} {
			bySize = append(bySize, traffic{
				keys:        min(t.keys, 128<<20/n),
				connections: t.connections,
				valueBytes:  n,
			})
		}

		err := b.measureEach(ctx, r, byConnections, func(t traffic) string {
			return fmt.Sprint("connections: ", t.connections)
		})
		if err != nil {
			return err
		}
		return b.measureEach(ctx, r, bySize, func(t traffic) string {
			return fmt.Sprint("bytes: ", t.valueBytes)
		})
	}
}

// awaitCompactions waits until no node has run a compaction for three seconds.
func (b *bench) awaitCompactions(ctx context.Context) error {
	began := time.Now()
	for quiet := 0; quiet < 3; {
		if err := sleep.For(ctx, time.Second); err != nil {
			return err
		}

		r, err := b.read(ctx, 0)
		if err != nil {
			return err
		}

		quiet++
		if r.sum("starling_store_compactions_running") > 0 {
			quiet = 0
		}
	}

	lab.Logf("compactions finished after %.0f s", time.Since(began).Seconds())
	return nil
}

// measureEach measures gets and updates for each kind of traffic. The kinds do not alternate,
// because compactions caused by large values would slow down the trials with small values.
func (b *bench) measureEach(ctx context.Context, r *rounds, kinds []traffic, name func(traffic) string) error {
	for _, t := range kinds {
		lab.Logf("measuring %s", name(t))
		if err := b.fill(ctx, t); err != nil {
			return err
		}

		for _, t.op = range []operation{opGet, opUpdate} {
			trials, err := r.driveAlternately(ctx, contender{b, t})
			if err != nil {
				return err
			}
			b.row("%s\t%s\t%v\t", t.op, name(t), medianOf(trials[0]))
		}
	}

	return nil
}
