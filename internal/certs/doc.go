// Package certs makes, loads and verifies the X.509 certificates of a cluster (RFC 5280),
// and configures TLS 1.3 (RFC 8446) with them.
//
// A node or a client has a directory of three PEM files, named as in a Kubernetes TLS secret:
// ca.crt with the CAs that it trusts, tls.crt with its certificate and any intermediates, and
// tls.key. An [Authority] writes such directories. A [Source] follows that of a node while it
// runs, and a [Peer] is the other end of one of its connections.
//
// # Guarantees
//
//   - A Source only ever uses three files that fit together. While they do not, as in the
//     middle of an update, it keeps the last set that did.
//   - A Peer is judged by the CAs and the time of now, not those of its handshake.
//   - A certificate stands for a node or for a user, never for both.
//   - A private key is never readable by anyone but its owner when this package writes it, and
//     a node's is refused if everybody can read it.
package certs
