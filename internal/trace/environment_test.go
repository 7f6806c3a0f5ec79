package trace

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// setEnvironment replaces all OTEL_ variables. The assignments are separated by spaces, and omit
// that prefix.
func setEnvironment(t *testing.T, assignments string) {
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "OTEL_") {
			t.Setenv(name, "")
		}
	}

	for assignment := range strings.FieldsSeq(assignments) {
		name, value, _ := strings.Cut(assignment, "=")
		t.Setenv("OTEL_"+name, value)
	}
}

// exportOneSpan traces a request that is both sampled and kept, and returns the collector.
func exportOneSpan(t *testing.T, o Options) *collector {
	c := &collector{status: 200}
	o.Transport = c
	synctest.Test(t, func(t *testing.T) {
		tr := newTracer(t, o)
		tr.Begin("get", sampled, "kept").End("200", false)
		stop(t, tr)

		if got, _ := tr.Gather(t.Context(), "kept"); len(got.Spans) != 1 || got.Spans[0].Outcome != "200" {
			t.Errorf("the kept trace is %+v", got)
		}
	})

	return c
}

func TestEndpointPrecedence(t *testing.T) {
	const both = "EXPORTER_OTLP_ENDPOINT=http://a EXPORTER_OTLP_TRACES_ENDPOINT=https://b/spans"
	for _, tc := range []struct{ env, setting, want string }{
		{"", "", ""},
		{"EXPORTER_OTLP_ENDPOINT=http://a:4318", "", "http://a:4318/v1/traces"},
		{"EXPORTER_OTLP_ENDPOINT=http://a/otlp/", "", "http://a/otlp/v1/traces"},
		{"EXPORTER_OTLP_ENDPOINT=a:4318", "", ""},
		{both, "", "https://b/spans"},
		{both, endpoint, endpoint},
		{both + " SDK_DISABLED=TRUE", endpoint, ""},
		{both + " TRACES_EXPORTER=none", endpoint, ""},
		{"SPAN_ATTRIBUTE_COUNT_LIMIT=0 TRACES_SAMPLER=always_off", endpoint, ""},
	} {
		setEnvironment(t, tc.env)
		c := exportOneSpan(t, Options{Endpoint: tc.setting, UseEnvironment: true, Logger: logTo(io.Discard)})

		var got string
		for _, r := range c.requests {
			got += r.URL.String()
		}

		if got != tc.want {
			t.Errorf("%+v: posted to %q", tc, got)
		}
	}

	setEnvironment(t, both)
	if newTracer(t, Options{}).exports() {
		t.Error("a tracer without UseEnvironment exports spans")
	}
}

func TestHeadersAndResourceFromEnvironment(t *testing.T) {
	setEnvironment(t, `EXPORTER_OTLP_HEADERS=Authorization=other EXPORTER_OTLP_TRACES_HEADERS=Authorization=Bearer%20t
		SERVICE_NAME=carts RESOURCE_ATTRIBUTES=region=europe`)
	c := exportOneSpan(t, Options{Node: "node-1", Endpoint: endpoint, UseEnvironment: true})

	h := c.requests[0].Header
	if h.Get("Authorization") != "Bearer t" || h.Get("Content-Type") != "application/x-protobuf" {
		t.Errorf("the headers are %v", h)
	}

	for _, want := range []string{"carts", "europe", "node-1"} {
		if !strings.Contains(c.lastBody, want) {
			t.Errorf("%q is missing from %q", want, c.lastBody)
		}
	}
}

func TestSamplerFromEnvironment(t *testing.T) {
	for _, tc := range []struct {
		sampler, arg    string
		ratioIsExplicit bool
		parent          Parent
		low, high       int // of 1,000
	}{
		{"always_on", "", false, unsampled, 1000, 1000},
		{"always_on", "", true, Parent{}, 0, 0},
		{"always_off", "", false, sampled, 0, 0},
		{"parentbased_always_on", "", false, unsampled, 0, 0},
		{"parentbased_always_off", "", false, sampled, 1000, 1000},
		{"parentbased_traceidratio", "0.25", false, Parent{}, 150, 350},
		{"traceidratio", "", false, Parent{}, 1000, 1000},
		{"traceidratio", "1%", false, Parent{}, 0, 0},
	} {
		setEnvironment(t, "TRACES_SAMPLER="+tc.sampler+" TRACES_SAMPLER_ARG="+tc.arg)
		o := Options{UseEnvironment: true, RatioIsExplicit: tc.ratioIsExplicit, Logger: logTo(io.Discard)}
		if n := countSampled(t, o, tc.parent); n < tc.low || n > tc.high {
			t.Errorf("%+v: %d sampled", tc, n)
		}
	}
}

