// Package certs issues, loads and verifies the X.509 certificates of a cluster (RFC 5280), and
// builds TLS 1.3 (RFC 8446) configurations from them.
//
// Each node or client has a directory with three PEM files, named as in a Kubernetes TLS secret.
// ca.crt holds the trusted CAs, tls.crt holds the certificate and any intermediates, and tls.key
// holds the private key. An [Authority] writes these directories. A [Source] loads a node's
// directory and reloads it while the node runs. A [Peer] represents the remote end of a connection.
//
// A node may have a second, public certificate for its client ports. That certificate never
// authenticates the node to other nodes, and its CA is never trusted.
//
// # Guarantees
//
//   - A Source only uses a set of three files that match each other. If they do not match, for
//     example in the middle of an update, it keeps using the last valid set.
//   - A Peer is verified against the current CAs and the current time, not the CAs and time of its
//     handshake.
//   - A certificate identifies either a node or a user, never both.
//   - Private keys written by this package are readable only by their owner. A node's key is
//     rejected if it is world-readable.
package certs
