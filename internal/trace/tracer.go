package trace

import (
	"context"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	oteltrace "go.opentelemetry.io/otel/trace"

	"starling/internal/rpc"
	"starling/ring"
)

const (
	// MaxKept is the maximum number of requests that a node keeps or waits for. At the limit, the
	// oldest is evicted.
	MaxKept = 32
	// CaptureTimeout is how long [Tracer.Capture] waits for a request.
	CaptureTimeout = time.Minute
)

// Options configures a [Tracer].
type Options struct {
	// Node and Version are this node's name and release.
	Node, Version string
	// Peers is used to fetch spans from the nodes that a request was forwarded to.
	Peers rpc.Caller
	// PeerName returns the name of a peer for use in spans. By default the node ID is used.
	PeerName func(ring.NodeID) string
	// UseEnvironment enables the OTEL_ environment variables that select an endpoint, a sampler and
	// the limits of the export. docs/operate/tracing.md lists them.
	UseEnvironment bool
	// Endpoint is the full URL that spans are posted to. If it is empty and the environment names
	// no endpoint, spans are not exported.
	Endpoint string
	// Ratio is the sampling probability, from 0 to 1, for requests without a parent. A sampler in
	// the environment replaces it, unless RatioIsExplicit is set.
	Ratio           float64
	RatioIsExplicit bool
	// Transport replaces the network in tests.
	Transport http.RoundTripper
	// Logger defaults to slog.Default; Metrics may be nil.
	Logger  *slog.Logger
	Metrics prometheus.Registerer
}

// Tracer decides which requests are traced on a node, and keeps or exports their spans. On a nil
// Tracer, Begin and Continue return nil.
type Tracer struct {
	opts Options
	sdk  oteltrace.Tracer

	// sampler and exporter are nil if spans are not exported.
	sampler  sdktrace.Sampler
	exporter *exporter

	capturing atomic.Bool // set if a slot may be waiting; lets requests skip mu otherwise
	mu        sync.Mutex
	slots     []slot // oldest first
}

// slot holds a request that is kept under a name, or a pending [Tracer.Capture] that is waiting for
// a request.
type slot struct {
	name  string
	req   *request // nil until a request arrives
	op    string   // operation to wait for; empty matches any operation
	until time.Time
}

func (s slot) waiting() bool { return s.req == nil && time.Now().Before(s.until) }

// New creates a tracer and registers its metrics. It logs and ignores invalid environment
// variables. A caller that starts spans must also call [Tracer.Run].
func New(o Options) (*Tracer, error) {
	if o.PeerName == nil {
		o.PeerName = ring.NodeID.String
	}
	if o.Logger == nil {
		o.Logger = slog.Default()
	}

	spans := promauto.With(o.Metrics).NewCounterVec(prometheus.CounterOpts{
		Name: "starling_trace_spans_total",
		Help: "Sampled spans, by whether they were exported or why they were dropped.",
	}, []string{"result"})

	counters := spanCounters{
		exported:  spans.WithLabelValues("exported"),
		failed:    spans.WithLabelValues("failed"),
		queueFull: spans.WithLabelValues("queue_full"),
		overLimit: spans.WithLabelValues("over_limit"),
	}

	// Each tracer has its own provider, because several nodes may run in one process.
	env := environment{o}
	provider := sdktrace.NewTracerProvider(
		sdktrace.WithSampler(recordingSampler{}),
		sdktrace.WithResource(env.resource()),
		sdktrace.WithRawSpanLimits(sdktrace.SpanLimits{
			AttributeCountLimit:       maxAttrs + 1, // The outcome is also an attribute.
			AttributeValueLengthLimit: -1,
			AttributeValueDepthLimit:  -1,
		}))

	t := &Tracer{opts: o, sdk: provider.Tracer(serviceName)}

	endpoint := env.endpoint()
	if endpoint == "" {
		return t, nil
	}

	exporter, err := newExporter(endpoint, env, counters)
	if err != nil {
		o.Logger.Warn("trace: failed to create the exporter; spans are not exported", "err", err)
		return t, nil
	}

	t.exporter = exporter
	t.sampler = env.sampler()
	provider.RegisterSpanProcessor(exporter)
	return t, nil
}

// Run waits until ctx is done, and then spends at most 250 ms exporting the spans that are still
// queued. It returns immediately if spans are not exported.
func (t *Tracer) Run(ctx context.Context) error {
	if !t.exports() {
		return nil
	}

	<-ctx.Done()
	grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopGrace)
	defer cancel()
	return t.exporter.Shutdown(grace)
}

