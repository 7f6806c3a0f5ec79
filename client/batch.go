package client

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

// MaxBatch is the maximum number of operations in one call to [Client.Batch].
const MaxBatch = 1000

// OpKind is the type of an [Op].
type OpKind string

// The operations of a batch or a transaction.
const (
	OpGet    OpKind = "get"
	OpPut    OpKind = "put"
	OpDelete OpKind = "delete"
	OpAdd    OpKind = "add"
	OpPatch  OpKind = "patch"
	// OpCheck has the conditions of a write, but changes nothing. Only a transaction can have one.
	OpCheck OpKind = "check"
)

// Op is one operation in a batch or a transaction. Its fields correspond to the arguments of
// [Client.Get], [Client.Put], [Client.Delete], [Client.Add] and [Client.PatchJSON]. Fields that do
// not apply to Kind must be zero.
type Op struct {
	Kind OpKind
	Key  string
	// Bucket, if set, replaces the bucket of a transaction for this operation.
	Bucket string
	// Data is the value that a put writes. ContentType, Meta and TTL are stored with it. TTL also
	// applies to an add and a patch. For a patch, Data is a JSON merge patch or the result of
	// [EncodePatch]. For a check, it is nil or a patch of tests.
	Data        []byte
	ContentType string
	Meta        map[string]string
	TTL         time.Duration
	// Expires is the expiry time of a put or an add; see [PutOptions]. It cannot be combined with
	// TTL.
	Expires time.Time
	// IsExpiryDefault makes Expires count as an expiry from the bucket's TTL, which a later patch
	// or add renews. It is for copying a value; see [Value.IsExpiryDefault].
	IsExpiryDefault bool
	// InitialTTL applies to an add and a patch; see [PatchOptions].
	InitialTTL time.Duration
	// IfMatch and IfNoneMatch make a write conditional; see [PutOptions].
	IfMatch, IfNoneMatch string
	// Context is the causal context that a write supersedes, or that the result of a get must
	// include.
	Context string
	// IdempotencyKey identifies a write. If it is empty, a random key is generated.
	IdempotencyKey string
	// Delta is the amount that an add adds to the counter.
	Delta int64
	Bounds
}

// Result is the result of one operation in a batch.
type Result struct {
	// Value is the result of a get, and Written is the result of a write. Both are nil if Err is
	// set.
	Value   *Value
	Written *WriteResult
	// Count is the value of the counter after an add.
	Count int64
	// Document is the JSON of the map after a patch.
	Document []byte
	// Err is the error that the equivalent single-key call would have returned: a [*NotFoundError],
	// a [*SiblingsError] or an [*Error].
	Err error
}

// BatchOptions configures [Client.Batch]. Nil or the zero value selects quorum reads and writes.
type BatchOptions struct {
	// Consistency applies to all operations: R and PR to gets, W and PW to writes.
	Consistency Consistency
	// Timeout is the server-side timeout. Zero selects the server's default.
	Timeout time.Duration
	// Resolve overrides [Options.Resolve] for this call.
	Resolve Resolver
	// FirstTry declares that none of the idempotency keys of the puts and deletes has been sent
	// before. See [PutOptions] for the cost that this avoids.
	FirstTry bool
	// TransientKeys declares that the idempotency keys matter only for the retries of this call. A
	// linearizable bucket then does not store them for 30 minutes, which saves most of a write's
	// cost.
	TransientKeys bool
	// Typed returns the values of a "map" bucket in their typed form; see [TypedMap]. It has no
	// effect in other buckets.
	Typed bool
	// Minimal applies [PatchOptions.Minimal] to all patches.
	Minimal bool
	// WriteBack, unless it is empty, makes the result of each get as durable as a write at this
	// level, and requires write permission. The key's version and expiry do not change. Set it if
	// you skip writes to keys that already have the right value, because a failed write may have
	// left that value on only one replica.
	WriteBack Level
	// LargeMeta allows metadata of up to [MaxMetaBytes] instead of [MaxNewMetaBytes], so that an
	// import can copy any value. A plain HTTP client cannot read such a value through nginx.
	LargeMeta bool
}

