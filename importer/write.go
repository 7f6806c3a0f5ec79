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
	"strings"
	"time"

	"starling/client"
	"starling/importer/source"
	"starling/store/datatype"
	"starling/store/datatype/redisvalue"
	"starling/store/object"
	"starling/store/version"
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
		r := &records[i]
		t.adapt(r, time.Now())
		if c.KeepValues && r.Values != nil && t.holdsOtherValue(r, existing[i]) {
			r.Drop(source.LeftOut, KeptReason, "")
			continue
		}
		plans[i] = t.plan(r, existing[i], time.Now())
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
			count = &t.Written
			r.Notes = append(r.Notes, rejected...)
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

// read returns the current context and siblings of each record's key.
func (c *copier) read(ctx context.Context, t *target, records []source.Record) ([]client.Value, error) {
	if t.isKnownEmpty {
		return make([]client.Value, len(records)), nil
	}

	keys := make([]string, len(records))
	for i, r := range records {
		keys[i] = r.Key
	}

	// The read must see the writes of an earlier run, regardless of the bucket's consistency level.
	o := client.BatchOptions{
		Consistency: client.Consistency{Level: "quorum", Strict: true},
		Timeout:     c.Batch.Timeout,
	}
	if t.Mode == "counter" {
		o.Consistency.Level = "all"
	}
	if !c.DryRun {
		enableWriteBack(&o, c.Batch.Consistency)
	}

	held, errs, err := t.read(ctx, c.Client, keys, o)
	return held, cmp.Or(err, cmp.Or(errs...))
}

// enableWriteBack makes reads store their results on as many replicas as the import's writes
// require. An import skips keys that already have the right value, but a failed write may have left
// that value on a single replica.
func enableWriteBack(reads *client.BatchOptions, writes client.Consistency) {
	reads.WriteBack = cmp.Or(writes.Level, client.Quorum)
	reads.Consistency.W = writes.W
	reads.Consistency.PW = writes.PW
}

// read returns the current context and siblings of each key, or the reason why the key could not be
// read. A single value is returned as one sibling, and a missing key as no siblings.
func (t *target) read(
	ctx context.Context, c *client.Client, keys []string, o client.BatchOptions,
) (held []client.Value, errs []error, _ error) {
	gets := make([]client.Op, len(keys))
	for i, key := range keys {
		gets[i] = client.Op{Kind: client.OpGet, Key: key}
	}

	o.Resolve = client.LatestModified
	o.Typed = t.Mode == "map"
	results, err := c.Batch(ctx, t.Name, gets, &o)
	held = make([]client.Value, len(results))
	errs = make([]error, len(results))
	for i, r := range results {
		var absent *client.NotFoundError
		switch v := r.Value; {
		case errors.As(r.Err, &absent):
			held[i].Context = absent.Context
		case r.Err != nil:
			errs[i] = t.explainFailedRead(r.Err)
		case v.Siblings == nil:
			held[i] = client.Value{
				Context: v.Context,
				Siblings: []client.Sibling{{
					Data:        v.Data,
					ContentType: v.ContentType,
					Meta:        v.Meta,
					Modified:    v.Modified,
					Expires:     v.Expires,
				}},
			}
		default:
			held[i] = *v
		}
	}

	// The batch fails as a whole if its deadline passes during a retry of the keys that failed.
	if errors.Is(err, context.DeadlineExceeded) {
		err = t.explainFailedRead(err)
	}
	return held, errs, err
}

// explainFailedRead adds to err what the reads of a counter bucket require.
func (t *target) explainFailedRead(err error) error {
	if t.Mode != "counter" {
		return err
	}
	return fmt.Errorf("%w (counters need all nodes up, and the permission to read)", err)
}

