package httpapi

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"mime/multipart"
	"net/http"
	"net/textproto"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/cespare/xxhash/v2"

	"starling/client"
	"starling/coordinator"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/object"
	"starling/store/version"
)

// read handles GET and HEAD requests for a key.
func (s *Server) read(q *keyRequest) *problem {
	res, p := await(s, q, func(ctx context.Context) (coordinator.GetResult, error) {
		return s.opts.KV.Get(ctx, q.buildGet(&q.keyOp))
	})
	if p != nil {
		return p
	}

	return s.respondRead(q, &res)
}

// buildGet returns the read that carries out o, which is part of the request q.
func (q *keyRequest) buildGet(o *keyOp) coordinator.GetRequest {
	return coordinator.GetRequest{
		Bucket:       q.stored,
		Key:          o.key,
		Consistency:  q.consistency(),
		Session:      o.context,
		AllowPartial: true,
	}
}

// respondRead writes the response for the result of a read.
func (s *Server) respondRead(q *keyRequest, res *coordinator.GetResult) *problem {
	view := s.viewFor(q, res.Object)
	live := view.Live
	s.metrics.observeSiblings(len(live))
	if !s.reserveResponse(q, responseBytes(live)) {
		return s.bytesOverloaded(q)
	}

	token := q.sealToken(q.key, view.ContextWithDefaultExpiries(), view.basis)
	h := q.Header()
	set := headerSetter(make([]string, 0, 8))
	set.add(h, hContext, token)
	set.add(h, hReplicas, replicaCounts(res.Received-res.Hinted, res.Hinted, res.Required))
	set.add(h, hCoordinator, s.opts.Name)

	h["Cache-Control"] = noCache
	if res.IsPartial() {
		set.add(h, hPartialRead, q.record.Properties.Mode.String())
		// A cache would keep this header even after a full read has revalidated the response.
		h["Cache-Control"] = noStore
	}

	if len(live) == 0 {
		return keyNotFound(view.etag(res.LastWrite))
	}

	if q.isLinearizable() {
		if found := register.BallotsOf(view.Context).Accepted; !q.condition.Holds(found) {
			return conditionFailed(&coordinator.ConditionError{Version: found, Fence: res.Fence})
		}
		setFence(h, res.Fence)
	}

	h["X-Content-Type-Options"] = noSniff
	h["Content-Security-Policy"] = sandbox

	if len(live) == 1 {
		q.respondValue(&set, view.etag(res.LastWrite), &live[0])
		return nil
	}
	return q.respondSiblings(&set, token, view.etag(res.LastWrite), live)
}

// viewFor returns the values of o in the form that the request accepts.
func (s *Server) viewFor(q *keyRequest, o object.Object) view {
	isMap := q.record.Properties.Mode == datatype.Map
	if isMap {
		addVaryAccept(q.Header())
	}
	return s.typedView(&q.bucketInfo, o, isMap && acceptsTypedMap(q.r.Header))
}

// etag returns the ETag of a response with the values of v. lastWrite is from the result of the
// read.
func (v *view) etag(lastWrite register.Ballot) string {
	switch len(v.Live) {
	case 0:
		return absentTag(v.Context, lastWrite)
	case 1:
		return etagOf(v.Context, v.dots...)
	default:
		return "W/" + etagOf(v.Context, v.dots...)
	}
}

func keyNotFound(etag string) *problem {
	return &problem{
		kind:   kindAbsent,
		etag:   etag,
		detail: "The key has no value. To write it, you can use the X-Starling-Context of this response.",
	}
}

// responseBytes estimates the memory used by a response. Multiple values count twice, because they
// are copied into a document.
func responseBytes(live []object.Sibling) (n int64) {
	for i := range live {
		n += int64(len(live[i].Value))
	}
	if len(live) > 1 {
		n *= 2
	}
	return n
}

// replicaCounts formats the value of the X-Starling-Replicas header.
func replicaCounts(acked, hinted, required int) string {
	return "acked=" + strconv.Itoa(acked) + " hinted=" + strconv.Itoa(hinted) + " required=" + strconv.Itoa(required)
}

