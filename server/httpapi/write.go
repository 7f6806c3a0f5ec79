package httpapi

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"starling/client"
	"starling/coordinator"
	"starling/internal/words"
	"starling/ring"
	"starling/server/httpapi/internal/op"
	"starling/server/httpapi/internal/problem"
	"starling/server/httpapi/internal/wire"
	"starling/store/datatype"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/strictjson"
	"starling/store/version"
)

// write handles a put, delete, increment or patch of a key.
func (s *Server) write(q *keyRequest) *problem.Problem {
	w := &writeRequest{keyOp: &q.keyOp, expiry: q.params.expiryRequest}
	if p := s.parseWrite(q, w); p != nil {
		return p
	}

	// The write is built for each attempt, because retryAfterDrop may change the bucket's mode and
	// empty the context. Its ID then equals the ID of a retry that the client sends after the drop.
	res, p := await(s, q, func(ctx context.Context) (coordinator.PutResult, error) {
		if q.checkMode(q.op) != nil || w.hasGuard() && !q.bucket.IsLinearizable() {
			return coordinator.PutResult{}, replica.ErrGone
		}

		write, err := s.buildWrite(ctx, q, w)
		if err != nil {
			return coordinator.PutResult{}, err
		}
		return s.opts.KV.Put(ctx, write)
	})
	if p != nil {
		return p
	}

	s.respondWrite(q, w, &res)
	return nil
}

// parseWrite reads the headers and the body of a single write into w.
func (s *Server) parseWrite(q *keyRequest, w *writeRequest) (p *problem.Problem) {
	h := q.r.Header
	if w.idempotencyKey, p = idempotencyKey(h); p != nil {
		return p
	}

	switch q.op {
	case op.Put:
		p = s.readSibling(q, &w.content)
	case op.Add:
		p = q.readAdd(w)
	case op.Patch:
		w.typed, w.minimal = acceptsTypedMap(h) && !q.bucket.IsLinearizable(), prefersReturn(h, "minimal")
		w.content.Value, p = s.readPatch(q)
	}

	return cmp.Or(p, w.parseAge(h))
}

// readSibling reads the content type, metadata and value of a put into sib. It validates the
// headers before reading the body.
func (s *Server) readSibling(q *keyRequest, sib *object.Sibling) (p *problem.Problem) {
	if sib.ContentType, p = contentType(q.r.Header); p != nil {
		return p
	}
	if sib.Meta, p = requestMeta(q.r.Header); p != nil {
		return p
	}
	if sib.Value, p = s.readBody(q, s.bodyLimit(q, sib.ContentType)); p != nil {
		return p
	}
	if p = s.checkValueSize(q, sib); p != nil {
		return p
	}

	return q.checkValue(sib.Value)
}

// readBody reserves memory for the request body and reads it. The returned slice is not pooled,
// because the store may retain it.
func (s *Server) readBody(q *keyRequest, limit int) ([]byte, *problem.Problem) {
	r := q.r
	if !r.ProtoAtLeast(1, 1) && r.ContentLength == 0 && r.Header.Get("Content-Length") == "" {
		return nil, problem.KindLength.New(
			"An HTTP/1.0 PUT requires a Content-Length header, because an empty value cannot otherwise be " +
				"distinguished from a missing one.")
	}
	if r.ContentLength > int64(limit) {
		return nil, tooLarge(limit)
	}

	return q.Receive(limit, 1, tooLarge, "Nothing was written.")
}

func tooLarge(limit int) *problem.Problem {
	return problem.KindValueSize.Newf("The value exceeds the limit of %d bytes. Nothing was written.", limit)
}

// A writeResult holds what a client learns about a write, from headers or from a batch's result.
type writeResult struct {
	replicas, coordinator string
	// token is empty for a minimal patch, and etag unless the client knows the stored value.
	token, etag string
}

// describeWrite returns the result of w in the bucket with the given stored name.
func (q *keyRequest) describeWrite(w *writeRequest, stored string, res *coordinator.PutResult) writeResult {
	r := writeResult{
		replicas:    replicaCounts(res.Acked, res.Hinted, res.Required),
		coordinator: problem.NodeName(q.cluster, res.Coordinator),
	}

	if !w.minimal {
		r.token = sealToken(q.cluster.Settings.Secret[:], stored, w.key, res.Context, res.Basis)
	}
	if w.op == op.Put && q.storesValuesVerbatim() || q.bucket.IsLinearizable() && res.Fence != 0 && !w.minimal {
		r.etag = etagOf(res.Context, res.Dot)
	}
	return r
}