// adapt reduces a record to the data that the bucket can store, and adds a note for each change.
func (t *target) adapt(r *source.Record, now time.Time) {
	switch {
	case !r.Expires.IsZero() && !r.Expires.After(now):
		r.Drop(source.Skipped, source.Expired, "")
	case r.TTL > maxTTL || r.Expires.After(now.Add(maxTTL)):
		r.Expires = time.Time{}
		r.TTL = maxTTL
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

// holdsOtherValue reports whether a key has a value that r lacks. A key that only lacks some of the
// siblings of r has none, so that an interrupted import can resume.
func (t *target) holdsOtherValue(r *source.Record, held client.Value) bool {
	return slices.ContainsFunc(held.Siblings, func(s client.Sibling) bool {
		isSame := func(v source.Value) bool { return t.sameValue(v, s) }
		return !sameExpiry(r, s) || !slices.ContainsFunc(r.Values, isSame)
	})
}

// ttlUntil returns the TTL with which a value expires at the given time, or 0 if that time is zero.
func ttlUntil(expires, now time.Time) time.Duration {
	if expires.IsZero() {
		return 0
	}
	return max(time.Millisecond, expires.Sub(now).Round(time.Millisecond))
}

// plan returns the writes that change a key's current value into the value of r.
func (t *target) plan(r *source.Record, held client.Value, now time.Time) (ops []client.Op) {
	missing := func(v source.Value) bool {
		return !slices.ContainsFunc(held.Siblings, func(s client.Sibling) bool {
			return t.sameValue(v, s) && sameExpiry(r, s)
		})
	}
	if len(held.Siblings) == len(r.Values) && !slices.ContainsFunc(r.Values, missing) {
		return nil
	}

	ttl := r.TTL
	if ttl == t.properties.TTL && ServesRedis(t.Mode) {
		ttl = 0 // Redis commands renew only an expiry that comes from the bucket.
	}
	ttl = cmp.Or(ttlUntil(r.Expires, now), ttl)

	for _, v := range r.Values {
		op := client.Op{
			Kind:        client.OpPut,
			Key:         r.Key,
			TTL:         ttl,
			Data:        v.Data,
			ContentType: v.ContentType,
			Meta:        v.Meta,
			Context:     cmp.Or(held.Context, client.NoContext),
		}

		if t.Mode == "counter" {
			op = counterOp(op, held.Siblings)
		}
		ops = append(ops, op)
	}

	return ops
}

// counterOp returns the increment that changes a counter from its held value to the value of put.
func counterOp(put client.Op, held []client.Sibling) client.Op {
	add := client.Op{Kind: client.OpAdd, Key: put.Key, TTL: put.TTL, Delta: parseCounter(put.Data)}
	if len(held) > 0 {
		// If this overflows, the sum overflows too and the node rejects the write.
		add.Delta -= parseCounter(held[0].Data)
	}
	return add
}

// parseCounter returns the value of a counter. A non-numeric value that was written before the
// bucket was declared counts as 0.
func parseCounter(b []byte) int64 {
	n, _ := strconv.ParseInt(string(b), 10, 64)
	return n
}

// sameValue reports whether a read returns s after v has been written to the bucket.
func (t *target) sameValue(v source.Value, s client.Sibling) bool {
	if t.Mode == "counter" {
		n, err := strconv.ParseInt(string(v.Data), 10, 64)
		return err == nil && string(s.Data) == strconv.FormatInt(n, 10)
	}

	if t.Mode == "map" && v.ContentType != client.TypedMapContentType {
		// A plain document keeps the types of the existing fields, so only the values are compared.
		var held client.TypedMap
		if json.Unmarshal(s.Data, &held) != nil {
			return false
		}
		s.Data = held.Value
		s.ContentType = "application/json"
	}

	v = t.normalize(v)
	return bytes.Equal(v.Data, s.Data) && v.ContentType == s.ContentType && maps.Equal(v.Meta, s.Meta)
}

// normalize returns v in the form in which a read returns it. For example, a bucket in "map" mode
// sorts the fields of a JSON object. If v is a map in its typed form, the result is typed too.
func (t *target) normalize(v source.Value) source.Value {
	put := &datatype.Put{Value: v.Data, ContentType: cmp.Or(v.ContentType, "application/octet-stream")}
	for name, value := range v.Meta {
		put.Meta = append(put.Meta, object.Field{Name: strings.ToLower(name), Value: value})
	}

	m := datatype.Mutation{Op: put}
	s := m.Sibling()
	if mode, err := datatype.ParseMode(t.Mode); err == nil && mode.Type().MergesValues() {
		u, err := mode.Type().Apply(m, datatype.Target{Dot: version.Dot{Actor: 1, Seq: 1}})
		if err != nil {
			return source.Value{} // no read returns a value without a content type
		}

		stored := object.Object{Siblings: []object.Sibling{u.Sibling}}
		view := datatype.Read(mode, stored, 0)
		if mode == datatype.Map && v.ContentType == client.TypedMapContentType {
			view = datatype.ReadTypedMap(stored, 0)
		}
		if len(view.Live) == 1 {
			s = view.Live[0]
		}
	}

	v = source.Value{Data: s.Value, ContentType: s.ContentType, Meta: map[string]string{}}
	for _, f := range s.Meta {
		v.Meta[f.Name] = f.Value
	}

	return v
}

// sameExpiry reports whether s was written with the expiry of r. A TTL is compared with the whole
// lifetime of s and not with the time left, so that a repeated import does not renew it.
func sameExpiry(r *source.Record, s client.Sibling) bool {
	want := r.Expires
	if r.TTL > 0 {
		want = s.Modified.Add(r.TTL)
	}
	return want.Sub(s.Expires).Abs() <= expirySlack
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
	// The reads of a later run must see these writes. See copier.read.
	o.Consistency.Level = cmp.Or(o.Consistency.Level, "quorum")
	o.Consistency.Strict = true
	o.Consistency.Sloppy = false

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
	case !errors.As(err, &p), p.Type == "/problems/bucket-dropped", p.Is(client.ErrQuotaExceeded):
	case p.Status == http.StatusRequestEntityTooLarge || p.Type == "/problems/siblings-too-large":
		return tooLarge(op)
	case p.Status == http.StatusConflict || p.Status == http.StatusUnprocessableEntity:
		return source.Note{Outcome: source.LeftOut, Reason: "the cluster rejected the value", Detail: p.Detail}
	}

	return source.Note{}
}

// predictRejection returns the note for a value that the cluster would reject as too large or as an
// invalid map, or else the zero Note.
func (c *copier) predictRejection(t *target, op client.Op) source.Note {
	own := cmp.Or(int(t.properties.MaxValueBytes), c.MaxObjectBytes)
	longest := len(op.Data)
	if ServesRedis(t.Mode) && redisvalue.IsDocument(op.ContentType) && longest > c.MaxValueBytes {
		longest = redisvalue.MaxValueSize(op.ContentType, op.Data)
	}
	if longest > c.MaxValueBytes && t.properties.Table == nil || len(op.Data) > min(own, c.MaxObjectBytes) {
		return tooLarge(op)
	}

	if t.Mode == "map" && t.normalize(source.Value{Data: op.Data, ContentType: op.ContentType}).ContentType == "" {
		return source.Note{
			Outcome: source.LeftOut,
			Reason:  "the cluster rejected the value",
			Detail:  "it is not a JSON object, or exceeds the limits of a map",
		}
	}

	return source.Note{}
}

func tooLarge(op client.Op) source.Note {
	return source.Note{
		Outcome: source.LeftOut,
		Reason:  source.TooLarge,
		Detail:  fmt.Sprintf("%d bytes; see max_value_bytes", len(op.Data)),
	}
}
