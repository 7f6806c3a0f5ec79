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
	"time"
	"unicode/utf8"

	"starling/client"
	"starling/coordinator"
	"starling/internal/words"
	"starling/store/datatype"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/version"
)

// leastBatchBytes is the bound of a batch's body where values are small.
const leastBatchBytes = 8 << 20

// batchCopies estimates the memory that a batch needs as a multiple of its values' size. Each value
// exists as raw bytes, in base64, and in the JSON document.
const batchCopies = 4

// maxBatchBytes bounds the body of a batch: there is room for the largest object
// in base64. The body and what is decoded from it are held at once.
func (s *Server) maxBatchBytes() int64 {
	return min(max(leastBatchBytes, 2*int64(s.opts.MaxObjectBytes)), s.opts.MaxInflightBytes/2)
}

// admitBatch decides what can be decided of a batch before its body is read.
func (s *Server) admitBatch(q *keyRequest) (p *problem) {
	if q.bucket, p = parseBucketPath(q.r.URL, "/v1/buckets/", "/batch"); p != nil {
		return p
	}
	if p = refused(s.opts.Guard.CheckBucket(&q.caller, q.bucket)); p != nil {
		return p
	}
	switch {
	case crossOrigin.Check(q.r) != nil:
		return &problem{kind: &kindOrigin, detail: "A page of another origin must not write. Nothing was written."}
	case s.opts.Cluster.View() == nil:
		return s.notReady(q.op)
	case s.opts.Batches == nil:
		return notOffered()
	case q.r.ContentLength > s.maxBatchBytes():
		return s.batchTooLarge()
	}
	if p = s.enter(q); p != nil {
		return p
	}
	s.lookUp(q)
	if p = cmp.Or(refuseUnsupported(q.r.Header, q.op), q.readCondition()); p != nil {
		return p
	}
	for _, name := range [...]string{hContext, hIdempotencyKey} {
		if _, ok := q.r.Header[name]; ok {
			return badHeader(name, name+" is about one key: give it with the operation, as context or idempotency_key.")
		}
	}
	q.params.timeout = s.opts.DefaultTimeout
	scope := paramScope{op: q.op, replicas: int(q.cluster.Settings.Replicas), maxTimeout: s.opts.MaxTimeout, mode: q.record.Properties.Mode}
	return scope.parse(q.r.URL.RawQuery, &q.params)
}

// batch carries out a batch: every operation that can be understood, whatever
// becomes of the others.
func (s *Server) batch(q *keyRequest) *problem {
	raws, p := s.readBatch(q)
	if p != nil {
		return p
	}
	rows := min(s.opts.Admission.RowBytes(len(raws)), s.opts.BatchReadBytes)
	if p := s.queue(q, batchCopies*rows); p != nil {
		return p
	}
	b := batch{s: s, q: q, ops: make([]batchOp, len(raws))}
	gone := func(o *batchOp) bool { return errors.Is(o.result.Err, replica.ErrGone) }
	_, p = await(s, q, func(ctx context.Context) (none struct{}, err error) {
		b.carryOut(ctx, raws, func(*batchOp) bool { return true })
		if slices.ContainsFunc(b.ops, func(o batchOp) bool { return gone(&o) }) && s.lookUp(q) {
			b.carryOut(ctx, raws, gone) // once more, in the bucket's next incarnation
		}
		return none, nil
	})
	if p != nil {
		return p
	}
	return b.answer()
}

// carryOut reads the operations that are due, and carries out those that can be
// understood.
func (b *batch) carryOut(ctx context.Context, raws []json.RawMessage, due func(*batchOp) bool) {
	carried := make([]coordinator.BatchOp, 0, len(raws))
	from := make([]*batchOp, 0, len(raws))
	for i, raw := range raws {
		o := &b.ops[i]
		if !due(o) {
			continue
		}
		*o = batchOp{stored: b.q.stored}
		if o.problem = b.parse(o, raw); o.problem == nil {
			carried, from = append(carried, o.carried), append(from, o)
		}
	}
	for i, r := range b.s.opts.Batches.Batch(ctx, carried) {
		from[i].result = r
	}
}

