package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"starling/client"
	"starling/internal/sleep"
	"starling/tools/lab"
	"starling/tools/load"
)

// The goals.
const (
	goalSeconds    = 120.0 // from the return of a node on
	goalRatio      = 3.0   // of the bytes sent to those of the objects
	goalBytes      = 200e3 // for one key among a million
	goalCPU        = 2.0   // seconds of all nodes, for the same
	goalThroughput = 0.95  // of that without comparisons
)

const (
	convergeBucket = "converge"
	converges      = 5 * time.Minute // that is waited for at most
	windowsEach    = 3               // windows of each kind but the one with the difference
	firstRounds    = 10
)

// The metrics.
const (
	shippedKeys  = "starling_antientropy_shipped_keys_total" // by exchanges that the node began
	shippedBytes = "starling_antientropy_shipped_bytes_total"
	sentBytes    = "starling_rpc_bytes_total" // with `direction="out"`
	cpuSeconds   = "process_cpu_seconds_total"
	openPairs    = "starling_antientropy_open_pairs" // that are not known to be equal
	oldestProof  = "starling_antientropy_oldest_proof_seconds"
	rpcRequests  = "starling_rpc_requests_total"
)

// converger measures what it takes to make replicas equal again, and what it costs while they
// are: a node is away while some of its keys change; or one key differs among a million; or
// throughput with and without exchanges.
//
// Bytes are those that all nodes wrote on connections to other nodes, whatever they are for:
// comparisons, objects, cluster maps, pings. So each measurement takes an idle time as well,
// and tells what came on top of it.
type converger struct {
	*bench
	keys, valueBytes, changed int
	quiet, idle               time.Duration
	million                   bool
	millionKeys               int
	interval                  time.Duration
	pairs                     int

	client *client.Client
}

func converge(b *bench, f *flag.FlagSet) func(context.Context) error {
	c := converger{bench: b}
	f.IntVar(&c.keys, "keys", 200_000, "keys that there are")
	f.IntVar(&c.valueBytes, "value-bytes", 100, "bytes of a value")
	f.IntVar(&c.changed, "changed", 1000, "keys of the node that is away that change meanwhile")
	f.DurationVar(&c.quiet, "quiet", 30*time.Second, "time after the node's return in which nothing but metrics is asked for")
	f.DurationVar(&c.idle, "idle", time.Minute, "time measured once all is equal")
	f.BoolVar(&c.million, "million", false, "measure the repair of one key among many instead")
	f.IntVar(&c.millionKeys, "million-keys", 1_000_000, "keys of that measurement")
	f.DurationVar(&c.interval, "interval", 10*time.Second, "length of each of its windows")
	f.IntVar(&c.pairs, "pairs", 0, "measure so many pairs of windows with and without exchanges instead; at least 20")
	return func(ctx context.Context) error {
		switch {
		case c.pairs > 0:
			return c.measurePairs(ctx)
		case c.million:
			return c.measureMillion(ctx)
		default:
			return c.measureAway(ctx)
		}
	}
}

// begin starts the nodes and puts the keys. Hints and read repair are off: exchanges have to
// find what differs. What is measured is not what a sync costs, and there is much to load.
func (c *converger) begin(ctx context.Context, nodes, keys int, settings ...string) (err error) {
	settings = append(settings, durability("interval"), "STARLING_REPLICAS=3", "STARLING_HINTS_ENABLED=false", "STARLING_READ_REPAIR_ENABLED=false")
	if err := c.up(ctx, nodes, settings...); err != nil {
		return err
	}
	if c.client, err = client.New(client.Options{Endpoints: c.Endpoints, Timeout: time.Minute}); err != nil {
		return err
	}
	lab.Logf("putting %d keys of %d bytes", keys, c.valueBytes)
	return inBatches(ctx, c.client, convergeBucket, keys, func(i int) client.Op {
		return client.Op{Kind: client.OpPut, Key: keyName(i), Data: c.value(keyName(i), "old")}
	})
}

func keyName(i int) string { return fmt.Sprintf("key%08d", i) }

// value is one of the key's own.
func (c *converger) value(key, text string) []byte {
	text = fmt.Sprintf("%s of %s ", text, key)
	return []byte((text + strings.Repeat(".", max(0, c.valueBytes-len(text))))[:c.valueBytes])
}

// overwrite puts the new value of a key in the place of what is there.
func (c *converger) overwrite(ctx context.Context, key string) error {
	_, err := c.client.Update(ctx, convergeBucket, key, func(*client.Value) ([]byte, error) { return c.value(key, "new"), nil })
	return err
}

