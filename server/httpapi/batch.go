package httpapi

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/go-json-experiment/json/jsontext"

	"starling/client"
	"starling/coordinator"
	"starling/coordinator/admit"
	"starling/internal/words"
	"starling/server/health/traffic"
	"starling/store/datatype"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/strictjson"
	"starling/store/version"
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

// admitBatch performs the checks on a batch that do not need its body.
func (s *Server) admitBatch(q *keyRequest) (p *problem) {
	if q.bucket, p = parseBucketPath(q.r.URL, "/v1/buckets/", "/batch"); p != nil {
		return p
	}
	if p = authProblem(s.opts.Guard.CheckBucket(&q.caller, q.bucket)); p != nil {
		return p
	}

	switch {
	case s.opts.Cluster.View() == nil:
		return s.notReady(q.op)
	case q.r.ContentLength > s.maxBatchBytes():
		return s.batchTooLarge()
	}

	if p = s.enter(q); p != nil {
		return p
	}

	s.resolveBucket(q)
	if p = cmp.Or(rejectUnsupportedHeaders(q.r.Header, q.op), q.readCondition()); p != nil {
		return p
	}

	for _, name := range [...]string{hContext, hIdempotencyKey} {
		if _, ok := q.r.Header[name]; ok {
			return badHeader(name,
				name+
					" applies to a single key and cannot be used with a batch. "+
					"Set context or idempotency_key on each operation instead.")
		}
	}

	q.params.timeout = s.opts.DefaultTimeout
	scope := paramScope{
		op:         q.op,
		replicas:   int(q.cluster.Settings.Replicas),
		maxTimeout: s.opts.MaxTimeout,
		mode:       q.record.Properties.Mode,
	}

	return scope.parse(q.r.URL.RawQuery, &q.params)
}

