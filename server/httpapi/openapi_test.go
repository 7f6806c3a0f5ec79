package httpapi

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"
	"github.com/getkin/kin-openapi/openapi3filter"
	"github.com/getkin/kin-openapi/routers"
	"github.com/go-chi/chi/v5"
	"github.com/santhosh-tekuri/jsonschema/v6"

	"starling/server/httpapi/gate"
)

var loadDocument = sync.OnceValues(func() (*openapi3.T, error) {
	doc, err := openapi3.NewLoader().LoadFromData(openAPI)
	if err != nil {
		return nil, err
	}
	return doc, doc.Validate(context.Background())
})

func openapi(t *testing.T) *openapi3.T {
	t.Helper()
	doc, err := loadDocument()
	if err != nil {
		t.Fatalf("openapi.yaml: %v", err)
	}
	return doc
}

// compileSchemas returns the document's named schemas by their $ref. openapi3filter uses the
// same validator, but compiles a schema again for every value.
var compileSchemas = sync.OnceValues(func() (map[string]*jsonschema.Schema, error) {
	doc, err := loadDocument()
	if err != nil {
		return nil, err
	}

	text, err := json.Marshal(doc)
	if err != nil {
		return nil, err
	}

	tree, err := jsonschema.UnmarshalJSON(bytes.NewReader(text))
	if err != nil {
		return nil, err
	}

	c := jsonschema.NewCompiler()
	c.AssertFormat()
	if err := c.AddResource("openapi.yaml", tree); err != nil {
		return nil, err
	}

	schemas := make(map[string]*jsonschema.Schema)
	for name := range doc.Components.Schemas {
		ref := "#/components/schemas/" + name
		if schemas[ref], err = c.Compile("openapi.yaml" + ref); err != nil {
			return nil, err
		}
	}

	return schemas, nil
})

// checkBody validates the JSON body of a response against a named schema.
func checkBody(t *testing.T, req *http.Request, a *answer, ref string) {
	t.Helper()
	schemas, err := compileSchemas()
	if err != nil {
		t.Fatalf("openapi.yaml: %v", err)
	}

	body, err := jsonschema.UnmarshalJSON(bytes.NewReader(a.body))
	if err == nil {
		err = schemas[ref].Validate(body)
	}
	if err != nil {
		t.Errorf("%s %s: answer %d %.200q: %v", req.Method, req.URL, a.status, a.body, err)
	}
}

// The server serves the same document that the tests validate against.
func TestDocumentServed(t *testing.T) {
	f := serve(t)
	a := f.do("GET", "/openapi.yaml", "").want(200)
	if !bytes.Equal(a.body, openAPI) || openapi(t).OpenAPI != "3.1.0" {
		t.Errorf("the server returned a different document: %.80q", a.body)
	}
}

