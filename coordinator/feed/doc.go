// Package feed implements the change feed of a bucket. Every node keeps a journal of the keys that
// have changed in its store. A [Stream] reads the journals of all members, reads each key that they
// name from a quorum, and returns the key's current state. Its cursor holds one position for each
// member, so the stream can be resumed at any node. docs/design/changes.md has the safety argument.
//
// # Guarantees
//
//   - Every key that changes after a cursor is delivered at least once, with its current state or
//     as deleted. Otherwise the stream fails with [ErrExpired].
//   - A key is never delivered in a state that is older than one delivered before, by this stream
//     or by the streams that led to its cursor.
//   - A stream does not deliver every version of a key, does not order the changes of different
//     keys, and may deliver a state more than once.
//
// # Invariants
//
//  1. A cursor passes a journal entry only after the entry's key has been read with
//     [coordinator.Coordinator.GetStable] through the entry's member, or after the same object has
//     been delivered. The checkpoint that holds the cursor is returned with those changes, or after
//     them.
//  2. A cursor that has a spare journal survives the loss of the unread entries of any one member,
//     because every change that it has yet to deliver is in the journals of at least two. It has a
//     spare journal only if, since the last loss, it has read every member up to a point at which
//     that member saw every partition fully replicated.
//  3. The cluster map is checked for removed members after the keys of a batch have been read, and
//     before the batch is returned. A read that lacks a delivered state because two of its owners
//     were lost is therefore never returned.
//  4. A cursor is issued only after all members have been seen to keep the bucket's journal.
//  5. The memory of a stream is bounded: one page for each member, one batch, and a cache of fixed
//     size. Nothing is read unless the caller asks for the next batch.
package feed
