// Package wire parses the paths and bodies, and writes the responses, whose form all handlers of
// the HTTP API share. It keeps no state between requests. Its parsers return a problem for any
// invalid input.
package wire

import (
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"net/http"
	"strconv"
	"time"
	"unicode/utf8"

	"starling/client"
	"starling/gossip/state"
	"starling/server/auth"
	"starling/server/httpapi/internal/problem"
	"starling/store/datatype/register"
)

// WriteProblem sends p as the response. Headers already set on w are included.
func WriteProblem(w http.ResponseWriter, p *problem.Problem) {
	h := w.Header()
	h["Cache-Control"] = NoStore
	if p.ETag != "" {
		h.Set("Etag", p.ETag)
		SetFence(h, p.Fence)
	}

	switch p.Kind.Status {
	case http.StatusServiceUnavailable:
		h.Set("Retry-After", RetryAfterSeconds)
	case http.StatusTooManyRequests:
		h.Set("Retry-After", strconv.Itoa(int(auth.RateLimitRetryDelay.Seconds())))
	case http.StatusUnauthorized:
		// Basic is also accepted, but advertising it would make browsers show their login dialog on
		// top of the console.
		h.Set("Www-Authenticate", `Bearer realm="starling"`)
	}

	WriteBody(w, p.Kind.Status, "application/problem+json", MustJSON(p.Doc()))
}

// RetryAfterSeconds is the value of Retry-After in a response with the status 503.
const RetryAfterSeconds = "1"

// WriteJSON responds with doc as JSON.
func WriteJSON(w http.ResponseWriter, status int, doc any) {
	WriteBody(w, status, JSONType, MustJSON(doc))
}

// WriteBody responds with body, and with the headers that have already been set on w.
func WriteBody(w http.ResponseWriter, status int, contentType string, body []byte) {
	h := w.Header()
	set := HeaderSetter(make([]string, 0, 2))
	set.Add(h, "Content-Type", contentType)
	set.Add(h, "Content-Length", strconv.Itoa(len(body)))
	h["X-Content-Type-Options"] = NoSniff

	w.WriteHeader(status)
	_, _ = w.Write(body) // A write error means that the client has disconnected.
}

// MustJSON encodes v as JSON and panics on failure. v must contain only strings, numbers and
// booleans, or structs, slices and maps of them.
func MustJSON(v any) []byte {
	b, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return b
}

// RespondNoStore responds with 200 and doc as JSON, with caching disabled.
func RespondNoStore(w http.ResponseWriter, doc any) *problem.Problem {
	w.Header()["Cache-Control"] = NoStore
	WriteJSON(w, http.StatusOK, doc)
	return nil
}

// HeaderSetter sets response headers using one shared backing array, which avoids allocating a
// slice for each header.
type HeaderSetter []string

// Add sets a header in h. name must be in canonical form.
func (s *HeaderSetter) Add(h http.Header, name, value string) {
	*s = append(*s, value)
	n := len(*s)
	h[name] = (*s)[n-1 : n : n]
}

// Constant header values. The slices are shared by all responses and must not be modified.
var (
	NoSniff = []string{"nosniff"}
	// Caches must revalidate an eventually consistent response before reusing it.
	NoCache         = []string{"no-cache"}
	NoStore         = []string{"no-store"}
	CloseConnection = []string{"close"}
)

const hFence = "Starling-Fence"

// TimeHeader is the response header with the node's time in Unix milliseconds.
const TimeHeader = "Starling-Time"

// SetFence sets the header for a fencing token, unless the token is 0.
func SetFence(h http.Header, fence register.Ballot) {
	if fence != 0 {
		h[hFence] = []string{strconv.FormatUint(uint64(fence), 10)}
	}
}

// Content types.
const (
	DefaultContentType = "application/octet-stream"
	JSONType           = "application/json"
)

// NDJSONType is the content type of a streamed listing.
const NDJSONType = "application/x-ndjson"

// KeyName returns the JSON representation of a bucket and key.
func KeyName(bucket, key string) client.KeyName {
	d := client.KeyName{Bucket: bucket}
	encoding, text := EncodeText([]byte(key))
	d.Key = text
	if encoding != "utf-8" {
		d.KeyEncoding = encoding
	}
	return d
}

// EncodeText returns b as text if it is valid UTF-8, and in base64 otherwise, along with the name
// of the encoding.
func EncodeText(b []byte) (encoding, text string) {
	if utf8.Valid(b) {
		return "utf-8", string(b)
	}
	return "base64", base64.StdEncoding.EncodeToString(b)
}

// TimeOf converts a Unix time in milliseconds to a [client.Time].
func TimeOf(ms int64) client.Time { return client.Time{Time: time.UnixMilli(ms)} }

// ClusterID returns the cluster's ID in hex, or "" if the node has not joined a cluster.
func ClusterID(settings state.Settings) string {
	if settings.IsZero() {
		return ""
	}
	return hex.EncodeToString(settings.Cluster[:])
}
