package httpapi

import (
	"bytes"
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
	"starling/store/version"
)

// write answers PUT and DELETE.
func (s *Server) write(q *keyRequest) *problem {
	idempotency, p := idempotencyKey(q.r.Header)
	if p != nil {
		return p
	}
	sib := object.Sibling{Tombstone: q.op == opDelete, ExpiresMS: q.params.expiresMS}
	if q.op == opPut {
		if p := s.readSibling(q, &sib); p != nil {
			return p
		}
	}
	if idempotency != "" {
		if sib.Attempt, q.age, p = runOf(q); p != nil {
			return p
		}
	}
	// A put has a TTL or an absolute expiry time, never both. The sign tells them apart in the ID.
	expiry := q.params.ttl - time.Duration(q.params.expiresMS)
	sib.Op = operationID(idempotency, q.bucket, q.key, q.context, &sib, expiry)
	res, p := await(s, q, func(ctx context.Context) (coordinator.PutResult, error) {
		return s.put(ctx, q, sib)
	})
	if p != nil {
		return p
	}
	q.answerWrite(&res)
	return nil
}

func (s *Server) put(ctx context.Context, q *keyRequest, sib object.Sibling) (coordinator.PutResult, error) {
	if (q.op == opPut || q.op == opAdd) && sib.ExpiresMS == 0 {
		var err error
		if sib.ExpiresMS, err = s.expiresMS(ctx, q, q.params.ttl); err != nil {
			return coordinator.PutResult{}, err
		}
	}
	condition := q.condition
	if !condition.Given() {
		condition = q.contextCondition(q.context, q.given)
	}
	m := datatype.Mutation{
		Attempt: datatype.Attempt{ID: under(condition, sib.Op), Run: sib.Attempt, Age: q.age},
		Context: q.context, Scope: scopeOf(q.op, q.given),
	}
	if q.op == opAdd {
		m.Op = &datatype.Add{Delta: q.delta, ExpiresMS: sib.ExpiresMS}
	} else {
		m.Op = datatype.Store(sib)
	}
	return s.opts.KV.Put(ctx, coordinator.Write{Bucket: q.stored, Key: q.key, Consistency: q.consistency(), Mutation: m, If: condition})
}

// scopeOf returns what a write supersedes, depending on whether the client gave a context.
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

// readSibling reads what is to be stored: first the headers, then the body.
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
	if p = s.oversized(q, sib); p != nil {
		return p
	}
	return q.unfit(sib.Value)
}

// readBody reads the value, for which it reserves room first. The slice is not
// pooled: the store may keep it.
func (s *Server) readBody(q *keyRequest, limit int) ([]byte, *problem) {
	r := q.r
	if !r.ProtoAtLeast(1, 1) && r.ContentLength == 0 && r.Header.Get("Content-Length") == "" {
		return nil, &problem{kind: &kindLength, detail: "An HTTP/1.0 PUT needs a Content-Length: without it an empty value cannot be told from a lost one."}
	}
	if r.ContentLength > int64(limit) {
		return nil, tooLarge(limit)
	}
	b := bodyReader{from: r.Body, size: int(r.ContentLength), exact: r.ContentLength >= 0}
	if b.exact {
		if !s.reserve(q, r.ContentLength) {
			return nil, s.crowded(q)
		}
	} else {
		b.from, b.size = http.MaxBytesReader(q.ResponseWriter, r.Body, int64(limit)), limit
		b.room = func(n int) bool { return s.reserve(q, int64(n)) }
	}
	value, err := q.receive(&b)
	var over *http.MaxBytesError
	switch {
	case err == nil:
		q.bodyRead = true
		return value, nil
	case errors.As(err, &over):
		return nil, tooLarge(limit)
	case errors.Is(err, errNoRoom):
		return nil, s.crowded(q)
	default:
		return nil, &problem{kind: &kindBody, detail: fmt.Sprintf("The body ended or stalled after %s, before it was whole. Nothing was written.", words.Count(len(value), "byte"))}
	}
}

func tooLarge(limit int) *problem {
	return &problem{kind: &kindValueSize, detail: fmt.Sprintf("A value may have at most %d bytes. Nothing was written.", limit)}
}

// What is set aside for a body before any of it has come: a caller must send
// bytes to make this node hold more.
const (
	firstReadBytes    = 64 << 10 // of a known length
	firstUnknownBytes = 4 << 10
)

