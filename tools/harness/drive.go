package harness

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	crand "crypto/rand"
	"encoding/base64"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"starling/client"
	"starling/internal/sleep"
	"starling/lab"
	"starling/lab/load"
)

// Operation is a kind of request whose cost is measured.
type Operation string

const (
	OpGet    Operation = "get"
	OpUpdate Operation = "update" // a put with the context of the previous put
	OpInsert Operation = "new key"
	OpBatch  Operation = "batch" // batchPuts puts without contexts, which are counted as separate requests

	OpSetField  Operation = "set a field" // a patch of one plain field of a map
	OpIncrement Operation = "increment"   // a patch of a counter in a map
)

const batchPuts = 64

// Operations lists the operations in measurement order. Inserts come last because they grow the
// store.
var Operations = []Operation{OpUpdate, OpGet, OpInsert}

// Traffic describes a load of one kind of operation at quorum, spread evenly over keys and nodes.
type Traffic struct {
	Op                            Operation
	Keys, Connections, ValueBytes int
	Rate                          float64 // requests per second; 0 means unlimited
	// Mode is the bucket's conflict mode, and Query is the query string of each request. Empty
	// values select the defaults.
	Mode, Query string
	Keyed       bool // each write has a new idempotency key
	HasFeed     bool // selects a separate bucket, which the scenario gives a change feed
	Pipeline    int  // the number of Redis commands that are sent together
}

// StandardTraffic returns the traffic for which the performance goals are defined.
func StandardTraffic(op Operation) Traffic {
	return Traffic{Op: op, Keys: 10_000, Connections: 32, ValueBytes: 1024}
}

// Bucket returns the name of the bucket that receives the traffic.
func (t Traffic) Bucket() string {
	if t.HasFeed {
		return "feed-" + strconv.Itoa(t.ValueBytes) + t.Mode
	}
	return "bytes-" + strconv.Itoa(t.ValueBytes) + t.Mode
}

// Values returns a source of values that do not compress.
func (t Traffic) Values() func() []byte {
	if t.Mode == "map" {
		return t.mapValue
	}
	const spare = 4 << 20
	pool := RandomBytes(t.ValueBytes + spare)
	return func() []byte { return pool[rand.IntN(spare):][:t.ValueBytes] }
}

// RandomBytes returns n bytes that do not compress.
func RandomBytes(n int) []byte {
	value := make([]byte, n)
	crand.Read(value)
	return value
}

// Fill writes the keys of t that do not exist yet.
func (b *Bench) Fill(ctx context.Context, t Traffic) error {
	c := b.Dial(ctx)
	defer c.Close()

	if b.contexts == nil {
		b.contexts = make(map[string][][]byte)
	}

	contexts := make([][]byte, max(t.Keys, len(b.contexts[t.Bucket()])))
	from := copy(contexts, b.contexts[t.Bucket()])
	b.contexts[t.Bucket()] = contexts
	value := t.Values()
	size := min(500, 1+1<<20/t.ValueBytes)

	return load.ForEach(ctx, (t.Keys-from+size-1)/size, 4, func(ctx context.Context, batch int) error {
		first := from + batch*size
		ops := make([]client.Op, min(size, t.Keys-first))
		for i := range ops {
			ops[i] = client.Op{Kind: client.OpPut, Key: strconv.Itoa(first + i), Data: value()}
		}

		// Retry failed batches. Loading millions of keys takes a long time, and a brief stall
		// should not abort it.
		for try := 1; ; try++ {
			results, err := c.Batch(ctx, t.Bucket(), ops, nil)
			for i, r := range results {
				err = cmp.Or(err, r.Err)
				if r.Err == nil {
					contexts[first+i] = []byte(r.Written.Context)
				}
			}

			if err == nil || ctx.Err() != nil || try == 100 {
				return err
			}

			lab.Logf("retrying a batch: %v", err)
			_ = sleep.For(ctx, time.Second) // the next try fails if ctx has ended
		}
	})
}

// Repeat makes each worker pause and then take a step, until ctx ends. pause may be nil.
func Repeat(ctx context.Context, workers int, pause func(worker int) time.Duration, step func(worker int)) {
	engine := load.Engine{Workers: workers, ThinkTime: pause}
	_ = engine.Run(ctx, func(s load.Slot) (load.Outcome, error) { // The callback never returns an error.
		step(s.Worker)
		return load.Skipped, nil
	})
}

// TrialResult holds the throughput and latency of one trial, which is a short period of traffic,
// and the cost per request summed over all nodes.
type TrialResult struct {
	PerSecond, CPUMicros, Allocations, Syncs float64
	P50, P99                                 float64 // milliseconds
	Operations                               float64 // the number of requests in the trial
}

