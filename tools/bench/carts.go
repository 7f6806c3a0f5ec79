package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"starling/client"
	"starling/internal/sleep"
	"starling/tools/fault"
	"starling/tools/lab"
	"starling/tools/load"
)

// cartFault is a row of the carts benchmark. It has no nodes if there is no fault.
type cartFault struct {
	name  string
	kind  fault.Kind
	nodes []int
}

var cartFaults = []cartFault{
	{name: "none"},
	{"one-frozen", fault.Pause, []int{3}},
	{"two-frozen", fault.Pause, []int{2, 4}},
	{"two-killed", fault.Crash, []int{1, 5}},
	{"three-killed", fault.Crash, []int{2, 3, 4}},
	{"split", fault.Split, []int{4, 5}}, // The client reaches both sides.
}

// cartAvailability measures the share of carts that stay writable, and the latency of their edits,
// while several of five nodes fail. It uses the Go client with its default settings.
func cartAvailability(b *bench, f *flag.FlagSet) func(context.Context) error {
	var names []string
	for _, c := range cartFaults {
		names = append(names, c.name)
	}

	t := &tailBench{bench: b}
	chosen := choiceList(f, "faults", names, "the faults")
	rounds := f.Int("rounds", 3, "measurements of each fault")
	durationVar(f, &t.duration, "duration", 10*time.Second,
		"length of a measurement; its fault begins after a tenth of that time")
	f.IntVar(&t.rate, "rate", 300, "edits per second")

	return func(ctx context.Context) error {
		if t.duration < time.Second || min(t.rate, *rounds) < 1 {
			return errors.New("-duration must be at least 1s, and -rate and -rounds at least 1")
		}
		if err := t.startNodes(ctx, tailNodes, durability("sync"), lab.RigEnv); err != nil {
			return err
		}
		if err := lab.Declare(ctx, t.endpoint(1), cartBucket, "map"); err != nil {
			return err
		}

		trials := map[string][]*cartTrial{}
		for round := range *rounds {
			for _, name := range *chosen {
				lab.Logf("round %d: %s", round+1, name)
				trial := &cartTrial{tailBench: t, prefix: fmt.Sprint(name, "-", round, "-")}
				if err := trial.run(ctx, cartFaults[slices.Index(names, name)]); err != nil {
					return fmt.Errorf("%s: %w", name, err)
				}
				trials[name] = append(trials[name], trial)
			}
		}

		b.row("FAULT\tEDITS\tCARTS WRITABLE %%\tCARTS WRONG\tP50 MS\tP99.9 MS\tWORST P99.9 MS\t")
		for _, name := range *chosen {
			reportCarts(&b.report, name, trials[name])
		}
		b.note("A cart is writable if none of its edits failed. Latencies are the medians of the rounds.")
		return nil
	}
}

// cartTrial is one measurement, whose carts have a key prefix of their own.
type cartTrial struct {
	*tailBench
	prefix string
	client *client.Client

	mu sync.Mutex
	// acknowledged and failed count the edits of each cart. They have no entries of zero.
	acknowledged, failed map[string]int

	seconds []float64 // The sorted latencies of all edits.
	wrong   int       // The number of carts with a wrong quantity after the fault.
}

func (t *cartTrial) run(ctx context.Context, c cartFault) (err error) {
	if t.client, err = client.New(client.Options{Endpoints: t.Endpoints}); err != nil {
		return err
	}
	defer t.client.Close()

	if err := t.createCarts(ctx); err != nil {
		return err
	}

	f := lab.Fault{Kind: c.kind, Nodes: c.nodes}
	var injector errgroup.Group
	result := t.runSchedule(ctx, func() {
		if len(f.Nodes) > 0 {
			injector.Go(func() error { return errors.Join(sleep.For(ctx, t.duration/10), t.Begin(ctx, f)) })
		}
	}, []tailCall{{"edit", t.addItem}})

	// The fault ends only after the last edit has returned, so no edit succeeds by outlasting it.
	if err = injector.Wait(); err == nil && len(f.Nodes) > 0 {
		err = errors.Join(t.End(ctx, f), t.awaitRecovery(ctx))
	}
	if err != nil {
		return err
	}

	for _, s := range result.Samples {
		t.seconds = append(t.seconds, s.Seconds)
	}
	slices.Sort(t.seconds)

	return t.checkQuantities(ctx)
}

func (t *cartTrial) createCarts(ctx context.Context) error {
	t.acknowledged, t.failed = map[string]int{}, map[string]int{}
	return load.ForEach(ctx, tailKeys, 4, func(ctx context.Context, i int) error {
		return t.addItem(ctx, fmt.Sprint("k", i))
	})
}

func (t *cartTrial) addItem(ctx context.Context, key string) error {
	_, err := t.client.Patch(ctx, cartBucket, t.prefix+key, client.Increment("/milk", 1))

	t.mu.Lock()
	defer t.mu.Unlock()

	if err == nil {
		t.acknowledged[key]++
		return nil
	}

	if len(t.failed) == 0 {
		t.note("%s: the first edit that failed: %v", t.prefix+key, err)
	}
	t.failed[key]++
	return err
}

var errWrongQuantity = errors.New("a cart has a wrong quantity")

// checkQuantities sets t.wrong. It gives the nodes a minute to deliver their hints. Each
// acknowledged edit must then count once, and each failed edit at most once.
func (t *cartTrial) checkQuantities(ctx context.Context) error {
	limited, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	err := lab.Until(limited, time.Second, func(context.Context) error {
		t.wrong = 0
		for key, want := range t.acknowledged {
			got, err := t.readQuantity(ctx, key)
			if err != nil {
				return err
			}
			if got < want || got > want+t.failed[key] {
				t.wrong++
			}
		}

		if t.wrong > 0 {
			return errWrongQuantity
		}
		return nil
	})

	if errors.Is(err, errWrongQuantity) {
		return ctx.Err()
	}
	return err
}

func (t *cartTrial) readQuantity(ctx context.Context, key string) (int, error) {
	v, err := t.client.Get(ctx, cartBucket, t.prefix+key, nil)
	if err != nil {
		return 0, err
	}

	var cart struct{ Milk int }
	err = json.Unmarshal(v.Data, &cart)
	return cart.Milk, err
}

// reportCarts adds the row of one fault.
func reportCarts(r *report, name string, trials []*cartTrial) {
	var edits, unwritable, wrong int
	var medians, tails []float64
	for _, t := range trials {
		n := len(t.seconds)
		edits += n
		unwritable += len(t.failed)
		wrong += t.wrong
		medians = append(medians, 1000*t.seconds[n/2])
		tails = append(tails, 1000*t.seconds[n*999/1000])
	}

	writable := 100 - 100*float64(unwritable)/float64(len(trials)*tailKeys)
	r.row("%s\t%d\t%.1f\t%d\t%.1f\t%.0f\t%.0f\t",
		name, edits, writable, wrong, load.Median(medians), load.Median(tails), slices.Max(tails))

	if unwritable+wrong > 0 {
		r.recordMiss("%s: %d carts had a failed edit and %d a wrong quantity, wanted none", name, unwritable, wrong)
	}
}