// Batch executes up to [MaxBatch] operations on one bucket in as few requests as possible, and
// returns their results in the order of ops. A batch is not atomic. The operations run concurrently
// in no particular order, and each succeeds or fails on its own. A request has at most 1 MiB,
// which proxies accept, unless a single value is larger.
//
// Operations that fail with a transient error are retried like single calls. A batch that contains
// increments or patches is also subject to the time limit of [Client.Add].
//
// If the error wraps [ErrInvalid], the arguments were invalid and nothing was sent. Any other error
// means that a request failed, and [MaybeApplied] reports whether any write of the batch may have
// been applied. The results are then nil, unless an earlier request had a response. In that case
// they show which operations have succeeded and must not be repeated.
func (c *Client) Batch(ctx context.Context, bucket string, ops []Op, o *BatchOptions) ([]Result, error) {
	if o == nil {
		o = &BatchOptions{}
	}

	b, err := c.newBatch(bucket, ops, o)
	if err != nil || len(ops) == 0 {
		return nil, err
	}

	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, max(c.opts.Timeout, o.Timeout+deadlineSlack))
		defer cancel()
	}

	if o.LargeMeta {
		ctx = withLargeMeta(ctx)
	}
	return b.run(ctx, o)
}

// sendRange executes the operations from start to end in one request, and retries those that fail
// with a transient error. If a request fails, it returns the number of that round.
func (b *batch) sendRange(ctx context.Context, start, end int, o *BatchOptions) (round int, err error) {
	b.pending, b.refusedRounds = nil, 0
	for i := start; i < end; i++ {
		b.pending = append(b.pending, i)
	}
	if b.call, err = b.c.newBatchCall(b.bucket, b.ops[start:end], o); err != nil {
		return 1, err
	}

	for round = 1; ; round++ {
		if err := b.send(ctx, round); err != nil {
			return round, err
		}
		if round == 1 { // Close lets a call in progress finish.
			ctx = afterClose(ctx)
		}
		if len(b.pending) == 0 || !b.waitForNextRound(ctx, round) {
			return round, nil
		}
	}
}

// batch holds the state of one call to Batch.
type batch struct {
	c       *Client
	bucket  string
	call    *call
	resolve Resolver
	ops     []Op
	encoded [][]byte // The JSON of each operation.
	results []Result
	// maybeApplied records, for each operation, whether it may have been applied.
	maybeApplied []bool
	// pending holds the indexes of the operations that have no final result. truncated is set if
	// they are pending only because the last response reached its size limit.
	pending   []int
	truncated bool
	// refused is set if the pending operations have only missed their window, or did not fit.
	// refusedRounds counts such rounds, which do not use up attempts.
	refused       bool
	refusedRounds int
}

func (c *Client) newBatch(bucket string, ops []Op, o *BatchOptions) (*batch, error) {
	if err := checkBucket(bucket); err != nil {
		return nil, err
	}
	if len(ops) > MaxBatch {
		return nil, fmt.Errorf("%w: batch has %d operations; the limit is %d", ErrInvalid, len(ops), MaxBatch)
	}

	b := &batch{
		c:            c,
		bucket:       bucket,
		resolve:      o.Resolve,
		ops:          ops,
		encoded:      make([][]byte, len(ops)),
		results:      make([]Result, len(ops)),
		maybeApplied: make([]bool, len(ops)),
	}
	if b.resolve == nil {
		b.resolve = c.opts.Resolve
	}

	// The first request may be a single call, so the options must be checked here.
	if _, err := c.newBatchCall(bucket, ops, o); err != nil {
		return nil, err
	}

	for i := range ops {
		var doc OpDocument
		if ops[i].Bucket != "" {
			return nil, fmt.Errorf("operation %d: %w: only a transaction can span buckets", i, ErrInvalid)
		}
		if err := doc.set(bucket, &ops[i]); err != nil {
			return nil, fmt.Errorf("operation %d: %w", i, err)
		}

		var err error
		if b.encoded[i], err = marshalUnescaped(&doc); err != nil {
			return nil, fmt.Errorf("operation %d: %w", i, err)
		}
	}

	return b, nil
}

// marshalUnescaped is like [json.Marshal], but does not make a value full of '<' six times as long.
func marshalUnescaped(doc any) ([]byte, error) {
	var text bytes.Buffer
	e := json.NewEncoder(&text)
	e.SetEscapeHTML(false)
	if err := e.Encode(doc); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	return bytes.TrimSpace(text.Bytes()), nil
}

