package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	crand "crypto/rand"
	"crypto/tls"
	"fmt"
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
	opUpdate operation = "update" // a put with the context of the one before
	opInsert operation = "new key"
)

// operations has new keys last, because they make the store larger.
var operations = []operation{opUpdate, opGet, opInsert}

// traffic is a load of one operation at quorum, spread evenly over keys and nodes.
type traffic struct {
	op                            operation
	keys, connections, valueBytes int
	rate                          float64 // requests a second; 0: as many as are answered
	mode, query                   string  // of the bucket and of each request; empty for the defaults
}

// standard is the traffic that goals are stated for.
func standard(op operation) traffic {
	return traffic{op: op, keys: 10_000, connections: 32, valueBytes: 1024}
}

func (t traffic) bucket() string { return "bytes-" + strconv.Itoa(t.valueBytes) + t.mode }

// values returns a source of values that do not compress.
func (t traffic) values() func() []byte {
	const spare = 4 << 20
	pool := make([]byte, t.valueBytes+spare)
	_, _ = crand.Read(pool) // it never fails
	return func() []byte { return pool[rand.IntN(spare):][:t.valueBytes] }
}

// fill writes the keys of t that are not there yet.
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
	value, size := t.values(), min(500, 1+1<<20/t.valueBytes)
	return load.Each(ctx, (t.keys-from+size-1)/size, 4, func(ctx context.Context, batch int) error {
		first := from + batch*size
		ops := make([]client.Op, min(size, t.keys-first))
		for i := range ops {
			ops[i] = client.Op{Kind: client.OpPut, Key: strconv.Itoa(first + i), Data: value()}
		}
		// Millions of keys take long, and a stall of the machine must not undo all of it.
		for try := 1; ; try++ {
			results, err := c.Batch(ctx, t.bucket(), ops, nil)
			for i, r := range results {
				if err = cmp.Or(err, r.Err); r.Err == nil {
					contexts[first+i] = []byte(r.Written.Context)
				}
			}
			if err == nil || ctx.Err() != nil || try == 100 {
				return err
			}
			lab.Logf("repeating a batch: %v", err)
			_ = sleep.For(ctx, time.Second) // the next try fails if ctx has ended
		}
	})
}

// turn is what one stretch of traffic achieved, and what each request cost all nodes together.
type turn struct {
	perSecond, cpuMicros, allocations, syncs float64
	p50, p99                                 float64 // milliseconds
}

// medianOf has the median of each figure.
func medianOf(turns []turn) turn {
	of := func(figure func(turn) float64) float64 {
		values := make([]float64, len(turns))
		for i, t := range turns {
			values[i] = figure(t)
		}
		return median(values)
	}
	return turn{
		of(func(t turn) float64 { return t.perSecond }), of(func(t turn) float64 { return t.cpuMicros }),
		of(func(t turn) float64 { return t.allocations }), of(func(t turn) float64 { return t.syncs }),
		of(func(t turn) float64 { return t.p50 }), of(func(t turn) float64 { return t.p99 }),
	}
}

const turnHeadings = "PER SECOND\tCPU µs\tALLOCATIONS\tSYNCS\tP50 ms\tP99 ms\t"

// String returns the cells under turnHeadings.
func (t turn) String() string {
	return fmt.Sprintf("%.0f\t%.0f\t%.0f\t%.2f\t%.2f\t%.2f\t", t.perSecond, t.cpuMicros, t.allocations, t.syncs, t.p50, t.p99)
}