// readBatch reads the document down to its operations.
func (s *Server) readBatch(q *keyRequest) ([]json.RawMessage, *problem) {
	body, p := s.readBatchBody(q)
	if p != nil {
		return nil, p
	}
	if !utf8.Valid(body) {
		return nil, badBatch("The document is not UTF-8: give such keys and values as key_base64 and value_base64.")
	}
	var doc client.BatchDocument[json.RawMessage]
	d := json.NewDecoder(bytes.NewReader(body))
	d.DisallowUnknownFields()
	if err := d.Decode(&doc); err != nil {
		return nil, badBatch(`The body must be one JSON object with the one field "operations", a list of objects: ` + jsonFault(err) + ".")
	}
	if _, err := d.Token(); err != io.EOF {
		return nil, badBatch("There is something after the JSON object.")
	}
	if n := len(doc.Operations); n == 0 || n > client.MaxBatch {
		return nil, badBatch(fmt.Sprintf("The batch has %d operations: 1 to %d are allowed.", n, client.MaxBatch))
	}
	return doc.Operations, nil
}

// jsonFault says what is wrong with JSON, without the names of Go's types.
func jsonFault(err error) string {
	var wrong *json.UnmarshalTypeError
	if errors.As(err, &wrong) {
		return fmt.Sprintf("%s is of type %s", cmp.Or(wrong.Field, "it"), wrong.Value)
	}
	return plainText(err)
}

func badBatch(detail string) *problem {
	return &problem{kind: &kindBody, detail: detail + " Nothing was done."}
}

func (s *Server) batchTooLarge() *problem {
	return &problem{kind: &kindValueSize, detail: fmt.Sprintf("The body of a batch may have at most %d bytes. Nothing was done.", s.maxBatchBytes())}
}

// readBatchBody reads the body and reserves room for it twice: for what it is
// decoded to as well.
func (s *Server) readBatchBody(q *keyRequest) ([]byte, *problem) {
	limit := s.maxBatchBytes()
	b := bodyReader{from: q.r.Body, size: int(q.r.ContentLength), exact: q.r.ContentLength >= 0}
	if b.exact {
		if !s.reserve(q, 2*q.r.ContentLength) {
			return nil, s.crowded(q)
		}
	} else {
		b.from, b.size = http.MaxBytesReader(q.ResponseWriter, q.r.Body, limit), int(limit)
		b.room = func(n int) bool { return s.reserve(q, int64(n)) }
	}
	body, err := q.receive(&b)
	if err == nil && !b.exact && !s.reserve(q, int64(len(body))) {
		err = errNoRoom
	}
	var over *http.MaxBytesError
	switch {
	case err == nil:
		q.bodyRead = true
		return body, nil
	case errors.As(err, &over):
		return nil, s.batchTooLarge()
	case errors.Is(err, errNoRoom):
		return nil, s.crowded(q)
	default:
		return nil, badBatch(fmt.Sprintf("The body ended or stalled after %s, before it was whole.", words.Count(len(body), "byte")))
	}
}

// batch is one batch while it is served.
type batch struct {
	// timeUnknown is the problem of the operations with a TTL, if the node does not know the time.
	timeUnknown *problem

	s   *Server
	q   *keyRequest
	ops []batchOp
}

// batchOp is one operation of a batch.
type batchOp struct {
	op  op // opAdmin where it could not be understood
	key string
	// stored is the name that the bucket's objects were stored under when it was
	// carried out.
	stored string
	// problem, unless nil, is its answer; else carried was done, with this result.
	problem *problem
	carried coordinator.BatchOp
	result  coordinator.BatchResult
}

