package httpapi

import (
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
)

// A traced request becomes an exemplar of the duration histogram in the OpenMetrics format.
func TestTracesAreExemplars(t *testing.T) {
	reg := prometheus.NewRegistry()
	f := serve(t, func(o *Options) { o.Metrics, o.Admin.Gatherer = reg, reg })
	const trace = "4bf92f3577b34da6a3ce929d0e0e4736"
	f.do("PUT", testKey, "v", "Traceparent: 00-"+trace+"-00f067aa0ba902b7-01").want(204)
	open := f.do("GET", "/metrics", "", "Accept: application/openmetrics-text; version=1.0.0").want(200)
	if kind := open.header.Get("Content-Type"); !strings.HasPrefix(kind, "application/openmetrics-text") {
		t.Errorf("Content-Type %q", kind)
	}

	text := string(open.body)
	if !strings.Contains(text, `trace_id="`+trace+`"`) || !strings.HasSuffix(text, "# EOF\n") {
		t.Errorf("no exemplar in %s", text)
	}
	if text := string(f.do("GET", "/metrics", "").want(200).body); strings.Contains(text, trace) {
		t.Error("an exemplar in the text form, which has none")
	}
}
