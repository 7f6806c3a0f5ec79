package load

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	starling "starling/client"
	"starling/internal/sleep"
)

// ClientOptions configure [Clients].
type ClientOptions struct {
	// Endpoints are "http://host:port" or "host:port", one or more. Client i
	// is at home at endpoint i modulo their number.
	Endpoints []string
	// Bucket is the bucket of all keys. Default "faults". No other writer may
	// use it.
	Bucket string
	// Clients is how many requests are under way at once. Default 32.
	Clients int
	// Rate is how many requests a second fall due, for all clients together. 0: each
	// client sends the next one when the last is answered.
	Rate float64
	// KeysEach is how many keys each client has for itself at a time. Default
	// 32.
	KeysEach int
	// ValueBytes is the size of each value. Default 256, at least 64.
	ValueBytes int
	// Timeout is the timeout that requests ask for; a client waits a little
	// longer for the answer. Default 2 s.
	Timeout time.Duration
	// Consistency is the level of all requests. Default "quorum".
	Consistency string
	// Strict forbids nodes that stand in for owners (sloppy=false).
	Strict bool
	// Seed decides what is drawn.
	Seed uint64
}

const (
	maxClients      = 1024
	maxKeysEach     = 100_000
	maxRate         = 1_000_000
	minClientBytes  = 64
	clientPatience  = 200 * time.Millisecond // beyond the timeout that was asked for
	maxFailureNotes = 200
	maxGenerations  = 1000 // of keys
	maxEndpoints    = 255
	fillTries       = 5
)

func (o ClientOptions) withDefaults() (ClientOptions, error) {
	err := within(
		bound{"clients", &o.Clients, 32, 1, maxClients},
		bound{"keys for each client", &o.KeysEach, 32, 1, maxKeysEach},
		bound{"value bytes", &o.ValueBytes, 256, minClientBytes, maxValueBytes},
	)
	if err != nil {
		return o, err
	}
	if o.Bucket == "" {
		o.Bucket = "faults"
	}
	if o.Timeout == 0 {
		o.Timeout = 2 * time.Second
	}
	if o.Consistency == "" {
		o.Consistency = "quorum"
	}
	if o.Timeout < 0 {
		return o, fmt.Errorf("load: a timeout of %v", o.Timeout)
	}
	if o.Rate < 0 || o.Rate > maxRate {
		return o, fmt.Errorf("load: %v requests a second; at most %d are allowed", o.Rate, maxRate)
	}
	if n := len(o.Endpoints); n == 0 || n > maxEndpoints {
		return o, fmt.Errorf("load: the clients have %d endpoints; 1 to %d are allowed", n, maxEndpoints)
	}
	return o, nil
}

// Clients are writers and readers that outlive faults of the servers: see "Faults"
// in the package's documentation.
type Clients struct {
	opts      ClientOptions
	endpoints []string // without a slash at the end
	query     string
	epoch     time.Time
	clients   []*client
	// homeward counts the calls of GoHome, generation those of FreshKeys.
	homeward, generation atomic.Int64
	engine               Engine

	mu    sync.Mutex
	notes []string // of the first failures
}

// NewClients checks the options. It sends nothing.
func NewClients(o ClientOptions) (*Clients, error) {
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}
	c := &Clients{
		opts: o, epoch: time.Now(),
		engine: Engine{Workers: o.Clients, Rate: o.Rate, Backoff: clientBackoff},
	}
	query := url.Values{"consistency": {o.Consistency}, "timeout": {o.Timeout.String()}}
	if o.Strict {
		query.Set("sloppy", "false")
	}
	c.query = query.Encode()
	for _, s := range o.Endpoints {
		u, err := starling.ParseEndpoint(s)
		if err != nil {
			return nil, err
		}
		c.endpoints = append(c.endpoints, u.String())
	}
	for i := range o.Clients {
		c.clients = append(c.clients, &client{
			all: c, index: i, home: i % len(c.endpoints), at: i % len(c.endpoints),
			rng: rand.New(rand.NewPCG(o.Seed, uint64(i))),
			transport: &http.Transport{
				DialContext:         (&net.Dialer{Timeout: o.Timeout}).DialContext,
				MaxIdleConnsPerHost: 1,
				DisableCompression:  true,
			},
		})
	}
	return c, nil
}

