package httpapi

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"

	"starling/client"
	"starling/coordinator"
	"starling/coordinator/admit"
	"starling/ring"
	"starling/server/health/top"
	"starling/server/httpapi/gate"
	"starling/server/httpapi/internal/op"
	"starling/server/httpapi/internal/problem"
	"starling/server/httpapi/internal/wire"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/strictjson"
)

// A transaction uses the code of batches to parse its operations and to encode their results. Each
// operation has its own keyRequest, because each may name another bucket.

// admitTransaction performs the checks on a transaction that do not need its body.
func (s *Server) admitTransaction(q *keyRequest) (p *problem.Problem) {
	if p = s.checkOperationsRequest(q, "/transaction", transactionTooLarge); p != nil {
		return p
	}
	if p = q.enter(); p != nil {
		return p
	}

	for _, name := range [...]string{hContext, hIfMatch, hIfNoneMatch} {
		if _, ok := q.r.Header[name]; ok {
			return problem.BadHeader(name, name+" applies to a single key and cannot be used with a transaction. "+
				"Set context, if_match or if_none_match on each operation instead.")
		}
	}

	s.resolveBucket(q)
	return cmp.Or(q.checkTransactional(), rejectUnsupportedHeaders(q.r.Header, q.op), s.parseParams(q, nil))
}

// checkTransactional rejects a bucket that cannot take part in a transaction.
func (q *keyRequest) checkTransactional() *problem.Problem {
	if p := q.checkWritable(op.Transaction); p != nil || q.bucket.IsLinearizable() {
		return p
	}

	found := fmt.Sprint("has conflicts=", q.bucket.Mode)
	if !q.bucket.Declared {
		found = "has not been declared"
	}

	return problem.KindInvalidValue.Newf(
		"Transactions require buckets with conflicts=linearizable, but %s %s. Check the name, or create a bucket "+
			`with "starling bucket create NAME --conflicts linearizable". Nothing was written.`,
		q.bucket.Name, found)
}

func transactionTooLarge(limit int) *problem.Problem {
	return problem.KindValueSize.Newf(
		"The transaction's body exceeds the limit of %d bytes. Nothing was written.", limit)
}

// transaction holds the state of a transaction request.
type transaction struct {
	s   *Server
	q   *keyRequest
	ops []transactionOp
	// call has the idempotency key and the age of the request.
	call    writeRequest
	request coordinator.Transaction
}

// transactionOp is one operation of a transaction.
type transactionOp struct {
	batchOp
	// batch has the operation's bucket.
	batch   batch
	doc     opDocument
	raw     json.RawMessage
	isCheck bool
}

func (o *transactionOp) writes() bool { return o.doc.Op != client.OpGet && !o.isCheck }

// transact executes a transaction.
func (s *Server) transact(q *keyRequest) *problem.Problem {
	t := &transaction{s: s, q: q, call: writeRequest{keyOp: &q.keyOp}}
	if p := t.read(); p != nil {
		return p
	}
	if p := q.queue(t.work()); p != nil {
		return p
	}

	type outcome struct {
		coordinator.TransactionResult
		problem *problem.Problem
	}
	out, p := await(s, q, func(ctx context.Context) (out outcome, _ error) {
		if out.problem = t.parse(ctx); out.problem == nil {
			var err error
			out.TransactionResult, err = s.opts.Transactions.Transact(ctx, t.request)
			out.problem = t.problemOf(err, out.Results)
		}
		return out, nil
	})
	if p != nil {
		return p
	}

	if out.problem == nil {
		out.problem = t.respond(out.TransactionResult)
	}
	t.recordUsage(out.problem)
	return out.problem
}

