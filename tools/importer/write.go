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
	// maxTTL is a day short of the longest that nodes take, which is the longest that they show.
	maxTTL = 3649 * 24 * time.Hour
	// expirySlack is how far two times of expiry may be apart and still count as equal. They
	// travel as durations, so the time on the way and the difference of the clocks are added.
	expirySlack = 10 * time.Second
)

// write makes some keys of a bucket equal to their records.
func (c *copier) write(ctx context.Context, t *target, records []source.Record) error {
	held, err := c.read(ctx, t, records)
	if err != nil {
		return err
	}
	plans := make([][]client.Op, len(records))
	for i := range records {
		t.fit(&records[i], time.Now())
		plans[i] = t.plan(&records[i], held[i], time.Now())
	}
	refusals, err := c.send(ctx, t, slices.Concat(plans...))
	if err != nil {
		return err
	}
	for i, r := range records {
		sent := len(plans[i])
		refused := slices.DeleteFunc(refusals[:sent], func(n source.Note) bool { return n == source.Note{} })
		refusals = refusals[sent:]
		var count *int64
		switch {
		case r.Values == nil:
		case sent == 0:
			count = &t.Equal
		case len(refused) == sent:
			r.Values, r.Notes = nil, refused
		default:
			count, r.Notes = &t.Written, append(r.Notes, refused...)
			if len(held[i].Siblings) > 0 {
				r.Note(source.Replaced, "the key had another value or expiry", "")
			}
		}
		if err := c.account(r, count); err != nil {
			return err
		}
	}
	return nil
}

// read returns the context and the siblings, be they none or one, of each record's key.
func (c *copier) read(ctx context.Context, t *target, records []source.Record) ([]client.Value, error) {
	gets := make([]client.Op, len(records))
	for i, r := range records {
		gets[i] = client.Op{Kind: client.OpGet, Key: r.Key}
	}
	// Whatever the bucket's consistency, the read must see what an earlier run wrote.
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

// fit reduces a record to what the bucket can hold, and notes how.
func (t *target) fit(r *source.Record, now time.Time) {
	switch {
	case !r.Expires.IsZero() && !r.Expires.After(now):
		r.Drop(source.Skipped, "it has expired", "")
	case r.TTL > maxTTL || r.Expires.After(now.Add(maxTTL)):
		r.Expires, r.TTL = time.Time{}, maxTTL
		r.Note(source.Changed, "its expiry was cut to ten years", "")
	case r.Expires.IsZero() && r.TTL == 0 && t.properties.TTL > 0:
		r.TTL = t.properties.TTL
		r.Note(source.Changed, "it expires by the bucket's ttl", "")
	}
	if older := len(r.Values) - 1; older > 0 && t.Mode != "siblings" {
		r.Values = r.Values[older:]
		r.Note(source.LeftOut, "all siblings but the newest, since the bucket keeps none", "")
	}
}

// plan returns the writes that turn what a key holds into its record.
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
			op = client.Op{Kind: client.OpAdd, Key: r.Key, TTL: ttl, Delta: count(v.Data)}
			if len(held.Siblings) > 0 {
				op.Delta -= count(held.Siblings[0].Data) // if this overflows, so does the sum, and the node refuses it
			}
		}
		ops = append(ops, op)
	}
	return ops
}

// count is the value of a counter. What was put before the bucket was declared counts for nothing.
func count(b []byte) int64 {
	n, _ := strconv.ParseInt(string(b), 10, 64)
	return n
}

func (t *target) sameValue(v source.Value, s client.Sibling) bool {
	if t.Mode == "union" { // which has an order and a spelling of its own
		return slices.Equal(elements(v.Data), elements(s.Data))
	}
	return bytes.Equal(v.Data, s.Data) && cmp.Or(v.ContentType, "application/octet-stream") == s.ContentType && maps.Equal(v.Meta, s.Meta)
}

// elements describes those of a JSON array, in order.
func elements(array []byte) (texts []string) {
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
	if r.TTL > 0 { // it has been running since an earlier import, and starts anew once half is over
		left := time.Until(expires)
		return left > r.TTL/2 && left <= r.TTL+expirySlack
	}
	return r.Expires.Sub(expires).Abs() <= expirySlack
}

// send carries out writes, and returns for each why the cluster will not take it, or the zero Note.
func (c *copier) send(ctx context.Context, t *target, ops []client.Op) (refusals []source.Note, _ error) {
	if c.DryRun {
		for _, op := range ops {
			refusals = append(refusals, c.foresee(t, op))
		}
		return refusals, nil
	}
	o := c.Batch
	o.Consistency.Level, o.Consistency.Strict, o.Consistency.Sloppy = cmp.Or(o.Consistency.Level, "quorum"), true, false // see read
	for len(ops) > 0 {
		n := batchLen(ops)
		results, err := c.Client.Batch(ctx, t.Name, ops[:n], &o)
		if err != nil && (n > 1 || refusal(ops[0], err).Reason != source.TooLarge) {
			return nil, err
		} else if err != nil { // too large even for a batch
			results = []client.Result{{Err: err}}
		}
		for i, r := range results {
			note := refusal(ops[i], r.Err)
			if r.Err != nil && note == (source.Note{}) {
				return nil, r.Err
			}
			refusals = append(refusals, note)
		}
		ops = ops[n:]
	}
	return refusals, nil
}

// batchLen is how many of ops go into the next batch. A large value goes alone.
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

// refusal is the note for an error that is about one value, and the zero Note for any other.
func refusal(op client.Op, err error) source.Note {
	var p *client.Problem
	switch {
	case !errors.As(err, &p):
	case p.Status == http.StatusRequestEntityTooLarge || p.Type == "/problems/siblings-too-large":
		return tooLarge(op)
	case p.Status == http.StatusConflict || p.Status == http.StatusUnprocessableEntity:
		return source.Note{Outcome: source.LeftOut, Reason: "the cluster refused the value", Detail: p.Detail}
	}
	return source.Note{}
}

// foresee is the refusal that the size of a value would meet.
func (c *copier) foresee(t *target, op client.Op) source.Note {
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
