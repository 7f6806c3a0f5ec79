//go:build clients

package e2e

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"starling/client"
)

// goCall is a call of testdata/clients/conformance.yaml.
type goCall struct {
	Client struct {
		Endpoints        []string
		Token, CA, Zone  string
		Ring             bool
		Hedging, Sharing json.RawMessage
		TimeoutMS        int `json:"timeout_ms"`
		AttemptTimeoutMS int `json:"attempt_timeout_ms"`
		MaxConnections   int `json:"max_connections"`
	}
	Op, Bucket, Handle, Context, Since string
	Key, Value, Prefix, After, Before  []byte

	Cursor            string
	Segment, Segments int

	Index            string
	Indexes          map[string][]string
	Equal            []any
	GT, GTE, LT, LTE any
	Fields           []string
	Where            [][3]any
	PageSize         int  `json:"page_size"`
	AllowPartial     bool `json:"allow_partial"`
	// isPartial records a call of OnPartial.
	isPartial bool

	Resolve, Strict bool
	Reverse         bool
	Limit           int
	Delta           int64
	Conflicts       string
	client.Bounds
	Meta           map[string]string
	Edits          [][]any
	Merge          json.RawMessage
	Ops            []goCall
	ContentType    string `json:"content_type"`
	IdempotencyKey string `json:"idempotency_key"`
	IfMatch        string `json:"if_match"`
	IfAbsent       bool   `json:"if_absent"`
	TTLMS          int    `json:"ttl_ms"`
	InitialTTLMS   int    `json:"initial_ttl_ms"`
	WaitMS         int    `json:"wait_ms"`
}

func milliseconds(n int) time.Duration { return time.Duration(n) * time.Millisecond }

// goDriver passes calls to the Go client.
type goDriver struct {
	t                *testing.T
	clients, handles sync.Map
	// cancels holds the function that cancels the latest call of each handle.
	cancels sync.Map
}

func newGoDriver(t *testing.T) driver {
	d := &goDriver{t: t}
	return func(ctx context.Context, call fields) []byte {
		var k goCall
		text, _ := json.Marshal(call)
		if err := json.Unmarshal(text, &k); err != nil {
			t.Error(err)
		}

		result := fields{"error": "invalid"}
		if c, err := d.client(&k); err == nil {
			result = d.perform(ctx, c, &k)
		}

		text, _ = json.Marshal(result)
		return text
	}
}

func (d *goDriver) client(k *goCall) (*client.Client, error) {
	open, _ := d.clients.LoadOrStore(fmt.Sprint(k.Client, k.Resolve), sync.OnceValues(func() (*client.Client, error) {
		o := client.Options{
			Endpoints:      k.Client.Endpoints,
			Token:          k.Client.Token,
			DisableRing:    !k.Client.Ring,
			DisableHedging: string(k.Client.Hedging) == "false",
			DisableSharing: string(k.Client.Sharing) == "false",
			Zone:           k.Client.Zone,
			MaxConnections: k.Client.MaxConnections,
			Timeout:        milliseconds(k.Client.TimeoutMS),
			AttemptTimeout: milliseconds(k.Client.AttemptTimeoutMS),
		}

		if k.Client.CA != "" {
			o.CertsDir = filepath.Dir(k.Client.CA)
		}
		if k.Resolve {
			o.Resolve = func(s []client.Sibling) (client.Sibling, error) {
				return client.Sibling{Data: bytes.Join(sortedData(s), []byte("+"))}, nil
			}
		}

		c, err := client.New(o)
		if err == nil {
			d.t.Cleanup(c.Close)
		}
		return c, err
	}))

	return open.(func() (*client.Client, error))()
}