// read reads the headers and the body, and decodes the operations.
func (t *transaction) read() (p *problem.Problem) {
	q := t.q
	if t.call.idempotencyKey, p = idempotencyKey(q.r.Header); p != nil {
		return p
	}
	if p = t.call.parseAge(q.r.Header); p != nil {
		return p
	}

	body, p := q.Receive(int(t.s.maxBatchBytes()), 2, transactionTooLarge, "Nothing was written.")
	if p != nil {
		return p
	}

	raws, count, err := splitBatch(body)
	switch {
	case err != nil:
		return problem.KindBody.Newf("%s: %v. Nothing was written.", operationsRule, strictjson.Explain(err))
	case count == 0 || count > client.MaxTransaction:
		return problem.KindBody.Newf(
			"The transaction has %d operations, but must have between 1 and %d. Nothing was written.",
			count, client.MaxTransaction)
	}

	t.ops = make([]transactionOp, len(raws))
	for i, raw := range raws {
		if p := t.decode(&t.ops[i], raw); p != nil {
			return inOperation(i, p)
		}
	}

	q.isWrite = slices.ContainsFunc(t.ops, func(o transactionOp) bool { return o.writes() })
	return nil
}

func (t *transaction) decode(o *transactionOp, raw json.RawMessage) *problem.Problem {
	var doc client.TransactionOpDocument
	if p := decodeOperation(raw, &doc); p != nil {
		return p
	}

	name := t.q.bucket.Name
	if doc.Bucket != nil {
		name = *doc.Bucket
	}

	switch _, isBatchOp := batchOpNames[doc.Op]; {
	case !isBatchOp && doc.Op != client.OpCheck:
		return withField("op", badOperation(fmt.Sprintf(
			"Unknown op %q: must be put, delete, add, patch, check or get.", problem.Truncate(string(doc.Op)))))
	case !wire.ValidBucket(name):
		return withField("bucket", problem.KindBucket.Newf("The bucket name %q is not valid.", problem.Truncate(name)))
	case doc.IdempotencyKey != nil:
		return withField("idempotency_key", badOperation(
			"A transaction has one idempotency key for all its operations. Send it as the header "+hIdempotencyKey+
				", or with --idempotency-key."))
	}

	q := t.q
	own := &keyRequest{r: q.r, caller: q.caller, cluster: q.cluster, params: q.params, start: q.start}
	own.bucket = q.cluster.Buckets.Resolve(name)

	*o = transactionOp{doc: opDocument(doc.OpDocument), raw: raw, isCheck: doc.Op == client.OpCheck}
	o.batch = batch{s: t.s, q: own, minimal: prefersReturn(q.r.Header, "minimal")}
	o.stored, o.bytesIn = own.bucket.Stored, len(raw)
	return nil
}

// inOperation makes the problem of operation i describe the whole transaction.
func inOperation(i int, p *problem.Problem) *problem.Problem {
	detail := strings.TrimSuffix(p.Detail, unaffectedText)
	if !strings.Contains(detail, "Nothing was") {
		detail += " Nothing was written."
	}

	p.Detail = fmt.Sprintf("Operation %d: %s", i, detail)
	return p
}

// stepsPerWrite is the cost of a key in a transaction that writes, as a number of single writes.
const stepsPerWrite = 2

// work returns the work for which the transaction queues.
func (t *transaction) work() admit.Work {
	n, opts := len(t.ops), &t.s.opts
	rows := min(opts.Admission.BucketRowBytes(t.q.bucket.Name, n), opts.BatchReadBytes)
	work := admit.Work{Kind: admit.Read, Keys: n, Bytes: batchCopies * rows}

	if i := slices.IndexFunc(t.ops, func(o transactionOp) bool { return o.writes() }); i >= 0 {
		work.Kind, work.Keys = admit.Write, stepsPerWrite*n
		work.SerialKey, _ = t.ops[i].doc.key()
	}
	return work
}

// parse authorizes and validates all operations, and builds t.request.
func (t *transaction) parse(ctx context.Context) *problem.Problem {
	q := t.q
	seen := make(map[register.Key]int, len(t.ops))

	for i := range t.ops {
		o := &t.ops[i]
		operation, p := t.parseOperation(ctx, o)
		if p != nil {
			return inOperation(i, p)
		}

		key := register.Key{Bucket: operation.Bucket, Name: operation.Key}
		if first, isRepeated := seen[key]; isRepeated {
			return inOperation(i, withField("key", badOperation(fmt.Sprintf(
				"The key %q is also in operation %d, but a key may appear only once in a transaction. "+
					"A write can have conditions of its own, and a patch can make several edits.",
				problem.Truncate(key.Name), first))))
		}

		seen[key] = i
		t.request.Operations = append(t.request.Operations, operation)
	}

	if !q.isWrite {
		t.request.Hold = t.limitReads()
		return nil
	}

	t.request.ID, t.request.Token = t.chooseIDs()
	t.request.Kind, t.request.Age = t.call.attempt(q.start, true)
	t.request.WindowEnd, t.request.FirstSentMS, t.request.HasNewStamp = q.windowEnd, q.firstSentMS, q.hasNewStamp
	return nil
}