// batch executes a batch. Each valid operation is executed even if other operations are invalid or
// fail.
func (s *Server) batch(q *keyRequest) *problem {
	raws, p := s.readBatch(q)
	if p != nil {
		return p
	}

	rows := min(s.opts.Admission.BucketRowBytes(q.bucket, len(raws)), s.opts.BatchReadBytes)
	if p := s.queue(q, admit.Work{Kind: admit.Write, Keys: len(raws), Bytes: batchCopies * rows}); p != nil {
		return p
	}

	b := batch{s: s, q: q, ops: make([]batchOp, len(raws)), minimal: prefersReturn(q.r.Header, "minimal")}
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

// execute parses the operations selected by include and executes those that are valid.
func (b *batch) execute(ctx context.Context, raws []json.RawMessage, include func(*batchOp) bool) {
	requests := make([]coordinator.BatchOp, 0, len(raws))
	from := make([]*batchOp, 0, len(raws))
	for i, raw := range raws {
		o := &b.ops[i]
		if !include(o) {
			continue
		}
		if o.request.Put != nil && b.q.record.RefusesWrites { // This is a retry after a drop.
			o.problem = interruptedByDrop(b.q.record.CheckWritable())
			continue
		}

		*o = batchOp{stored: b.q.stored, bytesIn: len(raw)}
		o.problem = b.parse(o, raw)
		if put := o.request.Put; put != nil {
			*put = b.q.asAttempt(*put)
		}
		if o.problem == nil {
			requests, from = append(requests, o.request), append(from, o)
		}
	}

	for i, r := range b.s.opts.Batches.Batch(ctx, requests) {
		from[i].result = r
	}
}

// readBatch reads the body of a batch and splits it into unparsed operations.
func (s *Server) readBatch(q *keyRequest) ([]json.RawMessage, *problem) {
	body, p := s.readBatchBody(q)
	if p != nil {
		return nil, p
	}

	raws, count, err := splitBatch(body)
	if err != nil {
		const rule = `The body must be a JSON object whose only field is "operations", a list of objects`
		return nil, badBatch(fmt.Sprintf("%s: %v.", rule, strictjson.Explain(err)))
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

func badBatch(detail string) *problem {
	return &problem{kind: &kindBody, detail: detail + " No operations were executed."}
}

func (s *Server) batchTooLarge() *problem {
	return &problem{
		kind: &kindValueSize,
		detail: fmt.Sprintf("The batch body exceeds the limit of %d bytes. No operations were executed.",
			s.maxBatchBytes()),
	}
}

// readBatchBody reads the body and reserves twice its size, to account for the decoded values as
// well.
func (s *Server) readBatchBody(q *keyRequest) ([]byte, *problem) {
	limit := s.maxBatchBytes()
	b := bodyReader{from: &q.body, size: int(q.r.ContentLength), exact: q.r.ContentLength >= 0}
	if b.exact {
		if !s.reserve(q, 2*q.r.ContentLength) {
			return nil, s.bytesOverloaded(q)
		}
	} else {
		b.from = http.MaxBytesReader(q.ResponseWriter, &q.body, limit)
		b.size = int(limit)
		b.reserve = func(n int) bool { return s.reserve(q, int64(n)) }
	}

	body, err := q.receive(&b)
	if err == nil && !b.exact && !s.reserve(q, int64(len(body))) {
		err = errInflightLimit
	}

	var sizeErr *http.MaxBytesError
	switch {
	case err == nil:
		q.bodyRead = true
		return body, nil
	case errors.As(err, &sizeErr):
		return nil, s.batchTooLarge()
	case errors.Is(err, errInflightLimit):
		return nil, s.bytesOverloaded(q)
	default:
		return nil, badBatch(fmt.Sprintf("The request body was cut off or timed out after %s.",
			words.Count(len(body), "byte")))
	}
}

// batch holds the state of a batch request.
type batch struct {
	// clockProblem caches the error from a failed attempt to determine the current time. Later
	// operations that have a TTL fail with it immediately.
	clockProblem *problem

	s   *Server
	q   *keyRequest
	ops []batchOp
	// minimal is true if patches return neither their maps nor contexts.
	minimal bool
}

// batchOp is one operation of a batch.
type batchOp struct {
	op  op // opAdmin if the operation could not be parsed
	key string
	// stored is the name under which the store kept the bucket when the operation was executed.
	stored string
	// problem is set if the operation was rejected before execution. Otherwise, request was
	// executed and result holds its outcome.
	problem *problem
	request coordinator.BatchOp
	result  coordinator.BatchResult
	// token is the content of the operation's context token.
	token openedToken
	// bytesIn is the size of the operation, and bytesOut is the size of the values in its result.
	bytesIn, bytesOut int
}

func (b *batch) respond() *problem {
	doc := client.ResultsDocument{Results: make([]client.ResultDocument, len(b.ops))}
	for i := range b.ops {
		a, o := &doc.Results[i], &b.ops[i]
		switch {
		case o.problem != nil:
			setFailure(a, o.problem)
		case o.result.Err != nil:
			setFailure(a, b.s.problemOf(o.result.Err, o.op.isWrite(), b.q.cluster))
		case o.op == opGet:
			b.setGetResult(a, o, &o.result.Get)
		case o.op == opAdd:
			b.setUpdatedValue(a, o, jsonType[0], fmt.Append(nil, o.result.Put.Count))
		case o.op == opPatch && b.minimal:
			b.setPutResult(a, o, &o.result.Put)
			a.Context = ""
		case o.op == opPatch && b.q.params.typed:
			b.setUpdatedValue(a, o, datatype.TypedMapType, o.result.Put.Document)
		case o.op == opPatch:
			b.setUpdatedValue(a, o, jsonType[0], o.result.Put.Document)
		default:
			b.setPutResult(a, o, &o.result.Put)
		}
		b.s.metrics.countBatched(o.op, a.Status)
	}

	body := mustJSON(doc)
	if !b.s.reserveResponse(b.q, int64(len(body))) {
		return b.s.batchResponseOverloaded(b.q)
	}

	b.s.metrics.countBatchFailure(doc.Results)
	b.recordUsage(doc.Results)

	h := b.q.Header()
	h.Set(hCoordinator, b.s.opts.Name)
	h["Content-Type"] = jsonType
	h["Cache-Control"] = noStore
	h["X-Content-Type-Options"] = noSniff
	h.Set("Content-Length", strconv.Itoa(len(body)))
	if b.minimal {
		h["Preference-Applied"] = returnMinimal
	}

	b.q.WriteHeader(http.StatusOK)
	_, _ = b.q.Write(body) // A write error means that the client has disconnected.
	return nil
}

// batchResponseOverloaded returns the problem for a batch whose response does not fit in
// max_inflight_bytes. The batch's writes have already been executed.
func (s *Server) batchResponseOverloaded(q *keyRequest) *problem {
	p := s.bytesOverloaded(q)
	maybeApplied := true
	p.maybeApplied = &maybeApplied
	p.detail = "This node does not have enough memory available to send the batch's response." +
		writeOutcomeText(true, true)
	return p
}

func setFailure(a *client.ResultDocument, p *problem) {
	a.Status, a.Problem = p.kind.status, p.doc()
}

// setGetResult fills in a with the equivalent of a GET response.
func (b *batch) setGetResult(a *client.ResultDocument, o *batchOp, res *coordinator.GetResult) {
	view := b.s.typedView(&b.q.bucketInfo, res.Object, b.q.params.typed)
	live := view.Live
	b.s.metrics.observeSiblings(len(live))
	seen := view.Context
	a.Context = b.seal(o, view.ContextWithDefaultExpiries(), view.basis)
	a.Replicas = replicaCounts(res.Received-res.Hinted, res.Hinted, res.Required)
	if res.IsPartial() {
		a.PartialRead = b.q.record.Properties.Mode.String()
	}

	for i := range live {
		o.bytesOut += len(live[i].Value)
	}

	switch len(live) {
	case 0:
		setFailure(a, keyNotFound(""))
	case 1:
		a.Status, a.ETag = http.StatusOK, etagOf(seen, view.dots...)
		a.SiblingDocument = &siblingDocs(live)[0]
	default:
		a.Status = http.StatusMultipleChoices
		a.ETag = "W/" + etagOf(seen, view.dots...)
		a.Siblings = siblingDocs(live)
	}
}

// setPutResult fills in a with the equivalent of a PUT or DELETE response.
func (b *batch) setPutResult(a *client.ResultDocument, o *batchOp, res *coordinator.PutResult) {
	a.Status = http.StatusNoContent
	a.Context = b.seal(o, res.Context, res.Basis)
	a.Replicas = replicaCounts(res.Acked, res.Hinted, res.Required)
	a.Coordinator = nodeName(b.q.cluster, res.Coordinator)
	if o.op == opPut && b.q.storesValuesVerbatim() {
		a.ETag = etagOf(res.Context, res.Dot)
	}
}

// setUpdatedValue fills in a with the result of an increment or a patch. It encodes the new value
// in the same way as the result of a get.
func (b *batch) setUpdatedValue(a *client.ResultDocument, o *batchOp, contentType string, value []byte) {
	res := &o.result.Put
	b.setPutResult(a, o, res)
	a.Status = http.StatusOK
	o.bytesOut = len(value)

	a.SiblingDocument = &siblingDocs([]object.Sibling{{
		Dot:         res.Dot,
		ModifiedMS:  res.ModifiedMS,
		ExpiresMS:   o.request.Put.Sibling().ExpiresMS,
		ContentType: contentType,
		Value:       value,
	}})[0]
}

// seal returns the context token that encodes c for the key of o.
func (b *batch) seal(o *batchOp, c version.Vector, basis *object.Basis) string {
	return sealToken(b.q.cluster.Settings.Secret[:], o.stored, o.key, c, basis)
}

// countBatched records one batch operation in the metrics.
func (m *metrics) countBatched(o op, status int) {
	name := o.String()
	if o == opAdmin {
		name = "unknown"
	}
	m.batched.WithLabelValues(name, strconv.Itoa(status)).Inc()
}

// countBatchFailure counts a batch as one failed request for the health findings if any of its
// operations failed. The status of the batch itself is 200 even then.
func (m *metrics) countBatchFailure(results []client.ResultDocument) {
	for i := range results {
		if results[i].Status >= http.StatusInternalServerError {
			m.traffic[traffic.Failed].Add(1)
			return
		}
	}
}

// batchOpNames maps the operation names that a batch accepts to ops.
var batchOpNames = map[client.OpKind]op{"get": opGet, "put": opPut, "delete": opDelete, "add": opAdd, "patch": opPatch}

// opDocument is the JSON form of a batch operation.
type opDocument client.OpDocument

// parse decodes and validates one operation. Apart from JSON errors, it returns the same problems
// as the equivalent single-key request.
func (b *batch) parse(o *batchOp, raw json.RawMessage) (p *problem) {
	o.op = opAdmin
	var doc opDocument
	if err := strictjson.Unmarshal(raw, &doc); err != nil {
		detail := fmt.Sprintf("The operation is not valid: %v.", err)
		if !jsontext.Value(raw).IsValid(jsontext.AllowDuplicateNames(true)) {
			detail += " Send data that is not valid UTF-8 as key_base64 or value_base64."
		}
		return badOperation(detail)
	}

	known, ok := batchOpNames[doc.Op]
	if !ok {
		return withField("op", badOperation(fmt.Sprintf("Unknown op %q: must be get, put, delete, add or patch.",
			truncate(string(doc.Op)))))
	}

	o.op = known
	if name := doc.disallowedField(o.op); name != "" {
		return withField(name,
			badOperation(fmt.Sprintf("The field %s is not allowed in %s.", name, o.op.description())))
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

	c, given, p := b.openContext(&doc, o)
	if p != nil {
		return p
	}

	switch o.op {
	case opGet:
		return b.parseGet(o, c)
	case opAdd:
		return b.parseAdd(o, &doc)
	case opPatch:
		return b.parsePatch(o, &doc, c, given)
	default:
		return b.parseWrite(o, &doc, c, given)
	}
}

func (b *batch) parseGet(o *batchOp, c version.Vector) *problem {
	cons := b.q.consistency()
	if cons.Level == coordinator.LevelAny && cons.R == 0 {
		return badParameter("consistency",
			`Invalid consistency="any": any applies only to writes; a read must use one, two, three, quorum or all.`)
	}

	get := &coordinator.GetRequest{
		Bucket:       o.stored,
		Key:          o.key,
		Consistency:  cons,
		Session:      c,
		AllowPartial: true,
	}
	if b.q.params.writeBack != coordinator.LevelDefault {
		// A write-back can store hints, and a reader must not be able to use up the space for them.
		if p := b.s.checkRights(b.q, opPut, o.key); p != nil {
			return p
		}
		// Set the level before the bucket's defaults are applied, or the bucket's w would override
		// it.
		write := b.q.params.consistency
		write.Level = b.q.params.writeBack
		get.WriteBack = new(write.WithBucketDefaults(b.q.record.Properties))

		// An import must leave a map where strict reads find it.
		get.WriteBack.Strict = get.WriteBack.Strict || b.q.record.Properties.Mode == datatype.Map
	}

	o.request.Get = get
	return nil
}

func (b *batch) parseWrite(o *batchOp, doc *opDocument, c version.Vector, given bool) *problem {
	put := &coordinator.Write{
		Bucket:      o.stored,
		Key:         o.key,
		Consistency: b.q.consistency(),
		If:          b.q.contextCondition(c, given),
	}

	idempotency, p := doc.idempotency()
	if p != nil {
		return p
	}

	sib := &object.Sibling{}
	var requested expiryRequest
	put.Context, put.Basis, put.Scope = c, o.token.basis, scopeOf(o.op, given)

	switch {
	case given && o.op == opDelete && (*doc.Context == "" || *doc.Context == emptyContext):
		return withField("context", badOperation(
			"A delete with an empty context would delete nothing. Omit the context to delete the current values."))
	case o.op == opDelete:
		sib.Tombstone = true
	default:
		if p = b.parseSibling(sib, doc); p != nil {
			return p
		}

		var expires expiry
		if requested, expires, p = b.parseExpiry(o, doc); p != nil {
			return p
		}
		sib.ExpiresMS, sib.IsExpiryDefault = expires.ms, expires.isDefault
	}

	if put.Scope == datatype.SupersedeRead && put.Consistency.Level == coordinator.LevelAny && put.Consistency.R == 0 {
		// Deleting the current values requires a read, and level "any" is valid only for writes.
		put.Consistency.R = 1
	}
	if idempotency != "" {
		if put.Kind, put.Age, p = parseAttempt(b.q); p != nil {
			return p
		}
	}

	put.Op = datatype.Store(*sib)
	opID := operationID(idempotency, b.q.bucket, o.key, c, sib, requested.expiryID())
	put.ID = conditionalOpID(put.If, b.q.writeID(idempotency, opID))
	o.request.Put = put
	return nil
}

// parseAdd parses an increment.
func (b *batch) parseAdd(o *batchOp, doc *opDocument) *problem {
	switch {
	case doc.Delta == nil:
		return withField("delta", badOperation("The field delta is required."))
	case b.q.params.timeout > maxAddTimeout:
		return badParameter("timeout", fmt.Sprintf(
			"Invalid timeout=%q: must be at most %s for a batch with increments. Nothing was added.",
			b.q.params.timeout, maxAddTimeout))
	}

	if p := b.q.checkCounterMode(); p != nil {
		return withField("op", p)
	}

	idempotency, p := doc.idempotency()
	if p != nil {
		return p
	}

	requested, expires, p := b.parseExpiry(o, doc)
	if p != nil {
		return p
	}

	o.request.Put = &coordinator.Write{
		Bucket:      o.stored,
		Key:         o.key,
		Consistency: b.q.consistency(),
		Mutation: datatype.Mutation{
			Op:      &datatype.Add{Delta: *doc.Delta, ExpiresMS: expires.ms},
			Attempt: datatype.Attempt{ID: b.q.addID(idempotency, o.key, *doc.Delta, requested.ttl)},
		},
	}

	return nil
}

// parsePatch parses a patch of a map.
func (b *batch) parsePatch(o *batchOp, doc *opDocument, c version.Vector, given bool) *problem {
	if p := b.q.checkMapMode(); p != nil {
		return withField("op", p)
	}

	switch limit := b.s.valueLimit(b.q); {
	case doc.Patch == nil:
		return withField("patch", badOperation("The field patch is required."))
	case len(doc.Patch) > limit:
		return tooLarge(limit)
	}

	if p := checkPatch(doc.Patch); p != nil {
		return withField("patch", p)
	}

	idempotency, p := doc.idempotency()
	if p != nil {
		return p
	}

	requested, expires, p := b.parseExpiry(o, doc)
	if p != nil {
		return p
	}

	o.request.Put = &coordinator.Write{
		Bucket:      o.stored,
		Key:         o.key,
		Consistency: b.q.consistency(),
		Mutation: datatype.Mutation{
			Op: &datatype.Patch{
				Body:            doc.Patch,
				ExpiresMS:       expires.ms,
				IsExpiryDefault: expires.isDefault,
				Typed:           b.q.params.typed,
				Minimal:         b.minimal,
			},
			Context: c,
			Scope:   scopeOf(opPatch, given),
			Attempt: b.q.patchAttempt(idempotency, o.key, c, doc.Patch, requested.ttl),
		},
	}

	return nil
}

// parseSibling parses the value, content type and metadata of a put into sib.
func (b *batch) parseSibling(sib *object.Sibling, doc *opDocument) (p *problem) {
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

	if sib.Meta, p = doc.metaFields(); p != nil {
		return withField("meta", p)
	}
	return nil
}

// parseExpiry parses the fields ttl and expires_at, and calls [Server.expiryOf]. If the node cannot
// determine the current time, only the first operation waits for it, and later ones fail at once.
func (b *batch) parseExpiry(o *batchOp, doc *opDocument) (r expiryRequest, e expiry, p *problem) {
	if r, p = doc.expiryRequest(); p != nil {
		return r, e, p
	}
	if b.clockProblem != nil && r.expiresMS == 0 && cmp.Or(r.ttl, b.q.record.Properties.TTL) != 0 {
		return r, e, b.clockProblem
	}

	e, err := b.s.expiryOf(b.q.r.Context(), b.q, r, o.token)
	if err != nil {
		b.clockProblem = b.s.problemOf(err, true, b.q.cluster)
		return r, e, b.clockProblem
	}
	return r, e, nil
}

func (d *opDocument) expiryRequest() (expiryRequest, *problem) {
	invalid := func(name, value string, err error) *problem {
		return withField(name, badOperation(fmt.Sprintf("Invalid %s=%q: %s.", name, truncate(value), err)))
	}

	var ps params
	if d.TTL != nil {
		if err := setTTL(nil, &ps, *d.TTL); err != nil {
			return expiryRequest{}, invalid("ttl", *d.TTL, err)
		}
	}
	if d.ExpiresAt != nil {
		if err := setExpiresAt(nil, &ps, *d.ExpiresAt); err != nil {
			return expiryRequest{}, invalid("expires_at", *d.ExpiresAt, err)
		}
	}

	return ps.expiryRequest, nil
}

// openContext returns the context of doc, and sets o.token.
func (b *batch) openContext(doc *opDocument, o *batchOp) (c version.Vector, given bool, p *problem) {
	if doc.Context == nil || *doc.Context == "" || *doc.Context == emptyContext {
		return nil, doc.Context != nil, nil
	}

	opened, err := b.q.openToken(o.op, o.key, *doc.Context)
	if errors.Is(err, replica.ErrGone) {
		return nil, false, b.s.missedDropProblem(b.q, o.op)
	}
	if err != nil {
		return c, false, &problem{
			kind:      &kindContext,
			parameter: "context",
			detail:    "The context field is invalid: " + errorText(err) + ".",
		}
	}

	o.token = opened
	return opened.context, true, nil
}

// disallowedField returns the name of the first field that is set but does not apply to o, or "" if
// there is no such field.
func (d *opDocument) disallowedField(o op) string {
	for _, f := range [...]struct {
		name  string
		given bool
		ops   [numOps]bool
	}{
		{"value", d.Value != nil, putOp},
		{"value_base64", d.ValueBase64 != nil, putOp},
		{"content_type", d.ContentType != nil, putOp},
		{"meta", d.Meta != nil, putOp},
		{"ttl", d.TTL != nil, ttlOps},
		{"expires_at", d.ExpiresAt != nil, putOp},
		{"delta", d.Delta != nil, addOp},
		{"patch", d.Patch != nil, [numOps]bool{opPatch: true}},
		{"context", d.Context != nil, contextOps},
		{"idempotency_key", d.IdempotencyKey != nil, writeOps},
	} {
		if f.given && !f.ops[o] {
			return f.name
		}
	}

	return ""
}

func (d *opDocument) key() (string, *problem) {
	key, p := textOrBase64("key", d.Key, d.KeyBase64)
	switch {
	case p != nil:
		return "", p
	case len(key) == 0 || len(key) > client.MaxKeyBytes:
		return "", withField("key", &problem{
			kind: &kindKey,
			detail: fmt.Sprintf("The key has %d bytes, but must have between 1 and %d.",
				len(key), client.MaxKeyBytes),
		})
	}

	return string(key), nil
}

func (d *opDocument) value() ([]byte, *problem) { return textOrBase64("value", d.Value, d.ValueBase64) }

// textOrBase64 returns the value of a field that can be sent either as text or in base64. Exactly
// one of the two forms must be set.
func textOrBase64(name string, text, encoded *string) ([]byte, *problem) {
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

func (d *opDocument) idempotency() (string, *problem) {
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
func (d *opDocument) metaFields() ([]object.Field, *problem) {
	if len(d.Meta) == 0 {
		return nil, nil
	}

	h := make(http.Header, len(d.Meta))
	for name, value := range d.Meta {
		if !isToken(name) || !isValidHeaderValue(value) {
			return nil, badOperation(fmt.Sprintf(
				"Invalid meta entry %q: the name must be a valid HTTP header name, "+
					"and the value must not contain control characters.",
				truncate(name)))
		}
		h.Add(hMetaPrefix+name, strings.Trim(value, " \t"))
	}

	return metaFields(h)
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

func badOperation(detail string) *problem {
	return &problem{kind: &kindBody, detail: detail + " Other operations in the batch are not affected."}
}

// withField records in p which field of the operation was invalid, and returns p.
func withField(name string, p *problem) *problem {
	p.parameter, p.header = name, ""
	return p
}
