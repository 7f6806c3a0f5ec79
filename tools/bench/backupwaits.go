package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"starling/client/admin"
	"starling/internal/sleep"
	"starling/lab"
	"starling/lab/fault"
	"starling/lab/load"
	"starling/tools/harness"
)

// backupWaitLimit is the goal for the longest wait of a request during a backup.
const backupWaitLimit = 300 * time.Millisecond

// waitsBench measures the requests of 16 clients that read and write 1% of the keys.
type waitsBench struct {
	harness.BackupRun
	hot   int
	pause time.Duration
	jobs  []admin.BackupJob // of the current measurement
}

// backupWaits measures how long backups take, and how long they make requests wait.
func backupWaits(b *harness.Bench, f *flag.FlagSet) func(context.Context) error {
	keys := f.Int("keys", 1_000_000, "keys of 1 KB")
	rate := f.Int("rate", 500, "requests per second, at most")
	count := f.Int("rounds", 3, "number of backups of each kind, and of freezes")
	previous := f.String("previous", "", "built `checkout` of the previous release, which takes every other backup")
	target := f.String("target", "", "`directory` for the backups, if they should not share the nodes' disk")

	return func(ctx context.Context) error {
		r := &waitsBench{hot: 1 + *keys/100, pause: 16 * time.Second / time.Duration(*rate)}
		r.BackupRun = harness.BackupRun{Bench: b, Target: cmp.Or(*target, b.BackupTarget())}
		if err := r.Prepare(ctx, *keys); err != nil {
			return err
		}
		if err := r.AwaitCompactions(ctx); err != nil {
			return err
		}

		b.Row("DURING\tSECONDS\tREAD MB\tREQUESTS\tLONGEST MS\tAT AN INSTANT\tFAILED\t")
		if err := r.compareReleases(ctx, *count, *previous); err != nil {
			return err
		}

		wait := func() error { return sleep.For(ctx, b.Shorten(time.Minute)) }
		if _, err := r.measure(ctx, "nothing", wait); err != nil {
			return err
		}
		if _, err := r.measure(ctx, "freezes", func() error { return r.freeze(ctx, *count) }); err != nil {
			return err
		}
		_, err := r.measure(ctx, "freezes and backups", func() error { return r.backUpDuringFreezes(ctx, *count) })
		return err
	}
}

// backUp takes a backup, and adds it to r.jobs.
func (r *waitsBench) backUp(ctx context.Context, isFull bool) error {
	job, err := r.RunJob(ctx, r.Client, admin.BackupRequest{Kind: admin.JobCreate, Full: isFull})
	r.jobs = append(r.jobs, job)
	return err
}

// compareReleases takes pairs of a full and an incremental backup. If previous is not empty, the
// nodes alternate between the program of that checkout and today's.
func (r *waitsBench) compareReleases(ctx context.Context, count int, previous string) error {
	scripts := []string{r.Script}
	if previous != "" {
		scripts = []string{filepath.Join(previous, "deploy/local/cluster.sh"), r.Script}
	}

	kinds := []string{"full", "incremental"}
	var seconds [2][2][]float64 // by program and kind
	for round := range count * len(scripts) {
		p := round % len(scripts)
		if previous != "" {
			if err := r.restartWith(ctx, scripts[p]); err != nil {
				return err
			}
		}

		for k, name := range kinds {
			if p < len(scripts)-1 {
				name += ", previous release"
			}

			took, err := r.measure(ctx, name, func() error { return r.backUp(ctx, k == 0) })
			if err != nil {
				return err
			}
			seconds[p][k] = append(seconds[p][k], took.Seconds())
		}
	}

	for k := 0; k < len(kinds) && previous != ""; k++ {
		ratio := load.Median(seconds[1][k]) / load.Median(seconds[0][k])
		if r.Note("The median %s backup takes %.2f times as long as before.", kinds[k], ratio); ratio > 1.3 {
			r.RecordSpeedMiss("the %s backup takes over 1.3 times as long as before", kinds[k])
		}
	}
	return nil
}

