package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"starling/client"
	"starling/internal/sleep"
	"starling/tools/fault"
	"starling/tools/lab"
	"starling/tools/load"
)

const (
	patience    = 15 * time.Second // of a client with one operation
	attempts    = 10
	maxWrong    = 20 // notes of reads that were wrong
	deadFor     = 15 * time.Second
	workerEach  = 25 // operations a second that one worker is good for
	settleTime  = 20 * time.Second
	sampleEvery = 20 * time.Second
	maxRows     = 30 // of the table
)

// soaker runs a cluster for a long time under what applications do in a week: sessions that
// expire, carts, counters, a queue, buckets that come and go. Meanwhile nodes are restarted,
// killed, paused, and replaced by new ones. Then all is deleted. It samples what the nodes take
// of their machine. A goal is missed where something grew without end, did not come back, or a
// client read what it must not.
type soaker struct {
	*bench
	lasts, every, rest time.Duration
	rate               int

	client *client.Client
	began  time.Time

	mu            sync.Mutex
	samples       []sample
	logs          float64 // bytes at the last sample
	done, sampled int     // operations, in all and at the last sample
	counts        map[string]int
}

func soak(b *bench, f *flag.FlagSet) func(context.Context) error {
	s := soaker{bench: b, counts: map[string]int{}}
	f.DurationVar(&s.lasts, "for", time.Hour, "how long there is load")
	f.DurationVar(&s.every, "every", 3*time.Minute, "pause between two things that happen to nodes")
	f.DurationVar(&s.rest, "rest", 15*time.Minute, "how long all may take to come back after everything was deleted")
	f.IntVar(&s.rate, "rate", 200, "operations a second, about")
	return s.run
}

// run measures the empty cluster, then under load, then after everything was deleted, until it
// is as it was or there is no time left.
func (s *soaker) run(ctx context.Context) error {
	if err := s.begin(ctx); err != nil {
		return err
	}
	defer s.client.Close()
	s.tell("each is the mean of the nodes that answered")
	lab.Logf("measuring the empty cluster")
	if err := sleep.For(ctx, settleTime); err != nil {
		return err
	}
	if err := s.sample(ctx, "empty"); err != nil {
		return err
	}
	lab.Logf("load for %v", s.lasts)
	if err := s.underLoad(ctx); err != nil {
		return err
	}
	lab.Logf("deleting everything")
	if err := s.deleteAll(ctx); err != nil {
		return err
	}
	for end := time.Now().Add(s.rest); ; {
		if err := sleep.For(ctx, sampleEvery); err != nil {
			return err
		}
		if err := s.sample(ctx, "deleted"); err != nil {
			return err
		}
		if len(s.notBack()) == 0 || time.Now().After(end) {
			s.judge()
			return nil
		}
	}
}

// begin starts the cluster and its client.
func (s *soaker) begin(ctx context.Context, settings ...string) error {
	// A full cache is no growth, and must not hide any.
	err := s.up(ctx, 5, append(settings, "STARLING_TOMBSTONES_MIN_AGE=1m", "STARLING_CACHE_BYTES=8MiB")...)
	if err != nil {
		return err
	}
	s.began = time.Now()
	s.client, err = client.New(client.Options{Endpoints: s.Endpoints, Resolve: union, Timeout: patience, Attempts: attempts})
	return err
}

func (s *soaker) tellCounts() {
	for _, name := range slices.Sorted(maps.Keys(s.counts)) {
		s.tell("%s: %d", name, s.counts[name])
	}
}

// count adds to a line of the report.
func (s *soaker) count(what string, n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.counts[what] += n
	s.done += n
}

// isWrong notes something that no client may see.
func (s *soaker) isWrong(format string, args ...any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.missed) < maxWrong {
		s.miss("after %v: %s", time.Since(s.began).Round(time.Second), fmt.Sprintf(format, args...))
	}
}

// underLoad runs the applications, lets things happen to the nodes, and takes
// samples.
func (s *soaker) underLoad(ctx context.Context) error {
	loaded, stop := context.WithTimeout(ctx, s.lasts)
	defer stop()
	var running sync.WaitGroup
	err := s.startApplications(ctx, loaded, &running)
	if err != nil {
		return err
	}
	running.Go(func() { s.bucketsComeAndGo(ctx, loaded) })
	running.Go(func() { err = s.happenings(ctx, loaded) })
	for sleep.For(loaded, sampleEvery) == nil {
		if err := s.sample(ctx, "load"); err != nil {
			s.isWrong("%v", err)
		}
	}
	running.Wait()
	return errors.Join(err, context.Cause(ctx))
}