func (t *Tracer) exports() bool { return t.exporter != nil }

// Samplers use only the sampled flag of a parent, so these contexts can represent every parent.
var (
	sampledParent   = Parent{Trace: ID{1}, Span: 1, Sampled: true}.context()
	unsampledParent = Parent{Trace: ID{1}, Span: 1}.context()
)

// sample decides whether a request is exported, and returns p with that decision. It calls the
// sampler directly, because the SDK allocates a span even for a request that it does not sample.
func (t *Tracer) sample(p Parent) Parent {
	if !t.exports() {
		p.Sampled = false
		return p
	}

	parent := unsampledParent
	switch {
	case p.Span == 0:
		parent = context.Background()
		p.Trace = newID()
	case p.Sampled:
		parent = sampledParent
	}

	result := t.sampler.ShouldSample(sdktrace.SamplingParameters{ParentContext: parent, TraceID: p.Trace})
	p.Sampled = result.Decision == sdktrace.RecordAndSample
	return p
}

// recordingSampler makes the SDK record every span, because only sampled or kept requests start
// spans. It passes on the decision of [Tracer.sample], which is in the flags of the parent.
type recordingSampler struct{}

func (recordingSampler) ShouldSample(p sdktrace.SamplingParameters) sdktrace.SamplingResult {
	if oteltrace.SpanContextFromContext(p.ParentContext).IsSampled() {
		return sdktrace.SamplingResult{Decision: sdktrace.RecordAndSample}
	}
	return sdktrace.SamplingResult{Decision: sdktrace.RecordOnly}
}

func (recordingSampler) Description() string { return "recordingSampler" }

// Begin starts the root span of a client request. It returns nil if the request is neither sampled
// nor kept. If keepAs is not empty, the trace is kept in memory under that name.
func (t *Tracer) Begin(op string, p Parent, keepAs string) *Span {
	if t == nil {
		return nil
	}

	p = t.sample(p)
	if keepAs == "" && !t.capturing.Load() {
		return t.startRoot(op, p)
	}

	t.mu.Lock()
	defer t.mu.Unlock()

	captures := func(s slot) bool { return s.waiting() && (s.op == "" || s.op == op) }
	p.Keep = keepAs != "" || slices.ContainsFunc(t.slots, captures)
	root := t.startRoot(op, p)
	for i, s := range t.slots {
		if p.Keep && captures(s) {
			t.slots[i].req = root.req
		}
	}

	if keepAs != "" {
		t.add(slot{name: keepAs, req: root.req})
	}

	t.capturing.Store(slices.ContainsFunc(t.slots, slot.waiting))
	return root
}

// Continue starts this node's first span for a request forwarded by another node. It returns nil if
// that node is not tracing the request.
func (t *Tracer) Continue(name string, p Parent) *Span {
	if t == nil {
		return nil
	}

	root := t.startRoot(name, p)
	if p.Keep {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.add(slot{name: p.Span.String(), req: root.req})
	}
	return root
}

func (t *Tracer) startRoot(name string, p Parent) *Span {
	if !p.Sampled && !p.Keep {
		return nil
	}
	if !p.Trace.IsValid() {
		p.Trace = newID()
	}

	r := &request{
		tracer:  t,
		trace:   p.Trace,
		sampled: p.Sampled,
		kept:    p.Keep,
		began:   time.Now(),
	}
	return r.start(p.context(), name, oteltrace.SpanKindServer)
}

// Capture traces the next request that begins within [CaptureTimeout] and keeps the trace under
// name. If op is not empty, only a request with that operation matches.
func (t *Tracer) Capture(name, op string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.add(slot{name: name, op: op, until: time.Now().Add(CaptureTimeout)})
	t.capturing.Store(true)
}

// add adds a slot, replacing any slot with the same name. If there is no room, it evicts the oldest
// slot. t.mu must be held.
func (t *Tracer) add(s slot) {
	t.slots = slices.DeleteFunc(t.slots, func(old slot) bool { return old.name == s.name })
	if len(t.slots) == MaxKept {
		t.slots = slices.Delete(t.slots, 0, 1)
	}
	t.slots = append(t.slots, s)
}

// find returns the slot with the given name, or the zero slot if it does not exist.
func (t *Tracer) find(name string) slot {
	t.mu.Lock()
	defer t.mu.Unlock()
	if i := slices.IndexFunc(t.slots, func(s slot) bool { return s.name == name }); i >= 0 {
		return t.slots[i]
	}
	return slot{}
}
