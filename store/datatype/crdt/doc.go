// Package crdt is the data type of buckets with conflicts=redis: a string, counter, set
// or hash with an expiry, whose concurrent changes merge. It is pure: no goroutine,
// clock, randomness or I/O.
//
// Replicas merge objects with [object.Merge], as in every mode. Each sibling stands for
// a whole cell, a key's value is the join of its siblings, and a write replaces all
// siblings with their join plus its own change.
//
// # The lattice
//
// A cell is a floor and a set of lives. A life runs from the write that creates a key to
// the one that replaces or deletes it, and is named by the stamp of the former. A SET or
// DEL raises the floor to its own stamp, which ends all earlier lives. Every other edit
// stays within the life that it found. That is why an EXPIRE or INCR cannot undo a
// concurrent SET or DEL, although its sibling carries the old value.
//
// There is usually one life. Replicas that create a key concurrently by INCR, SADD or HSET
// begin one each; those of the newest one's kind are read together.
//
// A life has an expiry, where the last writer wins, and an observed-remove set of entries
// without tombstones (Bieniusa and others, "An optimized conflict-free replicated set",
// 2012). An entry gives a field either a value or one actor's sum of increments. A string
// is one field without a name, and the members of a set are fields without values.
//
// # Requirements
//
//   - [Replace] and [Edit.Apply] run in the step that reads and writes the object, with a dot
//     of an actor that knows all its own writes to the key. Their sibling supersedes all others.
//   - A write is ordered after those in the object that it is given, whatever the clocks
//     say. To order it after all acknowledged writes, the caller merges a quorum's copies
//     first.
//   - Clocks differ by less than the age at which deleted keys are purged: a write must
//     outrank a purged tombstone that a slower replica hands back.
//
// # Invariants
//
//  1. The join is idempotent, commutative and associative, and every write moves up in it.
//  2. On one replica, edits behave as the Redis commands do.
//  3. An increment counts exactly once for as long as its life lasts.
//  4. A removal takes only the entries that it has seen.
//  5. A sibling expires no earlier than what it holds, and needs no other sibling. So a replica
//     that missed an EXPIRE destroys nothing by dropping its expired copy.
//
// # Format
//
// A SET is stored as an ordinary sibling and a DEL as a tombstone, so neither they nor a GET
// encode or copy anything. Other edits store the encoding of codec.go. A whole set or hash
// that is put over HTTP stays as it came (document.go) until it is edited.
package crdt
