package main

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
	"starling/tools/lab"
	"starling/tools/load"
)

// operation is a kind of request whose cost is measured.
type operation string

const (
	opGet    operation = "get"
	opUpdate operation = "update" // a put with the context of the previous put
	opInsert operation = "new key"
	opBatch  operation = "batch" // batchPuts puts without contexts, which are counted as separate requests

	opSetField  operation = "set a field" // a patch of one plain field of a map
	opIncrement operation = "increment"   // a patch of a counter in a map
)

const batchPuts = 64

// operations lists the operations in measurement order. Inserts come last because they grow the
// store.
var operations = []operation{opUpdate, opGet, opInsert}

// traffic describes a load of one kind of operation at quorum, spread evenly over keys and nodes.
type traffic struct {
	op                            operation
	keys, connections, valueBytes int
	rate                          float64 // requests per second; 0 means unlimited
	// mode is the bucket's conflict mode, and query is the query string of each request. Empty
	// values select the defaults.
	mode, query string
	keyed       bool // each write has a new idempotency key
	hasFeed     bool // selects a separate bucket, which the scenario gives a change feed
	pipeline    int  // the number of Redis commands that are sent together
}

// standardTraffic returns the traffic for which the performance goals are defined.
func standardTraffic(op operation) traffic {
	return traffic{op: op, keys: 10_000, connections: 32, valueBytes: 1024}
}

func (t traffic) bucket() string {
	if t.hasFeed {
		return "feed-" + strconv.Itoa(t.valueBytes) + t.mode
	}
	return "bytes-" + strconv.Itoa(t.valueBytes) + t.mode
}

// values returns a source of values that do not compress.
func (t traffic) values() func() []byte {
	if t.mode == "map" {
		return t.mapValue
	}
	const spare = 4 << 20
	pool := make([]byte, t.valueBytes+spare)
	_, _ = crand.Read(pool) // it never fails
	return func() []byte { return pool[rand.IntN(spare):][:t.valueBytes] }
}