// respondValue responds with 200 and the key's only value, or with 304 if If-None-Match matches.
func (q *keyRequest) respondValue(set *headerSetter, etag string, sib *object.Sibling) {
	h := q.Header()
	set.add(h, "Etag", etag)
	set.add(h, "Last-Modified", httpTime(sib.ModifiedMS))
	if matchesETag(q.r.Header["If-None-Match"], etag) {
		q.WriteHeader(http.StatusNotModified)
		return
	}

	set.add(h, "Content-Type", sib.ContentType)
	set.add(h, "Content-Length", strconv.Itoa(len(sib.Value)))
	setMeta(h, sib)
	q.WriteHeader(http.StatusOK)
	if q.op != opHead {
		_, _ = q.Write(sib.Value) // A write error means that the client has disconnected.
	}
}

// respondSiblings responds with 300 and all values, with 304 if If-None-Match matches, or with 406
// if the client accepts no supported format. The ETag is weak because the format depends on Accept.
// RFC 9110 does not require a 304 in place of a 300, but it saves a polling client from downloading
// the same values again.
func (q *keyRequest) respondSiblings(set *headerSetter, token, etag string, live []object.Sibling) *problem {
	h := q.Header()
	addVaryAccept(h)
	form := negotiate(q.r.Header["Accept"], multipartMedia)
	if form == formatNone {
		return kindNotAcceptable.newf(
			"The key has %d siblings, so the Accept header must allow multipart/mixed or application/json.",
			len(live))
	}

	set.add(h, "Etag", etag)
	newest := live[0].ModifiedMS
	for _, sib := range live {
		newest = max(newest, sib.ModifiedMS)
	}

	set.add(h, "Last-Modified", httpTime(newest))
	if matchesETag(q.r.Header["If-None-Match"], etag) {
		q.WriteHeader(http.StatusNotModified)
		return nil
	}

	var body []byte
	var contentType string
	if form == formatOther {
		body, contentType = siblingsMultipart(live)
	} else {
		body = siblingsJSON(token, live)
		contentType = jsonType
	}

	set.add(h, "Content-Type", contentType)
	set.add(h, "Content-Length", strconv.Itoa(len(body)))
	q.WriteHeader(http.StatusMultipleChoices)
	if q.op != opHead {
		_, _ = q.Write(body)
	}
	return nil
}

// setMeta sets the headers for a value's expiry time and metadata.
func setMeta(h http.Header, sib *object.Sibling) {
	if sib.ExpiresMS != 0 {
		h.Set(hExpires, timeOf(sib.ExpiresMS).String())
	}
	for _, f := range sib.Meta {
		h.Set(hMetaPrefix+f.Name, f.Value)
	}
}

func dotsOf(siblings []object.Sibling) []version.Dot {
	dots := make([]version.Dot, len(siblings))
	for i := range siblings {
		dots[i] = siblings[i].Dot
	}
	return dots
}

// etagOf computes the ETag of a response from the key's version vector and the dots of the returned
// values. The dots are included because the vector does not change when a sibling expires. In a
// linearizable bucket, the ETag is the key's version number instead.
func etagOf(seen version.Vector, shown ...version.Dot) string {
	if len(shown) == 1 && shown[0].Actor == object.AcceptedActor {
		return versionTag(register.Ballot(shown[0].Seq))
	}

	// The hash has no secret, so digests in it would let its holder test guesses of the value.
	b := version.AppendVector(make([]byte, 0, 128), seen.WithDigests(nil))
	for _, d := range shown {
		b = version.AppendDot(b, d)
	}

	var sum [8]byte
	binary.BigEndian.PutUint64(sum[:], xxhash.Sum64(b))
	const digits = "0123456789abcdef"
	var tag [2 + 2*len(sum)]byte
	tag[0], tag[len(tag)-1] = '"', '"'
	for i, c := range sum {
		tag[1+2*i], tag[2+2*i] = digits[c>>4], digits[c&15]
	}

	return string(tag[:])
}

