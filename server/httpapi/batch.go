package httpapi

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"starling/client"
	"starling/coordinator"
	"starling/coordinator/admit"
	"starling/ring"
	"starling/server/health/top"
	"starling/server/health/traffic"
	"starling/server/httpapi/gate"
	"starling/server/httpapi/internal/op"
	"starling/server/httpapi/internal/problem"
	"starling/server/httpapi/internal/wire"
	"starling/store"
	"starling/store/datatype"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/strictjson"
)

// minBatchBytes is the size limit of a batch's body when MaxObjectBytes is small.
const minBatchBytes = 8 << 20

// batchCopies estimates the memory that a batch needs as a multiple of its values' size. Each value
// exists as raw bytes, in base64, and in the JSON document.
const batchCopies = 4

// maxBatchBytes returns the size limit of a batch's body, which leaves room for the largest object
// in base64. It is at most half of max_inflight_bytes, because the body and the decoded values are
// in memory at the same time.
func (s *Server) maxBatchBytes() int64 {
	return min(max(minBatchBytes, 2*int64(s.opts.MaxObjectBytes)), s.opts.Admission.MaxBytes()/2)
}

// checkOperationsRequest checks the path, the caller and the declared size of a batch or a
// transaction. suffix is the end of its path.
func (s *Server) checkOperationsRequest(
	q *keyRequest, suffix string, tooLarge func(limit int) *problem.Problem,
) (p *problem.Problem) {
	if q.bucket.Name, p = wire.ParseBucketPath(q.r.URL, "/v1/buckets/", suffix); p != nil {
		return p
	}
	if p = gate.AuthProblem(s.opts.Guard.CheckBucket(&q.caller, q.bucket.Name)); p != nil {
		return p
	}

	switch {
	case s.opts.Cluster.View() == nil:
		return s.gate.NotReady(q.op)
	case q.r.ContentLength > s.maxBatchBytes():
		return tooLarge(int(s.maxBatchBytes()))
	}
	return nil
}

// admitBatch performs the checks on a batch that do not need its body.
func (s *Server) admitBatch(q *keyRequest) (p *problem.Problem) {
	if p = s.checkOperationsRequest(q, "/batch", batchTooLarge); p != nil {
		return p
	}

	// The request may be rejected before its body is read. The libraries send an age with writes.
	q.isShared = negotiate(q.r.Header["Accept"], ndjsonMedia) == formatOther
	q.isWrite = !q.isShared || q.r.Header[hIdempotencyAge] != nil

	if p = q.enter(); p != nil {
		return p
	}

	s.resolveBucket(q)
	if p = cmp.Or(rejectUnsupportedHeaders(q.r.Header, q.op), q.readCondition()); p != nil {
		return p
	}

	for _, name := range [...]string{hContext, hIdempotencyKey} {
		if _, ok := q.r.Header[name]; ok {
			return problem.BadHeader(name,
				name+
					" applies to a single key and cannot be used with a batch. "+
					"Set context or idempotency_key on each operation instead.")
		}
	}

	return s.parseParams(q, nil)
}

// batch executes a batch. Each valid operation is executed even if other operations are invalid or
// fail.
func (s *Server) batch(q *keyRequest) *problem.Problem {
	raws, p := s.readBatch(q)
	if p != nil {
		return p
	}

	if q.isShared && len(raws) > coordinator.MaxStreamedOps {
		return badBatch(fmt.Sprintf("The batch has %d operations, but a streamed batch may have at most %d.",
			len(raws), coordinator.MaxStreamedOps))
	}

	kind := kindOfBatch(raws)
	q.isWrite = kind == admit.Write

	rows := min(s.opts.Admission.BucketRowBytes(q.bucket.Name, len(raws)), s.opts.BatchReadBytes)
	if p := q.queue(admit.Work{Kind: kind, Keys: len(raws), Bytes: batchCopies * rows}); p != nil {
		return p
	}

	b := batch{s: s, q: q, ops: make([]batchOp, len(raws)), minimal: prefersReturn(q.r.Header, "minimal")}
	if q.isShared {
		return b.stream(raws)
	}

	isDropped := func(o *batchOp) bool { return errors.Is(o.result.Err, replica.ErrGone) }
	_, p = await(s, q, func(ctx context.Context) (none struct{}, err error) {
		b.execute(ctx, raws, func(*batchOp) bool { return true })
		if slices.ContainsFunc(b.ops, func(o batchOp) bool { return isDropped(&o) }) && s.resolveBucket(q) {
			b.execute(ctx, raws, isDropped) // Retry in the bucket's new incarnation.
		}
		return none, nil
	})
	if p != nil {
		return p
	}

	return b.respond()
}

