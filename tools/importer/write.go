package importer

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"time"

	"starling/client"
	"starling/store/datatype/crdt"
	"starling/tools/importer/source"
)

const (
	// maxTTL is one day less than the longest TTL that nodes accept and report.
	maxTTL = 3649 * 24 * time.Hour
	// expirySlack is the maximum difference between two expiry times that are considered equal.
	// Expiry times are sent as durations, so they are shifted by network latency and clock skew.
	expirySlack = 10 * time.Second
)

// write updates keys in t so that they match records.
func (c *copier) write(ctx context.Context, t *target, records []source.Record) error {
	existing, err := c.read(ctx, t, records)
	if err != nil {
		return err
	}
	plans := make([][]client.Op, len(records))
	for i := range records {
		t.adapt(&records[i], time.Now())
		plans[i] = t.plan(&records[i], existing[i], time.Now())
	}
	rejections, err := c.send(ctx, t, slices.Concat(plans...))
	if err != nil {
		return err
	}
	for i, r := range records {
		sent := len(plans[i])
		rejected := slices.DeleteFunc(rejections[:sent], func(n source.Note) bool { return n == source.Note{} })
		rejections = rejections[sent:]
		var count *int64
		switch {
		case r.Values == nil:
		case sent == 0:
			count = &t.Equal
		case len(rejected) == sent:
			r.Values, r.Notes = nil, rejected
		default:
			count, r.Notes = &t.Written, append(r.Notes, rejected...)
			if len(existing[i].Siblings) > 0 {
				r.Note(source.Replaced, "the key had another value or expiry", "")
			}
		}
		if err := c.addToReport(r, count); err != nil {
			return err
		}
	}
	return nil
}

// read returns the current context and siblings of each record's key. A single value is returned as
// one sibling, and a missing key as no siblings.
func (c *copier) read(ctx context.Context, t *target, records []source.Record) ([]client.Value, error) {
	gets := make([]client.Op, len(records))
	for i, r := range records {
		gets[i] = client.Op{Kind: client.OpGet, Key: r.Key}
	}
	// The read must see the writes of an earlier run, regardless of the bucket's consistency level.
	o := client.BatchOptions{Consistency: client.Consistency{Level: "quorum", Strict: true}, Timeout: c.Batch.Timeout, Resolve: client.LatestModified}
	if t.Mode == "counter" {
		o.Consistency.Level = "all"
	}
	results, err := c.Client.Batch(ctx, t.Name, gets, &o)
	held := make([]client.Value, len(results))
	for i, r := range results {
		var absent *client.NotFoundError
		switch v := r.Value; {
		case errors.As(r.Err, &absent):
			held[i].Context = absent.Context
		case r.Err != nil && t.Mode == "counter":
			return nil, fmt.Errorf("%w (counters need all nodes up)", r.Err)
		case r.Err != nil:
			return nil, r.Err
		case v.Siblings == nil:
			held[i] = client.Value{Context: v.Context, Siblings: []client.Sibling{{Data: v.Data, ContentType: v.ContentType, Meta: v.Meta, Expires: v.Expires}}}
		default:
			held[i] = *v
		}
	}
	return held, err
}

// adapt reduces a record to the data that the bucket can store, and adds a note for each change.
func (t *target) adapt(r *source.Record, now time.Time) {
	switch {
	case !r.Expires.IsZero() && !r.Expires.After(now):
		r.Drop(source.Skipped, "it has expired", "")
	case r.TTL > maxTTL || r.Expires.After(now.Add(maxTTL)):
		r.Expires, r.TTL = time.Time{}, maxTTL
		r.Note(source.Changed, "its TTL was reduced to ten years", "")
	case r.Expires.IsZero() && r.TTL == 0 && t.properties.TTL > 0:
		r.TTL = t.properties.TTL
		r.Note(source.Changed, "it expires according to the bucket's ttl", "")
	}
	if older := len(r.Values) - 1; older > 0 && t.Mode != "siblings" {
		r.Values = r.Values[older:]
		r.Note(source.LeftOut, "all siblings except the newest, because the bucket does not keep siblings", "")
	}
}

// plan returns the writes that change a key's current value into the value of r.
func (t *target) plan(r *source.Record, held client.Value, now time.Time) (ops []client.Op) {
	missing := func(v source.Value) bool {
		return !slices.ContainsFunc(held.Siblings, func(s client.Sibling) bool { return t.sameValue(v, s) && sameExpiry(r, s.Expires) })
	}
	if len(held.Siblings) == len(r.Values) && !slices.ContainsFunc(r.Values, missing) {
		return nil
	}
	ttl := r.TTL
	if !r.Expires.IsZero() {
		ttl = max(time.Millisecond, r.Expires.Sub(now).Round(time.Millisecond))
	}
	for _, v := range r.Values {
		op := client.Op{Kind: client.OpPut, Key: r.Key, TTL: ttl, Data: v.Data, ContentType: v.ContentType, Meta: v.Meta, Context: cmp.Or(held.Context, client.NoContext)}
		if t.Mode == "counter" {
			op = client.Op{Kind: client.OpAdd, Key: r.Key, TTL: ttl, Delta: parseCounter(v.Data)}
			if len(held.Siblings) > 0 {
				// if this overflows, the sum overflows too and the node rejects the write
				op.Delta -= parseCounter(held.Siblings[0].Data)
			}
		}
		ops = append(ops, op)
	}
	return ops
}

