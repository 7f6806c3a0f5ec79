// Package auth decides who is asking and what they may do, for every protocol that a node
// speaks. docs/security.md has the threat model.
//
// A door makes a [Caller] of each request or connection with [Guard.Identify], and asks
// [Guard.Check] before each thing that it does. Both audit their refusals. The users, grants and
// credentials that they go by are a replicated [registry.Registry].
//
// A change is saved, then pushed to all members. Each node also pulls from one member every
// second, so one that missed a push catches up as soon as it reaches any other. Equal
// registries cost one digest to compare, and only records that differ are sent.
//
// # Requirements
//
//   - Credentials that arrived without TLS are not passed on: the door refuses them.
//   - Options.Save is durable when it returns.
//
// # Guarantees
//
//   - A Caller carries no verdict. Check judges its credential and its grants anew each time, so
//     a revocation reaches open connections, cached passwords and sessions at once.
//   - Nobody is authenticated before [Guard.Open]: a new node does not know what is revoked.
//   - A revocation from another node is obeyed even if the disk cannot store it.
//   - A refusal depends on no stored key, and tells nobody whether a user exists.
//   - No secret, key or value is in an error or in the audit log.
//   - Strangers cannot make it use unbounded memory, CPU or disk.
package auth
