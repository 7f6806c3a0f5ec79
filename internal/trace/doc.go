// Package trace records the way of a request to the replicas. A request is traced if it
// is sampled, and then its spans are exported by OTLP/HTTP; or if somebody asked to see
// it, and then they are kept in memory. docs/tracing.md lists the spans.
//
// Calls to replicas are timed by the caller. Only a forwarded put carries a [Parent] to
// another node. That node exports its own spans, and keeps them for [Tracer.Gather]
// instead of replying with them, because its last calls end after its reply.
//
// # Requirements
//
//   - Names, outcomes and attributes contain no key, no value and no text of an error.
//   - Every span is ended, and every hold released.
//
// # Invariants
//
//  1. A request that is not traced costs no allocation, and a tracer without an endpoint
//     no goroutine or timer.
//  2. No request waits for the collector. While the tracer runs, every sampled span is
//     counted as exported or dropped.
//  3. Attributes per span, spans per request, kept requests and queued spans are bounded.
//
// # Why not the OpenTelemetry SDK
//
// Added to a program that has net/http and the Prometheus client, version 1.48 costs
// (go list -deps, and the size from go build):
//
//	sdk/trace                       43 packages              1.1 MB
//	sdk/trace with otlptracehttp   156 packages, 69 of gRPC  8.6 MB
//
// The exporter is too much for a binary that is also the command line, and for every
// test program: it also took 0.9 s more CPU to link, though no longer to start.
// The SDK alone is affordable, but would replace only the span type, the
// queue and the header's parser. The encoder, the keeping of running requests, their
// messages between nodes, and a wrapper for invariant 1 would all remain. Reconsider
// this if Starling ever needs a second protocol or signal.
package trace
