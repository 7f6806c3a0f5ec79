// Package trace records the path of a request from its coordinator to the replicas. A request is
// traced in two cases. If it is sampled, its spans are exported over OTLP/HTTP. If a user requested
// a trace, its spans are kept in memory. docs/how-to/tracing.md lists the spans.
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
//  1. An untraced request causes no allocations. A tracer without an endpoint starts no
//     goroutines or timers.
//  2. Requests never wait for the collector. While the tracer is running, every sampled span is
//     counted as either exported or dropped.
//  3. The numbers of attributes per span, spans per request, kept requests and queued spans
//     are bounded.
//
// # Why not the OpenTelemetry SDK
//
// Adding version 1.48 to a program that already uses net/http and the Prometheus client has the
// following cost, measured with go list -deps and go build:
//
//	sdk/trace                       43 packages              1.1 MB
//	sdk/trace with otlptracehttp   156 packages, 69 of gRPC  8.6 MB
//
// The exporter is too large for a binary that is also the command-line client, and it would be
// linked into every test binary. It added 0.9 s of CPU time to linking, although it did not slow
// down startup. The SDK without the exporter is affordable, but would replace only the span type,
// the queue and the header parser. We would still need the encoder, the in-memory traces of running
// requests, the messages that fetch them from other nodes, and a wrapper for invariant 1.
// Reconsider this decision if Starling ever needs a second protocol or signal.
package trace