func (r *waitsBench) restartWith(ctx context.Context, script string) error {
	_, err := r.Call(ctx, nil, "down")
	if r.Script = script; err == nil {
		err = r.Up(ctx, len(r.Endpoints))
	}
	return errors.Join(err, sleep.For(ctx, r.Shorten(15*time.Second))) // The nodes compare their replicas first.
}

// freeze freezes one node after another, each at a random time.
func (r *waitsBench) freeze(ctx context.Context, count int) (err error) {
	for i := 0; i < count && err == nil; i++ {
		frozen := lab.Fault{Kind: fault.Pause, Nodes: []int{1 + i%len(r.Endpoints)}}
		err = errors.Join(sleep.For(ctx, r.Shorten(5*time.Second+rand.N(5*time.Second))),
			r.Hold(ctx, frozen, r.Shorten(10*time.Second)))
	}
	return err
}

// backUpDuringFreezes takes one incremental backup after another while [waitsBench.freeze] runs.
func (r *waitsBench) backUpDuringFreezes(ctx context.Context, count int) (err error) {
	ended := make(chan error, 1)
	go func() { ended <- r.freeze(ctx, count) }()

	for err == nil && len(ended) == 0 {
		err = r.backUp(ctx, false)
	}
	return errors.Join(err, <-ended)
}

// A timedRequest is a request that has ended.
type timedRequest struct {
	began time.Time
	took  time.Duration
	err   error
}

// measure adds a row for the requests during run, and returns how long run has taken.
func (r *waitsBench) measure(ctx context.Context, name string, run func() error) (time.Duration, error) {
	traffic := harness.StandardTraffic(harness.OpUpdate)
	value := traffic.Values()

	var requests [16][]timedRequest // by client
	var clients sync.WaitGroup
	working, stop := context.WithCancel(ctx)
	clients.Go(func() {
		pause := func(int) time.Duration { return rand.N(2 * r.pause) }
		harness.Repeat(working, len(requests), pause, func(worker int) {
			var err error
			key, began := strconv.Itoa(rand.N(r.hot/16+1)*16+worker), time.Now() // No two clients share a key.
			if rand.N(2) == 0 {
				_, err = r.Client.Put(ctx, traffic.Bucket(), key, value(), nil)
			} else {
				_, err = r.Client.Get(ctx, traffic.Bucket(), key, nil)
			}
			requests[worker] = append(requests[worker], timedRequest{began, time.Since(began), err})
		})
	})

	r.jobs = nil
	began := time.Now()
	err := run()
	took := time.Since(began)
	stop()
	clients.Wait()

	r.report(name, took, slices.Concat(requests[:]...))
	return took, err
}

// report adds a row. A request counts as at an instant if it ran within a second of one.
func (r *waitsBench) report(name string, took time.Duration, requests []timedRequest) {
	var readBytes int64
	var instants []time.Time
	for _, job := range r.jobs {
		if readBytes += job.ReadBytes; !job.Instant.IsZero() {
			instants = append(instants, job.Instant.Time)
		}
	}

	var longest, atInstant time.Duration
	var failures []string
	for _, q := range requests {
		if longest = max(longest, q.took); q.err != nil {
			failures = append(failures, name+": "+q.err.Error())
		}
		if slices.ContainsFunc(instants, func(t time.Time) bool { return t.Sub(q.began).Abs() < q.took+time.Second }) {
			atInstant = max(atInstant, q.took)
		}
	}

	r.Row("%s\t%.1f\t%.1f\t%d\t%s\t%s\t%d\t",
		name, took.Seconds(), float64(readBytes)/1e6, len(requests), ms(longest), ms(atInstant), len(failures))
	r.NoteFailures(failures)
	if len(instants) > 0 && (longest > backupWaitLimit || len(failures) > 0) {
		r.RecordSpeedMiss("%s: a longest wait of %s ms and %d failures, wanted at most %v and none",
			name, ms(longest), len(failures), backupWaitLimit)
	}
}
