package httpapi

import (
	"bytes"
	"iter"
	"maps"
	"strings"
	"testing"

	"starling/server/httpapi/internal/wire"
)

// The tests in this file check the properties of the document on which client generators depend.
// `make check NAME=generators` runs the generators themselves.

// oapi-codegen declares all of these names in one Go package.
func TestGeneratedTypeNamesAreUnique(t *testing.T) {
	doc := openapi(t)
	owners := map[string]string{"Client": "the generated client"}
	declare := func(name, owner string) {
		key := strings.ToUpper(name[:1]) + name[1:]
		if other, taken := owners[key]; taken {
			t.Errorf("%s and %s both become the type %s: rename one of them", owner, other, name)
		}
		owners[key] = owner
	}

	c := doc.Components
	for section, names := range map[string]iter.Seq[string]{
		"schemas":       maps.Keys(c.Schemas),
		"responses":     maps.Keys(c.Responses),
		"parameters":    maps.Keys(c.Parameters),
		"requestBodies": maps.Keys(c.RequestBodies),
	} {
		for name := range names {
			declare(name, section+"/"+name)
		}
	}

	for _, item := range doc.Paths.Map() {
		for _, op := range item.Operations() {
			declare(op.OperationID+"Params", op.OperationID)
			declare(op.OperationID+"Response", op.OperationID)
		}
	}
}

// @hey-api/openapi-ts encodes a body as JSON unless it is declared as binary, and so turns a Blob
// into {}.
func TestRequestBodiesAreJSONOrBinary(t *testing.T) {
	for _, item := range openapi(t).Paths.Map() {
		for _, op := range item.Operations() {
			if op.RequestBody == nil {
				continue
			}

			content := op.RequestBody.Value.Content
			if content["application/json"] == nil && content[wire.DefaultContentType] == nil {
				t.Errorf("%s accepts neither application/json nor %s", op.OperationID, wire.DefaultContentType)
			}

			for mediaType, m := range content {
				if m.Schema == nil || !strings.HasSuffix(mediaType, "json") && m.Schema.Value.Format != "binary" {
					t.Errorf("%s: %s needs a schema, with format: binary unless it is JSON", op.OperationID, mediaType)
				}
			}
		}
	}
}

// A client from oapi-codegen fails if it cannot parse a body that the document declares.
func TestHeadResponsesDeclareNoBody(t *testing.T) {
	for path, item := range openapi(t).Paths.Map() {
		if item.Head == nil {
			continue
		}
		for status, response := range item.Head.Responses.Map() {
			if len(response.Value.Content) > 0 {
				t.Errorf("HEAD %s declares a body for status %s: use the response HeadersOnly", path, status)
			}
		}
	}
}

// @hey-api/openapi-ts uses only one media type: the first that is JSON, or else the first of all.
// The test reads the text, because parsing loses the order.
func TestPreferredMediaTypesComeFirst(t *testing.T) {
	text := bytes.Join(bytes.Fields(openAPI), []byte(" "))
	for _, mediaType := range []string{"application/json", wire.DefaultContentType, "text/event-stream"} {
		if bytes.Count(text, []byte(mediaType+": schema:")) !=
			bytes.Count(text, []byte("content: "+mediaType+": schema:")) {
			t.Errorf("%s must be the first entry of each content that has it", mediaType)
		}
	}
}