// kindOfBatch returns the kind of work for which a batch queues.
func kindOfBatch(raws []json.RawMessage) admit.Kind {
	for _, raw := range raws {
		if guessOp(raw) != op.Get {
			return admit.Write
		}
	}
	return admit.Read
}

// guessOp returns the kind of an operation that has not been parsed yet. It recognizes only the
// form in which the libraries send operations, and otherwise returns [op.Batch].
func guessOp(raw json.RawMessage) op.Kind {
	rest, hasPrefix := bytes.CutPrefix(raw, []byte(`{"op":"`))
	name, _, _ := bytes.Cut(rest, []byte(`"`))
	if o, ok := batchOpNames[client.OpKind(name)]; ok && hasPrefix {
		return o
	}
	return op.Batch
}

// execute parses the operations selected by include and executes those that are valid.
func (b *batch) execute(ctx context.Context, raws []json.RawMessage, include func(*batchOp) bool) {
	requests, indexes := b.parseAll(ctx, raws, include)
	for i, r := range b.s.opts.Batches.Batch(ctx, requests) {
		b.ops[indexes[i]].result = r
	}
}

// parseAll parses the operations selected by include. It returns those that are valid, and their
// indexes in b.ops.
func (b *batch) parseAll(
	ctx context.Context, raws []json.RawMessage, include func(*batchOp) bool,
) (requests []coordinator.BatchOp, indexes []int) {
	requests, indexes = make([]coordinator.BatchOp, 0, len(raws)), make([]int, 0, len(raws))
	for i, raw := range raws {
		o := &b.ops[i]
		if !include(o) {
			continue
		}
		if o.request.Put != nil && b.q.bucket.RefusesWrites { // This is a retry after a drop.
			o.problem = problem.InterruptedByDrop(b.q.bucket.CheckWritable())
			continue
		}

		*o = batchOp{stored: b.q.bucket.Stored, bytesIn: len(raw)}
		o.problem = b.parse(ctx, o, raw)
		if o.problem == nil {
			requests, indexes = append(requests, o.request), append(indexes, i)
		}
	}

	return requests, indexes
}

const operationsRule = `The body must be a JSON object whose only field is "operations", a list of objects`

// readBatch reads the body of a batch and splits it into unparsed operations.
func (s *Server) readBatch(q *keyRequest) ([]json.RawMessage, *problem.Problem) {
	// The decoded values are a second copy of the body.
	body, p := q.Receive(int(s.maxBatchBytes()), 2, batchTooLarge, "No operations were executed.")
	if p != nil {
		return nil, p
	}

	raws, count, err := splitBatch(body)
	if err != nil {
		return nil, badBatch(fmt.Sprintf("%s: %v.", operationsRule, strictjson.Explain(err)))
	}
	if count == 0 || count > client.MaxBatch {
		return nil, badBatch(fmt.Sprintf("The batch has %d operations, but must have between 1 and %d.",
			count, client.MaxBatch))
	}

	return raws, nil
}

// splitBatch counts the operations of a batch, and returns up to [client.MaxBatch] of them as
// slices of body. It accepts invalid Unicode and duplicate names inside an operation, so that
// [batch.parse] can reject that operation without affecting the others.
func splitBatch(body []byte) (raws []json.RawMessage, count int, _ error) {
	d := jsontext.NewDecoder(bytes.NewBuffer(body),
		jsontext.AllowInvalidUTF8(true), jsontext.AllowDuplicateNames(true))
	if err := expectTokens(d, jsontext.BeginObject, jsontext.String("operations"), jsontext.BeginArray); err != nil {
		return nil, 0, err
	}

	for ; d.PeekKind() != ']'; count++ {
		value, err := d.ReadValue()
		if err != nil {
			return nil, 0, err
		}
		if count < client.MaxBatch {
			end := int(d.InputOffset())
			raws = append(raws, body[end-len(value):end])
		}
	}

	if err := expectTokens(d, jsontext.EndArray, jsontext.EndObject); err != nil {
		return nil, 0, err
	}

	end := d.InputOffset()
	if _, err := d.ReadToken(); err != io.EOF {
		return nil, 0, fmt.Errorf("extra data follows the object at offset %d", end)
	}
	return raws, count, nil
}

