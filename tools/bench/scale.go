package main

import (
	"context"
	"flag"
	"fmt"

	"starling/tools/lab"
	"starling/tools/lab/harness"
)

// scale varies one parameter at a time: the number of connections, and the value size. The
// scenario bulk varies the number of keys.
func scale(b *harness.Bench, f *flag.FlagSet) func(context.Context) error {
	r := defineRounds(f, 5)
	return func(ctx context.Context) error {
		t := harness.StandardTraffic(harness.OpUpdate)
		b.Row("\t\t%s", harness.TrialHeadings)
		if err := r.prepare(ctx, t, b); err != nil {
			return err
		}

		var byConnections, bySize []harness.Traffic
		for _, n := range []int{1, 4, 32, 256, 1024} {
			byConnections = append(byConnections, harness.Traffic{
				Keys:        t.Keys,
				Connections: n,
				ValueBytes:  t.ValueBytes,
			})
		}

		for _, n := range []int{16, 1 << 10, 32 << 10, 1 << 20} {
			bySize = append(bySize, harness.Traffic{
				Keys:        min(t.Keys, 128<<20/n),
				Connections: t.Connections,
				ValueBytes:  n,
			})
		}

		err := measureEach(ctx, b, r, byConnections, func(t harness.Traffic) string {
			return fmt.Sprint("connections: ", t.Connections)
		})
		if err != nil {
			return err
		}
		return measureEach(ctx, b, r, bySize, func(t harness.Traffic) string {
			return fmt.Sprint("bytes: ", t.ValueBytes)
		})
	}
}

// measureEach measures gets and updates for each kind of traffic. The kinds do not alternate,
// because compactions caused by large values would slow down the trials with small values.
func measureEach(
	ctx context.Context, b *harness.Bench, r *rounds, kinds []harness.Traffic, name func(harness.Traffic) string,
) error {
	for _, t := range kinds {
		lab.Logf("measuring %s", name(t))
		if err := b.Fill(ctx, t); err != nil {
			return err
		}

		for _, t.Op = range []harness.Operation{harness.OpGet, harness.OpUpdate} {
			trials, err := r.driveAlternately(ctx, contender{b, t})
			if err != nil {
				return err
			}
			b.Row("%s\t%s\t%v\t", t.Op, name(t), harness.MedianOf(trials[0]))
		}
	}

	return nil
}
