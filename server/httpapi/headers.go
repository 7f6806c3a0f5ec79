package httpapi

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"starling/client"
	"starling/server/httpapi/internal/op"
	"starling/server/httpapi/internal/problem"
	"starling/server/httpapi/internal/wire"
	"starling/store/object"
)

// Header names used by the API, in canonical form.
const (
	hContext        = "X-Starling-Context"
	hReplicas       = "X-Starling-Replicas"
	hCoordinator    = "X-Starling-Coordinator"
	hDot            = "X-Starling-Dot"
	hMetaPrefix     = "X-Starling-Meta-"
	hMetaForm       = "Starling-Meta"
	hLargeMeta      = "Starling-Large-Meta"
	hExpires        = "Starling-Expires-At"
	hPartialRead    = "Starling-Partial-Read"
	hIfMatch        = "If-Match"
	hIfNoneMatch    = "If-None-Match"
	hIdempotencyKey = "Idempotency-Key"
	hIdempotencyAge = "Idempotency-Age"
)

// emptyContext is the context token that a client sends if it has not seen any version of the key.
const emptyContext = "none"

// Limits on the idempotency headers.
const (
	maxIdempotencyKeyBytes = 255
	// maxIdempotencyAge is the largest accepted value of the Idempotency-Age header.
	maxIdempotencyAge = 24 * time.Hour
)

// Constant header values. The slices are shared by all responses and must not be modified.
var (
	sandbox    = []string{"default-src 'none'; sandbox"} // Stored values are untrusted and must not run in a browser.
	varyAccept = []string{"Accept"}

	returnMinimal = []string{"return=minimal"}
)

// singleHeader returns the value of a header that must not be repeated, or "" if it is absent.
func singleHeader(h http.Header, name string) (string, *problem.Problem) {
	values := h[name]
	switch len(values) {
	case 0:
		return "", nil
	case 1:
		return values[0], nil
	default:
		return "", problem.BadHeader(name, name+" appears more than once.")
	}
}

// rejectUnsupportedHeaders rejects standard headers that change the meaning of a request but that
// Starling does not support. Ignoring them would silently do something other than the client
// intended.
func rejectUnsupportedHeaders(h http.Header, o op.Kind) *problem.Problem {
	if _, ok := h["If-Unmodified-Since"]; ok {
		return problem.BadHeader("If-Unmodified-Since",
			"If-Unmodified-Since is not supported, because writes are not ordered by time. "+
				"Use If-Match in a bucket with conflicts=linearizable.")
	}
	if o != op.Put && o != op.Patch {
		return nil
	}
	if _, ok := h["Content-Range"]; ok {
		return problem.BadHeader("Content-Range", "Content-Range is not supported. Write the whole value.")
	}

	for _, v := range h["Content-Encoding"] {
		if !strings.EqualFold(v, "identity") {
			return problem.BadHeader("Content-Encoding",
				"Content-Encoding is not supported, because it is not stored with the value. "+
					"Omit the header and indicate the encoding in Content-Type.")
		}
	}

	return nil
}

// contentType validates and returns the content type to store with a value.
func contentType(h http.Header) (string, *problem.Problem) {
	v, p := singleHeader(h, "Content-Type")
	switch {
	case p != nil:
		return "", p
	case v == "":
		return wire.DefaultContentType, nil
	case len(v) > client.MaxContentTypeBytes:
		return "", problem.BadHeader("Content-Type",
			fmt.Sprintf("Content-Type has %d bytes, but the limit is %d.", len(v), client.MaxContentTypeBytes))
	case !isMediaType(v) || !utf8.ValidString(v):
		return "", problem.BadHeader("Content-Type",
			fmt.Sprintf("Content-Type %q is not a valid media type, such as text/plain; charset=utf-8.",
				problem.Truncate(v)))
	}

	return v, nil
}

// isMediaType reports whether v has the form type/subtype. Parameters after a semicolon are not
// checked.
func isMediaType(v string) bool {
	essence, _, _ := strings.Cut(v, ";")
	typ, subtype, ok := strings.Cut(strings.TrimRight(essence, " \t"), "/")
	return ok && isToken(typ) && isToken(subtype)
}

// isToken reports whether s is a token as defined in RFC 9110, section 5.6.2.
func isToken(s string) bool {
	for i := range len(s) {
		c := s[i]
		if c <= ' ' || c >= 0x7f || strings.IndexByte(`"(),/:;<=>?@[\]{}`, c) >= 0 {
			return false
		}
	}
	return s != ""
}

