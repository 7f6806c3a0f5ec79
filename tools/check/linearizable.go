package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"starling/internal/sleep"
	"starling/lab"
	"starling/lab/clients"
	"starling/lab/fault"
	"starling/lab/load"
	simulated "starling/lab/scenario"
	"starling/tools/check/linear"
	"starling/tools/harness"
)

// linearizable checks histories of a linearizable bucket on real processes. Each run uses a new
// cluster.
func linearizable(b *harness.Bench, f *flag.FlagSet) func(context.Context) error {
	runs := f.Int("runs", 20, "number of ten-client histories to check")
	names := f.Int("names", 20, "number of keys that 100 clients race to create")
	return func(ctx context.Context) error {
		b.Row("RUN\tSECONDS\tFAULTS\tDONE\tREFUSED\tSETTLED BY A RETRY\tUNKNOWN\tFAILED\tVIOLATIONS\t")
		for run := 1; run <= *runs; run++ {
			lab.Logf("run %d of %d", run, *runs)
			err := withTrial(ctx, uint64(run), func(t *trial) error { return t.history(ctx, &b.Report) })
			if err != nil {
				return err
			}
		}
		return withTrial(ctx, 0, func(t *trial) error { return t.races(ctx, *names, &b.Report) })
	}
}

// trial is a four-node cluster with a linearizable bucket.
type trial struct {
	*lab.Cluster
	seed  uint64
	http  *http.Client
	nodes atomic.Pointer[[]string] // the node URLs that clients currently use
}

func withTrial(ctx context.Context, seed uint64, use func(*trial) error, settings ...string) (err error) {
	binary, err := filepath.Abs("bin/starling")
	if err != nil {
		return err
	}

	c, err := lab.Start(ctx, lab.Options{
		Binary:   binary,
		Nodes:    4,
		Settings: append(settings, fmt.Sprint("tombstones_min_age=", simulated.TombstoneAge)),
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()

	t := &trial{
		Cluster: c,
		seed:    seed,
		http:    &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: racingClients}},
	}
	defer t.http.CloseIdleConnections()

	t.nodes.Store(&c.Endpoints)
	if err := lab.Declare(ctx, c.Endpoints[0], linear.Bucket, "linearizable"); err != nil {
		return err
	}
	return use(t)
}

func (t *trial) anyNode() string {
	nodes := *t.nodes.Load()
	return nodes[rand.N(len(nodes))]
}

// history runs ten clients during membership changes and faults, and checks their history for
// linearizability.
func (t *trial) history(ctx context.Context, r *harness.Report) error {
	began := time.Now()
	recorder := simulated.NewRecorder(io.Discard, func() time.Duration { return time.Since(began) })
	h := linear.New(linear.Options{
		Recorder: recorder,
		HTTP:     t.http,
		AnyNode:  t.anyNode,
		Keys:     500 * time.Millisecond,
	})
	working, stop := context.WithCancel(ctx)
	var users sync.WaitGroup
	users.Go(func() { h.RunClients(working, 10, t.seed) })

	faults, err := t.injectFaults(ctx, nil)
	stop()
	users.Wait()
	if err != nil {
		return err
	}

	h.Finish(ctx)
	recorder.Report(h.Check()...)
	result := recorder.Result()
	n := result.Counts
	r.Row("%d\t%.0f\t%d\t%d\t%d\t%d\t%d\t%d\t%d\t", t.seed, time.Since(began).Seconds(), faults,
		n["calls done"], n["calls refused"], n["calls settled by a retry"],
		n["calls unknown"], n["calls failed"], len(result.Violations))

	for _, v := range result.Violations {
		r.RecordMiss("run %d: %v", t.seed, v)
	}

	return nil
}

