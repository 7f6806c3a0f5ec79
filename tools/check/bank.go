package main

import (
	"context"
	"errors"
	"flag"
	"sync"
	"sync/atomic"

	"starling/client"
	"starling/lab"
	"starling/tools/harness"
	"starling/tools/workload"
)

// bank audits the total of a bank while its nodes fail, join and leave. Each run uses a new
// cluster.
func bank(b *harness.Bench, f *flag.FlagSet) func(context.Context) error {
	runs := f.Int("runs", 5, "number of clusters")
	return func(ctx context.Context) error {
		b.Row("RUN\tFAULTS\tTRANSFERS\tAUDITS\tFAILED CALLS\tWRONG TOTALS\t")
		for run := 1; run <= *runs; run++ {
			lab.Logf("run %d of %d", run, *runs)
			if err := withTrial(ctx, uint64(run), func(t *trial) error { return t.bank(ctx, &b.Report) }); err != nil {
				return err
			}
		}
		return nil
	}
}

func (t *trial) bank(ctx context.Context, r *harness.Report) error {
	c, err := client.New(client.Options{Endpoints: t.Endpoints})
	if err != nil {
		return err
	}
	defer c.Close()

	accounts := &workload.Bank{Bucket: "bank", Accounts: 20}
	if err := accounts.Setup(ctx, c); err != nil {
		return err
	}

	var failed, wrong atomic.Int64
	var isOver atomic.Bool
	var users sync.WaitGroup
	for range 8 {
		users.Go(func() {
			for !isOver.Load() && ctx.Err() == nil {
				if err := accounts.Step(ctx, c); errors.Is(err, workload.ErrViolation) {
					wrong.Add(1)
				} else if err != nil {
					failed.Add(1)
				}
			}
		})
	}

	faults, err := t.injectFaults(ctx, nil)
	isOver.Store(true)
	users.Wait()
	if err != nil {
		return err
	}

	problems, err := accounts.Check(ctx, c)
	r.Row("%d\t%d\t%d\t%d\t%d\t%d\t",
		t.seed, faults, accounts.Transfers.Load(), accounts.Audits.Load(), failed.Load(), wrong.Load())
	if wrong.Load() > 0 || len(problems) > 0 {
		r.RecordMiss("run %d: %d audits found a wrong total, and the last one reports %q",
			t.seed, wrong.Load(), problems)
	}
	return err
}