func (b *batch) answer() *problem {
	doc := client.ResultsDocument{Results: make([]client.ResultDocument, len(b.ops))}
	for i := range b.ops {
		a, o := &doc.Results[i], &b.ops[i]
		switch {
		case o.problem != nil:
			fail(a, o.problem)
		case o.result.Err != nil:
			fail(a, b.s.problemOf(o.result.Err, o.op.write(), b.q.cluster))
		case o.op == opGet:
			b.answerGet(a, o, &o.result.Get)
		case o.op == opAdd:
			b.answerAdd(a, o, &o.result.Put)
		default:
			b.answerPut(a, o, &o.result.Put)
		}
		b.s.metrics.countBatched(o.op, a.Status)
	}
	body := mustJSON(doc)
	if !b.s.holdAnswer(b.q, int64(len(body))) {
		return b.s.crowdedBatch(b.q)
	}
	h := b.q.Header()
	h.Set(hCoordinator, b.s.opts.Name)
	h["Content-Type"] = jsonType
	h["Cache-Control"] = noStore
	h["X-Content-Type-Options"] = noSniff
	h.Set("Content-Length", strconv.Itoa(len(body)))
	b.q.WriteHeader(http.StatusOK)
	_, _ = b.q.Write(body) // a caller who went away cannot be told
	return nil
}

// crowdedBatch is for answers that there is no room for: the writes are done.
func (s *Server) crowdedBatch(q *keyRequest) *problem {
	p := s.crowded(q)
	maybe := true
	p.maybeApplied = &maybe
	p.detail = "There is no room for the answer among those being given." + outcome(true, true)
	return p
}

func fail(a *client.ResultDocument, p *problem) {
	a.Status, a.Problem = p.kind.status, p.doc()
}

// answerGet says what a GET would.
func (b *batch) answerGet(a *client.ResultDocument, o *batchOp, res *coordinator.GetResult) {
	view := b.s.view(&b.q.inBucket, res.Object)
	live := view.Live
	b.s.metrics.found(len(live))
	seen := res.Object.Vector
	a.Context = b.seal(o, seen)
	a.Replicas = replicaCounts(res.Received-res.Hinted, res.Hinted, res.Required)
	switch len(live) {
	case 0:
		fail(a, absent())
	case 1:
		a.Status, a.ETag = http.StatusOK, etagOf(seen, view.made...)
		a.SiblingDocument = &siblingDocs(live)[0]
	default:
		a.Status, a.ETag = http.StatusMultipleChoices, "W/"+etagOf(seen, view.made...)
		a.Siblings = siblingDocs(live)
	}
}

// answerPut says what a PUT or a DELETE would.
func (b *batch) answerPut(a *client.ResultDocument, o *batchOp, res *coordinator.PutResult) {
	a.Status = http.StatusNoContent
	a.Context = b.seal(o, res.Context)
	a.Replicas = replicaCounts(res.Acked, res.Hinted, res.Required)
	a.Coordinator = nodeName(b.q.cluster, res.Coordinator)
	if o.op == opPut && b.q.keeps() {
		a.ETag = etagOf(res.Context, res.Dot)
	}
}

// answerAdd shows the counter as a get does.
func (b *batch) answerAdd(a *client.ResultDocument, o *batchOp, res *coordinator.PutResult) {
	b.answerPut(a, o, res)
	a.Status = http.StatusOK
	a.SiblingDocument = &siblingDocs([]object.Sibling{{
		Dot: res.Dot, ModifiedMS: res.ModifiedMS, ExpiresMS: o.carried.Put.Sibling().ExpiresMS,
		ContentType: jsonType[0], Value: fmt.Append(nil, res.Count),
	}})[0]
}

// seal is the token of c for the key of an operation.
func (b *batch) seal(o *batchOp, c version.Vector) string {
	return sealToken(b.q.cluster.Settings.Secret[:], o.stored, o.key, c)
}

// countBatched counts an operation of a batch.
func (m *metrics) countBatched(o op, status int) {
	name := o.String()
	if o == opAdmin {
		name = "unknown"
	}
	m.batched.WithLabelValues(name, strconv.Itoa(status)).Inc()
}