// drive sends traffic for a time. Any request that does not succeed is an error.
func (b *bench) drive(ctx context.Context, t traffic, d time.Duration) (turn, error) {
	if d <= 0 {
		return turn{}, fmt.Errorf("%s: the duration must be positive, not %v", t.op, d)
	}
	callers, value := make([]*caller, t.connections), t.values()
	dial, head := new(net.Dialer).DialContext, t.query+" HTTP/1.1\r\nHost: bench\r\n"
	if b.access.TLS != nil {
		dial, head = (&tls.Dialer{Config: b.access.TLS}).DialContext, head+"Authorization: "+b.access.Authorization()+"\r\n"
	}
	for i := range callers {
		_, addr, _ := strings.Cut(b.Endpoints[i%len(b.Endpoints)], "://")
		conn, err := dial(ctx, "tcp", addr)
		if err != nil {
			return turn{}, err
		}
		defer conn.Close()
		first, end := i*t.keys/t.connections, (i+1)*t.keys/t.connections
		callers[i] = &caller{
			traffic: t, conn: conn, in: bufio.NewReader(conn), value: value, path: "/v1/buckets/" + t.bucket() + "/keys/",
			head: head, first: first, contexts: b.contexts[t.bucket()][first:end],
		}
	}
	before, err := b.read(ctx, 0)
	if err != nil {
		return turn{}, err
	}
	began := time.Now()
	for _, c := range callers {
		if err := c.conn.SetDeadline(began.Add(d + time.Minute)); err != nil {
			return turn{}, err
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
		return turn{}, fmt.Errorf("%s: %w", t.op, err)
	}
	took := time.Since(began)
	var all []time.Duration
	for _, c := range callers {
		all = append(all, c.latencies...)
	}
	if len(all) == 0 {
		return turn{}, fmt.Errorf("%s: nothing was sent in %v", t.op, d)
	}
	s, err := b.sinceThen(ctx, before, 0)
	slices.Sort(all)
	n := float64(len(all))
	return turn{
		perSecond: n / took.Seconds(), cpuMicros: s.rise("process_cpu_seconds_total") * 1e6 / n,
		allocations: s.rise("go_memstats_mallocs_total") / n, syncs: s.rise("starling_store_wal_fsyncs_total") / n,
		p50: all[len(all)/2].Seconds() * 1e3, p99: all[len(all)*99/100].Seconds() * 1e3,
	}, err
}

// caller speaks just enough HTTP for these requests. It shares the CPUs with the nodes, and
// the client of net/http would take so much of them that their differences shrank.
type caller struct {
	traffic
	conn  net.Conn
	in    *bufio.Reader
	out   []byte
	path  string
	head  string // what follows the key in every request
	value func() []byte
	// Each caller has a range of keys to itself, so that no siblings arise.
	first    int
	contexts [][]byte
	// latencies has an entry for each request so far.
	latencies []time.Duration
}

func (c *caller) call() error {
	var seen *[]byte
	switch i := rand.IntN(len(c.contexts)); c.op {
	case opGet:
		c.out = fmt.Appendf(c.out[:0], "GET %s%d%s\r\n", c.path, c.first+i, c.head)
	case opUpdate:
		seen = &c.contexts[i]
		c.out = fmt.Appendf(c.out[:0], "PUT %s%d%sX-Starling-Context: %s\r\n", c.path, c.first+i, c.head, *seen)
	case opInsert:
		c.out = fmt.Appendf(c.out[:0], "PUT %s%d%s", c.path, rand.Uint64(), c.head)
	}
	if c.op != opGet {
		c.out = append(fmt.Appendf(c.out, "Content-Length: %d\r\n\r\n", c.valueBytes), c.value()...)
	}
	if _, err := c.conn.Write(c.out); err != nil {
		return err
	}
	return c.answer(seen)
}

// answer reads a response, and keeps its context in seen unless that is nil. Siblings are an
// error like any other: they would make one build's objects larger than another's.
func (c *caller) answer(seen *[]byte) error {
	line, err := c.in.ReadSlice('\n')
	if err == nil && !bytes.HasPrefix(line, []byte("HTTP/1.1 2")) {
		return fmt.Errorf("the answer is %q", bytes.TrimSpace(line))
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
	if err == nil {
		_, err = c.in.Discard(length)
	}
	return err
}