// parseCounter returns the value of a counter. A non-numeric value that was written before the
// bucket was declared counts as 0.
func parseCounter(b []byte) int64 {
	n, _ := strconv.ParseInt(string(b), 10, 64)
	return n
}

func (t *target) sameValue(v source.Value, s client.Sibling) bool {
	if t.Mode == "union" { // the node reorders and reformats the elements
		return slices.Equal(sortedElements(v.Data), sortedElements(s.Data))
	}
	return bytes.Equal(v.Data, s.Data) && cmp.Or(v.ContentType, "application/octet-stream") == s.ContentType && maps.Equal(v.Meta, s.Meta)
}

// sortedElements returns a canonical string for each element of a JSON array, sorted.
func sortedElements(array []byte) (texts []string) {
	var list []any
	if json.Unmarshal(array, &list) != nil {
		return []string{string(array)}
	}
	for _, e := range list {
		texts = append(texts, fmt.Sprintf("%#v", e))
	}
	slices.Sort(texts)
	return texts
}

func sameExpiry(r *source.Record, expires time.Time) bool {
	// the TTL has been running since an earlier import, and is renewed once half of it has elapsed
	if r.TTL > 0 {
		left := time.Until(expires)
		return left > r.TTL/2 && left <= r.TTL+expirySlack
	}
	return r.Expires.Sub(expires).Abs() <= expirySlack
}

// send executes ops. For each op it returns a Note with the reason why the cluster rejected it, or
// the zero Note on success.
func (c *copier) send(ctx context.Context, t *target, ops []client.Op) (rejections []source.Note, _ error) {
	if c.DryRun {
		for _, op := range ops {
			rejections = append(rejections, c.predictRejection(t, op))
		}
		return rejections, nil
	}
	o := c.Batch
	o.Consistency.Level, o.Consistency.Strict, o.Consistency.Sloppy = cmp.Or(o.Consistency.Level, "quorum"), true, false // see read
	for len(ops) > 0 {
		n := batchLen(ops)
		results, err := c.Client.Batch(ctx, t.Name, ops[:n], &o)
		if err != nil && (n > 1 || rejectionNote(ops[0], err).Reason != source.TooLarge) {
			return nil, err
		} else if err != nil { // too large even for a batch
			results = []client.Result{{Err: err}}
		}
		for i, r := range results {
			note := rejectionNote(ops[i], r.Err)
			if r.Err != nil && note == (source.Note{}) {
				return nil, r.Err
			}
			rejections = append(rejections, note)
		}
		ops = ops[n:]
	}
	return rejections, nil
}

// batchLen returns how many of ops fit in the next batch. A large value gets its own batch.
func batchLen(ops []client.Op) int {
	size := 0
	for i, op := range ops {
		size += len(op.Key) + len(op.Data) + len(op.ContentType) + len(op.Context)
		for name, value := range op.Meta {
			size += len(name) + len(value)
		}
		if i == batchRecords || i > 0 && size > batchBytes {
			return i
		}
	}
	return len(ops)
}

// rejectionNote returns the note for an error that concerns a single value. It returns the zero
// Note for any other error.
func rejectionNote(op client.Op, err error) source.Note {
	var p *client.Problem
	switch {
	case !errors.As(err, &p):
	case p.Status == http.StatusRequestEntityTooLarge || p.Type == "/problems/siblings-too-large":
		return tooLarge(op)
	case p.Status == http.StatusConflict || p.Status == http.StatusUnprocessableEntity:
		return source.Note{Outcome: source.LeftOut, Reason: "the cluster rejected the value", Detail: p.Detail}
	}
	return source.Note{}
}

// predictRejection returns the note for a value that the cluster would reject as too large, or else
// the zero Note.
func (c *copier) predictRejection(t *target, op client.Op) source.Note {
	own := cmp.Or(int(t.properties.MaxValueBytes), c.MaxObjectBytes)
	longest := len(op.Data)
	if t.Mode == "redis" && crdt.IsDocument(op.ContentType) && longest > c.MaxValueBytes {
		longest = crdt.Longest(op.ContentType, op.Data)
	}
	if longest > c.MaxValueBytes || len(op.Data) > min(own, c.MaxObjectBytes) {
		return tooLarge(op)
	}
	return source.Note{}
}

func tooLarge(op client.Op) source.Note {
	return source.Note{Outcome: source.LeftOut, Reason: source.TooLarge, Detail: fmt.Sprintf("%d bytes; see max_value_bytes", len(op.Data))}
}