// perform makes a call. It stops waiting for a stream or a lease when limit ends.
func (d *goDriver) perform(limit context.Context, c *client.Client, k *goCall) fields {
	ctx, cancel := context.WithCancel(d.t.Context())
	cancelPrevious, _ := d.cancels.Swap(k.Handle, cancel)
	key := string(k.Key)
	cons := client.Consistency{Strict: k.Strict}
	ttl := milliseconds(k.TTLMS)
	defer context.AfterFunc(limit, c.Close)()

	handle, _ := d.handles.Load(k.Handle)
	switch k.Op {
	case "cancel":
		cancelPrevious.(context.CancelFunc)()
		return fields{}
	case "close":
		d.clients.Delete(fmt.Sprint(k.Client, k.Resolve))
		c.Close()
		return fields{}
	case "get":
		return describeResult(c.Get(ctx, k.Bucket, key, &client.GetOptions{Consistency: cons, Context: k.Context}))
	case "put":
		o := &client.PutOptions{
			Context:     k.Context,
			IfMatch:     k.IfMatch,
			IfNoneMatch: k.ifNoneMatch(),
			ContentType: k.ContentType,
			Meta:        k.Meta,
			TTL:         ttl,
		}
		return describeResult(c.Put(ctx, k.Bucket, key, k.Value, o))
	case "delete":
		return describeResult(c.Delete(ctx, k.Bucket, key, &client.DeleteOptions{
			Consistency: cons,
			Context:     k.Context,
			IfMatch:     k.IfMatch,
		}))
	case "add":
		o := &client.AddOptions{
			IdempotencyKey: k.IdempotencyKey,
			Bounds:         k.Bounds,
			IfMatch:        k.IfMatch,
			InitialTTL:     milliseconds(k.InitialTTLMS),
		}
		if k.Conflicts != "" {
			return describeResult(c.Bucket(k.Bucket, k.Conflicts).Add(ctx, key, k.Delta, o))
		}
		return describeResult(c.Add(ctx, k.Bucket, key, k.Delta, o))
	case "patch", "patch_minimal":
		o := &client.PatchOptions{
			Consistency: cons,
			TTL:         ttl,
			InitialTTL:  milliseconds(k.InitialTTLMS),
			IfMatch:     k.IfMatch,
			Minimal:     k.Op == "patch_minimal",
		}
		return describeResult(c.PatchJSON(ctx, k.Bucket, key, k.body(), o))
	case "update":
		return describeResult(c.UpdateWith(ctx, k.Bucket, key, &client.UpdateOptions{TTL: ttl},
			func(old *client.Value) ([]byte, error) {
				if old == nil || k.Merge != nil {
					return k.body(), nil
				}
				return slices.Concat(old.Data, k.Value), nil
			}))
	case "batch", "transact":
		var ops []client.Op
		for _, op := range k.Ops {
			ops = append(ops, client.Op{
				Kind:        client.OpKind(op.Op),
				Key:         string(op.Key),
				Data:        op.body(),
				Delta:       op.Delta,
				Context:     op.Context,
				InitialTTL:  milliseconds(op.InitialTTLMS),
				IfMatch:     op.IfMatch,
				IfNoneMatch: op.ifNoneMatch(),
			})
		}

		if k.Op == "transact" {
			o := &client.TransactOptions{IdempotencyKey: k.IdempotencyKey}
			return describeTransaction(c.Transact(ctx, k.Bucket, ops, o))
		}

		results, err := c.Batch(ctx, k.Bucket, ops, nil)
		if results == nil {
			return describeError(err)
		}
		return describeResult(results, nil)
	case "delete_prefix":
		o := &client.DeletePrefixOptions{After: string(k.After), Before: string(k.Before)}
		return describeResult(c.DeletePrefix(ctx, k.Bucket, string(k.Prefix), o))
	case "scan_keys", "scan_values":
		return scanSegments(ctx, c, k)
	case "scan_pages":
		for page, err := range c.ScanPages(ctx, k.Bucket, k.scanOptions()) {
			return describeResult(page, err)
		}
	case "keys", "values":
		return k.describeListing(c.Keys(ctx, k.Bucket, k.keysOptions()))
	case "page":
		return describeResult(c.Page(ctx, k.Bucket, k.keysOptions()))
	case "query", "query_keys":
		return k.describeListing(c.Query(ctx, k.Bucket, k.Index, k.queryOptions()))
	case "query_pages":
		for page, err := range c.QueryPages(ctx, k.Bucket, k.Index, k.queryOptions()) {
			return describeResult(page, err)
		}
	case "query_page":
		return describeResult(c.QueryPage(ctx, k.Bucket, k.Index, k.queryOptions()))
	case "count":
		return describeResult(c.Count(ctx, k.Bucket, k.Index, k.queryOptions()))
	case "index_status":
		indexes, err := c.Indexes(ctx, k.Bucket)
		for _, status := range indexes {
			if status.Name == k.Index {
				return fields{"skipped_keys": status.SkippedKeys}
			}
		}
		return describeResult(nil, err)
	case "declare":
		return describeResult(c.UpdateBucket(ctx, k.Bucket, client.BucketProperties{Indexes: k.Indexes}))
	case "wait_for_index":
		return describeResult(nil, c.WaitForIndex(ctx, k.Bucket, k.Index))
	case "watch":
		return nextEvent(d, k.Handle, c.Watch(ctx, k.Bucket, key, &client.WatchOptions{Wait: milliseconds(k.WaitMS)}))
	case "changes":
		return nextEvent(d, k.Handle, c.Changes(ctx, k.Bucket, &client.ChangesOptions{
			Prefix: string(k.Prefix),
			Since:  k.Since,
		}))
	case "lock":
		if k.WaitMS > 0 {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, milliseconds(k.WaitMS))
			defer cancel()
		}

		lease, err := c.Lock(ctx, k.Bucket, key, &client.LockOptions{TTL: ttl, NoWait: k.WaitMS == 0})
		if err == nil {
			d.handles.Store(k.Handle, lease)
		}
		return describeResult(lease, err)
	case "wait_lost":
		<-handle.(*client.Lease).Context().Done()
		return describeResult(nil, limit.Err())
	case "unlock":
		return describeResult(nil, handle.(*client.Lease).Unlock(ctx))
	}

	return fields{"error": "unknown op"}
}

