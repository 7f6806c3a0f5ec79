package dynamodb

import (
	"errors"
	"fmt"
	"net/http"
	"strings"

	"starling/server/auth"
	"starling/server/httpapi/gate"
	"starling/server/httpapi/internal/problem"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/replica"
	"starling/store/table"
)

// An apiError is the body of an error response.
type apiError struct {
	Type                string   `json:"__type"`
	Message             string   `json:"message"`
	Item                rawItem  `json:",omitzero"`
	CancellationReasons []reason `json:",omitempty"`

	// status is the status of the response. counted is the status that Starling's own API would
	// have, by which the metrics tell a failure of the cluster from a mistake of the client.
	status, counted int
	isAudited       bool
	// isOverQuota tells a quota from a full disk, which has the same type.
	isOverQuota bool
}

// A reason describes one operation of a canceled transaction, or one failed statement of a batch.
type reason struct {
	Code    string
	Message string  `json:",omitempty"`
	Item    rawItem `json:",omitzero"`
}

// The types of the errors that several operations have.
const (
	validationError = "ValidationException"
	conditionFailed = "ConditionalCheckFailedException"
	duplicateItem   = "DuplicateItemException"
	resourceInUse   = "ResourceInUseException"
	throttlingError = "ThrottlingException"
	internalError   = "InternalServerError"
)

const errorNamespace = "com.amazonaws.dynamodb.v20120810#"

// newError returns an error of the client. An SDK does not retry it, unless it knows the type as a
// kind of throttling.
func newError(code, format string, args ...any) *apiError {
	return &apiError{
		Type:    errorNamespace + code,
		Message: fmt.Sprintf(format, args...),
		status:  http.StatusBadRequest,
		counted: http.StatusBadRequest,
	}
}

func (e *apiError) Error() string { return e.Message }

func (e *apiError) code() string { return strings.TrimPrefix(e.Type, errorNamespace) }

// isRetryable reports whether an SDK repeats a call that has failed with e.
func (e *apiError) isRetryable() bool { return e.counted >= http.StatusInternalServerError }

// reason returns e in the form that transactions and batches of statements use.
func (e *apiError) reason() reason {
	code := strings.TrimSuffix(e.code(), "Exception")
	if code == "Validation" || code == "Throttling" {
		code += "Error"
	}
	return reason{code, e.Message, e.Item}
}

var errResultLost = newError("ResultLostException", "An earlier attempt has applied the write, but the values that it "+
	"returned are no longer known. Do not repeat the write; read the item instead")

// convert returns the response for any error.
func (c *call) convert(err error) *apiError {
	if e, ok := errors.AsType[*apiError](err); ok {
		return e
	}
	if invalid, ok := errors.AsType[*table.InvalidError](err); ok {
		return newError(validationError, "%s", invalid.Message)
	}
	if _, ok := errors.AsType[*auth.Rejection](err); ok {
		return errorOf(gate.AuthProblem(err))
	}

	switch {
	case errors.Is(err, replica.ErrGone):
		return errNoTable
	case errors.Is(err, register.ErrResultLost):
		return errResultLost
	case errors.Is(err, datatype.ErrKeyReused):
		return newError("IdempotentParameterMismatchException",
			"The ClientRequestToken was used for a request with other parameters")
	}

	e := errorOf(c.api.gate.ProblemOf(err, c.isWrite))
	if e.counted == http.StatusGatewayTimeout && c.r.Context().Err() != nil { // The client has left.
		e.counted = http.StatusBadRequest
	}
	return e
}

// errorOf converts a problem of Starling's own API.
func errorOf(p *problem.Problem) *apiError {
	code, status := validationError, p.Kind.Status
	mayBeApplied := p.MaybeApplied != nil && *p.MaybeApplied

	switch k := p.Kind; {
	case k == problem.KindUnauthenticated:
		code = "UnrecognizedClientException"
	case k == problem.KindAuthRateLimited, status == http.StatusForbidden:
		code = "AccessDeniedException"
	case mayBeApplied, k == problem.KindForgotten, k == problem.KindAttemptRefused:
		code, status = internalError, http.StatusInternalServerError
	case k == problem.KindOverQuota, k == problem.KindDiskFull:
		code, status = "QuotaExceededException", problem.KindOverQuota.Status
	case k == problem.KindOverloaded, k == problem.KindContended:
		code = throttlingError
	case status >= http.StatusInternalServerError:
		code = internalError
	}

	e := newError(code, "%s", p.Detail)
	e.isOverQuota = p.Kind == problem.KindOverQuota
	if e.counted, e.isAudited = status, p.Audited; code == internalError {
		e.status = http.StatusInternalServerError
	}
	return e
}

// unsupportedOperation names an operation that this API lacks, and says what to use instead.
func unsupportedOperation(service, name string) error {
	advice := ""
	switch {
	case strings.HasPrefix(service, "DynamoDBStreams"), strings.Contains(name, "Kinesis"):
		advice = " " + streamsAdvice
	case strings.Contains(name, "Backup"), strings.Contains(name, "Restore"):
		advice = ` Use "starling backup" and "starling restore".`
	case strings.Contains(name, "Export"), strings.Contains(name, "Import"):
		advice = ` Use "starling export" and "starling import".`
	case strings.Contains(name, "Policy"):
		advice = " " + policyAdvice
	}
	return newError("UnknownOperationException", "Starling does not support the operation %.64s of %.64s.%s",
		name, service, advice)
}

const (
	streamsAdvice = "Use the change feed of the table's bucket."
	policyAdvice  = `Use "starling user grant".`
)
