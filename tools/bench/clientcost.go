package main

import (
	"context"
	_ "embed"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"starling/client"
	"starling/lab/load"
	"starling/tools/harness"
)

// These scripts do what [goCostCaller] does. For each line "CALL CALLERS SECONDS" of their input,
// they print the calls per second and their own CPU time per call in microseconds.
var (
	//go:embed callers/cost.py
	pythonCostCaller string
	//go:embed callers/cost.js
	typescriptCostCaller string
)

const costKeys = 1000

// A costCaller makes one kind of call from several callers at once, for the duration d.
type costCaller func(call string, callers int, d time.Duration) (perSecond, cpuMicros float64, _ error)

// clientCost measures the rate and the CPU time of calls through each library. Python and
// TypeScript are compared with redis-py and ioredis on the same nodes, and Go with itself without
// shared requests.
func clientCost(b *harness.Bench, f *flag.FlagSet) func(context.Context) error {
	r := defineRounds(f, 3)
	languages := choiceList(f, "clients", []string{"python", "typescript", "go"}, "the libraries")

	return func(ctx context.Context) error {
		modes := map[string]string{"sessions": "lww", "carts": "map", "redis": "redis"}
		if err := b.StartWithBuckets(ctx, 3, modes, "REDIS=1"); err != nil {
			return err
		}

		b.Row("CLIENT\tAT ONCE\tCALL\tPER SECOND\tCLIENT µs\tNODES µs\tOF THE PEER\t")
		for _, language := range *languages {
			if err := measureClient(ctx, b, r, language); err != nil {
				return fmt.Errorf("%s: %w", language, err)
			}
		}
		return measureForwarding(ctx, b, r, *languages)
	}
}

// measureForwarding grows the cluster to nine nodes, most of which would have to forward a given
// put. It compares the nodes' CPU time for each library with that for the last one.
func measureForwarding(ctx context.Context, b *harness.Bench, r *rounds, languages []string) error {
	for n := len(b.Endpoints) + 1; n <= 9; n++ {
		if _, err := b.Call(ctx, nil, "add"); err != nil {
			return err
		}
		b.Endpoints = append(b.Endpoints, b.Endpoint(n))
	}
	if err := awaitSettled(ctx, b); err != nil {
		return err
	}

	callers := make([]costCaller, len(languages))
	for i, language := range languages {
		var err error
		if callers[i], err = startCostCaller(ctx, b, language); err != nil {
			return err
		}
	}

	const warmUpRounds = 3 // The libraries fetch the ring after their first second.
	costs := make([]callCosts, len(languages))
	for round := range warmUpRounds + r.count {
		for i, caller := range callers {
			if round == warmUpRounds {
				costs[i] = callCosts{}
			}
			if err := costs[i].measure(ctx, b, caller, "put", 64, r.length); err != nil {
				return fmt.Errorf("%s: %w", languages[i], err)
			}
		}
	}

	for i, language := range languages {
		ratio := load.Median(costs[i].nodes) / load.Median(costs[len(costs)-1].nodes)
		costs[i].report(b, language, 64, "put, 9 nodes", fmt.Sprintf("%.2f of the nodes' µs", ratio))
	}
	return nil
}

// callCosts holds the calls per second of each turn, and the CPU time in microseconds that the
// client and the nodes took for a call.
type callCosts struct{ rates, own, nodes []float64 }

func (c *callCosts) measure(
	ctx context.Context, b *harness.Bench, caller costCaller, call string, callers int, d time.Duration,
) error {
	var rate, cpu float64
	s, err := b.Measure(ctx, harness.ReplicaLag, func() (err error) {
		rate, cpu, err = caller(call, callers, d)
		return err
	})
	if err == nil {
		c.rates, c.own = append(c.rates, rate), append(c.own, cpu)
		c.nodes = append(c.nodes, s.Increase("process_cpu_seconds_total")*1e6/(rate*d.Seconds()))
	}
	return err
}

func (c *callCosts) report(b *harness.Bench, language string, callers int, call, ratio string) {
	b.Row("%s\t%d\t%s\t%.0f\t%.0f\t%.0f\t%s\t",
		language, callers, call, load.Median(c.rates), load.Median(c.own), load.Median(c.nodes), ratio)
}

