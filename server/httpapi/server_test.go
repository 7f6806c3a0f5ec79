package httpapi

import (
	"bufio"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"

	"starling/coordinator"
	"starling/server/httpapi/gate"
	"starling/server/httpapi/internal/problem"
)

// Liveness and readiness are independent.
func TestProbes(t *testing.T) {
	var ready error
	f := serve(t, func(o *Options) {
		o.Ready = func() error { return ready }
	})

	f.do("GET", "/healthz", "").want(200).wantBody(`{"status":"ok","node":"n1","version":"test"}`)
	f.do("GET", "/readyz", "").want(200).wantBody(`{"status":"ready","node":"n1","version":"test"}`)
	f.do("HEAD", "/readyz", "").want(200)
	ready = errors.New("draining")
	f.do("GET", "/healthz", "").want(200)
	f.do("GET", "/readyz", "").wantProblem(503, "not-ready", "draining")
	f.do("HEAD", "/readyz", "").want(503)
}

func TestNodeWithoutAWriteQuorumSaysSo(t *testing.T) {
	var isLacking atomic.Bool
	f := serve(t, func(o *Options) { o.LacksWriteQuorum = isLacking.Load })

	f.do("GET", "/readyz?quorum=true", "").want(200).wantHeader(hNoQuorum, "")
	f.do("GET", "/readyz?quorum=yes", "").wantProblem(400, "bad-parameter", "true or false")

	isLacking.Store(true)
	f.do("GET", "/readyz", "").want(200).wantHeader(hNoQuorum, "true")
	f.do("GET", "/readyz?quorum=true", "").wantProblem(503, "not-ready", "quorum write")
	f.do("GET", "/v1/buckets/b/keys/k", "").want(404).wantHeader(hNoQuorum, "true")
}

// Beyond max_inflight, a request is rejected before its body is sent. Requests are accepted again
// once the others have finished.
func TestOverload(t *testing.T) {
	reg := prometheus.NewRegistry()
	entered := make(chan struct{}, 8)
	leave := make(chan struct{})
	f := serve(t, func(o *Options) {
		o.Admission = limits(2, 0)
		o.Metrics = reg
		o.Admin.Gatherer = reg
		o.KV = gatedKV{o.KV.(*memoryKV), entered, leave}
	})

	open := sync.OnceFunc(func() { close(leave) })
	t.Cleanup(open)

	done := make(chan int, 2)
	for range 2 {
		go func() {
			resp, err := http.Get("http://" + f.addr + testKey)
			if err != nil {
				done <- 0
				return
			}
			resp.Body.Close()
			done <- resp.StatusCode
		}()
	}

	<-entered
	<-entered
	conn := f.dial()
	defer conn.Close()

	request := "PUT " + testKey + " HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 5\r\n\r\n"
	if _, err := io.WriteString(conn, request); err != nil {
		t.Fatal(err)
	}

	a := f.receive(bufio.NewReader(conn), request)
	doc := a.wantProblem(503, "overloaded", "2 concurrent requests", "Nothing was written")
	if doc["maybe_applied"] != false {
		t.Errorf("the overloaded problem is %v, want maybe_applied=false", doc)
	}
	a.wantHeader("Retry-After", "1")

	f.do("GET", "/healthz", "").want(200) // Probes and metrics are exempt from the limit.
	if body := f.do("GET", "/metrics", "").want(200).body; !strings.Contains(
		string(body), "\nstarling_http_inflight_requests 2\n",
	) ||
		!strings.Contains(string(body), "\nstarling_http_refused_total{bound=\"requests\"} 1\n") {
		t.Errorf("metrics:\n%s", body)
	}

	open()
	for range 2 {
		if status := <-done; status != 404 {
			t.Errorf("an admitted request returned %d", status)
		}
	}
	f.do("GET", testKey, "").want(404)
}

// gatedKV holds reads until it is opened.
type gatedKV struct {
	*memoryKV
	entered chan<- struct{}
	leave   <-chan struct{}
}