func TestBatchLimitsFromEnvironment(t *testing.T) {
	for _, timeout := range []string{"BSP_EXPORT_TIMEOUT=20", "EXPORTER_OTLP_TIMEOUT=20"} {
		setEnvironment(t, "BSP_MAX_QUEUE_SIZE=3 BSP_MAX_EXPORT_BATCH_SIZE=2 BSP_SCHEDULE_DELAY=60000 "+timeout)
		synctest.Test(t, func(t *testing.T) {
			o := Options{Endpoint: endpoint, Transport: &collector{}, UseEnvironment: true, Logger: logTo(io.Discard)}
			tr := newTracer(t, o)
			defer stop(t, tr)

			endSampledSpans(tr, 4)

			for _, step := range []struct {
				wait   time.Duration
				failed int
			}{{21 * time.Millisecond, 2}, {59 * time.Second, 2}, {time.Second, 3}} {
				time.Sleep(step.wait)
				if got := resultsOf(tr); got != (results{failed: step.failed, queueFull: 1}) {
					t.Errorf("%s: %+v after another %v", timeout, got, step.wait)
				}
			}
		})
	}
}

func TestInvalidVariableIsLoggedAndIgnored(t *testing.T) {
	t.Cleanup(func() { SetSDKLogger(logTo(io.Discard)) })
	for assignment := range strings.FieldsSeq(`
		SDK_DISABLED=1 TRACES_EXPORTER=zipkin TRACES_SAMPLER=xray
		EXPORTER_OTLP_TRACES_ENDPOINT=http://user:hunter2@a EXPORTER_OTLP_HEADERS=hunter2
		EXPORTER_OTLP_PROTOCOL=grpc EXPORTER_OTLP_TIMEOUT=5s EXPORTER_OTLP_COMPRESSION=zstd
		EXPORTER_OTLP_CERTIFICATE=/missing EXPORTER_OTLP_CLIENT_CERTIFICATE=/missing
		BSP_MAX_QUEUE_SIZE=99999999999 BSP_MAX_EXPORT_BATCH_SIZE=-1 BSP_SCHEDULE_DELAY=0`) {
		setEnvironment(t, "EXPORTER_OTLP_ENDPOINT=http://a "+assignment)
		var log strings.Builder
		SetSDKLogger(logTo(&log))
		tr := newTracer(t, Options{UseEnvironment: true, Logger: logTo(&log)})
		stop(t, tr)

		name, _, _ := strings.Cut(assignment, "=")
		if !strings.Contains(log.String(), name) || strings.Contains(log.String(), "hunter2") {
			t.Errorf("%s: want a message with the name and without secrets:\n%s", assignment, &log)
		}
		if want := !strings.HasSuffix(name, "ENDPOINT"); tr.exports() != want {
			t.Errorf("%s: exports() = %v", assignment, !want)
		}
	}
}

func TestCertificatesFromEnvironment(t *testing.T) {
	accept := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})
	plain := httptest.NewServer(accept)
	defer plain.Close()

	secure := httptest.NewUnstartedServer(accept)
	secure.TLS = &tls.Config{ClientAuth: tls.RequireAnyClientCert}
	secure.StartTLS()
	defer secure.Close()

	key, err := x509.MarshalPKCS8PrivateKey(secure.TLS.Certificates[0].PrivateKey)
	if err != nil {
		t.Fatal(err)
	}

	file := filepath.Join(t.TempDir(), "tls.pem")
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: secure.Certificate().Raw})
	text = append(text, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...)
	if err := os.WriteFile(file, text, 0o600); err != nil {
		t.Fatal(err)
	}

	setEnvironment(t, "EXPORTER_OTLP_TIMEOUT=60000")
	for _, name := range []string{"CERTIFICATE", "CLIENT_CERTIFICATE", "CLIENT_KEY"} {
		t.Setenv("OTEL_EXPORTER_OTLP_"+name, file)
	}

	for _, url := range []string{secure.URL, plain.URL} {
		tr := newTracer(t, Options{Endpoint: url, UseEnvironment: true})
		if !tr.exports() {
			t.Fatalf("%s: spans are not exported", url)
		}

		endSampledSpans(tr, 1)
		if err := tr.exporter.Shutdown(t.Context()); err != nil || resultsOf(tr).exported != 1 {
			t.Errorf("exporting to %s has the results %+v, %v, want 1 exported span", url, resultsOf(tr), err)
		}
	}
}