// Run drives the clients until ctx ends, then lets the requests that are under way,
// or were due before, be answered. It may be repeated, one at a time: the clients
// know what they wrote before. Run ends early once a client has recorded a million
// requests.
func (c *Clients) Run(ctx context.Context) {
	_ = c.engine.Run(ctx, func(s Slot) (Outcome, error) { return c.clients[s.Worker].step(s.Due) }) // only errTraceFull is fatal
}

// clientBackoff does not wait after the first failure, because the next request goes to another endpoint.
func clientBackoff(failures int) time.Duration {
	if failures == 1 {
		return 0
	}
	return retryBackoff.Delay(failures - 1)
}

// While runs the clients until f returns, and gives what f does.
func (c *Clients) While(ctx context.Context, f func() error) error {
	run, stop := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { c.Run(run) })
	defer running.Wait()
	defer stop()
	return f()
}

// Fill writes every key that has no acknowledged put yet, without recording the
// requests. It fails with the first put that fails [fillTries] times in a row.
func (c *Clients) Fill(ctx context.Context) error {
	return Each(ctx, len(c.clients), len(c.clients), func(ctx context.Context, i int) error { return c.clients[i].fill(ctx) })
}

// Close lets go of idle connections.
func (c *Clients) Close() {
	for _, cl := range c.clients {
		cl.transport.CloseIdleConnections()
	}
}

// GoHome sends every client back to its own endpoint, from where failures
// drove it away. It may be called during a Run.
func (c *Clients) GoHome() { c.homeward.Add(1) }

// FreshKeys gives every client other keys, which nobody has written, at most
// 1,000 times. The earlier ones stay as they are, so that what was written
// during a fault is not hidden by later writes. It may be called during a Run.
func (c *Clients) FreshKeys() {
	if c.generation.Add(1) >= maxGenerations {
		panic("load: fresh keys without end")
	}
}

// Done counts the requests that have ended. It may be called during a Run.
func (c *Clients) Done() int64 { return c.engine.Counts().Operations }

// Trace has all requests of the Runs that have ended.
func (c *Clients) Trace() Trace {
	t := Trace{Epoch: c.epoch}
	for _, cl := range c.clients {
		t.Requests = append(t.Requests, cl.requests...)
	}
	return t
}

// Failures describes the first failures, 200 at most.
func (c *Clients) Failures() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return append([]string(nil), c.notes...)
}

func (c *Clients) note(format string, args ...any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.notes) < maxFailureNotes {
		c.notes = append(c.notes, time.Now().Format("15:04:05.000 ")+fmt.Sprintf(format, args...))
	}
}

// KeyName is the name of a key by the numbers of its client and of the key among
// those of the client, from 0.
func KeyName(client, key int) string { return fmt.Sprintf("client-%d-key-%d", client, key) }

func (c *Clients) keyURL(endpoint, key string) string {
	return endpoint + "/v1/buckets/" + c.opts.Bucket + "/keys/" + key
}

// client is one of [Clients]. Its goroutine alone uses it during a Run.
type client struct {
	all       *Clients
	transport *http.Transport
	rng       *rand.Rand
	index     int // among the clients
	home, at  int // endpoints
	homeward  int64
	keys      []Ledger // of all generations; the last KeysEach are in use
	requests  []Request
}

// maxRequestsEach bounds what a client records of all its Runs.
const maxRequestsEach = 1 << 20

var errTraceFull = errors.New("load: a client has recorded the maximum number of requests")

