package main

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"starling/client"
	"starling/lab"
	"starling/lab/load"
	"starling/tools/harness"
	"starling/tools/workload"
)

// transactionClients is the number of concurrent clients of each load.
const transactionClients = 60

// transactionLoad is a row of the transactions benchmark.
type transactionLoad struct {
	name string
	call func(context.Context) error

	mu       sync.Mutex
	waits    []time.Duration
	failures []string
}

// transactions measures transfers and sales through the Go client on three nodes, beside single
// increments and beside the same transfers in etcd.
func transactions(b *harness.Bench, f *flag.FlagSet) func(context.Context) error {
	r := defineRounds(f, 5)
	program := f.String("etcd", "etcd", "path of the etcd `executable`, or nothing to omit etcd")

	return func(ctx context.Context) error {
		if err := startWithRegisters(ctx, b, 3); err != nil {
			return err
		}

		c := b.Connect(ctx, client.Options{})
		many, few := &workload.Bank{Bucket: "many", Accounts: 10_000}, &workload.Bank{Bucket: "few", Accounts: 10}
		if err := cmp.Or(many.Setup(ctx, c), few.Setup(ctx, c)); err != nil {
			return err
		}

		loads := []*transactionLoad{
			{name: "increments of 10,000 keys", call: func(ctx context.Context) error {
				key, _ := many.RandomPair()
				return errorOf(c.Add(ctx, registerBucket, key, 1, nil))
			}},
			{name: "transfers among 10,000", call: func(ctx context.Context) error { return many.Transfer(ctx, c) }},
			{name: "sales of one item", call: func(ctx context.Context) error { return sell(ctx, c) }},
			{name: "transfers among 10", call: func(ctx context.Context) error { return few.Transfer(ctx, c) }},
			{name: "transfers and audits of 10", call: func(ctx context.Context) error { return few.Step(ctx, c) }},
			{name: "writes of the same 10 keys", call: func(ctx context.Context) error { return rewrite(ctx, c) }},
		}

		if *program != "" {
			members, stop, err := startEtcd(ctx, b, *program)
			defer stop()
			if err != nil {
				return err
			}

			e := newEtcdBank(members[0])
			loads = append(loads,
				&transactionLoad{name: "etcd, among 10,000", call: e.transfers(many)},
				&transactionLoad{name: "etcd, among 10", call: e.transfers(few)})
		}

		lab.Logf("warming up")
		for _, l := range loads {
			if _, err := l.drive(ctx, b, r.warmUp); err != nil {
				return err
			}
			l.waits = nil
		}

		lab.Logf("measuring")
		trials, err := alternate(r, len(loads), func(i int) (harness.TrialResult, error) {
			return loads[i].drive(ctx, b, r.length)
		})
		if err != nil {
			return err
		}

		reportTransactions(b, loads, trials)
		return few.Audit(ctx, c)
	}
}

// sell takes one unit of the only item, and stores its order under a new key.
func sell(ctx context.Context, c *client.Client) error {
	return errorOf(c.Transact(ctx, registerBucket, []client.Op{
		{Kind: client.OpAdd, Key: "item", Delta: -1, Min: new(int64(-1 << 40))},
		{Kind: client.OpPut, Key: fmt.Sprint("order-", rand.Uint64()), Data: []byte(`{"item":1}`), IfNoneMatch: "*"},
	}, nil))
}

// rewrite stores the same ten keys in every call, so that all calls conflict on each of them.
func rewrite(ctx context.Context, c *client.Client) error {
	ops := make([]client.Op, 10)
	for i := range ops {
		ops[i] = client.Op{Kind: client.OpPut, Key: fmt.Sprint("setting-", i), Data: []byte("on")}
	}
	return errorOf(c.Transact(ctx, registerBucket, ops, nil))
}

// drive runs a trial of length d, and records the duration and the error of each call.
func (l *transactionLoad) drive(ctx context.Context, b *harness.Bench, d time.Duration) (harness.TrialResult, error) {
	return b.MeasureTrial(ctx, 0, func() (int, error) {
		earlier := len(l.waits)
		// A duration of zero would mean no limit.
		engine := load.Engine{Workers: transactionClients, Duration: max(d, time.Millisecond)}
		err := engine.Run(ctx, func(load.Slot) (load.Outcome, error) {
			began := time.Now()
			err := l.call(ctx)

			l.mu.Lock()
			defer l.mu.Unlock()
			if l.waits = append(l.waits, time.Since(began)); err != nil {
				l.failures = append(l.failures, l.name+": "+err.Error())
			}
			return load.Succeeded, nil
		})
		return len(l.waits) - earlier, err
	})
}

// tail returns the 99.9th percentile of the waits.
func (l *transactionLoad) tail() time.Duration {
	slices.Sort(l.waits)
	return l.waits[len(l.waits)*999/1000]
}

func reportTransactions(b *harness.Bench, loads []*transactionLoad, trials [][]harness.TrialResult) {
	const increments, transfers, sales, contended, etcdTransfers, etcdContended = 0, 1, 2, 3, 6, 7

	b.Row("\tPER SECOND\tCPU µs\tP99.9 MS\tERRORS\t")
	for i, l := range loads {
		median, cpu := harness.MedianOf(trials[i]), "-"
		if i < etcdTransfers { // The trials count only the CPU time of Starling's nodes.
			cpu = fmt.Sprintf("%.0f", median.CPUMicros)
		}

		b.Row("%s\t%.0f\t%s\t%s\t%d\t", l.name, median.PerSecond, cpu, ms(l.tail()), len(l.failures))
		if b.NoteFailures(l.failures); len(l.failures) > 0 {
			b.RecordSpeedMiss("%s: %d calls failed, wanted none", l.name, len(l.failures))
		}
	}

	for _, pair := range []struct {
		row, base int
		goal      float64
	}{
		{transfers, increments, 0.25},
		{sales, transfers, 1},
		{transfers, etcdTransfers, 0},
		{contended, etcdContended, 0},
	} {
		if pair.base >= len(loads) {
			continue
		}

		ratio, text := speedup(trials[pair.row], trials[pair.base])
		b.Note("%s, relative to %s: %s", loads[pair.row].name, loads[pair.base].name, text)
		if ratio < pair.goal {
			b.RecordSpeedMiss("%s: %.2f of %s, wanted %v",
				loads[pair.row].name, ratio, loads[pair.base].name, pair.goal)
		}
	}

	if tail := loads[contended].tail(); tail >= time.Second {
		b.RecordSpeedMiss("%s: a 99.9th percentile of %s ms, wanted under a second", loads[contended].name, ms(tail))
	}
}
