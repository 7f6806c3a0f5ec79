package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"time"

	"starling/internal/sleep"
	"starling/tools/lab"
)

// manyKeysGoal is the minimum throughput of a large store relative to a small one.
const manyKeysGoal = 0.7

// scale varies one parameter at a time: the number of keys, the number of connections, and the
// value size.
func scale(b *bench, f *flag.FlagSet) func(context.Context) error {
	keys := f.Int("keys", 5_000_000, "maximum number of keys")
	valueBytes := f.Int("value-bytes", 1024, "size of a value in bytes; needs 5 × keys × value-bytes of disk space")
	r := defineRounds(f, 5)
	return func(ctx context.Context) error {
		if *valueBytes < 1 {
			return errors.New("-value-bytes must be at least 1")
		}

		t := standardTraffic(opUpdate)
		t.valueBytes = *valueBytes
		b.row("\t\t%sOF 10,000 KEYS (QUARTILES)\t", trialHeadings)
		if err := b.scaleKeys(ctx, r, t, *keys); err != nil {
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

// scaleKeys grows a second cluster in steps, and at each step compares it with the small cluster b
// in alternating trials.
func (b *bench) scaleKeys(ctx context.Context, r *rounds, few traffic, maxKeys int) error {
	large := b.newSideCluster()
	many := few
	if err := r.prepare(ctx, few, b, large); err != nil {
		return err
	}

	for many.keys < maxKeys {
		many.keys = min(10*many.keys, maxKeys)
		lab.Logf("filling up to %d keys", many.keys)
		if err := large.fill(ctx, many); err != nil {
			return err
		}
		if err := large.awaitCompactions(ctx); err != nil {
			return err
		}

		lab.Logf("measuring %d keys", many.keys)
		for _, op := range operations {
			if op == opInsert && many.keys < maxKeys {
				continue // inserts would grow the small cluster
			}

			few.op, many.op = op, op
			trials, err := r.driveAlternately(ctx, contender{b, few}, contender{large, many})
			if err != nil {
				return err
			}

			ratio, text := speedup(trials[1], trials[0])
			b.row("%s\tkeys: %d\t%v\t", op, few.keys, medianOf(trials[0]))
			b.row("%s\tkeys: %d\t%v%s\t", op, many.keys, medianOf(trials[1]), text)
			if ratio < manyKeysGoal {
				b.recordMiss("%s with %d keys: %s, wanted %.1f", op, many.keys, text, manyKeysGoal)
			}
		}
	}

	_, err := large.Call(ctx, nil, "wipe")
	return err
}

// awaitCompactions waits for the compactions caused by loading keys. They would also slow down the
// small cluster, which shares the CPUs, and so inflate the large cluster's ratio.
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