// The router has exactly the routes of the document.
func TestRoutesAreDocumented(t *testing.T) {
	f := serve(t)
	var routed []string
	err := chi.Walk(f.server.router, func(
		method, route string, _ http.Handler, _ ...func(http.Handler) http.Handler,
	) error {
		route = strings.Replace(route, "/*", "/{key}", 1)
		if method == http.MethodPost && strings.HasSuffix(route, "/keys/{key}") {
			route += addSuffix // The router cannot distinguish this suffix from the end of a key.
		}
		routed = append(routed, method+" "+route)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	var documented []string
	for path, item := range openapi(t).Paths.Map() {
		for method := range item.Operations() {
			documented = append(documented, method+" "+path)
		}
	}

	slices.Sort(routed)
	slices.Sort(documented)
	if !slices.Equal(routed, documented) {
		t.Errorf("routes\n%s\ndocumented\n%s", strings.Join(routed, "\n"), strings.Join(documented, "\n"))
	}
}

// findRoute finds a request's route in the document. Unlike in library routers, {key} also matches
// slashes, up to a known suffix. The longest matching path that has the method wins.
func findRoute(doc *openapi3.T, method string, u *url.URL) *routers.Route {
	var best *routers.Route
	for path, item := range doc.Paths.Map() {
		if _, ok := pathParams(path, u); !ok {
			continue
		}

		r := &routers.Route{Spec: doc, Path: path, PathItem: item, Method: method, Operation: item.GetOperation(method)}
		switch {
		case best == nil, best.Operation == nil && r.Operation != nil:
			best = r
		case (best.Operation == nil) == (r.Operation == nil) && len(path) > len(best.Path):
			best = r
		}
	}

	return best
}

func pathParams(pattern string, u *url.URL) (map[string]string, bool) {
	raw := u.RawPath
	if raw == "" {
		raw = u.EscapedPath()
	}

	params := map[string]string{}
	for rest := pattern; ; {
		before, after, ok := strings.Cut(rest, "{")
		if !strings.HasPrefix(raw, before) {
			return nil, false
		}

		raw = raw[len(before):]
		if !ok {
			return params, raw == ""
		}

		name, tail, _ := strings.Cut(after, "}")
		value := raw
		switch {
		case name != "key":
			value, _, _ = strings.Cut(raw, "/")
		case tail != "":
			if value, ok = strings.CutSuffix(raw, tail); !ok {
				return nil, false
			}
		}

		decoded, err := url.PathUnescape(value)
		if err != nil {
			return nil, false
		}

		params[name] = decoded
		raw = raw[len(value):]
		rest = tail
	}
}

// isGenericHeader reports whether the document omits a header, because it is standard HTTP or has a
// variable name.
func isGenericHeader(name string) bool {
	return slices.Contains([]string{
		"Connection", "Content-Length", "Content-Type", "Date", "Keep-Alive", hAccessAge, hCluster, hNoQuorum,
	}, name) ||
		strings.HasPrefix(name, hMetaPrefix) || strings.HasPrefix(name, "Access-Control-")
}

// checkExchange validates a request and its response against the document. A successful request
// must be valid, and every response must be documented.
func checkExchange(t *testing.T, req *http.Request, a *answer) {
	t.Helper()
	doc := openapi(t)
	if a.header.Get("Date") == "" {
		t.Fatalf("%s %s: net/http answered %d %q by itself", req.Method, req.URL, a.status, a.body)
	}

	route := findRoute(doc, req.Method, req.URL)
	if route == nil || route.Operation == nil {
		checkUnrouted(t, req, a, route != nil)
		return
	}

	req.Body = http.NoBody // The security validator would read the body, which may be truncated.
	params, _ := pathParams(route.Path, req.URL)
	options := &openapi3filter.Options{
		IncludeResponseStatus: true,
		SkipSettingDefaults:   true,
		ExcludeRequestBody:    true,
		AuthenticationFunc:    openapi3filter.NoopAuthenticationFunc,
	}

	input := &openapi3filter.RequestValidationInput{Request: req, PathParams: params, Route: route, Options: options}
	if a.status < 400 || a.status == 404 || a.status == 409 || a.status >= 500 {
		if err := openapi3filter.ValidateRequest(context.Background(), input); err != nil {
			t.Errorf("%s %s returned %d, but the document forbids the request: %v", req.Method, req.URL, a.status, err)
		}
	}
	if req.Method == http.MethodHead { // The document defines the responses to HEAD as those to GET.
		route.Operation = route.PathItem.Get
	}

	response := route.Operation.Responses.Status(a.status)
	if response == nil {
		t.Errorf("%s %s: the document has no response %d", req.Method, req.URL, a.status)
		return
	}

	for name, h := range response.Value.Headers {
		if h.Value.Required && a.header[http.CanonicalHeaderKey(name)] == nil {
			t.Errorf("%s %s: response %d has no %s", req.Method, req.URL, a.status, name)
		}
	}

	for name := range a.header {
		documented := isGenericHeader(name) || name == "Vary" && a.header.Get(name) == "Origin"
		for known := range response.Value.Headers {
			documented = documented || http.CanonicalHeaderKey(known) == name
		}
		if !documented {
			t.Errorf("%s %s: response %d has the undocumented header %s", req.Method, req.URL, a.status, name)
		}
	}

	if req.Method == http.MethodHead { // The validator skips HEAD, whose headers are the same as for GET.
		get := *req
		get.Method = http.MethodGet
		input.Request = &get
		options.ExcludeResponseBody = true
		if len(a.body) != 0 {
			t.Errorf("HEAD %s has a body: %q", req.URL, a.body)
		}
	} else if m := response.Value.Content[a.header.Get("Content-Type")]; m != nil &&
		m.Schema != nil && m.Schema.Ref != "" {
		for _, body := range jsonDocuments(a) {
			checkBody(t, req, &answer{status: a.status, body: body}, m.Schema.Ref)
		}
		options.ExcludeResponseBody = true
	}

	err := openapi3filter.ValidateResponse(context.Background(), &openapi3filter.ResponseValidationInput{
		RequestValidationInput: input,
		Status:                 a.status,
		Header:                 a.header,
		Body:                   io.NopCloser(bytes.NewReader(a.body)),
		Options:                options,
	})
	if err != nil {
		t.Errorf("%s %s: answer %d: %v", req.Method, req.URL, a.status, err)
	}
}

// jsonDocuments returns the body of a response or, for server-sent events, the data of each event.
func jsonDocuments(a *answer) (documents [][]byte) {
	if a.header.Get("Content-Type") != "text/event-stream" {
		return [][]byte{a.body}
	}

	for line := range bytes.Lines(a.body) {
		if data, ok := bytes.CutPrefix(line, []byte("data:")); ok {
			documents = append(documents, data)
		}
	}
	return documents
}

// checkUnrouted checks the response to an undocumented request. For a known path it must be 405 or
// an OPTIONS response, and otherwise 404.
func checkUnrouted(t *testing.T, req *http.Request, a *answer, pathKnown bool) {
	t.Helper()
	want := http.StatusNotFound
	switch {
	case gate.IsPreflight(req) && a.header.Get(allowOrigin) != "":
		want, pathKnown = http.StatusNoContent, false
	case req.Method == http.MethodOptions && (pathKnown || req.RequestURI == "*"):
		want, pathKnown = http.StatusNoContent, true
		if a.status == http.StatusServiceUnavailable { // it is not ready
			want = a.status
		}
	case pathKnown:
		want = http.StatusMethodNotAllowed
	}

	if a.status != want {
		t.Errorf("%s %s is not in the document, but returned %d", req.Method, req.URL, a.status)
	}
	if (a.header.Get("Allow") != "") != pathKnown {
		t.Errorf("%s %s: Allow %q", req.Method, req.URL, a.header.Get("Allow"))
	}
	if req.Method == http.MethodHead || a.status == http.StatusNoContent {
		return
	}
	checkBody(t, req, a, "#/components/schemas/Problem")
}