// expectTokens reads the given tokens from d, and returns an error if the input differs.
func expectTokens(d *jsontext.Decoder, tokens ...jsontext.Token) error {
	for _, want := range tokens {
		offset := d.InputOffset()
		switch got, err := d.ReadToken(); {
		case err == io.EOF:
			return errors.New("the body is empty")
		case err != nil:
			return err
		case got.Kind() != want.Kind() || got.String() != want.String():
			return fmt.Errorf("expected %q, but found %.64q after offset %d", want, got, offset)
		}
	}

	return nil
}

func badBatch(detail string) *problem.Problem {
	return problem.KindBody.New(detail + " No operations were executed.")
}

func batchTooLarge(limit int) *problem.Problem {
	return problem.KindValueSize.Newf(
		"The batch body exceeds the limit of %d bytes. No operations were executed.", limit)
}

// batch holds the state of a batch request.
type batch struct {
	s   *Server
	q   *keyRequest
	ops []batchOp
	// minimal is true if patches return neither their maps nor contexts.
	minimal bool
}

// batchOp is one operation of a batch.
type batchOp struct {
	keyOp // op is op.Admin if the operation could not be parsed
	write writeRequest
	// stored is the name under which the store kept the bucket when the operation was executed.
	stored string
	// problem is set if the operation was rejected before execution. Otherwise, request was
	// executed and result holds its outcome.
	problem *problem.Problem
	request coordinator.BatchOp
	result  coordinator.BatchResult
	// bytesIn is the size of the operation, and bytesOut is the size of the values in its result.
	bytesIn, bytesOut int
}

func (b *batch) respond() *problem.Problem {
	doc := client.ResultsDocument{Results: make([]client.ResultDocument, len(b.ops))}
	for i := range b.ops {
		b.setResult(&doc.Results[i], &b.ops[i])
	}

	body := wire.MustJSON(doc)
	if !b.q.ReserveResponse(int64(len(body))) {
		return b.s.batchResponseOverloaded(b.q)
	}

	elapsed := b.q.elapsed()
	for i := range b.ops {
		b.recordOperation(&b.ops[i], doc.Results[i].Status, elapsed)
	}

	b.setHeaders()
	wire.WriteBody(b.q, http.StatusOK, wire.JSONType, body)
	return nil
}

func (b *batch) setHeaders() {
	h := b.q.Header()
	h.Set(hCoordinator, b.s.opts.Name)
	h["Cache-Control"] = wire.NoStore
	if b.minimal {
		h["Preference-Applied"] = returnMinimal
	}
	markDirect(b.q, b.q.r)
}

// setResult fills in a with the outcome of o.
func (b *batch) setResult(a *client.ResultDocument, o *batchOp) {
	switch {
	case o.problem != nil:
		setFailure(a, o.problem)
	case o.result.Err != nil:
		p := b.s.gate.ProblemOf(o.result.Err, o.op.IsWrite())
		if setFailure(a, p); p.IsPartialRead {
			a.PartialRead, a.Context = b.q.bucket.Mode.String(), client.NoContext
		}
	case o.op == op.Get:
		b.setGetResult(a, o, &o.result.Get)
	default:
		b.setPutResult(a, o, &o.result.Put)
	}
}

// batchResponseOverloaded returns the problem for a batch whose response does not fit in
// max_inflight_bytes. The batch's writes have already been executed.
func (s *Server) batchResponseOverloaded(q *keyRequest) *problem.Problem {
	p := q.BytesOverloaded()
	p.MaybeApplied = new(true)
	p.Detail = "This node does not have enough memory available to send the batch's response." +
		problem.WriteOutcomeText(true, true)
	return p
}

func setFailure(a *client.ResultDocument, p *problem.Problem) {
	a.Status, a.Problem = p.Kind.Status, p.Doc()
}