// fill writes the keys of t that do not exist yet.
func (b *bench) fill(ctx context.Context, t traffic) error {
	c, err := b.dial()
	if err != nil {
		return err
	}
	if b.contexts == nil {
		b.contexts = make(map[string][][]byte)
	}

	contexts := make([][]byte, max(t.keys, len(b.contexts[t.bucket()])))
	from := copy(contexts, b.contexts[t.bucket()])
	b.contexts[t.bucket()] = contexts
	value := t.values()
	size := min(500, 1+1<<20/t.valueBytes)

	return load.ForEach(ctx, (t.keys-from+size-1)/size, 4, func(ctx context.Context, batch int) error {
		first := from + batch*size
		ops := make([]client.Op, min(size, t.keys-first))
		for i := range ops {
			ops[i] = client.Op{Kind: client.OpPut, Key: strconv.Itoa(first + i), Data: value()}
		}

		// Retry failed batches. Loading millions of keys takes a long time, and a brief stall
		// should not abort it.
		for try := 1; ; try++ {
			results, err := c.Batch(ctx, t.bucket(), ops, nil)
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

// trialResult holds the throughput and latency of one trial, which is a short period of traffic,
// and the cost per request summed over all nodes.
type trialResult struct {
	perSecond, cpuMicros, allocations, syncs float64
	p50, p99                                 float64 // milliseconds
	operations                               float64 // the number of requests in the trial
}

// medianOf returns the median of each field.
func medianOf(trials []trialResult) trialResult {
	of := func(figure func(trialResult) float64) float64 {
		values := make([]float64, len(trials))
		for i, t := range trials {
			values[i] = figure(t)
		}
		return load.Median(values)
	}

	return trialResult{
		of(func(t trialResult) float64 { return t.perSecond }), of(func(t trialResult) float64 { return t.cpuMicros }),
		of(func(t trialResult) float64 { return t.allocations }), of(func(t trialResult) float64 { return t.syncs }),
		of(func(t trialResult) float64 { return t.p50 }), of(func(t trialResult) float64 { return t.p99 }),
		of(func(t trialResult) float64 { return t.operations }),
	}
}

const trialHeadings = "PER SECOND\tCPU µs\tALLOCATIONS\tSYNCS\tP50 ms\tP99 ms\t"

// String formats t as table cells that match trialHeadings.
func (t trialResult) String() string {
	return fmt.Sprintf("%.0f\t%.0f\t%.0f\t%.2f\t%.2f\t%.2f\t",
		t.perSecond, t.cpuMicros, t.allocations, t.syncs, t.p50, t.p99)
}

// drive sends the traffic t for the duration d. It returns an error if any request fails.
func (b *bench) drive(ctx context.Context, t traffic, d time.Duration) (trialResult, error) {
	if d <= 0 {
		return trialResult{}, fmt.Errorf("%s: the duration must be positive, not %v", t.op, d)
	}

	callers := make([]*rawClient, t.connections)
	value := t.values()
	head := t.query + " HTTP/1.1\r\nHost: bench\r\n"
	if b.access.TLS != nil {
		head += "Authorization: " + b.access.Authorization() + "\r\n"
	}

	for i := range callers {
		_, addr, _ := strings.Cut(b.Endpoints[i%len(b.Endpoints)], "://")
		conn, err := b.dialTCP(ctx, addr)
		if err != nil {
			return trialResult{}, err
		}
		defer conn.Close()

		first, end := i*t.keys/t.connections, (i+1)*t.keys/t.connections
		callers[i] = &rawClient{
			traffic:  t,
			conn:     conn,
			in:       bufio.NewReader(conn),
			value:    value,
			path:     "/v1/buckets/" + t.bucket() + "/keys/",
			head:     head,
			first:    first,
			contexts: b.contexts[t.bucket()][first:end],
		}
	}

	before, err := b.read(ctx, 0)
	if err != nil {
		return trialResult{}, err
	}

	began := time.Now()
	for _, c := range callers {
		if err := c.conn.SetDeadline(began.Add(d + time.Minute)); err != nil {
			return trialResult{}, err
		}
	}

	engine := load.Engine{Workers: len(callers), Rate: t.rate, Duration: d}
	err = engine.Run(ctx, func(s load.Slot) (load.Outcome, error) {
		c := callers[s.Worker]
		err := c.call()
		c.latencies = append(c.latencies, time.Since(s.Start))
		return load.Succeeded, cmp.Or(err, ctx.Err())
	})

	if err := cmp.Or(context.Cause(ctx), err); err != nil {
		return trialResult{}, fmt.Errorf("%s: %w", t.op, err)
	}

	took := time.Since(began)
	var all []time.Duration
	for _, c := range callers {
		all = append(all, c.latencies...)
	}

	if len(all) == 0 {
		return trialResult{}, fmt.Errorf("%s: nothing was sent in %v", t.op, d)
	}

	s, err := b.finishSpan(ctx, before, 0)
	slices.Sort(all)
	n := float64(len(all))
	if t.op == opBatch {
		n *= batchPuts
	}

	return trialResult{
		operations:  n,
		perSecond:   n / took.Seconds(),
		cpuMicros:   s.increase("process_cpu_seconds_total") * 1e6 / n,
		allocations: s.increase("go_memstats_mallocs_total") / n,
		syncs:       s.increase("starling_store_wal_fsyncs_total") / n,
		p50:         all[len(all)/2].Seconds() * 1e3,
		p99:         all[len(all)*99/100].Seconds() * 1e3,
	}, err
}

// rawClient is a minimal HTTP client. The load generator shares its CPUs with the nodes, and
// net/http's client would use so much CPU time that it would mask differences between them.
type rawClient struct {
	traffic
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
	if c.op == opBatch {
		return c.callBatch()
	}

	var seen *[]byte
	switch i := rand.IntN(len(c.contexts)); c.op {
	case opGet:
		c.out = fmt.Appendf(c.out[:0], "GET %s%d%s\r\n", c.path, c.first+i, c.head)
	case opUpdate:
		seen = &c.contexts[i]
		c.out = fmt.Appendf(c.out[:0], "PUT %s%d%sX-Starling-Context: %s\r\n", c.path, c.first+i, c.head, *seen)
	case opInsert:
		c.out = fmt.Appendf(c.out[:0], "PUT %s%d%s", c.path, rand.Uint64(), c.head)
	case opSetField, opIncrement:
		c.out = fmt.Appendf(c.out[:0], "PATCH %s%d%s", c.path, c.first+i, c.head)
	}

	if c.keyed {
		c.out = fmt.Appendf(c.out, "Idempotency-Key: %x\r\nIdempotency-Age: 0\r\n", rand.Uint64())
	}

	switch c.op {
	case opSetField, opIncrement:
		body := c.patch()
		c.out = append(fmt.Appendf(c.out, "Content-Length: %d\r\n\r\n", len(body)), body...)
	case opUpdate, opInsert:
		c.out = append(fmt.Appendf(c.out, "Content-Length: %d\r\n\r\n", c.valueBytes), c.value()...)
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
		c.bucket(), c.head, len(c.body), c.body)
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
	case c.op == opBatch:
		c.body = slices.Grow(c.body[:0], length)[:length]
		_, err = io.ReadFull(c.in, c.body)
	default:
		_, err = c.in.Discard(length)
	}

	return err
}
