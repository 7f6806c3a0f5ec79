package demo

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"starling/client"
	"starling/internal/words"
	"starling/tools/check/clients"
	"starling/tools/lab"
)

// MaxRate is the most requests a second that the command load takes.
const MaxRate = 500

// load reads and writes a hundred keys through the nodes that run. It never retries, so that every failure shows.
type load struct {
	rate, answered, failed atomic.Int64
	stop                   func()
}

func (l *load) start(d *Demo) {
	ctx, cancel := context.WithCancel(context.Background())
	var all errgroup.Group
	all.SetLimit(32)
	all.Go(func() error {
		const tick = 50 * time.Millisecond
		for due := 0.0; lab.Await(ctx, tick) == nil; {
			for due += float64(l.rate.Load()) * tick.Seconds(); due >= 1; due-- {
				all.Go(func() error {
					l.send(ctx, d)
					return nil
				})
			}
		}
		return nil
	})
	l.stop = func() {
		cancel()
		_ = all.Wait() // none of them fails
	}
}

func (l *load) send(ctx context.Context, d *Demo) {
	nodes := d.nodesIn(running)
	if len(nodes) == 0 {
		l.failed.Add(1)
		return
	}
	r := clients.Request{Method: http.MethodGet, URL: nodes[rand.N(len(nodes))].keyURL(fmt.Sprint("load/", rand.N(100)))}
	if rand.N(2) == 0 {
		r.Method, r.Body = http.MethodPut, time.Now().Format(time.TimeOnly)
	}
	if a := clients.Send(ctx, d.http, r); a.Status > 0 && a.Status < 400 || a.Status == http.StatusNotFound {
		l.answered.Add(1)
	} else {
		l.failed.Add(1)
	}
}

func (c *call) setLoad(context.Context) error {
	rate, err := c.number(0, MaxRate)
	if err != nil {
		return err
	}
	answered, failed := c.load.answered.Swap(0), c.load.failed.Swap(0)
	if c.load.rate.Swap(int64(rate)) > 0 {
		c.printf("%s succeeded and %d failed.", words.Count(answered, "request"), failed)
	}
	c.printf("The load is now %s a second.", words.Count(rate, "request"))
	return nil
}

func (c *call) flood(ctx context.Context) error {
	count, err := c.number(1, 200)
	if err != nil {
		return err
	}
	var mu sync.Mutex
	var all sync.WaitGroup
	took := map[string][]time.Duration{}
	for i := range count {
		all.Go(func() {
			began := time.Now()
			a := clients.Send(ctx, c.http, clients.Request{Method: http.MethodPut, URL: c.via.keyURL(fmt.Sprint("flood/", i)) + "?" + c.options.Encode(), Body: "x"})
			outcome := a.String()
			if a.Status/100 == 2 {
				outcome += " OK"
			}
			if after := a.Header.Get("Retry-After"); after != "" {
				outcome += ", with Retry-After"
			}
			mu.Lock()
			defer mu.Unlock()
			took[outcome] = append(took[outcome], time.Since(began))
		})
	}
	all.Wait()
	for _, outcome := range slices.Sorted(maps.Keys(took)) {
		times := slices.Sorted(slices.Values(took[outcome]))
		c.printf("%3d × %s\ttypically after %d ms", len(times), outcome, times[len(times)/2].Milliseconds())
	}
	return nil
}

func (c *call) client() (*client.Client, error) {
	return client.New(client.Options{Endpoints: []string{c.via.URL}, DisableRing: true})
}

// write carries out operations, and waits for all replicas.
func (c *call) write(ctx context.Context, bucket string, ops ...client.Op) error {
	store, err := c.client()
	if err != nil {
		return err
	}
	defer store.Close()
	for some := range slices.Chunk(ops, 100) {
		results, err := store.Batch(ctx, bucket, some, &client.BatchOptions{Consistency: client.Consistency{Level: client.All}})
		if err != nil {
			return err
		}
		for _, r := range results {
			if r.Err != nil {
				return r.Err
			}
		}
	}
	return nil
}

func (c *call) fill(ctx context.Context) error {
	count, err := c.number(1, 100_000)
	if err != nil {
		return err
	}
	ops := make([]client.Op, count)
	for i := range ops {
		ops[i] = client.Op{Kind: client.OpPut, Key: strconv.Itoa(i + 1), Data: []byte("original"), ContentType: "text/plain"}
	}
	if err := c.write(ctx, c.args[0], ops...); err != nil {
		return err
	}
	c.printf("Wrote %s/1 to %[1]s/%d.", c.args[0], count)
	return nil
}

func (c *call) sample(ctx context.Context) error {
	put := func(key, value, seen string) client.Op {
		return client.Op{Kind: client.OpPut, Key: key, Data: []byte(value), ContentType: "text/plain", Context: seen}
	}
	for _, b := range []struct {
		name, mode, about string
		ops               []client.Op
	}{
		{"carts", "siblings", "carts/alice, carts/bob\tplain values\ncarts/family\ttwo siblings", []client.Op{
			put("alice", "tea, lemons", ""), put("bob", "coffee", ""), put("family", "milk, eggs", ""), put("family", "milk, bread", client.NoContext)}},
		{"tags", "union", "tags/starling\ta set", []client.Op{put("starling", `["bird","glossy","noisy"]`, "")}},
		{"likes", "counter", "likes/starling\ta counter", []client.Op{{Kind: client.OpAdd, Key: "starling", Delta: 42}}},
	} {
		if err := lab.Declare(ctx, c.via.URL, b.name, b.mode); err != nil {
			return err
		}
		for _, op := range b.ops { // in this order
			if err := c.write(ctx, b.name, op); err != nil {
				return err
			}
		}
		c.printf("%s", b.about)
	}
	return nil
}