func (k *goCall) ifNoneMatch() string {
	if k.IfAbsent {
		return "*"
	}
	return ""
}

func (k *goCall) keysOptions() *client.KeysOptions {
	return &client.KeysOptions{
		Prefix:  string(k.Prefix),
		After:   string(k.After),
		Before:  string(k.Before),
		Reverse: k.Reverse,
		Cursor:  k.Cursor,
		Limit:   k.Limit,
		Values:  k.Op != "keys",

		Fields:       k.Fields,
		Where:        k.conditions(),
		AllowPartial: k.AllowPartial,
		OnPartial:    func() { k.isPartial = true },
	}
}

func (k *goCall) scanOptions() *client.ScanOptions {
	return &client.ScanOptions{
		Prefix:   string(k.Prefix),
		Segment:  k.Segment,
		Segments: k.Segments,
		Cursor:   k.Cursor,
		Values:   k.Op == "scan_values",

		Fields:       k.Fields,
		Where:        k.conditions(),
		AllowPartial: k.AllowPartial,
		OnPartial:    func() { k.isPartial = true },
	}
}

func (k *goCall) queryOptions() *client.QueryOptions {
	o := &client.QueryOptions{
		GT:           toOperand(k.GT),
		GTE:          toOperand(k.GTE),
		LT:           toOperand(k.LT),
		LTE:          toOperand(k.LTE),
		Prefix:       string(k.Prefix),
		Reverse:      k.Reverse,
		Limit:        k.Limit,
		PageSize:     k.PageSize,
		Cursor:       k.Cursor,
		KeysOnly:     k.Op == "query_keys",
		Fields:       k.Fields,
		Where:        k.conditions(),
		AllowPartial: k.AllowPartial,
		OnPartial:    func() { k.isPartial = true },
	}

	for _, value := range k.Equal {
		o.Equal = append(o.Equal, toOperand(value))
	}
	return o
}

