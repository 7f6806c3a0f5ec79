package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"starling/client"
	"starling/internal/sleep"
	"starling/tools/lab"
	"starling/tools/load"
)

// bench is a scenario under way.
type bench struct {
	*lab.Cluster
	report
	access client.Options // TLS and the token of a secure cluster
	home   string
	base   int      // of the nodes' ports
	others []*bench // more clusters, which end with this one
	// contexts has the latest one of each key that fill wrote, by bucket.
	contexts map[string][][]byte
}

// another makes a place for one more cluster of three nodes.
func (b *bench) another() *bench {
	n := len(b.others) + 1
	other := &bench{home: filepath.Join(b.home, fmt.Sprint("other", n)), base: b.base + 30*n}
	other.Cluster = &lab.Cluster{Script: b.Script, Env: []string{"STARLING_HOME=" + other.home, fmt.Sprint("STARLING_PORT_BASE=", other.base)}}
	b.others = append(b.others, other)
	return other
}

// up starts n nodes with these settings, which go before those of the environment.
func (b *bench) up(ctx context.Context, n int, settings ...string) error {
	b.Env = append(b.Env, settings...)
	lab.Logf("starting %d nodes %s", n, strings.Join(settings, " "))
	return b.Up(ctx, n)
}

// durability is the setting of the environment, or else this one.
func durability(otherwise string) string {
	return "STARLING_DURABILITY=" + cmp.Or(os.Getenv("STARLING_DURABILITY"), otherwise)
}

// endpoint is that of node i, be it there or not.
func (b *bench) endpoint(i int) string { return fmt.Sprintf("http://127.0.0.1:%d", b.base+10*i) }

func (b *bench) keepLogs(dir string) error {
	err := os.MkdirAll(dir, 0o755)
	for i := 1; i <= maxNodes; i++ {
		text, readErr := os.ReadFile(filepath.Join(b.Dir(i), "log"))
		if readErr == nil {
			err = errors.Join(err, os.WriteFile(filepath.Join(dir, fmt.Sprintf("n%d.log", i)), text, 0o644))
		}
	}
	return err
}

// maxNodes is how many the script can start.
const maxNodes = 9

// inBatches carries out n operations, many in a request and four requests at once. It leaves
// out those without a key.
func inBatches(ctx context.Context, c *client.Client, bucket string, n int, op func(i int) client.Op) error {
	const size = 500
	return load.Each(ctx, (n+size-1)/size, 4, func(ctx context.Context, k int) error {
		var ops []client.Op
		for i := k * size; i < min(n, (k+1)*size); i++ {
			if o := op(i); o.Key != "" {
				ops = append(ops, o)
			}
		}
		if len(ops) == 0 {
			return nil
		}
		results, err := c.Batch(ctx, bucket, ops, nil)
		for _, r := range results {
			err = errors.Join(err, r.Err)
		}
		return err
	})
}

// median is that of values in any order; 0 if there are none.
func median(values []float64) float64 {
	if len(values) == 0 {
		return 0
	}
	values = slices.Sorted(slices.Values(values))
	return (values[(len(values)-1)/2] + values[len(values)/2]) / 2
}

// reading has the metrics of all nodes, at about one time.
type reading []lab.Metrics

// read asks all nodes but one that is down; 0: none is.
func (b *bench) read(ctx context.Context, down int) (reading, error) {
	all := make(reading, len(b.Endpoints))
	for i := range all {
		if i+1 == down {
			continue
		}
		var err error
		if all[i], err = b.scrape(ctx, b.Endpoints[i]); err != nil {
			return nil, err
		}
	}
	return all, nil
}

func (r reading) sum(name string, labels ...string) (sum float64) {
	for _, m := range r {
		sum += m.Sum(name, labels...)
	}
	return sum
}

// out is the label of what a node sends.
const out = `direction="out"`

// span is a time between two readings.
type span struct {
	before, after reading
	took          time.Duration
}

// during reads all nodes now and after a time.
func (b *bench) during(ctx context.Context, d time.Duration) (span, error) {
	before, err := b.read(ctx, 0)
	if err != nil {
		return span{}, err
	}
	return b.sinceThen(ctx, before, d)
}

func (b *bench) sinceThen(ctx context.Context, before reading, d time.Duration) (span, error) {
	if err := sleep.For(ctx, d); err != nil {
		return span{}, err
	}
	after, err := b.read(ctx, 0)
	return span{before, after, d}, err
}

// rise is what a counter of all nodes rose by. One that was down before counts from its start.
func (s span) rise(name string, labels ...string) float64 {
	return s.after.sum(name, labels...) - s.before.sum(name, labels...)
}
