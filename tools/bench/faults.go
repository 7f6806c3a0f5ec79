package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"strings"
	"time"

	"starling/tools/lab"
	"starling/tools/load"
)

// faults measures first how many requests a second the cluster answers, then makes one fault
// after the other under a third of that, with a row for each window of time. In the end every
// acknowledged write is looked for at all its owners.
func faults(b *bench, f *flag.FlagSet) func(context.Context) error {
	var o lab.FaultOptions
	var names []string
	help := "the faults to inject, in this order:\n"
	for _, e := range lab.Experiments {
		names = append(names, string(e.Kind))
		help += fmt.Sprintf("  %-12s %s\n", e.Kind, e.Kind.Spec().About)
	}
	only := f.String("faults", strings.Join(names, ","), help)
	capacity := f.Duration("capacity", 10*time.Second, "how long the cluster's capacity is measured")
	f.IntVar(&o.Node, "node", 3, "the node that fails")
	f.Float64Var(&o.Load.Rate, "rate", 0, "requests a second; 0: a third of the capacity")
	f.IntVar(&o.Load.Clients, "connections", 64, "requests under way at once, at most")
	f.IntVar(&o.Load.KeysEach, "keys", 16, "keys for each connection")
	f.IntVar(&o.Load.ValueBytes, "value-bytes", 1024, "bytes of a value")
	f.DurationVar(&o.Onset, "onset", 2*time.Second, "time after each fault in which requests may fail")
	f.DurationVar(&o.Healthy, "healthy", 10*time.Second, "time measured before each fault")
	f.DurationVar(&o.During, "during", 15*time.Second, "time measured from the end of the onset on")
	f.DurationVar(&o.After, "after", 5*time.Second, "time measured once it is repaired")
	return func(ctx context.Context) error {
		var chosen []lab.Experiment
		for name := range strings.SplitSeq(*only, ",") {
			e, err := lab.FindExperiment(name)
			if err != nil {
				return err
			}
			chosen = append(chosen, e)
		}
		const nodes = 5
		if o.Node < 1 || o.Node > nodes {
			return fmt.Errorf("there is no node %d among %d", o.Node, nodes)
		}
		// What is found at the owners is to be the work of hints alone.
		err := b.up(ctx, nodes, durability("sync"), "STARLING_REPLICAS=3", "STARLING_READ_REPAIR_ENABLED=false", "STARLING_ANTIENTROPY_ENABLED=false")
		if err != nil {
			return err
		}
		if o.Load.Rate == 0 {
			lab.Logf("measuring for %v what the cluster can do", *capacity)
			all, err := measureCapacity(ctx, b.Endpoints, *capacity, o.Load)
			if err != nil {
				return err
			}
			o.Load.Rate = all / 3
			b.tell("capacity %.0f requests a second, half of them puts; the faults are measured at a third, %.0f", all, o.Load.Rate)
		}
		return b.strike(ctx, chosen, o)
	}
}

// strike makes the faults, and reports each. One that cannot be made keeps none from the
// others.
func (b *bench) strike(ctx context.Context, chosen []lab.Experiment, o lab.FaultOptions) (failed error) {
	b.row("FAULT\tWINDOW\tSECONDS\tREQ/S\tOK %%\tFAILED\tSTALE\tP50 MS\tP99 MS\tMAX MS\t")
	for _, e := range chosen {
		lab.Logf("%s: n%d %s", e.Kind, o.Node, e.How)
		r, err := lab.Measure(ctx, b.Cluster, e, o)
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err != nil {
			lab.Logf("%v", err)
			failed = errors.Join(failed, err)
			continue
		}
		for _, s := range r.Windows {
			b.row("%s\t%s\t%.1f\t%.0f\t%.3f\t%d\t%d\t%s\t%s\t%s\t", e.Kind, s.Name, s.Till.Sub(s.From).Seconds(),
				s.PerSecond, s.SuccessPercent(), s.Failed, s.Stale, ms(s.P50), ms(s.P99), ms(s.Max))
		}
		b.tell("%s: %d keys with acknowledged puts, %d copies at their owners, %d with siblings, %d not as they must be, %.1f s after the load",
			e.Kind, r.Check.Keys, r.Check.Copies, r.Check.Siblings, len(r.Check.Findings), r.Settled.Seconds())
		b.tell("%s: all other nodes found %s after %.1f s", e.Kind, e.Finding, r.Detected.Seconds())
		if r.Detected > 15*time.Second {
			b.miss("%s: named after %v, wanted 15 s", e.Kind, r.Detected)
		}
		b.missed = append(b.missed, r.Missed...)
		if len(r.Missed) > 0 {
			b.tellFailures(r.Failures)
		}
	}
	return failed
}

// measureCapacity has every client send the next request when the last is answered.
func measureCapacity(ctx context.Context, endpoints []string, lasts time.Duration, o load.ClientOptions) (float64, error) {
	o.Endpoints, o.Bucket = endpoints, "capacity"
	clients, err := load.NewClients(o)
	if err != nil {
		return 0, err
	}
	defer clients.Close()
	if err := clients.Fill(ctx); err != nil {
		return 0, err
	}
	from := time.Now()
	run, stop := context.WithDeadline(ctx, from.Add(lasts))
	defer stop()
	clients.Run(run)
	if ctx.Err() != nil {
		return 0, context.Cause(ctx)
	}
	sum := clients.Trace().Summarize(load.Window{From: from, Till: from.Add(lasts)})
	if sum.Failed > 0 {
		return 0, fmt.Errorf("%d of %d requests failed without a fault: %q", sum.Failed, sum.Requests, clients.Failures()[0])
	}
	return sum.PerSecond, nil
}
