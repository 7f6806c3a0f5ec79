// Package problem defines the error responses of the HTTP API (RFC 9457), and converts the errors
// of the cluster to them. The text of an unknown error is logged and never reaches a client. Every
// [Kind] must be declared in kinds.go, from which the OpenAPI document is generated.
package problem

import (
	"fmt"

	"starling/client"
	"starling/server/httpapi/internal/op"
	"starling/store/datatype/register"
)

// Kind is a type of problem. Its slug and status are part of the API, and a given slug
// always has the same status and title.
type Kind struct {
	Status int
	Slug   string
	title  string
	// retryable is true if the same request may succeed later.
	retryable bool
}

// Problem is an error response (RFC 9457). Optional fields are omitted from the response if they
// are zero.
type Problem struct {
	Kind   *Kind
	Detail string
	// Parameter or Header names the invalid input in a 400 response.
	Parameter, Header string
	// MaybeApplied, if not nil, tells the client whether the request may have taken effect.
	MaybeApplied *bool
	// quorum holds the replicas' responses if a quorum was not reached, and is nil otherwise.
	quorum *client.QuorumFailure
	// IsPartialRead is true if a read has failed because the reachable replicas have no value.
	IsPartialRead bool
	// Lost and AtRisk list the partitions that a rejected membership change would have endangered.
	Lost, AtRisk []int
	// ETag and Fence are the key's current ETag and fencing token. They are set if a conditional
	// request failed. etag is also set if a read found no value.
	ETag  string
	Fence register.Ballot
	// condition is set if a condition on the value has failed.
	condition *client.FailedCondition
	// Failures lists the operations for which a transaction was refused.
	Failures []client.FailedOperation
	// Revocation is set for KindIncomplete.
	Revocation *client.IncompleteRevocation
	// Audited is true if the rejection has already been written to the audit log.
	Audited bool
}

// New returns a problem of kind k. detail says what happened and what to do, in full sentences.
func (k *Kind) New(detail string) *Problem { return &Problem{Kind: k, Detail: detail} }

// Newf returns a problem of kind k with a formatted detail.
func (k *Kind) Newf(format string, args ...any) *Problem {
	return k.New(fmt.Sprintf(format, args...))
}

// Doc returns the JSON form of p.
func (p *Problem) Doc() *client.Problem {
	return &client.Problem{
		Type:             "/problems/" + p.Kind.Slug,
		Title:            p.Kind.title,
		Status:           p.Kind.Status,
		Detail:           p.Detail,
		Retryable:        p.Kind.retryable,
		Parameter:        p.Parameter,
		Header:           p.Header,
		MaybeApplied:     p.MaybeApplied,
		Applied:          p.Kind == KindResultLost,
		QuorumFailure:    p.quorum,
		LostPartitions:   p.Lost,
		AtRiskPartitions: p.AtRisk,
		ETag:             p.ETag,
		Fence:            uint64(p.Fence),
		Condition:        p.condition,
		Failures:         p.Failures,
		Revocation:       p.Revocation,
	}
}

// BadParameter returns a 400 that names a query parameter.
func BadParameter(name, detail string) *Problem {
	return &Problem{Kind: KindParameter, Parameter: name, Detail: detail}
}

// BadHeader returns a 400 that names a header.
func BadHeader(name, detail string) *Problem {
	return &Problem{Kind: KindHeader, Header: name, Detail: detail}
}

// Rejection returns the problem for a request that was rejected before it had any effect.
func Rejection(k *Kind, o op.Kind, detail string) *Problem {
	return &Problem{Kind: k, Detail: detail + WriteOutcomeText(o.IsWrite(), false), MaybeApplied: new(false)}
}

// Internal returns a 500 that reveals no cause. The caller must log the cause.
func Internal() *Problem {
	return KindInternal.New("An internal error occurred. See the node's log for details.")
}

// BadBody returns a 400 for the body of a request that has changed nothing.
func BadBody(detail string) *Problem {
	return KindBody.New(detail + " Nothing changed.")
}

// Truncate shortens client input that is quoted in a response.
func Truncate(s string) string {
	if len(s) > 64 {
		return s[:64] + "…"
	}
	return s
}

// Parts of the details of several rejections.
const (
	HasShareText  = "this user has a full share for this bucket"
	TryOthersText = " Try another node, or try again later."
)

// NoSuchRoute returns the 404 for an unknown path.
func NoSuchRoute() *Problem {
	return KindNoRoute.New(
		"Unknown path. Keys are at /v1/buckets/{bucket}/keys/{key}, and /openapi.yaml lists all routes.")
}
