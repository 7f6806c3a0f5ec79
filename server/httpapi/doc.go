// Package httpapi implements a node's public HTTP API. It translates requests into calls to a [KV],
// and errors into problem documents (RFC 9457). The embedded OpenAPI document, served at
// /openapi.yaml, describes every route, parameter, header and status. The tests validate all of
// their requests and responses against it.
//
// This package serves the requests for keys, and package [admin] all others. Both receive them
// through packages [conns] and [gate].
//
// # Guarantees
//
//   - Every request receives a response. Invalid input is never ignored: it results in a 400 that
//     names the parameter or header and its valid values. If the cluster fails to complete a write,
//     the response states whether the write may have been applied. A 500 indicates a fault in this
//     node. Its cause is logged but not sent to the client.
//   - A request is rejected before its body is read if it exceeds max_inflight or
//     max_inflight_bytes, if the node has not joined a cluster, or if its value is known to be too
//     large. Temporary rejections include Retry-After. A limited amount of the remaining body is
//     drained after the response, so that a connection reset does not discard the response.
//   - A request waits for [admit.Controller] before its body is read, and the wait counts towards
//     its timeout. Requests that access no keys never wait there.
//
// # Requirements
//
//   - [gate.Lists], [Feeds] and [FeedStream] must return when the context is done.
//   - [KV] must respect the context's deadline and must not modify the key or the value. This
//     package never accesses a value after passing it to the KV, because the store may retain the
//     slice.
//   - The Map and View methods of [gate.Cluster] must be cheap, because they are called for every
//     request.
//
// # Invariants
//
//  1. A key is the escaped path after /keys/, percent-decoded exactly once. The path is never
//     cleaned, so "..", "//" and %2F are part of the key.
//  2. Every response that reflects the state of a key (200, 204, 300, 304, 404 and 406) includes a
//     context token.
//  3. Writes and membership changes run under their own deadline and are not canceled with the
//     request, so a client that disconnects does not leave a write partially replicated. Reads are
//     canceled with the request.
//  4. Two ETags are equal only if both the version vectors and the returned versions (or the
//     versions that they were merged from) are equal. When a sibling expires, the ETag changes even
//     though the vector does not. A put has no ETag if its value is merged with others.
//  5. A key request receives a response within 100 ms of its deadline, even if the KV has not
//     returned. The request keeps its max_inflight slot and its reserved bytes until the KV
//     returns. For a request that waits for a change, the deadline applies to its first read.
//  6. Each request has exactly one response, which is written by its handler.
//  7. The values of in-flight requests, including large responses, use at most max_inflight_bytes
//     plus its reserve or the size of one response. An evicted request stops counting at most
//     resetTime before it ends.
//  8. The KV identifies buckets by their stored names, and clients by their declared names. The
//     name is translated using the cluster map when a request is admitted, and again if the KV
//     reports that the bucket was dropped. A context token is bound to the stored name, so a token
//     from a dropped bucket supersedes nothing in the next incarnation.
//  9. A waiting request has a place in a pool instead of a request slot, and holds no value. It
//     reports that the key is unchanged only after a read that began after the request arrived. Its
//     permissions are checked again after the last read.
//  10. A change feed has a place in both pools, and holds no share of max_inflight_bytes or of the
//     window. Its permissions are checked after each batch has been read and before any of
//     it is sent. A checkpoint is written only after every event that it covers has been written.
//
// The interface follows section 4.1 of the Dynamo paper (DeCandia et al., 2007): get returns all
// siblings and a context, and put takes that context.
package httpapi