// startApplications starts workers, which begin operations until loaded ends.
func (s *soaker) startApplications(ctx, loaded context.Context, running *sync.WaitGroup) error {
	apps, err := s.applications(ctx)
	if err != nil {
		return err
	}
	workers := max(len(apps), s.rate/workerEach)
	pause := time.Second * time.Duration(workers) / time.Duration(s.rate)
	rngs := make([]*rand.Rand, workers)
	for i := range rngs {
		rngs[i] = rand.New(rand.NewPCG(1, uint64(i)))
	}
	engine := load.Engine{Workers: workers, ThinkTime: func(i int) time.Duration { return time.Duration(rngs[i].Int64N(int64(2 * pause))) }}
	running.Go(func() {
		_ = engine.Run(loaded, func(slot load.Slot) (load.Outcome, error) { // no error is fatal
			app := apps[slot.Worker%len(apps)]
			switch err := app.step(ctx, rngs[slot.Worker]); {
			case err == nil:
				s.count(app.name, 1)
				return load.Succeeded, nil
			case ctx.Err() == nil:
				s.count(app.name+", failed", 1)
				return load.Failed, nil
			default:
				return load.Skipped, nil
			}
		})
	})
	return nil
}

// happenings are what happens to nodes, one after the other. Each has ended when the
// node is back.
func (s *soaker) happenings(ctx, loaded context.Context) error {
	steps := []struct {
		what string
		kind fault.Kind
		away time.Duration
	}{
		{"restarted", fault.Restart, 0},
		{"killed for a while", fault.Crash, deadFor},
		{"paused for a while", fault.Pause, deadFor},
		{"left, and a new one joined", fault.Leave, 0},
	}
	for turn := 0; sleep.For(loaded, s.every) == nil; turn++ {
		step, node := steps[turn%len(steps)], 1+turn%len(s.Endpoints)
		began := time.Now()
		if err := s.Hold(ctx, lab.Fault{Kind: step.kind, Nodes: []int{node}}, step.away); err != nil {
			return err
		}
		note := fmt.Sprintf("after %v: n%d %s, in %v", began.Sub(s.began).Round(time.Second), node, step.what, time.Since(began).Round(time.Second))
		lab.Logf("%s", note)
		s.mu.Lock()
		s.tell("%s", note)
		s.mu.Unlock()
	}
	return nil
}

// bucketsComeAndGo declares buckets, fills them, and drops them.
func (s *soaker) bucketsComeAndGo(ctx, loaded context.Context) {
	const every, keys = 20 * time.Second, 300
	for n := 0; ; n++ {
		name := "batch-" + strconv.Itoa(n)
		ops := make([]client.Op, keys)
		for i := range ops {
			ops[i] = client.Op{Kind: client.OpPut, Key: strconv.Itoa(i), Data: make([]byte, 1024)}
		}
		_, err := s.client.CreateBucket(ctx, name, client.BucketProperties{Conflicts: "lww"})
		if err == nil {
			_, err = s.client.Batch(ctx, name, ops, nil)
		}
		lasted := sleep.For(loaded, every)
		if _, derr := s.client.DropBucket(ctx, name); err != nil || derr != nil {
			s.count("buckets, failed", 1)
			lab.Logf("bucket %s: %v, %v", name, err, derr)
		} else {
			s.count("buckets", 1)
		}
		if lasted != nil {
			return
		}
	}
}

// deleteAll deletes key by key, and drops what was declared.
func (s *soaker) deleteAll(ctx context.Context) error {
	for _, bucket := range []string{sessionBucket, cartBucket, hitBucket, queueBucket} {
		names, err := s.names(ctx, bucket)
		if err == nil {
			err = inBatches(ctx, s.client, bucket, len(names), func(i int) client.Op {
				return client.Op{Kind: client.OpDelete, Key: names[i]}
			})
		}
		if err != nil {
			return err
		}
		left, err := s.names(ctx, bucket)
		if err != nil {
			return err
		}
		for _, name := range left {
			s.isWrong("%s/%s is there after it was deleted", bucket, name)
		}
	}
	_, err := s.client.DropBucket(ctx, hitBucket)
	return err
}

func (s *soaker) names(ctx context.Context, bucket string) (names []string, err error) {
	for key, err := range s.client.Keys(ctx, bucket, nil) {
		if err != nil {
			return nil, err
		}
		names = append(names, key.Name)
	}
	return names, nil
}

// measure is something that nodes take of their machine.
type measure struct {
	name string
	unit float64 // of the table
	// growth is how much the last quarter of the load may have of the second, and
	// slack what may be left of it at the end, more than there was at first.
	growth, slack float64
	of            func(m lab.Metrics, dir string) float64
}

const mib = 1 << 20

// measures are those of a node, on average.
var measures = []measure{
	{"MEMORY MIB", mib, 1.25, 64 * mib, func(m lab.Metrics, _ string) float64 { return m.Sum("process_resident_memory_bytes") }},
	{"LIVE HEAP MIB", mib, 1.25, 16 * mib, func(m lab.Metrics, _ string) float64 { return m.Sum("go_gc_heap_live_bytes") }},
	{"DISK MIB", mib, 1.25, 8 * mib, func(_ lab.Metrics, dir string) float64 { size, _ := usage(dir); return size }},
	{"DEAD KEYS", 1, 1.25, 0, func(m lab.Metrics, _ string) float64 { return m.Sum("starling_store_purge_candidates") }},
	{"FILES", 1, 1.25, 8, func(_ lab.Metrics, dir string) float64 { _, files := usage(dir); return files }},
	{"DESCRIPTORS", 1, 1.25, 16, func(m lab.Metrics, _ string) float64 { return m.Sum("process_open_fds") }},
	{"GOROUTINES", 1, 1.25, 32, func(m lab.Metrics, _ string) float64 { return m.Sum("go_goroutines") }},
	{"SERIES", 1, 1.1, 100, func(m lab.Metrics, _ string) float64 { return float64(len(m)) }},
}

