package clients

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"starling/internal/sleep"
	"starling/lab/oracle"
	"starling/lab/scenario"
)

const (
	// A document with shortTTL expires unless it is renewed. One with longTTL outlasts the run.
	shortTTL = 1500 * time.Millisecond
	longTTL  = 24 * time.Hour
	// A writer changes activeKeys keys, and replaces the oldest of them after each keyInterval.
	activeKeys  = 4
	keyInterval = 700 * time.Millisecond
)

// Documents executes and records the calls to the bucket [scenario.Documents]. It is safe for
// concurrent use.
type Documents struct {
	ledger *Ledger
	s      scenario.Scenario

	mu      sync.Mutex
	history *oracle.QueryHistory
}

// NewDocuments returns the clients that s.Indexing describes.
func (l *Ledger) NewDocuments(s scenario.Scenario) *Documents {
	return &Documents{ledger: l, s: s, history: oracle.NewQueryHistory(*s.History(), s.Indexing.Mode)}
}

// Check returns the violations in the history. All calls must have ended.
func (d *Documents) Check() []oracle.Violation { return d.history.Check() }

// WriteInitial writes the documents that never change.
func (d *Documents) WriteInitial(ctx context.Context, node func() int) {
	rng := rand.New(rand.NewPCG(d.s.Seed, 5000))

	var writes sync.WaitGroup
	for n := range d.s.Indexing.Initial {
		c := oracle.Call{Client: "loader", Kind: oracle.Put, Level: oracle.Strict, Key: fmt.Sprint("d", n), Blind: true}
		doc := scenario.RandomDocument(rng)
		writes.Go(func() { d.write(ctx, c, doc, node()) })
		_ = sleep.For(ctx, time.Millisecond) // If ctx has ended, the writes fail.
	}
	writes.Wait()
}

// RunWriter runs the writer with the index i, until the given time or until ctx is done.
func (d *Documents) RunWriter(ctx context.Context, i int, until time.Duration, node func() int) {
	writer, name := d.s.Indexing.Writers[i], fmt.Sprint("writer", i+1)
	rng := rand.New(rand.NewPCG(d.s.Seed, uint64(5100+i)))
	latest := map[int]oracle.Document{}

	for d.pause(ctx, rng, writer.Every, until) {
		n := int(d.ledger.Recorder.Now()/keyInterval) + rng.IntN(activeKeys)
		key := fmt.Sprint(name, "-", n)
		c := oracle.Call{Client: name, Kind: oracle.Put, Level: writer.Level, Key: key, Blind: true}
		if d.history.Mode == oracle.LinearizableMode {
			c.Level = oracle.Strict
		}

		// A write that keeps the fields of a document changes only the expiry of its entries.
		if _, exists := latest[n]; !exists || rng.IntN(3) > 0 {
			latest[n] = scenario.RandomDocument(rng)
		}

		switch choice := rng.IntN(8); {
		case choice == 0:
			c.Kind = oracle.Delete
		case n%2 == 0:
			c.TTL = []time.Duration{shortTTL, longTTL}[rng.IntN(2)]
		case choice == 1 && (d.history.Mode == oracle.SiblingsMode || d.history.Mode == oracle.LWWMode):
			c.Blind = false // The empty context adds a sibling.
		}

		d.write(ctx, c, latest[n], node())
	}
}

// pause waits before a client's next call, and reports whether the client should continue.
func (d *Documents) pause(ctx context.Context, rng *rand.Rand, mean, until time.Duration) bool {
	err := sleep.For(ctx, scenario.RandomDuration(rng, time.Microsecond, 2*mean))
	return err == nil && d.ledger.Recorder.Now() < until
}

// write makes one attempt to put doc or to delete a key, as call says.
func (d *Documents) write(ctx context.Context, call oracle.Call, doc oracle.Document, at int) {
	call.Bucket = scenario.Documents
	d.mu.Lock()
	c, doc := d.history.BeginWrite(call, doc, d.ledger.Recorder.Now())
	d.mu.Unlock()

	r := Request{Method: "DELETE", URL: "/keys/" + c.Key + "?" + queries[c.Level]}
	switch {
	case c.Kind == oracle.Delete:
	case d.history.Mode == oracle.MapMode:
		r.Method, r.Body = "PATCH", encodeJSON(replaceFields(doc))
	default:
		r.Method, r.Body = "PUT", encodeJSON(doc)
	}

	if c.TTL > 0 {
		r.URL += "&ttl=" + c.TTL.String()
	}
	if !c.Blind {
		r.Header = []string{"X-Starling-Context", ""}
	}

	a := d.send(ctx, c, at, r)
	c.Retried = c.Tries[0].MayLinger
	if c.Kind == oracle.Put {
		c.Tries[0].Response += fmt.Sprintf(" for %v", doc)
	}

	outcome := oracle.Rejected
	if a.Status/100 == 2 {
		outcome = oracle.Acknowledged
		d.ledger.Recorder.Count("documents written", 1)
	} else if a.IsInDoubt() {
		outcome = oracle.Unknown
	}
	d.ledger.Recorder.End(c, outcome)
}

// replaceFields returns the patch that makes a map equal to doc. The tags become a set.
func replaceFields(doc oracle.Document) []mapOp {
	group := mapOp{Op: "set", Path: string(oracle.Group), Value: doc.Group}
	if doc.Group == 0 {
		group = mapOp{Op: "remove", Path: string(oracle.Group)}
	}

	ops := []mapOp{
		group,
		{Op: "set", Path: string(oracle.ID), Value: doc.ID},
		{Op: "set", Path: string(oracle.Rank), Value: doc.Rank},
		{Op: "set", Path: string(oracle.Color), Value: doc.Color},
		{Op: "set", Path: string(oracle.Tags), Value: []int{}},
		{Op: "set", Path: "/labels", Value: doc.Labels},
	}
	for _, tag := range slices.Sorted(slices.Values(doc.Tags)) {
		ops = append(ops, mapOp{Op: "add-to-set", Path: string(oracle.Tags), Value: tag})
	}
	return ops
}

// send sends the only request of c. The URL of r is relative to the bucket, and has parameters.
func (d *Documents) send(ctx context.Context, c *oracle.Call, at int, r Request) Response {
	r.URL = fmt.Sprintf("/v1/buckets/%s%s&timeout=%v", c.Bucket, r.URL, scenario.Timeout)
	try, a := d.ledger.try(ctx, c, at, d.ledger.sendAlone, r)

	c.Site, c.Tries = at/SiteStride, []oracle.Try{try}
	d.ledger.weakenAfterRollback(c)
	return a
}

func encodeJSON(v any) string {
	text, _ := json.Marshal(v) // Marshaling numbers and strings cannot fail.
	return string(text)
}