// matchesETag reports whether the If-None-Match header is "*" or contains etag. It uses weak
// comparison (RFC 9110, section 13.1.2), and ignores a content coding that a proxy has appended to
// a tag. Such a tag would otherwise never match, so a client's loop would spin instead of waiting.
func matchesETag(header []string, etag string) bool {
	etag = strings.TrimPrefix(etag, "W/")
	for _, line := range header {
		for line != "" {
			line = strings.TrimLeft(line, " \t,")
			if strings.HasPrefix(line, "*") {
				return true
			}

			line = strings.TrimPrefix(line, "W/")
			if !strings.HasPrefix(line, `"`) {
				break // This is not an entity tag, so the rest of the line cannot be parsed.
			}

			end := strings.IndexByte(line[1:], '"')
			if end < 0 {
				break
			}

			tag := line[:end+2]
			if tag == etag {
				return true
			}
			unclosed := strings.TrimSuffix(etag, `"`)
			if strings.HasPrefix(tag, unclosed) && suffixedTag.ReplaceAllString(tag, `"$1"`) == etag {
				return true
			}
			line = line[end+2:]
		}
	}

	return false
}

// headerSetter sets response headers using one shared backing array, which avoids allocating a
// slice for each header.
type headerSetter []string

// add sets a header in h. name must be in canonical form.
func (s *headerSetter) add(h http.Header, name, value string) {
	*s = append(*s, value)
	n := len(*s)
	h[name] = (*s)[n-1 : n : n]
}

func siblingsJSON(token string, live []object.Sibling) []byte {
	return mustJSON(client.SiblingsDocument{Context: token, Siblings: siblingDocs(live)})
}

func siblingDocs(live []object.Sibling) []client.SiblingDocument {
	docs := make([]client.SiblingDocument, len(live))
	for i := range live {
		docs[i] = newSiblingDoc(&live[i])
	}
	return docs
}

func newSiblingDoc(s *object.Sibling) client.SiblingDocument {
	d := client.SiblingDocument{Dot: s.Dot.String(), ContentType: s.ContentType, Modified: timeOf(s.ModifiedMS)}
	d.Encoding, d.Value = encodeText(s.Value)
	if s.ExpiresMS != 0 {
		d.ExpiresAt = timeOf(s.ExpiresMS)
	}
	if len(s.Meta) > 0 {
		d.Meta = make(map[string]string, len(s.Meta))
		for _, f := range s.Meta {
			d.Meta[f.Name] = f.Value
		}
	}

	return d
}

// encodeText returns b as text if it is valid UTF-8, and in base64 otherwise, along with the name
// of the encoding.
func encodeText(b []byte) (encoding, text string) {
	if utf8.Valid(b) {
		return "utf-8", string(b)
	}
	return "base64", base64.StdEncoding.EncodeToString(b)
}

// siblingsMultipart encodes the multipart/mixed body of a 300 response. Each sibling is one part,
// with the headers that it would have as a single value. The boundary is random, so a client cannot
// deliberately store a value that contains it.
func siblingsMultipart(live []object.Sibling) (body []byte, contentType string) {
	var b bytes.Buffer
	w := multipart.NewWriter(&b)
	for i := range live {
		s := &live[i]
		h := textproto.MIMEHeader{}
		h.Set("Content-Type", s.ContentType)
		h.Set("Last-Modified", httpTime(s.ModifiedMS))
		h.Set(hDot, s.Dot.String())
		setMeta(map[string][]string(h), s)

		part, err := w.CreatePart(h)
		if err == nil {
			_, err = part.Write(s.Value)
		}
		if err != nil { // Writing to a bytes.Buffer cannot fail.
			panic(err)
		}
	}

	if err := w.Close(); err != nil {
		panic(err)
	}
	return b.Bytes(), "multipart/mixed; boundary=" + w.Boundary()
}

// mustJSON encodes v as JSON and panics on failure. v must contain only strings, numbers and
// booleans, or structs, slices and maps of them.
func mustJSON(v any) []byte {
	b, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return b
}