// measureAway kills a node, changes some of its keys, and starts it again.
func (c *converger) measureAway(ctx context.Context) error {
	const node = 2
	if err := c.begin(ctx, 5, c.keys); err != nil {
		return err
	}
	defer c.client.Close()
	if err := c.awaitProven(ctx); err != nil {
		return err
	}
	changed, err := c.ownedBy(ctx, node)
	if err != nil {
		return err
	}
	lab.Logf("killing n%d, and changing %d of its keys", node, len(changed))
	if err := c.Node(ctx, "kill", node); err != nil {
		return err
	}
	err = load.Each(ctx, len(changed), 32, func(ctx context.Context, i int) error { return c.overwrite(ctx, changed[i]) })
	if err != nil {
		return err
	}
	before, err := c.awaitNoticed(ctx, node)
	if err != nil {
		return err
	}
	lab.Logf("starting n%d; no request for %v", node, c.quiet)
	back := time.Now()
	if err := c.Node(ctx, "start", node); err != nil {
		return err
	}
	var equal time.Time // when every pair of every node was first seen to hold
	var repair span
	for equal.IsZero() || time.Since(back) < c.quiet {
		if time.Since(back) > converges {
			return fmt.Errorf("not equal %v after the return", converges)
		}
		now, err := c.read(ctx, 0)
		if err != nil {
			return err
		}
		repair = span{before, now, time.Since(back)}
		if now.sum(openPairs) == 0 && equal.IsZero() {
			equal = time.Now()
		}
		if err := sleep.For(ctx, time.Second); err != nil {
			return err
		}
	}
	meter, err := c.client.Convergence(ctx, client.NoPairs)
	if err != nil {
		return err
	}
	lab.Logf("all is equal: %v of idle time", c.idle)
	idle, err := c.during(ctx, c.idle)
	if err != nil {
		return err
	}
	wrong, err := c.wrongAt(ctx, node, changed)
	if err != nil {
		return err
	}
	c.figure("keys, bytes of a value, changed", "%d, %d, %d", c.keys, c.valueBytes, len(changed))
	c.judged(meter.Converged, "all pairs proven", "all", "%d of %d", meter.PairsTotal-meter.Stale, meter.PairsTotal)
	took := equal.Sub(back).Seconds()
	c.judged(took <= goalSeconds, "seconds from the start of the node to that", fmt.Sprintf("<= %.0f", goalSeconds), "%.1f", took)
	c.judged(int(repair.rise(shippedKeys)) == len(changed), "objects shipped", fmt.Sprintf("= %d", len(changed)), "%.0f", repair.rise(shippedKeys))
	c.judged(wrong == 0, "changed keys that the node has not", "0", "%d", wrong)
	c.reportCost(repair, idle)
	return nil
}

// reportCost holds the bytes of a repair against those of the objects.
func (c *converger) reportCost(repair, idle span) {
	objects, sent := repair.rise(shippedBytes), repair.rise(sentBytes, out)
	idleRate := idle.rise(sentBytes, out) / idle.took.Seconds()
	beyond := sent - idleRate*repair.took.Seconds()
	ratio := beyond / max(objects, 1)
	c.figure("bytes of these objects, with names and vectors", "%s", kib(objects))
	c.figure("bytes that all nodes sent in that time", "%s in %.1f s", kib(sent), repair.took.Seconds())
	c.figure("bytes beyond those of an idle time", "%s", kib(beyond))
	c.judged(ratio < goalRatio, "these to those of the objects", fmt.Sprintf("< %.0f", goalRatio), "%.2f", ratio)
	c.figure("requests between nodes beyond those of an idle time", "%s", requestsBeyond(repair, idle))
	c.figure("idle: bytes that all nodes send in a second", "%s", kib(idleRate))
	c.judged(idle.rise(shippedKeys) == 0, "idle: objects shipped", "0", "%.0f in %v", idle.rise(shippedKeys), c.idle)
	for i := range idle.after {
		alone := span{idle.before[i : i+1], idle.after[i : i+1], idle.took}
		c.figure(fmt.Sprintf("idle: CPU of n%d", i+1), "%.2f %% of a core", 100*alone.rise(cpuSeconds)/idle.took.Seconds())
	}
}

// ownedBy finds the keys that are to change.
func (c *converger) ownedBy(ctx context.Context, node int) (keys []string, err error) {
	for i := 0; i < c.keys && len(keys) < c.changed; i++ {
		var placement struct{ Owners []string }
		if err := lab.GetJSON(ctx, c.endpoint(node)+"/v1/ring/"+convergeBucket+"/"+keyName(i), &placement); err != nil {
			return nil, err
		}
		if slices.Contains(placement.Owners, fmt.Sprint("n", node)) {
			keys = append(keys, keyName(i))
		}
	}
	if len(keys) < c.changed {
		err = fmt.Errorf("n%d owns only %d of %d keys", node, len(keys), c.keys)
	}
	return keys, err
}

