package httpapi

import (
	"encoding/json"
	"net/http"
	"strconv"

	"starling/client"
	"starling/server/auth"
	"starling/store/datatype/register"
)

// kind is one sort of problem. Its slug and status are part of the API; the
// same slug always has the same status and title.
type kind struct {
	status int
	slug   string
	title  string
	// retryable: the same request, unchanged, may succeed later.
	retryable bool
}

// The problems that a request itself can have. Those that come from the
// cluster are in the table of errors.go.
var (
	kindBucket     = kind{400, "bad-bucket", "The bucket name is not valid", false}
	kindKey        = kind{400, "bad-key", "The key is not valid", false}
	kindParameter  = kind{400, "bad-parameter", "A query parameter is not valid", false}
	kindHeader     = kind{400, "bad-header", "A header is not valid", false}
	kindContext    = kind{400, "bad-context", "The context token is not valid", false}
	kindBody       = kind{400, "bad-body", "The request body is not valid", false}
	kindLength     = kind{411, "length-required", "The length of the body must be known", false}
	kindValueSize  = kind{413, "value-too-large", "The value is too large", false}
	kindNoRoute    = kind{404, "no-such-resource", "There is no such resource", false}
	kindMethod     = kind{405, "method-not-allowed", "The resource does not take this method", false}
	kindAbsent     = kind{404, "key-not-found", "The key has no value", false}
	kindNoNode     = kind{404, "no-such-node", "There is no such node", false}
	kindOrigin     = kind{403, "cross-origin", "The request comes from a page of another origin", false}
	kindNoAccepted = kind{406, "not-acceptable", "No representation is acceptable", false}
	kindNotLive    = kind{503, "not-live", "The node makes no progress", true}
	kindInternal   = kind{500, "internal", "The node failed", true}
)

// problem is an answer that is not what was asked for. The zero values of its
// optional members are not shown.
type problem struct {
	kind   *kind
	detail string
	// parameter or header is what a 400 is about.
	parameter, header string
	// maybeApplied is shown where it is not nil.
	maybeApplied *bool
	// quorum holds what a failed quorum heard; nil for other problems.
	quorum *client.QuorumFailure
	// lost and atRisk are what a refused change of the members would cost.
	lost, atRisk []int
	// etag and fence are those of the value that failed a condition.
	etag  string
	fence register.Ballot
	// audited marks a refusal that is in the audit log already.
	audited bool
}

func (p *problem) doc() *client.Problem {
	return &client.Problem{
		Type: "/problems/" + p.kind.slug, Title: p.kind.title, Status: p.kind.status,
		Detail: p.detail, Retryable: p.kind.retryable,
		Parameter: p.parameter, Header: p.header, MaybeApplied: p.maybeApplied, QuorumFailure: p.quorum,
		LostPartitions: p.lost, AtRiskPartitions: p.atRisk, ETag: p.etag, Fence: uint64(p.fence),
	}
}

const retryAfterSeconds = "1"

// write sends p, with the headers that were set on w before.
func (p *problem) write(w http.ResponseWriter) {
	body, err := json.Marshal(p.doc())
	if err != nil { // strings, numbers and booleans cannot fail
		panic(err)
	}
	h := w.Header()
	h["Content-Type"] = problemType
	h["Cache-Control"] = noStore
	h["X-Content-Type-Options"] = noSniff
	h.Set("Content-Length", strconv.Itoa(len(body)))
	if p.etag != "" {
		h.Set("Etag", p.etag)
		setFence(h, p.fence)
	}
	switch p.kind.status {
	case http.StatusServiceUnavailable:
		h.Set("Retry-After", retryAfterSeconds)
	case http.StatusTooManyRequests:
		h.Set("Retry-After", strconv.Itoa(int(auth.RetryLimited.Seconds())))
	case http.StatusUnauthorized:
		// Basic is accepted too, but to offer it would open the browser's own dialog over the console.
		h.Set("Www-Authenticate", `Bearer realm="starling"`)
	}
	w.WriteHeader(p.kind.status)
	_, _ = w.Write(body) // the caller has gone: nothing to tell, nobody to tell it to
}

func badParameter(name, detail string) *problem {
	return &problem{kind: &kindParameter, parameter: name, detail: detail}
}

func badHeader(name, detail string) *problem {
	return &problem{kind: &kindHeader, header: name, detail: detail}
}