func (g gatedKV) Get(ctx context.Context, req coordinator.GetRequest) (coordinator.GetResult, error) {
	g.entered <- struct{}{}
	<-g.leave
	return g.memoryKV.Get(ctx, req)
}

// A panic causes an error response, and is logged and counted. A partly written response is
// aborted.
func TestPanics(t *testing.T) {
	var log logBuffer
	f := serve(t, func(o *Options) {
		o.Logger = slog.New(slog.NewTextHandler(&log, nil))
		o.Ready = func() error { panic("no health") }
	})

	f.kv.onPut = func(context.Context, coordinator.Write) (coordinator.PutResult, error) { panic("kv on fire") }
	f.do("PUT", testKey, "v").wantProblem(500, "internal")
	f.do("GET", "/readyz", "").wantProblem(500, "internal")
	f.do("GET", testKey, "").want(404)

	for _, words := range []string{"kv on fire", "no health", "write.go"} {
		if !strings.Contains(log.String(), words) {
			t.Errorf("the log does not have %q:\n%s", words, log.String())
		}
	}

	if n := f.counter("panics"); n != 2 {
		t.Errorf("%v panics were counted", n)
	}
	if n := f.admitted().Requests; n != 0 {
		t.Errorf("%d requests are in flight", n)
	}

	f.server.router.Get("/half", f.server.Admin.Public(func(w http.ResponseWriter, _ *http.Request) *problem.Problem {
		_, _ = io.WriteString(w, "half")
		panic("in the middle")
	}))

	resp, err := http.Get("http://" + f.addr + "/half")
	if err == nil {
		_, err = io.ReadAll(resp.Body)
		resp.Body.Close()
	}
	if err == nil {
		t.Error("a partial response appeared complete")
	}
}

// Requests are counted by operation, consistency and status.
func TestMetrics(t *testing.T) {
	reg := prometheus.NewRegistry()
	f := serve(t, func(o *Options) { o.Metrics, o.Admin.Gatherer = reg, reg })
	f.do("PUT", testKey+"?consistency=all", "a").want(204)
	f.do("PUT", testKey, "b", unseen).want(204)
	f.do("PUT", testKey+"?w=9", "c").want(400)
	f.do("GET", testKey+"?r=1", "").want(300)
	f.do("HEAD", testKey, "").want(300)
	f.do("GET", testKey+"x", "").want(404)
	f.do("DELETE", testKey+"?consistency=any", "").want(204)
	f.do("GET", "/nowhere", "").want(404)

	text := string(f.do("GET", "/metrics", "").want(200).body)
	for _, line := range []string{
		`starling_http_requests_total{code="204",consistency="all",op="put"} 1`,
		`starling_http_requests_total{code="204",consistency="quorum",op="put"} 1`,
		`starling_http_requests_total{code="400",consistency="none",op="put"} 1`,
		`starling_http_requests_total{code="300",consistency="numbers",op="get"} 1`,
		`starling_http_requests_total{code="300",consistency="quorum",op="head"} 1`,
		`starling_http_requests_total{code="404",consistency="quorum",op="get"} 1`,
		`starling_http_requests_total{code="204",consistency="any",op="delete"} 1`,
		`starling_http_requests_total{code="404",consistency="none",op="admin"} 1`,
		`starling_http_request_duration_seconds_count{op="put"} 3`,
		`starling_http_siblings_per_read_sum 4`,
		`starling_http_siblings_per_read_count 3`,
		`starling_http_inflight_requests 0`,
	} {
		if !strings.Contains(text, "\n"+line+"\n") {
			t.Errorf("no line %s", line)
		}
	}

	if problems, err := testutil.GatherAndLint(reg); err != nil || len(problems) > 0 {
		t.Errorf("lint: %v %v", problems, err)
	}

	f.do(
		"GET",
		"/metrics",
		"",
		"Accept: application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=delimited",
	).want(200)
}