// logMeasure is the growth of the nodes' logs in a minute: they never shrink.
const (
	logName = "LOG KIB/MIN"
	logIdle = 16 * 1024.0 // a minute, of each node that has nothing to do
)

// sample is what all nodes took together at a time.
type sample struct {
	phase  string
	at     time.Duration
	nodes  int
	values []float64 // by measure
	log    float64   // bytes since the last sample, a minute
	rate   float64   // operations a second since the last sample
}

// sample asks all nodes. One that is away counts as those that are there do.
func (s *soaker) sample(ctx context.Context, phase string) error {
	now := sample{phase: phase, at: time.Since(s.began), values: make([]float64, len(measures))}
	logs := 0.0
	for i, endpoint := range s.Endpoints {
		dir := s.Dir(i + 1)
		size, _ := usage(filepath.Join(dir, "log"))
		logs += size
		metrics, err := lab.Scrape(ctx, endpoint)
		if err != nil {
			continue
		}
		now.nodes++
		for m := range measures {
			now.values[m] += measures[m].of(metrics, filepath.Join(dir, "data"))
		}
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if now.nodes == 0 {
		return fmt.Errorf("no node answers")
	}
	for m := range now.values {
		now.values[m] /= float64(now.nodes)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.samples) > 0 {
		took := now.at - s.samples[len(s.samples)-1].at
		now.log = (logs - s.logs) / float64(len(s.Endpoints)) / took.Minutes()
		now.rate = float64(s.done-s.sampled) / took.Seconds()
	}
	s.logs, s.sampled = logs, s.done
	s.samples = append(s.samples, now)
	return nil
}

// usage is the size of what is in a directory, in bytes, and how many files.
func usage(dir string) (size, files float64) {
	_ = filepath.WalkDir(dir, func(_ string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return nil // it went in the meantime
		}
		if info, err := d.Info(); err == nil {
			size += float64(info.Size())
			files++
		}
		return nil
	})
	return size, files
}

// during are the values of a measure in a part of the time under load.
func (s *soaker) during(m int, from, till float64) []float64 {
	var loaded []float64
	for _, x := range s.samples {
		if x.phase == "load" {
			loaded = append(loaded, x.values[m])
		}
	}
	n := float64(len(loaded))
	return loaded[int(from*n):int(till*n)]
}

// grown says what took more and more of the machine while the load was the same.
func (s *soaker) grown() (missed []string) {
	for m, what := range measures {
		early, late := median(s.during(m, 0.25, 0.5)), median(s.during(m, 0.75, 1))
		if late > early*what.growth+what.slack/2 {
			missed = append(missed, fmt.Sprintf("%s grew from %.0f to %.0f under the same load", what.name, early/what.unit, late/what.unit))
		}
	}
	return missed
}

// notBack says what has not come back since everything was deleted.
func (s *soaker) notBack() (missed []string) {
	first, last := s.samples[0], s.samples[len(s.samples)-1]
	for m, what := range measures {
		if last.values[m] > first.values[m]+what.slack {
			missed = append(missed, fmt.Sprintf("%s is %.0f at the end, and was %.0f at first", what.name, last.values[m]/what.unit, first.values[m]/what.unit))
		}
	}
	if last.log > logIdle {
		missed = append(missed, fmt.Sprintf("%s is %.0f though nothing happens", logName, last.log/1024))
	}
	return missed
}

// judge makes the table, and holds the samples against the goals.
func (s *soaker) judge() {
	row := func(cells []string) { s.row("%s\t", strings.Join(cells, "\t")) }
	heads := []string{"AFTER", "PHASE", "NODES", "OPS/S"}
	for _, m := range measures {
		heads = append(heads, m.name)
	}
	row(append(heads, logName))
	step := max(1, len(s.samples)/maxRows)
	for i, x := range s.samples {
		if i%step != 0 && i != len(s.samples)-1 && x.phase == s.samples[i-1].phase {
			continue
		}
		cells := []string{x.at.Round(time.Second).String(), x.phase, strconv.Itoa(x.nodes), fmt.Sprintf("%.0f", x.rate)}
		for m, v := range x.values {
			cells = append(cells, fmt.Sprintf("%.0f", v/measures[m].unit))
		}
		row(append(cells, fmt.Sprintf("%.1f", x.log/1024)))
	}
	s.tellCounts()
	s.missed = slices.Concat(s.missed, s.grown(), s.notBack())
}