func (k *goCall) conditions() (where []client.Condition) {
	for _, c := range k.Where {
		where = append(where, client.Condition{Field: c[0].(string), Op: c[1].(string), Value: toOperand(c[2])})
	}
	return where
}

// toOperand converts a value of a query or a filter, which may be a list.
func toOperand(value any) any {
	if values, ok := value.([]any); ok {
		return client.AnyOf(values...)
	}
	return toTyped(value)
}

// toTyped converts the notations for an exact number and for a time.
func toTyped(value any) any {
	notation, _ := value.(fields)
	if digits, ok := notation["exact"].(string); ok {
		return json.Number(digits)
	}
	if text, ok := notation["time"].(string); ok {
		t, _ := time.Parse(time.RFC3339, text) // A malformed time fails its comparison.
		return t
	}
	return value
}

// scanSegments scans each segment in turn, and sorts the keys and the values.
func scanSegments(ctx context.Context, c *client.Client, k *goCall) fields {
	var keys, values [][]byte
	for k.Segment = range max(k.Segments, 1) {
		part := k.describeListing(c.Scan(ctx, k.Bucket, k.scanOptions()))
		if part["error"] != nil {
			return part
		}
		keys = append(keys, part["keys"].([][]byte)...)
		values = append(values, part["values"].([][]byte)...)
	}

	slices.SortFunc(keys, bytes.Compare)
	slices.SortFunc(values, bytes.Compare)
	return fields{"keys": keys, "values": values, "partial": k.isPartial}
}

// body returns the value of a put, or the document of a patch.
func (k *goCall) body() []byte {
	if k.Edits == nil {
		return append(k.Value, k.Merge...)
	}

	var ops []client.MapOp
	for _, edit := range k.Edits {
		op := client.MapOp{Op: edit[0].(string), Value: toTyped(edit[len(edit)-1])}
		for _, name := range edit[1].([]any) {
			op.Path += client.FieldPath(name.(string))
		}

		number := func(i int) json.Number { return json.Number(fmt.Sprint(toTyped(edit[i]))) }
		switch op.Op {
		case "increment":
			op = client.Increment(op.Path, number(2))
		case "increment-between":
			op = client.Increment(op.Path, number(2)).AtLeast(number(3)).AtMost(number(4))
		case "take":
			op = client.Increment(op.Path, -op.Value.(float64)).AtLeast(0)
		case "test-that":
			op = client.TestThat(op.Path, edit[2].(string), op.Value)
		}
		ops = append(ops, op)
	}

	text, _ := client.EncodePatch(ops...)
	return text
}

// nextEvent returns the next event of the handle's stream, and opens events if there is no such
// stream.
func nextEvent[T any](d *goDriver, handle string, events iter.Seq2[T, error]) fields {
	next, ok := d.handles.Load(handle)
	if !ok {
		var stop func()
		next, stop = iter.Pull2(events)
		d.t.Cleanup(stop)
		d.handles.Store(handle, next)
	}

	event, err, _ := next.(func() (T, error, bool))()
	return describeResult(event, err)
}

func (k *goCall) describeListing(listing iter.Seq2[client.Key, error]) fields {
	var keys, values [][]byte
	for key, err := range listing {
		if err != nil {
			return describeError(err)
		}
		keys = append(keys, []byte(key.Name))
		if key.Value == nil {
			continue
		}
		values = append(values, key.Value.Data)
	}

	return fields{"keys": keys, "values": values, "partial": k.isPartial}
}

func describePage(keys []client.Key, next string, isPartial bool) fields {
	var values [][]byte
	var marks []bool
	var lastContext string
	for _, key := range keys {
		values = append(values, key.Value.Data)
		marks = append(marks, key.Partial)
		lastContext = key.Value.Context
	}

	return fields{"values": values, "next": []byte(next), "partial": isPartial, "marks": marks, "context": lastContext}
}