// newBatchCall returns the request for ops, without its body.
func (c *Client) newBatchCall(bucket string, ops []Op, o *BatchOptions) (*call, error) {
	path := "/v1/buckets/" + bucket + "/batch"
	hasChosenKeys := slices.ContainsFunc(ops, func(op Op) bool { return op.IdempotencyKey != "" })
	k := &call{
		op:           "batch",
		accessesKeys: true,
		method:       http.MethodPost,
		path:         path,
		rawPath:      path,
		header:       http.Header{"Content-Type": {"application/json"}},
		write:        slices.ContainsFunc(ops, func(op Op) bool { return op.Kind != OpGet }),
		freshKeys:    o.FirstTry || !hasChosenKeys,
		hasEdits:     slices.ContainsFunc(ops, func(op Op) bool { return op.Kind == OpAdd || op.Kind == OpPatch }),
	}

	timeout := o.Timeout
	if k.hasEdits {
		timeout, k.retryUntil = c.addTimeouts(o.Timeout)
	}
	if err := k.setParams(o.Consistency, timeout, 0); err != nil {
		return nil, err
	}

	if o.Minimal {
		k.header.Set("Prefer", "return=minimal")
	}
	if hasChosenKeys {
		k.keyLifetime = durableKey
		if o.TransientKeys {
			k.keyLifetime = transientKey
		}
	}
	if o.Typed {
		k.query = strings.TrimPrefix(k.query+"&typed=true", "&")
	}
	if o.WriteBack != "" {
		k.query = strings.TrimPrefix(k.query+"&write_back="+url.QueryEscape(string(o.WriteBack)), "&")
	}
	return k, nil
}

// set validates op and fills d with its wire form.
func (d *OpDocument) set(bucket string, op *Op) error {
	if err := cmp.Or(checkNames(bucket, op.Key), checkContext(op.Context)); err != nil {
		return err
	}

	isAdd, isPatch := op.Kind == OpAdd, op.Kind == OpPatch
	hasValue := op.Data != nil && !isPatch || op.ContentType != "" || len(op.Meta) > 0 ||
		!op.Expires.IsZero() && !isAdd
	switch {
	case op.Kind != OpGet && op.Kind != OpPut && op.Kind != OpDelete && !isAdd && !isPatch:
		return fmt.Errorf("%w: unknown operation kind %q", ErrInvalid, op.Kind)
	case hasValue && op.Kind != OpPut, op.IdempotencyKey != "" && op.Kind == OpGet,
		op.TTL != 0 && op.Kind != OpPut && !isAdd && !isPatch, op.Delta != 0 && !isAdd,
		op.Bounds != Bounds{} && !isAdd, op.Context != "" && isAdd, op.InitialTTL != 0 && !isAdd && !isPatch,
		op.IfMatch+op.IfNoneMatch != "" && op.Kind == OpGet, op.IsExpiryDefault && op.Expires.IsZero():
		return fmt.Errorf("%w: %s operation sets fields that do not apply to it", ErrInvalid, op.Kind)
	case isPatch && !json.Valid(op.Data):
		return fmt.Errorf("%w: the Data of a patch is not valid JSON", ErrInvalid)
	case op.TTL < 0, op.InitialTTL < 0:
		return fmt.Errorf("%w: TTL and InitialTTL must not be negative", ErrInvalid)
	}

	*d = OpDocument{
		Op:             op.Kind,
		Context:        orNull(op.Context),
		IfMatch:        orNull(op.IfMatch),
		IfNoneMatch:    orNull(op.IfNoneMatch),
		ContentType:    orNull(op.ContentType),
		Meta:           op.Meta,
		IdempotencyKey: orNull(op.IdempotencyKey),
	}

	d.Key, d.KeyBase64 = textOrBase64([]byte(op.Key))
	switch op.Kind {
	case OpPut:
		d.Value, d.ValueBase64 = textOrBase64(op.Data)
	case OpAdd:
		d.Delta, d.Min, d.Max = &op.Delta, op.Min, op.Max
	case OpPatch:
		d.Patch = op.Data
	}

	if op.TTL > 0 {
		d.TTL = orNull(op.TTL.String())
	}
	if !op.Expires.IsZero() {
		d.ExpiresAt = orNull(op.Expires.UTC().Format(time.RFC3339Nano))
		d.IsExpiryDefault = op.IsExpiryDefault
	}
	if op.InitialTTL > 0 {
		d.InitialTTL = orNull(op.InitialTTL.String())
	}
	if op.Kind != OpGet && op.IdempotencyKey == "" {
		d.IdempotencyKey = orNull(newIdempotencyKey())
	}
	return nil
}