// requestMeta returns the metadata of a put. Proxies such as nginx silently drop a header whose
// name has an underscore or a dot, so such entries can be sent in the value of Starling-Meta
// instead.
func requestMeta(h http.Header) ([]object.Field, *problem.Problem) {
	form, p := singleHeader(h, hMetaForm)
	if p != nil {
		return nil, p
	}
	if form == "" {
		return metaFields(h, metaLimit(h))
	}

	entries, err := url.ParseQuery(form)
	if err != nil {
		return nil, problem.BadHeader(hMetaForm,
			hMetaForm+" must have the form of a query string, such as user_id=42&a.b=c.")
	}

	h = h.Clone()
	for name, values := range entries {
		for _, value := range values {
			if detail := addMeta(h, name, value); detail != "" {
				return nil, problem.BadHeader(hMetaForm, detail)
			}
		}
	}
	return metaFields(h, metaLimit(h))
}

// metaLimit returns how many bytes of metadata a request with the headers h may write. A read
// returns metadata as headers, and nginx counts more than 4 KiB of them as a failure of the node.
// An import must still be able to reproduce every stored value.
func metaLimit(h http.Header) int {
	if h.Get(hLargeMeta) == "true" {
		return client.MaxMetaBytes
	}
	return client.MaxNewMetaBytes
}

// addMeta adds the header for a metadata entry to h. It returns the detail of a problem if no
// header could carry the entry.
func addMeta(h http.Header, name, value string) (detail string) {
	if !isToken(name) || !isValidHeaderValue(value) {
		return fmt.Sprintf("Invalid meta entry %q: the name must be a valid HTTP header name, "+
			"and the value must not contain control characters.", problem.Truncate(name))
	}

	h.Add(hMetaPrefix+name, strings.Trim(value, " \t"))
	return ""
}

// metaFields returns the X-Starling-Meta-* headers as fields with lower-case names, sorted by name.
// maxBytes limits their total size.
func metaFields(h http.Header, maxBytes int) ([]object.Field, *problem.Problem) {
	var fields []object.Field
	total := 0
	for name, values := range h {
		if !strings.HasPrefix(name, hMetaPrefix) {
			continue
		}
		if len(values) != 1 {
			return nil, problem.BadHeader(problem.Truncate(name), problem.Truncate(name)+" appears more than once.")
		}

		f := object.Field{Name: strings.ToLower(name[len(hMetaPrefix):]), Value: values[0]}
		if f.Name == "" || len(f.Name) > client.MaxMetaNameBytes {
			return nil, problem.BadHeader(problem.Truncate(name),
				fmt.Sprintf("The name after %s must have 1 to %d bytes.",
					hMetaPrefix, client.MaxMetaNameBytes))
		}
		if !utf8.ValidString(f.Value) {
			return nil, problem.BadHeader(name, name+" is not valid UTF-8.")
		}

		fields = append(fields, f)
		total += len(f.Name) + len(f.Value)
	}

	if len(fields) > client.MaxMetaFields {
		return nil, problem.BadHeader(hMetaPrefix+"*", fmt.Sprintf(
			"The request has %d %s* headers, but the limit is %d.",
			len(fields), hMetaPrefix, client.MaxMetaFields))
	}
	if total > maxBytes {
		return nil, problem.BadHeader(hMetaPrefix+"*", fmt.Sprintf(
			"The names and values of the %s* headers total %d bytes, but the limit is %d. "+
				"Store larger data in the value.",
			hMetaPrefix, total, maxBytes))
	}

	slices.SortFunc(fields, func(a, b object.Field) int { return strings.Compare(a.Name, b.Name) })
	return fields, nil
}

// idempotencyKey validates and returns the Idempotency-Key header, or "" if it is absent.
func idempotencyKey(h http.Header) (string, *problem.Problem) {
	if _, ok := h[hIdempotencyKey]; !ok {
		if _, ok := h[hIdempotencyAge]; ok {
			return "", problem.BadHeader(hIdempotencyAge,
				fmt.Sprintf("%s requires an %s header. Send both, or neither.",
					hIdempotencyAge, hIdempotencyKey))
		}
		return "", nil
	}

	v, p := singleHeader(h, hIdempotencyKey)
	if p != nil {
		return "", p
	}

	invalid := v == "" || len(v) > maxIdempotencyKeyBytes
	for i := range len(v) {
		invalid = invalid || v[i] < ' ' || v[i] > '~'
	}

	if invalid {
		return "", problem.BadHeader(hIdempotencyKey,
			fmt.Sprintf("%s must be 1 to %d printable ASCII characters.",
				hIdempotencyKey, maxIdempotencyKeyBytes))
	}
	return v, nil
}

// parseAge parses the Idempotency-Age header, if w has an idempotency key.
func (w *writeRequest) parseAge(h http.Header) *problem.Problem {
	if h[hIdempotencyAge] == nil || w.idempotencyKey == "" {
		return nil
	}

	v, p := singleHeader(h, hIdempotencyAge)
	if p != nil {
		return p
	}

	ms, err := strconv.ParseUint(v, 10, 32)
	w.age, w.hasAge = time.Duration(ms)*time.Millisecond, true
	if err != nil || w.age > maxIdempotencyAge {
		return problem.BadHeader(hIdempotencyAge, fmt.Sprintf(
			"%s must be the number of milliseconds since the first request with this %s was sent: "+
				"0 for the first request, and at most %d.",
			hIdempotencyAge, hIdempotencyKey, maxIdempotencyAge.Milliseconds()))
	}
	return nil
}