func measureClient(ctx context.Context, b *harness.Bench, r *rounds, language string) error {
	ctx, cancel := context.WithCancel(ctx) // It ends the script.
	defer cancel()

	peers := map[string]string{"get": "peer-get", "put": "peer-put", "edit": "peer-put"}
	calls := []string{"put", "peer-put", "get", "peer-get", "edit"}
	if language == "go" {
		peers["edit"], calls = "peer-edit", append(calls, "peer-edit")
	}

	caller, err := startCostCaller(ctx, b, language)
	if err != nil {
		return err
	}

	for _, callers := range []int{64, 1} {
		costs := map[string]*callCosts{}
		for round := range r.count + 1 {
			for _, call := range calls {
				if round <= 1 { // The first round writes the keys, and warms up the compilers.
					costs[call] = &callCosts{}
				}
				if err := costs[call].measure(ctx, b, caller, call, callers, r.length); err != nil {
					return err
				}
			}
		}

		for _, call := range calls {
			ratio := ""
			if peer, ok := peers[call]; ok {
				ratio = fmt.Sprintf("%.2f", load.Median(costs[call].rates)/load.Median(costs[peer].rates))
			}
			costs[call].report(b, language, callers, call, ratio)
		}
	}

	return nil
}

// startCostCaller returns a caller that lasts until ctx ends.
func startCostCaller(ctx context.Context, b *harness.Bench, language string) (costCaller, error) {
	args := harness.PythonCommand(pythonCostCaller)
	switch language {
	case "go":
		return goCostCaller(ctx, b), nil
	case "typescript":
		args = harness.NodeCommand(typescriptCostCaller)
	}

	args = append(args, strings.Join(b.Endpoints, ","), fmt.Sprint(b.Base+13), fmt.Sprint(costKeys))
	script, err := harness.StartCaller(ctx, nil, args...)
	if err != nil {
		return nil, err
	}

	return func(call string, callers int, d time.Duration) (perSecond, cpuMicros float64, err error) {
		if _, err = fmt.Fprintln(script.In, call, callers, d.Seconds()); err == nil {
			_, err = fmt.Fscanln(script.Out, &perSecond, &cpuMicros)
		}
		if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			err = fmt.Errorf("the script has ended: %w", script.Wait())
		}
		return perSecond, cpuMicros, err
	}, nil
}

func goCostCaller(ctx context.Context, b *harness.Bench) costCaller {
	calls := map[string]func(key string) error{}
	value := []byte(strings.Repeat("x", 200))

	for prefix, isAlone := range map[string]bool{"": false, "peer-": true} {
		c := b.Connect(ctx, client.Options{DisableSharing: isAlone})
		calls[prefix+"put"] = func(key string) error { return errorOf(c.Put(ctx, "sessions", key, value, nil)) }
		calls[prefix+"edit"] = func(key string) error {
			return errorOf(c.Patch(ctx, "carts", key, client.Increment("/milk", 1)))
		}
		calls[prefix+"get"] = func(key string) error {
			if _, err := c.Get(ctx, "sessions", key, nil); !errors.Is(err, client.ErrNotFound) {
				return err
			}
			return nil
		}
	}

	return func(call string, callers int, d time.Duration) (perSecond, cpuMicros float64, _ error) {
		var count atomic.Int64
		var group errgroup.Group
		began, cpuBefore := time.Now(), ownCPUSeconds()

		for range callers {
			group.Go(func() (err error) {
				for ; err == nil && (count.Load() == 0 || time.Since(began) < d); count.Add(1) {
					err = calls[call](fmt.Sprint("k", rand.IntN(costKeys)))
				}
				return err
			})
		}

		err := group.Wait()
		n := float64(count.Load())
		return n / time.Since(began).Seconds(), (ownCPUSeconds() - cpuBefore) * 1e6 / n, err
	}
}

// ownCPUSeconds returns the CPU time of this process.
func ownCPUSeconds() float64 {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // It cannot fail with these arguments.
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano()).Seconds()
}
