package trace

import (
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"net"
	"net/http"
	"reflect"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"

	"starling/ring"
)

// collector is a fake receiver for tests in virtual time. After a millisecond, it returns err or
// responds with status and reply. If it has neither an error nor a status, it never responds.
type collector struct {
	err    error
	status int
	reply  string

	requests []*http.Request
	lastBody string
}

func (c *collector) RoundTrip(r *http.Request) (*http.Response, error) {
	time.Sleep(time.Millisecond)
	c.requests = append(c.requests, r)
	switch {
	case r.URL.Path == "/login":
		return &http.Response{StatusCode: 200, Body: http.NoBody}, nil
	case c.err != nil:
		return nil, c.err
	case c.status == 0:
		<-r.Context().Done()
		return nil, r.Context().Err()
	}

	body, err := io.ReadAll(r.Body)
	c.lastBody = string(body)
	return &http.Response{
		StatusCode: c.status,
		Header:     http.Header{"Content-Type": {"application/json"}, "Location": {"/login"}},
		Body:       io.NopCloser(strings.NewReader(c.reply)),
	}, err
}

// stop shuts a tracer down in the same way as a node does.
func stop(t *testing.T, tr *Tracer) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := tr.Run(ctx); err != nil {
		t.Error(err)
	}
}

func endSampledSpans(tr *Tracer, n int) {
	for range n {
		tr.Begin("get", sampled, "").End("200", false)
	}
}

type results struct{ exported, failed, queueFull, overLimit int }

func resultsOf(tr *Tracer) results {
	return results{
		exported:  int(testutil.ToFloat64(tr.exporter.exported)),
		failed:    int(testutil.ToFloat64(tr.exporter.failed)),
		queueFull: int(testutil.ToFloat64(tr.exporter.queueFull)),
		overLimit: int(testutil.ToFloat64(tr.exporter.overLimit)),
	}
}

func logTo(w io.Writer) *slog.Logger { return slog.New(slog.NewTextHandler(w, nil)) }

func TestShutdownExportsQueuedSpans(t *testing.T) {
	setEnvironment(t, "EXPORTER_OTLP_PROTOCOL=http/json")
	synctest.Test(t, func(t *testing.T) {
		c := &collector{status: 200}
		tr := newTracer(t, Options{Node: "n1", Version: "1", Endpoint: endpoint, Transport: c, UseEnvironment: true})
		root := tr.Begin("put", sampled, "")
		root.Set("bucket", "b")
		time.Sleep(7 * time.Nanosecond)
		root.End("503", true)
		stop(t, tr)

		text := `{"resourceSpans": [{
			"resource": {"attributes": [
				{"key": "service.instance.id", "value": {"stringValue": "n1"}},
				{"key": "service.name", "value": {"stringValue": "starling"}},
				{"key": "service.version", "value": {"stringValue": "1"}}]},
			"scopeSpans": [{"scope": {"name": "starling"}, "spans": [{
				"traceId": "ab000000000000000000000000000001",
				"spanId": "` + root.record().ID.String() + `", "parentSpanId": "00000000000000cd",
				"name": "put", "kind": 2, "flags": 769,
				"startTimeUnixNano": "946684800000000000", "endTimeUnixNano": "946684800000000007",
				"attributes": [
					{"key": "starling.outcome", "value": {"stringValue": "503"}},
					{"key": "starling.bucket", "value": {"stringValue": "b"}}],
				"status": {"code": 2, "message": "503"}}]}]}]}`

		decode := func(text string) (v any) { // OTLP allows either case in IDs.
			if err := json.Unmarshal([]byte(strings.ToLower(text)), &v); err != nil {
				t.Fatal(err)
			}
			return v
		}
		if !reflect.DeepEqual(decode(c.lastBody), decode(text)) {
			t.Errorf("got %s\nwant %s", c.lastBody, text)
		}
	})
}

func TestExportToFailingCollector(t *testing.T) {
	// The long delay keeps the batches full, so that every additional request is a retry.
	setEnvironment(t, "BSP_SCHEDULE_DELAY=600000")
	const batches = maxQueued / maxBatch
	for name, tc := range map[string]struct {
		collector
		failed int
	}{
		"hangs":        {collector{}, maxQueued},
		"is down":      {collector{err: &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}}, maxQueued},
		"refuses":      {collector{status: 503, reply: strings.Repeat("x", 5000)}, maxQueued},
		"redirects":    {collector{status: 302}, maxQueued},
		"rejects some": {collector{status: 200, reply: `{"partialSuccess":{"rejectedSpans":"1"}}`}, batches},
		"overcounts":   {collector{status: 200, reply: `{"partialSuccess":{"rejectedSpans":"999"}}`}, maxQueued},
		"only warns":   {collector{status: 200, reply: `{"partialSuccess":{"errorMessage":"old"}}`}, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			var log strings.Builder
			o := Options{Endpoint: endpoint, Transport: &tc.collector, Logger: logTo(&log), UseEnvironment: true}
			tr := newTracer(t, o)
			endSampledSpans(tr, maxQueued+3)
			time.Sleep(batches * (postTimeout + failPause))
			synctest.Wait()

			want := results{exported: maxQueued - tc.failed, failed: tc.failed, queueFull: 3}
			if got := resultsOf(tr); got != want || len(tc.requests) != batches {
				t.Errorf("%s: %+v in %d requests, want %+v in %d", name, got, len(tc.requests), want, batches)
			}

			const backlog = 1500
			endSampledSpans(tr, backlog)
			time.Sleep(2 * batchDelay)
			stopped := time.Now()
			stop(t, tr)
			if time.Since(stopped) > stopGrace {
				t.Errorf("%s: stopped after %v", name, time.Since(stopped))
			}

			endSampledSpans(tr, 1)
			if got := resultsOf(tr); got.exported+got.failed != maxQueued+backlog+1 {
				t.Errorf("%s: some spans were not counted at shutdown: %+v", name, got)
			}
			if want := min(tc.failed, 1); strings.Count(log.String(), "\n") != want || log.Len() > 1000 {
				t.Errorf("%s: want %d short warnings:\n%s", name, want, &log)
			}
		})
	}
}

// The test also fails if a goroutine remains, including one of the tracer that never runs.
func TestTracersInOneProcessAreIndependent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		newTracer(t, Options{Endpoint: endpoint})
		first := newTracer(t, Options{Endpoint: endpoint, Transport: &collector{status: 200}, Ratio: 1})
		second := newTracer(t, Options{Endpoint: endpoint, Transport: &collector{status: 200}})

		root := first.Begin("put", Parent{}, "")
		call := root.Call("forward", ring.NodeID{2})
		remote := second.Continue("coordinate", call.Propagate())

		for range maxSpans {
			root.Start("write").End("ok", false)
		}

		call.End("ok", false)
		root.End("204", false)
		stop(t, first)

		remote.End("ok", false)
		second.Begin("get", Parent{}, "kept").End("200", false) // This request is not sampled.
		stop(t, second)

		a, b := resultsOf(first), resultsOf(second)
		if a != (results{exported: maxSpans, overLimit: 2}) || b != (results{exported: 1}) {
			t.Errorf("the tracers counted %+v and %+v", a, b)
		}
		if !remote.sdk.Parent().Equal(call.sdk.SpanContext().WithRemote(true)) || root.record().Parent != 0 {
			t.Errorf("wrong parents: %+v, %+v, %+v", root.record(), call.record(), remote.record())
		}
	})
}