// errNoRoom ends the reading of a body whose length was not known.
var errNoRoom = errors.New("api: no room for the body")

// bodyReader reads a whole body.
type bodyReader struct {
	from io.Reader
	// size is the length of the body if exact is set, else the most that it
	// can be; whoever makes the reader sees to that.
	size  int
	exact bool
	// admitted: admission control has counted size bytes, so they can be allocated at once.
	admitted bool
	// room, unless nil, is asked for every byte that is set aside.
	room func(n int) bool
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
			if value, err = b.extend(value, grown(cap(value), b.size)); err != nil {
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

// extend gives value the capacity, if there is room for that.
func (b *bodyReader) extend(value []byte, capacity int) ([]byte, error) {
	if b.room != nil && !b.room(capacity-cap(value)) {
		return value, errNoRoom
	}
	return append(make([]byte, 0, capacity), value...), nil
}

// grown doubles a capacity up to size. A body whose end has not been seen at
// size bytes gets one more, to see it.
func grown(capacity, size int) int {
	if capacity >= size {
		return capacity + 1
	}
	return max(1, min(2*capacity, size))
}

// answerWrite answers 204, or 200 with a receipt.
func (q *keyRequest) answerWrite(res *coordinator.PutResult) {
	token := q.seal(res.Context)
	coordinatedBy := nodeName(q.cluster, res.Coordinator)
	h := q.Header()
	set := headerSetter(make([]string, 0, 6))
	set.add(h, hContext, token)
	set.add(h, hReplicas, replicaCounts(res.Acked, res.Hinted, res.Required))
	set.add(h, hCoordinator, coordinatedBy)
	h["Cache-Control"] = noStore
	if q.op == opPut && q.keeps() {
		set.add(h, "Etag", etagOf(res.Context, res.Dot))
		setFence(h, res.Fence)
	}
	if q.op != opPut || !prefersRepresentation(q.r.Header) {
		q.WriteHeader(http.StatusNoContent)
		return
	}
	body := q.receipt(res, token, coordinatedBy)
	h["Content-Type"] = jsonType
	h.Set("Preference-Applied", "return=representation")
	set.add(h, "Content-Length", strconv.Itoa(len(body)))
	q.WriteHeader(http.StatusOK)
	_, _ = q.Write(body)
}

func (q *keyRequest) receipt(res *coordinator.PutResult, token, coordinatedBy string) []byte {
	doc := client.Receipt{
		KeyName: keyName(q.bucket, q.key), Dot: dotText(res.Dot), Context: token, Modified: timeOf(res.ModifiedMS),
		Acked: res.Acked, Hinted: res.Hinted, Required: res.Required, Coordinator: coordinatedBy,
		Replicas: make([]client.ReplicaReceipt, len(res.Replicas)),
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
	// addSuffix ends the path of an increment, behind that of the key.
	addSuffix = "/add"
	// maxAddBytes bounds the body of an increment.
	maxAddBytes = 1 << 10
	// maxAddTimeout bounds how long an increment may be on its way: a node that may
	// count it has datatype.RunForMS to do so.
	maxAddTimeout = 10 * time.Second
)

// addHandler serves a POST below a bucket's keys: increments, and nothing else.
func (s *Server) addHandler() http.HandlerFunc {
	add, refuse := s.valueHandler(opAdd, s.admitAdd, s.add), s.admin(forAnyone, s.unrouted)
	return func(w http.ResponseWriter, r *http.Request) {
		if isAdd(rawPath(r.URL)) {
			add(w, r)
			return
		}
		refuse(w, r)
	}
}

// isAdd reports whether a path below a bucket's keys is that of a key's
// increments: something, which is the key, stands before the suffix.
func isAdd(path string) bool {
	_, key, _ := strings.Cut(path, "/keys/")
	return strings.HasSuffix(key, addSuffix)
}

// rawPath is a path as it came.
func rawPath(u *url.URL) string {
	if u.RawPath != "" {
		return u.RawPath
	}
	return u.EscapedPath()
}

// admitAdd decides all that can be decided about an increment before its body
// is read.
func (s *Server) admitAdd(q *keyRequest) *problem {
	if crossOrigin.Check(q.r) != nil {
		return &problem{kind: &kindOrigin, detail: "A page of another origin must not write. Nothing was added."}
	}
	u := *q.r.URL
	u.RawPath = strings.TrimSuffix(rawPath(&u), addSuffix)
	if p := s.admitKey(q, &u); p != nil {
		return p
	}
	if _, ok := q.r.Header[hContext]; ok {
		return badHeader(hContext, "An increment replaces nothing, so it takes no "+hContext+".")
	}
	return q.uncounted()
}

// uncounted refuses increments in a bucket without counters.
func (b *inBucket) uncounted() *problem {
	m := b.record.Properties.Mode
	if m == datatype.Counter {
		return nil
	}
	advice := fmt.Sprintf(`is not declared. Declare it with "starling bucket create %[1]s --conflicts counter", or PUT {"conflicts":"counter"} to /v1/buckets/%[1]s`, b.record.Name)
	if b.record.Declared {
		advice = fmt.Sprintf("has %s. Use another bucket, or drop this one with all its keys and declare it again", m)
	}
	return &problem{kind: &kindUnfit, detail: "Increments are for buckets with conflicts=counter; this one " + advice + ". Nothing was added."}
}

// add carries an increment out.
func (s *Server) add(q *keyRequest) *problem {
	idempotency, p := idempotencyKey(q.r.Header)
	if p != nil {
		return p
	}
	if q.delta, p = q.readDelta(); p != nil {
		return p
	}
	sib := object.Sibling{Op: addID(idempotency, q.bucket, q.key, q.delta, q.params.ttl)}
	res, p := await(s, q, func(ctx context.Context) (coordinator.PutResult, error) {
		if q.uncounted() != nil { // the bucket has moved, and counts no more
			return coordinator.PutResult{}, replica.ErrGone
		}
		return s.put(ctx, q, sib)
	})
	if p != nil {
		return p
	}
	q.answerAdd(&res)
	return nil
}

// addID names an increment, as [operationID] does a put. One that its caller has
// no name for has none: it is tried once, and nothing is remembered of it.
func addID(idempotencyKey, bucket, key string, delta int64, ttl time.Duration) object.OpID {
	if idempotencyKey == "" {
		return object.OpID{}
	}
	return operationID(idempotencyKey, bucket, key, nil, &object.Sibling{Value: fmt.Append(nil, delta)}, ttl)
}

// readDelta reads the body of an increment.
func (q *keyRequest) readDelta() (int64, *problem) {
	body, err := io.ReadAll(http.MaxBytesReader(q.ResponseWriter, q.r.Body, maxAddBytes))
	var over *http.MaxBytesError
	switch {
	case errors.As(err, &over):
		return 0, badAdd(fmt.Sprintf("It has more than %d bytes.", maxAddBytes))
	case err != nil:
		return 0, badAdd(fmt.Sprintf("It ended or stalled after %s, before it was whole.", words.Count(len(body), "byte")))
	}
	q.bodyRead = true
	delta, ok := parseDelta(body)
	if !ok {
		return 0, badAdd("This one is something else.")
	}
	return delta, nil
}

func badAdd(detail string) *problem {
	return &problem{kind: &kindBody, detail: `The body of an increment is {"delta": N}, where N is a whole number that 64 bits hold, with its sign. ` + detail + " Nothing was added."}
}

// parseDelta reads {"delta": N} and nothing else: not even the same twice.
func parseDelta(body []byte) (delta int64, ok bool) {
	d := json.NewDecoder(bytes.NewReader(body))
	var given *int64
	for _, want := range [...]json.Token{json.Delim('{'), "delta", nil, json.Delim('}')} {
		if want == nil {
			if d.Decode(&given) != nil || given == nil {
				return 0, false
			}
			continue
		}
		if t, err := d.Token(); err != nil || t != want {
			return 0, false
		}
	}
	_, err := d.Token()
	return *given, err == io.EOF
}

func (q *keyRequest) answerAdd(res *coordinator.PutResult) {
	coordinatedBy := nodeName(q.cluster, res.Coordinator)
	h := q.Header()
	set := headerSetter(make([]string, 0, 3))
	set.add(h, hContext, q.seal(res.Context))
	set.add(h, hReplicas, replicaCounts(res.Acked, res.Hinted, res.Required))
	set.add(h, hCoordinator, coordinatedBy)
	h["Cache-Control"] = noStore
	writeJSON(q, http.StatusOK, client.CountDocument{
		KeyName: keyName(q.bucket, q.key), Value: res.Count, Dot: dotText(res.Dot),
		Acked: res.Acked, Hinted: res.Hinted, Required: res.Required, Coordinator: coordinatedBy,
	})
}
