package httpapi

import (
	"testing"

	"starling/client/admin"
	"starling/internal/trace"
	"starling/server/httpapi/internal/wire"
)

func TestTraceNextRequest(t *testing.T) {
	tracer, err := trace.New(trace.Options{Node: "n1"})
	if err != nil {
		t.Fatal(err)
	}

	f := serve(t, func(o *Options) { o.Tracer = tracer })
	f.do("GET", "/v1/trace/next", "").wantProblem(404, "no-such-resource", wire.TraceHeader)
	f.do("GET", "/v1/trace/a,b", "").wantProblem(400, "bad-parameter")
	f.do("PUT", "/v1/trace/next?op=admin", "").wantProblem(400, "bad-parameter", "delete")
	f.do("GET", testKey, "", wire.TraceHeader+": a b").wantProblem(400, "bad-header")

	f.do("PUT", "/v1/trace/next?op=put", "").want(204)
	f.do("GET", testKey, "").want(404)
	var doc admin.Trace
	f.do("GET", "/v1/trace/next", "").want(200).decode(&doc)
	if doc.State != admin.TraceWaiting {
		t.Errorf("before the put: %+v", doc)
	}

	const id, parent = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
	f.do("PUT", testKey, "v", "Traceparent: 00-"+id+"-"+parent+"-00").want(204)
	f.do("GET", "/v1/trace/next", "").want(200).decode(&doc)
	if doc.State != admin.TraceComplete || doc.TraceID != id ||
		doc.Spans[0].Parent != parent || doc.Spans[0].Outcome != "204" {
		t.Errorf("after the put: %+v", doc)
	}
}
