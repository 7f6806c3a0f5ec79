package main

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"starling/client"
	"starling/internal/sleep"
	"starling/tools/lab"
	"starling/tools/load"
)

const (
	goalWaitCPUPercent = 5
	goalWaitMiB        = 200
	// changedKeys is the number of distinct keys whose change is timed.
	changedKeys = 100
)

// waitBench measures what waiting requests cost the node that holds them, and how soon they end.
type waitBench struct {
	*bench
	requests int
	wait     time.Duration
	mode     string
}

func wait(b *bench, f *flag.FlagSet) func(context.Context) error {
	w := waitBench{bench: b}
	f.IntVar(&w.requests, "requests", 5000, "number of requests that wait at n1")
	durationVar(f, &w.wait, "wait", client.DefaultWait, "duration of each wait; the cost is measured over two waits")
	f.StringVar(&w.mode, "conflicts", "siblings", "mode of the bucket: siblings, lww or linearizable")
	return w.run
}

func (w *waitBench) run(ctx context.Context) error {
	if err := w.startNodes(ctx, 3, durability("sync")); err != nil {
		return err
	}

	c, err := client.New(client.Options{Endpoints: []string{w.endpoint(2)}, DisableRing: true})
	if err != nil {
		return err
	}
	defer c.Close()

	if _, err := c.CreateBucket(ctx, "waits", client.BucketProperties{Conflicts: w.mode}); err != nil {
		return err
	}

	put := func(i int) client.Op {
		return client.Op{Kind: client.OpPut, Key: fmt.Sprint(i), Data: make([]byte, 100)}
	}

	if err := inBatches(ctx, c, "waits", w.requests, put); err != nil {
		return err
	}

	for _, keys := range []int{1, w.requests} {
		// Restart the node, so that memory that it has already allocated cannot hide the cost.
		for _, verb := range []string{"stop", "start"} {
			if _, err := w.Call(ctx, nil, verb, "1"); err != nil {
				return err
			}
		}
		if err := w.measure(ctx, c, keys); err != nil {
			return err
		}
	}

	return nil
}

// measure holds requests that are spread over the given number of keys, and then changes some keys.
func (w *waitBench) measure(ctx context.Context, c *client.Client, keys int) error {
	name := fmt.Sprintf("%d requests, keys: %d", w.requests, keys)
	if _, err := w.measureSpan(ctx, 10*time.Second); err != nil { // A node compares its replicas after it starts.
		return err
	}

	idle, err := w.measureSpan(ctx, 10*time.Second)
	if err != nil {
		return err
	}

	ctx, fail := context.WithCancelCause(ctx)
	var followers sync.WaitGroup
	defer followers.Wait()
	defer fail(nil)

	changes := make(chan time.Time, w.requests)
	lab.Logf("%s: starting them over %v, and measuring for %v", name, w.wait, 2*w.wait)
	began := time.Now()
	for i := range w.requests {
		if sleep.For(ctx, time.Until(began.Add(w.wait*time.Duration(i)/time.Duration(w.requests)))) != nil {
			return context.Cause(ctx)
		}
		followers.Go(func() { fail(w.follow(ctx, fmt.Sprint(i%keys), changes)) })
	}

	busy, err := w.measureSpan(ctx, 2*w.wait)
	if err != nil {
		return fmt.Errorf("%w: %w", err, context.Cause(ctx))
	}

	percent := func(s span, node int) float64 {
		return 100 * (s.after[node].Sum(cpuSeconds) - s.before[node].Sum(cpuSeconds)) / s.took.Seconds()
	}

	mib := func(s span) float64 { return s.after[0].Sum("process_resident_memory_bytes") / (1 << 20) }
	held := busy.after[0].Sum("starling_http_waiting_requests")
	cpu := percent(busy, 0) - percent(idle, 0)
	memory := mib(busy) - mib(idle)
	w.checkGoal(held >= 0.99*float64(w.requests) && len(changes) == 0, name+": waiting", "all", "%.0f", held)
	w.checkGoal(cpu < goalWaitCPUPercent, name+": % of a core added on n1",
		fmt.Sprint("< ", goalWaitCPUPercent), "%.1f (%.1f in total)", cpu, percent(busy, 0))
	w.checkGoal(memory < goalWaitMiB, name+": MiB added on n1", fmt.Sprint("< ", goalWaitMiB), "%.0f (%.0f in total)",
		memory, mib(busy))
	w.addMeasurement(name+": % of a core added on n2", "%.1f", percent(busy, 1)-percent(idle, 1))

	var delays []float64
	for i := range min(keys, changedKeys) {
		sent := time.Now()
		if _, err := c.Put(ctx, "waits", fmt.Sprint(i), []byte("changed"), nil); err != nil {
			return err
		}

		for range w.requests / keys {
			select {
			case at := <-changes:
				delays = append(delays, at.Sub(sent).Seconds()*1000)
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		}
	}

	w.addMeasurement(name+": median ms from sending a put to the response", "%.1f", load.Median(delays))
	return nil
}

// follow waits for a key at n1, again and again on one connection, and sends the time of each
// change. It returns only with an error. It uses no HTTP client, whose goroutines would compete
// with the nodes.
func (w *waitBench) follow(ctx context.Context, key string, changes chan<- time.Time) error {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", strings.TrimPrefix(w.endpoint(1), "http://"))
	if err != nil {
		return err
	}

	context.AfterFunc(ctx, func() { _ = conn.Close() }) // This ends the read below.
	for r, etag := bufio.NewReader(conn), ""; ; {
		request := fmt.Sprintf("GET /v1/buckets/waits/keys/%s?wait=%v HTTP/1.1\r\nHost: n1\r\n", key, w.wait)
		if etag != "" {
			request += "If-None-Match: " + etag + "\r\n"
		}
		if _, err := fmt.Fprint(conn, request, "\r\n"); err != nil {
			return err
		}

		resp, err := http.ReadResponse(r, nil)
		if err != nil {
			return err
		}

		body, err := io.ReadAll(resp.Body)
		if err != nil {
			return err
		}

		switch {
		case resp.StatusCode != http.StatusOK && resp.StatusCode != http.StatusNotModified:
			return fmt.Errorf("wait for key %s: %s: %s", key, resp.Status, body)
		case resp.StatusCode == http.StatusOK && etag != "":
			select {
			case changes <- time.Now():
			case <-ctx.Done():
			}
		}
		etag = resp.Header.Get("ETag")
	}
}