// respondWrite responds with 200 and a count, a map or a receipt, or otherwise with 204.
func (s *Server) respondWrite(q *keyRequest, w *writeRequest, res *coordinator.PutResult) {
	r := q.describeWrite(w, q.bucket.Stored, res)
	h := q.Header()
	set := wire.HeaderSetter(make([]string, 0, 4))
	set.Add(h, hReplicas, r.replicas)
	set.Add(h, hCoordinator, r.coordinator)

	if r.token != "" {
		set.Add(h, hContext, r.token)
		h["Cache-Control"] = wire.NoStore
	}
	if r.etag != "" {
		set.Add(h, "Etag", r.etag)
		wire.SetFence(h, res.Fence)
	}

	switch {
	case w.op == op.Add:
		wire.WriteJSON(q, http.StatusOK, client.CountDocument{
			KeyName:     wire.KeyName(q.bucket.Name, q.key),
			Value:       res.Count,
			Dot:         dotText(res.Dot),
			Acked:       res.Acked,
			Hinted:      res.Hinted,
			Required:    res.Required,
			Coordinator: r.coordinator,
		})
	case w.minimal:
		h["Preference-Applied"] = returnMinimal
		q.WriteHeader(http.StatusNoContent)
	case w.op == op.Patch:
		// Count the response against the limit on in-flight bytes. Send it even if it exceeds that
		// limit, because the patch has already been applied.
		_ = q.ReserveResponse(int64(len(res.Document)))
		wire.WriteBody(q, http.StatusOK, w.resultType(), res.Document)
	case w.op == op.Put && prefersReturn(q.r.Header, "representation"):
		h.Set("Preference-Applied", "return=representation")
		wire.WriteJSON(q, http.StatusOK, q.receipt(res, r))
	default:
		q.WriteHeader(http.StatusNoContent)
	}
}

// resultType returns the content type of the value that an increment or a patch returns.
func (w *writeRequest) resultType() string {
	if w.typed {
		return datatype.TypedMapType
	}
	return wire.JSONType
}

func (q *keyRequest) receipt(res *coordinator.PutResult, result writeResult) client.Receipt {
	doc := client.Receipt{
		KeyName:     wire.KeyName(q.bucket.Name, q.key),
		Dot:         dotText(res.Dot),
		Context:     result.token,
		Modified:    wire.TimeOf(res.ModifiedMS),
		Acked:       res.Acked,
		Hinted:      res.Hinted,
		Required:    res.Required,
		Coordinator: result.coordinator,
		Replicas:    make([]client.ReplicaReceipt, len(res.Replicas)),
	}

	for i, r := range res.Replicas {
		doc.Replicas[i] = client.ReplicaReceipt{Node: problem.NodeName(q.cluster, r.Node), Outcome: r.Outcome.String()}
		if r.Holder != (ring.NodeID{}) {
			doc.Replicas[i].Holder = problem.NodeName(q.cluster, r.Holder)
		}
	}

	return doc
}

func dotText(d version.Dot) string {
	if d == (version.Dot{}) {
		return ""
	}
	return d.String()
}

const (
	// addSuffix follows the key in the path of an increment.
	addSuffix = "/add"
	// maxAddBytes is the size limit of an increment's body.
	maxAddBytes = 1 << 10
	// maxAddTimeout is the maximum timeout that an increment request may specify. It is short
	// because all attempts must end within datatype.DedupWindowMS.
	maxAddTimeout = 10 * time.Second
)

// addHandler returns the handler for POST requests to a key. It serves counter increments, whose
// path ends in "/add", and rejects all other requests.
func (s *Server) addHandler() http.HandlerFunc {
	add := s.valueHandler(op.Add, s.admitAdd, s.write)
	reject := s.Admin.Public(s.unrouted)
	return func(w http.ResponseWriter, r *http.Request) {
		if isAdd(wire.RawPath(r.URL)) {
			add(w, r)
			return
		}
		reject(w, r)
	}
}

// isAdd reports whether path is the path of an increment, that is, a key followed by addSuffix.
func isAdd(path string) bool {
	_, key, _ := strings.Cut(path, "/keys/")
	return strings.HasSuffix(key, addSuffix)
}

// admitAdd performs the checks on an increment that do not need its body.
func (s *Server) admitAdd(q *keyRequest) *problem.Problem {
	u := *q.r.URL
	u.RawPath = strings.TrimSuffix(wire.RawPath(&u), addSuffix)
	return s.admitKey(q, &u)
}

