package trace

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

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
	for _, tc := range []struct {
		opts   Options
		parent Parent
	}{
		{Options{Ratio: 1}, sampled},
		{Options{Endpoint: endpoint, Ratio: 1}, unsampled},
		{Options{Endpoint: endpoint, Ratio: 1e-15}, Parent{}},
	} {
		tr := newTracer(t, tc.opts)
		tr.sdk = nil // Starting a span would panic.
		if n := testing.AllocsPerRun(10, func() {
			ctx := With(t.Context(), tr.Begin("put", cmp.Or(ParseParent(nil), tc.parent), ""))
			call := From(ctx).Call("forward", ring.NodeID{1})
			call.SetInt("partition", 1000)
			tr.Continue("coordinate", call.Propagate()).End("ok", false)
		}); n != 0 {
			t.Errorf("%+v: %v allocations", tc, n)
		}
	}
}

// countSampled returns how many of 1,000 requests are exported.
func countSampled(t *testing.T, o Options, parent Parent) (n int) {
	synctest.Test(t, func(t *testing.T) {
		o.Endpoint = endpoint
		o.Transport = &collector{status: 200}
		tr := newTracer(t, o)
		for range 1000 {
			tr.Begin("get", parent, "").End("200", false)
		}

		stop(t, tr)
		n = resultsOf(tr).exported
	})

	return n
}

func TestSampling(t *testing.T) {
	for _, tc := range []struct {
		ratio       float64
		parent      Parent
		least, most int // of 1000
	}{{0, Parent{}, 0, 0}, {0.25, Parent{}, 150, 350}, {1, unsampled, 0, 0}, {0, sampled, 1000, 1000}} {
		if n := countSampled(t, Options{Ratio: tc.ratio}, tc.parent); n < tc.least || n > tc.most {
			t.Errorf("%+v: %d sampled", tc, n)
		}
	}
}

func TestCapture(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := newTracer(t, Options{})
		tr.Capture("a", "put")
		tr.Capture("b", "add")
		get := tr.Begin("get", Parent{}, "")
		first := tr.Begin("put", Parent{}, "")

		second := tr.Begin("put", Parent{}, "")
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

	got, _ := tr.Gather(t.Context(), "first")
	if len(got.Spans) != maxSpans || got.Omitted != 1 || len(got.Spans[0].Attrs) != maxAttrs {
		t.Errorf("%d spans, %d omitted, root %+v", len(got.Spans), got.Omitted, got.Spans[0])
	}

	root.End("200", false)
	if got, _ := tr.Gather(t.Context(), "first"); got.Spans[0].Outcome != "200" {
		t.Errorf("the limit on attributes dropped the outcome: %+v", got.Spans[0])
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
		t.Errorf("the joined trace is %+v, want spans that start at 110 and 115, and n2 as missing", got)
	}
}