// MedianOf returns the median of each field.
func MedianOf(trials []TrialResult) TrialResult {
	of := func(figure func(TrialResult) float64) float64 {
		values := make([]float64, len(trials))
		for i, t := range trials {
			values[i] = figure(t)
		}
		return load.Median(values)
	}

	return TrialResult{
		of(func(t TrialResult) float64 { return t.PerSecond }), of(func(t TrialResult) float64 { return t.CPUMicros }),
		of(func(t TrialResult) float64 { return t.Allocations }), of(func(t TrialResult) float64 { return t.Syncs }),
		of(func(t TrialResult) float64 { return t.P50 }), of(func(t TrialResult) float64 { return t.P99 }),
		of(func(t TrialResult) float64 { return t.Operations }),
	}
}

// TrialHeadings names the cells of [TrialResult.String].
const TrialHeadings = "PER SECOND\tCPU µs\tALLOCATIONS\tSYNCS\tP50 ms\tP99 ms\t"

// String formats t as table cells that match TrialHeadings.
func (t TrialResult) String() string {
	return fmt.Sprintf("%.0f\t%.0f\t%.0f\t%.2f\t%.2f\t%.2f\t",
		t.PerSecond, t.CPUMicros, t.Allocations, t.Syncs, t.P50, t.P99)
}

// MeasureTrial is like [Bench.Measure] for a function that returns the number of its operations.
// The result has their rate and cost, but no latencies.
func (b *Bench) MeasureTrial(ctx context.Context, d time.Duration, run func() (int, error)) (t TrialResult, _ error) {
	s, err := b.Measure(ctx, d, func() error {
		began := time.Now()
		n, err := run()
		t.Operations, t.PerSecond = float64(n), float64(n)/time.Since(began).Seconds()
		return cmp.Or(context.Cause(ctx), err)
	})

	n := max(t.Operations, 1)
	t.CPUMicros = s.Increase("process_cpu_seconds_total") * 1e6 / n
	t.Allocations = s.Increase("go_memstats_mallocs_total") / n
	t.Syncs = s.Increase("starling_store_wal_fsyncs_total") / n
	return t, err
}

// Drive sends the traffic t for the duration d. It returns an error if any request fails.
func (b *Bench) Drive(ctx context.Context, t Traffic, d time.Duration) (TrialResult, error) {
	if d <= 0 {
		return TrialResult{}, fmt.Errorf("%s: the duration must be positive, not %v", t.Op, d)
	}

	callers := make([]*rawClient, t.Connections)
	value := t.Values()
	head := t.Query + " HTTP/1.1\r\nHost: bench\r\n"
	if b.Access.TLS != nil {
		head += "Authorization: " + b.Access.Authorization() + "\r\n"
	}

	for i := range callers {
		_, addr, _ := strings.Cut(b.Endpoints[i%len(b.Endpoints)], "://")
		conn, err := b.DialTCP(ctx, addr)
		if err != nil {
			return TrialResult{}, err
		}
		defer conn.Close()

		if err := conn.SetDeadline(time.Now().Add(d + time.Minute)); err != nil {
			return TrialResult{}, err
		}

		first, end := i*t.Keys/t.Connections, (i+1)*t.Keys/t.Connections
		callers[i] = &rawClient{
			Traffic:  t,
			conn:     conn,
			in:       bufio.NewReader(conn),
			value:    value,
			path:     "/v1/buckets/" + t.Bucket() + "/keys/",
			head:     head,
			first:    first,
			contexts: b.contexts[t.Bucket()][first:end],
		}
	}

	result, err := b.MeasureTrial(ctx, 0, func() (int, error) {
		engine := load.Engine{Workers: len(callers), Rate: t.Rate, Duration: d}
		err := engine.Run(ctx, func(s load.Slot) (load.Outcome, error) {
			c := callers[s.Worker]
			err := c.call()
			c.latencies = append(c.latencies, time.Since(s.Start))
			return load.Succeeded, cmp.Or(err, ctx.Err())
		})

		if t.Op == OpBatch {
			return int(engine.Counts().Operations) * batchPuts, err
		}
		return int(engine.Counts().Operations), err
	})
	if err != nil {
		return TrialResult{}, fmt.Errorf("%s: %w", t.Op, err)
	}

	var all []time.Duration
	for _, c := range callers {
		all = append(all, c.latencies...)
	}
	if len(all) == 0 { // A busy machine can delay the workers until a short trial has ended.
		return b.Drive(ctx, t, 2*d)
	}

	slices.Sort(all)
	result.P50, result.P99 = all[len(all)/2].Seconds()*1e3, all[len(all)*99/100].Seconds()*1e3
	return result, nil
}

// rawClient is a minimal HTTP client. The load generator shares its CPUs with the nodes, and
// net/http's client would use so much CPU time that it would mask differences between them.
type rawClient struct {
	Traffic
	conn  net.Conn
	in    *bufio.Reader
	out   []byte
	body  []byte // of the last batch, and then of its response
	path  string
	head  string // the part of every HTTP request that follows the key
	value func() []byte
	// Each caller writes its own range of keys, so that no siblings are created.
	first    int
	contexts [][]byte
	// latencies has an entry for each request so far.
	latencies []time.Duration
}