// setGetResult fills in a with the equivalent of a GET response.
func (b *batch) setGetResult(a *client.ResultDocument, o *batchOp, res *coordinator.GetResult) {
	view := b.s.typedView(&b.q.bucket, res.Object, b.q.params.typed)
	live := view.Live
	b.s.metrics.ObserveSiblings(len(live))
	seen := view.ContextWithDefaultExpiries()
	a.Context = sealToken(b.q.cluster.Settings.Secret[:], o.stored, o.key, seen, view.basis)
	a.Replicas = replicaCounts(res.Received-res.Hinted, res.Hinted, res.Required)
	if res.IsPartial() {
		a.PartialRead = b.q.bucket.Mode.String()
	}

	for i := range live {
		o.bytesOut += len(live[i].Value)
	}

	switch len(live) {
	case 0:
		setFailure(a, keyNotFound(view.etag(res.LastWrite)))
	case 1:
		a.Status, a.ETag, a.Fence = http.StatusOK, view.etag(res.LastWrite), uint64(res.Fence)
		a.SiblingDocument = &siblingDocs(live)[0]
	default:
		a.Status = http.StatusMultipleChoices
		a.ETag = view.etag(res.LastWrite)
		a.Siblings = siblingDocs(live)
	}
}

// setPutResult fills in a with the equivalent of the response to a single write. It encodes the new
// value after an increment or a patch in the same way as the result of a get.
func (b *batch) setPutResult(a *client.ResultDocument, o *batchOp, res *coordinator.PutResult) {
	r := b.q.describeWrite(&o.write, o.stored, res)
	a.Context, a.ETag, a.Fence = r.token, r.etag, uint64(res.Fence)
	a.Replicas, a.Coordinator = r.replicas, r.coordinator

	value := res.Document
	if o.op == op.Add {
		value = fmt.Append(nil, res.Count)
	} else if o.op != op.Patch || b.minimal {
		a.Status = http.StatusNoContent
		return
	}

	// Without the field ttl, the key may have kept an expiry that this node does not know.
	var expiresMS int64
	if o.write.expiry.ttl != 0 {
		expiresMS = o.request.Put.Sibling().ExpiresMS
	}

	o.bytesOut = len(value)
	a.Status = http.StatusOK
	a.SiblingDocument = new(newSiblingDoc(&object.Sibling{
		Dot:         res.Dot,
		ModifiedMS:  res.ModifiedMS,
		ExpiresMS:   expiresMS,
		ContentType: o.write.resultType(),
		Value:       value,
	}))
}

// batchOpNames maps the operation names that a batch accepts to ops.
var batchOpNames = map[client.OpKind]op.Kind{
	"get": op.Get, "put": op.Put, "delete": op.Delete, "add": op.Add, "patch": op.Patch,
}

// opDocument is the JSON form of a batch operation.
type opDocument client.OpDocument

// parse decodes and validates one operation. Apart from JSON errors, it returns the same problems
// as the equivalent single-key request.
func (b *batch) parse(ctx context.Context, o *batchOp, raw json.RawMessage) (p *problem.Problem) {
	o.op = op.Admin
	var doc opDocument
	if p = decodeOperation(raw, &doc); p != nil {
		return p
	}
	return b.parseDocument(ctx, o, &doc, raw)
}

func decodeOperation(raw json.RawMessage, doc any) *problem.Problem {
	err := strictjson.Unmarshal(raw, doc)
	if err == nil {
		return nil
	}

	detail := fmt.Sprintf("The operation is not valid: %v.", err)
	if !jsontext.Value(raw).IsValid(jsontext.AllowDuplicateNames(true)) {
		detail += " Send data that is not valid UTF-8 as key_base64 or value_base64."
	}
	return badOperation(detail)
}

// parseDocument validates an operation whose text raw has been decoded into doc.
func (b *batch) parseDocument(
	ctx context.Context, o *batchOp, doc *opDocument, raw json.RawMessage,
) (p *problem.Problem) {
	known, ok := batchOpNames[doc.Op]
	if !ok {
		return withField("op", badOperation(fmt.Sprintf("Unknown op %q: must be get, put, delete, add or patch.",
			problem.Truncate(string(doc.Op)))))
	}

	o.op = known
	if o.op == op.Add {
		if name := findNullField(raw, "min", "max"); name != "" {
			return withField(name, badOperation("The "+name+" is null. Omit it if there is no bound."))
		}
	}
	if name := doc.disallowedField(o.op); name != "" {
		return withField(name,
			badOperation(fmt.Sprintf("The field %s is not allowed in %s.", name, o.op.Description())))
	}
	if o.key, p = doc.key(); p != nil {
		return p
	}
	if p = b.s.checkRights(b.q, o.op, o.key); p != nil {
		return p
	}
	if p = b.q.checkWritable(o.op); p != nil {
		return p
	}
	if p = b.openContext(doc, o); p != nil {
		return p
	}

	if o.op == op.Get {
		return b.parseGet(o)
	}

	if p = b.parseCondition(&o.keyOp, doc, raw); p != nil {
		return p
	}

	o.write.keyOp = &o.keyOp
	if p = b.parseWrite(&o.write, doc); p != nil {
		return p
	}

	write, err := b.s.buildWrite(ctx, b.q, &o.write)
	if err != nil {
		return b.s.gate.ProblemOf(err, true)
	}
	o.request.Put = &write
	return nil
}

