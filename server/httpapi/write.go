package httpapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"starling/client"
	"starling/coordinator"
	"starling/internal/words"
	"starling/ring"
	"starling/store/datatype"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/strictjson"
	"starling/store/version"
)

// write handles PUT and DELETE requests for a key.
func (s *Server) write(q *keyRequest) *problem {
	idempotency, p := idempotencyKey(q.r.Header)
	if p != nil {
		return p
	}

	sib := object.Sibling{Tombstone: q.op == opDelete}
	if q.op == opPut {
		if p := s.readSibling(q, &sib); p != nil {
			return p
		}
	}
	if idempotency != "" {
		if sib.Attempt, q.age, p = parseAttempt(q); p != nil {
			return p
		}
	}

	expiry := q.params.expiryID()
	res, p := await(s, q, func(ctx context.Context) (coordinator.PutResult, error) {
		// The ID depends on q.context, which retryAfterDrop may empty. It is computed for each
		// attempt, so that it equals the ID of a retry that the client sends after the drop.
		sib.Op = q.writeID(idempotency, operationID(idempotency, q.bucket, q.key, q.context, &sib, expiry))
		return s.put(ctx, q, sib)
	})
	if p != nil {
		return p
	}

	q.respondWrite(&res)
	return nil
}

func (s *Server) put(ctx context.Context, q *keyRequest, sib object.Sibling) (coordinator.PutResult, error) {
	if q.op != opDelete {
		expires, err := s.expiryOf(ctx, q, q.params.expiryRequest, q.openedToken)
		if err != nil {
			return coordinator.PutResult{}, err
		}
		sib.ExpiresMS, sib.IsExpiryDefault = expires.ms, expires.isDefault
	}

	condition := q.condition
	if !condition.IsSet() {
		condition = q.contextCondition(q.context, q.hasContext)
	}

	m := datatype.Mutation{
		Attempt: datatype.Attempt{ID: conditionalOpID(condition, sib.Op), Kind: sib.Attempt, Age: q.age},
		Context: q.context,
		Basis:   q.basis,
		Scope:   scopeOf(q.op, q.hasContext),
	}
	if q.op == opAdd {
		m.Op = &datatype.Add{Delta: q.delta, ExpiresMS: sib.ExpiresMS}
	} else {
		m.Op = datatype.Store(sib)
	}

	return s.opts.KV.Put(ctx, q.asAttempt(coordinator.Write{
		Bucket:      q.stored,
		Key:         q.key,
		Consistency: q.consistency(),
		Mutation:    m,
		If:          condition,
	}))
}

// scopeOf returns which versions a write supersedes, depending on whether the client sent a
// context.
func scopeOf(o op, hasContext bool) datatype.Scope {
	switch {
	case hasContext || o == opAdd:
		return datatype.SupersedeSeen
	case o == opDelete:
		return datatype.SupersedeRead
	default:
		return datatype.SupersedeStored
	}
}

