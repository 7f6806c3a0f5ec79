package httpapi

import (
	"fmt"
	"net/http"
	"strconv"

	"starling/client"
	"starling/server/auth"
	"starling/store/datatype/register"
)

// problemKind is a type of problem. Its slug and status are part of the API, and a given slug
// always has the same status and title.
type problemKind struct {
	status int
	slug   string
	title  string
	// retryable is true if the same request may succeed later.
	retryable bool
}

// Problem kinds that originate in the HTTP layer. The kinds for cluster errors are in errors.go.
var (
	kindBucket        = &problemKind{400, "bad-bucket", "The bucket name is not valid", false}
	kindKey           = &problemKind{400, "bad-key", "The key is not valid", false}
	kindParameter     = &problemKind{400, "bad-parameter", "A query parameter is not valid", false}
	kindHeader        = &problemKind{400, "bad-header", "A header is not valid", false}
	kindContext       = &problemKind{400, "bad-context", "The context token is not valid", false}
	kindBody          = &problemKind{400, "bad-body", "The request body is not valid", false}
	kindLength        = &problemKind{411, "length-required", "Content-Length is required", false}
	kindValueSize     = &problemKind{413, "value-too-large", "The value is too large", false}
	kindNoRoute       = &problemKind{404, "no-such-resource", "Resource not found", false}
	kindMethod        = &problemKind{405, "method-not-allowed", "Method not allowed", false}
	kindAbsent        = &problemKind{404, "key-not-found", "The key has no value", false}
	kindNoNode        = &problemKind{404, "no-such-node", "Node not found", false}
	kindHost          = &problemKind{403, "unknown-host", "The host name is not allowed", false}
	kindOrigin        = &problemKind{403, "cross-origin", "Cross-origin requests are not allowed", false}
	kindNotAcceptable = &problemKind{406, "not-acceptable", "No acceptable response format", false}
	kindInternal      = &problemKind{500, "internal", "Internal error", true}
)

// problem is an error response (RFC 9457). Optional fields are omitted from the response if they
// are zero.
type problem struct {
	kind   *problemKind
	detail string
	// parameter or header names the invalid input in a 400 response.
	parameter, header string
	// maybeApplied, if not nil, tells the client whether the request may have taken effect.
	maybeApplied *bool
	// quorum holds the replicas' responses if a quorum was not reached, and is nil otherwise.
	quorum *client.QuorumFailure
	// lost and atRisk list the partitions that a rejected membership change would have endangered.
	lost, atRisk []int
	// etag and fence are the key's current ETag and fencing token. They are set if a conditional
	// request failed. etag is also set if a read found no value.
	etag  string
	fence register.Ballot
	// audited is true if the rejection has already been written to the audit log.
	audited bool
}

// new returns a problem of kind k. detail says what happened and what to do, in full sentences.
func (k *problemKind) new(detail string) *problem { return &problem{kind: k, detail: detail} }

// newf returns a problem of kind k with a formatted detail.
func (k *problemKind) newf(format string, args ...any) *problem {
	return k.new(fmt.Sprintf(format, args...))
}

// doc returns the JSON form of p.
func (p *problem) doc() *client.Problem {
	return &client.Problem{
		Type:             "/problems/" + p.kind.slug,
		Title:            p.kind.title,
		Status:           p.kind.status,
		Detail:           p.detail,
		Retryable:        p.kind.retryable,
		Parameter:        p.parameter,
		Header:           p.header,
		MaybeApplied:     p.maybeApplied,
		QuorumFailure:    p.quorum,
		LostPartitions:   p.lost,
		AtRiskPartitions: p.atRisk,
		ETag:             p.etag,
		Fence:            uint64(p.fence),
	}
}

const retryAfterSeconds = "1"

// write sends p as the response. Headers already set on w are included.
func (p *problem) write(w http.ResponseWriter) {
	h := w.Header()
	h["Cache-Control"] = noStore
	if p.etag != "" {
		h.Set("Etag", p.etag)
		setFence(h, p.fence)
	}

	switch p.kind.status {
	case http.StatusServiceUnavailable:
		h.Set("Retry-After", retryAfterSeconds)
	case http.StatusTooManyRequests:
		h.Set("Retry-After", strconv.Itoa(int(auth.RateLimitRetryDelay.Seconds())))
	case http.StatusUnauthorized:
		// Basic is also accepted, but advertising it would make browsers show their login dialog on
		// top of the console.
		h.Set("Www-Authenticate", `Bearer realm="starling"`)
	}

	writeBody(w, p.kind.status, "application/problem+json", mustJSON(p.doc()))
}

func badParameter(name, detail string) *problem {
	return &problem{kind: kindParameter, parameter: name, detail: detail}
}

func badHeader(name, detail string) *problem {
	return &problem{kind: kindHeader, header: name, detail: detail}
}