func (b *batch) parseGet(o *batchOp) *problem.Problem {
	get := new(b.q.buildGet(&o.keyOp))
	if get.Consistency.Level == coordinator.LevelAny && get.Consistency.R == 0 {
		return problem.BadParameter("consistency",
			`Invalid consistency="any": any applies only to writes; a read must use one, two, three, quorum or all.`)
	}

	if b.q.params.writeBack != coordinator.LevelDefault {
		// A write-back can store hints, and a reader must not be able to use up the space for them.
		if p := b.s.checkRights(b.q, op.Put, o.key); p != nil {
			return p
		}
		// Set the level before the bucket's defaults are applied, or the bucket's w would override
		// it.
		write := b.q.params.consistency
		write.Level = b.q.params.writeBack
		get.WriteBack = new(write.WithBucketDefaults(b.q.bucket.Properties))

		// An import must leave a map where strict reads find it.
		get.WriteBack.Strict = get.WriteBack.Strict || b.q.bucket.Mode == datatype.Map
	}

	o.request.Get = get
	return nil
}

// parseWrite is the counterpart of [Server.parseWrite] for an operation of a batch.
func (b *batch) parseWrite(w *writeRequest, doc *opDocument) (p *problem.Problem) {
	if w.op == op.Add && doc.Delta == nil {
		return withField("delta", badOperation("The field delta is required."))
	}
	if p = b.q.checkMode(w.op); p != nil {
		return withField("op", p)
	}
	if w.idempotencyKey, p = doc.idempotency(); p != nil {
		return p
	}
	if w.expiry, p = doc.expiryRequest(b.q.bucket.Mode); p != nil {
		return p
	}

	switch w.op {
	case op.Put:
		p = b.parseSibling(&w.content, doc)
	case op.Add:
		w.delta, p = b.parseDelta(doc)
		w.bounds = datatype.Bounds{Min: doc.Min, Max: doc.Max}
		p = cmp.Or(p, b.q.checkBounds(w.bounds))
	case op.Patch:
		w.typed, w.minimal = b.q.params.typed && !b.q.bucket.IsLinearizable(), b.minimal
		w.content.Value, p = b.parsePatch(doc)
	}

	return cmp.Or(p, w.parseAge(b.q.r.Header))
}

func (b *batch) parseDelta(doc *opDocument) (int64, *problem.Problem) {
	if b.q.params.timeout > maxAddTimeout {
		return 0, problem.BadParameter("timeout", fmt.Sprintf(
			"Invalid timeout=%q: must be at most %s for a request with increments. Nothing was added.",
			b.q.params.timeout, maxAddTimeout))
	}
	return *doc.Delta, nil
}

func (b *batch) parsePatch(doc *opDocument) ([]byte, *problem.Problem) {
	switch limit := b.q.bucket.ValueLimit(b.s.opts.MaxValueBytes); {
	case doc.Patch == nil:
		return nil, withField("patch", badOperation("The field patch is required."))
	case len(doc.Patch) > limit:
		return nil, tooLarge(limit)
	}

	if p := b.q.checkPatch(doc.Patch); p != nil {
		return nil, withField("patch", p)
	}
	return doc.Patch, nil
}

// parseSibling parses the value, content type and metadata of a put into sib.
func (b *batch) parseSibling(sib *object.Sibling, doc *opDocument) (p *problem.Problem) {
	if sib.Value, p = doc.value(); p != nil {
		return p
	}

	h := http.Header{}
	if doc.ContentType != nil {
		h.Set("Content-Type", strings.Trim(*doc.ContentType, " \t"))
	}

	sib.ContentType, p = contentType(h)
	if p != nil || !isValidHeaderValue(sib.ContentType) {
		if p == nil {
			p = badOperation("The field content_type contains a control character.")
		}
		return withField("content_type", p)
	}
	if p = b.s.checkValueSize(b.q, sib); p != nil {
		return p
	}
	if p = b.q.checkValue(sib.Value); p != nil {
		return withField("value", p)
	}

	if sib.Meta, p = doc.metaFields(metaLimit(b.q.r.Header)); p != nil {
		return withField("meta", p)
	}
	return nil
}