// textOrBase64 returns b as text if it is valid UTF-8, and base64-encoded otherwise. The other
// result is nil.
func textOrBase64(b []byte) (text, encoded *string) {
	if utf8.Valid(b) {
		s := string(b)
		return &s, nil
	}
	s := base64.StdEncoding.EncodeToString(b)
	return nil, &s
}

// send sends the pending operations in one request. Afterwards, b.pending holds the operations to
// retry.
func (b *batch) send(ctx context.Context, round int) error {
	body := []byte(`{"operations":[`)
	for _, i := range b.pending {
		body = append(append(body, b.encoded[i]...), ',')
	}

	b.call.body = append(body[:len(body)-1], "]}"...)
	b.call.operations = len(b.pending)
	a, err := b.c.do(ctx, b.call)
	if err != nil {
		if e, ok := errors.AsType[*Error](err); ok {
			e.Bucket = b.bucket
		}
		return err
	}

	var results ResultsDocument
	if err := json.Unmarshal(a.body, &results); err != nil || len(results.Results) != len(b.pending) {
		return &Error{
			Op:           "batch",
			Bucket:       b.bucket,
			Attempts:     1,
			MaybeApplied: b.call.write,
			Err: fmt.Errorf("expected results for %d operations: %w",
				len(b.pending), errors.Join(err, errMalformedResponse)),
		}
	}

	b.recordResults(results.Results, a, round)
	return nil
}

// recordResults stores the results of the pending operations, and selects the operations to retry.
func (b *batch) recordResults(results []ResultDocument, a *response, round int) {
	var retry []int
	var omitted, refused int
	for k, i := range b.pending {
		r := &results[k]
		if a.isStale && b.ops[i].Kind == OpGet {
			const detail = "The node has no write quorum, so its data may be old."
			p := &Problem{Status: http.StatusServiceUnavailable, Detail: detail}
			*r = ResultDocument{Status: p.Status, Problem: p}
		}
		if !b.recordResult(i, r, a, round) {
			continue
		}

		retry = append(retry, i)
		if r.tooLarge() {
			omitted++
		} else if r.problem().Type == problemAttemptRefused {
			refused++
		}
	}

	if refused > 0 {
		b.call.minWindow = a.attempt.widerWindow()
	}
	b.truncated = omitted == len(retry) && len(retry) < len(b.pending)
	b.refused = refused > 0 && omitted+refused == len(retry)
	b.pending = retry
}

// failPending records that the request for the pending operations failed with err. It then updates
// err to account for the writes of the earlier rounds.
func (b *batch) failPending(err error, round int) {
	e, ok := errors.AsType[*Error](err)
	if !ok {
		// Nothing was sent, so the results of the previous round still hold, if there was one.
		for _, i := range b.pending {
			b.results[i].Err = cmp.Or(b.results[i].Err, err)
		}
		return
	}

	// The end of the context does not say why the batch was still being retried.
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		if last, ok := errors.AsType[*Error](b.results[b.pending[0]].Err); ok {
			e.Err = fmt.Errorf("%w; last error for key %q: %v", e.Err, last.Key, last.Err)
		}
	}

	for _, i := range b.pending {
		op := &b.ops[i]
		b.maybeApplied[i] = b.maybeApplied[i] || op.Kind != OpGet && e.MaybeApplied
		b.results[i].Err = &Error{
			Op:           string(op.Kind),
			Bucket:       b.bucket,
			Key:          op.Key,
			Attempts:     round,
			MaybeApplied: b.maybeApplied[i],
			Err:          e.Err,
		}
	}

	e.MaybeApplied = slices.Contains(b.maybeApplied, true) ||
		slices.ContainsFunc(b.results, func(r Result) bool { return r.Written != nil })
}