func (c *rawClient) call() error {
	if c.Op == OpBatch {
		return c.callBatch()
	}

	var seen *[]byte
	switch i := rand.IntN(len(c.contexts)); c.Op {
	case OpGet:
		c.out = fmt.Appendf(c.out[:0], "GET %s%d%s\r\n", c.path, c.first+i, c.head)
	case OpUpdate:
		seen = &c.contexts[i]
		c.out = fmt.Appendf(c.out[:0], "PUT %s%d%sX-Starling-Context: %s\r\n", c.path, c.first+i, c.head, *seen)
	case OpInsert:
		c.out = fmt.Appendf(c.out[:0], "PUT %s%d%s", c.path, rand.Uint64(), c.head)
	case OpSetField, OpIncrement:
		c.out = fmt.Appendf(c.out[:0], "PATCH %s%d%s", c.path, c.first+i, c.head)
	}

	if c.Keyed {
		c.out = fmt.Appendf(c.out, "Idempotency-Key: %x\r\nIdempotency-Age: 0\r\n", rand.Uint64())
	}

	switch c.Op {
	case OpSetField, OpIncrement:
		body := c.patch()
		c.out = append(fmt.Appendf(c.out, "Content-Length: %d\r\n\r\n", len(body)), body...)
	case OpUpdate, OpInsert:
		c.out = append(fmt.Appendf(c.out, "Content-Length: %d\r\n\r\n", c.ValueBytes), c.value()...)
	}

	if _, err := c.conn.Write(c.out); err != nil {
		return err
	}
	return c.readResponse(seen)
}

// callBatch writes batchPuts consecutive keys in one request.
func (c *rawClient) callBatch() error {
	c.body = append(c.body[:0], `{"operations":[`...)
	for i, from := 0, rand.IntN(len(c.contexts)); i < batchPuts; i++ {
		c.body = fmt.Appendf(c.body, `{"op":"put","key":"%d","value_base64":"`, c.first+(from+i)%len(c.contexts))
		c.body = append(base64.StdEncoding.AppendEncode(c.body, c.value()), `"},`...)
	}

	c.body = append(c.body[:len(c.body)-1], "]}"...)
	c.out = fmt.Appendf(c.out[:0], "POST /v1/buckets/%s/batch%sContent-Length: %d\r\n\r\n%s",
		c.Bucket(), c.head, len(c.body), c.body)
	if _, err := c.conn.Write(c.out); err != nil {
		return err
	}
	if err := c.readResponse(nil); err != nil {
		return err
	}
	if n := bytes.Count(c.body, []byte(`"status":204`)); n != batchPuts {
		return fmt.Errorf("only %d of %d puts succeeded: %.300s", n, batchPuts, c.body)
	}

	return nil
}

// readResponse reads a response and, if seen is not nil, stores the response's causal context in
// it. It returns an error if the key has siblings, because siblings enlarge objects and would skew
// a comparison between builds.
func (c *rawClient) readResponse(seen *[]byte) error {
	line, err := c.in.ReadSlice('\n')
	if err == nil && !bytes.HasPrefix(line, []byte("HTTP/1.1 2")) {
		return fmt.Errorf("unexpected response %q", bytes.TrimSpace(line))
	}

	length := 0
	for err == nil && len(line) > len("\r\n") {
		line, err = c.in.ReadSlice('\n')
		if token, ok := bytes.CutPrefix(line, []byte("X-Starling-Context:")); ok && seen != nil {
			*seen = append((*seen)[:0], bytes.TrimSpace(token)...)
		}
		if number, ok := bytes.CutPrefix(line, []byte("Content-Length:")); ok && err == nil {
			length, err = strconv.Atoi(string(bytes.TrimSpace(number)))
		}
	}

	switch {
	case err != nil:
	case c.Op == OpBatch:
		c.body = slices.Grow(c.body[:0], length)[:length]
		_, err = io.ReadFull(c.in, c.body)
	default:
		_, err = c.in.Discard(length)
	}

	return err
}

// mapFields is the number of plain fields in each map.
const mapFields = 20

// mapValue returns a JSON object with mapFields fields and about t.ValueBytes bytes.
func (t Traffic) mapValue() []byte {
	doc := []byte{'{'}
	for i := range mapFields {
		doc = append(t.appendField(doc, i), ',')
	}
	doc[len(doc)-1] = '}'
	return doc
}

// appendField appends the name of field i and a random string as its value.
func (t Traffic) appendField(dst []byte, i int) []byte {
	dst = fmt.Appendf(dst, `"field%02d":"`, i)
	for range t.ValueBytes/mapFields - len(`"field00":"",`) {
		dst = append(dst, byte('a'+rand.IntN(26)))
	}
	return append(dst, '"')
}

// patch returns the body of a request of the kind t.Op.
func (t Traffic) patch() []byte {
	if t.Op == OpIncrement {
		return []byte(`[{"op":"increment","path":"/count","delta":1}]`)
	}
	return append(t.appendField([]byte{'{'}, rand.IntN(mapFields)), '}')
}