// step sends one request for a random key.
func (c *client) step(due time.Time) (Outcome, error) {
	if len(c.requests) == maxRequestsEach {
		return Skipped, errTraceFull
	}
	c.follow()
	k := len(c.keys) - 1 - c.rng.IntN(c.all.opts.KeysEach)
	return c.one(k, c.rng.IntN(2) == 0, due), nil
}

// fill writes each key that has nothing yet.
func (c *client) fill(ctx context.Context) error {
	c.follow()
	for k := range c.keys {
		for try := 1; c.keys[k].acked == 0; try++ {
			var r Request
			err := c.put(k, &r)
			if ctx.Err() != nil {
				return ctx.Err()
			}
			if err != nil && try == fillTries {
				return err
			}
			if err != nil {
				_ = sleep.For(ctx, clientBackoff(try)) // the next try notices the end of ctx
			}
		}
	}
	return nil
}

// follow does what GoHome and FreshKeys asked for.
func (c *client) follow() {
	if n := c.all.homeward.Load(); n != c.homeward {
		c.homeward, c.at = n, c.home
	}
	if wanted := int(c.all.generation.Load()+1) * c.all.opts.KeysEach; len(c.keys) < wanted {
		c.keys = append(c.keys, make([]Ledger, wanted-len(c.keys))...)
	}
}

// one does a get, or a put, which is what a key needs first, and records it. At
// a fixed rate, what is answered too long after it was due has failed.
func (c *client) one(k int, put bool, due time.Time) Outcome {
	put = put || c.keys[k].acked == 0
	r := Request{Start: due.Sub(c.all.epoch), Put: put}
	var err error
	if put {
		err = c.put(k, &r)
	} else {
		err = c.get(k, &r)
	}
	r.Took = time.Since(c.all.epoch) - r.Start
	outcome := Succeeded
	switch {
	case err != nil:
		outcome = Failed
		c.all.note("%v after %v: %v", c.all.endpoints[r.Endpoint], r.Took.Round(time.Millisecond), err)
		c.at = (int(r.Endpoint) + 1) % len(c.all.endpoints)
	case c.all.opts.Rate > 0 && r.Took > c.all.opts.Timeout+clientPatience:
		outcome = Rejected
		c.all.note("%v: answered %v after it was due", c.all.endpoints[r.Endpoint], r.Took.Round(time.Millisecond))
	}
	r.Failed = outcome != Succeeded
	c.requests = append(c.requests, r)
	return outcome
}

// put writes the key's next value over the last one.
func (c *client) put(k int, r *Request) error {
	h := &c.keys[k]
	number := h.Begin()
	value := valueOf(KeyName(c.index, k), number, c.all.opts.ValueBytes)
	a, err := c.send(http.MethodPut, KeyName(c.index, k), value, h.token, r)
	if err != nil {
		return err
	}
	if !good(a.status) {
		if a.refused() {
			h.refuse(number)
		}
		return fmt.Errorf("PUT %s: %w", KeyName(c.index, k), a.asError())
	}
	h.Ack(number, a.context)
	return nil
}

// get reads the key and learns from what it sees.
func (c *client) get(k int, r *Request) error {
	h := &c.keys[k]
	a, err := c.send(http.MethodGet, KeyName(c.index, k), nil, "", r)
	if err != nil {
		return err
	}
	if !good(a.status) && a.status != http.StatusNotFound {
		return fmt.Errorf("GET %s: %w", KeyName(c.index, k), a.asError())
	}
	values, err := a.values()
	if err != nil {
		return err
	}
	numbers, err := numbersOf(KeyName(c.index, k), values, c.all.opts.ValueBytes)
	if err != nil {
		return fmt.Errorf("GET %s: %w", KeyName(c.index, k), err)
	}
	r.Stale = h.saw(numbers, a.context)
	return nil
}

// heard is an answer, read to its end.
type heard struct {
	status  int
	context string
	body    []byte
}

// asError describes an answer that is not what was asked for.
func (a *heard) asError() error {
	return fmt.Errorf("status %d: %s", a.status, bytes.TrimSpace(a.body[:min(len(a.body), 500)]))
}