// batchOpNames are the operations of a batch.
var batchOpNames = map[client.OpKind]op{"get": opGet, "put": opPut, "delete": opDelete, "add": opAdd}

// opDocument is an operation as it is read.
type opDocument client.OpDocument

// parse reads one operation. What is wrong with it is what would be wrong with
// the request for that key alone, or with the document.
func (b *batch) parse(o *batchOp, raw json.RawMessage) (p *problem) {
	o.op = opAdmin
	var doc opDocument
	d := json.NewDecoder(bytes.NewReader(raw))
	d.DisallowUnknownFields()
	if err := d.Decode(&doc); err != nil {
		return badOperation("The operation must be a JSON object of known fields: " + jsonFault(err) + ".")
	}
	known, ok := batchOpNames[doc.Op]
	if !ok {
		return field("op", badOperation(fmt.Sprintf("op %q: allowed are get, put, delete and add.", clip(string(doc.Op)))))
	}
	if o.op = known; replaced(raw, &doc) {
		return badOperation("A string has half of a surrogate pair, which no UTF-8 can hold: give it in base64.")
	}
	if name := doc.foreign(o.op); name != "" {
		return field(name, badOperation(fmt.Sprintf("%s is not for %s.", name, o.op.method())))
	}
	if o.key, p = doc.key(); p != nil {
		return p
	}
	if p = b.s.permit(b.q, o.op, o.key); p != nil {
		return p
	}
	c, given, p := b.openContext(&doc, o.key)
	if p != nil {
		return p
	}
	switch o.op {
	case opGet:
		return b.parseGet(o, c)
	case opAdd:
		return b.parseAdd(o, &doc)
	default:
		return b.parseWrite(o, &doc, c, given)
	}
}

func (b *batch) parseGet(o *batchOp, c version.Vector) *problem {
	cons := b.q.consistency()
	if cons.Level == coordinator.LevelAny && cons.R == 0 {
		return badParameter("consistency", `consistency="any": any is for writes; a read takes one, two, three, quorum or all.`)
	}
	o.carried.Get = &coordinator.GetRequest{Bucket: o.stored, Key: o.key, Consistency: cons, Session: c}
	return nil
}

func (b *batch) parseWrite(o *batchOp, doc *opDocument, c version.Vector, given bool) *problem {
	put := &coordinator.Write{Bucket: o.stored, Key: o.key, Consistency: b.q.consistency(), If: b.q.contextCondition(c, given)}
	idempotency, p := doc.idempotency()
	if p != nil {
		return p
	}
	sib := &object.Sibling{}
	var ttl time.Duration
	if put.Context, put.Scope = c, scopeOf(o.op, given); doc.Replace {
		put.Scope = datatype.SupersedeRead
	}
	switch {
	case doc.Replace && given:
		return field("replace", badOperation("replace and context are both given."))
	case given && len(c) == 0 && o.op == opDelete:
		return field("context", badOperation("A delete by somebody who has seen nothing would delete nothing: leave context out to delete what is there."))
	case o.op == opDelete:
		sib.Tombstone = true
	default:
		if ttl, p = b.parseSibling(sib, doc); p != nil {
			return p
		}
	}
	if put.Scope == datatype.SupersedeRead && put.Consistency.Level == coordinator.LevelAny && put.Consistency.R == 0 {
		put.Consistency.R = 1 // as for a single delete
	}
	if idempotency != "" {
		if put.Run, put.Age, p = runOf(b.q); p != nil {
			return p
		}
	}
	put.Op, put.ID = datatype.Store(*sib), under(put.If, operationID(idempotency, b.q.bucket, o.key, c, sib, ttl))
	o.carried.Put = put
	return nil
}