// checkMode rejects an increment or a patch in a bucket whose mode does not support it.
func (q *keyRequest) checkMode(o op.Kind) *problem.Problem {
	if q.bucket.IsLinearizable() {
		return nil
	}

	switch o {
	case op.Add:
		return q.requireMode(datatype.Counter, "Increments", "added")
	case op.Patch:
		return q.requireMode(datatype.Map, "Patches", "written")
	}
	return nil
}

// requireMode rejects a request unless the bucket has the mode want. requests names the kind of
// request, and done is the participle for what it would have done.
func (q *keyRequest) requireMode(want datatype.Mode, requests, done string) *problem.Problem {
	m := q.bucket.Mode
	if m == want {
		return nil
	}

	advice := fmt.Sprintf(
		`is not declared. Declare it with "starling bucket create %[1]s --conflicts %[2]s", `+
			`or PUT {"conflicts":"%[2]s"} to /v1/buckets/%[1]s. `+
			"Choose linearizable instead if you need conditions or bounds",
		q.bucket.Name, want)
	switch {
	case m == datatype.Map && want == datatype.Counter:
		advice = `has conflicts=map. To add to a field of a map, use "starling patch BUCKET KEY increment /FIELD 1", ` +
			`or PATCH the key with [{"op":"increment","path":"/FIELD","delta":1}]`
	case q.bucket.Declared:
		advice = fmt.Sprintf(
			"has conflicts=%s. Use another bucket, or drop this one (which deletes all its keys) and declare it again",
			m)
	}

	return problem.KindInvalidValue.Newf(
		"%s require a bucket with conflicts=%s or linearizable, but this bucket %s. Nothing was %s.",
		requests, want, advice, done)
}

// readAdd reads the body of an increment into w.
func (q *keyRequest) readAdd(w *writeRequest) *problem.Problem {
	body, err := io.ReadAll(http.MaxBytesReader(q.ResponseWriter, &q.Body, maxAddBytes))
	switch _, isTooLarge := errors.AsType[*http.MaxBytesError](err); {
	case isTooLarge:
		return badAdd(fmt.Sprintf("This body exceeds the limit of %d bytes.", maxAddBytes))
	case err != nil:
		return badAdd(fmt.Sprintf("This body was cut off or timed out after %s.",
			words.Count(len(body), "byte")))
	}

	q.IsBodyRead = true

	var doc struct {
		Delta json.RawMessage `json:"delta"`
		Min   *int64          `json:"min"`
		Max   *int64          `json:"max"`
	}

	if err := strictjson.Unmarshal(body, &doc); err != nil {
		return badAdd(fmt.Sprintf("This body is not valid: %v.", err))
	}
	if doc.Delta == nil {
		return badAdd("This body has no delta.")
	}

	var ok bool
	if w.delta, ok = datatype.ParseDelta(doc.Delta); !ok {
		return badAdd(fmt.Sprintf("This body has the delta %.40s; %s.", doc.Delta, datatype.DecimalsAdvice))
	}

	if name := findNullField(body, "min", "max"); name != "" {
		return badAdd("This body has the " + name + " null. Omit it if there is no bound.")
	}

	w.bounds = datatype.Bounds{Min: doc.Min, Max: doc.Max}
	return q.checkBounds(w.bounds)
}

// findNullField returns the first of the names whose field is null in a JSON object, or "". A null
// bound or condition most likely stands for a value that the client has failed to look up.
func findNullField(object []byte, names ...string) string {
	var fields map[string]json.RawMessage
	if bytes.Contains(object, []byte("null")) && json.Unmarshal(object, &fields) == nil {
		for _, name := range names {
			if string(fields[name]) == "null" {
				return name
			}
		}
	}
	return ""
}

// checkBounds rejects the bounds of an increment if they are invalid, or the bucket cannot check
// them.
func (q *keyRequest) checkBounds(bounds datatype.Bounds) *problem.Problem {
	err := bounds.Check()
	if bounds.IsSet() && !q.bucket.IsLinearizable() {
		err = errors.New(datatype.NeedsLinearizable)
	}

	if err != nil {
		return problem.KindInvalidValue.Newf("The bounds are not valid: %v. Nothing was added.", err)
	}
	return nil
}

func badAdd(detail string) *problem.Problem {
	return problem.KindBody.New(
		`The body of an increment must be {"delta": N}, where N is a signed 64-bit integer. ` +
			detail + " Nothing was added.")
}