func describeTransaction(res *client.TransactResult, err error) fields {
	if err == nil {
		described := describeResult(res.Results, nil)
		described["repeated"] = res.Repeated
		return described
	}

	var failures []int
	for _, f := range client.Failures(err) {
		failures = append(failures, f.Index)
	}

	described := describeError(err)
	described["failures"] = failures
	return described
}

func describeResult(result any, err error) fields {
	if err != nil {
		return describeError(err)
	}

	switch r := result.(type) {
	case *client.Value:
		if r == nil {
			return fields{"absent": true}
		}
		return fields{
			"value":        append([]byte{}, r.Data...),
			"content_type": r.ContentType,
			"meta":         r.Meta,
			"expires":      max(r.Expires.UnixMilli(), 0),
			"context":      r.Context,
			"etag":         r.ETag,
			"fence":        r.Fence,
			"partial":      r.Partial,
		}
	case *client.WriteResult:
		return fields{"context": r.Context, "etag": r.ETag, "fence": r.Fence}
	case *client.AddResult:
		return fields{"count": r.Value}
	case *client.PatchResult:
		return fields{"value": r.Data, "context": r.Context, "absent": len(r.Data) == 0 && r.Context == ""}
	case *client.Page:
		return describePage(r.Keys, r.Next, r.Partial)
	case *client.IndexCount:
		return fields{"count": r.Count, "estimated": r.Estimated, "partial": r.Partial}
	case *client.ScanPage:
		var keys [][]byte
		for _, key := range r.Keys {
			keys = append(keys, []byte(key.Name))
		}
		return fields{"keys": keys, "cursor": r.Cursor}
	case client.DeletedKeys:
		return fields{"count": r.Count}
	case *client.Lease:
		return fields{"fence": r.Fence}
	case client.KeyChange:
		return describeResult(r.Value, nil)
	case client.FeedEvent:
		event := describeResult(r.Value, nil)
		event["type"], event["key"] = r.Type, []byte(r.Key)
		event["expired"] = r.Expired
		if r.Checkpoint != nil {
			event["cursor"] = r.Checkpoint.Cursor
		}
		return event
	case []client.Result:
		results := make([]fields, len(r))
		for i, op := range r {
			results[i] = describeResult(op.Value, op.Err)
			if op.Written != nil {
				results[i] = fields{"count": op.Count}
			}
		}
		return fields{"results": results}
	}

	return fields{}
}

func describeError(err error) fields {
	if absent, ok := errors.AsType[*client.NotFoundError](err); ok {
		return fields{"absent": true, "partial": absent.Partial}
	}
	if v, ok := client.Siblings(err); ok {
		return fields{"error": "siblings", "siblings": sortedData(v.Siblings)}
	}

	kind, status, problem, condition := "other", 0, "", ""
	if p, ok := errors.AsType[*client.Problem](err); ok {
		if status, problem = p.Status, p.Type; p.Condition != nil {
			condition = p.Condition.Kind
		}
	}

	switch {
	case errors.Is(err, client.ErrInvalid):
		kind = "invalid"
	case errors.Is(err, client.ErrLocked):
		kind = "locked"
	case errors.Is(err, client.ErrLeaseLost):
		kind = "lease-lost"
	case errors.Is(err, client.ErrConditionFailed):
		kind = "condition-failed"
	case errors.Is(err, client.ErrCursorExpired):
		kind = "cursor-expired"
	case errors.Is(err, client.ErrQuotaExceeded):
		kind = "quota-exceeded"
	case status == 401, status == 403:
		kind = "access"
	case status > 501, errors.Is(err, client.ErrUnreachable), errors.Is(err, context.DeadlineExceeded):
		kind = "unavailable"
	}

	return fields{
		"error": kind, "status": status, "problem": problem, "maybe_applied": client.MaybeApplied(err),
		"applied": client.Applied(err), "condition": condition, "message": err.Error(),
	}
}

func sortedData(siblings []client.Sibling) (data [][]byte) {
	for _, s := range siblings {
		data = append(data, s.Data)
	}
	slices.SortFunc(data, bytes.Compare)
	return data
}
