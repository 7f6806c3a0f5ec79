// Package auth authenticates and authorizes callers for all protocols that a node serves. See
// docs/design/security.md for the threat model.
//
// A protocol front end calls [Guard.Identify] to obtain a [Caller] for each request or connection,
// and [Guard.Check] before each operation. Both record rejections in the audit log. Users, grants
// and credentials are stored in a replicated [registry.Registry].
//
// A change is saved locally and then pushed to all members. Each node also pulls from one member
// every second, so a node that missed a push catches up as soon as it reaches any other member.
// Nodes compare digests first, and transfer only the records that differ.
//
// # Requirements
//
//   - The front end must reject credentials that arrive without TLS, and must not pass them to this
//     package.
//   - Options.Save must make the data durable before it returns.
//
// # Guarantees
//
//   - A Caller caches no authorization decision. Check evaluates its credential and grants on every
//     call, so a revocation immediately affects open connections, cached passwords and sessions.
//   - No caller is authenticated before [Guard.Open], because a new node does not yet have the
//     revocations.
//   - A revocation from another node is enforced even if it cannot be saved to disk.
//   - A rejection does not depend on any stored key, and does not reveal whether a user exists.
//   - Errors and the audit log never contain secrets, keys or values.
//   - Unauthenticated clients cannot cause unbounded memory, CPU or disk usage.
package auth
