// Package console serves the web console at / on every node. The console shows the state of the
// cluster and the values of individual keys. Its files are embedded in the binary, have no external
// dependencies, and need no build step. It does not evaluate health itself, but displays the
// findings and node states from /v1/health.
//
// The console also serves the pages of package docs under /console/docs/, and renders them in the
// browser.
//
// The directories assets/uplot-VERSION and assets/marked-VERSION contain unmodified files from the
// npm packages of those names, and their licenses.
//
// # Guarantees
//
//   - [Serve] writes nothing for an unknown path, so the caller can send its own error response.
//
// # Requirements
//
//   - The caller passes only GET and HEAD requests, and serves the node's API on the same origin.
//     The page requests /v1/health, /v1/history, /v1/events, /v1/cluster, /v1/ring,
//     /v1/convergence, /v1/hints, /v1/top, /v1/explain, /v1/buckets, keys and indexes.
//
// # Invariants
//
//  1. Every file is served with a Content-Security-Policy that allows only the console's own files
//     and forbids parsing strings as HTML. Cluster data is always rendered as text nodes.
//  2. Browsers revalidate each file before using it, and receive 304 if it is unchanged. Files from
//     two releases are therefore mixed for at most one page load.
//  3. The page sends only a few requests every two seconds, however slow the responses are, and
//     none while it is hidden.
package console
