// Package registry is what a cluster knows of users, their grants and credentials, revoked
// certificates and gossip keys. It is pure: a state-based CRDT (Shapiro, Preguiça, Baquero,
// Zawirski 2011, section 2.2.1) that any node may change without asking another.
//
// Everything is a [Record], and one rule merges them all. A record counts its revocations in a
// version vector, and a value survives a merge only if whoever set it had seen all of them.
//
// Records form trees: grants, a password and tokens belong to a user, and sessions to the
// password or token that they were opened with. A child names the generation of its parent,
// which every revocation of the parent ends.
//
// # Guarantees
//
//   - Merge is idempotent, commutative and associative.
//   - A revocation wins against every change that was made without knowing it, whatever the
//     clocks say: to the record itself, and to anything below it.
//   - What belonged to a revoked record does not return when that record is set again.
//   - A record is forgotten only when no copy of it can be in force: a week after it has
//     expired, or once its parent's generation has ended.
//   - A record that is known can always be revoked, however full the registry is.
package registry