func (d *opDocument) expiryRequest(mode datatype.Mode) (expiryRequest, *problem.Problem) {
	invalid := func(name, value string, err error) *problem.Problem {
		return withField(name, badOperation(fmt.Sprintf("Invalid %s=%q: %s.", name, problem.Truncate(value), err)))
	}

	var ps params
	if d.TTL != nil {
		if err := setTTL(nil, &ps, *d.TTL); err != nil {
			return expiryRequest{}, invalid("ttl", *d.TTL, err)
		}
	}
	if d.InitialTTL != nil {
		if err := setInitialTTL(&paramScope{mode: mode}, &ps, *d.InitialTTL); err != nil {
			return expiryRequest{}, invalid("initial_ttl", *d.InitialTTL, err)
		}
	}
	if d.ExpiresAt != nil {
		if err := setExpiresAt(nil, &ps, *d.ExpiresAt); err != nil {
			return expiryRequest{}, invalid("expires_at", *d.ExpiresAt, err)
		}
	}

	if ps.isDefault = d.IsExpiryDefault; ps.isDefault && d.ExpiresAt == nil {
		return expiryRequest{}, withField("default_expiry", badOperation("The field default_expiry needs expires_at."))
	}
	return ps.expiryRequest, nil
}

// openContext verifies the context of doc, and decodes it into o.
func (b *batch) openContext(doc *opDocument, o *batchOp) *problem.Problem {
	o.hasContext = doc.Context != nil
	if !o.hasContext || *doc.Context == "" || *doc.Context == emptyContext {
		if o.hasContext && o.op == op.Delete {
			return withField("context", badOperation(
				"A delete with an empty context would delete nothing. Omit the context to delete the current values."))
		}
		return nil
	}

	opened, err := b.q.openToken(o.op, o.key, *doc.Context)
	if errors.Is(err, replica.ErrGone) {
		return b.s.missedDropProblem(b.q, o.op)
	}
	if err != nil {
		return withField("context",
			problem.KindContext.New("The context field is invalid: "+problem.ErrorText(err)+"."))
	}

	o.openedToken = opened
	return nil
}

// disallowedField returns the name of the first field that is set but does not apply to o, or "" if
// there is no such field.
func (d *opDocument) disallowedField(o op.Kind) string {
	for _, f := range [...]struct {
		name  string
		given bool
		ops   op.Set
	}{
		{"value", d.Value != nil, putOp},
		{"value_base64", d.ValueBase64 != nil, putOp},
		{"content_type", d.ContentType != nil, putOp},
		{"meta", d.Meta != nil, putOp},
		{"ttl", d.TTL != nil, ttlOps},
		{"initial_ttl", d.InitialTTL != nil, editOps},
		{"expires_at", d.ExpiresAt != nil, op.SetOf(op.Put, op.Add)},
		{"default_expiry", d.IsExpiryDefault, op.SetOf(op.Put, op.Add)},
		{"delta", d.Delta != nil, op.SetOf(op.Add)},
		{"min", d.Min != nil, op.SetOf(op.Add)},
		{"max", d.Max != nil, op.SetOf(op.Add)},
		{"patch", d.Patch != nil, op.SetOf(op.Patch)},
		{"context", d.Context != nil, op.SetOf(op.Get, op.Put, op.Delete, op.Patch)},
		{"if_match", d.IfMatch != nil, writeOps},
		{"if_none_match", d.IfNoneMatch != nil, writeOps},
		{"idempotency_key", d.IdempotencyKey != nil, writeOps},
	} {
		if f.given && !f.ops.Has(o) {
			return f.name
		}
	}

	return ""
}

func (d *opDocument) key() (string, *problem.Problem) {
	key, p := textOrBase64("key", d.Key, d.KeyBase64)
	switch {
	case p != nil:
		return "", p
	case len(key) == 0 || len(key) > client.MaxKeyBytes:
		return "", withField("key", problem.KindKey.Newf("The key has %d bytes, but must have between 1 and %d.",
			len(key), client.MaxKeyBytes))
	}

	return string(key), nil
}