func (t *transaction) parseOperation(
	ctx context.Context, o *transactionOp,
) (operation coordinator.Operation, p *problem.Problem) {
	own := o.batch.q
	if p = gate.AuthProblem(t.s.opts.Guard.CheckBucket(&own.caller, own.bucket.Name)); p != nil {
		return operation, p
	}
	if p = own.checkTransactional(); p != nil {
		return operation, p
	}

	switch {
	case o.isCheck:
		return t.parseCheck(o)
	case o.doc.Op == client.OpGet && t.q.isWrite:
		return operation, withField("op", badOperation(
			"A transaction that writes cannot contain a get. Read the keys first, and add a check of each ETag."))
	}

	if p = o.batch.parseDocument(ctx, &o.batchOp, &o.doc, o.raw); p != nil {
		return operation, p
	}

	operation = coordinator.Operation{Bucket: o.stored, Key: o.key, IsGet: o.op == op.Get}
	if w := o.request.Put; w != nil {
		operation.Op, operation.If = w.Op, w.If
	}
	return operation, nil
}

// parseCheck parses an operation that has the conditions of a write, but only reads its key.
func (t *transaction) parseCheck(o *transactionOp) (operation coordinator.Operation, p *problem.Problem) {
	b, doc := &o.batch, &o.doc
	o.op = op.Patch // It allows all fields of a check.

	name := doc.disallowedField(op.Patch)
	if doc.TTL != nil || doc.InitialTTL != nil {
		name = "ttl"
	}

	switch {
	case name != "":
		return operation, withField(name, badOperation("The field "+name+" is not allowed in a check."))
	case doc.Context == nil && doc.IfMatch == nil && doc.IfNoneMatch == nil && doc.Patch == nil:
		return operation, badOperation("A check needs if_match, if_none_match, context, or a patch with tests.")
	}

	if o.key, p = doc.key(); p != nil {
		return operation, p
	}
	if p = cmp.Or(t.s.checkRights(b.q, op.Get, o.key), b.openContext(doc, &o.batchOp)); p != nil {
		return operation, p
	}
	if p = b.parseCondition(&o.keyOp, doc, o.raw); p != nil {
		return operation, p
	}

	o.write.keyOp = &o.keyOp
	operation = coordinator.Operation{Bucket: o.stored, Key: o.key, If: o.registerCondition(), IsCheck: true}
	if doc.Patch == nil {
		return operation, nil
	}

	if o.write.content.Value, p = b.parsePatch(doc); p == nil && !hasOnlyTests(doc.Patch) {
		p = withField("patch", badOperation(`The patch of a check must be a list of only "test" and "test-absent" `+
			`operations, such as [{"op":"test","path":"/state","value":"open"}].`))
	}
	operation.Op = &datatype.Patch{Body: o.write.content.Value, Minimal: true}
	return operation, p
}

// hasOnlyTests reports whether a valid patch has at least one test, and no edit.
func hasOnlyTests(patch []byte) bool {
	type step struct{ Op string }
	var steps []step
	isEdit := func(s step) bool { return s.Op != "test" && s.Op != "test-absent" }
	return json.Unmarshal(patch, &steps) == nil && len(steps) > 0 && !slices.ContainsFunc(steps, isEdit)
}

var errReadLimit = errors.New("httpapi: the values of a transaction exceed the limit")

// limitReads returns the function that limits the total size of the values.
func (t *transaction) limitReads() func(int) error {
	var total atomic.Int64
	return func(bytes int) error {
		if total.Add(int64(bytes)) > t.readLimit() {
			return errReadLimit
		}
		return nil
	}
}

func (t *transaction) readLimit() int64 {
	return max(cmp.Or(t.s.opts.BatchReadBytes, coordinator.MaxBatchReadBytes), 2*int64(t.s.opts.MaxObjectBytes))
}