// parseAdd reads an increment.
func (b *batch) parseAdd(o *batchOp, doc *opDocument) *problem {
	switch {
	case doc.Delta == nil:
		return field("delta", badOperation("There is no delta."))
	case b.q.params.timeout > maxAddTimeout:
		return badParameter("timeout", fmt.Sprintf("timeout=%q: a batch with increments may take %s at most. Nothing was added.", b.q.params.timeout, maxAddTimeout))
	}
	if p := b.q.uncounted(); p != nil {
		return field("op", p)
	}
	idempotency, p := doc.idempotency()
	if p != nil {
		return p
	}
	ttl, p := doc.ttl()
	if p != nil {
		return p
	}
	expiresMS, p := b.expiresMS(ttl)
	if p != nil {
		return p
	}
	o.carried.Put = &coordinator.Write{
		Bucket: o.stored, Key: o.key, Consistency: b.q.consistency(),
		Mutation: datatype.Mutation{
			Op:      &datatype.Add{Delta: *doc.Delta, ExpiresMS: expiresMS},
			Attempt: datatype.Attempt{ID: addID(idempotency, b.q.bucket, o.key, *doc.Delta, ttl)},
		},
	}
	return nil
}

// parseSibling reads what is to be stored.
func (b *batch) parseSibling(sib *object.Sibling, doc *opDocument) (ttl time.Duration, p *problem) {
	if sib.Value, p = doc.value(); p != nil {
		return 0, p
	}
	h := http.Header{}
	if doc.ContentType != nil {
		h.Set("Content-Type", strings.Trim(*doc.ContentType, " \t"))
	}
	if sib.ContentType, p = contentType(h); p != nil || !plainHeader(sib.ContentType) {
		if p == nil {
			p = badOperation("content_type has a control character.")
		}
		return 0, field("content_type", p)
	}
	if p = b.s.oversized(b.q, sib); p != nil {
		return 0, p
	}
	if p = b.q.unfit(sib.Value); p != nil {
		return 0, field("value", p)
	}
	if sib.Meta, p = doc.metaFields(); p != nil {
		return 0, field("meta", p)
	}
	if ttl, p = doc.ttl(); p != nil {
		return 0, p
	}
	sib.ExpiresMS, p = b.expiresMS(ttl)
	return ttl, p
}

// expiresMS is [Server.expiresMS] for one operation. If the node does not know the time, only the
// first operation waits to find out.
func (b *batch) expiresMS(ttl time.Duration) (int64, *problem) {
	if b.timeUnknown != nil && cmp.Or(ttl, b.q.record.Properties.TTL) != 0 {
		return 0, b.timeUnknown
	}
	ms, err := b.s.expiresMS(b.q.r.Context(), b.q, ttl)
	if err != nil {
		b.timeUnknown = b.s.problemOf(err, true, b.q.cluster)
		return 0, b.timeUnknown
	}
	return ms, nil
}

func (d *opDocument) ttl() (time.Duration, *problem) {
	var ps params
	if d.TTL == nil {
		return 0, nil
	}
	if err := setTTL(nil, &ps, *d.TTL); err != nil {
		return 0, field("ttl", badOperation(fmt.Sprintf("ttl=%q: %s.", clip(*d.TTL), err)))
	}
	return ps.ttl, nil
}

func (b *batch) openContext(doc *opDocument, key string) (c version.Vector, given bool, p *problem) {
	if doc.Context == nil || *doc.Context == "" || *doc.Context == seenNothing {
		return nil, doc.Context != nil, nil
	}
	c, err := b.q.openToken(key, *doc.Context)
	if err != nil {
		return c, false, &problem{kind: &kindContext, parameter: "context", detail: "context: " + plainText(err) + "."}
	}
	return c, true, nil
}