// awaitProven waits until every pair of owners was proven equal from now on.
func (c *converger) awaitProven(ctx context.Context) error {
	lab.Logf("waiting until all owners are proven equal")
	ctx, cancel := context.WithTimeout(ctx, converges)
	defer cancel()
	since := time.Now()
	return lab.Until(ctx, time.Second, func(ctx context.Context) error {
		until := time.Since(since).Seconds()
		all, err := c.read(ctx, 0)
		if err != nil {
			return err
		}
		for i, m := range all {
			if open, oldest := m.Sum(openPairs), m.Sum(oldestProof); open > 0 || oldest >= until {
				return fmt.Errorf("%v pairs of n%d are open, and the oldest proof is %.0f s old", open, i+1, oldest)
			}
		}
		return nil
	})
}

// awaitNoticed waits until the others have given a node up: until then their proofs of before
// hold.
func (c *converger) awaitNoticed(ctx context.Context, down int) (live reading, err error) {
	ctx, cancel := context.WithTimeout(ctx, converges)
	defer cancel()
	err = lab.Until(ctx, time.Second, func(ctx context.Context) error {
		if live, err = c.read(ctx, down); err != nil {
			return err
		}
		for i, m := range live {
			if i+1 != down && m.Sum(openPairs) == 0 {
				return fmt.Errorf("n%d has not noticed that n%d is down", i+1, down)
			}
		}
		return nil
	})
	return live, err
}

// wrongAt counts the changed keys that are not as they must be in the node's own copy.
func (c *converger) wrongAt(ctx context.Context, node int, keys []string) (int64, error) {
	var wrong atomic.Int64
	err := load.Each(ctx, len(keys), 32, func(ctx context.Context, i int) error {
		got, err := lab.Do(ctx, http.MethodGet, c.endpoint(node)+"/v1/buckets/"+convergeBucket+"/keys/"+keys[i]+"?consistency=one", "")
		if errors.Is(err, context.Canceled) {
			return err
		}
		if err != nil || string(got) != string(c.value(keys[i], "new")) {
			wrong.Add(1)
		}
		return nil
	})
	return wrong.Load(), err
}

// measureMillion measures the repair of one key that differs. Exchanges begin only when they
// are asked for, so that what the start of a process costs is no part of it: in a window each
// pair is compared once, as in an interval of the time in which that goes by itself.
func (c *converger) measureMillion(ctx context.Context) error {
	const node = 3
	if err := c.begin(ctx, 3, c.millionKeys, "STARLING_ANTIENTROPY_ENABLED=false"); err != nil {
		return err
	}
	defer c.client.Close()
	for round := 1; ; round++ {
		did, err := c.window(ctx, true)
		if err != nil {
			return err
		}
		lab.Logf("a first round: %.0f objects shipped", did.rise(shippedKeys))
		if did.rise(shippedKeys) == 0 {
			break
		}
		if round == firstRounds {
			return fmt.Errorf("the replicas are not equal after %d rounds", firstRounds)
		}
	}
	lab.Logf("stopping n%d, and changing one key", node)
	if err := c.Node(ctx, "stop", node); err != nil {
		return err
	}
	if err := c.overwrite(ctx, keyName(c.millionKeys/2)); err != nil {
		return err
	}
	if err := c.Node(ctx, "start", node); err != nil {
		return err
	}
	err := lab.Until(ctx, time.Second, func(ctx context.Context) error {
		var meter client.Convergence
		err := lab.GetJSON(ctx, c.endpoint(1)+"/v1/convergence?pairs=false", &meter)
		if err == nil && len(meter.Unreachable) > 0 {
			err = fmt.Errorf("n1 does not reach %v", meter.Unreachable)
		}
		return err
	})
	if err != nil {
		return err
	}
	return c.measureWindows(ctx)
}

func (c *converger) measureWindows(ctx context.Context) error {
	lab.Logf("windows of %v: with nothing to do, with the difference, with none", c.interval)
	if err := sleep.For(ctx, c.interval); err != nil { // after the start
		return err
	}
	quiet, err := c.typical(ctx, false)
	if err != nil {
		return err
	}
	one, err := c.window(ctx, true)
	if err != nil {
		return err
	}
	idle, err := c.typical(ctx, true)
	if err != nil {
		return err
	}
	repair := costOf(one)
	c.figure("keys, bytes of a value", "%d, %d", c.millionKeys, c.valueBytes)
	c.judged(repair.shipped == 1 && idle.shipped == 0, "objects shipped, and after it", "1, 0", "%.0f, %.0f", repair.shipped, idle.shipped)
	within := func(what string, beyond cost) {
		sent, cpu := repair.sent-beyond.sent, repair.cpu-beyond.cpu
		c.judged(sent < goalBytes, "bytes of "+what, "< "+kib(goalBytes), "%s", kib(sent))
		c.judged(cpu < goalCPU, "CPU seconds of "+what, fmt.Sprintf("< %.0f", goalCPU), "%.2f", cpu)
	}
	within("the repair, beyond an interval without a difference", idle)
	within("a comparison of all with the repair, beyond no comparison", quiet)
	c.figure("interval with all compared and equal", "%s, %.2f CPU seconds", kib(idle.sent), idle.cpu)
	c.figure("interval with nothing compared", "%s, %.2f CPU seconds", kib(quiet.sent), quiet.cpu)
	return nil
}