// readSibling reads the content type, metadata and value of a put into sib. It validates the
// headers before reading the body.
func (s *Server) readSibling(q *keyRequest, sib *object.Sibling) (p *problem) {
	if sib.ContentType, p = contentType(q.r.Header); p != nil {
		return p
	}
	if sib.Meta, p = metaFields(q.r.Header); p != nil {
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
func (s *Server) readBody(q *keyRequest, limit int) ([]byte, *problem) {
	r := q.r
	if !r.ProtoAtLeast(1, 1) && r.ContentLength == 0 && r.Header.Get("Content-Length") == "" {
		return nil, &problem{
			kind: &kindLength,
			detail: "An HTTP/1.0 PUT requires a Content-Length header, because an empty value cannot otherwise be " +
				"distinguished from a missing one.",
		}
	}
	if r.ContentLength > int64(limit) {
		return nil, tooLarge(limit)
	}

	b := bodyReader{from: &q.body, size: int(r.ContentLength), exact: r.ContentLength >= 0}
	if b.exact {
		if !s.reserve(q, r.ContentLength) {
			return nil, s.bytesOverloaded(q)
		}
	} else {
		b.from = http.MaxBytesReader(q.ResponseWriter, &q.body, int64(limit))
		b.size = limit
		b.reserve = func(n int) bool { return s.reserve(q, int64(n)) }
	}

	value, err := q.receive(&b)
	var sizeErr *http.MaxBytesError
	switch {
	case err == nil:
		q.bodyRead = true
		return value, nil
	case errors.As(err, &sizeErr):
		return nil, tooLarge(limit)
	case errors.Is(err, errInflightLimit):
		return nil, s.bytesOverloaded(q)
	default:
		return nil, &problem{
			kind: &kindBody,
			detail: fmt.Sprintf("The request body was cut off or timed out after %s. Nothing was written.",
				words.Count(len(value), "byte")),
		}
	}
}

func tooLarge(limit int) *problem {
	return &problem{
		kind:   &kindValueSize,
		detail: fmt.Sprintf("The value exceeds the limit of %d bytes. Nothing was written.", limit),
	}
}

// Initial buffer sizes for a request body. The buffer grows only as data arrives, so a client
// cannot make the node allocate much memory without sending data.
const (
	firstReadBytes    = 64 << 10 // if the length is known
	firstUnknownBytes = 4 << 10
)

// errInflightLimit is returned when a body of unknown length exceeds the available
// max_inflight_bytes.
var errInflightLimit = errors.New("in-flight byte limit reached while reading the body")

// bodyReader reads a complete request body into memory.
type bodyReader struct {
	from io.Reader
	// size is the length of the body if exact is true. Otherwise it is an upper bound, and the
	// underlying reader must enforce it.
	size  int
	exact bool
	// admitted is true if admission control has already accounted for size bytes, so the buffer can
	// be allocated in full.
	admitted bool
	// reserve, if set, is called before the buffer grows by n bytes. If it returns false, reading
	// fails with errInflightLimit.
	reserve func(n int) bool
}

func (b *bodyReader) read() ([]byte, error) {
	first := firstReadBytes
	if !b.exact {
		first = firstUnknownBytes
	} else if b.admitted {
		first = b.size
	}

	value, err := b.extend(nil, min(b.size, first))
	for err == nil {
		if len(value) == cap(value) {
			if b.exact && len(value) == b.size {
				return value, nil
			}
			if value, err = b.extend(value, b.nextCapacity(cap(value))); err != nil {
				break
			}
		}

		var n int
		n, err = b.from.Read(value[len(value):cap(value)])
		value = value[:len(value)+n]
		if err == io.EOF {
			if b.exact && len(value) < b.size {
				return value, io.ErrUnexpectedEOF
			}
			return value, nil
		}
	}

	return value, err
}

// extend grows value to the given capacity. It returns errInflightLimit if the additional bytes
// cannot be reserved.
func (b *bodyReader) extend(value []byte, capacity int) ([]byte, error) {
	if b.reserve != nil && !b.reserve(capacity-cap(value)) {
		return value, errInflightLimit
	}
	return append(make([]byte, 0, capacity), value...), nil
}

// nextCapacity returns the size to which a full buffer grows. If the length is known, an eighth of
// the body is enough to allocate all of it, which saves copying a large value several times. A
// buffer that has reached b.size grows by one byte, so that the next read can detect the end of the
// body.
func (b *bodyReader) nextCapacity(capacity int) int {
	switch {
	case capacity >= b.size:
		return capacity + 1
	case b.exact && 8*capacity >= b.size:
		return b.size
	}
	return max(1, min(2*capacity, b.size))
}

// respondWrite responds with 204, or with 200 and a receipt if the client requested one.
func (q *keyRequest) respondWrite(res *coordinator.PutResult) {
	token := q.sealToken(q.key, res.Context, res.Basis)
	coordinatorName := nodeName(q.cluster, res.Coordinator)
	h := q.Header()
	set := headerSetter(make([]string, 0, 6))
	set.add(h, hContext, token)
	set.add(h, hReplicas, replicaCounts(res.Acked, res.Hinted, res.Required))
	set.add(h, hCoordinator, coordinatorName)
	h["Cache-Control"] = noStore
	if q.op == opPut && q.storesValuesVerbatim() {
		set.add(h, "Etag", etagOf(res.Context, res.Dot))
		setFence(h, res.Fence)
	}

	if q.op != opPut || !prefersReturn(q.r.Header, "representation") {
		q.WriteHeader(http.StatusNoContent)
		return
	}

	body := q.receipt(res, token, coordinatorName)
	h["Content-Type"] = jsonType
	h.Set("Preference-Applied", "return=representation")
	set.add(h, "Content-Length", strconv.Itoa(len(body)))
	q.WriteHeader(http.StatusOK)
	_, _ = q.Write(body)
}

func (q *keyRequest) receipt(res *coordinator.PutResult, token, coordinatorName string) []byte {
	doc := client.Receipt{
		KeyName:     keyName(q.bucket, q.key),
		Dot:         dotText(res.Dot),
		Context:     token,
		Modified:    timeOf(res.ModifiedMS),
		Acked:       res.Acked,
		Hinted:      res.Hinted,
		Required:    res.Required,
		Coordinator: coordinatorName,
		Replicas:    make([]client.ReplicaReceipt, len(res.Replicas)),
	}

	for i, r := range res.Replicas {
		doc.Replicas[i] = client.ReplicaReceipt{Node: nodeName(q.cluster, r.Node), Outcome: r.Outcome.String()}
		if r.Holder != (ring.NodeID{}) {
			doc.Replicas[i].Holder = nodeName(q.cluster, r.Holder)
		}
	}

	return mustJSON(doc)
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
	add := s.valueHandler(opAdd, s.admitAdd, s.add)
	reject := s.admin(forAnyone, s.unrouted)
	return func(w http.ResponseWriter, r *http.Request) {
		if isAdd(rawPath(r.URL)) {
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

// rawPath returns the path as the client sent it, without decoding.
func rawPath(u *url.URL) string {
	if u.RawPath != "" {
		return u.RawPath
	}
	return u.EscapedPath()
}

// admitAdd performs the checks on an increment that do not need its body.
func (s *Server) admitAdd(q *keyRequest) *problem {
	u := *q.r.URL
	u.RawPath = strings.TrimSuffix(rawPath(&u), addSuffix)
	if p := s.admitKey(q, &u); p != nil {
		return p
	}
	if _, ok := q.r.Header[hContext]; ok {
		return badHeader(hContext, "An increment does not replace any values, so it must not include "+hContext+".")
	}

	return q.checkCounterMode()
}

// checkCounterMode rejects an increment unless the bucket has conflicts=counter.
func (b *bucketInfo) checkCounterMode() *problem {
	return b.requireMode(datatype.Counter, "Increments", "added")
}

// requireMode rejects a request unless the bucket has the mode want. requests names the kind of
// request, and done is the participle for what it would have done.
func (b *bucketInfo) requireMode(want datatype.Mode, requests, done string) *problem {
	m := b.record.Properties.Mode
	if m == want {
		return nil
	}

	advice := fmt.Sprintf(
		`is not declared. Declare it with "starling bucket create %[1]s --conflicts %[2]s", `+
			`or PUT {"conflicts":"%[2]s"} to /v1/buckets/%[1]s`,
		b.record.Name, want)
	switch {
	case m == datatype.Map && want == datatype.Counter:
		advice = `has conflicts=map. To add to a field of a map, use "starling patch BUCKET KEY increment /FIELD 1", ` +
			`or PATCH the key with [{"op":"increment","path":"/FIELD","delta":1}]`
	case b.record.Declared:
		advice = fmt.Sprintf(
			"has conflicts=%s. Use another bucket, or drop this one (which deletes all its keys) and declare it again",
			m)
	}

	return &problem{
		kind: &kindInvalidValue,
		detail: fmt.Sprintf("%s require a bucket with conflicts=%s, but this bucket %s. Nothing was %s.",
			requests, want, advice, done),
	}
}

// add handles an increment.
func (s *Server) add(q *keyRequest) *problem {
	idempotency, p := idempotencyKey(q.r.Header)
	if p != nil {
		return p
	}
	if q.delta, p = q.readDelta(); p != nil {
		return p
	}

	sib := object.Sibling{Op: q.addID(idempotency, q.key, q.delta, q.params.ttl)}
	res, p := await(s, q, func(ctx context.Context) (coordinator.PutResult, error) {
		// Check the mode again, because on a retry the bucket may have been dropped and no longer
		// be a counter bucket.
		if q.checkCounterMode() != nil {
			return coordinator.PutResult{}, replica.ErrGone
		}
		return s.put(ctx, q, sib)
	})
	if p != nil {
		return p
	}

	q.respondAdd(&res)
	return nil
}

// addID returns the operation ID of an increment, like [operationID] for a put. Without an
// idempotency key it returns the zero ID. Such an increment is attempted only once and is not
// recorded for deduplication.
func (q *keyRequest) addID(idempotencyKey, key string, delta int64, ttl time.Duration) object.OpID {
	if idempotencyKey == "" {
		return object.OpID{}
	}
	return operationID(q.scopeToCluster(idempotencyKey), q.bucket, key, nil,
		&object.Sibling{Value: fmt.Append(nil, delta)}, ttl)
}

// scopeToCluster returns an idempotency key that no other cluster uses. A counter or map forgets an
// operation once its own cluster has proven that the operation cannot be applied again, so a linked
// cluster must never apply an operation with the same ID.
func (q *keyRequest) scopeToCluster(idempotencyKey string) string {
	return string(q.cluster.Settings.Cluster[:]) + idempotencyKey
}

// readDelta reads the body of an increment.
func (q *keyRequest) readDelta() (int64, *problem) {
	body, err := io.ReadAll(http.MaxBytesReader(q.ResponseWriter, &q.body, maxAddBytes))
	var sizeErr *http.MaxBytesError
	switch {
	case errors.As(err, &sizeErr):
		return 0, badAdd(fmt.Sprintf("This body exceeds the limit of %d bytes.", maxAddBytes))
	case err != nil:
		return 0, badAdd(fmt.Sprintf("This body was cut off or timed out after %s.",
			words.Count(len(body), "byte")))
	}

	q.bodyRead = true

	var doc struct {
		Delta json.RawMessage `json:"delta"`
	}

	if err := strictjson.Unmarshal(body, &doc); err != nil {
		return 0, badAdd(fmt.Sprintf("This body is not valid: %v.", err))
	}
	if doc.Delta == nil {
		return 0, badAdd("This body has no delta.")
	}

	delta, ok := datatype.ParseDelta(doc.Delta)
	if !ok {
		return 0, badAdd(fmt.Sprintf("This body has the delta %.40s.", doc.Delta))
	}
	return delta, nil
}

func badAdd(detail string) *problem {
	return &problem{
		kind: &kindBody,
		detail: `The body of an increment must be {"delta": N}, where N is a signed 64-bit integer. ` +
			detail + " Nothing was added.",
	}
}

func (q *keyRequest) respondAdd(res *coordinator.PutResult) {
	coordinatorName := nodeName(q.cluster, res.Coordinator)
	h := q.Header()
	set := headerSetter(make([]string, 0, 3))
	set.add(h, hContext, q.sealToken(q.key, res.Context, res.Basis))
	set.add(h, hReplicas, replicaCounts(res.Acked, res.Hinted, res.Required))
	set.add(h, hCoordinator, coordinatorName)
	h["Cache-Control"] = noStore

	writeJSON(q, http.StatusOK, client.CountDocument{
		KeyName:     keyName(q.bucket, q.key),
		Value:       res.Count,
		Dot:         dotText(res.Dot),
		Acked:       res.Acked,
		Hinted:      res.Hinted,
		Required:    res.Required,
		Coordinator: coordinatorName,
	})
}
