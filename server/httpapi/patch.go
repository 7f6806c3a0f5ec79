package httpapi

import (
	"bytes"
	"context"
	"net/http"
	"strconv"
	"strings"
	"time"

	"starling/coordinator"
	"starling/store/datatype"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/version"
)

// The media types that have a defined meaning for PATCH. With any other media type, the first
// character of the body determines the format. This lets curl work without a Content-Type option.
const (
	mergePatchType = "application/merge-patch+json"
	jsonPatchType  = "application/json-patch+json"
)

var kindPatchType = problemKind{415, "unsupported-patch-type", "The patch format is not supported", false}

// admitPatch performs the checks on a PATCH that do not need its body.
func (s *Server) admitPatch(q *keyRequest) *problem {
	if p := s.admit(q); p != nil {
		return p
	}
	return q.checkMapMode()
}

// checkMapMode rejects a patch unless the bucket has conflicts=map.
func (b *bucketInfo) checkMapMode() *problem {
	return b.requireMode(datatype.Map, "Patches", "written")
}

// patch handles a PATCH request for a key.
func (s *Server) patch(q *keyRequest) *problem {
	idempotency, p := idempotencyKey(q.r.Header)
	if p != nil {
		return p
	}

	body, p := s.readPatch(q)
	if p != nil {
		return p
	}

	typed := acceptsTypedMap(q.r.Header)
	minimal := prefersReturn(q.r.Header, "minimal")
	res, p := await(s, q, func(ctx context.Context) (coordinator.PutResult, error) {
		if q.checkMapMode() != nil { // The bucket may have been dropped before a retry.
			return coordinator.PutResult{}, replica.ErrGone
		}

		expires, err := s.expiryOf(ctx, q, q.params.expiryRequest, q.openedToken)
		if err != nil {
			return coordinator.PutResult{}, err
		}

		m := datatype.Mutation{
			Op: &datatype.Patch{
				Body:            body,
				ExpiresMS:       expires.ms,
				IsExpiryDefault: expires.isDefault,
				Typed:           typed,
				Minimal:         minimal,
			},
			Context: q.context,
			Scope:   scopeOf(q.op, q.hasContext),
			// The ID is computed for each attempt, because retryAfterDrop may change q.context. See
			// [Server.write].
			Attempt: q.patchAttempt(idempotency, q.key, q.context, body, q.params.ttl),
		}

		return s.opts.KV.Put(ctx, q.asAttempt(coordinator.Write{
			Bucket:      q.stored,
			Key:         q.key,
			Consistency: q.consistency(),
			Mutation:    m,
		}))
	})
	if p != nil {
		return p
	}

	if minimal {
		q.respondMinimal(&res)
		return nil
	}

	// Count the response against the limit on in-flight bytes. Send it even if it exceeds that
	// limit, because the patch has already been applied.
	_ = s.reserveResponse(q, int64(len(res.Document)))
	q.respondPatch(&res, typed)
	return nil
}

// readPatch reads and validates the body of a PATCH.
func (s *Server) readPatch(q *keyRequest) ([]byte, *problem) {
	mediaType, _, _ := strings.Cut(strings.ToLower(q.r.Header.Get("Content-Type")), ";")
	mediaType = strings.TrimSpace(mediaType)
	if mediaType == jsonPatchType {
		q.Header().Set("Accept-Patch", mergePatchType+", "+jsonType[0])
		return nil, &problem{
			kind: &kindPatchType,
			detail: "JSON Patch (RFC 6902) is not supported. " +
				"Send a merge patch or a list of operations as application/json. Nothing was written.",
		}
	}

	body, p := s.readBody(q, s.valueLimit(q))
	if p != nil {
		return nil, p
	}

	if mediaType == mergePatchType && !bytes.HasPrefix(bytes.TrimSpace(body), []byte("{")) {
		return nil, &problem{
			kind: &kindInvalidValue,
			detail: "A merge patch must be a JSON object. Send a list of operations as application/json. " +
				"Nothing was written.",
		}
	}

	return body, checkPatch(body)
}

// checkPatch rejects a patch that is invalid for every document.
func checkPatch(body []byte) *problem {
	if err := datatype.CheckPatch(body); err != nil {
		return &problem{
			kind:   &kindInvalidValue,
			detail: errorSentence(err, datatype.ErrModeMismatch) + " Nothing was written.",
		}
	}
	return nil
}

// patchAttempt returns the operation ID and retry status for a patch of key. The result is the same
// for a single request and for an operation in a batch. A patch without an idempotency key has no
// ID, and is attempted only once.
func (q *keyRequest) patchAttempt(
	idempotencyKey, key string, seen version.Vector, body []byte, ttl time.Duration,
) datatype.Attempt {
	if idempotencyKey == "" {
		return datatype.Attempt{}
	}
	// The pseudo content type gives a patch a different ID from a put with the same body.
	request := operationID(idempotencyKey, q.bucket, key, seen, &object.Sibling{ContentType: "patch", Value: body}, ttl)
	return datatype.Attempt{ID: q.writeID(idempotencyKey, request), Kind: object.AttemptFirst}
}

func (q *keyRequest) respondPatch(res *coordinator.PutResult, typed bool) {
	h := q.Header()
	set := headerSetter(make([]string, 0, 5))
	set.add(h, hContext, q.sealToken(q.key, res.Context, res.Basis))
	set.add(h, hReplicas, replicaCounts(res.Acked, res.Hinted, res.Required))
	set.add(h, hCoordinator, nodeName(q.cluster, res.Coordinator))
	set.add(h, "Content-Length", strconv.Itoa(len(res.Document)))
	h["Cache-Control"], h["X-Content-Type-Options"], h["Content-Type"] = noStore, noSniff, jsonType
	if typed {
		set.add(h, "Content-Type", datatype.TypedMapType)
	}

	q.WriteHeader(http.StatusOK)
	_, _ = q.Write(res.Document) // A write error means that the client has disconnected.
}

// respondMinimal acknowledges a patch without the map or a context; see [datatype.Patch.Minimal].
func (q *keyRequest) respondMinimal(res *coordinator.PutResult) {
	h := q.Header()
	h.Set(hReplicas, replicaCounts(res.Acked, res.Hinted, res.Required))
	h.Set(hCoordinator, nodeName(q.cluster, res.Coordinator))
	h["Preference-Applied"] = returnMinimal

	q.WriteHeader(http.StatusNoContent)
}

// acceptsTypedMap reports whether the Accept header asks for the typed form of a map.
func acceptsTypedMap(h http.Header) bool {
	typ, subtype, _ := strings.Cut(datatype.TypedMapType, "/")
	return negotiate(h["Accept"], weightedType{typ: typ, subtype: subtype}) == formatOther
}

// writeID returns the operation ID of a write, given the result of [operationID]. In a map bucket,
// the ID lets the owners detect that an idempotency key was used for a different request.
func (q *keyRequest) writeID(idempotencyKey string, request object.OpID) object.OpID {
	switch mode := q.record.Properties.Mode; {
	case idempotencyKey != "" && mode == datatype.Map:
		return datatype.KeyedID(q.scopeToCluster(idempotencyKey), request)
	case idempotencyKey != "" && mode == datatype.Counter:
		// As for increments, a different request under the same key is a different operation.
		return datatype.KeyedID(q.scopeToCluster(string(request[:])), request)
	}
	return request
}