// injectFaults injects one fault at a time until the membership changes are done and each kind of
// fault has occurred at least once. It then continues while wantsMore, unless nil, returns true.
func (t *trial) injectFaults(ctx context.Context, wantsMore func() bool) (faults int, _ error) {
	both, ctx := errgroup.WithContext(ctx)
	var changed atomic.Bool
	both.Go(func() error {
		defer changed.Store(true)
		return t.changeMembers(ctx)
	})

	rng := rand.New(rand.NewPCG(t.seed, 0))
	randomPause := func() time.Duration {
		return simulated.RandomDuration(rng, 300*time.Millisecond, 1500*time.Millisecond)
	}

	firstOrLast := func() []int { return []int{1 + 3*rng.IntN(2)} } // changeMembers controls n2 and n3
	anyNode := func() []int { return []int{1 + rng.IntN(4)} }
	kinds := []func() lab.Fault{
		func() lab.Fault { return lab.Fault{Kind: fault.Crash, Nodes: firstOrLast()} },
		func() lab.Fault { return lab.Fault{Kind: fault.Pause, Nodes: firstOrLast()} },
		func() lab.Fault { return lab.Fault{Kind: fault.Split, Nodes: anyNode()} },
		func() lab.Fault {
			return lab.Fault{
				Kind:  fault.Ahead,
				Nodes: anyNode(),
				By:    simulated.RandomDuration(rng, -time.Minute, time.Minute),
			}
		},
	}

	both.Go(func() (err error) {
		isDue := func() bool { return faults < len(kinds) || !changed.Load() || wantsMore != nil && wantsMore() }
		for order := rng.Perm(len(kinds)); err == nil && isDue(); faults++ {
			err = errors.Join(
				t.Hold(ctx, kinds[order[faults%len(kinds)]](), randomPause()), sleep.For(ctx, randomPause()),
			)
		}
		return err
	})

	err := both.Wait()
	return faults, err
}

// changeMembers adds n5, makes n3 leave and replaces n2, in random order.
func (t *trial) changeMembers(ctx context.Context) error {
	changes := [][]string{{"add"}, {"leave 3"}, {"kill 2", "wipe 2", "replace 2"}}
	for _, i := range rand.New(rand.NewPCG(t.seed, 1)).Perm(len(changes)) {
		for _, command := range changes[i] {
			if _, err := t.Call(ctx, nil, strings.Fields(command)...); err != nil {
				return err
			}
		}

		endpoints, err := t.Call(ctx, nil, "endpoints")
		if err != nil {
			return err
		}
		t.nodes.Store(new(strings.Fields(endpoints)))
	}

	return nil
}

const racingClients = 100

// races makes many clients create the same key concurrently while two nodes are killed, and checks
// that exactly one client succeeds. It repeats this for the given number of keys.
func (t *trial) races(ctx context.Context, names int, r *harness.Report) error {
	var unknown atomic.Int64
	single := 0
	for name := range names {
		victims := rand.Perm(len(t.Endpoints))[:2]
		// Slow down the disks so that the puts are still in progress when the nodes are killed.
		slow := func(nodes ...int) lab.Fault {
			return lab.Fault{Kind: fault.SlowDisk, Nodes: nodes, By: time.Duration(1+name%5) * 20 * time.Millisecond}
		}
		if err := t.Begin(ctx, slow(harness.FirstNodes(len(t.Endpoints))...)); err != nil {
			return err
		}

		path := fmt.Sprint("/v1/buckets/", linear.Bucket, "/keys/name-", name)
		winners := make(chan string, racingClients)
		err := load.ForEach(ctx, len(victims)+racingClients, len(victims)+racingClients,
			func(ctx context.Context, i int) error {
				if i < len(victims) {
					return errors.Join(t.Node(ctx, "kill", victims[i]+1),
						t.End(ctx, slow(2*i+1, 2*i+2)), t.Node(ctx, "start", victims[i]+1))
				}

				me := fmt.Sprint("client ", i)
				won, err := t.create(ctx, path, me, &unknown)
				if won {
					winners <- me
				}
				return err
			})
		if err != nil {
			return err
		}

		value, err := lab.Do(ctx, http.MethodGet, t.anyNode()+path, "")
		if n := len(winners); n == 1 && <-winners == string(value) {
			single++
		} else {
			r.RecordMiss("%s has %d winners, and the value %q (%v)", path, n, value, err)
		}
	}

	r.Note(
		"%d of %d keys had exactly one winner among %d clients and held its value; "+
			"retries resolved %d unknown outcomes",
		single, names, racingClients, unknown.Load())

	return nil
}

// create retries a conditional put until its outcome is known, and reports whether it created the
// key. It adds the attempts with an unknown outcome to unknown.
func (t *trial) create(ctx context.Context, path, me string, unknown *atomic.Int64) (won bool, _ error) {
	err := lab.Within(ctx, time.Minute, 200*time.Millisecond, func(ctx context.Context) error {
		a := clients.Send(ctx, t.http, clients.Request{
			Method: http.MethodPut,
			URL:    t.anyNode() + path,
			Body:   me,
			Header: []string{"If-None-Match", "*", "Idempotency-Key", me},
		})

		won = a.Status == http.StatusNoContent
		if won || a.Status == http.StatusPreconditionFailed {
			return nil
		}
		if a.IsInDoubt() {
			unknown.Add(1)
		}
		return errors.New(a.String())
	})

	return won, err
}