// prefersReturn reports whether the Prefer header asks for the given form of response, "minimal" or
// "representation".
func prefersReturn(h http.Header, form string) bool { return preference(h, "return") == form }

// preference returns the lower-case value of a preference in the Prefer header (RFC 7240), or "".
// If the header has conflicting values, the first one is used.
func preference(h http.Header, wanted string) string {
	for _, line := range h["Prefer"] {
		for item := range strings.SplitSeq(line, ",") {
			pref, _, _ := strings.Cut(item, ";")
			if name, value, _ := strings.Cut(pref, "="); strings.EqualFold(strings.TrimSpace(name), wanted) {
				return strings.ToLower(strings.Trim(strings.TrimSpace(value), `"`))
			}
		}
	}
	return ""
}

// httpTime formats a Unix time in milliseconds as an HTTP date, which has a resolution of one
// second.
func httpTime(ms int64) string { return time.UnixMilli(ms).UTC().Format(http.TimeFormat) }

// responseFormat is the result of content negotiation.
type responseFormat uint8

const (
	formatNone responseFormat = iota
	formatJSON
	formatOther
)

var (
	multipartMedia = weightedType{typ: "multipart", subtype: "mixed"}
	ndjsonMedia    = weightedType{typ: "application", subtype: "x-ndjson"}
)

// negotiate chooses between JSON and another media type based on the Accept header (RFC 9110,
// section 12.5.1). JSON is the default, and is also chosen for a bare */*. The other type is chosen
// if the client lists it specifically with a weight at least as high as JSON's, or accepts it and
// excludes JSON.
func negotiate(accept []string, other weightedType) responseFormat {
	if len(accept) == 0 {
		return formatJSON
	}

	json := weightedType{typ: "application", subtype: "json"}
	applyAccept(accept, &json, &other)
	named := other.precision == precisionFull || other.precision == precisionType && other.typ != json.typ
	switch {
	case other.q > 0 && (named && other.q >= json.q || json.q == 0):
		return formatOther
	case json.q > 0:
		return formatJSON
	default:
		return formatNone
	}
}

// applyAccept sets the weight of each of types from the media ranges in the Accept header.
func applyAccept(accept []string, types ...*weightedType) {
	for _, line := range accept {
		for item := range strings.SplitSeq(line, ",") {
			mediaRange, q, ok := parseRange(item)
			if !ok {
				continue
			}
			for _, t := range types {
				t.applyRange(mediaRange, q)
			}
		}
	}
}

// Precision levels of a media range. The most precise matching range determines a media type's
// weight.
const (
	precisionNone = iota
	precisionAny  // */*
	precisionType // type/*
	precisionFull // type/subtype
)

// weightedType is a media type with the weight of the most precise matching range seen so far.
type weightedType struct {
	typ, subtype string
	precision    int
	q            float64
}

func (t *weightedType) applyRange(mediaRange string, q float64) {
	typ, subtype, _ := strings.Cut(mediaRange, "/")
	precision := precisionNone
	switch {
	case typ == "*" && subtype == "*":
		precision = precisionAny
	case strings.EqualFold(typ, t.typ) && subtype == "*":
		precision = precisionType
	case strings.EqualFold(typ, t.typ) && strings.EqualFold(subtype, t.subtype):
		precision = precisionFull
	}

	if precision > t.precision || (precision != precisionNone && precision == t.precision && q > t.q) {
		t.precision, t.q = precision, q
	}
}

// parseRange parses one element of an Accept header into a media range and a weight from 0 to 1.
// The default weight is 1. Other parameters are ignored.
func parseRange(item string) (mediaRange string, q float64, ok bool) {
	mediaRange, rest, _ := strings.Cut(item, ";")
	mediaRange = strings.TrimSpace(mediaRange)
	q = 1
	for param := range strings.SplitSeq(rest, ";") {
		name, value, _ := strings.Cut(param, "=")
		if !strings.EqualFold(strings.TrimSpace(name), "q") {
			continue
		}
		var err error
		q, err = strconv.ParseFloat(strings.TrimSpace(value), 64)
		if err != nil || !(q >= 0 && q <= 1) {
			return "", 0, false
		}
	}

	return mediaRange, q, strings.Contains(mediaRange, "/")
}

// addVaryAccept marks a response as depending on the Accept header, and keeps what WithCORS has
// set.
func addVaryAccept(h http.Header) {
	if h["Vary"] == nil {
		h["Vary"] = varyAccept
	} else {
		h.Set("Vary", "Origin, Accept")
	}
}