var errMalformedResponse = errors.New("malformed response")

// recordResult stores the result of operation i and reports whether the operation should be
// retried.
func (b *batch) recordResult(i int, r *ResultDocument, a *response, round int) bool {
	op, res := &b.ops[i], &b.results[i]
	*res = Result{}
	switch {
	case r.Status == http.StatusNotFound && op.Kind == OpGet:
		res.Err = &NotFoundError{Bucket: b.bucket, Key: op.Key, Context: r.Context, Partial: r.PartialRead != ""}
	case r.Status >= 400:
		p := r.problem()
		b.c.budget.recordProblem(p, b.c.now())
		isUnknown := op.Kind != OpGet && (*p.MaybeApplied || a.mayHideResend(p))
		if isUnknown {
			b.call.recordUnknown(a.attempt)
		}

		b.maybeApplied[i] = b.maybeApplied[i] || isUnknown || op.Kind != OpGet && a.repeated
		if errors.Is(p, ErrConditionFailed) { // This proves that the earlier attempts were not applied either.
			b.maybeApplied[i] = false
		}

		res.Err = &Error{
			Op:           string(op.Kind),
			Bucket:       b.bucket,
			Key:          op.Key,
			Attempts:     round,
			MaybeApplied: b.maybeApplied[i],
			Err:          p,
		}

		return r.Status == http.StatusTooManyRequests || r.Status == http.StatusServiceUnavailable ||
			r.Status == http.StatusGatewayTimeout || r.tooLarge() || p.Type == problemAttemptRefused
	case op.Kind == OpGet:
		if res.Value, res.Err = r.value(a, b.resolve); res.Err != nil {
			res.Value = nil
			res.Err = fmt.Errorf("client: get %s/%q: %w", b.bucket, op.Key, res.Err)
		}
	default:
		res.Written = &WriteResult{
			Fence:       r.Fence,
			Context:     r.Context,
			ETag:        r.ETag,
			Replicas:    r.Replicas,
			Coordinator: r.Coordinator,
		}
		if op.Kind == OpAdd {
			// The increment was applied even if the count in the response cannot be parsed.
			count, _ := r.sibling()
			res.Count, _ = strconv.ParseInt(string(count.Data), 10, 64)
		}
		if op.Kind == OpPatch && r.SiblingDocument != nil {
			res.Document = []byte(r.Value)
		}
	}

	return false
}

// waitForNextRound waits for the backoff delay. It returns false if there should be no further
// round.
func (b *batch) waitForNextRound(ctx context.Context, round int) bool {
	if b.truncated {
		return ctx.Err() == nil // Every such round completes at least one operation, so the loop ends.
	}
	if b.refused {
		b.refusedRounds++
		return b.refusedRounds <= maxRefusals && ctx.Err() == nil && !b.c.pastRetryDeadline(b.call)
	}

	round -= b.refusedRounds
	if round >= b.c.maxAttempts(b.call) {
		return false
	}

	tried := make([]*endpoint, round)
	return b.c.waitToRetry(ctx, b.call, 0, tried, outcome{}) && !b.c.pastRetryDeadline(b.call)
}

func (r *ResultDocument) problem() *Problem {
	p := r.Problem
	if p == nil {
		p = &Problem{}
	}
	p.Status = r.Status
	p.inferMaybeApplied(r.Problem != nil)
	return p
}

// tooLarge reports whether the value was omitted because the batch response reached its size limit.
func (r *ResultDocument) tooLarge() bool {
	return r.Status == http.StatusRequestEntityTooLarge && r.problem().Type == problemBatchFull
}

const problemBatchFull = "/problems/batch-answer-too-large"

// value decodes the result of a get.
func (r *ResultDocument) value(a *response, resolve Resolver) (*Value, error) {
	v := &Value{
		Fence:       r.Fence,
		Context:     r.Context,
		ETag:        r.ETag,
		Replicas:    r.Replicas,
		Partial:     r.PartialRead != "",
		Coordinator: a.header.Get(headerCoordinator),
	}
	if r.Status == http.StatusMultipleChoices {
		if err := v.setSiblings(r.Siblings); err != nil {
			return nil, err
		}
		return v, v.resolve(resolve)
	}

	s, err := r.sibling()
	v.setContent(s)
	return v, err
}