// Serve waits for in-flight requests, up to a timeout.
func TestShutdown(t *testing.T) {
	for patient, grace := range map[bool]time.Duration{true: time.Minute, false: 50 * time.Millisecond} {
		kv := &memoryKV{now: time.Now}
		entered, leave := make(chan struct{}), make(chan struct{})
		cluster := &staticCluster{}
		cluster.set(t, testMap())

		s, err := New(withDependencies(t, Options{
			KV:            gatedKV{kv, entered, leave},
			ShutdownGrace: grace,
			Node:          gate.Node{Cluster: cluster, Logger: slog.New(slog.DiscardHandler)},
		}))
		if err != nil {
			t.Fatal(err)
		}

		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}

		ctx, stop := context.WithCancel(context.Background())
		served, got := make(chan error, 1), make(chan error, 1)
		go func() { served <- s.Serve(ctx, ln) }()

		go func() {
			resp, err := http.Get("http://" + ln.Addr().String() + testKey)
			if err == nil {
				resp.Body.Close()
			}
			got <- err
		}()

		<-entered
		stop()
		if patient {
			close(leave)
		}
		if err := <-served; err != nil {
			t.Errorf("Serve: %v", err)
		}
		if err := <-got; (err == nil) != patient {
			t.Errorf("patient %v: the request in flight ended with %v", patient, err)
		}
		if !patient {
			close(leave)
		}
		if conn, err := net.Dial("tcp", ln.Addr().String()); err == nil {
			conn.Close()
			t.Error("the listener is still open")
		}
	}
}

// Serve returns an error when its listener fails.
func TestServeFails(t *testing.T) {
	f := serve(t)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	ln.Close()
	if err := f.server.Serve(context.Background(), ln); err == nil {
		t.Error("no error")
	}
}

// Invalid options are rejected.
func TestOptions(t *testing.T) {
	kv, cluster := &memoryKV{}, &staticCluster{}
	for name, o := range map[string]Options{
		"no KV":          {Node: gate.Node{Cluster: cluster}},
		"no cluster":     {KV: kv},
		"negative value": {KV: kv, MaxValueBytes: -1, Node: gate.Node{Cluster: cluster}},
		"too few bytes": {
			KV:            kv,
			MaxValueBytes: 100,
			Node:          gate.Node{Cluster: cluster, Admission: limits(0, 99)},
		},
		"no connections": {KV: kv, MaxConnections: -1, Node: gate.Node{Cluster: cluster}},
		"negative delay": {KV: kv, DrainDelay: -1, Node: gate.Node{Cluster: cluster}},
		"timeouts crossed": {
			KV:   kv,
			Node: gate.Node{Cluster: cluster, DefaultTimeout: time.Minute, MaxTimeout: time.Second},
		},
		"timeout too low": {KV: kv, Node: gate.Node{Cluster: cluster, DefaultTimeout: time.Microsecond}},
	} {
		if _, err := New(withDependencies(t, o)); err == nil {
			t.Errorf("%s: no error", name)
		}
	}

	s, err := New(withDependencies(t, Options{KV: kv, Node: gate.Node{Cluster: cluster, Self: nodeID(1)}}))
	if err != nil || s.opts.Name != nodeID(1).String() || s.opts.MaxValueBytes != 1<<20 || s.opts.Now == nil {
		t.Errorf("defaults: %+v %v", s, err)
	}
}

func TestDependenciesAreRequired(t *testing.T) {
	complete := withDependencies(t, Options{KV: &memoryKV{}, Node: gate.Node{Cluster: &staticCluster{}}})
	for _, name := range []string{
		"KV", "Cluster", "Batches", "Transactions",
		"Queries", "Watcher", "Feeds", "Lists", "Census", "Indexes", "Buckets",
		"Diagnostics", "Hints", "Eraser",
		"Convergence", "Scrubs", "Topology", "Host", "Observer", "TransferLimit", "Relay", "Links", "Backups",
	} {
		o := complete
		field := reflect.ValueOf(&o).Elem().FieldByName(name)
		if !field.IsValid() {
			field = reflect.ValueOf(&o.Admin).Elem().FieldByName(name)
		}

		field.SetZero()
		if _, err := New(o); err == nil || !strings.Contains(err.Error(), name) {
			t.Errorf("without %s, New returned %v", name, err)
		}
	}
}
