package trace

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"reflect"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"

	"starling/internal/sleep"
)

// Environment variables can override these defaults.
const (
	maxQueued   = 4096            // spans, including the batch that is being sent
	maxBatch    = 512             // spans
	batchDelay  = time.Second     // how long to wait for more spans to fill a batch
	postTimeout = 5 * time.Second // timeout for sending one batch
)

const (
	maxReplyBytes = 64 << 10
	failPause     = 5 * time.Second        // pause after a failed batch
	stopGrace     = 250 * time.Millisecond // time allowed for exporting the remaining spans at shutdown
	warnInterval  = time.Hour
)

// spanCounters are the series of starling_trace_spans_total.
type spanCounters struct {
	exported, failed, queueFull, overLimit prometheus.Counter
}

// exporter is a [sdktrace.SpanProcessor] that wraps the SDK's batch processor and OTLP exporter. It
// counts the result of every span, which the SDK does not report, and can interrupt an export.
type exporter struct {
	spanCounters
	log       *slog.Logger
	client    *http.Client
	queueSize int

	// batcher returns the batch processor. The first call starts the processor's goroutine, so a
	// tracer that is never used does not have to be stopped.
	batcher func() sdktrace.SpanProcessor

	// running ends when Shutdown is called, and sending ends when its deadline has passed.
	running, sending         context.Context
	stopRunning, stopSending context.CancelFunc

	mu      sync.Mutex
	pending int // spans that were passed to the batcher, and have not been counted yet
}

func newExporter(endpoint string, env environment, counters spanCounters) (*exporter, error) {
	client := &http.Client{
		Transport: env.transport(),
		Timeout:   env.duration(env.otlpName("TIMEOUT"), postTimeout),
		// A redirect to a login page would turn the POST into a GET that succeeds.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}

	otlp, err := otlptracehttp.New(context.Background(),
		otlptracehttp.WithEndpointURL(endpoint),
		otlptracehttp.WithEncoding(env.encoding()),
		otlptracehttp.WithCompression(env.compression()),
		otlptracehttp.WithHTTPClient(client),
		otlptracehttp.WithMaxResponseSize(maxReplyBytes),
		// Retries would block the queue for a minute per batch while the collector is down.
		otlptracehttp.WithRetry(otlptracehttp.RetryConfig{Enabled: false}),
		// The client already has the certificates. If the exporter also kept them, it would reject
		// an http:// endpoint.
		otlptracehttp.WithTLSClientConfig(nil))
	if err != nil {
		return nil, err
	}

	e := &exporter{
		spanCounters: counters,
		log:          env.opts.Logger,
		client:       client,
		queueSize:    env.count("OTEL_BSP_MAX_QUEUE_SIZE", maxQueued),
	}

	e.running, e.stopRunning = context.WithCancel(context.Background())
	e.sending, e.stopSending = context.WithCancel(context.Background())

	options := []sdktrace.BatchSpanProcessorOption{
		sdktrace.WithMaxQueueSize(e.queueSize),
		sdktrace.WithMaxExportBatchSize(min(e.queueSize, env.count("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", maxBatch))),
		sdktrace.WithBatchTimeout(env.duration("OTEL_BSP_SCHEDULE_DELAY", batchDelay)),
		sdktrace.WithExportTimeout(env.duration("OTEL_BSP_EXPORT_TIMEOUT", client.Timeout)),
	}

	e.batcher = sync.OnceValue(func() sdktrace.SpanProcessor {
		return sdktrace.NewBatchSpanProcessor(&sender{SpanExporter: otlp, owner: e}, options...)
	})

	return e, nil
}

// OnStart implements [sdktrace.SpanProcessor].
func (*exporter) OnStart(context.Context, sdktrace.ReadWriteSpan) {}

// OnEnd queues a sampled span. The batcher drops spans silently when it is full or has stopped, so
// OnEnd checks for both conditions first.
func (e *exporter) OnEnd(s sdktrace.ReadOnlySpan) {
	if !s.SpanContext().IsSampled() {
		return
	}

	e.mu.Lock()
	defer e.mu.Unlock()

	switch {
	case e.running.Err() != nil:
		e.failed.Inc()
	case e.pending == e.queueSize:
		e.queueFull.Inc()
	default:
		e.pending++
		e.batcher().OnEnd(s)
	}
}

// ForceFlush implements [sdktrace.SpanProcessor].
func (e *exporter) ForceFlush(ctx context.Context) error { return e.batcher().ForceFlush(ctx) }

// Shutdown exports the queued spans until ctx is done, and counts the rest as failed.
func (e *exporter) Shutdown(ctx context.Context) error {
	e.mu.Lock()
	e.stopRunning()
	e.mu.Unlock()

	// At a deadline, the batcher would return but leave its goroutine running. Cancel the exports
	// instead, and wait for that goroutine.
	defer context.AfterFunc(ctx, e.stopSending)()
	defer e.client.CloseIdleConnections()
	return e.batcher().Shutdown(context.WithoutCancel(ctx))
}

// sender receives batches from the batcher, one at a time, and passes them to the OTLP exporter.
type sender struct {
	sdktrace.SpanExporter
	owner    *exporter
	warnedAt time.Time
}

// ExportSpans sends a batch and counts its spans. It always returns nil, because the SDK would log
// every error.
func (s *sender) ExportSpans(ctx context.Context, batch []sdktrace.ReadOnlySpan) error {
	e := s.owner
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(e.sending, cancel)()

	err := e.sending.Err()
	if err == nil {
		err = s.SpanExporter.ExportSpans(ctx, batch)
	}

	failed := countFailed(err, len(batch))
	e.exported.Add(float64(len(batch) - failed))
	e.failed.Add(float64(failed))

	e.mu.Lock()
	e.pending -= len(batch)
	e.mu.Unlock()

	if failed > 0 && time.Since(s.warnedAt) >= warnInterval {
		s.warnedAt = time.Now()
		e.log.Warn("trace: failed to export spans; check the endpoint and the collector (logged at most once per hour)",
			"err", fmt.Sprintf("%.400s", err)) // The error may contain the whole response.
	}
	if failed == len(batch) {
		_ = sleep.For(e.running, failPause) // A shutdown ends the pause.
	}

	return nil
}

// countFailed returns how many of the spans in a batch were lost, given the result of its export.
func countFailed(err error, spans int) int {
	if err == nil {
		return 0
	}

	// The error for a partial success has an internal type, so only reflection can read its count.
	// TestExportToFailingCollector fails if an update of the exporter changes that type.
	var partial interface{ ErrorType() string }
	if errors.As(err, &partial) && reflect.TypeOf(partial).Kind() == reflect.Struct {
		if rejected := reflect.ValueOf(partial).FieldByName("RejectedItems"); rejected.CanInt() {
			return int(min(max(rejected.Int(), 0), int64(spans)))
		}
	}

	return spans
}