// cost is what a window took of all nodes.
type cost struct{ shipped, sent, cpu float64 }

func costOf(s span) cost {
	return cost{s.rise(shippedKeys), s.rise(sentBytes, out), s.rise(cpuSeconds)}
}

// typical measures some windows, and gives the medians, and all that was shipped.
func (c *converger) typical(ctx context.Context, compare bool) (cost, error) {
	shipped, sent, cpu := 0.0, []float64(nil), []float64(nil)
	for range windowsEach {
		w, err := c.window(ctx, compare)
		if err != nil {
			return cost{}, err
		}
		did := costOf(w)
		shipped, sent, cpu = shipped+did.shipped, append(sent, did.sent), append(cpu, did.cpu)
	}
	return cost{shipped, median(sent), median(cpu)}, nil
}

// window measures an interval, at the beginning of which every pair is made due or none.
func (c *converger) window(ctx context.Context, compare bool) (span, error) {
	if !compare {
		return c.during(ctx, c.interval)
	}
	before, err := c.read(ctx, 0)
	if err != nil {
		return span{}, err
	}
	if _, err := c.client.Repair(ctx, nil); err != nil {
		return span{}, err
	}
	return c.sinceThen(ctx, before, c.interval)
}

// measurePairs runs the benchmark that measures three nodes in one process, with exchanges and
// without, in turns. Two clusters one after the other would tell less: what else the machine
// does differs by more than exchanges cost.
func (c *converger) measurePairs(ctx context.Context) error {
	const name = "BenchmarkExchangeCost"
	cmd := exec.CommandContext(ctx, "go", "test", "-run", "^$", "-bench", "^"+name+"$", "-timeout", "1h",
		"-benchtime", strconv.Itoa(max(c.pairs, 20))+"x", "./tools/bench")
	cmd.Stderr = os.Stderr
	lab.Logf("%s", strings.Join(cmd.Args, " "))
	text, err := cmd.Output()
	if err != nil {
		return fmt.Errorf("go test: %w: %s", err, text)
	}
	found := benchmarkMetrics(string(text), name)
	ratio, ok := found["throughput-ratio"]
	if !ok {
		return fmt.Errorf("no ratio in what the benchmark printed: %s", text)
	}
	c.judged(ratio >= goalThroughput, "throughput with exchanges to without, median", fmt.Sprintf(">= %.2f", goalThroughput), "%.4f", ratio)
	c.figure("middle half of the ratios", "%.4f to %.4f", found["ratio-p25"], found["ratio-p75"])
	c.figure("requests a second without", "%.0f", found["req/s"])
	c.figure("comparisons a second with", "%.0f", found["comparisons/s"])
	return nil
}

// benchmarkMetrics are the values by unit of a line of go test -bench.
func benchmarkMetrics(text, name string) map[string]float64 {
	found := make(map[string]float64)
	for line := range strings.Lines(text) {
		fields := strings.Fields(line)
		if len(fields) < 2 || !strings.HasPrefix(fields[0], name) {
			continue
		}
		for k := 2; k+1 < len(fields); k += 2 { // after the name and the count
			if v, err := strconv.ParseFloat(fields[k], 64); err == nil {
				found[fields[k+1]] = v
			}
		}
	}
	return found
}

// requestsBeyond lists by method what nodes asked each other in a time, beyond what they do
// when there is nothing to do.
func requestsBeyond(busy, idle span) string {
	methods := make(map[string]bool)
	for _, m := range busy.after {
		for series := range m {
			if lab.MatchesSeries(series, rpcRequests) {
				_, rest, _ := strings.Cut(series, `method="`)
				method, _, _ := strings.Cut(rest, `"`)
				methods[method] = true
			}
		}
	}
	var list []string
	for _, name := range slices.Sorted(maps.Keys(methods)) {
		labels := []string{`method="` + name + `"`, `side="client"`, `result="ok"`}
		n := busy.rise(rpcRequests, labels...) - idle.rise(rpcRequests, labels...)*busy.took.Seconds()/idle.took.Seconds()
		if n >= 1 {
			list = append(list, fmt.Sprintf("%s %.0f", name, n))
		}
	}
	return strings.Join(list, ", ")
}

// kib is a number of bytes for a person.
func kib(bytes float64) string { return fmt.Sprintf("%.1f KiB", bytes/1024) }
