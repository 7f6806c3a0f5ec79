package trace

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"

	"starling/ring"
)

const (
	ids      = "-ab000000000000000000000000000001-00000000000000cd-"
	endpoint = "http://collector/v1/traces"
)

var (
	sampled   = Parent{Trace: ID{0xab, 15: 1}, Span: 0xcd, Sampled: true}
	unsampled = Parent{Trace: sampled.Trace, Span: sampled.Span}
)

func newTracer(t *testing.T, o Options) *Tracer {
	t.Helper()
	tr, err := New(o)
	if err != nil {
		t.Fatal(err)
	}
	return tr
}

func TestParseParent(t *testing.T) {
	for header, want := range map[string]Parent{
		"00" + ids + "01":                  sampled,
		"00" + ids + "02":                  unsampled,
		"01" + ids + "03-more":             sampled,
		"01" + ids + "01more":              {},
		"00" + ids + "01-more":             {},
		"ff" + ids + "01":                  {},
		"00" + ids:                         {},
		"00_" + ids[1:] + "01":             {},
		"00" + strings.ToUpper(ids) + "01": {},
		"":                                 {},

		`00-ab"00000000000000000000000000001-00000000000000cd-01`: {},
		"00-00000000000000000000000000000000-00000000000000cd-01": {},
		"00-ab000000000000000000000000000001-0000000000000000-01": {},
	} {
		if got := ParseParent([]string{header}); got != want {
			t.Errorf("%q: %+v, want %+v", header, got, want)
		}
	}
}

func TestUntracedRequestDoesNotAllocate(t *testing.T) {
	tr, header := newTracer(t, Options{Ratio: 1}), []string{"00" + ids + "01"}
	if n := testing.AllocsPerRun(10, func() {
		ctx := With(t.Context(), tr.Begin("put", ParseParent(header), ""))
		call := From(ctx).Call("forward", ring.NodeID{1})
		call.SetInt("partition", 1000)
		tr.Continue("coordinate", call.Propagate()).End("ok", false)
	}); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

func TestSampling(t *testing.T) {
	for _, tc := range []struct {
		ratio       float64
		parent      Parent
		least, most int // of 1000
	}{{0, Parent{}, 0, 0}, {0.25, Parent{}, 150, 350}, {1, unsampled, 0, 0}, {0, sampled, 1000, 1000}} {
		tr := newTracer(t, Options{Endpoint: endpoint, Ratio: tc.ratio})
		for range 1000 {
			tr.Begin("get", tc.parent, "").End("200", false)
		}
		if n := len(tr.queue); n < tc.least || n > tc.most {
			t.Errorf("%+v: %d sampled", tc, n)
		}
	}
}

func TestCapture(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := newTracer(t, Options{})
		tr.Capture("a", "put")
		tr.Capture("b", "add")
		get, first, second := tr.Begin("get", Parent{}, ""), tr.Begin("put", Parent{}, ""), tr.Begin("put", Parent{}, "")
		if get != nil || first == nil || second != nil {
			t.Fatalf("traced %v, %v, %v; want only the first put", get, first, second)
		}
		first.Hold()
		first.End("204", false)
		if got, _ := tr.Gather(t.Context(), "a"); !got.Running {
			t.Error("complete despite a hold")
		}
		time.Sleep(CaptureTimeout)
		if _, ok := tr.Gather(t.Context(), "b"); ok || tr.Begin("add", Parent{}, "") != nil || tr.capturing.Load() {
			t.Error("still catching after its time")
		}
	})
}

func TestBounds(t *testing.T) {
	tr := newTracer(t, Options{})
	root := tr.Begin("list", Parent{}, "first")
	for i := range maxSpans {
		root.SetInt(fmt.Sprint(i), i)
		root.Start("scan").End("ok", false)
	}
	if got, _ := tr.Gather(t.Context(), "first"); len(got.Spans) != maxSpans || got.Omitted != 1 || len(got.Spans[0].Attrs) != maxAttrs {
		t.Errorf("%d spans, %d omitted, root %+v", len(got.Spans), got.Omitted, got.Spans[0])
	}
	for i := range MaxKept {
		tr.Capture(fmt.Sprint(i), "")
	}
	if _, ok := tr.Gather(t.Context(), "first"); ok {
		t.Error("the oldest trace did not make room")
	}
}