func (d *opDocument) value() ([]byte, *problem.Problem) {
	return textOrBase64("value", d.Value, d.ValueBase64)
}

// textOrBase64 returns the value of a field that can be sent either as text or in base64. Exactly
// one of the two forms must be set.
func textOrBase64(name string, text, encoded *string) ([]byte, *problem.Problem) {
	switch {
	case text == nil && encoded == nil:
		return nil, withField(name, badOperation(fmt.Sprintf("Either %s or %s_base64 is required.",
			name, name)))
	case text != nil && encoded != nil:
		return nil, withField(name,
			badOperation(fmt.Sprintf("The fields %s and %s_base64 cannot be used together.", name, name)))
	case text != nil:
		return []byte(*text), nil
	}

	b, err := base64.StdEncoding.Strict().DecodeString(*encoded)
	if err != nil {
		return nil, withField(name+"_base64",
			badOperation(fmt.Sprintf("The field %s_base64 is not valid base64 (RFC 4648, with padding).", name)))
	}
	return b, nil
}

func (d *opDocument) idempotency() (string, *problem.Problem) {
	if d.IdempotencyKey == nil {
		return "", nil
	}

	v, p := idempotencyKey(http.Header{hIdempotencyKey: {*d.IdempotencyKey}})
	if p != nil {
		return "", withField("idempotency_key", p)
	}
	return v, nil
}

// metaFields validates and converts the operation's metadata by the same rules as X-Starling-Meta-*
// headers.
func (d *opDocument) metaFields(maxBytes int) ([]object.Field, *problem.Problem) {
	if len(d.Meta) == 0 {
		return nil, nil
	}

	h := make(http.Header, len(d.Meta))
	for name, value := range d.Meta {
		if detail := addMeta(h, name, value); detail != "" {
			return nil, badOperation(detail)
		}
	}

	return metaFields(h, maxBytes)
}

// isValidHeaderValue reports whether v can be sent as an HTTP header value.
func isValidHeaderValue(v string) bool {
	for i := range len(v) {
		if v[i] < ' ' && v[i] != '\t' || v[i] == 0x7f {
			return false
		}
	}
	return true
}

const unaffectedText = " Other operations in the batch are not affected."

func badOperation(detail string) *problem.Problem {
	return problem.KindBody.New(detail + unaffectedText)
}

// withField records in p which field of the operation was invalid, and returns p.
func withField(name string, p *problem.Problem) *problem.Problem {
	p.Parameter, p.Header = name, ""
	return p
}

// recordOperation counts an operation in place of the request that carried it, whose status is 200
// even if all its operations fail. A call in a shared request counts exactly as if it had come
// alone. For Prometheus, the other operations remain the parts of a batch.
func (b *batch) recordOperation(o *batchOp, status int, elapsed time.Duration) {
	q, metrics := b.q, b.s.metrics
	q.isRecorded = true
	status = q.statusToCount(status)

	switch {
	case !q.isShared:
		metrics.CountBatched(o.op, status)
	case errors.Is(o.result.Err, coordinator.ErrBatchFull):
		return // The call was not executed, and is counted when it arrives alone.
	case o.op == op.Admin:
		metrics.Observe(op.Batch, q.label, status, elapsed, q.parent)
	default:
		metrics.Observe(o.op, q.label, status, elapsed, q.parent)
	}

	isFailure := status >= http.StatusInternalServerError
	metrics.CountTraffic(traffic.Request{
		Write:    o.op.IsWrite(),
		Bulk:     len(b.ops) > coordinator.MaxStreamedOps, // Its latency depends mostly on its size.
		Failed:   isFailure,
		Duration: elapsed,
	})

	tenant := q.Ticket.Tenant
	if o.problem != nil && o.problem.Audited { // Access was denied.
		tenant.Bucket = ""
	}

	b.s.opts.Top.Record(top.Request{
		Tenant:       tenant,
		PartitionKey: ring.PartitionPrefix(o.key, q.bucket.PartitionDelimiter),
		Write:        o.op.IsWrite(),
		Failed:       isFailure,
		OverQuota:    errors.Is(o.result.Err, store.ErrOverQuota),
		BytesIn:      o.bytesIn,
		BytesOut:     o.bytesOut,
		Duration:     elapsed,
	}, []byte(o.key))
}
