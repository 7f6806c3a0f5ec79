// Package trace records the path of a request from its coordinator to the replicas. A request is
// traced in two cases. If it is sampled, its spans are exported over OTLP/HTTP. If a user requested
// a trace, its spans are kept in memory. docs/operate/tracing.md lists the spans.
//
// The OpenTelemetry SDK records, samples, batches and exports the spans. This package adds the kept
// traces and the metrics, and represents an untraced request by a nil [Span].
//
// Calls to replicas are timed by the caller. Only a forwarded put propagates a [Parent] to another
// node. That node exports its own spans. It keeps them for [Tracer.Gather] instead of including
// them in its response, because its last calls finish after it has responded.
//
// # Requirements
//
//   - Span names, outcomes and attributes must not contain keys, values or error messages.
//   - Every span must be ended, and every hold must be released.
//
// # Invariants
//
//  1. An untraced request starts no span in the SDK, and causes no allocations except to parse a
//     traceparent header. A tracer without an endpoint starts no goroutines or timers.
//  2. Requests never wait for the collector. Every sampled span is counted as either exported or
//     dropped.
//  3. The numbers of attributes per span, spans per request, kept requests and queued spans
//     are bounded.
package trace