func TestJoin(t *testing.T) {
	var got Trace
	got.join(Record{StartNS: 100, Duration: 50}, Part{Spans: []Record{{StartNS: 9000, Duration: 30}, {StartNS: 9005}}})
	got.join(Record{Peer: "n2"}, Part{})
	if got.Spans[0].StartNS != 110 || got.Spans[1].StartNS != 115 || fmt.Sprint(got.Missing) != "[n2]" {
		t.Errorf("%+v", got)
	}
}

// collector answers with a status and a body, or never if it has no status.
type collector struct {
	status int
	reply  string
	got    []byte
}

func (c *collector) RoundTrip(r *http.Request) (_ *http.Response, err error) {
	if c.status == 0 {
		<-r.Context().Done()
		return nil, r.Context().Err()
	}
	c.got, err = io.ReadAll(r.Body)
	return &http.Response{StatusCode: c.status, Body: io.NopCloser(strings.NewReader(c.reply))}, err
}

func TestShutdownExportsQueuedSpans(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &collector{status: 200}
		tr := newTracer(t, Options{Node: "n1", Version: "1", Endpoint: endpoint, Transport: c})
		root := tr.Begin("put", sampled, "")
		root.Set("bucket", "b")
		time.Sleep(7 * time.Nanosecond)
		root.End("503", true)
		ctx, stop := context.WithCancel(t.Context())
		stop()
		want := strings.Join(strings.Fields(`{"resourceSpans": [{
			"resource": {"attributes": [{"key": "service.name", "value": {"stringValue": "starling"}},
				{"key": "service.instance.id", "value": {"stringValue": "n1"}}, {"key": "service.version", "value": {"stringValue": "1"}}]},
			"scopeSpans": [{"scope": {"name": "starling"}, "spans": [{
				"traceId": "ab000000000000000000000000000001", "spanId": "`+root.rec.ID.String()+`", "parentSpanId": "00000000000000cd",
				"name": "put", "kind": 2, "startTimeUnixNano": "946684800000000000", "endTimeUnixNano": "946684800000000007",
				"attributes": [{"key": "starling.outcome", "value": {"stringValue": "503"}}, {"key": "starling.bucket", "value": {"stringValue": "b"}}],
				"status": {"code": 2, "message": "503"}}]}]}]}`), "")
		if err := tr.Run(ctx); err != nil || string(c.got) != want {
			t.Errorf("%v\n got %s\nwant %s", err, c.got, want)
		}
	})
}

func TestExportToFailingCollector(t *testing.T) {
	for name, tc := range map[string]struct {
		collector
		failed float64
	}{
		"hangs":        {collector{}, maxQueued},
		"refuses":      {collector{status: 503}, maxQueued},
		"rejects some": {collector{status: 200, reply: `{"partialSuccess":{"rejectedSpans":"1"}}`}, maxQueued / maxBatch},
	} {
		synctest.Test(t, func(t *testing.T) {
			var log strings.Builder
			tr := newTracer(t, Options{Endpoint: endpoint, Transport: &tc.collector, Logger: slog.New(slog.NewTextHandler(&log, nil))})
			for range maxQueued + 3 {
				tr.Begin("get", sampled, "").End("200", false)
			}
			ctx, stop := context.WithCancel(t.Context())
			done := make(chan error)
			go func() { done <- tr.Run(ctx) }()
			time.Sleep(10 * time.Minute)
			exported, failed, full := testutil.ToFloat64(tr.exported), testutil.ToFloat64(tr.failed), testutil.ToFloat64(tr.queueFull)
			if failed != tc.failed || exported != maxQueued-failed || full != 3 {
				t.Errorf("%s: %v exported, %v failed, %v found the queue full", name, exported, failed, full)
			}
			tr.Begin("get", sampled, "").End("200", false)
			time.Sleep(2 * batchDelay)
			stopped := time.Now()
			stop()
			if err := <-done; err != nil || time.Since(stopped) > stopGrace {
				t.Errorf("%s: stopped after %v: %v", name, time.Since(stopped), err)
			}
			if strings.Count(log.String(), "\n") != 1 {
				t.Errorf("%s: want one warning:\n%s", name, &log)
			}
		})
	}
}