// problemOf converts the error of the transaction, which may be nil.
func (t *transaction) problemOf(err error, results []coordinator.BatchResult) *problem.Problem {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, errReadLimit):
		return problem.KindValueSize.Newf(
			"The values exceed the limit of %d bytes for one transaction. Read fewer keys at once.", t.readLimit())
	case !errors.Is(err, coordinator.ErrRefused):
		return t.s.gate.ProblemOf(err, t.q.isWrite)
	}

	// A failed condition is an expected outcome, so any other error determines the status.
	kind := problem.KindCondition
	var failures []client.FailedOperation
	for i, r := range results {
		if r.Err == nil {
			continue
		}

		// The anchor remembers a refusal, but not the operation that has caused it.
		if found, ok := errors.AsType[*coordinator.ConditionError](r.Err); ok && found.IsRepeated {
			return t.s.gate.ProblemOf(register.ErrCallEnded, t.q.isWrite)
		}

		p := t.s.gate.ProblemOf(r.Err, t.q.isWrite)
		if kind == problem.KindCondition {
			kind = p.Kind
		}

		doc := p.Doc()
		failures = append(failures, client.FailedOperation{
			Index:     i,
			Type:      doc.Type,
			Detail:    strings.Replace(doc.Detail, " Nothing was written.", "", 1),
			ETag:      doc.ETag,
			Fence:     doc.Fence,
			Condition: doc.Condition,
		})
	}

	p := kind.New(t.describeFailures(failures))
	p.Failures = failures
	return p
}

// maxDescribedFailures limits the operations that the detail of a refusal describes.
const maxDescribedFailures = 3

func (t *transaction) describeFailures(failures []client.FailedOperation) string {
	var b strings.Builder
	b.WriteString("The transaction was refused, and nothing was written.")

	for _, f := range failures[:min(len(failures), maxDescribedFailures)] {
		o := &t.ops[f.Index]
		fmt.Fprintf(&b, " Operation %d, on %q in %s: %s",
			f.Index, problem.Truncate(o.key), o.batch.q.bucket.Name, f.Detail)
	}
	if len(failures) > maxDescribedFailures {
		fmt.Fprintf(&b, " In total, %d operations have failed.", len(failures))
	}
	return b.String()
}

func (t *transaction) respond(res coordinator.TransactionResult) *problem.Problem {
	doc := client.TransactionResultsDocument{Repeated: res.IsRepeated}
	doc.Results = make([]client.ResultDocument, len(t.ops))
	for i := range t.ops {
		if o := &t.ops[i]; o.isCheck {
			doc.Results[i].Status = http.StatusNoContent
		} else {
			o.result = res.Results[i]
			o.batch.setResult(&doc.Results[i], &o.batchOp)
		}
	}

	// The results of writes are sent even if they exceed the limit, because they have been applied.
	q, body := t.q, wire.MustJSON(doc)
	if !q.ReserveResponse(int64(len(body))) && !q.isWrite {
		return q.BytesOverloaded()
	}

	(&batch{s: t.s, q: q, minimal: t.ops[0].batch.minimal}).setHeaders()
	wire.WriteBody(q, http.StatusOK, wire.JSONType, body)
	return nil
}

// recordUsage attributes each operation to its own bucket and key, in place of the request. p is
// nil if the transaction has succeeded.
func (t *transaction) recordUsage(p *problem.Problem) {
	if len(t.request.Operations) < len(t.ops) { // The caller may lack the rights on some keys.
		return
	}

	t.q.isUsageRecorded = true
	for i := range t.ops {
		o := &t.ops[i]
		b := &o.batch.q.bucket
		t.s.opts.Top.Record(top.Request{
			Tenant:       admit.Tenant{User: t.q.caller.User, Bucket: b.Name},
			PartitionKey: ring.PartitionPrefix(o.key, b.PartitionDelimiter),
			Write:        o.writes(),
			Failed:       p != nil && p.Kind.Status >= http.StatusInternalServerError,
			OverQuota:    isOverQuota(p),
			BytesIn:      o.bytesIn,
			BytesOut:     o.bytesOut,
			Duration:     t.q.elapsed(),
		}, []byte(o.key))
	}
}