// refused tells whether the answer promises that the put left nothing behind.
func (a *heard) refused() bool {
	var p struct {
		MaybeApplied *bool `json:"maybe_applied"`
	}
	return json.Unmarshal(a.body, &p) == nil && p.MaybeApplied != nil && !*p.MaybeApplied
}

// values are those that a get answered: none, one, or siblings.
func (a *heard) values() ([]string, error) {
	switch a.status {
	case http.StatusOK:
		return []string{string(a.body)}, nil
	case http.StatusMultipleChoices:
		var doc struct {
			Siblings []struct{ Value string }
		}
		if err := json.Unmarshal(a.body, &doc); err != nil {
			return nil, fmt.Errorf("siblings: %w", err)
		}
		values := make([]string, len(doc.Siblings))
		for i, s := range doc.Siblings {
			values[i] = s.Value
		}
		return values, nil
	default:
		return nil, nil
	}
}

// send does one request. An endpoint that refuses the connection is passed
// over; what happens once something may have been sent is final.
func (c *client) send(method, key string, value []byte, token string, r *Request) (heard, error) {
	// It outlives the Run's context: its end is no failure of the server.
	ctx, cancel := context.WithTimeout(context.Background(), c.all.opts.Timeout+clientPatience)
	defer cancel()
	for refused := 0; ; refused++ {
		r.Endpoint = uint8(c.at)
		a, err := c.ask(ctx, method, c.all.keyURL(c.all.endpoints[c.at], key), value, token)
		if errors.Is(err, syscall.ECONNREFUSED) && refused+1 < len(c.all.endpoints) {
			c.at = (c.at + 1) % len(c.all.endpoints)
			r.Moved = true
			continue
		}
		r.Status = uint16(a.status)
		if err != nil {
			err = fmt.Errorf("%s %s: %w", method, key, err)
		}
		return a, err
	}
}

// ask sends a request to one endpoint and reads the answer.
func (c *client) ask(ctx context.Context, method, target string, value []byte, token string) (heard, error) {
	req, err := http.NewRequestWithContext(ctx, method, target+"?"+c.all.query, bytes.NewReader(value))
	if err != nil {
		return heard{}, err
	}
	if method == http.MethodPut {
		req.Header.Set("Content-Type", "text/plain")
		if token != "" {
			req.Header.Set(headerContext, token)
		}
	}
	req.Header.Set("Accept", "*/*, application/json")
	return exchange(c.transport, req)
}

// maxAnswerBytes bounds an answer: a key's siblings in JSON.
const maxAnswerBytes = 64 << 20

// exchange sends a request and reads the answer to its end.
func exchange(transport http.RoundTripper, req *http.Request) (heard, error) {
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return heard{}, err
	}
	defer func() { _ = resp.Body.Close() }() // only read from
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxAnswerBytes))
	if err != nil {
		return heard{}, err
	}
	return heard{status: resp.StatusCode, context: resp.Header.Get(headerContext), body: body}, nil
}

// valueOf is the value that a put of a key writes: it tells which one, and
// has so many bytes.
func valueOf(key string, number, size int) []byte {
	text := fmt.Appendf(make([]byte, 0, size), "%s put %d ", key, number)
	return append(text, bytes.Repeat([]byte{'.'}, max(0, size-len(text)))...)
}

// numbersOf is the inverse of valueOf for all values of a key, in ascending
// order. A value that the key was never given is an error.
func numbersOf(key string, values []string, size int) ([]int, error) {
	numbers := make([]int, len(values))
	for i, v := range values {
		rest, ok := strings.CutPrefix(v, key+" put ")
		if _, err := fmt.Sscanf(rest, "%d", &numbers[i]); !ok || err != nil || v != string(valueOf(key, numbers[i], size)) {
			return nil, fmt.Errorf("a value that nobody wrote: %.80q", v)
		}
	}
	slices.Sort(numbers)
	return numbers, nil
}