// foreign is the name of a field that the operation does not take; "" for none.
func (d *opDocument) foreign(o op) string {
	for _, f := range [...]struct {
		name  string
		given bool
		ops   [ops]bool
	}{
		{"value", d.Value != nil, putOp},
		{"value_base64", d.ValueBase64 != nil, putOp},
		{"content_type", d.ContentType != nil, putOp},
		{"meta", d.Meta != nil, putOp},
		{"ttl", d.TTL != nil, ttlOps},
		{"delta", d.Delta != nil, addOp},
		{"context", d.Context != nil, contextOps},
		{"replace", d.Replace, putOp},
		{"idempotency_key", d.IdempotencyKey != nil, writeOps},
	} {
		if f.given && !f.ops[o] {
			return f.name
		}
	}
	return ""
}

func (d *opDocument) key() (string, *problem) {
	key, p := oneOf("key", d.Key, d.KeyBase64)
	switch {
	case p != nil:
		return "", p
	case len(key) == 0 || len(key) > client.MaxKeyBytes:
		return "", field("key", &problem{kind: &kindKey, detail: fmt.Sprintf("The key has %d bytes; 1 to %d are allowed.", len(key), client.MaxKeyBytes)})
	}
	return string(key), nil
}

func (d *opDocument) value() ([]byte, *problem) { return oneOf("value", d.Value, d.ValueBase64) }

// oneOf is a field that is given as text or in base64.
func oneOf(name string, text, encoded *string) ([]byte, *problem) {
	switch {
	case text == nil && encoded == nil:
		return nil, field(name, badOperation(fmt.Sprintf("There is no %s and no %s_base64.", name, name)))
	case text != nil && encoded != nil:
		return nil, field(name, badOperation(fmt.Sprintf("%s and %s_base64 are both given.", name, name)))
	case text != nil:
		return []byte(*text), nil
	}
	b, err := base64.StdEncoding.Strict().DecodeString(*encoded)
	if err != nil {
		return nil, field(name+"_base64", badOperation(fmt.Sprintf("%s_base64 is not base64 (RFC 4648, with padding).", name)))
	}
	return b, nil
}

func (d *opDocument) idempotency() (string, *problem) {
	if d.IdempotencyKey == nil {
		return "", nil
	}
	v, p := idempotencyKey(http.Header{hIdempotencyKey: {*d.IdempotencyKey}})
	if p != nil {
		return "", field("idempotency_key", p)
	}
	return v, nil
}

// metaFields are those that the same names and values as headers would give.
func (d *opDocument) metaFields() ([]object.Field, *problem) {
	if len(d.Meta) == 0 {
		return nil, nil
	}
	h := make(http.Header, len(d.Meta))
	for name, value := range d.Meta {
		if !isToken(name) || !plainHeader(value) {
			return nil, badOperation(fmt.Sprintf("meta %q: a name is a header token, and a value has no control characters.", clip(name)))
		}
		h.Add(hMetaPrefix+name, strings.Trim(value, " \t"))
	}
	return metaFields(h)
}

// plainHeader says whether a header can have this value.
func plainHeader(v string) bool {
	for i := range len(v) {
		if v[i] < ' ' && v[i] != '\t' || v[i] == 0x7f {
			return false
		}
	}
	return true
}

// replaced says whether decoding put U+FFFD where the document has something
// else, which would store another key or value than the caller's.
func replaced(raw json.RawMessage, doc *opDocument) bool {
	const mark = "\uFFFD"
	if !bytes.Contains(raw, []byte(`\u`)) {
		return false
	}
	n := 0
	for _, s := range [...]*string{doc.Key, doc.Value, doc.ContentType} {
		if s != nil {
			n += strings.Count(*s, mark)
		}
	}
	for _, v := range doc.Meta {
		n += strings.Count(v, mark)
	}
	return n > bytes.Count(raw, []byte(mark))+bytes.Count(bytes.ToLower(raw), []byte(`\ufffd`))
}

func badOperation(detail string) *problem {
	return &problem{kind: &kindBody, detail: detail + " The other operations are not concerned."}
}

// field says which field of an operation a problem is about.
func field(name string, p *problem) *problem {
	p.parameter, p.header = name, ""
	return p
}
